"""No sequence of calls on masters, communicators, trainers and handles crashes the process or hangs it."""

from __future__ import annotations

import contextlib
import gc
import pathlib
import signal
import tempfile
import threading
from collections.abc import Callable
from typing import Any

import pccl
import pccl.torch as methods
import pytest
import torch
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule, run_state_machine_as_test
from pccl import Communicator, PCCLError
from world import admit, all_at_once, until

WAIT_S = 0.05
METHODS: list[tuple[Any, dict[str, Any]]] = [
    (methods.DiLoCo, {}),
    (methods.DiLoCo, {"quorum": 1}),
    (methods.EagerDiLoCo, {}),
    (methods.StreamingDiLoCo, {}),
    (methods.PushSum, {}),
]
PICK = st.integers(0, 5)


def attempt(call: Callable[[], object]) -> None:
    """A call works, or raises an error that is no internal one."""
    try:
        call()
    except PCCLError as error:
        assert error.message and error.result != pccl.Result.INTERNAL_ERROR, error
    except RuntimeError as error:
        assert "has left its run" in str(error)


def block(trainer: methods.Trainer) -> None:
    trainer.join(timeout=WAIT_S)
    try:
        for _ in range(3):
            trainer.step(timeout=WAIT_S)
        trainer.finish(last_round=True, timeout=WAIT_S)
    finally:
        trainer.__exit__(None, None, None)


def reload(trainer: methods.Trainer) -> None:
    trainer.load_state_dict(trainer.state_dict())


TRAINER_CALLS: dict[str, Callable[[methods.Trainer], object]] = {
    "join": lambda trainer: trainer.join(timeout=WAIT_S),
    "steps": lambda trainer: [trainer.step(timeout=WAIT_S) for _ in range(3)],
    "finish": lambda trainer: trainer.finish(timeout=WAIT_S),
    "last round": lambda trainer: trainer.finish(last_round=True, timeout=WAIT_S),
    "block": block,
    "close": lambda trainer: trainer.close(),
    "exit": lambda trainer: trainer.__exit__(None, None, None),
    "start_at": lambda trainer: trainer.start_at(3),
    "load": reload,
}
COMMUNICATOR_CALLS: dict[str, Callable[[Communicator], object]] = {
    "connect": lambda communicator: communicator.connect(1, timeout=WAIT_S),
    "disconnect": lambda communicator: communicator.disconnect(),
    "abort": lambda communicator: communicator.abort(),
    "close": lambda communicator: communicator.close(),
    "barrier": lambda communicator: communicator.barrier(timeout=WAIT_S),
    "share": lambda communicator: communicator.sync_shared_state(
        pccl.SharedState([pccl.TensorInfo.from_torch(torch.ones(3), "ones")]), timeout=WAIT_S
    ),
}


class LifeCycles(RuleBasedStateMachine):
    """Each communicator has a master of its own, so that no call waits for a peer that no thread runs."""

    def __init__(self) -> None:
        super().__init__()
        self.masters: list[pccl.MasterNode] = []
        self.communicators: list[Communicator] = []
        self.trainers: list[methods.Trainer] = []
        self.handles: list[Any] = []
        self.folder = tempfile.TemporaryDirectory()

    def new_master(self) -> str:
        self.masters.append(pccl.MasterNode("127.0.0.1:0", daemon=True))
        self.masters[-1].run()
        return f"127.0.0.1:{self.masters[-1].port}"

    @initialize(method=st.sampled_from(METHODS))
    def begin(self, method: tuple[Any, dict[str, Any]]) -> None:
        self.make_communicator()
        self.make_trainer(0, method, True, False)

    @rule()
    def make_communicator(self) -> None:
        self.communicators.append(Communicator(self.new_master()))

    @precondition(lambda self: not self.handles)
    @rule()
    def make_handles(self) -> None:
        master = self.new_master()
        first, second = Communicator(master), Communicator(master)
        first.connect()
        admit([first], second)
        values = torch.ones(8)
        self.handles += [first.all_reduce_async(values, values, op=pccl.ReduceOp.SUM), first.post(second.peer_id(), b"word")]
        self.handles += [first, second]

    @precondition(lambda self: self.handles)
    @rule(pick=PICK)
    def end_handle(self, pick: int) -> None:
        handle = self.handles[pick % len(self.handles)]
        attempt(handle.close if isinstance(handle, Communicator) else lambda: handle.wait(WAIT_S))

    @precondition(lambda self: self.communicators)
    @rule(pick=PICK, method=st.sampled_from(METHODS), leave=st.booleans(), mapped=st.booleans())
    def make_trainer(self, pick: int, method: tuple[Any, dict[str, Any]], leave: bool, mapped: bool) -> None:
        communicator = self.communicators[pick % len(self.communicators)]
        file = pathlib.Path(self.folder.name) / "state" if mapped else None
        options = {"sync_every": 2, "rejoin_s": 0, "leave": leave, "state_file": file, **method[1]}
        attempt(lambda: self.trainers.append(method[0](torch.nn.Linear(1 + 500 * pick, 2), communicator=communicator, **options)))

    @precondition(lambda self: self.trainers)
    @rule(pick=PICK, calls=st.lists(st.sampled_from(sorted(TRAINER_CALLS)), min_size=1, max_size=4))
    def call_trainer(self, pick: int, calls: list[str]) -> None:
        trainer = self.trainers[pick % len(self.trainers)]
        for call in calls:
            attempt(lambda call=call: TRAINER_CALLS[call](trainer))  # type: ignore[misc]
        self.read_trainer(pick)

    @precondition(lambda self: self.trainers)
    @rule(pick=PICK)
    def read_trainer(self, pick: int) -> None:
        """These work in every state."""
        trainer = self.trainers[pick % len(self.trainers)]
        assert trainer.status.inner_steps >= 0 and type(trainer).__name__ in repr(trainer)
        assert all(tensor.isfinite().all() for tensor in trainer.outer_parameters().values())
        assert trainer.state_dict(exact=True)["pccl"].numel() > 0

    @precondition(lambda self: self.communicators)
    @rule(pick=PICK, call=st.sampled_from(sorted(COMMUNICATOR_CALLS)))
    def call_communicator(self, pick: int, call: str) -> None:
        attempt(lambda: COMMUNICATOR_CALLS[call](self.communicators[pick % len(self.communicators)]))

    @precondition(lambda self: self.trainers)
    @rule(pick=PICK, call=st.sampled_from(["block", "steps"]), other=st.sampled_from(["steps", "close", "communicator"]))
    def call_from_two_threads(self, pick: int, call: str, other: str) -> None:
        trainer = self.trainers[pick % len(self.trainers)]
        assert trainer.communicator is not None
        second = trainer.communicator.close if other == "communicator" else lambda: TRAINER_CALLS[other](trainer)
        all_at_once(lambda: attempt(lambda: TRAINER_CALLS[call](trainer)), lambda: attempt(second))

    @precondition(lambda self: self.masters)
    @rule(pick=PICK)
    def close_master_during_a_call(self, pick: int) -> None:
        master = self.masters[pick % len(self.masters)]
        all_at_once(lambda: attempt(master.status), master.close)

    @rule(kind=st.sampled_from(["masters", "communicators", "trainers", "handles"]), pick=PICK)
    def drop(self, kind: str, pick: int) -> None:
        if things := getattr(self, kind):
            del things[pick % len(things)]
        gc.collect(0)

    def teardown(self) -> None:
        self.masters, self.communicators, self.trainers, self.handles = [], [], [], []
        self.folder.cleanup()


