"""The table of methods: the differences between them on which the Python layers act."""

from __future__ import annotations

from dataclasses import dataclass

from ..._enums import Method


@dataclass(frozen=True)
class Traits:
    keeps_own_steps: bool = False
    """The parameters differ from the outer ones after an outer step, with every outer optimizer."""
    keeps_own_steps_with_auto: bool = True
    """As `keeps_own_steps`, with the outer optimizer "auto"."""
    has_fragments: bool = False
    """Most calls change one fragment or none, so the replicas of an island exchange only the ranges that differ."""
    applies_on_arrival: bool = False
    """Any step can apply an average, and most do. `is_due` cannot announce it, and `outer_step` does not mark a round's end."""
    measures_cost: bool = False
    """The library plans with the time of the copies around its calls. Slow checks are made only in a sample of the steps."""
    has_full_sync: bool = False
    """A program can request the run's parameters and buffers for an evaluation."""
    awaits_average: bool = False
    """An exact state contains the average in flight, so a save waits for that."""
    has_common_model: bool = True
    """The members have one outer model, which only outer steps change."""
    counts_samples: bool = False
    """A contribution has its samples as its weight, and the members can share the epochs."""
    takes_any_layout: bool = False
    """Machines with different shards can share a run."""
    moves_ranges: bool = False
    """The library asks for the ranges of tensors that it needs, and reports those that it has written."""
    skips_in_epochs: bool = False
    """Skipped steps count towards a framework's epochs, and their logs, evaluations and checkpoints are made afterwards.
    Otherwise the framework keeps its own epochs, and only its step and its schedulers skip."""


TRAITS = {
    Method.LOCAL: Traits(has_common_model=False),
    Method.DILOCO: Traits(keeps_own_steps_with_auto=False, takes_any_layout=True),
    Method.SPARSE: Traits(),
    Method.ASYNC_DILOCO: Traits(awaits_average=True),
    Method.CO2: Traits(awaits_average=True),
    Method.EAGER_DILOCO: Traits(awaits_average=True, keeps_own_steps=True),
    Method.STREAMING_DILOCO: Traits(awaits_average=True, keeps_own_steps=True, has_fragments=True),
    Method.AUTO_DILOCO: Traits(
        keeps_own_steps=True,
        has_fragments=True,
        applies_on_arrival=True,
        measures_cost=True,
        has_full_sync=True,
        counts_samples=True,
        takes_any_layout=True,
        moves_ranges=True,
        skips_in_epochs=True,
    ),
    Method.GOSSIP: Traits(has_common_model=False),
    Method.PUSH_SUM: Traits(has_common_model=False),
}
