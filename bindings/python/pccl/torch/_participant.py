"""Everything that a training loop needs around a method to be a correct peer. The callbacks of other trainers are built on it."""

from __future__ import annotations

import contextlib
import contextvars
import itertools
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

import torch

from .._arguments import flag, integer, shown
from .._communicator import Communicator
from .._errors import PCCLError
from . import _ending, _entry, _random, _schedule, _trained, _versions
from ._data_order import DataOrder, restores_place
from ._island import Island
from ._methods import DiLoCo, Local
from ._model import ADDITIONS, Additions
from ._record import Record
from ._trainer import Trainer, TrainerStatus

if TYPE_CHECKING:
    from typing_extensions import Self

_Result = TypeVar("_Result")
_FORMAT = 1
_PUBLISH_EVERY_S = 1.0
_WAIT_AT_END_S, _WAIT_AT_EARLY_END_S = 60.0, 5.0
"""How long a peer with buffers waits for the members to finish too. Before the run's end they may continue."""
UNFREEZES: contextvars.ContextVar[bool] = contextvars.ContextVar("unfreezes", default=False)
"""Set by a callback whose framework will unfreeze parameters that no optimizer holds yet."""


def _listed(things: Any) -> list[Any]:
    return [] if things is None else list(things) if isinstance(things, list | tuple) else [things]


def _recommended(model: torch.nn.Module, **settings: Any) -> Trainer:
    return DiLoCo(model, **{"outer_optimizer": "auto", **settings})


def check_method(method: Any) -> type[Trainer]:
    """None stands for DiLoCo with `outer_optimizer="auto"`."""
    if method is None:
        method = _recommended
    if not callable(method):
        raise TypeError(f"invalid argument: method is {shown(method)}. Pass the class of a method, such as pccl.torch.DiLoCo")
    return method  # type: ignore[no-any-return]


