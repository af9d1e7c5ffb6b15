"""Tests of exact checkpoints, and of start_at."""

from __future__ import annotations

import functools
import io
import pathlib
import struct
from typing import Any

import pccl.torch as methods
import pytest
import torch
from pccl import PCCLError
from stepping import AVERAGING, GOSSIPING, Peer, run
from world import all_at_once

AUTOMATIC = {
    f"{name}-auto": (AVERAGING[name][0], AVERAGING[name][1] | {"outer_optimizer": "auto"})
    for name in ("DiLoCo", "Async-pending", "CO2-sharded", "Streaming", "Sparse")
}
ALL = AVERAGING | AUTOMATIC | GOSSIPING | {"Local": (methods.Local, {})}
SAMPLE = pathlib.Path(__file__).parents[1] / "samples/exact-2.checkpoint"
END = 21
Saved = dict[str, Any]


def stored(peer: Peer) -> Saved:
    file = io.BytesIO()
    torch.save({"trainer": peer.trainer.state_dict(exact=True), "seen": peer.model.get_buffer("seen")}, file)
    saved: Saved = torch.load(io.BytesIO(file.getvalue()), weights_only=True)
    return saved


def complete(peer: Peer, saved: Saved | None = None) -> tuple[bytes, float]:
    if saved is not None:
        peer.trainer.load_state_dict(saved["trainer"])
        peer.model.get_buffer("seen").copy_(saved["seen"])
    with peer.trainer:
        peer.train_to(END)
        peer.trainer.finish(last_round=True, timeout=30)
    return peer.bits(), float(peer.model.get_buffer("seen"))


def saving(peer: Peer) -> tuple[dict[int, Saved], bytes]:
    """The states at the end of a round, within one and at the last step, and the final bits."""
    states = {}
    with peer.trainer:
        for step in (12, 15, END):
            peer.train_to(step)
            states[step] = stored(peer)
        peer.trainer.finish(last_round=True, timeout=30)
    return states, peer.bits()


@pytest.mark.parametrize(("name", "count"), [*((name, 2) for name in ALL), ("Eager", 3)])
def test_resumed_run_has_the_bits_of_the_unbroken_run(master: str, name: str, count: int) -> None:
    unbroken = run(master, ALL[name], complete, count)
    states, bits = zip(*run(master, ALL[name], saving, count), strict=True)
    assert list(bits) == [whole for whole, _ in unbroken], "saving has changed the run"

    def resume(step: int, peer: Peer) -> tuple[bytes, float]:
        return complete(peer, states[peer.number][step])

    for step in states[0] if name in ("Async-resync", "Streaming", "Streaming-auto", "PushSum") else [15]:
        assert run(master, ALL[name], functools.partial(resume, step), count) == unbroken, step


@pytest.mark.parametrize("name", ["Eager", "CO2-sharded", "Streaming", "PushSum"])
def test_single_peer_resumes_with_its_bits(master: str, name: str) -> None:
    [(states, bits)] = run(master, ALL[name], saving, count=1)
    for state in states.values():
        assert complete(Peer(master, ALL[name]), state)[0] == bits


@pytest.mark.parametrize("name", ["Async", "Async-pending", "Eager", "Streaming", "CO2-sharded", "PushSum", *AUTOMATIC])
def test_peer_without_a_state_joins_the_resumed_run(master: str, name: str) -> None:
    [(states, _)] = run(master, ALL[name], saving, count=1)

    def live(peer: Peer) -> bytes:
        if peer.number == 0:
            peer.trainer.load_state_dict(states[15]["trainer"])
        with peer.trainer:
            assert peer.trainer.status.inner_steps == 15
            for step in range(16, END):
                peer.train_to(step)
                assert not peer.trainer.status.diverged
            peer.trainer.finish(last_round=True, timeout=30)
        return peer.bits()

    assert len(set(run(master, ALL[name], live))) == 1


def test_copies_of_one_state_count_its_momentum_once(master: str) -> None:
    [(states, bits)] = run(master, ALL["sharded"], saving, count=1)

    def live(peer: Peer) -> bytes:
        peer.number = 0
        return complete(peer, states[15])[0]

    assert run(master, ALL["sharded"], live) == [bits, bits]


