"""Averages the buckets of DistributedDataParallel over the peers of a run.

The gradients travel in parcels, which are groups of parameters that are the same at every peer. The thread of the backward pass
hands over buckets. A second thread launches the all-reduce of a parcel when its buckets have arrived, while earlier parcels
travel. A third thread waits for the parcels in order, so that all peers repeat failed averages in the same order. The last two
threads queue their GPU work on the stream on which DDP has called the hook."""

from __future__ import annotations

import functools
import zlib
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import torch
import torch.distributed as dist

from .._base._streams import Streams
from ._parcels import Bucket, Packed, Place, parcels_of
from ._reduction import Reduction
from ._same_model import SameModel


class _Plan:
    """The division of one model's parameters into parcels, each of which is averaged by one all-reduce.

    A plan is made in the model's first step. DDP's buckets then begin with the last layers, which reveals the order in which the
    model defines its parameters."""

    def __init__(self, buckets: list[Bucket]) -> None:
        self.parameters = [parameter for bucket in reversed(buckets) for parameter in bucket.parameters]
        self.parcels = parcels_of(self.parameters)
        # The stride of a dimension of size 1 does not affect the order of elements.
        layouts = [[(n, n > 1 and step) for n, step in zip(one.shape, one.stride(), strict=True)] for one in self.parameters]
        self.identity = zlib.crc32(repr(layouts).encode())
        """A hash of the parameters' shapes and memory layouts, which must be equal at all peers."""


class _Step:
    """The state of one backward pass: the buckets that DDP has handed over, and the progress of their averages."""

    def __init__(self) -> None:
        self.buckets: list[Bucket] = []
        self.places: dict[int, Place] = {}
        """The location of each gradient in its bucket, by the id of its parameter."""
        self.streams = Streams()
        self.plan: _Plan | None = None
        """The plan whose parcels are launched. It is a guess until the last bucket has arrived."""
        self.launched = 0
        """The number of parcels whose all-reduce has been handed to the launching thread."""
        self.error: Exception | None = None


class BucketAverage:
    """The state of a DDP communication hook, which averages each bucket in the local process group and then over the peers."""

    def __init__(self, average: Reduction, same_model: SameModel, group: dist.ProcessGroup | None, first_tag: int) -> None:
        self._average = average
        self._same_model = same_model
        self._group = group
        self._first_tag = first_tag
        self._launcher = ThreadPoolExecutor(max_workers=1, thread_name_prefix="pccl-ddp-launch")
        self._finisher = ThreadPoolExecutor(max_workers=1, thread_name_prefix="pccl-ddp")
        self._plans: dict[frozenset[int], _Plan] = {}
        """The plan of each model, by the ids of its parameters. The last one was used most recently."""
        self._step = _Step()

    def add(self, given: Any) -> torch.futures.Future[torch.Tensor]:
        if given.index() == 0:
            self._begin_step()
        step = self._step
        bucket = Bucket(given)
        if (size := dist.get_world_size(self._group)) > 1:
            work: Any = dist.all_reduce(bucket.buffer.div_(size), group=self._group, async_op=True)
            bucket.reduced = work.get_future()
        step.streams.include(bucket.buffer)
        step.buckets.append(bucket)
        step.places.update(bucket.places)
        if given.is_last():
            self._confirm_plan(step)
        elif given.index() == 0:
            step.plan = next((plan for ids, plan in reversed(self._plans.items()) if ids.issuperset(step.places)), None)
        if step.plan:
            self._launch_complete_parcels(step, step.plan)
        if given.is_last():
            concluded = self._finisher.submit(self._conclude, step)
            # A further model in the same backward pass uses the same tags, so its parcels must wait.
            self._launcher.submit(concluded.exception)
            self._step = _Step()
        # DDP sees an exception only if a callback of the future has raised it, so the result passes through a callback.
        return bucket.result.then(lambda done: done.value())

    def _begin_step(self) -> None:
        """Fails a step whose last bucket has not come, in case DDP waits for it. It does not after a failed backward pass."""
        if self._step.buckets:
            self._step.error = RuntimeError(
                "ddp_hook cannot average this step: DDP began another one before its last bucket. Turn static_graph off, "
                "and give each model of one backward pass its own hook, with another first_tag"
            )
            self._finisher.submit(self._conclude, self._step)
        self._step = _Step()

    def _confirm_plan(self, step: _Step) -> None:
        """Gives a step that has all its buckets the plan with exactly their parameters."""
        ids = frozenset(step.places)
        plan = self._plans.pop(ids, None) or _Plan(step.buckets)
        self._plans[ids] = plan
        if plan is not step.plan and step.launched:
            # If the model was wrapped again with other parameters, parcels of its old plan can be in flight. They must end
            # before the new plan averages all gradients, which leaves those that are averaged already as they are.
            self._finisher.submit(lambda: None).result()
            step.launched = 0
        step.plan = plan

    def _launch_complete_parcels(self, step: _Step, plan: _Plan) -> None:
        while step.launched < len(plan.parcels) and all(id(one) in step.places for one in plan.parcels[step.launched]):
            if step.launched == 0:
                self._run(step, lambda: self._same_model.begin(plan.parameters, plan.identity))
            places = [step.places[id(one)] for one in plan.parcels[step.launched]]
            self._run(step, functools.partial(self._launch, places, self._first_tag + step.launched))
            step.launched += 1

    def _launch(self, places: list[Place], tag: int) -> Callable[[], None]:
        for bucket in {place.bucket for place in places if place.bucket.reduced is not None}:
            bucket.reduced.wait()
        packed = Packed(places)
        handle = self._average.launch(packed.tensor, tag)

        def finish() -> None:
            self._average.finish(handle, packed.tensor, tag)
            packed.unpack()

        return finish

    def _run(self, step: _Step, launch: Callable[[], Callable[[], None]]) -> None:
        """Calls `launch` in the launching thread, and then calls the function that it returns in the finishing thread.

        Every operation is awaited, even after an error."""

        def start() -> Callable[[], None]:
            step.streams.make_current()
            return launch()

        def finish(launched: Future[Callable[[], None]]) -> None:
            try:
                step.streams.make_current()
                launched.result()()
            except Exception as error:
                step.error = step.error or error

        self._finisher.submit(finish, self._launcher.submit(start))

    @staticmethod
    def _conclude(step: _Step) -> None:
        """Completes the futures of the step's buckets, with the averaged gradients or with the first error.

        A future records the current stream when it is completed. `_run` has already set this thread's streams for the step."""
        for bucket in step.buckets:
            if step.error is None:
                bucket.result.set_result(bucket.buffer)
            else:
                bucket.result.set_exception(step.error)  # type: ignore[arg-type]
