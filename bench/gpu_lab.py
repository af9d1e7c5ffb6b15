"""The parts that the benchmarks on a GPU share: forked ranks on the hosts of hosts.py, a master, and a Llama.

All ranks share one GPU. BENCH_DEVICE=cpu tries the scripts without one.
"""

from __future__ import annotations

import contextlib
import json
import multiprocessing
import os
import pathlib
import queue
import subprocess
import tempfile
import traceback
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import hosts
import torch
import transformers
from processes import Master

DEVICE = os.environ.get("BENCH_DEVICE", "cuda")
PROGRAM = os.environ.get("PCCL_MASTER_BIN", pathlib.Path(__file__).resolve().parents[1] / "build")
FORKS = multiprocessing.get_context("fork")
"""A forked rank need not import PyTorch again. The parent must not use CUDA."""
Figures = dict[str, Any]


class Shape(NamedTuple):
    width: int
    layers: int
    heads: int
    key_heads: int
    inner_width: int
    vocabulary: int
    batch: tuple[int, int]


SHAPES = {
    "tiny": Shape(64, 2, 2, 2, 128, 512, (2, 32)),
    "135m": Shape(576, 30, 9, 3, 1536, 49152, (8, 2048)),
    "1b": Shape(2048, 16, 32, 8, 8192, 128256, (4, 2048)),
}


def llama(shape: Shape) -> torch.nn.Module:
    config = transformers.LlamaConfig(
        hidden_size=shape.width,
        num_hidden_layers=shape.layers,
        num_attention_heads=shape.heads,
        num_key_value_heads=shape.key_heads,
        intermediate_size=shape.inner_width,
        vocab_size=shape.vocabulary,
        tie_word_embeddings=True,
        use_cache=False,
    )
    with torch.device(DEVICE):
        model: torch.nn.Module = transformers.LlamaForCausalLM(config)
    return model


def loss_of(model: torch.nn.Module, batch: tuple[int, int]) -> torch.Tensor:
    tokens = torch.randint(0, 500, batch, device=DEVICE)
    with torch.autocast(DEVICE, torch.bfloat16):
        loss: torch.Tensor = model(tokens, labels=tokens).loss
    return loss


def synchronize() -> None:
    if DEVICE == "cuda":
        torch.cuda.synchronize()


def enter(rank: int) -> str:
    """Moves this process to its host, and returns the address at which torch.distributed meets."""
    hosts.enter(rank)
    os.environ.update(GLOO_SOCKET_IFNAME="eth0", NCCL_SOCKET_IFNAME="eth0", NCCL_IB_DISABLE="1", NCCL_RAS_ENABLE="0")
    os.environ["NCCL_HOSTID"] = f"host{rank}"  # NCCL refuses two ranks of one host on one GPU.
    return f"tcp://{hosts.SUBNET}.1:29500"


def limit_uplinks(count: int, rate: str) -> None:
    for host in range(count):
        subprocess.run([*hosts.on(host), *f"tc qdisc add dev eth0 root tbf rate {rate} burst 2m limit 8m".split()], check=True)


@contextlib.contextmanager
def master() -> Iterator[str]:
    """Runs a master on the switch, and yields its join string."""
    listen = "--listen", f"{hosts.SUBNET}.{hosts.SWITCH + 1}:48148"
    with tempfile.TemporaryDirectory() as state:
        environment = os.environ | {"XDG_STATE_HOME": state, "PCCL_PRINT_JOIN_STRING": "1"}
        with Master(PROGRAM, *listen, lab=hosts.Lab(), host=hosts.SWITCH, env=environment) as started:
            yield started.join


def figures_of_first(ranks: int, work: Callable[[int], Figures], limit_s: float) -> Figures:
    """Runs `work` with each rank in a process of its own. Returns the result of rank 0, or the first error, and ends all."""
    results = FORKS.Queue()

    def run(rank: int) -> None:
        try:
            figures = work(rank)
            if rank == 0:
                results.put(figures)
        except Exception:
            results.put({"error": traceback.format_exc()[-1500:]})

    processes = [FORKS.Process(target=run, args=(rank,)) for rank in range(ranks)]
    for process in processes:
        process.start()
    try:
        first: Figures = results.get(timeout=limit_s)
    except queue.Empty:
        first = {"error": f"no result within {limit_s:g} s"}
    finally:
        for process in processes:
            process.kill()
            process.join()
    return first


def report(figures: Figures) -> None:
    print(json.dumps({name: round(one, 4) if isinstance(one, float) else one for name, one in figures.items()}), flush=True)
