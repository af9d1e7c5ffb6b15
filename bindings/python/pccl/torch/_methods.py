"""The training methods, a class each. Gossip and PushSum are in _gossip.py.

A class lists the settings that its method uses; their defaults are the library's. _settings.py describes the settings.

test_trainer_arguments.py compares the defaults with the library's.
An argument that is an enumeration takes the name of a member.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Optional

from .._arguments import seconds
from .._closing import keywords_of
from .._descriptors import QuantizationOptions
from .._enums import (
    DeviceType,
    Fragments,
    LossPolicy,
    Mean,
    Method,
    Newcomers,
    NonFinite,
    OuterOptimizer,
    Penalty,
    ReduceAlgorithm,
)
from ._arguments import Parameters
from ._training._foreign_settings import refusing_foreign_settings
from ._base._settings import with_documented_settings
from ._trainer import Trainer, TrainerStatus, trainer_arguments

if TYPE_CHECKING:
    from .._communicator import Communicator
    from ._island import Island
    from ._model import Choice


@refusing_foreign_settings
@with_documented_settings
class Local(Trainer):
    """Trains without communication: the baseline for comparisons. Calls and status are those of the other methods.
    Checkpoints hold the model's trained parameters."""

    _METHOD = Method.LOCAL

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
        island: Optional[Island] = None,
        non_finite: NonFinite | str = NonFinite.LEAVE_OUT,
        state_file: str | os.PathLike[str] | None = None,
        share_buffers: Choice = True,
        share_frozen: bool | str = True,
        masters: Any = None,
        find_masters: bool = False,
        on_parameters_changed: Callable[[], object] | None = None,
        leave: bool = True,
        name: str | None = None,
    ) -> None:
        super().__init__(**trainer_arguments(keywords_of(locals())))


@refusing_foreign_settings
@with_documented_settings
class AutoDiLoCo(Trainer):
    """The recommended method. The peers plan rounds, overlap and bits from their measured times, and none waits for a slower one.
    `status.inner_steps` of a slower peer skips to the run's step. `Participant` follows that, and tells it the run's length."""

    _METHOD = Method.AUTO_DILOCO

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
        island: Optional[Island] = None,
        non_finite: NonFinite | str = NonFinite.LEAVE_OUT,
        min_peers: int = 1,
        verify_every: int = 1,
        optimize_topology: bool = False,
        rejoin_s: float = 600.0,
        state_file: str | os.PathLike[str] | None = None,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        share_buffers: Choice = True,
        share_frozen: bool | str = True,
        masters: Any = None,
        find_masters: bool = False,
        on_parameters_changed: Callable[[], object] | None = None,
        leave: bool = True,
        name: str | None = None,
        max_gb_per_hour: float = 0.0,
    ) -> None:
        super().__init__(**trainer_arguments(keywords_of(locals())), outer_optimizer=OuterOptimizer.AUTO)

    def synchronize(self, *, timeout: float | None = None) -> TrainerStatus:
        """Gives the model the run's parameters and buffers, for an evaluation. Blocks for the averages of one round.

        If all programs call it after one step of the run, none skips that step, and all get the same model."""
        return self._role.synchronize(seconds(timeout))


@refusing_foreign_settings
@with_documented_settings
class DiLoCo(Trainer):
    """Averages pseudo-gradients every `sync_every` inner steps and waits for the average.
    All peers then make the same outer step. Douillard et al. 2023."""

    _METHOD = Method.DILOCO

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
        island: Optional[Island] = None,
        sync_every: int = 100,
        outer_lr: float = 0.7,
        outer_momentum: float = 0.9,
        outer_optimizer: OuterOptimizer | str | None = None,
        weighted: bool = False,
        round_s: float = 0.0,
        quorum: int = 0,
        grace_s: float = 1.0,
        communication_share: float = 0.0,
        sharded: bool = False,
        quantization: QuantizationOptions | None = None,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        on_peer_loss: LossPolicy | str = LossPolicy.RETRY,
        non_finite: NonFinite | str = NonFinite.LEAVE_OUT,
        min_peers: int = 1,
        verify_every: int = 1,
        optimize_topology: bool = False,
        rejoin_s: float = 600.0,
        state_file: str | os.PathLike[str] | None = None,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        share_buffers: Choice = True,
        share_frozen: bool | str = True,
        masters: Any = None,
        find_masters: bool = False,
        on_parameters_changed: Callable[[], object] | None = None,
        leave: bool = True,
        name: str | None = None,
    ) -> None:
        super().__init__(**trainer_arguments(keywords_of(locals())))


