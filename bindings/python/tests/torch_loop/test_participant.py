"""A participant averages what the optimizers train, and a newcomer takes its schedule from the run."""

import copy
import gc
import itertools
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pccl
import pccl.torch
import pytest
import torch
from older_states import with_checksums
from pccl.torch._model import _state_bytes
from pccl.torch._model._schedules import _schedule
from world import await_newcomer


def both(body):
    with ThreadPoolExecutor(2) as pool:
        return [one.result(60) for one in [pool.submit(body, rank) for rank in range(2)]]


class WithIterate(torch.optim.SGD):
    """Writes the parameters from a copy of its own, as a schedule-free optimizer does."""

    def train(self):
        return self

    eval = train

    @torch.no_grad()
    def step(self):
        for one in self.param_groups[0]["params"]:
            one.copy_(self.state[one].setdefault("z", one.clone()).sub_(one.grad))


def test_all_that_the_optimizer_holds_ends_equal_with_the_buffers(master):
    def train(rank):
        model = torch.nn.Sequential(torch.nn.Linear(2, 2).requires_grad_(False), torch.nn.BatchNorm1d(2))
        head = torch.nn.Linear(2, 3)
        optimizer = torch.optim.SGD([*model.parameters(), *head.parameters()], lr=0.1)
        with pccl.torch.Participant(model, optimizer=optimizer, master=master, total_steps=6, sync_every=4, min_peers=2) as peer:
            first = model[0].weight.clone()
            while not peer.done:
                model[0].requires_grad_(peer.steps >= 2)
                head(model(torch.randn(4, 2) + rank)).pow(3).mean().backward()
                optimizer.step()
                optimizer.zero_grad()
                peer.step()
        assert not torch.equal(first, model[0].weight)
        return [one.tolist() for one in (*model.state_dict().values(), *head.parameters())]

    a, b = both(train)
    assert a == b


def test_outer_step_reaches_the_copy_of_an_optimizer(master):
    def train(rank):
        model, seen = torch.nn.ParameterList([torch.zeros(1)]), []
        optimizer, plain = WithIterate(model.parameters()), {"outer_optimizer": "sgd", "outer_lr": 1.0}
        with pccl.torch.Participant(model, optimizer=optimizer, master=master, sync_every=1, min_peers=2, **plain) as peer:
            for _ in range(3):
                model[0].grad = torch.tensor([-1.0 - 2 * rank])
                optimizer.step()
                peer.step()
                seen.append((model[0].item(), optimizer.state[model[0]]["z"].item()))
        return seen

    assert both(train) == [[(2, 2), (4, 4), (6, 6)]] * 2


@pytest.mark.parametrize("loads_model", [True, False])
def test_restart_after_the_end_keeps_the_final_model(master, loads_model):
    def train(rank, weights=None, state=None):
        model, told = torch.nn.ParameterList([torch.zeros(20), torch.zeros(20)]), []
        model[1].requires_grad_(False)
        settings = {"outer_optimizer": "sgd", "outer_lr": 1.0, "sync_every": 4, "min_peers": 1 if state else 2}
        peer = pccl.torch.Participant(model, master=master, total_steps=10, **settings)
        peer.method.register_parameters_hook(lambda: told.append([one[-1].item() for one in model]))
        if weights and loads_model:
            model.load_state_dict(weights, assign=True)
        if state:
            peer.load_state_dict(state)
        with peer:
            while not peer.done:
                for one in model.requires_grad_():
                    one.data[-1] += 1 + 2 * rank
                peer.step()
            peer.finish(keep_state=True)
        assert told[-1] == [one[-1].item() for one in model]
        return told[-1], model.state_dict(), peer.state_dict()

    (final, *saved), _ = both(train)
    assert final[0] == 20
    for _ in range(2):
        again, *saved = train(0, *saved)
        assert again == final


def train_to_the_end(master, rank, saved=(), min_peers=2):
    """Loads the pairs of a part and its state in their order. Returns the weight, the outer weight, and such pairs."""
    model = torch.nn.ParameterList([torch.zeros(1), torch.zeros(1)])  # the second never changes
    settings = {"outer_optimizer": "sgd", "outer_lr": 1.0, "sync_every": 4, "min_peers": min_peers}
    peer = pccl.torch.Participant(model, master=master, total_steps=10, **settings)
    parts = {"model": model, "peer": peer}
    for name, state in saved:
        parts[name].load_state_dict(state)
    with peer:
        while not peer.done:
            model[0].data += 1 + 2 * rank
            peer.step()
        peer.finish(keep_state=True)
    return model[0].item(), peer.method.outer_parameters()["0"].item(), [(name, parts[name].state_dict()) for name in parts]


def as_of_2_3_0(saved):
    parts = dict(saved)
    return list((parts | {"peer": with_checksums(parts["peer"], parts["model"])}).items())


