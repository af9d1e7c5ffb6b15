"""The base class of the training methods: their public calls. `_role` makes those of the library's trainer."""

from __future__ import annotations

import contextlib
import contextvars
import enum
import os
from collections.abc import Callable, Iterator, Mapping, Sized
from dataclasses import replace
from types import TracebackType
from typing import Any, Optional, Self

import torch

from ..._arguments import OfThisProcess, flag, integer, number, optional_instance, path as path_of, seconds
from ..._communicator import Communicator
from ..._descriptors import reduce_spec
from ..._enums import Attribute, Method, ReduceOp, Result
from ..._errors import PCCLError
from ..._pccl import Setup, StepReport
from .._base._arguments import Parameters, library_settings
from .._model import _dcp, _state_bytes
from .._model._outer_device import outer_state_device
from .._model._wrapped_names import accept_short_names
from .._model._layouts._island import Island, IslandError
from .._model._masters import Masters, hook_of, layers_of, masters_of
from .._model._model import Additions, Model
from ._replicas import FirstReplica, FollowingReplica, LightFollower
from ._traits import Traits
from ._common_settings import DEFAULTS, ModelSettings
from ._context import Context
from ._record import Phase
from ._calls import end_if_left
from ._caution import Caution
from ._readers import IslandReaders, Readers
from ._role import Role
from .._model._changed_buffers import ChangedBuffers
from .._model._program_state import ProgramState
from ._status import TrainerStatus as TrainerStatus

from .._base._torch_private import has_step_hooks


class _Connection(enum.Enum):
    """Whose connection to the run a trainer uses."""

    OF_PROGRAM = enum.auto()
    OWN = enum.auto()
    ENDED = enum.auto()


class _HookHandle:
    """Removes a hook."""

    def __init__(self, hooks: list[Callable[[], object]], hook: Callable[[], object]) -> None:
        self._hooks, self._hook = hooks, hook

    def remove(self) -> None:
        if self._hook in self._hooks:
            self._hooks.remove(self._hook)


def _is_connected(communicator: Communicator) -> bool:
    try:
        communicator.get_attribute(Attribute.GLOBAL_WORLD_SIZE)
    except PCCLError:
        return False
    return True


_REDUCE_SETTINGS = "quantization", "error_feedback", "error_feedback_decay", "algorithm", "on_peer_loss"
"""The settings that the library takes together, as the options of an all-reduce."""


_OF_FUNCTION: contextvars.ContextVar[Additions | None] = contextvars.ContextVar("additions", default=None)


def call_with_additions(make: Callable[[], Trainer], additions: Additions) -> Trainer:
    """For a program's own function, through which no argument passes. It can use its trainer before it returns."""
    token = _OF_FUNCTION.set(additions)
    try:
        return make()
    finally:
        _OF_FUNCTION.reset(token)


