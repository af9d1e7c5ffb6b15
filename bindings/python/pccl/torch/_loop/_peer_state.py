"""The content of `Participant.state_dict`. Format 1 only gets more content, and a state can lack what a later release has added."""

from __future__ import annotations

import warnings
from typing import Any

from .._state._program_state import Scope

_FORMAT = 1


class PeerState:
    def __init__(self, peer: Any) -> None:
        self._peer = peer
        self._kept: dict[str, Any] | None = None
        """The state before the last average."""

    def save(self) -> dict[str, Any]:
        peer = self._peer
        return self._kept or {"format": _FORMAT, "method": peer.method.state_dict(exact=True), **peer._role.program.save(Scope.PEER)}

    def load(self, state: dict[str, Any]) -> None:
        peer = self._peer
        if state.get("format") != _FORMAT:
            raise ValueError(
                f"the state cannot be loaded: it has format {state.get('format')}, and this release reads format {_FORMAT}. "
                "Use the release of PCCL that has saved it, or a newer one"
            )
        if "method" not in state:
            raise ValueError("the state cannot be loaded: it lacks the key 'method'. Pass the whole result of state_dict")
        # Release 2.2.0 gave frozen tensors an outer state, with the values that they had at first.
        dormant = set(state.get("dormant", peer._role.model.expected if state.get("covers_optimizers") else ()))
        peer._role.is_dormant = dormant.__contains__
        peer._loop.final_model.keep(state, peer.total_steps)
        peer.method.load_state_dict(state["method"])
        if peer._own_outside():
            warnings.warn(
                "the checkpoint has an outer state only for the trained parameters of the module, so the optimizer's other "
                "parameters are not averaged. To average them, load the model without the state of PCCL",
                stacklevel=3,
            )
        peer._saved.clear()
        peer._saved["iterates"] = state.get("iterates", [])
        peer._loop.data.saved.clear()
        peer._role.program.load(Scope.PEER, state)

    def before_join(self) -> None:
        self._peer._loop.final_model.recognize()

    def before_finish(self, keeps: bool) -> None:
        peer = self._peer
        if keeps or peer._loop.final_model:
            # The optimizer's own checkpoint will have its copies as they are after the average.
            self._kept = peer.state_dict() | {"iterates": [one.clone() for one in peer._role.iterates.copies()]}

    def after_finish(self) -> None:
        final = self._peer._loop.final_model
        final.restore()
        if self._kept:
            self._kept["final"] = final.checksums()