def test_calls_in_any_order_work_or_raise() -> None:
    limits = settings(
        max_examples=15,
        stateful_step_count=20,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    run_state_machine_as_test(seed(1)(LifeCycles), settings=limits)  # type: ignore[no-untyped-call]


def test_block_trains_again_with_the_same_communicator(master: str) -> None:
    def live() -> list[int]:
        model, communicator, worlds = torch.nn.Linear(2, 1), Communicator(master), []
        for _ in range(2):
            with methods.DiLoCo(model, communicator=communicator, sync_every=2, min_peers=2) as diloco:
                for _ in range(4):
                    diloco.step(timeout=30)
                diloco.finish()
            assert diloco.status.outer_steps == 2 and torch.equal(diloco.outer_parameters()["weight"], model.weight)
            worlds.append(diloco.status.contributors)
            both_have_left.wait(30)
        communicator.close()
        with pytest.raises(PCCLError, match="communicator is closed"):
            methods.DiLoCo(model, communicator=communicator)
        return worlds

    both_have_left = threading.Barrier(2)
    assert all_at_once(live, live) == [[2, 2], [2, 2]]


@pytest.mark.parametrize("action", ["close", "step", "exact state"])
def test_signal_handler_can_act_during_a_call_of_the_trainer(master: str, action: str) -> None:
    communicator = Communicator(master)
    trainer = methods.DiLoCo(torch.nn.Linear(2, 1), communicator=communicator, min_peers=2)
    actions: dict[str, Callable[[], object]] = {
        "close": communicator.close,
        "step": trainer.step,
        "exact state": lambda: trainer.state_dict(exact=True),
    }

    def send() -> None:
        until(lambda: "world size" in repr(communicator))
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    with contextlib.ExitStack() as stack:
        stack.callback(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, lambda *_: actions[action]()))
        sender = threading.Thread(target=send)
        sender.start()
        stack.callback(sender.join)
        with pytest.raises(PCCLError, match="Interrupt|abort" if action == "close" else "in another call"):
            trainer.join(timeout=30)
    assert communicator.closed == (action == "close") and trainer.status.outer_steps == 0


def test_state_file_of_an_earlier_trainer_keeps_its_content(master: str, tmp_path: pathlib.Path) -> None:
    large = torch.nn.Linear(300, 300)
    first = methods.DiLoCo(large, communicator=Communicator(master), state_file=tmp_path / "state")
    methods.DiLoCo(torch.nn.Linear(1, 1), communicator=Communicator(master), state_file=tmp_path / "state")
    assert torch.equal(first.outer_parameters()["weight"], large.weight)


def test_arguments_make_an_equal_communicator() -> None:
    with pccl.MasterNode("127.0.0.1:0") as node:
        first = Communicator(node.join_string, 3, lanes=2, name="first")
        second = Communicator(**first._arguments)
        assert second._arguments == first._arguments and (second._arguments["address"], second.peer_group) == (
            node.join_string,
            3,
        )
        assert node.join_string.rpartition("/")[2] not in repr(second)
