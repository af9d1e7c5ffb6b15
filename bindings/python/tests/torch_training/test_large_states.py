"""States of more than 4 MiB: lean rounds have the bits of plain calls, checkpoints are exact, and newcomers catch up."""

import contextlib
import threading
import time

import pccl
import pytest
from pccl import Attribute, Communicator, DataType, QuantizationAlgorithm, QuantizationOptions, SharedState, TensorInfo
from world import all_at_once, until, world

torch = pytest.importorskip("torch")
import pccl.torch  # noqa: E402

SIZES = (700_001, 3, 500_003)
INT8 = QuantizationOptions(DataType.INT8, QuantizationAlgorithm.BLOCK_SCALE)
UINT8 = QuantizationOptions(DataType.UINT8, QuantizationAlgorithm.MIN_MAX)


def noise(seed):
    return torch.randn(sum(SIZES), generator=torch.Generator().manual_seed(seed))


def model_of(dtype=torch.float32, seed=0):
    return torch.nn.ParameterList([part.to(dtype).clone() for part in noise(seed).split(SIZES)])


def flat(model):
    return torch.cat([p.data for p in model])


def move(model, seed):
    for p, part in zip(model, noise(seed).split(SIZES), strict=True):
        p.data += (part * 0.01).to(p.dtype)


def by_hand(communicator, rank, dtype, quantization, error_feedback=False, algorithm="auto"):
    """Three rounds of DiLoCo with whole buffers."""
    model = model_of(dtype)
    outer, momentum = flat(model).float(), torch.zeros(sum(SIZES))
    for step in range(3):
        move(model, 10 * step + rank + 1)
        own, average = outer.to(dtype).float() - flat(model).float(), torch.empty_like(outer)
        communicator.all_reduce(
            own, average, op="AVG", quantization_options=quantization, error_feedback=error_feedback, algorithm=algorithm
        )
        momentum = momentum * 0.9 + average
        outer = outer - (average + momentum * 0.9) * 0.7
        for p, part in zip(model, outer.split(SIZES), strict=True):
            p.data.copy_(part)
    return flat(model)


def by_trainer(communicator, rank, dtype, **wire):
    model = model_of(dtype)
    with pccl.torch.DiLoCo(model, communicator=communicator, sync_every=1, outer_lr=0.7, **wire) as trainer:
        for step in range(3):
            move(model, 10 * step + rank + 1)
            assert not trainer.step().diverged
    return flat(model)


@pytest.mark.parametrize(
    ("peers", "dtype", "wire"),
    [
        (3, torch.float32, {"quantization": None}),
        (3, torch.bfloat16, {"quantization": None, "algorithm": "one_hop"}),
        (2, torch.float16, {"quantization": INT8}),
        (2, torch.float32, {"quantization": INT8, "error_feedback": True}),
        (3, torch.float32, {"quantization": INT8, "error_feedback": True}),
        (3, torch.bfloat16, {"quantization": UINT8, "error_feedback": True, "algorithm": "ring"}),
        (3, torch.float32, {"quantization": None, "algorithm": "hierarchical"}),
        (3, torch.float32, {"quantization": INT8, "error_feedback": True, "algorithm": "hierarchical"}),
    ],
)
def test_lean_rounds_have_the_bits_of_plain_all_reduces(master, monkeypatch, peers, dtype, wire):
    if wire.get("algorithm") == "hierarchical":
        sites = iter("aab")
        monkeypatch.setattr("world.Communicator", lambda address: Communicator(address, site=next(sites)))
    with world(master, peers) as members:
        expected = all_at_once(*[lambda c=c, i=i: by_hand(c, i, dtype, **wire) for i, c in enumerate(members)])
        got = all_at_once(*[lambda c=c, i=i: by_trainer(c, i, dtype, **wire) for i, c in enumerate(members)])
    assert all(torch.equal(result, expected[0]) for result in got)


def test_sparse_rounds_have_the_bits_of_plain_sparse_all_reduces(master):
    def plain(communicator, rank):
        model, residual, average = model_of(), torch.zeros(sum(SIZES)), torch.empty(sum(SIZES))
        outer = flat(model)
        for step in range(3):
            move(model, 10 * step + rank + 1)
            residual = residual * 0.95 + (outer - flat(model))
            communicator.sparse_all_reduce(residual, average, keep=64, values="two_bits", merge="sum", residual=residual)
            outer = outer - average / 2
            for p, part in zip(model, outer.split(SIZES), strict=True):
                p.data.copy_(part)
        return outer

    def trained(communicator, rank):
        model = model_of()
        with pccl.torch.SparseLoCo(model, communicator=communicator, sync_every=1, outer_optimizer="sgd") as trainer:
            for step in range(3):
                move(model, 10 * step + rank + 1)
                trainer.step()
        return flat(model)

    with world(master, 2) as members:
        expected = all_at_once(*[lambda c=c, i=i: plain(c, i) for i, c in enumerate(members)])
        got = all_at_once(*[lambda c=c, i=i: trained(c, i) for i, c in enumerate(members)])
    assert torch.equal(got[0], expected[0]) and torch.equal(got[1], expected[0])


@pytest.mark.parametrize("quantization", [None, INT8])
def test_contribution_that_is_not_finite_is_left_out(master, quantization):
    def train(communicator, rank):
        model = model_of()
        with pccl.torch.DiLoCo(
            model, communicator=communicator, sync_every=1, outer_lr=0.7, quantization=quantization
        ) as trainer:
            move(model, 1)
            if rank == 1:
                model[2].data[-1] = float("inf")
            return trainer.step(), flat(model)

    with world(master, 2) as members:
        (first, kept), (second, same) = all_at_once(*[lambda c=c, i=i: train(c, i) for i, c in enumerate(members)])
    assert (first.left_out, second.left_out, first.non_finite_rounds, first.outer_steps) == (False, True, 1, 1)
    assert torch.equal(kept, same)
    assert torch.allclose(kept, noise(0) + noise(1) * 0.01 * 0.7 * 1.9, atol=1e-3)


