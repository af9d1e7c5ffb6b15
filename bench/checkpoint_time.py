"""The processor time of a save and a resume of `checkpoint_dir`, beside safetensors and a checksum of the same tensors, in turn.

    PYTHONPATH=build/python build/venv/bin/python bench/checkpoint_time.py [MILLIONS [ROUNDS]]

The program has float32, AdamW and AutoDiLoCo. A save includes its copy and model.safetensors, which the other side writes too.
A resume is the join of a new peer. The other side loads the checkpoint's file into new memory.
"""

from __future__ import annotations

import contextlib
import gc
import pathlib
import statistics
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator
from typing import Any

import safetensors.torch
import torch

import pccl
import pccl.torch
from pccl.torch._checkpoint import _save_schedule

Times = dict[str, list[float]]


@contextlib.contextmanager
def timed(times: Times, name: str) -> Iterator[None]:
    began = time.process_time()
    yield
    times.setdefault(name, []).append(time.process_time() - began)


@contextlib.contextmanager
def program(millions: int, directory: pathlib.Path) -> Iterator[tuple[Any, Any]]:
    model = torch.nn.ParameterList([torch.full((1000, 1000), 0.5) for _ in range(millions)])
    optimizer, gradient = torch.optim.AdamW(model.parameters(), fused=True), torch.full((1000, 1000), 0.01)
    for parameter in model:
        parameter.grad = gradient
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        arguments: dict[str, Any] = {"optimizer": optimizer, "master": node.join_string, "checkpoint_dir": directory}
        yield (peer := pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, **arguments)), optimizer
        peer._loop._close(is_orderly=False)  # without a last save


def checksum(tensors: dict[str, torch.Tensor]) -> None:
    for one in tensors.values():
        zlib.crc32(one.numpy().data)


def measure(millions: int, directory: pathlib.Path, times: Times) -> None:
    with program(millions, directory) as (peer, optimizer):
        peer.join()
        optimizer.step()
        peer.step()
        (saver := peer._loop_autosave.saver)._job.result()
        saver.timer.order()
        with timed(times, "save"):
            peer.step()
            saver._job.result()
    del peer, optimizer, saver
    gc.collect()
    with timed(times, "plain resume"):
        mapped = safetensors.torch.load_file(max(directory.glob("step-*/*.safetensors")))
        checksum(tensors := {name: one.clone() for name, one in mapped.items()})
    del mapped
    model = {name: one for name, one in tensors.items() if name.startswith("model.")}
    with timed(times, "plain save"):
        checksum(tensors)
        safetensors.torch.save_file(tensors, directory / "plain")
        safetensors.torch.save_file(model, directory / "plain model")
    del tensors, model
    with program(millions, directory) as (peer, _), timed(times, "resume"):
        peer.join()


def main(millions: str = "200", rounds: str = "3") -> None:
    torch.set_num_threads(1)
    _save_schedule.PACE = _save_schedule.Pace(shortest_s=3600)
    times: Times = {}
    for _ in range(int(rounds)):
        with tempfile.TemporaryDirectory() as folder:
            measure(int(millions), pathlib.Path(folder), times)
        gc.collect()
    for name in ("save", "resume"):
        ours, plain = times[name], times[f"plain {name}"]
        ratios = " ".join(f"{one / other:.2f}" for one, other in zip(ours, plain, strict=True))
        print(f"{name}: {statistics.median(ours):.1f} s, the other side {statistics.median(plain):.1f} s; ratios {ratios}")


if __name__ == "__main__":
    main(*sys.argv[1:])
