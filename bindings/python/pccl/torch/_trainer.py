"""The base class of the training methods: the calls of the library's trainer, and the status."""

from __future__ import annotations

import abc
import contextlib
import math
import os
import re
from collections.abc import Callable
from dataclasses import dataclass, fields as fields_of, replace
from types import TracebackType
from typing import TYPE_CHECKING, Any, Optional

import torch

from .. import _pccl
from .._arguments import OfThisProcess, flag, integer, number, optional_instance, path as path_of, seconds
from .._communicator import Communicator
from .._descriptors import QuantizationOptions, reduce_spec
from .._enums import Attribute, LossPolicy, Method, OuterOptimizer, ReduceAlgorithm, ReduceOp, Result
from .._errors import PCCLError
from .._serving import _tell
from .._tensors import view
from ._arguments import Parameters, library_settings
from . import _state_bytes
from ._island import Island, IslandError
from ._masters import Masters, hook_of, layers_of, masters_of
from ._model import Choice, Mirror, Model

from ._torch_private import has_step_hooks
if TYPE_CHECKING:
    from typing_extensions import Self

# The first replica of an island sends one of these to the others after each call.
_FAILED, _IDLE, _CHANGED, _STATUS_ONLY = 0, 1, 2, 3


@dataclass(frozen=True)
class TrainerStatus:
    """The state of a trainer. The flags describe the last call."""

    world_size: int
    """Peers of the group."""
    contributors: int
    """Peers in the last average that arrived. Methods that are one round late have not applied it yet."""
    outer_steps: int
    inner_steps: int
    """Inner steps of the run. Schedules of learning rates should follow it."""
    tx_bytes: int
    rx_bytes: int
    communicating_s: float
    """Seconds in which averages were in flight."""
    blocked_s: float
    """Seconds in which this program waited for communication of any kind."""
    digest: int
    """Hash of the outer state after the last outer step: equal at all peers."""
    penalty: float
    """The last divisor of a stale average (CO2)."""
    push_weight: float
    """This peer's weight (PushSum): 1 on average over all peers and models in flight."""
    models_sent: int
    """Models that were delivered (Gossip, PushSum)."""
    models_undelivered: int
    """Models that were not delivered, because the receiver was lost or slow. PushSum has taken them back."""
    models_received: int
    """Models that arrived and are merged, or will be."""
    models_refused: int
    """Models that arrived with another size or with elements that are not finite: the sender has diverged."""
    non_finite_rounds: int
    """Rounds in which a contribution was left out because it was not finite, or whose average was not finite and so not applied."""
    non_finite_peer: int
    """The peer that was left out in the last such round, by its number in logs. 0: none."""
    non_finite_tensor: str | None
    """The first tensor of that peer that was not finite, in the last such round."""
    left_out: bool
    """The last contribution of this peer was left out."""
    late: int
    """Members whose programs were late for the last average, and which did not contribute (`quorum`)."""
    rounds_missed: int
    """Rounds that were made without this program (`quorum`)."""
    outer_step: bool
    """The outer parameters have changed."""
    world_grew: bool
    world_shrank: bool
    state_received: bool
    """Outer state came from others: the parameters are new."""
    rejoined: bool
    """This peer had fallen out of the run and is back."""
    diverged: bool
    """Outer states differed and were made equal again."""
    non_finite: bool
    """A contribution was not finite and was left out, or an average was not and was not applied."""
    left: bool
    """An operator or `pccl-run` has asked this peer to leave. It holds the outer parameters and has left the run: end the program."""
    missed_round: bool
    """Rounds were made without this program, because it was late (`quorum`). Its steps are part of its next contribution."""
    lineage: int = 0
    """Equal for all states that descend from one beginning of a run, through joins and checkpoints. 0: no run has had this state."""
    outlier_rounds: int = 0
    """Averages that lack a contribution because it was far larger than the others (`outer_optimizer="auto"`)."""
    outlier_peer: int = 0
    """The peer that was left out of the last such average, by its number in logs. 0: none."""
    outlier: bool = False
    """A contribution was left out because it was far larger than the others."""

    @classmethod
    def _of(cls, events: int, *fields: Any) -> TrainerStatus:
        flags: dict[str, Any] = {name: bool(events & bit) for name, bit in _pccl.trainer_events.items()}
        later = dict(zip(("lineage", "outlier_rounds", "outlier_peer"), fields[-3:]))  # these follow the flags
        return cls(*fields[:-3], **flags | later)


