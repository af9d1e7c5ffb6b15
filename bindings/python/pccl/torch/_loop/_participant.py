"""Defines `Participant`, which makes a training loop a correct peer of a run. The callbacks for frameworks are built on it."""

from __future__ import annotations

import contextlib
import functools
import inspect
import os
import time
import warnings
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from types import TracebackType
from typing import Any, Self

import torch

from ..._arguments import flag, integer, number, shown
from ..._communicator import Communicator
from ..._enums import DeviceType
from ..._errors import PCCLError
from ..._pccl import Setup
from ..._serving import _tell
from .._base import _launcher
from .._base._termination import ignoring_dead_workers, shield_forked_workers, shield_process
from .._checkpoint._budget import Budget, growth_of
from .._checkpoint._directory._objects import Objects
from .._checkpoint._directory._outer import OuterPart
from .._checkpoint._directory._saver import SaveOptions, Saver
from .._model import _trained
from .._model._layouts._island import Island
from .._model._model import Additions, ModelParts, local_part, reshard
from .._model._outer_device import outer_state_device
from .._trainer import _entry
from .._trainer._calls import LoopCalls, end_if_left
from .._trainer._methods import AutoDiLoCo, DiLoCo, Local
from .._trainer._record import StopCause
from .._trainer._trainer import Trainer, TrainerStatus, call_with_additions
from ._accumulation import Accumulation, obstacle_in
from ._average_watch import AverageWatch
from ._data_order import is_stream, length_of
from ._data_place import DataPlace
from ._device_losses import DeviceLosses
from ._epoch_loop import EpochLoop
from ._final_model import FinalModel
from ._life import Event
from ._loop_state import Framework, Loop
from ._mean_loss import MeanLoss
from ._options import Options
from ._parts import Parts
from ._peer_state import PeerState
from ._registered import Registered
from ._saves._directory_saves import Autosave
from ._shared_epochs import SharedEpochs
from ._streams._same_batches import SameBatches

_PUBLISH_EVERY_S = 1.0


def _one_module(model: Any) -> torch.nn.Module:
    """Returns the model, or one module with all parts of a list. The parts keep the names of their tensors if those differ."""
    if isinstance(model, torch.nn.Module):
        return model
    if not isinstance(model, list | tuple) or not model or not all(isinstance(one, torch.nn.Module) for one in model):
        raise TypeError(f"invalid argument: model is {shown(model)}. Pass a torch.nn.Module, or a list of them")
    names = [name for one in model for name in one.state_dict()]
    return (ModelParts if len(set(names)) == len(names) else torch.nn.ModuleList)(model)


def _make_trainer(
    make: Callable[..., Trainer], model: torch.nn.Module, additions: Additions, settings: dict[str, Any]
) -> Trainer:
    # If `make` is a partial itself, `functools.partial` flattens it, so `call.func` is the underlying class or function.
    call = functools.partial(make, model, **settings)
    if isinstance(call.func, type) and issubclass(call.func, Trainer):
        return call.func._with_additions(additions, *call.args, **call.keywords)
    return call_with_additions(call, additions)


def check_method(method: Any, settings: Iterable[str], counts_samples: bool) -> type[Trainer]:
    """Validates and returns the class of the training method.

    None selects AutoDiLoCo. If the names in `settings` include one that only DiLoCo has, it selects DiLoCo instead, unless
    the run must weight its peers by their samples (`counts_samples`)."""
    if method is None:
        of_rounds = inspect.signature(DiLoCo).parameters.keys() - inspect.signature(AutoDiLoCo).parameters.keys()
        method = AutoDiLoCo if counts_samples or of_rounds.isdisjoint(settings) else DiLoCo
    if not callable(method):
        raise TypeError(f"invalid argument: method is {shown(method)}. Pass the class of a method, such as pccl.torch.DiLoCo")
    return method  # type: ignore[no-any-return]


