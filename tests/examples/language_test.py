"""Runs small versions of the experiments with a language model, and checks their summaries and the table that is made of them."""

import argparse
import pathlib
import random
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "examples" / "diloco"))
import language  # noqa: E402

SKIPPED = 77
SMALL = {"vocabulary": 100, "layers": 1, "width": 16, "length": 16, "batch": 2, "steps": 4, "sync-every": 2}
VARIANTS = ({"method": "diloco"}, {"method": "local"}, {"method": "sparse", "keep": 64, "mean": "senders"})


def write_text(path):
    dice = random.Random(1)
    words = ["peers", "come", "and", "go", "while", "the", "others", "train\n"]
    path.write_text(" ".join(dice.choice(words) for _ in range(400_000)))


def expect(condition, words):
    if not condition:
        raise AssertionError(words)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=pathlib.Path, default=ROOT / "build")
    build = parser.parse_args().build
    if not language.has_torch(build):
        print(f"skipped: {build}/venv/bin/python cannot import pccl.torch")
        return SKIPPED
    import charts  # needs matplotlib, which the same environment has
    import figures

    runs = []
    with tempfile.TemporaryDirectory(prefix="pccl-language-") as scratch:
        folder = pathlib.Path(scratch)
        write_text(folder / "text")
        for variant in VARIANTS:
            spec = language.run(variant, "adamw", 1, peers=2, **SMALL)
            runs.append({"run": spec, "result": language.one_run(spec, build, folder / "text", folder / "logs")})
        (folder / "training.md").write_text("<!-- measured: language -->\n<!-- end -->\n")
        figures.write(runs, [], folder)
        charts.write(runs, folder)
        page, chart = (folder / "training.md").read_text(), (folder / "training-language.svg").read_text()
    by_method = {run["run"]["options"]["method"]: run["result"] for run in runs}
    for method, result in by_method.items():
        expect([point[0] for point in result["curve"]] == [2, 4], f"{method} did not report every round: {result}")
        expect(0 < result["loss"] < 5 and result["worlds"] == [1 if method == "local" else 2], f"{method}: {result}")
    expect(0 < by_method["sparse"]["sent_mb"] < by_method["diloco"]["sent_mb"] / 5, f"sparse sends too much: {by_method}")
    for words in ("data-parallel", "DiLoCo", "sparse, 64 of 4096, mean of senders"):
        expect(f"| {words} |" in page, f"the table lacks {words}:\n{page}")
    expect(chart.count('id="curve ') == 3, "the plot does not have three curves")
    return 0


if __name__ == "__main__":
    sys.exit(main())
