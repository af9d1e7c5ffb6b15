"""Everything that a training loop needs around a method to be a correct peer. The callbacks of other trainers are built on it."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sized
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

import torch

from .._arguments import flag, integer, shown
from .._communicator import Communicator
from .._errors import PCCLError
from . import _entry, _random, _schedule
from ._data_order import DataOrder
from ._island import Island
from ._methods import DiLoCo, Local
from ._trainer import Trainer, TrainerStatus

if TYPE_CHECKING:
    from typing_extensions import Self

_Result = TypeVar("_Result")
_FORMAT = 1
_PUBLISH_EVERY_S = 1.0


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
        optimizer: The inner optimizer, or a list of them.
        scheduler: A scheduler of learning rates that steps with the optimizer, or a list. It is moved to the run's step.
        loader: A DataLoader, or a list of them. Each peer begins its epochs at another place.
        total_steps: The step at which the run ends, for `batches`. None: it has no end.
        master: The master's address or join string. Default: PCCL_MASTER, or the master on this machine.
        communicator: Instead of `master`, for other options. If it is closed, a new one with its arguments is used.
        island: Instead of `master`, for an island that the program has made.
        vary_data: False leaves the loader and the random number generators as they are.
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
        make = check_method(method)
        self._optimizers, self._schedulers, self._loaders = _listed(optimizer), _listed(scheduler), _listed(loader)
        self.total_steps = None if total_steps is None else integer(total_steps, "total_steps")
        self._varies, self._warmup_steps = flag(vary_data, "vary_data"), integer(warmup_steps, "warmup_steps")
        self._entry = None if make is Local else _entry.way_in(model, master, communicator, island)
        self._owns_island = isinstance(self._entry, Island) and self._entry is not island
        way: dict[str, Any] = {"island" if isinstance(self._entry, Island) else "communicator": self._entry}
        self.method: Trainer = make(model, **way, **settings)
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

    def join(self, step: int = 0, *, batches_per_step: int = 1) -> None:
        """Joins the run, and moves the schedulers to its step. `step` is the one that the program's optimizer and schedulers
        have; a run that this peer begins starts there. `load_state_dict` replaces it."""
        saved = self._saved or {}
        self.steps = saved.get("steps", step)
        if self.steps and not saved:
            self.method.start_at(self.steps)
        try:
            self.method.__enter__()
            self.in_run = True
            run_step = self.status.inner_steps
            if self._entry is not None:
                self.stream = _entry.choose_stream(self._entry, run_step, saved.get("stream") if run_step == self.steps else None)
            if self.stream != saved.get("stream"):
                self._saved = None
                if self._varies and self.stream:
                    _random.vary(self.stream)
            self._arrange_data(None if self.total_steps is None else self.total_steps * batches_per_step)
            is_fresh = run_step > 0 and self.steps == 0
            self._warm_up = _schedule.WarmUp(self._optimizers, *saved.get("warm_up", (self._warmup_steps if is_fresh else 0, 0)))
            self._follow_run()
        except BaseException:
            self.leave()
            raise

    def _arrange_data(self, batches: int | None) -> None:
        self._orders = [DataOrder(loader, self.stream if self._varies else 0, batches) for loader in self._loaders]
        for order, state in zip(self._orders, self._saved["orders"] if self._saved else [], strict=False):
            order.load_state_dict(state)

    def _follow_run(self) -> None:
        """With `quorum`, `round_s` or after a lost connection, the run's step can grow by more than one."""
        for scheduler in self._schedulers:
            _schedule.advance(scheduler, self.status.inner_steps - self.steps)
        self.steps = self.status.inner_steps

    def step(self, loss: Any = None) -> TrainerStatus:
        """Call this after each step of the optimizer and its schedulers. `loss` appears on the status page; it can be a tensor,
        or a function that is called when the value is needed."""
        if not self.in_run:
            raise RuntimeError("this participant cannot step: it is not in a run. Call join first, or make a new participant")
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
            for count, batch in enumerate(self.begin_epoch(epoch, first, lambda: iter(loader)), first + 1):
                self._position = epoch, count
                yield batch
                if self.done:
                    return
            if self._position[1] == 0:
                raise ValueError("invalid argument: loader has no batches. Pass one with at least one batch")
            self._position = epoch + 1, 0

    def begin_epoch(self, epoch: int, batch: int, begin: Callable[[], _Result]) -> _Result:
        """Calls `begin`, which makes an iterator of the loaders, so that it continues `epoch` after `batch` batches."""
        saved, self._saved = self._saved, None
        for order in self._orders:
            order.move_to(epoch, batch)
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
        for loader, order in zip(self._loaders, self._orders, strict=True):
            if batches > 0 and isinstance(getattr(loader, "dataset", None), Sized):
                order.run_ahead(*divmod(batches, len(loader)))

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
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Loads the result of `state_dict`, before `join`. A run that exists already replaces the outer state and the step."""
        if state.get("format") != _FORMAT:
            raise ValueError(
                f"the state cannot be loaded: it has format {state.get('format')}, and this release reads format {_FORMAT}. "
                "Use the release of PCCL that has saved it, or a newer one"
            )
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
                self._last_state = self.state_dict() if keep_state else None
                self.method.finish(last_round=True)
        except BaseException:
            self.leave()
            raise
        self._close(None)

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
            if isinstance(self._entry, Island) and (self._owns_island or self.method._has_left):
                self._entry.close()

    def __enter__(self) -> Self:
        self.join()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        self.finish() if kind is None else self.leave()
