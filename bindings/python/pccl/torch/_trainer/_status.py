"""The status of a trainer."""

from __future__ import annotations

import dataclasses
import functools
import itertools
from dataclasses import dataclass
from typing import Any

from ... import _pccl

_AFTER_FLAGS = ["lineage", "outlier_rounds", "outlier_peer", "round_steps", "overlap_steps", "bits", "cannot_help"]
_AFTER_FLAGS += ["epoch", "samples_per_s", "time_left_s", "seed", "lr_factor", "momentum_exponent", "accumulation"]


@dataclass(frozen=True)
class TrainerStatus:
    """The state of a trainer. The flags describe the last call."""

    world_size: int
    """The number of peers in the group."""
    contributors: int
    """The number of peers in the last average that arrived. Methods that are one round late have not applied it yet."""
    outer_steps: int
    inner_steps: int
    """The number of inner steps of the run. Learning rate schedules should follow it. With shared epochs it counts samples."""
    tx_bytes: int
    rx_bytes: int
    communicating_s: float
    """The seconds during which averages were in flight."""
    blocked_s: float
    """The seconds for which this program has waited for communication of any kind."""
    digest: int
    """A hash of the outer state after the last outer step. It is equal at all peers."""
    penalty: float
    """The number by which the last stale average was divided (CO2)."""
    push_weight: float
    """This peer's weight (PushSum). It is 1 on average over all peers and models in flight."""
    models_sent: int
    """The number of models that this peer has delivered to others (Gossip, PushSum)."""
    models_undelivered: int
    """The number of models that were not delivered, because the receiver was lost or slow. PushSum has taken them back."""
    models_received: int
    """The number of models that have arrived from other peers, and are merged or will be."""
    models_refused: int
    """The number of models that arrived with another size, or with elements that are not finite because the sender has
    diverged."""
    non_finite_rounds: int
    """The number of rounds in which a contribution was left out because it was not finite, or whose average was not finite and so
    was not applied."""
    non_finite_peer: int
    """The last peer whose contribution was left out because it was not finite, by its number in logs. It is 0 if there is
    none."""
    non_finite_tensor: str | None
    """The name of the first tensor that was not finite at `non_finite_peer`, in the last round that left a contribution out for
    that reason."""
    left_out: bool
    """Whether the last contribution of this peer was left out of the average or clipped."""
    late: int
    """The number of members whose programs were late for the last average, and which did not contribute (`quorum`)."""
    rounds_missed: int
    """The number of rounds that were made without this program (`quorum`)."""
    outer_step: bool
    """Whether the last call has changed the outer parameters."""
    world_grew: bool
    world_shrank: bool
    state_received: bool
    """Whether the last call has received the outer state from other peers, so that the parameters are new."""
    rejoined: bool
    """Whether this peer had fallen out of the run and has joined again in the last call."""
    diverged: bool
    """Whether the peers' outer states differed and were made equal again in the last call."""
    non_finite: bool
    """Whether a contribution was left out, or an average was not applied, because it was not finite."""
    left: bool
    """Whether this peer has left the run, because an operator or `pccl-run` has asked it to, or the run has ended without it. The
    peer holds its last outer parameters, and the program should end."""
    missed_round: bool
    """Whether rounds were made without this program, because it was late (`quorum`). Its steps are part of its next
    contribution."""
    lineage: int = 0
    """The run's id, which is equal for all states that descend from one beginning of a run, through joins and checkpoints. It is
    0 if no run has had this state."""
    outlier_rounds: int = 0
    """The number of averages in which a contribution was clipped because it was far larger than the others
    (`outer_optimizer="auto"`)."""
    outlier_peer: int = 0
    """The last peer whose contribution was clipped as an outlier, by its number in logs. It is 0 if there is none."""
    outlier: bool = False
    """Whether a contribution was clipped because it was far larger than the others."""
    round_steps: int = 0
    """The planned number of inner steps in a round (AutoDiLoCo). It is 0 before the first average."""
    overlap_steps: int = 0
    """The number of inner steps that an average is expected to take (AutoDiLoCo)."""
    bits: int = 0
    """The number of bits with which each element of an average is sent (AutoDiLoCo)."""
    cannot_help: bool = False
    """Whether this machine is far slower than the fastest, or has left because its link slowed the run (AutoDiLoCo)."""
    run_model: bool = False
    """Whether the parameters are now the model that all members get, because a member has called `synchronize` or has finished
    (AutoDiLoCo)."""
    save_requested: bool = False
    """Whether an operator asks for a checkpoint (`pccl-ctl save`). A program without `checkpoint_dir` should save now."""
    run_finished: bool = False
    """Whether the parameters are the final model of a run that an operator has finished, or that `checkpoint_dir` holds as
    finished. A trainer without a `Participant` also reports `left`, which ends its loop."""
    epoch: float = 0.0
    """The number of shared epochs that the run has made, including the completed fraction of the present one."""
    samples_per_s: float = 0.0
    """The recent speed of all members together, with shared epochs; a stream counts batches. It is 0 if it is not known."""
    time_left_s: float = 0.0
    """The seconds until the run ends, at the speed of `samples_per_s`."""
    seed: int = 0
    """The seed from which all members draw the order of shared epochs."""
    lr_factor: float = 1.0
    """With `scale_lr`, the next step has this many times the program's learning rate."""
    momentum_exponent: float = 1.0
    """With `scale_lr`, the next step raises Adam's beta1 to this power."""
    stopped_by_peer: bool = False
    """Whether a callback has ended its training early, because another peer's program has stopped and fewer than `min_peers`
    would be left. Once set, it stays true."""
    accumulation: int = 0
    """The number of batches in the next step, if the run can divide this peer's gradient accumulation. Otherwise it is 0."""

    @classmethod
    def _of(cls, events: int, *fields: Any) -> TrainerStatus:
        # Each step makes several of these, and the constructor of a frozen dataclass is slow.
        status = object.__new__(cls)
        vars(status).update(_with_flags(events))
        vars(status).update(zip(_REPORTED, fields, strict=True))
        return status


_DEFAULTS = {field.name: field.default for field in dataclasses.fields(TrainerStatus)}
_REPORTED = (*itertools.takewhile(lambda name: name not in _pccl.trainer_events, _DEFAULTS), *_AFTER_FLAGS)
"""The names of the values that the C++ trainer reports after its events, in their order."""


@functools.cache
def _with_flags(events: int) -> dict[str, Any]:
    return _DEFAULTS | {name: bool(events & bit) for name, bit in _pccl.trainer_events.items()}


# Pickles contain this path, and `torch.serialization.add_safe_globals` compares it with the path in a file.
TrainerStatus.__module__ = "pccl.torch._status"
