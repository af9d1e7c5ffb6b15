"""Runs a published trainer under `pccl-run --share`: alone without PCCL, on three hosts, and on three with kills. As root:

    PYTHONPATH=build/python PYTHON_OF_THE_TRAINER bench/unchanged.py trl|swift|lightning|trl-accumulated FOLDER [CASE...]

The cases are alone, shared and kills. In regain, one host is killed and returns. In undivided, each keeps its accumulation.
The trainer is not edited. A `sitecustomize` makes each batch last a fixed time, so that all hosts fit on a few cores.
"""

from __future__ import annotations

import concurrent.futures
import json
import os
import pathlib
import random
import re
import shlex
import signal
import sys
import time
from collections.abc import Callable
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tests/netlab"))
from switched import SwitchedLab  # type: ignore[import-not-found]  # noqa: E402

MODEL, BIN = "HuggingFaceTB/SmolLM2-135M-Instruct", pathlib.Path(sys.executable).parent
PACE = """import os, time, torch
began, backward = [], torch.autograd.backward
def pad(*arguments, **named):
    backward(*arguments, **named)
    if began:
        time.sleep(max(0, began.pop() + STEP_S - time.time()))
        print(time.time(), os.getpid(), file=open("steps", "a"))
def begin(*_):
    if not began and torch.is_grad_enabled():
        began.append(time.time())
torch.nn.modules.module.register_module_forward_pre_hook(begin)
torch.autograd.backward = pad
"""
CLI = """import gzip, lightning, torch
from lightning.pytorch.cli import LightningCLI
def rows(kind, count):
    read = lambda name: bytearray(gzip.open(f"/usr/share/datasets/fashion-mnist/{kind}-{name}-ubyte.gz").read())
    x, y = (torch.frombuffer(read(name), dtype=torch.uint8) for name in ("images-idx3", "labels-idx1"))
    data = torch.utils.data.TensorDataset(x[16:].view(-1, 784)[:count] / 255, y[8:][:count].long())
    return torch.utils.data.DataLoader(data, 64, kind == "train")
class Net(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = torch.nn.Sequential(torch.nn.Linear(784, 128), torch.nn.ReLU(), torch.nn.Linear(128, 10))
    def training_step(self, batch): return torch.nn.functional.cross_entropy(self.net(batch[0]), batch[1])
    def test_step(self, batch): self.log("eval_loss", self.training_step(batch))
    def train_dataloader(self): return rows("train", 19200)
    def test_dataloader(self): return rows("t10k", 10000)
LightningCLI(Net)
"""
LORA = "--output_dir out --learning_rate 3e-4 --num_train_epochs 1 --per_device_train_batch_size 1 --use_cpu true --bf16 false "
LORA += "--gradient_accumulation_steps 1 --gradient_checkpointing false --eval_strategy epoch --report_to none"
GENERATE = "import sys, transformers; print(transformers.pipeline('text-generation', sys.argv[1])('A', max_new_tokens=9))"
TRAINERS = {  # the seconds of a batch, the command, the export's folder or file, and the command that loads it
    "trl": (3.0, f"trl sft --model_name_or_path {MODEL} --dataset_name ../data --use_peft --dtype float32 {LORA}", "out",
            f'python -c "{GENERATE}"'),
    "swift": (3.0, f"swift sft --model {MODEL} --use_hf true --model_type llama --template chatml --torch_dtype float32 {LORA} "
              "--dataset ../data/train.jsonl --val_dataset ../data/test.jsonl --dataloader_num_workers 0", "out/v*/checkpoint-90",
              "swift infer --use_hf true --val_dataset ../data/test.jsonl#1 --max_new_tokens 9 --adapters"),
    "lightning": (0.15, "python ../cli.py fit --optimizer AdamW --trainer.max_epochs 4", "lightning_logs/*/checkpoints/*.ckpt",
                  "python ../cli.py test --ckpt_path"),
}  # fmt: skip
ACCUMULATED = "trl-accumulated"  # four hosts, and 64 steps of 8 batches
TRAINERS[ACCUMULATED] = (1.0, TRAINERS["trl"][1].replace("accumulation_steps 1", "accumulation_steps 8"), *TRAINERS["trl"][2:])