@pytest.mark.parametrize("stored", [list, as_of_2_3_0])
@pytest.mark.parametrize("order", [1, -1], ids=["model first", "model last"])
def test_final_model_is_kept_in_any_order_of_loading(master, order, stored):
    (*final, saved), _ = both(lambda rank: train_to_the_end(master, rank))
    *again, _ = train_to_the_end(master, 0, stored(saved)[::order], min_peers=1)
    assert again == final == [20, 20]


def test_final_iterates_are_kept_in_any_order_of_loading(master):
    def train(rank, saved=(), min_peers=2):
        model = torch.nn.ParameterList([torch.zeros(1)])
        optimizer = WithIterate(model.parameters())
        settings = {"outer_optimizer": "sgd", "outer_lr": 1.0, "sync_every": 4, "min_peers": min_peers}
        peer = pccl.torch.Participant(model, optimizer=optimizer, master=master, total_steps=10, **settings)
        parts = {"model": model, "optimizer": optimizer, "peer": peer}
        for name, state in copy.deepcopy(saved):
            parts[name].load_state_dict(state)
        with peer:
            while not peer.done:
                model[0].grad = torch.tensor([-1.0 - 2 * rank])
                optimizer.step()
                peer.step()
            peer.finish(keep_state=True)
        return model[0].item(), optimizer.state[model[0]]["z"].item(), [(name, parts[name].state_dict()) for name in parts]

    (*final, saved), _ = both(train)
    for order in (*itertools.permutations(saved), *itertools.permutations(as_of_2_3_0(saved))):
        assert list(train(0, order, min_peers=1)[:2]) == final, [name for name, _ in order]


def restart_or_exit(master, rank, saved):
    try:
        return train_to_the_end(master, rank, saved)[0]
    except pccl.torch.Unfinished as error:
        return error.code


def test_peer_without_the_final_model_does_not_export(master):
    (*_, saved), _ = both(lambda rank: train_to_the_end(master, rank))
    assert list(both(lambda rank: restart_or_exit(master, rank, () if rank else saved))) == [20, 69]


def test_constant_tensor_does_not_count_as_the_final_model(master):
    (*_, saved), _ = both(lambda rank: train_to_the_end(master, rank))
    assert list(both(lambda rank: restart_or_exit(master, rank, as_of_2_3_0(saved)[rank:]))) == [20, 69]


def test_longer_run_continues_although_an_empty_peer_is_first(master):
    (*_, saved), _ = both(lambda rank: train_to_the_end(master, rank))
    begun, joined = threading.Event(), threading.Event()

    def extend(rank):
        model = torch.nn.ParameterList([torch.zeros(1), torch.zeros(1)])
        peer = pccl.torch.Participant(model, master=master, total_steps=20, outer_optimizer="sgd", outer_lr=1.0, sync_every=1)
        if rank:
            peer.load_state_dict(dict(saved)["peer"])
            begun.wait(30)
        with peer:
            (joined if rank else begun).set()
            while not peer.done:
                joined.wait(0.5)
                peer.step()
        return model[0].item(), peer.steps

    _, (weight, steps) = both(extend)
    assert weight >= 16 and steps == 20  # at least the outer state of step 8


def follow_plateau(master, late, rank, total_steps):
    model, rates = torch.nn.Linear(1, 1), {}
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
    scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.5, patience=2)
    parts = {"optimizer": optimizer, "scheduler": scheduler, "total_steps": total_steps}
    assert rank == 0 or late.wait(30)
    with pccl.torch.Participant(model, master=master, sync_every=2, **parts) as peer:
        while not peer.done:
            rates[peer.steps] = optimizer.param_groups[0]["lr"]
            scheduler.step(1.0)
            if rank == 0 and peer.steps == 8:
                late.set()
                await_newcomer(master)
            peer.step()
    return rates


def test_newcomer_has_the_state_of_a_scheduler_that_follows_a_metric(master):
    late = threading.Event()
    member, newcomer = both(lambda rank: follow_plateau(master, late, rank, 24))
    assert 8 < min(newcomer) and newcomer.items() <= member.items() and max(newcomer.values()) < 1


@pytest.mark.parametrize("length", [20, 30])
def test_newcomer_with_another_length_is_warned(master, length):
    late = threading.Event()
    with pytest.warns(UserWarning, match=f"ends after {length} steps, and a member after 24 steps"):
        assert both(lambda rank: max(follow_plateau(master, late, rank, length if rank else 24))) == [23, length - 1]


@pytest.mark.parametrize("keeps", [(False, False), (True, True), (True, False)])
def test_head_outside_the_module_can_stay_at_its_peer(master, keeps):
    def train(rank):
        body, head = torch.nn.Linear(1, 1), torch.nn.Parameter(torch.zeros(1))
        settings = {"average_outside": not keeps[rank], "outer_optimizer": "sgd", "outer_lr": 1.0, "min_peers": 2}
        with pccl.torch.Participant(
            body, optimizer=torch.optim.SGD([*body.parameters(), head]), master=master, **settings
        ) as peer:
            head.data += 2 * rank
            peer.step()
        return head.item()

    assert both(train) == ([0, 2] if any(keeps) else [1, 1])