@pytest.mark.parametrize("method", ["DiLoCo", "EagerDiLoCo", "StreamingDiLoCo"])
def test_exact_checkpoint_continues_with_the_same_bits(master, tmp_path, method):
    def train(communicator, rank, resumes):
        model, path = model_of(seed=5 if resumes else 0), tmp_path / str(rank)
        trainer = getattr(pccl.torch, method)(
            model, communicator=communicator, sync_every=2, quantization=INT8, error_feedback=True
        )
        if resumes:
            trainer.load(path)
        with trainer:
            for step in range(trainer.status.inner_steps, 8):
                move(model, 10 * step + rank + 1)
                if trainer.step().inner_steps == 5 and not resumes:
                    trainer.save(path, exact=True)
            trainer.finish()
        return flat(model)

    ends = []
    for resumes in (False, True):
        with world(master, 2) as members:
            ends += all_at_once(*[lambda c=c, i=i, r=resumes: train(c, i, r) for i, c in enumerate(members)])
    assert all(torch.equal(end, ends[0]) for end in ends)


def test_overwritten_exact_checkpoint_is_refused(master, tmp_path):
    trainer = pccl.torch.DiLoCo(model_of(), communicator=Communicator(master))
    trainer.save(tmp_path / "state", exact=True)
    trainer.load(tmp_path / "state")
    (tmp_path / "state").write_bytes(b"other")
    with pytest.raises(pccl.PCCLError, match="overwritten"), contextlib.closing(trainer):
        trainer.join()


@pytest.mark.parametrize(("method", "wire"), [("DiLoCo", {"quantization": INT8}), ("AsyncDiLoCo", {}), ("SparseLoCo", {})])
def test_newcomer_catches_up_and_no_state_is_sent_at_its_admission(master, method, wire):
    """The members make each outer step when the test lets them, so the speed of the machine does not matter."""
    models = [model_of(seed=seed) for seed in (0, 0, 9)]
    for seed, model in zip((7, 7, 8), models, strict=True):
        model.frozen = torch.nn.Parameter(noise(seed), requires_grad=False)
    trainers = [
        getattr(pccl.torch, method)(m, communicator=Communicator(master), sync_every=1, min_peers=2, **wire) for m in models
    ]

    def step(rank):
        move(models[rank], 10 * trainers[rank].status.inner_steps + rank)
        return trainers[rank].step()

    def step_all(count):
        return all_at_once(*[lambda rank=rank: step(rank) for rank in range(count)])

    def is_ready():
        return any("admit it" in peer["waits"] for peer in pccl.read_status(master)["newcomers"])

    with contextlib.ExitStack() as stack:
        for trainer in trainers:
            stack.callback(trainer.close)
        all_at_once(trainers[0].join, trainers[1].join)
        step_all(2)
        before, other = step_all(2)
        joining = threading.Thread(target=trainers[2].join)
        joining.start()
        until(is_ready)
        while (status := step_all(2)[0]).world_size == 2:
            time.sleep(0.5)
        joining.join()
        per_round = before.tx_bytes / (1 if method == "AsyncDiLoCo" else 2)
        sent = status.tx_bytes - before.tx_bytes + trainers[1].status.tx_bytes - other.tx_bytes
        fetched = (4 if method == "AsyncDiLoCo" else 8) * sum(SIZES) + models[0].frozen.nbytes  # the counters include it, once
        assert sent - fetched < 2 * 2.5 * per_round * (status.inner_steps - before.inner_steps)
        assert trainers[2].status.rx_bytes > 8 * sum(SIZES)
        assert not any(status.diverged for _ in range(2) for status in step_all(3))
        ends = all_at_once(*[trainer.finish for trainer in trainers])
    assert ends[0].contributors == 3 and len({end.digest for end in ends}) == 1
    assert torch.equal(models[2].frozen, noise(7))


def state_of(tensor):
    return SharedState([TensorInfo.from_torch(tensor, "weights")])


def test_own_loop_receives_only_what_has_changed(master):
    theirs, mine = torch.randn(3 << 20), torch.zeros(3 << 20)
    with world(master, 1) as (member,), Communicator(master) as newcomer:
        offered, fetched = state_of(theirs), state_of(mine)
        member.sync_shared_state(offered)
        member.offer_shared_state(offered)

        def join():
            newcomer.connect(fetch=fetched)
            return newcomer.sync_shared_state(fetched)

        def admit():
            until(member.are_peers_pending)
            assert torch.equal(mine, theirs)
            theirs[5] += 1
            offered.revision += 1
            member.update_topology()
            return member.sync_shared_state(offered)

        received, _ = all_at_once(join, admit)
    assert received.rx_bytes == 1 << 20 and torch.equal(mine, theirs)


@pytest.mark.parametrize("offered", [None, 1000])
def test_nothing_is_fetched_without_a_matching_offer(master, offered):
    mine = torch.zeros(2000)
    with world(master, 1) as (member,), Communicator(master) as newcomer:
        member.offer_shared_state(offered and state_of(torch.ones(offered)))
        all_at_once(
            lambda: newcomer.connect(fetch=state_of(mine)), lambda: until(member.are_peers_pending) and member.update_topology()
        )
        assert newcomer.get_attribute(Attribute.GLOBAL_WORLD_SIZE) == 2 and not mine.any()
