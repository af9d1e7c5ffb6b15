"""The training methods, a class each.

A class names its group of _common_settings.py, and lists the other settings that its method uses; their defaults are the library's. _settings.py describes the settings.

test_trainer_arguments.py compares the defaults with the library's.
An argument that is an enumeration takes the name of a member.
"""

from __future__ import annotations

from typing import Optional, Unpack

from ..._arguments import seconds
from ..._closing import keywords_of
from ..._enums import (
    DeviceType,
    Fragments,
    Graph,
    Mean,
    Merge,
    Method,
    Newcomers,
    OuterOptimizer,
    Partners,
    Penalty,
    Variance,
)
from .._base._arguments import Parameters
from .._model._layouts._island import Island
from ._common_settings import DenseSettings, ModelSettings, RoundSettings, RunSettings, WeightedSettings
from ._constructor import training_method
from ._traits import Traits
from ._trainer import Trainer, TrainerStatus

__all__: list[str] = [
    "CO2", "AsyncDiLoCo", "AutoDiLoCo", "DiLoCo", "EagerDiLoCo", "Gossip", "Local", "PushSum", "SparseLoCo", "StreamingDiLoCo",
]


@training_method
class Local(Trainer):
    """Trains without communication: the baseline for comparisons. Calls and status are those of the other methods.
    Checkpoints hold the model's trained parameters."""

    _METHOD = Method.LOCAL
    _TRAITS = Traits(is_local=True, has_common_model=False)

    def __init__(
        self,
        parameters: Parameters,
        *,
        island: Optional[Island] = None,
        **common: Unpack[ModelSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()))


@training_method
class AutoDiLoCo(Trainer):
    """The recommended method. The peers plan rounds, overlap and bits from their measured times, and none waits for a slower one.
    `status.inner_steps` of a slower peer skips to the run's step. `Participant` follows that, and tells it the run's length."""

    _METHOD = Method.AUTO_DILOCO
    _TRAITS = Traits(
        keeps_own_steps=True,
        has_fragments=True,
        applies_on_arrival=True,
        measures_cost=True,
        has_full_sync=True,
        counts_samples=True,
        takes_any_layout=True,
        moves_ranges=True,
        skips_in_epochs=True,
    )

    def __init__(
        self,
        parameters: Parameters,
        *,
        island: Optional[Island] = None,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        max_gb_per_hour: float = 0.0,
        **common: Unpack[RunSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()), outer_optimizer=OuterOptimizer.AUTO)

    def synchronize(self, *, timeout: float | None = None) -> TrainerStatus:
        """Gives the model the run's parameters and buffers, for an evaluation. Blocks for the averages of one round.

        If all programs call it after one step of the run, none skips that step, and all get the same model."""
        return self._calls.synchronize(seconds(timeout))


@training_method
class DiLoCo(Trainer):
    """Averages pseudo-gradients every `sync_every` inner steps and waits for the average.
    All peers then make the same outer step. Douillard et al. 2023."""

    _METHOD = Method.DILOCO
    _TRAITS = Traits(keeps_own_steps_with_auto=False, takes_any_layout=True)

    def __init__(
        self,
        parameters: Parameters,
        *,
        sync_every: int = 100,
        outer_lr: float = 0.7,
        outer_momentum: float = 0.9,
        sharded: bool = False,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        **common: Unpack[WeightedSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()))


@training_method
class SparseLoCo(Trainer):
    """DiLoCo in which each peer sends only its largest values, and adds the others to its next contribution.
    SparseLoCo, arXiv 2508.15706."""

    _METHOD = Method.SPARSE

    def __init__(
        self,
        parameters: Parameters,
        *,
        sync_every: int = 30,
        outer_lr: float = 1.0,
        outer_momentum: float = 0.0,
        keep: int = 64,
        value_bits: int = 2,
        error_decay: float = 0.95,
        mean: Mean | str = Mean.ALL,
        communication_share: float = 0.0,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        **common: Unpack[RoundSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()))


@training_method
class AsyncDiLoCo(Trainer):
    """DiLoCo whose averages travel while the next round is trained and are applied one outer step late. Larger learning rates and
    momentum diverge sooner than in DiLoCo: the library then logs a warning."""

    _METHOD = Method.ASYNC_DILOCO
    _TRAITS = Traits(awaits_average=True)

    def __init__(
        self,
        parameters: Parameters,
        *,
        sync_every: int = 100,
        outer_lr: float = 0.7,
        outer_momentum: float = 0.0,
        newcomers: Newcomers | str = Newcomers.DRAIN,
        sharded: bool = False,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        **common: Unpack[WeightedSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()))


