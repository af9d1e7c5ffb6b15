"""An island with PCCL trains, saves and resumes as its script does without PCCL, with every layout and optimizer."""

import itertools
import sys
import time

import pccl
import pytest
import safetensors.torch
import torch
import torch.distributed as dist
from pccl.torch import AsyncDiLoCo, DiLoCo, Island, Participant
from test_layouts import fleet, whole  # noqa: F401
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.distributed.tensor import distribute_tensor
from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, parallelize_module
from torch.nn.parallel import DistributedDataParallel

# ruff: noqa: F811

WIDTH = 128
STEPS = 8


class Net(nn.Module):
    def __init__(self, experts):
        super().__init__()
        torch.manual_seed(0)
        self.first = nn.Linear(WIDTH, WIDTH)
        self.second = nn.Linear(WIDTH, WIDTH)
        self.norm = nn.LayerNorm(WIDTH)
        # All experts begin with equal values, so a comparison alone cannot tell them from copies.
        self.experts = nn.Parameter(torch.ones(experts, WIDTH))

    def forward(self, x):
        if self.first is not None:
            x = self.first(x).tanh()
        return x if self.second is None else self.norm(self.second(x)) * self.experts.mean(0)


class OwnedMuon(torch.optim.Optimizer):
    """Each parameter has one owner, which keeps its momentum and broadcasts its update."""

    def __init__(self, parameters, shared):
        super().__init__(parameters, {"lr": 0.01})
        self.shared = shared

    @torch.no_grad()
    def step(self):
        for number, one in enumerate(self.param_groups[0]["params"]):
            owner = number % dist.get_world_size() if id(one) in self.shared else dist.get_rank()
            update = whole(one.grad).clone()
            if owner == dist.get_rank():
                update = self.state[one].setdefault("momentum", torch.zeros_like(update)).lerp_(update, 0.3).sign()
            if id(one) in self.shared:
                dist.broadcast(update, owner)
            one.sub_(like(one, update), alpha=self.param_groups[0]["lr"])