class _HookHandle:
    """Removes a hook."""

    def __init__(self, hooks: list[Callable[[], object]], hook: Callable[[], object]) -> None:
        self._hooks, self._hook = hooks, hook

    def remove(self) -> None:
        if self._hook in self._hooks:
            self._hooks.remove(self._hook)


_MAY_CATCH_UP = 1 << 19  # elements from which a state with momentum is large, and is fetched while its trainer connects


def _is_connected(communicator: Communicator) -> bool:
    try:
        communicator.get_attribute(Attribute.GLOBAL_WORLD_SIZE)
    except PCCLError:
        return False
    return True


def _with_remedy(error: PCCLError) -> PCCLError:
    """Adds the setting that leaves a tensor out to a refusal that is about a frozen parameter or a buffer."""
    kinds = re.findall(r', (trained|frozen|buffer)(?:, content \w+)?"', error.message)
    remedy = {"frozen": "share_frozen=False", "buffer": "share_buffers=False"}.get(kinds[0]) if len(set(kinds)) == 1 else None
    if error.result != Result.INVALID_USAGE or remedy is None:
        return error
    return PCCLError(error.result, error.func_name, f"{error.message}, or set {remedy} at every peer")


def _check_parts_are_disjoint(trained: list[Mirror], parts: int) -> None:
    """With "auto", each part of an island chooses its step from its own norms, so copies of one tensor would drift apart."""

    def shards(tensor: Any) -> int:
        placements = getattr(tensor, "placements", ())
        return math.prod(tensor.device_mesh.size(i) for i, placement in enumerate(placements) if not placement.is_replicate())

    copied = [mirror.name for mirror in trained if shards(mirror.tensor) < parts]
    if copied and any(shards(mirror.tensor) > 1 for mirror in trained):
        raise ValueError(
            f"invalid argument: several parts of the island hold the same elements of parameter '{copied[0]}', which the outer optimizer "
            '"auto" would move apart. Shard or freeze that parameter, or set outer_optimizer="nesterov"'
        )


@dataclass(frozen=True)
class ModelOptions:
    """How a trainer follows the program's model: parameters of every method."""

    share_buffers: Choice
    share_frozen: bool | str
    masters: Any
    find_masters: bool
    on_parameters_changed: Callable[[], object] | None
    leave: bool


@dataclass(frozen=True)
class WireOptions:
    """How averages travel: parameters of the methods that average over all peers."""

    quantization: QuantizationOptions | None = None
    error_feedback: bool = False
    algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO
    on_peer_loss: LossPolicy | str = LossPolicy.RETRY
    error_feedback_decay: float = 1.0

    def reduce_spec(self) -> _pccl.ReduceSpec:
        return reduce_spec(
            ReduceOp.AVG, 0, None, self.quantization, self.error_feedback, self.algorithm, self.on_peer_loss,
            error_feedback_decay=self.error_feedback_decay, quantization_name="quantization",
        )


def trainer_arguments(keywords: dict[str, Any]) -> dict[str, Any]:
    """Groups the arguments of a method's constructor into those of Trainer's constructor."""
    grouped: dict[str, Any] = {"island": None, **keywords}
    for name, kind in (("wire", WireOptions), ("model", ModelOptions)):
        grouped[name] = kind(**{field.name: grouped.pop(field.name) for field in fields_of(kind) if field.name in grouped})
    return grouped


