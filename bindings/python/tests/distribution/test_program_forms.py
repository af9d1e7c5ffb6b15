"""Tests the forms of arguments, models that change in a run, messages that name a setting, and Local's checkpoints."""

import copy
import io
import struct

import numpy as np
import pytest

torch = pytest.importorskip("torch", reason="PyTorch is not installed: tests of training methods are skipped")

import pccl  # noqa: E402
import pccl.torch as methods  # noqa: E402
from pccl import Communicator, PCCLError, ReduceOp, _serving  # noqa: E402
from training import EXACT, member, together  # noqa: E402
from world import all_at_once, world  # noqa: E402

pytestmark = pytest.mark.filterwarnings("error::UserWarning", "error::RuntimeWarning")


@pytest.fixture
def make(master):
    """Makes trainers whose communicators are closed at the end."""
    communicators = []

    def trainer(model=None, kind=methods.DiLoCo, **settings):
        communicators.append(Communicator(master))
        return kind(torch.nn.Linear(2, 2) if model is None else model, communicator=communicators[-1], **settings)

    yield trainer
    for communicator in communicators:
        communicator.close()


@pytest.fixture
def received(monkeypatch):
    """The settings that the library has received for the last trainer."""
    settings, real = {}, pccl._pccl.Trainer

    def record(communicator, method, parameters, given):
        settings.clear()
        settings.update(given)
        return real(communicator, method, parameters, given)

    monkeypatch.setattr(pccl._pccl, "Trainer", record)
    return settings


def filled(value, dtype=torch.float32):
    model = torch.nn.Linear(2, 2, bias=False, dtype=dtype)
    model.weight.data.fill_(value)
    return model


def values(tensor):
    return set(tensor.flatten().tolist())


# ------------------------------------------------------------------------------------------------------------------ arguments


def test_communicator_accepts_numbers_for_enumerations(master):
    with world(master, 2) as (one, other):
        assert one.get_attribute(np.int32(1)) == 2
        a, b = np.ones(2), np.full(2, 3.0)
        all_at_once(  # members with different policies would be refused
            lambda: one.all_reduce(a, a, op=1, on_peer_loss="repair"),
            lambda: other.all_reduce(b, b, op=ReduceOp.AVG, on_peer_loss="repair"),
        )
        assert a.tolist() == b.tolist() == [2, 2]
        with pytest.raises(ValueError, match="on_peer_loss is 'never'"):
            one.all_reduce_async(a, a, op=1, on_peer_loss="never")
        one.set_neighbour_graph(methods.Graph.RING)
        with pytest.raises(PCCLError, match="graph"):
            one.set_neighbour_graph("exponential")


def test_island_is_a_list_and_a_deadline_has_passed():
    assert pccl._arguments.island_of([7, 2]) == (7, 2)
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        assert node.wait(-0.1) is False


def test_settings_reach_the_library(make, received):
    make(weighted=True, round_s=1.001, rejoin_s=0.007, outer_optimizer=1)
    assert (received["round_ms"], received["rejoin_ms"], received["outer_optimizer"]) == (1001, 7, 1)
    make(kind=methods.Gossip, graph=pccl.GraphKind.RING, weigh_by_age=False)
    assert received["graph"] is methods.Graph.RING and received["weigh_by_age"] is False
    with pytest.raises(PCCLError, match="Repair is not available for sums"):
        make(weighted=True, on_peer_loss="repair")


def test_outer_parameters_fit_the_wrapper_and_the_model(make):
    inner = filled(1)
    wrapper = torch.nn.ModuleDict({"module": inner})
    trainer = make(wrapper)
    outer = trainer.outer_parameters()
    assert list(outer) == ["weight"]
    for target in (inner, wrapper, copy.deepcopy(wrapper)):
        next(target.parameters()).data.zero_()
        target.load_state_dict(trainer.outer_parameters())
        assert values(next(target.parameters())) == {1}
    assert len(wrapper._load_state_dict_pre_hooks) == 1 and not inner._load_state_dict_pre_hooks
    file = io.BytesIO()
    torch.save(outer, file)
    assert values(torch.load(io.BytesIO(file.getvalue()), weights_only=True)["weight"]) == {1}
    assert list(make([("module.w", torch.ones(2))]).outer_parameters()) == ["w"]


def test_rows_hold_integers_and_fill_a_given_row():
    tensors = [torch.tensor([0.5]), torch.tensor(7), torch.tensor([True])]
    assert methods.flatten_tensors(tensors).tolist() == [0.5, 7, 1]
    methods.unflatten_tensors(torch.tensor([0.25, 7.9999995, 0]), tensors)
    assert [tensor.item() for tensor in tensors] == [0.25, 8, False]
    out = torch.zeros(4)
    assert methods.flatten_tensors([torch.ones(2, 2)], out) is out and values(out) == {1}
    with pytest.warns(RuntimeWarning, match="flatten_tensors rounds"):
        assert values(methods.flatten_tensors([torch.full((4,), 2.0).double()], out)) == {2}


# ----------------------------------------------------------------------------------------------------------- models that change


def test_newcomer_joins_a_member_whose_cache_has_grown(master, make):
    def cached():
        model = torch.nn.Linear(2, 2)
        model.register_buffer("cache", torch.arange(2.0), persistent=False)
        return model

    def grow():
        first.cache = torch.arange(100.0)
        first.register_buffer("later", torch.ones(1), persistent=False)

    first, second = cached(), cached()
    with member(master, first, grow) as stepped:
        assert stepped.wait(30)
        with make(second, sync_every=1) as trainer:
            assert trainer.step().contributors == 2
    assert second.cache.tolist() == [0, 1] and first.cache.tolist() == list(range(100))