@refusing_foreign_settings
@with_documented_settings
class SparseLoCo(Trainer):
    """DiLoCo in which each peer sends only its largest values, and adds the others to its next contribution.
    SparseLoCo, arXiv 2508.15706."""

    _METHOD = Method.SPARSE

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
        island: Optional[Island] = None,
        sync_every: int = 30,
        outer_lr: float = 1.0,
        outer_momentum: float = 0.0,
        outer_optimizer: OuterOptimizer | str | None = None,
        keep: int = 64,
        value_bits: int = 2,
        error_decay: float = 0.95,
        mean: Mean | str = Mean.ALL,
        quorum: int = 0,
        grace_s: float = 1.0,
        communication_share: float = 0.0,
        non_finite: NonFinite | str = NonFinite.LEAVE_OUT,
        min_peers: int = 1,
        verify_every: int = 1,
        optimize_topology: bool = False,
        rejoin_s: float = 600.0,
        state_file: str | os.PathLike[str] | None = None,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        share_buffers: Choice = True,
        share_frozen: bool | str = True,
        masters: Any = None,
        find_masters: bool = False,
        on_parameters_changed: Callable[[], object] | None = None,
        leave: bool = True,
        name: str | None = None,
    ) -> None:
        super().__init__(**trainer_arguments(keywords_of(locals())))


@refusing_foreign_settings
@with_documented_settings
class AsyncDiLoCo(Trainer):
    """DiLoCo whose averages travel while the next round is trained and are applied one outer step late. Larger learning rates and
    momentum diverge sooner than in DiLoCo: the library then logs a warning."""

    _METHOD = Method.ASYNC_DILOCO

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
        island: Optional[Island] = None,
        sync_every: int = 100,
        outer_lr: float = 0.7,
        outer_momentum: float = 0.0,
        outer_optimizer: OuterOptimizer | str | None = None,
        newcomers: Newcomers | str = Newcomers.DRAIN,
        weighted: bool = False,
        round_s: float = 0.0,
        quorum: int = 0,
        grace_s: float = 1.0,
        communication_share: float = 0.0,
        sharded: bool = False,
        quantization: QuantizationOptions | None = None,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        on_peer_loss: LossPolicy | str = LossPolicy.RETRY,
        non_finite: NonFinite | str = NonFinite.LEAVE_OUT,
        min_peers: int = 1,
        verify_every: int = 1,
        optimize_topology: bool = False,
        rejoin_s: float = 600.0,
        state_file: str | os.PathLike[str] | None = None,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        share_buffers: Choice = True,
        share_frozen: bool | str = True,
        masters: Any = None,
        find_masters: bool = False,
        on_parameters_changed: Callable[[], object] | None = None,
        leave: bool = True,
        name: str | None = None,
    ) -> None:
        super().__init__(**trainer_arguments(keywords_of(locals())))


