"""Machines with different layouts share one run."""

import os
import time
import traceback
import types

import pccl
import pytest
import torch
import torch.distributed as dist
from pccl.torch import AutoDiLoCo, DiLoCo, Participant
from torch import nn
from world import torch_processes, until

SLOW = pytest.mark.slow
THAWS_AT = 8
METHODS = {
    "auto": (AutoDiLoCo, {}),
    "diloco": (DiLoCo, {"sync_every": 4, "outer_optimizer": "auto"}),
    "plain": (DiLoCo, {"sync_every": 4, "outer_optimizer": "sgd", "outer_lr": 1.0}),
}


def net(seed, width):
    """It has tied weights, a frozen layer and buffers. Its shards are uneven, and some are empty."""
    torch.manual_seed(seed)
    layers = [nn.Linear(7, width), nn.Linear(width, 7), nn.BatchNorm1d(7), nn.Linear(7, 7), nn.Linear(7, 7), nn.Linear(7, 1)]
    model = nn.Sequential(*layers, nn.Linear(3, 10 * width).requires_grad_(False))
    model[4].weight = model[3].weight
    return model


def laid_out(model, kind, size):
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard
    from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, parallelize_module

    if kind in ("one", "ddp"):
        return model if kind == "one" else nn.parallel.DistributedDataParallel(model)
    is_flat = kind in ("fsdp", "tp")
    mesh = init_device_mesh("cpu", (size,) if is_flat else (size // 2, 2), mesh_dim_names=("t",) if is_flat else ("d", "t"))
    if kind.startswith("tp"):
        parallelize_module(model, mesh["t"], {"0": ColwiseParallel(), "1": RowwiseParallel()})
    return model if kind == "tp" else fully_shard(model, mesh=mesh["d"] if kind == "tpfsdp" else mesh)


def direction(tensor):
    """Differs for each element, so a misplaced one shows."""
    return torch.arange(tensor.numel()).add(1).sin().view(tensor.shape) / 100


def whole(tensor):
    return (tensor.full_tensor() if hasattr(tensor, "full_tensor") else tensor).detach()


def train(own, method="auto", width=12, steps=40, late=(), stop=None, dies=None, thaws=False, state=None, **settings):
    """The other machines begin when the first has fixed the parts, and those in `late` when it trains."""
    from torch.distributed.tensor import distribute_tensor

    model = laid_out(net(own.machine if own.machine in late else 0, width), own.kind, own.size)
    moves = {
        one: distribute_tensor(direction(one), one.device_mesh, one.placements) if hasattr(one, "to_local") else direction(one)
        for one in model.parameters()
    }
    kind, usual = METHODS[method]
    if "checkpoint_dir" in settings:
        settings["checkpoint_dir"] /= f"{own.kind}{own.size}"
    length = {"loader": torch.utils.data.DataLoader(range(200), 2)} if "epochs" in settings else {"total_steps": steps}
    peer = Participant(kind, model, master=own.master, min_peers=own.machines - len(late), **usual | length | settings)
    if state and (file := state / f"{own.kind}{own.size}-{own.rank}").exists():
        peer.load_state_dict(torch.load(file))
    until(lambda: own.machine == 0 or (own.folder / ("trains" if own.machine in late else "founded")).exists(), 60)
    read = []
    with peer:
        first, most = peer.steps, 0
        for batch in peer.batches() if "epochs" in settings else iter(lambda: peer.done, True):
            read += batch.tolist() if "epochs" in settings else []
            if thaws and peer.steps >= THAWS_AT:
                model.requires_grad_(True)
            for one, move in moves.items():
                if one.requires_grad:
                    one.detach().add_(move)
            time.sleep(0.08 if most == own.machines else 0.3)
            status = peer.step()
            assert not status.diverged
            most = max(most, status.world_size)
            if peer.steps >= 4:
                (own.folder / "trains").touch()
            if (own.machine, own.rank) == dies and peer.steps >= first + 6:
                os._exit(0)
            if stop and peer.steps >= stop:
                if state:
                    torch.save(peer.state_dict(), file)
                break
    outer = peer.method.outer_parameters()["1.weight"]
    mine = next(one for name, one in model.named_parameters() if name.endswith("1.weight"))
    assert torch.equal(outer, mine.to_local() if hasattr(mine, "to_local") else mine)
    values = [whole(one).numpy() for one in model.parameters()]
    return {"values": values, "first": first, "most": most, "read": read, "recut": peer._model.is_recut}


def process(own, body, arguments):
    torch.set_num_threads(1)
    try:
        if own.size > 1:
            dist.init_process_group("gloo", f"file://{own.folder}/meeting{own.machine}", rank=own.rank, world_size=own.size)
        result = body(own, **arguments)
        if own.size > 1:
            dist.barrier()
    except BaseException:
        result = traceback.format_exc()
    torch.save(result, own.folder / f"result-{own.machine}-{own.rank}")
    os._exit(0)


@pytest.fixture
def fleet(tmp_path_factory):
    """Runs machines such as "fsdp3,one1", and returns the result of each process."""
    context = torch_processes("torch._dynamo", "torch.distributed.fsdp", "torch.distributed.checkpoint")

    def run(machines, body=train, **arguments):
        folder, names = tmp_path_factory.mktemp("fleet"), machines.split(",")
        common = {"folder": folder, "master": f"127.0.0.1:{node.port}", "machines": len(names)}
        places = [
            types.SimpleNamespace(machine=machine, kind=name[:-1], size=int(name[-1]), rank=rank, **common)
            for machine, name in enumerate(names)
            for rank in range(int(name[-1]))
        ]
        until(lambda: not node.status()["members"])
        processes = [context.Process(target=process, args=(own, body, arguments)) for own in places]
        try:
            for one in processes:
                one.start()
            until(lambda: node.status()["members"] or not processes[0].is_alive(), 60)
            (folder / "founded").touch()
            end = time.monotonic() + 90
            for one in processes:
                one.join(max(0, end - time.monotonic()))
            results = {file.name[7:]: torch.load(file, weights_only=False) for file in sorted(folder.glob("result-*"))}
            assert not any(one.is_alive() for one in processes), [one for one in results.values() if isinstance(one, str)]
            return results
        finally:
            for one in processes:
                one.kill()

    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        yield run


def check(results, steps=40, width=12, thaws=False):
    assert not (failures := [one for one in results.values() if isinstance(one, str)]), "\n".join(failures)
    first = next(iter(results.values()))["values"]
    assert all((a == b).all() for one in results.values() for a, b in zip(first, one["values"], strict=True))
    for before, after in zip(net(0, width).parameters(), first, strict=True):
        trained = steps if before.requires_grad else steps - THAWS_AT
        moved, wanted = torch.from_numpy(after) - before.detach(), trained * direction(before)
        assert (moved - wanted).norm() < 0.5 * wanted.norm() if before.requires_grad or thaws else not moved.any()


@pytest.mark.parametrize(
    "machines, method, recut",
    [
        ("fsdp3,fsdp2,one1", "auto", ["1-0", "1-1", "2-0"]),
        ("tp2,ddp2", "plain", ["1-0"]),
        pytest.param("ddp2,one1,tp2", "auto", ["2-0", "2-1"], marks=SLOW),
        pytest.param("fsdp2,hsdp4,ddp2", "auto", ["2-0"], marks=SLOW),
        pytest.param("fsdp3,hsdp4", "diloco", ["1-0", "1-1"], marks=SLOW),
        pytest.param("tpfsdp4,fsdp2", "plain", ["1-0", "1-1"], marks=SLOW),
    ],
)
def test_layouts_end_with_one_model(fleet, machines, method, recut):
    check(results := fleet(machines, method=method, thaws=True), thaws=True)
    assert [name for name, one in results.items() if one["recut"]] == recut


@pytest.mark.parametrize("machines", ["fsdp2,one1,fsdp3", pytest.param("tp2,ddp2,fsdp2", marks=SLOW)])
def test_newcomers_fetch_a_large_state_and_one_is_killed(fleet, machines):
    results = fleet(machines, width=40_000, steps=80, late=(1, 2), dies=(2, 1))
    check({name: one for name, one in results.items() if name[0] != "2"}, 80, 40_000)
    assert results["1-0"]["first"] >= 4 and all(isinstance(one, str) for name, one in results.items() if name[0] == "2")


@pytest.mark.parametrize(
    "way, method", [("checkpoint_dir", "auto"), *(pytest.param("state", one, marks=SLOW) for one in ("auto", "diloco"))]
)
def test_checkpoint_wins_against_an_empty_machine_with_other_parts(fleet, tmp_path, way, method):
    check(fleet("fsdp3,fsdp2", method=method, stop=22, **{way: tmp_path}), 22)
    check(results := fleet("one1,fsdp2", method=method, **{way: tmp_path}))
    assert all(one["first"] >= 22 for one in results.values())


@SLOW
def test_torn_checkpoint_is_refused(fleet, tmp_path):
    fleet("fsdp2", stop=4, state=tmp_path)
    earlier = (tmp_path / "fsdp2-1").read_bytes()
    fleet("fsdp2", stop=12, state=tmp_path)
    (tmp_path / "fsdp2-1").write_bytes(earlier)
    assert "do not belong together" in fleet("one1,fsdp2", late=(1,), steps=12, state=tmp_path)["1-0"]


@SLOW
def test_layouts_share_an_epoch(fleet):
    results = fleet("fsdp2,tpfsdp4,one1", epochs=1)
    assert not [one for one in results.values() if isinstance(one, str)]
    assert results["1-0"]["read"] == results["1-1"]["read"] != results["1-2"]["read"]
    assert {row for one in results.values() for row in one["read"]} == set(range(200))


def stage(own, is_known):
    from torch.distributed.pipelining import PipelineStage

    model = nn.Linear(4, 4)
    nn.init.constant_(model.weight, own.rank)
    own.stage = is_known and PipelineStage(model, own.rank, own.size, torch.device("cpu"))
    with Participant(DiLoCo, model, master=own.master, total_steps=8, min_peers=own.machines, **METHODS["plain"][1]) as peer:
        while not peer.done:
            model.weight.data += 10 * own.rank + own.machine
            peer.step()
    return model.weight[0, 0].item()


def test_stages_with_equal_names_are_no_replicas(fleet):
    assert fleet("pp2,pp2", stage, is_known=True) == {"0-0": 4, "0-1": 85, "1-0": 4, "1-1": 85}
    assert all("are not replicas" in one for one in fleet("pp2", stage, is_known=False).values())
