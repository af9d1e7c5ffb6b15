"""Measures the time from the beginning of the optimizer's step to the call of `Participant.step`. It never waits for a GPU."""

from __future__ import annotations

import collections
import statistics
import time
from typing import Any

import torch

from .._model._schedules._schedule import hooked_layer
from .._model._schedules._step_rates import is_captured

_KEPT = 5
"""The number of recent update times of which the median is taken. That is enough to ignore the first step, which allocates the
optimizer's state, and a step with an evaluation."""


class UpdateTime:
    """Measures how long an optimizer's update usually takes, with CUDA events on a GPU and otherwise with the host's clock."""

    def __init__(self, device: torch.device) -> None:
        self._device = device
        self._start: tuple[float, Any] | None = None
        self._on_device: collections.deque[tuple[float, Any, Any]] = collections.deque(maxlen=_KEPT)
        """The updates that the GPU may not have finished. Each has its time on the host, and the CUDA events before and after
        it."""
        self._times_s: collections.deque[float] = collections.deque(maxlen=_KEPT)
        self._hooks: list[Any] = []

    def watch(self, optimizers: list[Any]) -> None:
        """Registers hooks that start the measurement whenever one of `optimizers` begins a step."""
        self._hooks = [layer.register_step_pre_hook(self.begin) for layer in filter(None, map(hooked_layer, optimizers))]

    def begin(self, *_: Any) -> None:
        if not torch.compiler.is_compiling() and self._start is None and not is_captured():
            self._start = time.perf_counter(), self._event()

    def end(self) -> float:
        """Ends the current measurement. Returns the median time of the recent updates in seconds, or 0 until two are known."""
        start = self._start
        self._start = None
        if start is not None:
            self._on_device.append((time.perf_counter() - start[0], start[1], self._event()))
        while self._on_device and (self._on_device[0][2] is None or self._on_device[0][2].query()):
            host_s, first, last = self._on_device.popleft()
            self._times_s.append(host_s if last is None else first.elapsed_time(last) / 1000)
        return statistics.median_low(self._times_s) if len(self._times_s) > 1 else 0.0

    def _event(self) -> Any:
        if self._device.type != "cuda":
            return None
        event = torch.cuda.Event(enable_timing=True)  # type: ignore[no-untyped-call]
        return torch.cuda.current_stream(self._device).record_event(event)

    def close(self) -> None:
        for hook in self._hooks:
            hook.remove()
