"""Notices at random moments, to programs under `pccl-run` with both layouts of checkpoints, slow stores and long validations.

    PYTHONPATH=build/python build/venv/bin/python tests/stress/chaos/notices.py --seconds 1200

After all machines have gone, a directory must have each average that one of them has reported. The next start must load it.
"""

from __future__ import annotations

import argparse
import collections
import json
import os
import pathlib
import random
import re
import shutil
import signal
import sys
import tempfile
import time

import psutil

import pccl

GRACE_S, STARTS, LIMIT_S = 9, 3, 120
RUNNER = pathlib.Path(pccl.__file__).parents[2] / "bin/pccl-run"


def train(kind: str, directory: str, validation_s: float, file_s: float) -> None:
    """Prints the run's position at its first step and after each average."""
    import torch

    from pccl.torch import Participant
    from pccl.torch._checkpoint import _store

    def slowly(path, original=_store.make_durable):
        time.sleep(
            file_s * path.endswith((".ckpt", "optimizer.pt")) + file_s * (os.path.getsize(path) > 9e5 and ".partial" in path)
        )
        original(path)

    def report(status, seen=[None]):  # noqa: B006
        if status.outer_steps != seen[0]:
            print(f"\n{'first' if seen[0] is None else 'average'} {status.inner_steps}", flush=True)
        seen[0] = status.outer_steps

    class Net(torch.nn.Linear):
        def forward(self, labels):
            time.sleep(0.05 if self.training else validation_s / 2)
            return {"loss": (super().forward(labels) - labels).square().mean()}

    _store.make_durable = slowly
    torch.manual_seed(0)
    net, rows = Net(256, 256), [{"labels": row} for row in torch.randn(800, 256)]
    loader, held_out = torch.utils.data.DataLoader(rows, 8), torch.utils.data.DataLoader(rows[:16], 8)
    if kind == "directory":
        optimizer = torch.optim.AdamW(net.parameters())
        with Participant(net, optimizer=optimizer, loader=loader, epochs=100, checkpoint_dir=directory) as peer:
            for _ in peer.epochs():
                for batch in peer.batches():
                    net(**batch)["loss"].backward()
                    optimizer.step()
                    optimizer.zero_grad()
                    report(peer.step())
                time.sleep(validation_s)
    elif kind == "transformers":
        import transformers

        class Reporter(transformers.TrainerCallback):
            pccl_replay = False

            def on_step_begin(self, *_, **__):
                report(trainer.callback_handler.callbacks[-1].status)

        settings = {
            "num_train_epochs": 100,
            "eval_strategy": "epoch",
            "save_strategy": "no",
            "use_cpu": True,
            "disable_tqdm": True,
        }
        arguments = transformers.TrainingArguments(directory, **settings)
        trainer = transformers.Trainer(net, arguments, train_dataset=rows, eval_dataset=rows[:16], callbacks=[Reporter()])
        trainer.train()
    else:
        import lightning

        class Module(lightning.LightningModule):
            def training_step(self, batch):
                report(self.trainer.callbacks[0].status)
                return self.net(**batch)

            def validation_step(self, batch):
                self.net(**batch)

            def configure_optimizers(self):
                return torch.optim.AdamW(self.parameters())

        (module := Module()).net = net
        quiet = dict.fromkeys(("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"), False)
        trainer = lightning.Trainer(
            max_epochs=100, default_root_dir=directory, accelerator="cpu", num_sanity_val_steps=0, **quiet
        )
        trainer.fit(module, loader, held_out)


def saved_position(folder: pathlib.Path) -> int:
    manifests = (json.loads(one.read_text())["content"]["progress"][1] for one in folder.glob("*/step-*/0-of-1.json"))
    return max([0, *manifests, *(json.loads(one.read_text())["position"] for one in folder.glob("*/_pccl/*/*/whole.json"))])


def reported(logs: list[pathlib.Path], what: str) -> list[int]:
    return [int(one) for log in logs for one in re.findall(rf"\n{what} (\d+)\n", log.read_text())]


def fault_of_run(seed: int, folder: pathlib.Path, counts: collections.Counter) -> str | None:
    dice, kind = random.Random(seed), ("directory", "transformers", "directory", "lightning")[seed % 4]
    machines, is_shared = dice.choice((1, 2)), dice.random() < 0.5
    times = str(dice.choice((0.3, GRACE_S + 3))), str(dice.choice((0, 0.5, 1.5)))
    for start in range(STARTS):
        before, logs, runners = saved_position(folder), [folder / f"{start}-{one}.log" for one in range(machines)], []
        with pccl.MasterNode("127.0.0.1:0") as node:
            node.run()
            try:
                for number, log in enumerate(logs):
                    options = "--master", node.join_string, "--grace", f"{GRACE_S}s", *["--share"] * (kind != "directory")
                    program = sys.executable, __file__, "--machine", kind, folder / f"out{0 if is_shared else number}", *times
                    with log.open("w") as file:
                        runners.append(psutil.Popen([RUNNER, *options, *program], stdout=file, stderr=file))
                until = time.monotonic() + LIMIT_S
                while not all(reported([log], "first") for log in logs):
                    if time.monotonic() > until or any(one.poll() is not None for one in runners):
                        return "a machine does not train"
                    time.sleep(0.1)
                time.sleep(dice.uniform(0, 12))
                for runner in runners:
                    for process in [runner, *(runner.children(recursive=True) if dice.random() < 0.5 else ())]:
                        process.send_signal(signal.SIGTERM)
                    time.sleep(dice.choice((0, 1)))
                statuses = [one.wait(LIMIT_S) for one in runners]
            finally:
                for process in (one for runner in runners if runner.poll() is None for one in (*runner.children(True), runner)):
                    process.kill()
        counts.update(f"{kind}, status {one}" for one in statuses)
        if set(statuses) != {75}:
            return f"start {start} has ended with {statuses}"
        if (saved := saved_position(folder)) < (average := max(reported(logs, "average"), default=0)):
            return f"start {start} has averaged at {average}, and saved {saved}"
        if max(reported(logs, "first")) < before - 800 // 2:  # it can repeat the samples of an open round
            return f"start {start} has begun before the checkpoint of {before}"
    return None


def main() -> int:
    if sys.argv[1:2] == ["--machine"]:
        train(*sys.argv[2:4], *map(float, sys.argv[4:]))
        return 0
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=0)
    options, counts, began = parser.parse_args(), collections.Counter(), time.monotonic()
    os.environ["OMP_NUM_THREADS"] = "1"
    while time.monotonic() < began + options.seconds:
        folder = pathlib.Path(tempfile.mkdtemp(prefix=f"notices-{(seed := options.seed + counts['runs'])}-"))
        fault = fault_of_run(seed, folder, counts)
        counts.update(runs=1, faults=bool(fault))
        print(f"{folder}: {fault}", flush=True) if fault else shutil.rmtree(folder)
    print(dict(sorted(counts.items())))
    return int(counts["faults"] > 0)


if __name__ == "__main__":
    raise SystemExit(main())