class Participant:
    """A program's part in one run: it has the run's step, learning rate and final model, and batches of its own.

    Args:
        method: The class of a training method, such as `DiLoCo`. It can be left out: DiLoCo with `outer_optimizer="auto"`.
        model: The module. The processes of torch.distributed, if there are several, join as one island.
        optimizer: The inner optimizer, or a list of them. Their parameters are averaged, including those outside `model`.
        scheduler: A scheduler of learning rates that steps with the optimizer, or a list. A newcomer gets a member's state.
        loader: A DataLoader, or a list of them. Each peer begins its epochs at another place.
        total_steps: The step at which the run ends, for `batches`. None: it has no end.
        master: The master's address or join string. Default: PCCL_MASTER, or the master on this machine.
        communicator: Instead of `master`, for other options. If it is closed, a new one with its arguments is used.
        island: Instead of `master`, for an island that the program has made.
        vary_data: False leaves the loader, its sampler, its data set and the random number generators as they are.
        warmup_steps: Steps in which the rate of a newcomer's fresh optimizer rises to that of the schedule.
        settings: The settings of the method, such as `sync_every`.

    Example:
        with pccl.torch.Participant(model, optimizer=optimizer, loader=loader, total_steps=1000) as peer:
            for batch in peer.batches():
                loss = train(model, batch)
                peer.step(loss)
    """

    def __init__(
        self,
        method: type[Trainer] | torch.nn.Module | None = None,
        model: torch.nn.Module | None = None,
        *,
        optimizer: Any = None,
        scheduler: Any = None,
        loader: Any = None,
        total_steps: int | None = None,
        master: str | None = None,
        communicator: Communicator | None = None,
        island: Island | None = None,
        vary_data: bool = True,
        warmup_steps: int = 10,
        **settings: Any,
    ) -> None:
        if model is None:
            if not isinstance(method, torch.nn.Module):
                raise TypeError("invalid argument: the model is missing. Call Participant(model) or Participant(method, model)")
            model = method
            method = None
        _versions.require("PyTorch", torch.__version__)
        make = check_method(method)
        self._optimizers, self._schedulers, self._loaders = _listed(optimizer), _listed(scheduler), _listed(loader)
        self.total_steps = None if total_steps is None else integer(total_steps, "total_steps")
        self._varies, self._warmup_steps = flag(vary_data, "vary_data"), integer(warmup_steps, "warmup_steps")
        self._entry = None if make is Local else _entry.way_in(model, master, communicator, island)
        self._owns_island = isinstance(self._entry, Island) and self._entry is not island
        way: dict[str, Any] = {"island" if isinstance(self._entry, Island) else "communicator": self._entry}
        self._record, self._iterates = Record(self._optimizers, self._schedulers, self.total_steps), _trained.Iterates([])
        self._make: Callable[[], Trainer] = lambda: make(model, **way, **settings)
        # A late program could be writing the record, so `quorum` would have to delay admissions for it.
        self._additions = Additions(record=None if make is Local or settings.get("quorum") else self._record.tensor)
        self._additions.outside = _trained.outside(model, self._optimizers)
        if "share_frozen" not in settings:
            self._additions.thawing = _trained.thawing(model, self._optimizers, UNFREEZES.get())
        self._covers_optimizers = True
        self.method: Trainer = self._make_method()
        """The method's trainer."""
        self.steps = 0
        """The run's step: the number of inner steps that it has made."""
        self.stream = 0
        """A number that differs between the peers, and that a checkpoint keeps. It decides the order of the data."""
        self.in_run = False
        self._orders: list[DataOrder] = []
        self._warm_up = _schedule.WarmUp([], 0)
        self._saved: dict[str, Any] | None = None
        self._position = (0, 0)
        self._published_at = -_PUBLISH_EVERY_S
        self._last_state: dict[str, Any] | None = None
        self._batches_per_step = 1
        self._epoch_random: dict[str, Any] | None = None
        self._scheduled_at = 0
        """The step of the state that the schedulers had, or have received, in `join`."""

    def _make_method(self) -> Trainer:
        token = ADDITIONS.set(self._additions)
        try:
            method = self._make()
        finally:
            ADDITIONS.reset(token)
        method._masters.optimizers += self._optimizers
        return method

    def _before_outer_step(self) -> None:
        self._iterates.remember()
        if self._additions.record is not None:
            self._record.write()

    def join(self, step: int = 0, *, batches_per_step: int = 1) -> None:
        """Joins the run, and moves the schedulers to its step. `step` is the one that the program's optimizer and schedulers
        have; a run that this peer begins starts there. `load_state_dict` replaces it."""
        saved = self._saved or {}
        self.steps = saved.get("steps", step)
        if self.steps and not saved:
            self.method.start_at(self.steps)
        self._record.step, self._batches_per_step = self.steps, batches_per_step
        self._iterates = _trained.Iterates(self._optimizers)
        for copy, kept in zip(self._iterates.copies(), saved.get("iterates", []), strict=False):
            copy.copy_(kept)
        self._additions.before, self._additions.after = self._before_outer_step, self._iterates.carry
        try:
            self.method.__enter__()
            self.in_run = True
            run_step = self.status.inner_steps
            self._record.read()
            if self._entry is not None:
                self.stream = _entry.choose_stream(self._entry, run_step, saved.get("stream") if run_step == self.steps else None)
            if self.stream != saved.get("stream"):
                self._saved = None
                if self._varies and self.stream:
                    _random.vary(self.stream)
            self._arrange_data(self._loaders)
            is_fresh = run_step > 0 and self.steps == 0
            self._warm_up = _schedule.WarmUp(self._optimizers, *saved.get("warm_up", (self._warmup_steps if is_fresh else 0, 0)))
            if run_step != self.steps and self._record.adopt():
                self.steps = self._record.run["step"]
            self._scheduled_at = self.steps
            self._follow_run()
        except BaseException:
            self.leave()
            raise

    def _arrange_data(self, loaders: list[Any], step: int = 0) -> None:
        """Also for a program that has made its loaders again."""
        for order in self._orders:
            order.close()
        self._loaders, per_step = loaders, self._batches_per_step
        batches = None if self.total_steps is None else self.total_steps * per_step
        self._orders = [DataOrder(loader, self.stream, batches, per_step, step) for loader in loaders] if self._varies else []
        for order, state in zip(self._orders, self._saved["orders"] if self._saved else [], strict=False):
            order.load_state_dict(state)

    def _follow_run(self) -> None:
        """With `quorum`, `round_s` or after a lost connection, the run's step can grow by more than one."""
        step = self.status.inner_steps
        last = step if self.total_steps is None else min(step, max(self.total_steps, self.steps))  # a schedule can end there
        for scheduler in self._schedulers:
            _schedule.advance(scheduler, last - self.steps)
        self.steps = step

    def step(self, loss: Any = None) -> TrainerStatus:
        """Call this after each step of the optimizer and its schedulers. `loss` appears on the status page; it can be a tensor,
        or a function that is called when the value is needed."""
        if not self.in_run:
            raise RuntimeError("this participant cannot step: it is not in a run. Call join first, or make a new participant")
        self._record.step = self.steps + 1
        status = self.method.step()
        self.steps += 1
        self._warm_up.done += 1
        self._follow_run()
        if status.left:
            self.finish()
        elif loss is not None and (status.outer_step or time.monotonic() - self._published_at >= _PUBLISH_EVERY_S):
            self.publish("loss", loss() if callable(loss) else loss)
        return status

    def publish(self, name: str, value: Any) -> None:
        """Shows a number on the status page. Does nothing outside a run."""
        self._published_at = time.monotonic()
        if self.in_run and self._entry is not None and self.method.communicator is not None:
            with contextlib.suppress(PCCLError):  # the next step notices a lost master
                self.method.communicator.publish(**{name: float(value.detach() if torch.is_tensor(value) else value)})

    @property
    def status(self) -> TrainerStatus:
        return self.method.status

    @property
    def done(self) -> bool:
        """The run has reached `total_steps`, or this peer has left it, for example at an operator's request."""
        return not self.in_run or self.total_steps is not None and self.steps >= self.total_steps

    def metrics(self) -> dict[str, float]:
        """The numbers for a program's log."""
        status = self.status
        return {
            "pccl/world_size": status.world_size,
            "pccl/outer_step": status.outer_steps,
            "pccl/blocked_s": status.blocked_s,
            "pccl/bytes_sent": status.tx_bytes,
        }

    def batches(self) -> Iterator[Any]:
        """The loader's batches, epoch after epoch, until `done`. After `load_state_dict` they continue where they were."""
        if len(self._loaders) != 1:
            raise TypeError(f"batches needs one loader, and {len(self._loaders)} were given. Pass loader=")
        [loader] = self._loaders
        while not self.done:
            epoch, first = self._position
            if hasattr(loader, "set_epoch"):
                loader.set_epoch(epoch)
            for count, batch in enumerate(self._epoch_of(loader, epoch, first), first + 1):
                if batch is None and first and count == first + 1:  # Accelerate 1.1 yields this if nothing of the epoch is left
                    break
                self._position = epoch, count
                yield batch
                if self.done:
                    return
            if self._position[1] == 0:
                raise ValueError("invalid argument: loader has no batches. Pass one with at least one batch")
            self._position = epoch + 1, 0

    def _epoch_of(self, loader: Iterable[Any], epoch: int, first: int) -> Iterator[Any]:
        if self._varies or restores_place(loader):
            return self.begin_epoch(epoch, first, lambda: iter(loader))
        # The loader stays untouched, so the batches of the epoch so far are drawn again, and read.
        for source in (getattr(loader, name, None) for name in ("sampler", "batch_sampler", "dataset")):
            if source is not None and hasattr(source, "set_epoch"):
                source.set_epoch(epoch)
        saved, self._saved = self._saved or {}, None
        owners = loader, getattr(loader, "sampler", None), getattr(getattr(loader, "batch_sampler", None), "sampler", None)
        generators = [one for owner in owners if isinstance(one := getattr(owner, "generator", None), torch.Generator)]
        if first and saved.get("epoch_random"):
            _random.restore(saved["epoch_random"])
            for generator, state in zip(generators, saved["epoch_random"]["generators"], strict=False):
                generator.set_state(state.cpu())
        elif saved:
            _random.restore(saved["random"])
        self._epoch_random = _random.state() | {"generators": [generator.get_state() for generator in generators]}
        batches: Iterator[Any] = iter(loader)
        for _ in itertools.islice(batches, first):
            pass
        if first and saved:
            _random.restore(saved["random"])
        return batches

    def begin_epoch(self, epoch: int, batch: int, begin: Callable[[], _Result]) -> _Result:
        """Calls `begin`, which makes an iterator of the loaders, so that it continues `epoch` after `batch` batches."""
        saved, self._saved = self._saved, None
        for loader, order in zip(self._loaders, self._orders, strict=False):
            order.move_to(epoch, 0 if saved and restores_place(loader) else batch)
        if not saved:
            return begin()

        def restore() -> None:
            _random.restore(saved["random"])
            for order in self._orders:
                order.restore_generators()

        restore()
        if not batch:
            return begin()
        # An iterator draws a number that the saved epoch had drawn already. Accelerate makes it only for the first batch.
        for order in self._orders:
            order.when_begun(restore)
        made = begin()
        restore()
        return made

    def run_ahead(self, batches: int) -> None:
        """For a program that cannot skip batches: from now on, its loaders are this far ahead of its own count."""
        for order in self._orders if batches > 0 else []:
            order.run_ahead(batches)

    def state_dict(self) -> dict[str, Any]:
        """This process's state for a checkpoint, in addition to those of the model, the optimizer and the schedulers."""
        return self._last_state or {
            "format": _FORMAT,
            "method": self.method.state_dict(exact=True),
            "steps": self.steps,
            "stream": self.stream,
            "warm_up": (self._warm_up.steps, self._warm_up.done),
            "position": self._position,
            "orders": [order.state_dict() for order in self._orders],
            "random": _random.state(),
            "epoch_random": self._epoch_random,
            "covers_optimizers": self._covers_optimizers,
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Loads the result of `state_dict`, before `join`. A run that exists already replaces the outer state and the step."""
        if state.get("format") != _FORMAT:
            raise ValueError(
                f"the state cannot be loaded: it has format {state.get('format')}, and this release reads format {_FORMAT}. "
                "Use the release of PCCL that has saved it, or a newer one"
            )
        if not state.get("covers_optimizers") and (self._additions.outside or self._additions.thawing):
            warnings.warn(
                "the checkpoint has an outer state only for the trained parameters of the module, so the optimizer's other "
                "parameters are not averaged. To average them, load the model without the state of PCCL",
                stacklevel=2,
            )
            self._additions.outside, self._additions.thawing, self._covers_optimizers = [], [], False
            self.method = self._make_method()
        self.method.load_state_dict(state["method"])
        self._saved = {key: value for key, value in state.items() if key != "method"}  # the trainer has that now
        self._position = tuple(state["position"])

    def finish(self, *, keep_state: bool = False) -> None:
        """Averages the steps since the last outer step, and leaves the run. Peers that finish at the same step have the same
        model. With `keep_state`, `state_dict` returns the state before that average, from which a longer run continues as if
        it had not ended."""
        if not self.in_run:
            return
        try:
            if not self.status.left:
                if keep_state:  # the optimizer's own checkpoint will have its copies as they are after the average
                    self._last_state = self.state_dict() | {"iterates": [one.clone() for one in self._iterates.copies()]}
                self._finish_method()
        except BaseException:
            self.leave()
            raise
        self._close(None)

    def _finish_method(self) -> None:
        method = self.method
        leaves, method._leaves = method._leaves, False
        try:
            has_left = method.finish(last_round=True).left
            tensors = method._model.persistent_buffers() + self._iterates.copies()
            is_last = self.total_steps is not None and self.steps >= self.total_steps
            if self._entry is not None and not has_left:
                _ending.make_equal(self._entry, tensors, self.steps, _WAIT_AT_END_S if is_last else _WAIT_AT_EARLY_END_S)
        finally:
            method._leaves = leaves
        method._leave()

    def leave(self) -> None:
        """Leaves the run at once, so that no peer waits for this one. Does nothing outside a run."""
        if self.in_run:
            self._close(RuntimeError)

    def _close(self, failure: type[BaseException] | None) -> None:
        self.in_run = False
        self._warm_up.close()
        for order in self._orders:
            order.close()
        try:
            self.method.__exit__(failure, None, None)
        finally:
            self._additions.before = lambda: None  # a cycle of references would keep the outer state after the last use
            if isinstance(self._entry, Island) and (self._owns_island or self.method._has_left):
                self._entry.close()

    def __enter__(self) -> Self:
        self.join()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        self.finish() if kind is None else self.leave()