class Shampoo(torch.optim.Optimizer):
    """It keeps a plain preconditioner in float64, a plain local shard, and a DTensor with another shape than its parameter."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.01})

    @torch.no_grad()
    def step(self):
        for one in self.param_groups[0]["params"]:
            state = self.state[one]
            rows = whole(one.grad).reshape(len(one), -1).double()
            left = state.setdefault("left", torch.eye(len(one), dtype=torch.float64)).add_(rows @ rows.T)
            update = like(one, torch.linalg.solve(left, rows).float().view(one.shape))
            local = update.to_local() if hasattr(update, "to_local") else update
            local.add_(state.setdefault("local", torch.zeros_like(local)).lerp_(local, 0.3))
            square = one.grad.square().mean(-1, keepdim=True)
            scale = whole(state.setdefault("rows", torch.zeros_like(square)).add_(square)).mean()
            one.sub_(update / (1 + scale), alpha=self.param_groups[0]["lr"])


def like(parameter, values):
    if not hasattr(parameter, "to_local"):
        return values
    return distribute_tensor(values, parameter.device_mesh, parameter.placements, src_data_rank=None)


def laid_out(kind, rank):
    model = Net(1)
    if kind.endswith("experts"):
        model.experts.own = True
    if kind == "ddp-experts":
        DistributedDataParallel._set_params_and_buffers_to_ignore_for_model(model, [".experts", "experts"])
    if kind.startswith("ddp"):
        return DistributedDataParallel(model)
    if kind == "pipeline":
        for name in ("second", "norm", "experts") if rank == 0 else ("first",):
            setattr(model, name, None)
        return model
    mesh = init_device_mesh("cpu", (2, 2) if kind == "hsdp" else (2,), mesh_dim_names=("r", "s") if kind == "hsdp" else ("s",))
    if kind == "tensor":
        return parallelize_module(model, mesh, {"first": ColwiseParallel(), "second": RowwiseParallel()})
    return fully_shard(model, mesh=mesh, ignored_params={model.experts} if kind == "fsdp-experts" else None)


def optimizer_for(name, model, kind):
    parameters = list(model.parameters())
    if name == "muon":
        return OwnedMuon(parameters, {id(one) for one in parameters if kind != "pipeline" and not hasattr(one, "own")})
    if name == "zero":
        return ZeroRedundancyOptimizer(parameters, torch.optim.AdamW, lr=0.01)
    if name == "8bit":
        sys.path.append(f"{sys.prefix}/apart")
        from torchao.optim import AdamW8bit

        torch.compiler.set_stance("force_eager")
        return AdamW8bit(parameters, 0.01)
    return Shampoo(parameters) if name == "shampoo" else torch.optim.AdamW(parameters, 0.01, foreach=False)


def train_step(own, kind, model, optimizer, step):
    reader = 0 if kind in ("tensor", "pipeline") else own.rank
    x = torch.randn(4, WIDTH, generator=torch.Generator().manual_seed(1000 * step + 10 * own.machine + reader))
    optimizer.zero_grad()
    if kind != "pipeline":
        (model(x) - x).square().mean().backward()
    elif own.rank == 0:
        dist.send((hidden := model(x)).detach(), 1)
        dist.recv(gradient := torch.empty_like(x), 1)
        hidden.backward(gradient)
    else:
        dist.recv(hidden := torch.empty_like(x), 0)
        (model(hidden.requires_grad_()) - x).square().mean().backward()
        dist.send(hidden.grad, 0)
    optimizer.step()


def values_of(model):
    return {name.removeprefix("module."): whole(one).clone() for name, one in model.named_parameters()}


def with_pccl(own, kind, optimizer, steps, method=None, **settings):
    model = laid_out(kind, own.rank)
    optimizer = optimizer_for(optimizer, model, kind)
    with Participant(method, [model], optimizer=optimizer, total_steps=steps, master=own.master, **settings) as peer:
        while not peer.done:
            train_step(own, kind, model, optimizer, peer.steps)
            time.sleep(0.02 * (own.machines > 1))
            peer.step()
    return values_of(model)


def alone_and_resumed(own, kind, optimizer, directory):
    """Returns the parameters without PCCL, and those of a run that is resumed halfway."""
    model = laid_out(kind, own.rank)
    plain = optimizer_for(optimizer, model, kind)
    for step in range(STEPS):
        train_step(own, kind, model, plain, step)
    with_pccl(own, kind, optimizer, STEPS // 2, checkpoint_dir=directory)
    return values_of(model), with_pccl(own, kind, optimizer, STEPS, checkpoint_dir=directory)


def results_of(fleet, machines, body, **arguments):
    results = fleet(machines, body, **arguments)
    for failure in (one for one in results.values() if isinstance(one, str)):
        pytest.fail(failure)
    return {tuple(map(int, place.split("-"))): one for place, one in results.items()}


def differing(one, other):
    return [name for name in one.keys() | other.keys() if not torch.equal(one[name], other[name])]


LAYOUTS = "ddp", "fsdp", "hsdp", "tensor", "ddp-experts", "fsdp-experts", "pipeline"
OPTIMIZERS = "adamw", "muon", "zero", "shampoo", "8bit"
SAMPLE = {
    ("ddp", "zero"),
    ("fsdp", "8bit"),
    ("hsdp", "adamw"),
    ("tensor", "adamw"),
    ("ddp-experts", "muon"),
    ("fsdp-experts", "shampoo"),
    ("pipeline", "adamw"),
}


def table(sample):
    """ZeroRedundancyOptimizer needs the same plain parameters in all processes."""
    pairs = [pair for pair in itertools.product(LAYOUTS, OPTIMIZERS) if pair[1] != "zero" or pair[0] == "ddp"]
    return [pytest.param(*pair, marks=() if pair in sample else pytest.mark.slow) for pair in pairs]


def machine_of(kind):
    return "island4" if kind == "hsdp" else "island2"


@pytest.mark.parametrize(("kind", "optimizer"), table(SAMPLE))
def test_island_alone_has_the_bits_of_its_script(fleet, tmp_path, kind, optimizer):
    results = results_of(fleet, machine_of(kind), alone_and_resumed, kind=kind, optimizer=optimizer, directory=tmp_path)
    expected = {}
    for alone, resumed in results.values():
        assert differing(alone, resumed) == []
        expected |= alone
    if kind.endswith("experts"):
        expected["experts"] = torch.cat([alone["experts"] for alone, _ in results.values()])
        assert not torch.equal(*expected["experts"])
    exported = safetensors.torch.load_file(tmp_path / "model.safetensors")
    Net(len(expected["experts"])).load_state_dict(exported)
    assert differing(expected, exported) == []


@pytest.mark.parametrize(("kind", "optimizer"), table({("ddp-experts", "muon"), ("pipeline", "adamw")}))
def test_two_islands_end_with_equal_bits(fleet, kind, optimizer):
    machines = f"{machine_of(kind)},{machine_of(kind)}"
    results = results_of(fleet, machines, with_pccl, kind=kind, optimizer=optimizer, steps=30, min_peers=2)
    for (_, rank), values in results.items():
        assert differing(values, results[0, rank]) == []
    if kind != "pipeline":
        assert differing(results[0, 0], results[0, 1]) == ["experts"] * kind.endswith("experts")


def with_common_parameter(own, method):
    """The program itself keeps a parameter equal that FSDP2 ignores."""
    model = laid_out("fsdp-experts", own.rank)
    model.experts.register_post_accumulate_grad_hook(lambda one: dist.all_reduce(one.grad))
    optimizer = torch.optim.AdamW(model.parameters(), 0.01, foreach=False)
    settings = {"sync_every": 3} if method else {}
    with Participant(method, model, optimizer=optimizer, total_steps=30, master=own.master, min_peers=2, **settings) as peer:
        while not peer.done:
            train_step(own, "fsdp", model, optimizer, peer.steps)
            time.sleep(0.02)
            peer.step()
    return values_of(model)


@pytest.mark.parametrize("method", [None, pytest.param(AsyncDiLoCo, marks=pytest.mark.slow)])
def test_parameter_that_the_program_keeps_equal_stays_equal(fleet, method):
    first, *others = results_of(fleet, "island2,island2", with_common_parameter, method=method).values()
    assert [differing(first, other) for other in others] == [[]] * 3


@pytest.mark.slow
def test_copies_stay_equal_with_a_method_that_keeps_the_shards(fleet):
    arguments = {"kind": "tensor", "optimizer": "adamw", "steps": 30, "method": AsyncDiLoCo, "sync_every": 3, "min_peers": 2}
    first, *others = results_of(fleet, "island2,island2", with_pccl, **arguments).values()
    assert [differing(first, other) for other in others] == [[]] * 3


def resumed_alone(own, directory):
    model = Net(1)
    optimizer = torch.optim.AdamW(model.parameters())
    with Participant(model, optimizer=optimizer, total_steps=2 * STEPS, master=own.master, checkpoint_dir=directory):
        return [int(optimizer.state[one]["step"]) for one in model.parameters()]


@pytest.mark.parametrize(("kind", "optimizer"), [("pipeline", "adamw"), ("ddp", "zero")])
@pytest.mark.slow
def test_one_process_collects_the_moments_of_several(fleet, tmp_path, kind, optimizer):
    results_of(fleet, "island2", with_pccl, kind=kind, optimizer=optimizer, steps=STEPS, checkpoint_dir=tmp_path)
    assert results_of(fleet, "one1", resumed_alone, directory=tmp_path) == {(0, 0): [STEPS] * 7}


@pytest.mark.slow
def test_own_experts_are_not_resumed_by_fewer_processes(fleet, tmp_path):
    results_of(fleet, "island2", with_pccl, kind="ddp-experts", optimizer="adamw", steps=STEPS, checkpoint_dir=tmp_path)
    assert "shards has its own 'experts'" in fleet("one1", resumed_alone, directory=tmp_path)["0-0"]


def with_mesh_of_replicas(own):
    model = laid_out("ddp-experts", own.rank)
    optimizer = torch.optim.AdamW(model.parameters())
    island = Island(own.master, mesh=init_device_mesh("cpu", (2, 1)))
    with Participant(model, optimizer=optimizer, total_steps=STEPS, island=island) as peer:
        while not peer.done:
            train_step(own, "ddp", model, optimizer, peer.steps)
            peer.step()


@pytest.mark.slow
def test_experts_in_replicas_are_refused_by_name(fleet):
    assert all("different values of 'experts'" in one for one in fleet("island2", with_mesh_of_replicas).values())


def batches_read(own, kind):
    from torch.distributed._composable.replicate_with_fsdp import replicate

    mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("d", "t"))
    model = parallelize_module(Net(1), mesh["t"], {"first": ColwiseParallel(), "second": RowwiseParallel()})
    replicate(model, mesh=mesh["d"])
    loader = range(8) if kind == "range" else torch.utils.data.DataLoader(range(8), None)
    with Participant(model, loader=loader, epochs=1, master=own.master, scale_lr=False) as peer:
        return [(batch, peer.step())[0] for batch in peer.batches()]


@pytest.mark.parametrize("kind", ["loader", "range"])
@pytest.mark.slow
def test_processes_of_one_layer_get_the_same_batches(fleet, kind):
    read = list(results_of(fleet, "island4", batches_read, kind=kind).values())
    assert read == ([[0, 2, 4, 6]] * 2 + [[1, 3, 5, 7]] * 2 if kind == "loader" else [list(range(8))] * 4)


def output_after_early_gather(own):
    model = laid_out("fsdp", own.rank)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    with DiLoCo(model, island=Island(own.master), sync_every=2, min_peers=2) as trainer:
        for step in range(2):
            train_step(own, "fsdp", model, optimizer, step)
            model.unshard(async_op=True)
            trainer.step()
        with torch.no_grad():
            return model(torch.ones(WIDTH)).tolist()


@pytest.mark.slow
def test_pending_all_gather_hides_no_average(fleet):
    results = results_of(fleet, "island2,island2", output_after_early_gather)
    assert results[0, 0] == results[1, 0]


def with_fsdp_hook(own, how):
    model = Net(1)
    for module in (model.first, model.second, model):
        fully_shard(module, ignored_params={model.experts} if how == "ignored" else None)
    communicator = Island(own.master).communicator
    if how == "root":
        model.set_all_reduce_hook(pccl.torch.fsdp_all_reduce_hook(communicator))
    else:
        pccl.torch.set_fsdp_hook(model, communicator)
    optimizer = Shampoo(model.parameters())
    step = 0
    together = 0
    while together < 3:
        step = pccl.torch.sync_training(communicator, model, optimizer, step) + 1
        together += communicator.get_attribute(pccl.Attribute.LOCAL_WORLD_SIZE) == 2
        train_step(own, "fsdp", model, optimizer, step)
        (own.folder / "trains").touch()
    return values_of(model)


def late_with_fsdp_hook(own):
    while own.machine and not (own.folder / "trains").exists():
        time.sleep(0.05)
    return with_fsdp_hook(own, "all")


@pytest.mark.slow
def test_one_call_hooks_every_module_and_a_newcomer_gets_the_state(fleet):
    results = results_of(fleet, "island2,island2", late_with_fsdp_hook)
    assert differing(results[0, 0], results[1, 0]) == []


@pytest.mark.parametrize(("how", "name"), [("root", "first.weight"), ("ignored", "experts")])
@pytest.mark.slow
def test_parameter_without_a_hook_is_an_error(fleet, how, name):
    assert all(f"'{name}' reaches no hook" in one for one in fleet("island2", with_fsdp_hook, how=how).values())


def with_idle_experts(own):
    """Each process names its expert differently, and has another one that gets tokens only in the second island."""
    model = Net(1)
    model.idle = nn.Linear(WIDTH, WIDTH)
    model.idle.bias.requires_grad_(False)
    model.register_parameter(f"expert{own.rank}", named := nn.Parameter(torch.ones(WIDTH)))
    model.first = DistributedDataParallel(model.first)
    optimizer = torch.optim.AdamW(model.parameters(), 0.01, weight_decay=0.1)
    directory = own.folder / f"saved{own.machine}"
    with Participant(
        model, optimizer=optimizer, total_steps=30, master=own.master, min_peers=2, checkpoint_dir=directory
    ) as peer:
        while not peer.done:
            x = torch.randn(4, WIDTH, generator=torch.Generator().manual_seed(100 * peer.steps + 10 * own.machine + own.rank))
            optimizer.zero_grad()
            (named * model(x) + own.machine * model.idle(x) - x).square().mean().backward()
            optimizer.step()
            time.sleep(0.02)
            peer.step()
    return values_of(model), safetensors.torch.load_file(directory / "model.safetensors") if own.rank == 0 else {}


@pytest.mark.slow
def test_idle_and_named_experts_stay_apart(fleet):
    results = results_of(fleet, "island2,island2", with_idle_experts)
    (first, exported), (second, _) = results[0, 0], results[0, 1]
    assert differing(first, results[1, 0][0]) == differing(second, results[1, 1][0]) == []
    assert torch.equal(first["first.module.weight"], second["first.module.weight"])
    assert not torch.equal(first["idle.weight"], second["idle.weight"])
    assert len(exported["idle.weight"]) == len(exported["idle.bias"]) == 2 * WIDTH and {"expert0", "expert1"} <= exported.keys()


def with_false_copy(own):
    model = laid_out("tensor", own.rank)
    with Participant(model, total_steps=STEPS, master=own.master) as peer:
        while not peer.done:
            model.experts.data += own.rank + 1
            peer.step()


@pytest.mark.slow
def test_supposed_copy_that_is_trained_apart_is_refused_by_name(fleet):
    assert all("equal values of 'experts'" in one for one in fleet("island2", with_false_copy).values())