class Participant:
    """Connects a training loop to a run. The loop gets the run's step, learning rate and final model, and batches of its own.

    Args:
        method: The class of a training method. The default is `AutoDiLoCo`, or DiLoCo if you pass a setting of DiLoCo, such as
            `sync_every`.
        model: The module to train, or a list of its parts. Several processes of torch.distributed join together as one island.
        optimizer: The inner optimizer, or a list of them. Their parameters are averaged, including those outside `model`.
        scheduler: A learning rate scheduler, or a list of them. It keeps the pace at which the program steps it.
        loader: A DataLoader, or a list of them. Without `epochs`, each peer reads all of it, starting at its own offset.
            With `epochs`, it can be wrapped, or be `range(steps)` for a program that draws its own batches.
        epochs: The number of epochs that the peers share. Together they train on each sample once per epoch.
        max_steps: The number of steps that the program would make alone. The peers share them, as they share `epochs`. The loader
            can have a stream, which the run divides. Without a loader, the program can take its files from `shards`.
        scale_lr: With `epochs`, the run compensates for each peer seeing fewer samples: it divides `accumulation` among the
            machines, and multiplies the learning rate by up to the number of machines that remain after that division.
            Pass False if the program has raised its learning rate for that itself.
        accumulation: With `epochs`, the number of batches per optimizer step on a single machine, or the `Accelerator` that has
            this number. With a number, divide each loss by `peer.accumulation`, and make a step if `peer.ends_step`. Clip with
            `peer.clip_grad_norm_`.
        divide_accumulation: False keeps the program's accumulation, so that `scale_lr` only raises the learning rate.
        total_steps: The number of steps of each peer, in place of `epochs` or `max_steps`. With None, it has no end.
        checkpoint_dir: A path, or a URL of fsspec. The peer saves there, resumes from there, and writes `model.safetensors`.
        export_each_save: False writes `model.safetensors` only at the first save and at the end, for a large frozen base.
        master: The master's address or join string. The default is PCCL_MASTER, or the master on this machine.
        communicator: A communicator to use instead of `master`, for other connection options. If it is closed, a new one with
            the same arguments is used.
        island: An island that the program has created, to use instead of `master`.
        vary_data: False keeps the program's order of the data and its random numbers. A newcomer continues at the run's step.
        warmup_steps: The number of steps in which the learning rate of a newcomer's fresh optimizer rises to the scheduled one.
        average_outside: False excludes the optimizer's parameters outside `model` from the averages, so they stay local.
        different_data: Pass True at all sites to weight each one by the size of its loader's data set, instead of by its speed.
        settings: The settings of the method, such as `sync_every`.

    Example:
        with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, optimizer=optimizer, loader=loader, epochs=10) as peer:
            for epoch in peer.epochs():
                for batch in peer.batches():
                    peer.step(train(model, batch))
                evaluate(model)
    """

    _ends_program = True
    """Whether `finish` raises `Unfinished`. A `with` block and a framework's callback do that at their own end."""

    def __init__(
        self,
        method: type[Trainer] | torch.nn.Module | list[torch.nn.Module] | None = None,
        model: torch.nn.Module | list[torch.nn.Module] | None = None,
        *,
        optimizer: Any = None,
        scheduler: Any = None,
        loader: Any = None,
        epochs: float | None = None,
        max_steps: int | None = None,
        scale_lr: bool | None = None,
        accumulation: Any = None,
        divide_accumulation: bool = True,
        total_steps: int | None = None,
        checkpoint_dir: str | os.PathLike[str] | None = None,
        export_each_save: bool | None = None,
        master: str | None = None,
        communicator: Communicator | None = None,
        island: Island | None = None,
        vary_data: bool = True,
        warmup_steps: int = 10,
        average_outside: bool = True,
        different_data: bool = False,
        _framework: Framework | None = None,
        _epoch_batches: int | None = None,
        _most_passes: int | None = None,
        **settings: Any,
    ) -> None:
        given = dict(locals())
        if model is None:
            if not isinstance(method, torch.nn.Module | list | tuple):
                raise TypeError("invalid argument: the model is missing. Call Participant(model) or Participant(method, model)")
            model = method
            method = None
        model = _one_module(model)
        make = check_method(
            method, settings, flag(different_data, "different_data") or epochs is not None or max_steps is not None
        )
        self._loop_options = Options.checked(given, is_of_framework=_framework is not None)
        epochs = self._loop_options.epochs
        data = DataPlace(self._loop_options.loaders if epochs is None else [], self._loop_options.vary_data)
        reshard(model)
        self._framework = _framework or Framework()
        _launcher.has_participant |= _framework is None
        _launcher.write("attached")
        shield_forked_workers()
        self._outside = _trained.outside(model, self._loop_options.optimizers) if self._loop_options.average_outside else []
        """The optimizers' parameters that are not part of the module, and that the run averages too."""
        self._expects_unfreezing = "share_frozen" not in settings
        self._entry = None if make is Local else _entry.way_in(model, master, communicator, island)
        self._budget = self._reserve_memory(model, settings, has_outer_state=make is not Local)
        """Tells the other peers on this host how much this one will grow, for as long as this object lives."""
        way: dict[str, Any] = {"island" if isinstance(self._entry, Island) else "communicator": self._entry}
        self.method: Trainer = _make_trainer(make, model, self._additions(model), way | settings)
        """The trainer object of the training method, such as a `DiLoCo`."""
        self.method._masters.optimizers += self._loop_options.optimizers
        if self._entry is not None:
            shield_process()
        self._calls: LoopCalls = self.method._calls
        self._model = self.method._model
        self._traits = self.method._TRAITS
        self._model.completes_checkpoints = True
        if self._loop_options.different_data:
            self._count_by_data(self._loop_options.loaders)
        self._published_at = -_PUBLISH_EVERY_S
        self._mean_loss = MeanLoss()
        self._device_losses = DeviceLosses()
        self._division = Accumulation(self._calls, self._model, self._loop_options)
        self._average_watch = AverageWatch({}, [])
        self._same_batches = SameBatches(self._calls, self.method._program)
        self._owes_advice = self.method._readers.place()[0] == 0
        """Whether this process has yet to log the hints for a run of several members. Only a machine's first process logs
        them."""
        self._begin_loop(data, None if epochs is None else self._share(model), owns_island=self._entry is not island)

    def _reserve_memory(self, model: torch.nn.Module, settings: dict[str, Any], has_outer_state: bool) -> Budget:
        optimizers = self._loop_options.optimizers
        outer_device = outer_state_device(settings.get("outer_state_device"), _trained.of_program(model, optimizers))
        is_elsewhere = settings.get("state_file") or outer_device != DeviceType.CPU
        budget = Budget(growth_of(model, optimizers, has_outer=has_outer_state and not is_elsewhere))
        budget.await_room()
        return budget

    def _begin_loop(self, data: DataPlace, shared: SharedEpochs | None, owns_island: bool) -> None:
        options = self._loop_options
        method = self.method
        iterates = method._context.iterates
        me = weakref.proxy(self)
        self._registered = Registered(method._calls, self._model, method._program)
        final_model = FinalModel(self._model, iterates, method._masters, method._calls.fetch)
        self._loop_parts: Parts = Parts(self._traits, options.optimizers, options.schedulers, data, shared)
        make_loop = functools.partial(EpochLoop, readers=method._readers, masters=method._masters) if shared else Loop
        self._loop: Loop = make_loop(
            self._loop_parts,
            method=method,
            calls=self._calls,
            relocate=method._calls.relocate,
            island=method._island,
            model=self._model,
            program=method._program,
            caution=method._caution,
            iterates=iterates,
            registered=self._registered,
            final_model=final_model,
            total=shared.total_steps if shared else options.total_steps,
            owns_island=owns_island,
            on_end=lambda: me._finish(),
        )
        self._state = PeerState(
            self._loop,
            method,
            self._calls,
            method._island,
            self._model,
            method._program,
            iterates,
            final_model,
            self._registered,
            shares_epochs=shared is not None,
        )
        self._stops_with_others = self._framework.shares_early_stop and not isinstance(self._entry, Island)
        self._loop.report(StopCause.HALT if self._stops_with_others else None)
        self._loop_autosave: Autosave | None = None
        if options.checkpoint_dir is not None:
            saver = self._open_directory(options.checkpoint_dir)
            self._loop_autosave = Autosave(
                self._loop, saver, method._calls, self._model, method._program, data, options, self._traits.is_local
            )
            self._loop.use_checkpointer(self._loop_autosave)

    def _open_directory(self, url: str) -> Saver:
        if (module := self._model.root) is None:
            raise TypeError("invalid argument: checkpoint_dir needs the names of a module. Pass the module, not its tensors")
        method = self.method
        program = method._program
        options = self._loop_options
        settings = method._context.settings
        me = weakref.proxy(self)
        return Saver(
            url,
            entry=self._entry,
            objects=Objects(module, options.optimizers, options.schedulers, program),
            outer=OuterPart(method._calls, self._model, self._traits),
            masters=method._masters,
            calls=self._calls,
            traits=self._traits,
            options=SaveOptions(settings.get("name") or "", options.export_each_save, settings.get("max_gb_per_hour") or 0),
            before_writes=method._context.before_writes,
            loop=lambda: me._loop_autosave.loop_state(),
            loss=lambda: program.loss,
            budget=self._budget,
        )

    def _count_by_data(self, loaders: list[Any]) -> None:
        if not self._traits.counts_samples:
            raise ValueError(f"invalid argument: {type(self.method).__name__} has no different_data. Use AutoDiLoCo")
        sizes = [length_of(getattr(loader, "dataset", loader)) or 0 for loader in loaders]
        # The unit becomes a part of the model's definition, so that the run refuses a peer that weights its data in another unit.
        unit = "with a data set of known size" if all(sizes) and sizes else "without a data set of known size"
        self._model.options = [f"options: different_data=True, {unit}"]
        self._calls.set_up(Setup(definition=self._model.definition(), data_weight=sum(sizes) if all(sizes) and sizes else 1))

    def _share(self, model: torch.nn.Module) -> SharedEpochs:
        if not self._traits.counts_samples:
            raise ValueError(
                f"invalid argument: {type(self.method).__name__} cannot share epochs. Use AutoDiLoCo, which also trains alone, "
                "or give each peer a number of steps (total_steps, or max_steps with share_epochs=False)"
            )
        options = self._loop_options
        shared = SharedEpochs(self._calls, self.method._readers, options, self._division)
        if options.scales_rate:
            self._calls.set_up(Setup(scales_rate=True))
        if options.stated_batches:
            shared.state_accumulation(options.stated_batches, options.schedulers)
            self._division.state(options.stated_batches, obstacle_in(options.accumulation, model))
            self._division.attach(options.accumulation, options.optimizers)
        return shared

    def register(self, **objects: Any) -> None:
        """Adds objects of this peer to its checkpoints, such as `scaler=scaler`.

        Call it before `join`. Each object is a dictionary, or has `state_dict` and `load_state_dict`."""
        for name, thing in objects.items():
            self._registered.add(name, thing, is_shared=False)

    def share(self, **objects: Any) -> None:
        """Adds objects that belong to the whole run, such as `ema=ema, best={"loss": math.inf}`.

        Checkpoints store them as with `register`, and a newcomer also receives their state from a member."""
        for name, thing in objects.items():
            self._registered.add(name, thing, is_shared=True)

    @property
    def save_failure(self) -> str | None:
        """The reason why the last save to `checkpoint_dir` has failed, or None if it has not failed.

        If no peer has saved the model, and the program does not read this property after its `with` block, the process ends with
        status 1."""
        return self._loop_autosave.take_failure() if self._loop_autosave else None

    def _additions(self, model: torch.nn.Module) -> Additions:
        optimizers = self._loop_options.optimizers
        expected = _trained.expected(model, optimizers, self._framework.unfreezes) if self._expects_unfreezing else []
        return Additions(self._outside, expected)

    def join(self, step: int = 0, *, batches_per_step: int = 1) -> None:
        """Joins the run, and moves the schedulers to the run's step.

        `step` is the step at which the program's optimizer and schedulers are; a run that this peer begins starts there. The step
        of a loaded checkpoint takes precedence."""
        if (stated := self._division.stated) and batches_per_step not in (1, stated):
            raise ValueError(
                f"invalid argument: batches_per_step is {batches_per_step}, and accumulation is {stated}. Leave it out"
            )
        try:
            self._loop.join(step, batches_per_step, self._loop_options.warmup_steps)
        except BaseException:
            self.leave()
            raise
        options = self._loop_options
        is_undivided = any(isinstance(one, range) if self._loop_parts.shared else is_stream(one) for one in options.loaders)
        if is_undivided and options.vary_data and self.in_run and self._entry is not None and self._model.root is not None:
            self._same_batches.watch(self._model.root)

    def _advise(self) -> None:
        """Logs hints about settings that matter only with several members. It is called once, when the run first has several."""
        registered = self._registered
        registered.warn_of_unshared()
        self._average_watch = AverageWatch(registered.tensors(), [local_part(one.tensor) for one in self._model.trained])
        if (shared := self._loop_parts.shared) and (advice := self._division.advice(shared.per_step)):
            _tell(advice)

    def step(self, loss: Any = None, *, samples: float | None = None) -> TrainerStatus:
        """Reports a training step to the run. Call it after each step of the optimizer and its schedulers.

        The status page shows the mean of `loss`, which can be a tensor, or a function that is called when the value is needed.
        `samples` is the weight of this step in AutoDiLoCo, such as the number of tokens in this process. Its default comes from
        the loader. With `epochs`, the call also waits until this peer has its next batch or the epoch has ended."""
        if samples is not None and not 0 < number(samples, "samples") < float("inf"):
            raise ValueError(f"invalid argument: samples is {samples}. Pass a positive number")
        repeats = self._loop.life.repeats
        losses = [] if loss is None else [loss]
        if not self.in_run and not repeats:
            if self._loop_autosave and (self.status.run_finished or self.status.left):
                raise RuntimeError(
                    "this participant cannot step: its run has ended. Test `done` before each step, or use `batches`"
                )
            raise RuntimeError("this participant cannot step: it is not in a run. Call join first, or make a new participant")

        def watch(status: TrainerStatus) -> None:
            if self._traits.applies_on_arrival:
                losses[:] = self._device_losses.exchange(loss, status.outer_step)
            for one in losses:
                self._watch(None if callable(one) else one, status)

        self._same_batches.note_step()
        before = self.steps
        status = self._loop.step(samples, watch)
        if repeats:
            return status
        if status.world_size > 1 and self._owes_advice:
            self._owes_advice = False
            self._advise()
        self._average_watch.after_step(self.steps - before, self.total_steps or 0)
        ends_round = status.outer_step and not self._traits.applies_on_arrival
        is_stopped = self._stops_with_others and status.outer_step and self._calls.run.is_stopped
        if status.left or status.run_finished:
            self._finish()
        elif is_stopped:
            status = self._stop_with_peer(status)
        elif losses:
            for one in losses:
                self._mean_loss.add(one)
            if ends_round or time.monotonic() - self._published_at >= _PUBLISH_EVERY_S:
                self._published_at = time.monotonic()
                self.publish("loss", mean := self._mean_loss.take(self._entry is not None))
                self._watch(mean if callable(loss) else None, status)
        return status

    def _stop_with_peer(self, status: TrainerStatus) -> TrainerStatus:
        """Ends this peer's training because another peer has stopped early.

        The framework will return as if it had made all its steps, so a warning and `stopped_by_peer` in the returned status tell
        the program that it has made fewer."""
        if is_early := not self.done:
            self.method._is_stopped_by_peer = True
        self._finish()
        if is_early:
            warnings.warn(
                f"this peer ends its training early, at step {self.steps}: another peer's program has stopped, and fewer than "
                "min_peers would be left. Test status.stopped_by_peer before you export the model. A peer that must stop alone "
                "calls callback.participant.leave()",
                stacklevel=3,
            )
        return replace(status, stopped_by_peer=is_early)

    def _watch(self, loss: Any, status: TrainerStatus) -> None:
        context = self.method._context
        is_common = status.world_size > 1 and context.traits.has_common_model
        if loss is not None and context.is_auto and context.communicator and is_common:
            rates = (group.get("lr") for one in self._loop_parts.optimizers for group in getattr(one, "param_groups", ()))
            self.method._caution.loss_watch.add(loss, next((rate for rate in rates if rate is not None), 0), status.world_size)

    def clip_grad_norm_(self, parameters: Any, max_norm: float, norm_type: float = 2.0, **options: Any) -> torch.Tensor:
        """Clips the gradient's norm. Call it instead of `torch.nn.utils.clip_grad_norm_` if the run can divide `accumulation`.

        It takes the same arguments. One machine's part of a step has a larger norm than the whole step, so clipping it alone
        would suppress rare samples. This function clips by an estimate of the whole step's norm, and returns that estimate. In a
        step that is not divided, it behaves as PyTorch's function does."""
        norm: torch.Tensor = self._division.clip_norm(parameters, max_norm, norm_type, **options)
        return norm

    def every(self, steps: int) -> bool:
        """Returns whether the last `step` has reached or passed a multiple of `steps`.

        Use it instead of `peer.steps % steps == 0`, which a peer that skips steps can miss."""
        return self._loop.every(integer(steps, "steps", 1))

    def synchronize(self) -> None:
        """Gives this peer the run's model.

        Call it before an evaluation. With AutoDiLoCo, all peers that call it after the same step then have the run's model, and
        none skips that step. It does nothing with other methods, or outside a run."""
        self._loop.synchronize()

    def publish(self, name: str, value: Any) -> None:
        """Shows a number on the status page. Does nothing outside a run."""
        if self.in_run and self._entry is not None and self.method.communicator is not None:
            # An error is ignored here, because the next step notices a lost master.
            with contextlib.suppress(PCCLError):
                self.method.communicator.publish(**{name: (value := float(value.detach() if torch.is_tensor(value) else value))})
                if name == "loss":
                    self.method._program.loss = value

    @property
    def steps(self) -> int:
        """The run's step: the number of inner steps that it has made. With `epochs`, it is the number of steps that this program
        would need on its own for the work that the run has done."""
        return self._loop.position.step

    @property
    def stream(self) -> int:
        """A number that differs between the peers, and seeds this peer's order of the data. A checkpoint preserves it."""
        return self._loop_parts.data.stream

    @property
    def total_steps(self) -> int | None:
        return self._loop.total_steps

    @property
    def in_run(self) -> bool:
        return self._loop.life.in_run

    @property
    def accumulation(self) -> int:
        """The number of batches in the optimizer step to which the latest batch from `batches` belongs. Divide that batch's loss
        by it."""
        return self._stated_accumulation().read_size()

    @property
    def ends_step(self) -> bool:
        """Whether the latest batch from `batches` completes an optimizer step, so that the optimizer's step and `step` must
        follow."""
        return self._stated_accumulation().ends_step

    def _stated_accumulation(self) -> Accumulation:
        if not self._division.stated:
            raise AttributeError("this participant has no accumulation. Pass accumulation= and epochs= to Participant")
        return self._division

    @property
    def missed_epoch(self) -> bool:
        """Whether the run has moved past the current epoch of the loop over `epochs` without this peer, as during an outage. The
        model is then not the one from the end of this epoch, so do not save or report it under this epoch's number."""
        return bool((shared := self._loop_parts.shared) and shared.has_missed_epoch)

    @property
    def status(self) -> TrainerStatus:
        return self.method.status

    @property
    def done(self) -> bool:
        """Whether the run has reached its length, or this peer has left it, for example at an operator's request."""
        return self._loop.done

    def metrics(self) -> dict[str, float]:
        """Returns numbers for the program's log, such as the world size and the bytes sent. Their names begin with "pccl/"."""
        status = self.status
        names = ("epoch", "samples_per_s", "time_left_s", *["lr_factor"] * self._loop_options.scale_lr)
        metrics = {
            "pccl/world_size": status.world_size,
            "pccl/outer_step": status.outer_steps,
            "pccl/blocked_s": status.blocked_s,
            "pccl/bytes_sent": status.tx_bytes,
        } | {f"pccl/{name}": getattr(status, name) for name in names if isinstance(self._loop, EpochLoop)}
        # A run counts the batches of a stream, and does not know how many a pass has.
        if (shared := self._loop_parts.shared) and shared.stream:
            metrics["pccl/batches_per_s"] = metrics.pop("pccl/samples_per_s")
            del metrics["pccl/epoch"]
        if self._division.timer:
            metrics["pccl/accumulation"] = self._division.size
        return metrics

    def epochs(self) -> Iterator[int]:
        """Yields the numbers of the shared epochs, beginning with the run's current one.

        Within each epoch, `batches` yields this peer's part of the data. After those batches, the model is the run's model."""
        return self._loop.epochs()

    def batches(self) -> Iterator[Any]:
        """Yields the loader's batches, epoch after epoch, until `done`.

        After `load_state_dict`, they continue where they were. Within a loop over `epochs`, they end with the epoch."""
        yield from self._loop.batches()

    def shards[T](self, items: Sequence[T]) -> Iterator[T]:
        """Yields this machine's next item of a list, such as the name of a file, until `done`. It needs `max_steps`.

        No two machines get the same item in one pass over the list, and the next pass follows. An item counts as read when you
        ask for the next one. The items of a lost machine are given out again. All processes of a machine get the same items."""
        if not isinstance(items, Sequence) or isinstance(items, str | bytes):
            raise TypeError(f"invalid argument: items is {shown(items)}. Pass a list that has the same order at all machines")
        if not items:
            raise ValueError("invalid argument: items is empty. Pass at least one item")
        return self._loop.shards(items)

    def begin_epoch[T](self, epoch: int, batch: int, begin: Callable[[], T]) -> T:
        """Calls `begin`, which must create an iterator of the loaders, and returns its result.

        The iterator continues `epoch` after its first `batch` batches."""
        return self._loop_parts.data.begin_epoch(epoch, batch, begin)

    def run_ahead(self, batches: int) -> None:
        """Shifts the loaders so that they are `batches` batches ahead of the program's own count from now on.

        Use it in a program that cannot skip batches itself."""
        self._loop_parts.data.run_ahead(batches)

    def state_dict(self) -> dict[str, Any]:
        """Returns this process's state for a checkpoint. Save it in addition to the model, the optimizer and the schedulers."""
        return self._state.save()

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Loads the result of `state_dict`.

        Call it before `join`. If the run exists already, its outer state and its step replace the loaded ones."""
        self._state.load(state)

    def finish(self, *, keep_state: bool = False, early_stop: bool = False) -> None:
        """Averages the steps since the last outer step, and leaves the run. Peers that finish at the same step have the same
        model.

        With `keep_state`, `state_dict` returns the state before that average, from which a longer run continues as if it had not
        ended. A program that loads the final model and then that state, and has no steps left, keeps that model.

        If the call comes before `total_steps`, the run can continue later. Pass `early_stop` to finish the run for good
        instead.

        If this peer has left the run, the call raises `Unfinished`. Within a `with` block, the end of the block raises it
        instead, so that the program can save first. Without such a block, `keep_state` leaves that exit to the program."""
        self._finish(keep_state, early_stop)
        if self._ends_program and not keep_state:
            end_if_left(self._calls, self.method._island)

    def _finish(self, keep_state: bool = False, early_stop: bool = False) -> None:
        self._same_batches.close()
        if not self.in_run:
            return
        try:
            self._loop.finish(early_stop, lambda: self._state.before_finish(keep_state))
        except BaseException:
            self.leave()
            raise
        self._state.after_finish()

    def leave(self) -> None:
        """Leaves the run at once, so that no peer waits for this one. Does nothing outside a run."""
        self._same_batches.close()
        self._loop.leave()

    def __enter__(self) -> Self:
        self.join()
        self._ends_program = False
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        if self._loop_autosave and isinstance(error, Exception) and self._loop_autosave.saver.team.size > 1:
            # Mark the state as inconsistent, so that no new snapshot is taken: the other processes will not save their shares.
            self._loop.report(Event.UPDATE)
        if kind is None:
            self.finish()
            end_if_left(self._calls, self.method._island)
            return
        with ignoring_dead_workers():
            self.leave()


def loop_of(peer: Participant, framework: Framework) -> tuple[Loop, Parts]:
    """Returns the loop of `peer` and the loop's components, for a framework's callback.

    It also applies `framework.unfreezes`, because a subclass of the callback can have created the participant without the
    argument `_framework`."""
    peer._ends_program = False
    if framework.unfreezes and not peer._framework.unfreezes and (model := peer._model.root) is not None:
        peer._framework = framework
        peer.method._calls.include(peer._additions(model))
    return peer._loop, peer._loop_parts
