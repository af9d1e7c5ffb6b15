"""files/perf.json of pccl-perf. Today's results must have its keys with their types, and pccl-perf-plot must draw it."""

import json

from release import output_of, run, scratch

FILE = "files/perf.json"


def measure(build, path):
    output_of(build.program("pccl-perf"), "-t", 2, "-b", "4K", "-e", "16K", "-w", 1, "--json", path)


def keys_in(value, path=""):
    if isinstance(value, dict):
        return {key for name, inner in value.items() for key in keys_in(inner, f"{path}.{name}")}
    if isinstance(value, list):
        return {key for inner in value for key in keys_in(inner, f"{path}[]")}
    return {f"{path} ({'number' if type(value) in (int, float) else type(value).__name__})"}


def record(build, release):
    measure(build, release / FILE)


def breaks(build, release):
    with scratch() as folder:
        measure(build, folder / "today.json")
        then, now = (keys_in(json.loads(path.read_text())) for path in (release / FILE, folder / "today.json"))
        yield from (f"the JSON of pccl-perf no longer has {key}" for key in sorted(then - now))
        drawn = run(build.program("pccl-perf-plot"), release / FILE, "-o", folder / "plot.svg")
        if drawn.returncode != 0 or "<svg" not in (folder / "plot.svg").read_text():
            yield f"pccl-perf-plot does not draw {FILE}:\n{drawn.stdout}"