class Trainer(OfThisProcess):
    """The base class of all training methods: `isinstance(thing, pccl.torch.Trainer)`. Programs use its subclasses, such as DiLoCo.

    The tensors of a module are found by name at each outer step, so a tensor that the program replaced is followed; tensors and pairs are
    kept. A parameter that is new, gone, or has another shape raises RuntimeError at the next step; such a buffer stays
    this peer's own. A frozen parameter is averaged once it requires a gradient.
    Trained tensors are float32, float16 or bfloat16, on any device, and can be cast in a run. Names leave out the parts
    that DistributedDataParallel, torch.compile, FSDP and activation checkpointing add.

    Every peer gives the same tensors: names, shapes, order and frozen parameters are compared when a peer joins.

    A communicator that the trainer has connected is closed by `finish` and at the end of the `with` block; the next trainer opens it
    again. One that the program has connected stays connected. All processes of an island make the same calls; if one fails, all raise and leave the run.
    """

    _METHOD = Method.LOCAL
    _TRAITS = Traits()
    _additions: Additions | None = None
    _is_stopped_by_peer = False
    _is_in_block = False

    @classmethod
    def _with_additions(cls, additions: Additions, /, *arguments: Any, **settings: Any) -> Self:
        """As the constructor. That has no parameter for `additions`, because a program's subclass would not pass it on."""
        trainer = cls.__new__(cls, *arguments, **settings)
        trainer._additions = additions
        cls.__init__(trainer, *arguments, **settings)
        del trainer._additions
        return trainer

    def __init__(self, parameters: Parameters, common: ModelSettings, **own: Any) -> None:
        settings: dict[str, Any] = {**own, **common}
        communicator: Optional[Communicator] = settings.pop("communicator")
        island: Optional[Island] = settings.pop("island", None)
        of_reduce = {name: settings.pop(name, DEFAULTS[name]) for name in _REDUCE_SETTINGS}
        optional_instance(communicator, Communicator, "communicator")
        optional_instance(island, Island, "island")
        flag(common["leave"], "leave")
        if self._METHOD != Method.LOCAL and (communicator is None) == (island is None):
            raise TypeError(f"invalid argument: a trainer needs either a communicator or an island, and {'neither' if island is None else 'both'} was given. Pass one of them")
        self._model = Model(parameters, common["share_buffers"], common["share_frozen"], alone=self._METHOD == Method.LOCAL, additions=self._additions or _OF_FUNCTION.get(), by_ranges=self._TRAITS.moves_ranges)
        self._masters = Masters(self._model.trained, flag(common["find_masters"], "find_masters"))
        if (masters := common["masters"]) is not None:
            only_trained = not isinstance(masters, Mapping) and not (isinstance(masters, Sized) and len(masters) > len(self._model.trained))
            mastered = [m for m in self._model.catalogue if m.kind == "trained" or (m.name in self._model.expected and not only_trained)]
            self._masters.add(hook_of(masters, mastered))
        if (hook := common["on_parameters_changed"]) is not None:
            self.register_parameters_hook(hook)
        self._island = island
        if island is not None:
            island._open_for_trainer()
            communicator = island.communicator
        elif communicator is not None and self._METHOD != Method.LOCAL:
            communicator._open_for_trainer()
        self.communicator = communicator
        self._leaves = common["leave"]
        self._connection = _Connection.OF_PROGRAM
        self._is_closed = False
        given = library_settings(settings)
        given["reduce"] = reduce_spec(ReduceOp.AVG, 0, None, quantization_name="quantization", **of_reduce)
        inner = None if communicator is None or self._METHOD == Method.LOCAL else communicator._communicator
        if given.get("outer_state_device"):
            given["outer_state_device"] = int(outer_state_device(settings["outer_state_device"], (mirror.local for mirror in self._model.trained)))
        self._model.by_ranges &= not given.get("outer_state_device")
        traits = self._TRAITS
        context = Context(self._METHOD, traits, given, inner, island, self._masters, traits.takes_any_layout and common["leave"])
        follower = LightFollower if traits.moves_ranges else FollowingReplica
        role = Role if island is None else FirstReplica if island.replica == 0 else follower
        self._context = context
        self._program = ProgramState()
        self._caution = Caution()
        self._readers = Readers() if island is None else IslandReaders(island, self._model.root)
        self._buffers = ChangedBuffers(self._model) if traits.has_full_sync else None
        self._calls = role(self._model, context, self._program, self._caution, self._readers, self._buffers)

    # ------------------------------------------------------------------------------------------------------------------ the run

    def start_at(self, inner_steps: int) -> None:
        """Before `join`: a run that this peer founds counts its inner steps from here. A run that has members keeps its own step.
        For a program that resumes from a checkpoint without the outer state."""
        self._calls.set_up(Setup(first_step=integer(inner_steps, "inner_steps", 0, (1 << 63) - 1)))

    def set_total_steps(self, inner_steps: int) -> None:
        """Tells AutoDiLoCo and the outer optimizer "auto" at which step the run will end. 0: not known. `Participant` calls it."""
        self._calls.set_up(Setup(run_steps=integer(inner_steps, "inner_steps")))

    def join(self, *, timeout: float | None = None) -> None:
        """Joins the run: connects, waits until the members admit this peer, and receives the run's parameters.

        Admission takes up to three outer steps. Methods that average fetch a large state before that, which can take longer.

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
            self._connection = _Connection.OWN
        self._calls.join(limit, self.communicator if self._connection is _Connection.OWN else None)

    def step(self, *, timeout: float | None = None) -> TrainerStatus:
        """Call this after each step of the inner optimizer. It may change the model's parameters. It handles lost peers, newcomers, a
        restarted master and a lost connection to the run. An island that has lost its connection raises.

        Raises RuntimeError, before anything is sent, if the model's tensors have changed in a way that a run cannot follow."""
        return self._calls.step(seconds(timeout), ends_round=False)

    def end_round(self, *, timeout: float | None = None) -> TrainerStatus:
        """As `step`, and ends the round here with as many steps as it had. Needs `weighted`."""
        return self._calls.step(seconds(timeout), ends_round=True)

    def finish(self, *, last_round: bool = True, timeout: float | None = None) -> TrainerStatus:
        """Ends training: averages in flight are applied, and the model's parameters become the outer ones, the same at all peers that
        finish at the same step. This peer then leaves the run, unless the program had connected the communicator, or `leave` is False:
        status, outer_parameters and save still work.

        The inner steps since the last outer step are averaged in a last, short round, for which the call waits until the other members
        have finished too or have ended their round. Gossip and PushSum then give all peers that finish at this step the mean of their
        models. `last_round=False` discards those steps instead.

        Raises Unfinished if this peer has left the run. Within a `with` block, the end of the block raises it instead."""
        limit, averages = seconds(timeout), flag(last_round, "last_round")
        if self._has_left and self.status.left:  # the step in which an operator's request took effect has ended training
            status = self.status
        else:
            status = self._calls.finish(limit, averages)
            self._leave()
        if not self._is_in_block:
            end_if_left(self._calls, self._island)
        return status

    def attach(self, optimizer: torch.optim.Optimizer) -> Any:
        """Calls `step` after every step of `optimizer`. Returns a handle with `remove()`.

        If the optimizer wraps another one and has no step hooks, as in Accelerate, the wrapped optimizer is used: calls that only accumulate
        gradients do not count. The averages are written to the masters of the optimizer if `masters_of` finds them, and to the
        copy that a schedule-free optimizer has.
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
        self._calls.report(StepReport(weight=number(weight, "weight")))

    @property
    def status(self) -> TrainerStatus:
        return replace(self._calls.status, stopped_by_peer=True) if self._is_stopped_by_peer else self._calls.status

    def outer_parameters(self) -> dict[str, torch.Tensor]:
        """Copies of the outer parameters (in an island: of this process's parts), float32, in host memory, for evaluation and export. Names
        leave out the parts that wrappers add; a wrapped model gets a hook with which its `load_state_dict` accepts them."""
        tensors = self._calls.outer_parameters()
        if self._model.root is not None:
            given = self._model.given_names
            accept_short_names(self._model.root, {given[name]: name for name in tensors if given.get(name, name) not in tensors})
        return tensors

    # -------------------------------------------------------------------------------------------------------------- checkpoints

    def save(self, path: str | os.PathLike[str], *, exact: bool = False) -> None:
        """Writes the outer state to a file. A crash leaves the old file or the new one. Each process of an island writes its part to a file
        of its own next to `path`; the parts form a checkpoint if all processes saved after the same step.

        With `exact`, the file holds this peer's whole state at any step: also its own parameters and the averages in flight, for which
        the call waits. Peers that load their own files and found a run together continue with the bits of the unbroken run."""
        whole = flag(exact, "exact")
        self._calls.save(path_of(path, "path") + self._context.file_suffix, whole)

    def load(self, path: str | os.PathLike[str]) -> None:
        """Reads a file of `save`, for the same parameters, before `join`. Sets the model's parameters, too."""
        self._calls.load(path_of(path, "path") + self._context.file_suffix)

    def state_dict(self, *, exact: bool = False) -> dict[str, torch.Tensor]:
        """The content of a file of `save` in one tensor of bytes, for torch.save or torch.distributed.checkpoint. In an island it is
        this process's part; a replica that follows has only the counters, and receives the rest in `join`.
        The processes must make this call together only if their shards are not the run's parts.

        The tensor is a mapped temporary file in TMPDIR, or else in the first of /var/tmp, /tmp, the working directory and /dev/shm with room."""
        whole = flag(exact, "exact")
        state = {} if self._island is None else {"part": torch.tensor([self._island.part, self._island.parts], device="cpu")}
        if isinstance(self._calls, FollowingReplica):
            status = self._calls.status
            state = {"steps": torch.tensor([status.outer_steps, status.inner_steps], device="cpu")} | state
        else:
            state = {"pccl": _state_bytes.saved_by(lambda path: self.save(path, exact=True) if whole else self.save(path), self._context.file_suffix)} | state
        return _dcp.with_owner(state, self._owner, can_load=self._calls.phase is Phase.MADE)

    @property
    def _owner(self) -> str | None:
        """Names the processes that have this outer state. None: all have the same."""
        if self._island is None:
            return _dcp.process_name()
        return f"part {self._island.part} of {self._island.parts}" if self._island.parts > 1 else None

    def load_state_dict(self, state: dict[str, torch.Tensor]) -> None:
        """Loads the result of `state_dict`, before `join`."""
        state = _dcp.of_owner(state, self._owner)
        own = [0, 1] if self._island is None else [self._island.part, self._island.parts]
        if "part" in state and (part := state["part"].tolist()) != own:
            raise ValueError(
                f"invalid argument: state holds part {part[0]} of {part[1]} of the model, and this process has part {own[0]} of {own[1]}. "
                "Give each process of an island the state that it has saved. A Participant with checkpoint_dir resumes with any layout"
            )
        if "steps" in state and ("pccl" not in state or isinstance(self._calls, FollowingReplica)):
            return self._calls.load_steps(*state["steps"].tolist())
        try:
            _state_bytes.load_with(self.load, state["pccl"], self._context.file_suffix)
        except PCCLError as error:
            if "part" in state or own[1] == 1:
                raise
            raise error._reworded(f"{error.message}. This process has one of {own[1]} shards, and cannot load the state of a whole model") from None

    # ---------------------------------------------------------------------------------------------------------------- life, end

    def close(self) -> None:
        """Aborts averages in flight. The communicator stays connected. Status, outer parameters and checkpoints stay available."""
        self._is_closed = True
        self._calls.close()

    @property
    def _has_left(self) -> bool:
        return self._connection is _Connection.ENDED

    @contextlib.contextmanager
    def _staying(self) -> Iterator[None]:
        """`finish` keeps the connection within this block."""
        leaves, self._leaves = self._leaves, False
        try:
            yield
        finally:
            self._leaves = leaves

    def _leave(self) -> None:
        """Leaves the run, if the trainer has connected the communicator. Other peers then do not wait for this one."""
        if self._has_left or not self._leaves:
            return
        if self._model.is_recut:
            self._calls.close()
        if self._island is not None:
            self._connection = _Connection.ENDED
            return self._island.leave()
        if self.communicator is not None and self._connection is _Connection.OWN:
            self._connection = _Connection.ENDED
            self.communicator._close_until_next_trainer()

    def __enter__(self) -> Self:
        try:
            self.join()
        except BaseException:
            if self.communicator is not None and _is_connected(self.communicator):  # the block is not entered, so no call to step follows
                self.close()
                self._leave()
            raise
        self._is_in_block = True
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        self._end_block(kind)
        if kind is None:
            end_if_left(self._calls, self._island)

    def _end_block(self, kind: type[BaseException] | None) -> None:
        if self._island is not None and kind is None and not self._has_left and self._leaves:
            self._island.meet_at_end()
        if kind is None and self._calls.phase in (Phase.TRAINING, Phase.FAILED):
            self._calls.note_finished()
        self.close()
        self._leave()

    def __repr__(self) -> str:
        if self._is_closed or (self._calls.is_closed and not self._has_left):
            return f"{type(self).__name__}(closed)"
        status = self.status
        return f"{type(self).__name__}({len(self._model.trained)} tensors, {status.outer_steps} outer steps, {status.world_size} peers)"