def test_attached_optimizer_ends_with_the_mean_of_its_copies(master):
    def train(rank):
        model = torch.nn.ParameterList([torch.zeros(1)])
        optimizer, plain = WithIterate(model.parameters()), {"outer_optimizer": "sgd", "outer_lr": 1.0}
        with pccl.torch.DiLoCo(model, communicator=pccl.Communicator(master), sync_every=1, min_peers=2, **plain) as diloco:
            diloco.attach(optimizer)
            model[0].grad = torch.tensor([-1.0 - 2 * rank])
            optimizer.step()
            optimizer.state[model[0]]["z"] += 10 * rank
            diloco.finish()
        return model[0].item(), optimizer.state[model[0]]["z"].item()

    assert both(train) == [(2, 7)] * 2


def test_gathering_does_not_begin_again_in_another_folder(monkeypatch, tmp_path):
    def fail(piece, file):
        raise OSError("No space left on device")

    received = []
    monkeypatch.setattr(_state_bytes, "_folders", lambda: [str(tmp_path)] * 2)
    monkeypatch.setattr(_state_bytes, "write", fail)
    monkeypatch.setattr(_state_bytes.dist, "recv", lambda piece, *_, **__: received.append(piece))
    with pytest.raises(RuntimeError, match="Set TMPDIR"):
        _state_bytes._receive(1, 100, None)
    assert len(received) == 1


def test_state_goes_to_the_next_folder_with_room(monkeypatch, tmp_path):
    def make():
        return pccl.torch.Participant(pccl.torch.Local, torch.nn.Linear(2, 2))

    folders = [str(tmp_path / "missing"), str(tmp_path)]
    monkeypatch.setattr(_state_bytes, "_folders", lambda: folders)
    first, second = make(), make()
    second.load_state_dict(first.state_dict())
    torch.testing.assert_close(first.method.outer_parameters(), second.method.outer_parameters())
    assert not list(tmp_path.iterdir())
    folders.pop()
    with pytest.raises(OSError, match="missing.*Set TMPDIR"):
        first.state_dict()


def test_schedule_goes_back():
    optimizer = torch.optim.SGD(torch.nn.Linear(1, 1).parameters(), lr=1.0)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 3, 0.5)
    _schedule.advance(scheduler, 10)
    _schedule.advance(scheduler, -6)
    assert (scheduler.last_epoch, optimizer.param_groups[0]["lr"]) == (4, 0.5)


def test_parameters_of_zero_3_are_refused(master):
    model = torch.nn.Linear(2, 2)
    model.weight.ds_tensor, model.weight.data = model.weight.data, torch.empty(0)
    with pytest.raises(ValueError, match="'weight' has no elements between its uses"):
        pccl.torch.Participant(model, master=master)


def test_outer_step_leaves_a_frozen_teacher_alone(master):
    def train(rank):
        model = torch.nn.ParameterDict({"student": torch.zeros(1), "teacher": torch.nn.Parameter(torch.zeros(1), False)})
        optimizer = torch.optim.SGD(model.parameters())
        with pccl.torch.Participant(model, optimizer=optimizer, master=master, sync_every=1, min_peers=2) as peer:
            for _ in range(4):
                model["teacher"].data += 1 + rank
                peer.step()
            return model["teacher"].item()

    assert both(train) == [4, 8]


def test_folder_that_fails_keeps_no_reference_to_the_state(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path / "absent"))
    content = torch.zeros(8, dtype=torch.uint8)
    reference = weakref.ref(content)
    gc.disable()
    try:
        _state_bytes.load_with(lambda path: None, content, "")
        del content
        assert reference() is None
    finally:
        gc.enable()


@pytest.mark.parametrize(
    ("method", "settings"), [(pccl.torch.AutoDiLoCo, {}), (pccl.torch.DiLoCo, {"sync_every": 4, "outer_optimizer": "auto"})]
)
def test_training_recovers_from_a_nan_in_the_moments(master, method, settings):
    torch.manual_seed(0)
    model, inputs = torch.nn.Sequential(*(torch.nn.Linear(8, 8) for _ in range(4))), torch.randn(16, 8)
    optimizer = torch.optim.AdamW(model.parameters(), 0.01)
    optimizer.state["quantized"] = {"exp_avg": torch.zeros(1).as_subclass(type("Opaque", (torch.Tensor,), {"isfinite": None}))}
    peer = pccl.torch.Participant(method, model, optimizer=optimizer, total_steps=200, master=master, **settings)
    with pytest.warns(UserWarning, match="has reset the moments"), peer:
        while not peer.done:
            optimizer.zero_grad()
            (loss := (model(inputs) - 3).square().mean() * (torch.nan if peer.steps == 5 else 1)).backward()
            optimizer.step()
            peer.step()
    assert loss < 0.5 and 0 < peer.status.non_finite_rounds <= 8
