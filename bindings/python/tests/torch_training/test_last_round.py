"""Tests of finish(last_round=True)."""

from __future__ import annotations

import threading
from typing import Any

import pccl
import pccl.torch as methods
import pytest
import torch
from stepping import AVERAGING, GOSSIPING, Case, Peer, run
from training import EXACT
from world import all_at_once, until

ALL = AVERAGING | GOSSIPING


def ending_at(step: int, last_round: bool = True) -> Any:
    def live(peer: Peer) -> tuple[bytes, methods.TrainerStatus]:
        with peer.trainer:
            peer.train_to(step)
            status = peer.trainer.finish(last_round=last_round, timeout=30)
        return peer.bits(), status

    return live


@pytest.mark.parametrize("name", ALL)
def test_peers_end_with_the_same_bits_after_one_more_round(master: str, name: str) -> None:
    (one, status), (other, other_status) = run(master, ALL[name], ending_at(9))
    assert one == other and status.digest == other_status.digest
    assert status.inner_steps == 9 and status.outer_step
    assert status.outer_steps == (7 if name == "Streaming" else 2)


@pytest.mark.parametrize("steps", [2, 3], ids=["at a fragment's step", "between"])
@pytest.mark.parametrize(
    "case", [ALL["DiLoCo"], ALL["weighted"], (methods.StreamingDiLoCo, {"fragments": 3, "overlap_steps": 0, "mixing": 0.0})]
)
def test_last_round_gives_the_mean_of_all_steps(master: str, case: Case, steps: int) -> None:
    def live(peer: Peer) -> torch.Tensor:
        start = peer.flat()
        with peer.trainer:
            for _ in range(steps):
                for parameter in peer.model:
                    parameter.data.add_(1 + 2 * peer.number)
                peer.trainer.step()
            peer.trainer.finish(last_round=True)
        return peer.flat() - start

    for moved in run(master, case, live, **EXACT):
        assert torch.allclose(moved, torch.tensor(2.0 * steps))


@pytest.mark.parametrize("name", GOSSIPING)
def test_gossip_ends_with_the_mean_of_the_models(master: str, name: str) -> None:
    def live(peer: Peer) -> tuple[torch.Tensor, torch.Tensor]:
        with peer.trainer:
            peer.train_to(4)
            own = peer.flat()
            assert peer.trainer.finish(last_round=True, timeout=30).contributors == 3
        return own, peer.flat()

    own, final = zip(*run(master, GOSSIPING[name], live, count=3), strict=True)
    assert torch.allclose(final[0], torch.stack(own).mean(0), atol=1e-6)
    assert torch.equal(final[0], final[1]) and torch.equal(final[0], final[2])


@pytest.mark.parametrize("name", ["DiLoCo", "Eager"])
def test_steps_are_discarded_only_on_request(master: str, name: str) -> None:
    ends = (ending_at(12), ending_at(14, last_round=False), ending_at(14))
    whole_rounds, discarded, kept = (run(master, ALL[name], end)[0][0] for end in ends)
    assert whole_rounds == discarded != kept


@pytest.mark.parametrize("step", [0, 12])
@pytest.mark.parametrize("name", ["DiLoCo", "Eager"])
def test_no_round_is_added_without_steps(master: str, name: str, step: int) -> None:
    (bits, status), _ = run(master, ALL[name], ending_at(step))
    assert (bits, status.outer_steps) == (run(master, ALL[name], ending_at(step, last_round=False))[0][0], step // 6)


def test_rounds_of_changing_length_have_a_last_round(master: str) -> None:
    (one, status), (other, _) = run(master, ALL["DiLoCo"], ending_at(4), communication_share=0.5)
    assert one == other and (status.inner_steps, status.outer_steps) == (4, 1)


def test_peer_whose_time_is_over_meets_the_last_round(master: str) -> None:
    def live(peer: Peer) -> bytes:
        with peer.trainer:
            peer.train_to(4 if peer.number == 0 else 1)
            if peer.number == 1:
                peer.trainer.end_round()
            peer.trainer.finish(last_round=True, timeout=30)
        return peer.bits()

    assert len(set(run(master, ALL["weighted"], live, round_s=600))) == 1


@pytest.mark.parametrize("name", ["DiLoCo", "Async", "Streaming"])
def test_late_program_ends_with_the_model_of_the_others(master: str, name: str) -> None:
    finished = threading.Event()

    def live(peer: Peer) -> bytes:
        with peer.trainer:
            assert peer.number == 0 or finished.wait(30)
            peer.train_to(1 if peer.number == 0 else peer.trainer.status.inner_steps + 1)
            peer.trainer.finish(last_round=True, timeout=30)
        finished.set()
        return peer.bits()

    assert len(set(run(master, ALL[name], live, quorum=1, grace_s=0.01, share_buffers=False))) == 1


def start(master: str, case: Case, count: int) -> tuple[list[Peer], int]:
    """Members of a run that needs only one peer, at the same step."""
    peers = [Peer(master, case, number) for number in range(count)]
    peers[0].trainer.join()

    def live(peer: Peer) -> int:
        if peer.number != 0:
            peer.trainer.join(timeout=30)
        while peer.trainer.status.world_size < count:
            peer.train_to(peer.trainer.status.inner_steps + 1)
        return peer.trainer.status.inner_steps

    [step] = set(all_at_once(*[lambda peer=peer: live(peer) for peer in peers]))
    return peers, step


@pytest.mark.parametrize("continuing", [False, True], ids=["all finish", "one continues"])
@pytest.mark.parametrize("name", ["DiLoCo", "Eager", "Streaming", "Gossip", "PushSum"])
def test_finishing_disturbs_no_member_and_no_newcomer(name: str, continuing: bool) -> None:
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        master = f"127.0.0.1:{node.port}"
        peers, step = start(master, ALL[name], 3)
        newcomer, joined = Peer(master, ALL[name], 3), threading.Event()

        def arrive() -> None:
            with newcomer.trainer:
                joined.set()

        def live(peer: Peer) -> bytes:
            until(lambda: len(node.status()["members"]) + len(node.status()["newcomers"]) == 4 or joined.is_set())
            peer.train_to(step + 1)
            if continuing and peer.number == 2:
                while not joined.is_set() or peer.trainer.status.world_size > 1:
                    peer.train_to(peer.trainer.status.inner_steps + 1)
                    assert not peer.trainer.status.diverged
                peer.trainer.finish(timeout=30)
            else:
                assert peer.trainer.finish(last_round=True, timeout=30).inner_steps == step + 1
            return peer.bits()

        _, *bits = all_at_once(arrive, *[lambda peer=peer: live(peer) for peer in peers])
    assert bits[0] == bits[1] and (continuing or bits[0] == bits[2])