@training_method
class EagerDiLoCo(Trainer):
    """AsyncDiLoCo in which each peer trains with its own newest contribution at once. The outer optimizer is not the heavy ball.
    Kale et al. 2025."""

    _METHOD = Method.EAGER_DILOCO
    _TRAITS = Traits(awaits_average=True, keeps_own_steps=True)

    def __init__(
        self,
        parameters: Parameters,
        *,
        sync_every: int = 100,
        outer_lr: float = 0.7,
        outer_momentum: float = 0.0,
        newcomers: Newcomers | str = Newcomers.DRAIN,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        **common: Unpack[WeightedSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()))


@training_method
class StreamingDiLoCo(Trainer):
    """Averages one fragment of the model at a time: each every `sync_every` inner steps, applied `overlap_steps` later and merged
    with the weight 1 - `mixing`. Douillard et al. 2025."""

    _METHOD = Method.STREAMING_DILOCO
    _TRAITS = Traits(awaits_average=True, keeps_own_steps=True, has_fragments=True)

    def __init__(
        self,
        parameters: Parameters,
        *,
        sync_every: int = 100,
        outer_lr: float = 0.4,
        outer_momentum: float = 0.9,
        fragments: int = 2,
        fragment_pattern: Fragments | str = Fragments.STRIDED,
        overlap_steps: int = 1,
        mixing: float = 0.5,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        **common: Unpack[DenseSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()))


@training_method
class CO2(Trainer):
    """Applies averages one outer step late, with heavy-ball momentum, a penalty for staleness and clipped momentum.
    Sun et al. 2024."""

    _METHOD = Method.CO2
    _TRAITS = Traits(awaits_average=True)

    def __init__(
        self,
        parameters: Parameters,
        *,
        sync_every: int = 100,
        outer_lr: float = 1.0,
        outer_momentum: float = 0.2,
        newcomers: Newcomers | str = Newcomers.DRAIN,
        penalty_mode: Penalty | str = Penalty.GAP_AWARE,
        penalty: float = 1.0,
        clip_momentum: float = 0.0,
        sharded: bool = False,
        **common: Unpack[WeightedSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()))


@training_method
class Gossip(Trainer):
    """Sends each peer's model to neighbours every `sync_every` inner steps and mixes received models into its own. There is no
    average of all peers, and models differ between peers. Duan et al. 2024.
    `outer_optimizer="sgd"` selects the paper's gossip, which has no outer step. More peers gain far less with it."""

    _METHOD = Method.GOSSIP
    _TRAITS = Traits(has_common_model=False)

    def __init__(
        self,
        parameters: Parameters,
        *,
        sync_every: int = 10,
        outer_optimizer: OuterOptimizer | str | None = None,
        graph: Graph | str = Graph.RANDOM_REGULAR,
        graph_degree: int = 4,
        graph_seed: int = 0,
        partners: Partners | str = Partners.ALL,
        merge: Merge | str = Merge.AVAILABLE,
        exchange_wait_s: float = 10.0,
        own_weight: float = 0.5,
        variance: Variance | str = Variance.OF_RECEIVED,
        uncorrected: str | None = None,
        weigh_by_age: bool = False,
        **common: Unpack[RunSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()))


@training_method
class PushSum(Trainer):
    """Gossip that conserves the mean over all peers: each peer sends shares of a sum and of its weight to one neighbour after the
    other. Merges "available" or "synchronous". Assran et al. 2019."""

    _METHOD = Method.PUSH_SUM
    _TRAITS = Traits(has_common_model=False)

    def __init__(
        self,
        parameters: Parameters,
        *,
        sync_every: int = 10,
        graph: Graph | str = Graph.EXPONENTIAL,
        graph_degree: int = 4,
        graph_seed: int = 0,
        partners: Partners | str = Partners.NEXT,
        merge: Merge | str = Merge.AVAILABLE,
        exchange_wait_s: float = 10.0,
        **common: Unpack[RunSettings],
    ) -> None:
        super().__init__(**keywords_of(locals()))
