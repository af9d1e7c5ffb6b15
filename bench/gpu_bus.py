#!/usr/bin/env python3
"""Measures the limits of PCCL's work with a GPU: the rates of the bus, the cost of pinning, and the time of a short copy.

build/venv/bin/python bench/gpu_bus.py
"""

from __future__ import annotations

import time

import gpu_lab
import torch

GIB = 1 << 30


def seconds_of_copy(target: torch.Tensor, source: torch.Tensor, repeats: int) -> float:
    times = []
    for _ in range(1 + repeats):
        begin = time.perf_counter()
        target.copy_(source, non_blocking=True)
        gpu_lab.synchronize()
        times.append(time.perf_counter() - begin)
    return sum(times[1:]) / repeats


def main() -> None:
    device = torch.empty(GIB, dtype=torch.uint8, device=gpu_lab.DEVICE)
    begin = time.perf_counter()
    pinned = torch.empty(GIB, dtype=torch.uint8, pin_memory=gpu_lab.DEVICE == "cuda")
    figures = {"pinning_s_per_gib": time.perf_counter() - begin}
    for name, host in (("pinned", pinned), ("pageable", torch.zeros(GIB, dtype=torch.uint8))):
        figures[f"to_{name}_gb_per_s"] = GIB / 1e9 / seconds_of_copy(host, device, 3)
        figures[f"from_{name}_gb_per_s"] = GIB / 1e9 / seconds_of_copy(device, host, 3)
    for kib in (4, 256, 4096):
        figures[f"copy_of_{kib}_kib_us"] = 1e6 * seconds_of_copy(pinned[: kib << 10], device[: kib << 10], 200)
    gpu_lab.report(figures)


if __name__ == "__main__":
    main()
