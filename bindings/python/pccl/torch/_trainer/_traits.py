"""Lists the differences between the training methods on which the Python layers act."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Traits:
    """The properties of one training method on which the Python layers act."""

    is_local: bool = False
    """Whether the peer trains alone, and never connects to a run."""
    keeps_own_steps: bool = False
    """Whether the model's parameters still differ from the outer parameters after an outer step, with every outer optimizer."""
    keeps_own_steps_with_auto: bool = True
    """Whether the model's parameters still differ from the outer parameters after an outer step of the outer optimizer "auto"."""
    has_fragments: bool = False
    """Whether most calls change at most one fragment of the model. An island's replicas then exchange only the ranges that
    differ."""
    applies_on_arrival: bool = False
    """Whether any step can apply an average that has arrived, and most do. `is_due` then cannot announce it, and `outer_step`
    does not mark the end of a round."""
    measures_cost: bool = False
    """Whether the C++ trainer plans with the time of the copies around its calls. Slow checks then run in only some of the
    steps."""
    has_full_sync: bool = False
    """Whether a program can request the run's parameters and buffers for an evaluation."""
    awaits_average: bool = False
    """Whether an exact checkpoint contains the average that is in flight, so that a save must wait for it."""
    has_common_model: bool = True
    """Whether the members have one common outer model, which only outer steps change."""
    counts_samples: bool = False
    """Whether a peer's contribution is weighted by its number of samples, and the members can divide the epochs among them."""
    takes_any_layout: bool = False
    """Whether machines that shard the model differently can take part in the same run."""
    moves_ranges: bool = False
    """Whether the C++ trainer asks for only the ranges of tensors that it needs, and reports those that it has written."""
    skips_in_epochs: bool = False
    """Whether the steps that a peer skips count towards a framework's epochs, with their logs, evaluations and checkpoints made
    afterwards. Otherwise the framework keeps its own epochs, and only its step counter and its schedulers skip."""
