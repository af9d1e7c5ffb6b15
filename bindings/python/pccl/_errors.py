"""The exceptions of the package."""

from __future__ import annotations

import enum

from ._enums import Result
from ._tensor_errors import MissingModuleError, PCCLTensorError, PCCLTensorTypeError

__all__ = ["MissingModuleError", "PCCLError", "PCCLTensorError", "PCCLTensorTypeError", "PCCLTimeoutError"]


class Reason(enum.IntEnum):
    """As ErrorReason in src/base/result.h. The package acts on these codes, and never on the text of an error."""

    NONE, REMOVED, RUN_FINISHED, CHECKPOINT_NOT_WRITTEN, FROZEN_DIFFERS, BUFFER_DIFFERS, TOO_SLOW, BEHIND_DIRECTORY = range(8)


class PCCLError(Exception):
    """A call of the library failed.

    `result` says how, as a `Result`; `func_name` is the C function that failed; `message` is the library's description: what failed,
    because of which peer, and what to do next.
    """

    _reason: int = Reason.NONE

    def __init__(self, result: Result | int, func_name: str, message: str = "") -> None:
        self.result = Result(result)
        self.func_name = func_name
        self.message = message
        super().__init__(self.result, func_name, message)  # so that it can be pickled

    def __str__(self) -> str:
        return f"{self.func_name}: {self.message or 'failed'} [{self.result.name}]"

    def _reworded(self, message: str) -> PCCLError:
        """A new error with the same codes."""
        error = PCCLError(self.result, self.func_name, message)
        error._reason = int(self._reason)
        return error

    @staticmethod
    def check(result: int, func_name: str) -> None:
        """Raises PCCLError unless `result` is `Result.SUCCESS`."""
        if result != Result.SUCCESS:
            raise PCCLError(result, func_name)


class PCCLTimeoutError(PCCLError, TimeoutError):
    """The `timeout` of a call has passed. The call was aborted as by `Communicator.abort`, except for `PostHandle.wait`, which can be called again."""