def test_persistent_buffer_that_changes_causes_one_warning(make):
    model = torch.nn.Linear(2, 2)
    model.register_buffer("kept", torch.ones(2))
    with make(model, sync_every=1) as trainer:
        model.kept = torch.zeros(3)
        with pytest.warns(RuntimeWarning, match="buffer 'kept'.*Newcomers receive its earlier content.*share_buffers"):
            trainer.step()
        model.kept = None
        assert trainer.step().outer_steps == 2


@pytest.mark.parametrize(
    ("before", "after", "mean"),
    [(torch.float32, torch.bfloat16, 1.5), (torch.bfloat16, torch.float32, 1.0001220703125), (torch.half, torch.double, 1.25)],
)
def test_model_that_is_cast_is_averaged_in_its_new_type(master, before, after, mean):
    def live(i, model, trainer):
        model.to(after)
        model.weight.data.add_(2 * i * (mean - 1))
        trainer.step()
        return model.weight.dtype, values(model.weight)

    assert together(master, lambda i: filled(1, before), live, **EXACT) == [(after, {mean})] * 2


def test_rounding_of_a_cast_is_not_a_pseudo_gradient(make):
    model = filled(1 + 2**-12)
    with make(model, sync_every=1) as trainer:
        model.bfloat16()
        trainer.step()
        assert values(trainer.outer_parameters()["weight"]) == {1 + 2**-12}


def test_peers_of_different_types_train_together(master):
    def model_of(i):
        model = filled(1)
        model.register_buffer("scale", torch.full((2,), 3.0 + i))
        return model.to((torch.float32, torch.bfloat16)[i])

    def live(i, model, trainer):
        model.weight.data.add_(2**-10 if i == 0 else 1)
        trainer.step()
        return values(trainer.outer_parameters()["weight"]), values(model.weight), values(model.scale)

    wide, narrow = together(master, model_of, live, **EXACT)
    assert wide[0] == narrow[0] == wide[1] == {1.5 + 2**-11} and narrow[1] == {1.5}
    assert wide[2] == narrow[2] and wide[2] in ({3}, {4})


def test_unfrozen_parameter_stays_own_without_share_frozen(make):
    model = torch.nn.Linear(2, 2)
    model.bias.requires_grad_(False)
    with make(model, sync_every=1, share_frozen=False) as trainer:
        model.bias.requires_grad_(True).data.fill_(5)
        with pytest.warns(RuntimeWarning, match="'bias' requires a gradient now. It is neither averaged nor saved"):
            trainer.step()
        trainer.step()
        assert values(model.bias) == {5}


# --------------------------------------------------------------------------------------------------------------------- messages


def test_error_after_finish_names_leave(make):
    with make() as trainer:
        trainer.finish()
    with pytest.raises(PCCLError, match="communicator is closed.*leave=False"):
        trainer.communicator.update_topology()


def test_replaced_frozen_parameters_are_reported(master, capsys, monkeypatch):
    def model_of(i):
        model = torch.nn.Linear(2, 2)
        model.bias.requires_grad_(False).fill_(i)
        return model

    monkeypatch.delenv("PCCL_LOG_LEVEL", raising=False)
    together(master, model_of, lambda i, model, trainer: trainer.step())
    assert capsys.readouterr().err.count("such as 'bias'. share_frozen=False") == 1


def test_master_that_stays_names_daemon(monkeypatch):
    lines = []
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        with pytest.raises(PCCLError, match="A master of this process serves on this port.*daemon=True"):
            pccl.MasterNode(f"127.0.0.1:{node.port}")
        monkeypatch.setattr(_serving, "_tell", lambda line: (lines.append(line), node.interrupt()))
        _serving._serve()
    assert len(lines) == 1 and "daemon=True" in lines[0]


# ------------------------------------------------------------------------------------------------------------------------ Local


@pytest.mark.parametrize("form", ["plain", "transposed", "bfloat16", "replaced"])
def test_local_saves_and_reports_trained_weights(tmp_path, form):
    model = filled(1, torch.bfloat16 if form == "bfloat16" else torch.float32)
    if form == "transposed":
        model.weight.data = model.weight.data.t()

    def train(value):
        if form == "replaced":
            model.weight = torch.nn.Parameter(torch.zeros(2, 2))
        model.weight.data.fill_(value)
        trainer.step()

    def resume(load):
        other = filled(0)
        resumed = methods.Local(other)
        load(resumed)
        return values(other.weight), resumed.status.inner_steps

    with methods.Local(model) as trainer:
        train(2)
        assert values(trainer.outer_parameters()["weight"]) == {2}
        train(3)
        trainer.save(tmp_path / "state")
        assert resume(lambda resumed: resumed.load(tmp_path / "state")) == ({3}, 2)
        train(4)
        trainer.finish()
        model.weight.data.zero_()
        assert resume(lambda resumed: resumed.load_state_dict(trainer.state_dict())) == ({4}, 3)


def test_local_reports_a_checkpoint_until_its_round_ends():
    model = filled(0)
    trainer = methods.Local(model)
    trainer.load_state_dict(methods.Local(filled(1)).state_dict())
    with trainer:
        model.weight.data.fill_(2)
        seen = [(trainer.step(), values(trainer.outer_parameters()["weight"]))[1] for _ in range(100)]
    assert seen == [{1}] * 99 + [{2}]


def test_checkpoint_of_a_newer_version_is_refused_with_both(tmp_path):
    trainer, path = methods.Local(filled(1)), tmp_path / "state"
    trainer.save(path)
    whole = path.read_bytes()
    path.write_bytes(whole[:8] + struct.pack("<I", 2) + whole[12:])
    with pytest.raises(PCCLError, match="has version 2, and this library reads version 1"):
        trainer.load(path)
