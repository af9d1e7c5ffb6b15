"""Follows how far a peer's training and its outer model have come, for the head of its checkpoints."""

from __future__ import annotations

import dataclasses

from .... import _pccl
from ..._model._layouts._transfer import State
from ..._trainer._record import RunRecord
from ..._trainer._status import TrainerStatus
from ..._trainer._traits import Traits
from ._checkpoint import Checkpoint


class Progress:
    """The counters that order the checkpoints of a directory."""

    def __init__(self, traits: Traits) -> None:
        self._traits = traits
        self.step = 0
        self.model_step = 0
        """The step up to which the outer (averaged) model contains the training."""
        self.members = 0
        self._outer_steps = 0
        self._length = 0
        self._local_lineage = 0
        self._local_rollbacks = 0

    def begin(self, status: TrainerStatus, total_steps: int | None, loaded: Checkpoint | None) -> None:
        self.step = status.inner_steps
        self.model_step = self.step
        self._outer_steps = status.outer_steps
        self._length = total_steps or 0
        if loaded and loaded.position.count == self.step:
            self._local_lineage = loaded.lineage
            self._local_rollbacks = loaded.rollbacks
            self.model_step = loaded.position.model if status.world_size <= 1 else self.step

    def follow(self, status: TrainerStatus) -> None:
        self.step = status.inner_steps
        self.members = status.world_size
        # A peer that joins counts its outer model from this step, so both sides of a join do the same.
        has_met = status.world_grew or status.state_received
        if status.outer_steps != self._outer_steps or has_met or not self._traits.has_common_model:
            self._outer_steps = status.outer_steps
            self.model_step = self.step

    def complete(self, record: RunRecord, outer: State | None) -> RunRecord:
        """Returns the run's record as a snapshot stores it. `outer` is the snapshot's outer state, if this process has one."""
        # Local training has no run that would keep the record, so these fields are filled here.
        if self._traits.is_local:
            record = dataclasses.replace(record, lineage=self._local_lineage, length=self._length, step=self.step)
            record = dataclasses.replace(record, rollbacks=self._local_rollbacks)
        if self._traits.applies_on_arrival and outer is not None:
            # Take the step from the snapshot itself. The outer model contains fewer steps than were made when it last changed,
            # and a peer that leaves applies one more average after its snapshot.
            record = dataclasses.replace(record, outer_step=_pccl.model_step_of(bytes(outer.opaque["counters"].tolist())))
            self.model_step = min(self.step, record.outer_step)
        return record