@refusing_foreign_settings
@with_documented_settings
class EagerDiLoCo(Trainer):
    """AsyncDiLoCo in which each peer trains with its own newest contribution at once. The outer optimizer is not the heavy ball.
    Kale et al. 2025."""

    _METHOD = Method.EAGER_DILOCO

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
        island: Optional[Island] = None,
        sync_every: int = 100,
        outer_lr: float = 0.7,
        outer_momentum: float = 0.0,
        outer_optimizer: OuterOptimizer | str | None = None,
        newcomers: Newcomers | str = Newcomers.DRAIN,
        weighted: bool = False,
        round_s: float = 0.0,
        quorum: int = 0,
        grace_s: float = 1.0,
        communication_share: float = 0.0,
        quantization: QuantizationOptions | None = None,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        on_peer_loss: LossPolicy | str = LossPolicy.RETRY,
        non_finite: NonFinite | str = NonFinite.LEAVE_OUT,
        min_peers: int = 1,
        verify_every: int = 1,
        optimize_topology: bool = False,
        rejoin_s: float = 600.0,
        state_file: str | os.PathLike[str] | None = None,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        share_buffers: Choice = True,
        share_frozen: bool | str = True,
        masters: Any = None,
        find_masters: bool = False,
        on_parameters_changed: Callable[[], object] | None = None,
        leave: bool = True,
        name: str | None = None,
    ) -> None:
        super().__init__(**trainer_arguments(keywords_of(locals())))


@refusing_foreign_settings
@with_documented_settings
class StreamingDiLoCo(Trainer):
    """Averages one fragment of the model at a time: each every `sync_every` inner steps, applied `overlap_steps` later and merged
    with the weight 1 - `mixing`. Douillard et al. 2025."""

    _METHOD = Method.STREAMING_DILOCO

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
        island: Optional[Island] = None,
        sync_every: int = 100,
        outer_lr: float = 0.4,
        outer_momentum: float = 0.9,
        outer_optimizer: OuterOptimizer | str | None = None,
        fragments: int = 2,
        fragment_pattern: Fragments | str = Fragments.STRIDED,
        overlap_steps: int = 1,
        mixing: float = 0.5,
        quorum: int = 0,
        grace_s: float = 1.0,
        quantization: QuantizationOptions | None = None,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        on_peer_loss: LossPolicy | str = LossPolicy.RETRY,
        non_finite: NonFinite | str = NonFinite.LEAVE_OUT,
        min_peers: int = 1,
        verify_every: int = 1,
        optimize_topology: bool = False,
        rejoin_s: float = 600.0,
        state_file: str | os.PathLike[str] | None = None,
        outer_state_device: DeviceType | str = DeviceType.CPU,
        share_buffers: Choice = True,
        share_frozen: bool | str = True,
        masters: Any = None,
        find_masters: bool = False,
        on_parameters_changed: Callable[[], object] | None = None,
        leave: bool = True,
        name: str | None = None,
    ) -> None:
        super().__init__(**trainer_arguments(keywords_of(locals())))


@refusing_foreign_settings
@with_documented_settings
class CO2(Trainer):
    """Applies averages one outer step late, with heavy-ball momentum, a penalty for staleness and clipped momentum.
    Sun et al. 2024."""

    _METHOD = Method.CO2

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
        island: Optional[Island] = None,
        sync_every: int = 100,
        outer_lr: float = 1.0,
        outer_momentum: float = 0.2,
        outer_optimizer: OuterOptimizer | str | None = None,
        newcomers: Newcomers | str = Newcomers.DRAIN,
        penalty_mode: Penalty | str = Penalty.GAP_AWARE,
        penalty: float = 1.0,
        clip_momentum: float = 0.0,
        weighted: bool = False,
        round_s: float = 0.0,
        quorum: int = 0,
        grace_s: float = 1.0,
        communication_share: float = 0.0,
        sharded: bool = False,
        quantization: QuantizationOptions | None = None,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        on_peer_loss: LossPolicy | str = LossPolicy.RETRY,
        non_finite: NonFinite | str = NonFinite.LEAVE_OUT,
        min_peers: int = 1,
        verify_every: int = 1,
        optimize_topology: bool = False,
        rejoin_s: float = 600.0,
        state_file: str | os.PathLike[str] | None = None,
        share_buffers: Choice = True,
        share_frozen: bool | str = True,
        masters: Any = None,
        find_masters: bool = False,
        on_parameters_changed: Callable[[], object] | None = None,
        leave: bool = True,
        name: str | None = None,
    ) -> None:
        super().__init__(**trainer_arguments(keywords_of(locals())))
