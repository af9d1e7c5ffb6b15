"""A peer whose machine goes away leaves before its deadline. The members see a departure, and none of its unfinished round."""

from __future__ import annotations

import contextlib
import os
import pathlib
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pccl
import pccl.torch as methods
import pytest
import torch
import torch.distributed as dist
from world import all_at_once, torch_processes, until

STEP_S = 0.005
LONG_ROUND = 100_000


def give_notice(file: pathlib.Path, within_s: float) -> None:
    """Does what pccl-run does."""
    new = file.with_suffix(".new")
    new.write_text(f"leave\nby {int((time.time() + within_s) * 1000)}\n")
    new.replace(file)


class Run:
    """A master, a spot peer with a leave file, and a peer that stays."""

    def __init__(self, node: pccl.MasterNode, file: pathlib.Path, patch: pytest.MonkeyPatch) -> None:
        self.node, self.file, self.patch = node, file, patch
        self.model = torch.nn.ParameterList([torch.zeros(3), torch.zeros(3)])
        self.other_model = torch.nn.ParameterList([torch.zeros(3), torch.zeros(3)])

    def spot(self, kind: Callable[..., Any] = methods.DiLoCo, **settings: Any) -> Any:
        with self.patch.context() as patch:
            patch.setenv("PCCL_LEAVE_FILE", str(self.file))
            return kind(self.model, communicator=pccl.Communicator(self.node.join_string), **settings)

    def both(self, kind: Callable[..., Any] = methods.DiLoCo, **settings: Any) -> tuple[Any, Any]:
        spot = self.spot(kind, min_peers=2, **settings)
        other = kind(self.other_model, communicator=pccl.Communicator(self.node.join_string), min_peers=2, **settings)
        all_at_once(spot.join, other.join)
        return spot, other

    def sees_a_departure(self) -> None:
        until(lambda: any(event["kind"] == "left" for event in self.node.events()))
        assert not any(event["kind"] == "lost" for event in self.node.events())


@pytest.fixture
def run(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        yield Run(node, tmp_path / "leave", monkeypatch)


def train_until_left(model: torch.nn.ParameterList, trainer: Any) -> Any:
    for _ in range(2000):
        model[0].data.add_(1.0)
        time.sleep(STEP_S)
        status = trainer.step() if isinstance(trainer, methods.Participant) else trainer.step(timeout=20)
        if status.left:
            return status
    raise AssertionError("the peer has not left")


@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        (methods.DiLoCo, {}),
        (methods.DiLoCo, {"quorum": 1, "weighted": True}),
        (methods.EagerDiLoCo, {}),
        (methods.StreamingDiLoCo, {"fragments": 2}),
        (methods.Participant, {}),
    ],
)
def test_peer_leaves_within_a_long_round(run: Run, kind: Any, settings: dict[str, Any]) -> None:
    spot, other = run.both(kind, sync_every=LONG_ROUND, **settings)
    give_notice(run.file, 30)
    status = train_until_left(run.model, spot)
    assert status.outer_steps == 0 and not run.model[0].any(), "it holds the outer parameters"
    run.sees_a_departure()
    assert not other.step().left
    other.leave() if kind is methods.Participant else other.close()


def test_timed_round_that_ends_in_time_is_averaged(run: Run) -> None:
    with pytest.raises(methods.Unfinished), run.spot(sync_every=LONG_ROUND, weighted=True, round_s=1.0) as spot:
        give_notice(run.file, 60)
        until(lambda: spot.communicator.leave_requested)
        assert train_until_left(run.model, spot).outer_steps == 1 and run.model[0].all()


def test_round_that_ends_in_time_is_averaged(run: Run) -> None:
    with pytest.raises(methods.Unfinished), run.spot(sync_every=40) as spot:
        give_notice(run.file, 60)
        until(lambda: spot.communicator.leave_requested)
        status = train_until_left(run.model, spot)
    assert status.outer_step and status.inner_steps == 40 and run.model[0].all()


@pytest.mark.parametrize("kind", [methods.DiLoCo, methods.EagerDiLoCo])
def test_peer_does_not_wait_for_a_slow_member(run: Run, kind: Any) -> None:
    """The other peer makes its steps only afterwards, and then waits for a second member."""
    spot, other = run.both(kind, sync_every=2)
    with ThreadPoolExecutor() as pool:
        leaving = pool.submit(train_until_left, run.model, spot)
        until(lambda: run.model[0][0] != 0)
        give_notice(run.file, 0.5)
        assert leaving.result(timeout=20).outer_steps == 0 and not run.model[0].any()
    run.sees_a_departure()
    with pytest.raises(pccl.PCCLTimeoutError):
        for _ in range(8):
            other.step(timeout=0.5)
    assert not run.other_model[0].any()


@pytest.mark.parametrize("kind", [methods.DiLoCo, methods.Gossip, methods.PushSum])
@pytest.mark.parametrize("call", ["step", "finish"])
def test_peer_leaves_while_its_program_makes_no_step(run: Run, kind: Any, call: str) -> None:
    with contextlib.suppress(methods.Unfinished), run.spot(kind, sync_every=LONG_ROUND) as spot:
        give_notice(run.file, 0.1)
        run.sees_a_departure()
        getattr(spot, call)()
        assert spot.status.left or call == "finish"


def test_newcomer_stops_waiting_for_its_admission(run: Run) -> None:
    with pccl.Communicator(run.node.join_string) as member:
        member.connect()
        spot = run.spot(sync_every=2)
        give_notice(run.file, 0.5)
        with pytest.raises(pccl.PCCLError, match="its machine goes away"):
            spot.join(timeout=20)


def island_process(master: str, folder: pathlib.Path, rank: int) -> None:
    """Only the first process has a leave file."""
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{folder}/meeting", rank=rank, world_size=2)
    for shape in ((1, 2), (2, 1)):
        file = folder / f"leave{shape[0]}"
        if rank == 0:
            os.environ["PCCL_LEAVE_FILE"] = str(file)
        mesh: Any = SimpleNamespace(ndim=2, mesh=torch.arange(2).reshape(shape))
        model = torch.nn.ParameterList([torch.zeros(3)])
        with (
            pytest.raises(methods.Unfinished),
            methods.Island(master, mesh=mesh) as island,
            methods.DiLoCo(model, island=island, sync_every=LONG_ROUND) as trainer,
        ):
            if rank == 0:
                give_notice(file, 30)
            status = train_until_left(model, trainer)
        steps: list[Any] = [None, None]
        dist.all_gather_object(steps, status.inner_steps)
        assert steps[0] == steps[1] and not model[0].any()
    dist.destroy_process_group()


def test_island_leaves_at_one_step(run: Run) -> None:
    context = torch_processes()
    processes = [context.Process(target=island_process, args=(run.node.join_string, run.file.parent, rank)) for rank in range(2)]
    for process in processes:
        process.start()
    for process in processes:
        process.join(60)
        process.kill()
    assert [process.exitcode for process in processes] == [0, 0]
    run.sees_a_departure()