class Trainer(OfThisProcess, metaclass=abc.ABCMeta):
    """The base class of all training methods: `isinstance(thing, pccl.torch.Trainer)`. Programs use its subclasses, such as DiLoCo.

    The tensors of a module are found by name at each outer step, so a tensor that the program replaced is followed; tensors and pairs are
    kept. A parameter that is new, gone, requires a gradient now, or has another shape raises RuntimeError at the next step; such a buffer stays
    this peer's own. Trained tensors are float32, float16 or bfloat16, on any device, and can be cast in a run. Names leave out the parts
    that DistributedDataParallel, torch.compile, FSDP and activation checkpointing add.

    Every peer gives the same tensors: names, shapes, order and frozen parameters are compared when a peer joins.

    A communicator that the trainer has connected is closed by `finish` and at the end of the `with` block; the next trainer opens it
    again. One that the program has connected stays connected. All processes of an island make the same calls; if one fails, all raise and leave the run.
    """

    _METHOD = Method.LOCAL
    _ignores_weights = False  # `weighted` was given to a method without it, so the calls that need it have no effect either

    def __init__(
        self,
        parameters: Parameters,
        communicator: Optional[Communicator],
        island: Optional[Island],
        wire: WireOptions,
        model: ModelOptions,
        **settings: Any,
    ) -> None:
        optional_instance(communicator, Communicator, "communicator")
        optional_instance(island, Island, "island")
        flag(model.leave, "leave")
        if self._METHOD != Method.LOCAL and (communicator is None) == (island is None):
            raise TypeError(f"invalid argument: a trainer needs either a communicator or an island, and {'neither' if island is None else 'both'} was given. Pass one of them")
        self._model = Model(parameters, model.share_buffers, model.share_frozen, alone=self._METHOD == Method.LOCAL)
        self._masters = Masters(self._model.trained, flag(model.find_masters, "find_masters"))
        if model.masters is not None:
            self._masters.add(hook_of(model.masters, self._model.trained))
        if model.on_parameters_changed is not None:
            self.register_parameters_hook(model.on_parameters_changed)
        self._island = island
        self._leads = island is None or island.replica == 0
        if island is not None:
            island._open_for_trainer()
            communicator = island.communicator
        elif communicator is not None and self._METHOD != Method.LOCAL:
            communicator._open_for_trainer()
        self.communicator = communicator
        self._leaves = model.leave
        self._connected_here = False
        self._rested = False  # the last call of a replica that follows had nothing to do
        self._has_joined = self._has_left = self._is_closed = False
        self._is_training = False  # from `join` to `finish`
        given = library_settings(settings)
        is_auto = given.get("outer_optimizer") == OuterOptimizer.AUTO
        # Between outer steps, the parameters then never equal the outer ones.
        self._keeps_own_steps = self._METHOD in (Method.EAGER_DILOCO, Method.STREAMING_DILOCO) or (is_auto and self._METHOD != Method.DILOCO)
        if is_auto and island is not None:
            _check_parts_are_disjoint(self._model.trained, island.parts)
        if not self._leads:
            given.pop("quorum", None)  # its trainer makes no rounds
        given["reduce"] = wire.reduce_spec()
        if island is not None and self._leads:
            given["island_consensus"] = island.agree
        inner = None if communicator is None or self._METHOD == Method.LOCAL else communicator._communicator
        named = [(mirror.key, mirror.library_view()) for mirror in self._model.trained]
        self._model.fetch(lambda *_: None)
        # The other replicas of an island have a trainer that checks their settings and keeps a copy of the outer parameters.
        self._trainer = _pccl.Trainer(inner, self._METHOD if self._leads else Method.LOCAL, named, given)
        self._status = TrainerStatus._of(*self._trainer.status())
        self._trainer.explain_closing("It is not in the run, because it or its communicator was closed. Make a new trainer")
        self._trainer.describe(self._model.definition())
        # Buffers may differ between members, frozen parameters may not.
        self._trainer.share([(mirror.key, mirror.library_view(), mirror.kind == "buffer") for mirror in self._model.given])

    # ------------------------------------------------------------------------------------------------------------------ the run

    def start_at(self, inner_steps: int) -> None:
        """Before `join`: a run that this peer founds counts its inner steps from here. A run that has members keeps its own step.
        For a program that resumes from a checkpoint without the outer state."""
        steps = integer(inner_steps, "inner_steps", 0, (1 << 63) - 1)
        if self._leads:
            return self._trainer.start_at(steps)
        self._check_not_joined("set its first step")
        self._status = replace(self._status, inner_steps=steps)

    def join(self, *, timeout: float | None = None) -> None:
        """Joins the run: connects, waits until the members admit this peer, and receives the run's parameters.

        Admission takes up to three outer steps. Methods that average fetch a state of 4 MiB or more before that, which can take longer.

        Raises PCCLError: MASTER_CONNECTION_FAILED if there is no master (may be tried again), INVALID_USAGE if the peers' methods, settings
        or tensors differ: it names the first that does, with both values.
        """
        limit = seconds(timeout)
        if self._has_left:
            raise RuntimeError("this trainer cannot join: it has left its run. Make a new trainer, which can use the same communicator")
        if self._is_closed:
            raise PCCLError(Result.INVALID_USAGE, "pcclTrainerJoin", "this trainer is closed. Make a new one")
        if self._island is not None:
            try:
                self._island.gather()
            except IslandError:
                self._island.close()
                raise
        if self._METHOD != Method.LOCAL and self.communicator is not None and not _is_connected(self.communicator):
            self._connected_here = True

        def join() -> tuple[Any, ...]:
            if self._island is not None:
                elements = sum(mirror.memory.numel() for mirror in (*self._model.trained, *self._model.given))
                self._island.connect(limit, by_trainer=self._leads and elements >= _MAY_CATCH_UP)
            frozen = self._model.frozen_samples()
            try:
                self._trainer.join(limit)
            except PCCLError as error:
                raise _with_remedy(error) from None
            replaced = [name for name, now in self._model.frozen_samples().items() if not torch.equal(now, frozen[name])]
            if replaced:
                _tell(f"the run's values have replaced this peer's frozen parameters, such as '{replaced[0]}'. share_frozen=False keeps a peer's own")
            return self._trainer.status()

        self._call(join, look=True)
        self._is_training = self._has_joined = True
        self._remember_parameters()
        self._masters.tell()

    def step(self, *, timeout: float | None = None) -> TrainerStatus:
        """Call this after each step of the inner optimizer. It may change the model's parameters. It handles lost peers, newcomers, a
        restarted master and a lost connection to the run. An island that has lost its connection raises.

        Raises RuntimeError, before anything is sent, if the model's tensors have changed in a way that a run cannot follow."""
        limit = seconds(timeout)
        return self._watched(lambda: self._trainer.step(limit), lambda: self._trainer.is_due(limit))

    def end_round(self, *, timeout: float | None = None) -> TrainerStatus:
        """As `step`, and ends the round here with as many steps as it had. Needs `weighted`."""
        if self._ignores_weights:
            return self.step(timeout=timeout)
        limit = seconds(timeout)
        return self._watched(lambda: self._trainer.end_round(limit))

    def finish(self, *, last_round: bool = False, timeout: float | None = None) -> TrainerStatus:
        """Ends training: averages in flight are applied, and the model's parameters become the outer ones, the same at all peers that
        finish at the same step. This peer then leaves the run, unless the program had connected the communicator, or `leave` is False:
        status, outer_parameters and save still work.

        The inner steps since the last outer step are discarded. With `last_round` they are averaged in a last, short round, for which
        the call waits until the other members have finished too or have ended their round. Gossip and PushSum then give all peers that
        finish at this step the mean of their models."""
        limit, averages = seconds(timeout), flag(last_round, "last_round")
        if self._has_left and self.status.left:  # the step in which an operator's request took effect has ended training
            return self.status
        status = self._call(lambda: self._trainer.finish(limit, averages), look=True)
        self._is_training = False
        self._remember_parameters()
        self._masters.tell()
        self._leave()
        return status

    def _watched(self, call: Callable[[], tuple[Any, ...]], is_due: Callable[[], bool] = lambda: True) -> TrainerStatus:
        """Makes a step, and checks whether the inner optimizer overwrites the averages."""
        watch = self._masters.watch
        if not self._leads:  # the first replica watches for all
            status = self._call(call)
            if status.left or ((status.outer_step or status.state_received) and not self._keeps_own_steps):
                self._remember_parameters()
            if not self._rested:
                self._masters.tell()
            return status
        due = is_due()
        try:
            self._model.refresh() if due else self._model.glance()
            before = watch.sample() if watch.is_armed or due else None
            if before is not None and watch.is_armed:
                self._masters.look(before)
        except BaseException as error:
            self._give_up(error)
            raise
        status = self._call(call, rests=not due)
        if not due:
            if self._trainer.is_due():
                watch.rest(watch.sample() if before is None else before)
            else:
                watch.skip()
            return status
        assert before is not None
        if not torch.equal(before, after := watch.sample()) or status.outer_step or status.state_received or status.rejoined:
            self._masters.tell()
        watch.changed(before, after)
        return status

    def _call(self, call: Callable[[], tuple[Any, ...]], rests: bool = False, look: bool = False) -> TrainerStatus:
        """`rests`: the call does not use the model's tensors. `look`: they have not been looked up yet."""
        if not self._leads:
            return self._follow()
        try:
            if rests:
                status = TrainerStatus._of(*call())
            else:
                if look:
                    self._model.refresh()
                self._model.fetch(self._trainer.relocate)
                received = True  # even after a failure, which may have written the tensors
                try:
                    status = TrainerStatus._of(*call())
                    received = status.state_received
                finally:
                    self._model.put(received)
        except BaseException as error:
            self._give_up(error)
            raise
        if self._island is not None and self._island.replicas > 1:
            self._lead(status, rests)
        return status

    def attach(self, optimizer: torch.optim.Optimizer) -> Any:
        """Calls `step` after every step of `optimizer`. Returns a handle with `remove()`.

        If the optimizer wraps another one and has no step hooks, as in Accelerate, the wrapped optimizer is used: calls that only accumulate
        gradients do not count. The averages are written to the masters of the optimizer if `masters_of` finds them.
        """

        def after(*_: Any) -> None:
            self.step()

        for layer in layers_of(optimizer):
            if has_step_hooks(layer) and isinstance(layer, torch.optim.Optimizer):
                break
            if masters_of(layer) is not None and masters_of(getattr(layer, "optimizer", None)) is None:
                raise TypeError(
                    f"a {type(layer).__name__} cannot be attached: it has no step hooks, and writes the parameters from its masters after the step of the "
                    "optimizer that it wraps. Call step() of the trainer after each of its steps, and give it as masters="
                )
        else:
            raise TypeError(
                f"a {type(optimizer).__name__} cannot be attached: neither it nor an optimizer that it wraps (.optimizer) is a torch.optim.Optimizer with "
                "step hooks (register_step_post_hook). Call step() of the trainer after each step of the optimizer"
            )
        if layer is not optimizer:
            self._check_steps(layer)
        self._masters.optimizers.append(optimizer)
        return layer.register_step_post_hook(after)

    def _check_steps(self, optimizer: torch.optim.Optimizer) -> None:
        """Raises unless the optimizer steps on the tensors that are trained here."""
        stepped = {id(p) for group in optimizer.param_groups for p in group["params"]}
        if not any(id(mirror.tensor) in stepped for mirror in self._model.trained):
            raise TypeError(
                f"the wrapped {type(optimizer).__name__} cannot be attached: it updates other tensors than this trainer has, which may be their masters. "
                "Call step() of the trainer after each step of the optimizer"
            )

    def register_parameters_hook(self, hook: Callable[[], object]) -> Any:
        """Calls `hook` without arguments after each change that the trainer makes to the parameters: in `join`, steps with an outer step,
        `finish` and `load`. A program updates data that it derives from parameters there, such as an optimizer's float32 masters; see
        `copy_to_masters`. Returns a handle with `remove()`."""
        if not callable(hook):
            raise TypeError(f"invalid argument: hook is a {type(hook).__name__}. Pass a function without arguments")
        self._masters.add(hook)
        return _HookHandle(self._masters.hooks, hook)

    def add_weight(self, weight: float) -> None:
        """With `weighted`: adds to the weight of this peer's next contribution, such as the tokens of the last step."""
        more = number(weight, "weight")
        if self._leads and not self._ignores_weights:
            self._trainer.add_weight(more)

    @property
    def status(self) -> TrainerStatus:
        return TrainerStatus._of(*self._trainer.status()) if self._leads else self._status

    def outer_parameters(self) -> dict[str, torch.Tensor]:
        """Copies of the outer parameters (in an island: of this process's parts), float32, in host memory, for evaluation and export. Names
        leave out the parts that wrappers add."""
        if not self._leads and self._is_training and not self._status.left and self._keeps_own_steps:
            raise RuntimeError("a replica that follows does not have the outer parameters of this method during training. Ask the first replica, or call finish first")
        self._fetch_local()
        out = {}
        for i, mirror in enumerate(self._model.trained):
            tensor = torch.empty(mirror.memory.shape, dtype=torch.float32, device="cpu")
            self._trainer.outer_parameters(i, view(tensor, mirror.name, writable=True))
            out[mirror.name] = tensor
        return out

    def _fetch(self) -> None:
        self._model.refresh()
        self._model.fetch(self._trainer.relocate)

    def _fetch_local(self) -> None:
        """Local makes no outer steps, so the library reads the model when it is asked for the outer state."""
        if self._METHOD == Method.LOCAL and self._is_training:
            self._fetch()
            if not self._leads:
                self._remember_parameters()

    # -------------------------------------------------------------------------------------------------------------- checkpoints

    def save(self, path: str | os.PathLike[str], *, exact: bool = False) -> None:
        """Writes the outer state to a file. A crash leaves the old file or the new one. Each process of an island writes its part to a file
        of its own next to `path`; the parts form a checkpoint if all processes saved after the same step.

        With `exact`, the file holds this peer's whole state at any step: also its own parameters and the averages in flight, for which
        the call waits. Peers that load their own files and found a run together continue with the bits of the unbroken run."""
        whole = flag(exact, "exact")
        if self._leads:
            self._fetch() if whole else self._fetch_local()
            self._trainer.save(self._file(path), whole)

    def load(self, path: str | os.PathLike[str]) -> None:
        """Reads a file of `save`, for the same parameters, before `join`. Sets the model's parameters, too."""
        file = self._file(path)
        if not self._leads:
            self._check_not_joined("load a checkpoint")
        if self._leads or os.path.exists(file):  # a replica that follows can be on another machine; `join` gives it the state
            self._fetch()
            self._trainer.load(file)
            self._model.put(given_too=False)
            self._status = TrainerStatus._of(*self._trainer.status())
        self._masters.tell()

    def _file(self, path: str | os.PathLike[str]) -> str:
        return path_of(path, "path") + (f".part{self._island.part}of{self._island.parts}" if self._island is not None else "")

    def _check_not_joined(self, action: str) -> None:
        """For a replica that follows, whose trainer in the library does not know the run."""
        if self._has_joined:
            raise PCCLError(Result.INVALID_USAGE, "pccl.torch", f"this trainer cannot {action}: it has joined already. Do that before join")

    def state_dict(self, *, exact: bool = False) -> dict[str, torch.Tensor]:
        """The content of a file of `save` in one tensor of bytes, for torch.save. In an island it is this process's part; a replica that
        follows has only the counters, and receives the rest in `join`. The processes need not make this call together.

        The tensor is a mapped temporary file in TMPDIR, or else in /var/tmp."""
        whole = flag(exact, "exact")
        state = {} if self._island is None else {"part": torch.tensor([self._island.part, self._island.parts], device="cpu")}
        if not self._leads:
            return state | {"steps": torch.tensor([self._status.outer_steps, self._status.inner_steps], device="cpu")}
        with _state_bytes.temporary_folder() as folder:
            path = os.path.join(folder, "state")
            self.save(path, exact=True) if whole else self.save(path)
            with open(self._file(path), "r+b") as file:
                return {"pccl": _state_bytes.mapped(file)} | state

    def load_state_dict(self, state: dict[str, torch.Tensor]) -> None:
        """Loads the result of `state_dict`, before `join`."""
        own = [0, 1] if self._island is None else [self._island.part, self._island.parts]
        if "part" in state and (part := state["part"].tolist()) != own:
            raise ValueError(
                f"invalid argument: state holds part {part[0]} of {part[1]} of the model, and this process has part {own[0]} of {own[1]}. "
                "Give each process of an island the state that it has saved"
            )
        if "steps" in state:
            if self._leads:
                raise ValueError("invalid argument: state is that of a replica that follows, which has no outer state. Pass that of the first replica")
            self._check_not_joined("load a checkpoint")
            outer_steps, inner_steps = state["steps"].tolist()
            self._status = replace(self._status, outer_steps=outer_steps, inner_steps=inner_steps)
            return
        with _state_bytes.temporary_folder() as folder:
            path = os.path.join(folder, "state")
            with open(self._file(path), "wb") as file:
                _state_bytes.write(state["pccl"], file)
            self.load(path)

    # ----------------------------------------------------------------------------------------------------------------- islands

    def _give_up(self, error: BaseException) -> None:
        """Handles a failed call: an island leaves the run with all its processes."""
        island = self._island
        if island is None:
            return
        island.close()
        if island.replicas > 1:
            with contextlib.suppress(IslandError):
                island.share(torch.tensor([_FAILED], device="cpu"))
        if island.error is not None and island.error is not error:
            raise island.error from error

    def _lead(self, status: TrainerStatus, rests: bool) -> None:
        """Sends the other replicas the result of a call and the parameters."""
        assert self._island is not None
        word = _CHANGED if not rests else _STATUS_ONLY if status.missed_round or status.left else _IDLE
        self._island.share(torch.tensor([word], device="cpu"))
        if word != _IDLE:
            self._island.share_object(status)
        if word == _CHANGED:
            self._share_tensors(status)

    def _remember_parameters(self) -> None:
        """A replica that follows keeps the parameters that it has received as its outer parameters."""
        if not self._leads:
            self._trainer.join(None)
            self._trainer.finish(None)

    def _share_tensors(self, status: TrainerStatus) -> None:
        """Gives all replicas the bits of the first one. All replicas call it."""
        assert self._island is not None
        tensors = [mirror.wire() for mirror in self._model.trained]
        if status.state_received:
            tensors += [mirror.wire() for mirror in self._model.given]
        elif self._METHOD == Method.STREAMING_DILOCO:  # most of its calls change one fragment or none
            tensors = self._island._differing(tensors)
        self._island._share_all(tensors)

    def _follow(self) -> TrainerStatus:
        """Receives the result of a call and the parameters from the first replica."""
        assert self._island is not None
        word = torch.tensor([_FAILED], device="cpu")
        self._island.share(word)
        if word.item() == _FAILED:
            self._island.close()
            raise IslandError("this island has left the run: a process of its first replica has failed. End the island's processes and start them again")
        self._rested = word.item() != _CHANGED
        if word.item() == _STATUS_ONLY:
            received: TrainerStatus = self._island.share_object(None)
            self._status = received
            return received
        if self._rested:
            before = self._status
            nothing: dict[str, Any] = dict.fromkeys(_pccl.trainer_events, False)
            self._status = replace(before, inner_steps=before.inner_steps + 1, **nothing)
            return self._status
        self._model.refresh()
        self._model.fetch(self._trainer.relocate)
        status: TrainerStatus = self._island.share_object(None)
        self._share_tensors(status)
        self._model.put(status.state_received)
        self._status = status
        return status

    # ---------------------------------------------------------------------------------------------------------------- life, end

    def close(self) -> None:
        """Aborts averages in flight. The communicator stays connected. Status, outer parameters and checkpoints stay available."""
        self._is_closed = True
        if self._leads:  # the trainer of a replica that follows has no work in flight
            with self._island.ending_waits() if self._island is not None else contextlib.nullcontext():
                self._trainer.close()

    def _leave(self) -> None:
        """Leaves the run, if the trainer has connected the communicator. Other peers then do not wait for this one."""
        if self._has_left or not self._leaves:
            return
        if self._island is not None:
            self._has_left = True
            return self._island.leave()
        if self.communicator is not None and self._connected_here:
            self._has_left = True
            self.communicator._close_until_next_trainer()

    def __enter__(self) -> Self:
        try:
            self.join()
        except BaseException:
            if self.communicator is not None and _is_connected(self.communicator):  # the block is not entered, so no call to step follows
                self.close()
                self._leave()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        if self._island is not None and kind is None and not self._has_left and self._leaves:
            self._island.meet_at_end()
        if kind is None and self._is_training and not self._is_closed and not self.status.left:
            self._trainer.note_finished()
        self.close()
        self._leave()

    def __repr__(self) -> str:
        if self._is_closed or (self._trainer.closed and not self._has_left):
            return f"{type(self).__name__}(closed)"
        status = self.status
        return f"{type(self).__name__}({len(self._model.trained)} tensors, {status.outer_steps} outer steps, {status.world_size} peers)"
