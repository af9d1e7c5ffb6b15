"""A frozen parameter costs nothing until the program trains it, and is averaged from then on."""

import threading

import pccl
import pccl.torch
import pytest
import torch
from world import all_at_once, until

PLAIN = {"outer_optimizer": "sgd", "outer_lr": 1.0, "sync_every": 2}
BODIES = {
    "plain": lambda: torch.zeros(100, 300),
    "copied": lambda: torch.zeros(300, 100).t(),
    "bfloat16": lambda: torch.zeros(100, 300, dtype=torch.bfloat16),
    "large": lambda: torch.zeros(1000, 1100),
}


def model_of(body="plain"):
    return torch.nn.ParameterDict({"body": torch.nn.Parameter(BODIES[body](), False), "head": torch.zeros(8)})


def descend(model, by):
    for one in model.parameters():
        one.data += by * one.requires_grad


@pytest.mark.parametrize("body", BODIES)
def test_parameter_is_averaged_from_its_first_round(master, body):
    def train(rank):
        model, seen = model_of(body), []
        with pccl.torch.DiLoCo(model, communicator=pccl.Communicator(master), min_peers=2, **PLAIN) as diloco:
            for step in range(8):
                if step == 4:
                    assert diloco.status.tx_bytes < 20_000 and len(diloco.state_dict(exact=True)["pccl"]) < 2000
                model["body"].requires_grad_(step >= 5)
                descend(model, 1 + 2 * rank)
                if diloco.step().outer_step:
                    seen.append((model["body"].unique().item(), model["head"][0].item()))
        return seen

    assert all_at_once(lambda: train(0), lambda: train(1)) == [[(0, 4), (0, 8), (2, 12), (6, 16)]] * 2


@pytest.mark.parametrize("elements", [1, 3])
def test_thaw_adds_fragments_to_a_tiny_model(master, elements):
    def train():
        model = model_of()
        model["head"] = torch.zeros(elements)
        with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, master=master, min_peers=2, total_steps=12) as peer:
            while not peer.done:
                model["body"].requires_grad_(peer.steps >= 4)
                descend(model, 1)
                peer.step()
                peer.synchronize()
        return torch.cat([model["head"].data, model["body"].data.flatten()])

    first, second = all_at_once(train, train)
    assert torch.equal(first, second) and first.min() > 4 and first.max() < 25


@pytest.mark.parametrize("body", ["copied", "large"])
@pytest.mark.parametrize(
    ("method", "settings"),
    [
        ("DiLoCo", {"quantization": pccl.QuantizationOptions(), "error_feedback": True}),
        ("AsyncDiLoCo", {"outer_optimizer": "auto"}),
        ("StreamingDiLoCo", {"quorum": 1, "grace_s": 30}),
        ("SparseLoCo", {}),
        ("Gossip", {}),
    ],
)
def test_newcomer_gets_what_has_thawed(master, body, method, settings):
    late, joined = threading.Event(), threading.Event()

    def train(rank):
        model = model_of(body)
        assert rank == 0 or late.wait(30)
        with pccl.torch.Participant(
            getattr(pccl.torch, method), model, master=master, total_steps=60, sync_every=4, **settings
        ) as peer:
            if rank == 1:
                joined.set()
                assert peer.steps >= 16 and model["body"].max() > 0
            while not peer.done:
                model["body"].requires_grad_(peer.steps >= 2)
                descend(model, 1 + rank)
                if rank == 0 and peer.steps == 16:
                    late.set()
                    until(lambda: pccl.read_status(master)["newcomers"])
                joined.wait(0.002 * max(0, peer.steps - 16) ** 2)
                assert not peer.step().diverged
        return model.state_dict()

    torch.testing.assert_close(*all_at_once(lambda: train(0), lambda: train(1)), rtol=0, atol=0)


@pytest.mark.parametrize("starts_frozen", [True, False])
@pytest.mark.parametrize("saved_at", [3, 5, 7])
def test_checkpoint_continues_before_and_after_the_thaw(master, saved_at, starts_frozen):
    def train(saved):
        model = model_of()
        model["body"].requires_grad_(bool(saved) and not starts_frozen and saved_at >= 4)
        peer = pccl.torch.Participant(pccl.torch.DiLoCo, model, master=master, total_steps=12, sync_every=2)
        if saved:
            model.load_state_dict(saved[0])
            peer.load_state_dict(saved[1])
        with peer:
            while not peer.done:
                model["body"].requires_grad_(peer.steps >= 4)
                descend(model, 1)
                if peer.step().inner_steps == saved_at:
                    saved = {name: one.clone() for name, one in model.state_dict().items()}, peer.state_dict()
        return model.state_dict(), saved

    unbroken, saved = train(None)
    torch.testing.assert_close(train(saved)[0], unbroken, rtol=0, atol=0)


def test_damaged_checkpoint_thaws_nothing(master, tmp_path):
    pccl.torch.Local(model_of().requires_grad_()).save(path := tmp_path / "saved")
    diloco, content = pccl.torch.DiLoCo(model_of(), communicator=pccl.Communicator(master)), path.read_bytes()
    for size in [*range(0, 140, 3), len(content) - 1]:
        path.write_bytes(content[:size])
        with pytest.raises(pccl.PCCLError, match="checkpoint"):
            diloco.load(path)
        assert list(diloco.outer_parameters()) == ["head"]


def test_round_without_a_newcomer_copies_no_frozen_tensor(master, monkeypatch):
    model, copied, copy = model_of("copied"), [], torch.Tensor.copy_
    with pccl.torch.DiLoCo(model, communicator=pccl.Communicator(master), sync_every=1) as diloco:
        monkeypatch.setattr(torch.Tensor, "copy_", lambda to, source: (copied.append(to.numel()), copy(to, source))[1])
        assert diloco.step().outer_step and diloco.state_dict(exact=True)
    assert model["body"].numel() not in copied