def prepare(folder: pathlib.Path, step_s: float, samples: int) -> None:
    (folder / "data").mkdir(parents=True)
    (folder / "sitecustomize.py").write_text(PACE.replace("STEP_S", str(step_s)))
    (folder / "cli.py").write_text(CLI)
    files = [pathlib.Path("/usr/share/games/fortunes", name) for name in ["fortunes", *["platitudes"] * (samples > 400)]]
    sayings = [one for file in files for one in file.read_text().split("\n%\n") if 0 < len(one) < 60]
    random.Random(0).shuffle(sayings)
    for name, part in {"train": sayings[:samples], "test": sayings[samples : samples + 24]}.items():
        turns = ({"system": "Hi", "user": "Fortune?", "assistant": one}.items() for one in part)
        rows = (json.dumps({"messages": [{"role": role, "content": text} for role, text in one]}) for one in turns)
        (folder / f"data/{name}.jsonl").write_text("\n".join(rows))


def steps_of(home: pathlib.Path) -> list[list[str]]:
    return [line.split() for file in home.glob("steps") for line in file.read_text().splitlines()]


def run(kind: str, folder: pathlib.Path, case: str) -> str:
    step_s, command, export, inference = TRAINERS[kind]
    homes = [folder / f"{case}{host}" for host in range(1 if case == "alone" else 4 if kind == ACCUMULATED else 3)]
    share = "--share --set divide_accumulation=false" if case == "undivided" else "--share"
    paths = [os.path.abspath(one) for one in os.environ.get("PYTHONPATH", "").split(":") if one]
    variables = {"PYTHONPATH": ":".join([*paths, str(folder)]), "PATH": f"{BIN}:{ROOT}/build/bin:{os.environ['PATH']}"}

    def start(host: int, line: str) -> Any:
        homes[host].mkdir(exist_ok=True)
        own = variables | {"XDG_STATE_HOME": str(homes[host]), "HF_HUB_OFFLINE": "1", "OMP_NUM_THREADS": "1"}
        with (homes[host] / "log").open("a") as log:
            return lab.start(host, shlex.split(line), own, cwd=homes[host], stdout=log, stderr=log, start_new_session=True)

    def found(pattern: str) -> list[str]:
        return re.findall(pattern, (homes[0] / "log").read_text())

    def wait(condition: Callable[[], object]) -> None:
        while not condition():
            assert all(one.poll() is None for one in running), f"a program has ended; see {homes[0]}/log"
            time.sleep(0.2)

    with SwitchedLab(max(3, len(homes)), ["198.51.100.{}/24"]) as lab:
        lines = [command if case == "alone" else f"pccl-run --failures 2 {share} --host=198.51.100.1 {command}"]
        running = [start(0, lines[0])]
        if case != "alone":
            wait(lambda: found("  (pccl-run .*)"))
            lines += (len(homes) - 1) * found("  (pccl-run .*)")
            running += [start(host, lines[host]) for host in range(1, len(homes))]
        if case in ("kills", "regain"):
            wait(lambda: len(steps_of(homes[2])) * step_s > (8 if case == "kills" else 30))
            os.kill(int(pid := steps_of(homes[2])[-1][1]), signal.SIGKILL)
        if case == "kills":
            wait(lambda: steps_of(homes[2])[-1][1] != pid or len(steps_of(homes[0])) * step_s > 65)
            for one in running:
                for child in pathlib.Path(f"/proc/{one.pid}/task/{one.pid}/children").read_text().split():  # the master too
                    os.kill(int(child), signal.SIGKILL)
                os.killpg(one.pid, signal.SIGKILL)
            running = [start(host, line) for host, line in enumerate(lines)]
        statuses = [one.wait() for one in running]
        if case == "kills" or kind == "lightning":
            statuses.append(start(0, f"{inference} {max(homes[0].glob(export))}").wait())
    times, loss = [float(step[0]) for home in homes for step in steps_of(home)], found(r"eval_loss\W+([\d.]+)")[-1]
    return f"{kind} {case}: statuses {statuses}, {len(times)} batches in {max(times) - min(times) + step_s:.0f} s, loss {loss}"


if __name__ == "__main__":
    prepare(place := pathlib.Path(sys.argv[2]).resolve(), TRAINERS[sys.argv[1]][0], 512 if sys.argv[1] == ACCUMULATED else 90)
    with concurrent.futures.ProcessPoolExecutor(1 if sys.argv[1] == ACCUMULATED else 2) as pool:
        for job in [pool.submit(run, sys.argv[1], place, case) for case in sys.argv[3:] or ("alone", "shared", "kills")]:
            print(job.result(), flush=True)
