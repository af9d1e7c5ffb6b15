"""Finds the parameters that a program changes without gradients, such as a teacher's, so that the final model can average
them."""

from __future__ import annotations

import warnings

import torch

from ._encoding import bytes_of
from ._model import _AVERAGED, Model, local_part

_SAMPLED = 4099
_FEW_ELEMENTS = 1 << 25


def _sample(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.reshape(-1)[:: tensor.numel() // _SAMPLED | 1].to("cpu", copy=True)


class ChangedFrozen:
    """Detects the frozen parameters whose values change during the training, by comparing samples of their elements."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._first: dict[str, torch.Tensor] = {}
        self.known: set[str] = set()
        """The names of the frozen parameters that are known to have changed. Checkpoints and members pass them on, because all
        peers must choose the same tensors to average."""

    def _frozen(self) -> dict[str, torch.Tensor]:
        others = self._model.thawing | self._model.carried
        given = (one for one in self._model.given if one.kind == "frozen" and one.name not in others)
        return {
            one.name: local_part(one.tensor) for one in given if one.tensor.dtype in _AVERAGED and 0 not in one.local.stride()
        }

    def begin(self) -> None:
        self._first = {name: _sample(one) for name, one in self._frozen().items()}

    def names(self) -> list[str]:
        for name, one in self._frozen().items():
            if name in self._first and name not in self.known:
                is_same = torch.equal(bytes_of(_sample(one)), bytes_of(self._first[name].to(one.dtype)))
                self.known |= set() if is_same else {name}
        return sorted(self.known)

    def tensors(self) -> list[torch.Tensor]:
        """Returns the frozen parameters that the peers average at the end, which are none unless one of them has changed.

        If the frozen parameters are small, all of them are returned, because a slow change can show at only some peers. Changed
        ones that are far larger than the trained ones are left out: they are a base model into which the program merges an
        adapter."""
        frozen = self._frozen()
        most = max(_FEW_ELEMENTS, 3 * sum(one.local.numel() for one in self._model.trained))
        if not (changed := [name for name in self.names() if name in frozen]):
            return []
        for names in (list(frozen), changed):
            if sum(frozen[name].numel() for name in names) <= most:
                return [frozen[name] for name in names]
        warnings.warn(
            f"frozen parameters such as '{changed[0]}' have changed, and can differ between the peers' final models: they are "
            "not averaged, because they are over three times the trained ones. Export the model of one peer",
            stacklevel=2,
        )
        return []
