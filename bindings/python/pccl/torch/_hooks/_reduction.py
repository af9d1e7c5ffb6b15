"""An all-reduce in place that is repeated while peers are being lost. A peer that is alone keeps its values."""

from __future__ import annotations

from typing import Any

import torch

from ..._communicator import Communicator
from ..._enums import Result
from ..._errors import PCCLError
from ..._operations import AsyncReduceHandle

ATTEMPTS = 10


class Reduction:
    """An in-place all-reduce with fixed options, which is repeated if it fails because a peer was lost."""

    def __init__(self, communicator: Communicator, **options: Any) -> None:
        """Stores `options`, which are passed as keyword arguments to each call of `all_reduce_async`."""
        self.communicator = communicator
        self._options = options

    def launch(self, tensor: torch.Tensor, tag: int) -> AsyncReduceHandle | None:
        """Starts the in-place all-reduce of `tensor` and returns its handle. Returns None if this peer is alone in the run."""
        try:
            return self.communicator.all_reduce_async(tensor, tensor, tag=tag, **self._options)
        except PCCLError as error:
            if error.result == Result.TOO_FEW_PEERS:
                return None
            raise

    def finish(self, handle: AsyncReduceHandle | None, tensor: torch.Tensor, tag: int) -> None:
        """Waits for the all-reduce that `launch` has started, and repeats it if a peer was lost."""
        for attempt in range(1, ATTEMPTS + 1):
            if handle is None:
                return
            result = Result(handle.wait()[1])
            if result in (Result.SUCCESS, Result.TOO_FEW_PEERS):
                return
            if result != Result.RANK_CONNECTION_LOST or attempt == ATTEMPTS:
                raise PCCLError(result, "pcclAllReduce", handle.message)
            handle = self.launch(tensor, tag)
