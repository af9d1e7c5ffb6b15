"""Messages from one peer to another."""

from __future__ import annotations

import uuid
from typing import NamedTuple

from . import _pccl
from ._arguments import OfThisProcess, seconds
from ._enums import Result
from ._errors import PCCLError, PCCLTimeoutError

_NOT_DELIVERED = (Result.RANK_CONNECTION_LOST, Result.RANK_CONNECTION_FAILED)


class Message(NamedTuple):
    """A message that `Communicator.receive` returns."""

    sender: uuid.UUID
    data: bytearray
    """The content, which the receiver may change: `numpy.frombuffer(message.data, dtype)` or `torch.frombuffer(message.data, dtype=dtype)`."""
    tag: int
    sequence: int
    """Grows with each message that `sender` posts to this peer. A message that was withdrawn leaves a gap."""


class PostHandle(OfThisProcess):
    """A posted message. The handle keeps its data alive until the outcome is known. Do not change the data before."""

    def __init__(self, communicator: _pccl.Communicator, post: _pccl.Post) -> None:
        self._communicator = communicator
        self._post = post
        self._outcome: tuple[int, str] | None = None

    @property
    def message(self) -> str:
        """The reason why it was not delivered; "" if it was delivered or the outcome is not known."""
        return self._outcome[1] if self._outcome else ""

    def wait(self, timeout: float | None = None) -> bool:
        """Waits until the outcome of the message is known. A second call returns the same.

        True: the whole message is in the receiver's mailbox. False: it has failed, and `message` has the reason. If the receiver was lost before
        it could confirm a message, it may or may not have got it. The result is then True after `post`, and False after `send_async`.

        Raises PCCLTimeoutError if the outcome is not known after `timeout` seconds (None: no limit). The message stays in flight, so wait
        again. Raises other PCCLErrors: INVALID_ARGUMENT if the message is larger than the receiver's mailbox, and those that end this peer's
        membership.
        """
        limit = seconds(timeout)
        if self._outcome is None:
            self._outcome = self._communicator.await_post(self._post, limit)
            if self._outcome is None:
                raise PCCLTimeoutError(Result.TIMEOUT, "pcclAwaitPost", "the message has no outcome yet: the timeout has passed. Wait again")
        result = Result(self._outcome[0])
        if result != Result.SUCCESS and result not in _NOT_DELIVERED:
            raise PCCLError(result, "pcclAwaitPost", self.message)
        return result == Result.SUCCESS

    def __repr__(self) -> str:
        return f"PostHandle({'on its way' if self._outcome is None else Result(self._outcome[0]).name})"