def thawing_run(master, method, by, *, begins=4, body="plain", each=lambda peer: None, load=None, **settings):
    model = model_of(body)
    peer = pccl.torch.Participant(
        getattr(pccl.torch, method), model, master=master, total_steps=18, **settings | {"sync_every": 4}
    )
    if load:
        peer.load_state_dict(load)
    with peer:
        while not peer.done:
            model["body"].requires_grad_(peer.steps >= begins)
            descend(model, by(peer.steps))
            peer.step()
            each(peer)
    return model["body"].unique().item(), model["head"][0].item()


@pytest.mark.filterwarnings("ignore:parameter 'body' is not finite")
@pytest.mark.parametrize(
    ("method", "peers", "fault"),
    [("DiLoCo", 3, 1e6), ("AsyncDiLoCo", 3, 1e6), ("DiLoCo", 1, torch.nan), ("PushSum", 2, torch.nan)],
)
def test_fault_before_the_thaw_stays_out_of_the_model(master, method, peers, fault):
    settings = {"min_peers": peers} | ({} if method == "PushSum" else {"outer_optimizer": "auto"})
    steps = [lambda step: fault if step == 5 else 1] + [lambda step: 1] * (peers - 1)
    for body, _ in all_at_once(*(lambda by=by: thawing_run(master, method, by, **settings) for by in steps)):
        assert 0 < body < 100


@pytest.mark.parametrize("body", ["plain", "copied"])
def test_exact_checkpoints_keep_each_peers_steps_before_the_thaw(master, body):
    saved = {}

    def train(by):
        def each(peer):
            if peer.steps == 6:
                saved[by] = peer.state_dict()

        return thawing_run(master, "DiLoCo", lambda _: by, body=body, each=each, load=saved.get(by), min_peers=2, **PLAIN)

    for _ in ("unbroken", "resumed"):
        assert all_at_once(lambda: train(1), lambda: train(3)) == [(28, 36)] * 2


def test_admission_before_the_thaw_keeps_the_members_steps(master):
    late = threading.Event()

    def each(peer):
        if peer.steps == 5:
            late.set()
            until(lambda: pccl.read_status(master)["newcomers"])
            threading.Event().wait(0.5)

    def train(by):
        assert by != 2 or late.wait(30)
        return thawing_run(master, "DiLoCo", lambda _: by, body="large", each=each, min_peers=2, **PLAIN)

    assert all_at_once(lambda: train(1), lambda: train(3), lambda: train(2))[:2] == [(28, 36)] * 2


@pytest.mark.parametrize("method", ["Gossip", "PushSum"])
def test_gossip_ends_with_one_model_if_one_peer_thaws_in_the_last_round(master, method):
    first, second = all_at_once(
        lambda: thawing_run(master, method, lambda _: 1, begins=16, body="large", min_peers=2),
        lambda: thawing_run(master, method, lambda _: 3, begins=99, body="large", min_peers=2),
    )
    assert first == second and first[0] > 0


def test_refused_newcomer_thaws_nothing(master):
    model, refused = model_of(), threading.Event()

    def join():
        with pytest.raises(pccl.PCCLError, match="sync_every|every 3"):
            try:
                pccl.torch.Participant(pccl.torch.DiLoCo, model_of().requires_grad_(), master=master, sync_every=3).join()
            finally:
                refused.set()

    def train():
        while not refused.wait(0.01):
            peer.step()

    optimizer = torch.optim.SGD(model.parameters())
    with pccl.torch.Participant(pccl.torch.DiLoCo, model, optimizer=optimizer, master=master, sync_every=2) as peer:
        all_at_once(join, train)
        assert len(peer.method.state_dict()["pccl"]) < 2000


def test_newcomer_gets_changed_frozen_values_in_a_run_from_2_2(master):
    with pccl.torch.Participant(pccl.torch.DiLoCo, model_of().requires_grad_(), master=master, **PLAIN) as earlier:
        earlier.step()
        saved = earlier.state_dict() | {"dormant": ["body"]}
    late, joined = threading.Event(), threading.Event()

    def train(rank):
        model = model_of()
        peer = pccl.torch.Participant(pccl.torch.DiLoCo, model, master=master, total_steps=60, **PLAIN)
        late.wait(30) if rank else peer.load_state_dict(saved)
        with peer:
            (joined if rank else late).set()
            while not peer.done:
                model["body"].data += 1
                joined.wait(0.2)
                peer.step()
        return model["body"].unique().item()

    assert all_at_once(lambda: train(0), lambda: train(1)) == [59, 59]


def test_own_function_makes_a_trainer_for_a_frozen_model(master):
    model, scale = model_of().requires_grad_(False), torch.ones(4, requires_grad=True)

    def make(module, **settings):
        return pccl.torch.DiLoCo(module, **settings, **PLAIN | {"outer_lr": 0.5})

    with pccl.torch.Participant(make, model, optimizer=torch.optim.SGD([scale, model["head"]]), master=master) as peer:
        scale.data += 2
        peer.step()
    assert scale.tolist() == [2] * 4


def test_one_trained_step_thaws_a_parameter_of_a_large_model():
    from pccl.torch._model._model import Model as Followed

    module = torch.nn.Sequential(*[torch.nn.Linear(2, 2) for _ in range(160)])
    module[150].requires_grad_(False)
    followed = Followed(module, True, True)
    module[150].requires_grad_(True)
    followed.glance()
    assert sorted(followed.thawing) == ["150.bias", "150.weight"]