@pytest.mark.parametrize("how", ["exact state", "start_at"])
@pytest.mark.parametrize("name", ["DiLoCo", "Eager", "Gossip"])
def test_run_with_members_has_precedence(master: str, name: str, how: str) -> None:
    member, newcomer = Peer(master, ALL[name]), Peer(master, ALL[name], 1)
    member.trainer.join()
    member.train_to(3)
    newcomer.trainer.start_at(1) if how == "start_at" else newcomer.trainer.load_state_dict(member.trainer.state_dict(exact=True))

    def admit() -> None:
        while member.trainer.status.world_size < 2:
            member.train_to(member.trainer.status.inner_steps + 1)

    all_at_once(admit, lambda: newcomer.trainer.join(timeout=30))
    assert (
        newcomer.trainer.status.state_received and newcomer.trainer.status.inner_steps == member.trainer.status.inner_steps >= 6
    )
    assert newcomer.bits() == member.bits()


@pytest.mark.parametrize("name", ["Eager", "PushSum", "Local"])
def test_state_after_finish_has_no_open_round(master: str, name: str) -> None:
    first, second = Peer(master, ALL[name]), Peer(master, ALL[name])
    bits, _ = complete(first)
    assert complete(second, stored(first))[0] == bits
    assert second.trainer.status.outer_steps == first.trainer.status.outer_steps


@pytest.mark.parametrize("name", ["DiLoCo", "Local"])
def test_state_after_close_has_the_open_round(master: str, name: str) -> None:
    bits, _ = complete(Peer(master, ALL[name]))
    stopped = Peer(master, ALL[name])
    with stopped.trainer:
        stopped.train_to(9)
    assert complete(Peer(master, ALL[name]), stored(stopped))[0] == bits


def test_other_method_takes_outer_state_and_parameters(master: str) -> None:
    first, second = Peer(master, ALL["Streaming"]), Peer(master, ALL["DiLoCo"])
    with first.trainer:
        first.train_to(9)
        second.trainer.load_state_dict(first.trainer.state_dict(exact=True))
    with second.trainer:
        assert second.bits() == first.bits() and second.trainer.status.inner_steps == 9
        assert all(map(torch.equal, second.trainer.outer_parameters().values(), first.trainer.outer_parameters().values()))


def test_sample_of_version_2_resumes(master: str, tmp_path: pathlib.Path) -> None:
    """The sample is that of a single peer of the case "Eager" after step 15."""
    case = ALL["Eager"][0], ALL["Eager"][1] | {"outer_optimizer": "sgd"}
    whole, resumed = Peer(master, case), Peer(master, case)
    resumed.trainer.load(SAMPLE)
    resumed.trainer.save(tmp_path / "again", exact=True)
    assert (tmp_path / "again").read_bytes() == SAMPLE.read_bytes()
    complete(whole), complete(resumed)
    assert torch.allclose(resumed.flat(), whole.flat(), atol=1e-4)  # the sine can differ between processors
    whole.trainer.save(tmp_path / "ordinary")
    assert [path.read_bytes()[8:12] for path in (tmp_path / "ordinary", SAMPLE)] == [struct.pack("<I", 1), struct.pack("<I", 2)]


def test_damaged_state_is_refused_and_changes_nothing(master: str, tmp_path: pathlib.Path) -> None:
    whole, peer, path = SAMPLE.read_bytes(), Peer(master, ALL["Eager"]), tmp_path / "state"
    before = peer.bits()
    name = whole.index(b"average")
    lengths = (name - 16, name - 8, name + len(b"average"))  # the number of parts, and the name and the content of the first
    damaged = [
        whole[:at] + struct.pack("<Q", length) + whole[at + 8 :] for at in lengths for length in (0, 65, 1 << 40, (1 << 64) - 1)
    ]
    for content in [*damaged, *(whole[:end] for end in range(12, len(whole), 211)), whole + b"\0"]:
        path.write_bytes(content)
        with pytest.raises(PCCLError, match="the file is damaged"):
            peer.trainer.load(path)
    assert peer.bits() == before and peer.trainer.status.inner_steps == 0


@pytest.mark.parametrize("name", ["DiLoCo", "Streaming", "Local"])
def test_founded_run_begins_at_the_given_step(master: str, name: str) -> None:
    def live(peer: Peer) -> tuple[int, int]:
        if peer.number == 0 or name == "Local":
            peer.trainer.start_at(40)
        with peer.trainer:
            with pytest.raises(PCCLError, match="joined already"):
                peer.trainer.start_at(0)
            status = peer.trainer.finish(last_round=True, timeout=30)
        return status.inner_steps, status.outer_steps

    assert run(master, ALL[name], live) == [(40, 0), (40, 0)]
