"""The end of a communicator, and its second use by a trainer."""

from __future__ import annotations

from typing import Any

from . import _pccl


class Closing:
    _communicator: _pccl.Communicator
    _arguments: dict[str, Any]
    """The keywords from which an equal communicator is made. The address can hold a secret, so no text may show them."""
    _closed_by_trainer = False

    def close(self) -> None:
        """Leaves the run. Blocked calls of other threads fail. Closing again does nothing; other calls raise PCCLError:
        INVALID_USAGE."""
        self._closed_by_trainer = False
        self._communicator.close()

    @property
    def closed(self) -> bool:
        """Whether the communicator was closed."""
        return self._communicator.closed

    def _make_equal_communicator(self) -> _pccl.Communicator:
        raise NotImplementedError

    def _close_until_next_trainer(self) -> None:
        if not self.closed:
            self._communicator.explain_closing("Its trainer has left the run. Make a new one, or give the trainer leave=False")
            self._closed_by_trainer = True
        self._communicator.close()

    def _open_for_trainer(self) -> None:
        """Replaces the library's communicator if a trainer has closed it. One that the program has closed stays closed."""
        if self._closed_by_trainer:
            self._communicator = self._make_equal_communicator()
            self._closed_by_trainer = False


def keywords_of(variables: dict[str, Any]) -> dict[str, Any]:
    """The arguments of a constructor, from `locals()` in its first statement."""
    return {name: value for name, value in variables.items() if name not in ("self", "__class__")}
