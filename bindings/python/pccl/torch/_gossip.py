"""The training methods that exchange models with neighbours instead of averaging all peers."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Optional

from .._closing import keywords_of
from .._enums import (
    Graph,
    Merge,
    Method,
    NonFinite,
    OuterOptimizer,
    Partners,
    Variance,
)
from ._arguments import Parameters
from ._training._foreign_settings import refusing_foreign_settings
from ._base._settings import with_documented_settings
from ._trainer import Trainer, trainer_arguments

if TYPE_CHECKING:
    from .._communicator import Communicator
    from ._model import Choice


@refusing_foreign_settings
@with_documented_settings
class Gossip(Trainer):
    """Sends each peer's model to neighbours every `sync_every` inner steps and mixes received models into its own. There is no
    average of all peers, and models differ between peers. Duan et al. 2024.
    `outer_optimizer="sgd"` selects the paper's gossip, which has no outer step. More peers gain far less with it."""

    _METHOD = Method.GOSSIP

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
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


@refusing_foreign_settings
@with_documented_settings
class PushSum(Trainer):
    """Gossip that conserves the mean over all peers: each peer sends shares of a sum and of its weight to one neighbour after the
    other. Merges "available" or "synchronous". Assran et al. 2019."""

    _METHOD = Method.PUSH_SUM

    def __init__(
        self,
        parameters: Parameters,
        *,
        communicator: Optional[Communicator] = None,
        sync_every: int = 10,
        graph: Graph | str = Graph.EXPONENTIAL,
        graph_degree: int = 4,
        graph_seed: int = 0,
        partners: Partners | str = Partners.NEXT,
        merge: Merge | str = Merge.AVAILABLE,
        exchange_wait_s: float = 10.0,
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
