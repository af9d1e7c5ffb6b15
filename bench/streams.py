"""Pretrains on streamed Parquet shards under `pccl-run --share`, on four hosts with cloud links. As root:

    PYTHONPATH=build/python PYTHON_OF_THE_TRAINER bench/streams.py example|trl FOLDER [CASE...]

The trainer is examples/pretrain or `trl sft`, and is not edited. Each batch is stretched to a fixed time, as on a GPU.
In the case "shared", all hosts start together. In "churn", the fourth is late, and the third is killed and returns. "ddp" runs
data-parallel training with Gloo on the same links, with a quarter of the accumulation at each host.
One machine's time is that of its batches alone. Its shorter runs show when it would reach the loss of each case.
"""

from __future__ import annotations

import importlib
import itertools
import os
import pathlib
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

from unchanged import PACE, ROOT, steps_of

netlab: Any = importlib.import_module("lab")

STEPS = 200
ACCUMULATION = 4
BATCH_S = 0.25
HOSTS = 4
EXAMPLE = ROOT / "examples/pretrain"
BIN = pathlib.Path(sys.executable).parent


def command_of(trainer: str, steps: int, accumulation: int = ACCUMULATION) -> str:
    if trainer == "example":
        return f"{sys.executable} {EXAMPLE}/pretrain.py .. {steps} {accumulation}"
    return (
        f"{sys.executable} -m trl.scripts.sft --model_name_or_path ../model --dataset_name ../data --dataset_streaming "
        f"--max_steps {steps} --gradient_accumulation_steps {accumulation} --per_device_train_batch_size 8 --learning_rate 3e-3 "
        f"--warmup_steps 10 --eval_strategy steps --eval_steps {steps} --output_dir out --use_cpu --bf16 false --dtype float32 "
        "--gradient_checkpointing false --report_to none"
    )


def environment(home: pathlib.Path, is_paced: bool) -> dict[str, str]:
    paths = [os.path.abspath(one) for one in os.environ.get("PYTHONPATH", "").split(":") if one]
    return {
        "PYTHONPATH": ":".join(paths + [str(home.parent)] * is_paced),
        "PATH": f"{BIN}:{ROOT}/build/bin:{os.environ['PATH']}",
        "XDG_STATE_HOME": str(home),
        "HF_HUB_OFFLINE": "1",
        "OMP_NUM_THREADS": "1",
    }


def loss_in(log: str) -> float:
    return float(re.findall(r"eval_loss\W+([\d.]+)", log)[-1])


def loss_alone(trainer: str, folder: pathlib.Path, steps: int) -> float:
    (home := folder / f"alone{steps}").mkdir()
    command = shlex.split(command_of(trainer, steps))
    variables = os.environ | environment(home, is_paced=False)
    return loss_in(subprocess.run(command, env=variables, cwd=home, check=True, capture_output=True, text=True).stdout)


def run_fleet(trainer: str, folder: pathlib.Path, case: str) -> tuple[float, float]:
    """Returns the seconds from the first batch to the last one, and the held-out loss."""
    homes = [folder / f"{case}{host}" for host in range(HOSTS)]
    running: list[Any] = []

    def start(line: str, **more: str) -> None:
        (home := homes[host := len(running)]).mkdir()
        with (home / "log").open("w") as log:
            running.append(lab.start(host, shlex.split(line), environment(home, True) | more, cwd=home, stdout=log, stderr=log))

    def wait[T](find: Callable[[], T]) -> T:
        while not (found := find()):
            assert all(one.poll() is None for one in running), f"a program has ended; see {folder}/{case}*/log"
            time.sleep(0.2)
        return found

    with netlab.Lab(HOSTS, delay="10ms", rate="1gbit") as lab:
        if case == "ddp":
            meeting = {"MASTER_ADDR": lab.addresses[0], "MASTER_PORT": "29500", "GLOO_SOCKET_IFNAME": "wan0"}
            for rank in range(HOSTS):
                place = {"RANK": str(rank), "WORLD_SIZE": str(HOSTS), "LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1"}
                start(command_of(trainer, STEPS, ACCUMULATION // HOSTS), **meeting, **place)
        else:
            founders = "--set min_peers=4" if case == "shared" else ""
            start(f"pccl-run --share {founders} --host={lab.addresses[0]} {command_of(trainer, STEPS)}")
            line = wait(lambda: re.findall("  (pccl-run .*)", (homes[0] / "log").read_text()))[0]
            for _ in range(1, HOSTS):
                wait(lambda: case == "shared" or len(running) < HOSTS - 1 or len(steps_of(homes[0])) > 20)
                start(line)
        if case == "churn":
            wait(lambda: len(steps_of(homes[2])) > 80)
            os.kill(int(steps_of(homes[2])[-1][1]), signal.SIGKILL)
        assert not any(statuses := [one.wait() for one in running]), f"the statuses are {statuses}; see {folder}/{case}*/log"
    times = [float(step[0]) for home in homes for step in steps_of(home)]
    return max(times) - min(times) + BATCH_S, loss_in((homes[0] / "log").read_text())


def main(trainer: str, place: str, *cases: str) -> None:
    (folder := pathlib.Path(place).resolve()).mkdir(parents=True)
    (folder / "sitecustomize.py").write_text(PACE.replace("STEP_S", str(BATCH_S)))
    subprocess.run([sys.executable, EXAMPLE / "prepare.py", folder], check=True, capture_output=True)
    alone = [
        (steps * ACCUMULATION * BATCH_S, loss_alone(trainer, folder, steps)) for steps in (STEPS, 3 * STEPS // 4, STEPS // 2)
    ]
    print("one machine:", "; ".join(f"{seconds:.0f} s, loss {loss:.3f}" for seconds, loss in alone), flush=True)
    for case in cases or ("shared", "churn", "ddp"):
        seconds, loss = run_fleet(trainer, folder, case)
        same = [alone[0][0]] if loss <= alone[0][1] else []
        for (longer_s, lower), (shorter_s, higher) in itertools.pairwise(alone):
            if lower < loss <= higher:
                same.append(longer_s + (shorter_s - longer_s) * (loss - lower) / (higher - lower))
        to_loss = f"{same[0] / seconds:.1f}" if same else f"less than {alone[-1][0] / seconds:.1f}"
        print(
            f"{case}: {seconds:.0f} s, loss {loss:.3f}; speed-up {alone[0][0] / seconds:.1f}, to the same loss {to_loss}",
            flush=True,
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
