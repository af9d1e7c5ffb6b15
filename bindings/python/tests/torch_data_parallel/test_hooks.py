"""Tests of the hooks for DDP and FSDP2, and of the callbacks of other trainers."""

from __future__ import annotations

import datetime
import os
import signal

import pytest
from world import torch_processes

torch = pytest.importorskip("torch")

import torch.distributed as dist  # noqa: E402

import pccl  # noqa: E402
import pccl.torch  # noqa: E402

_SLOW_IMPORTS = ("torch._dynamo", "torch.distributed.fsdp")


def in_islands(count, body, *arguments):
    """Runs body(peer, communicator, ...) in `count` processes, each with a process group of its own. Returns their exit codes."""
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        processes = [torch_processes(*_SLOW_IMPORTS).Process(target=_run, args=(body, peer, count, f"127.0.0.1:{node.port}", arguments)) for peer in range(count)]
        for process in processes:
            process.start()
        for process in processes:
            process.join(60)
        return [process.exitcode for process in processes]


def _run(body, peer, count, address, arguments):
    dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1, timeout=datetime.timedelta(seconds=30))
    communicator = pccl.Communicator(address)
    communicator.connect()
    while communicator.get_attribute("LOCAL_WORLD_SIZE") < count:
        communicator.update_topology()
    body(peer, communicator, *arguments)
    communicator.close()


def _model():
    torch.manual_seed(1)
    return torch.nn.Sequential(torch.nn.Linear(20, 30), torch.nn.ReLU(), torch.nn.Linear(30, 5))


def _step(model, optimizer, seed):
    data = torch.randn(8, 20, generator=torch.Generator().manual_seed(seed))
    optimizer.zero_grad()
    model(data).square().mean().backward()
    optimizer.step()


def _hash(model):
    return sum(float(p.detach().double().sum()) for p in model.parameters())


def test_ddp_continues_when_a_peer_is_killed():
    assert in_islands(3, _train_ddp) == [0, -signal.SIGKILL, 0]


def _train_ddp(peer, communicator):
    model = torch.nn.parallel.DistributedDataParallel(_model(), bucket_cap_mb=0.001)
    model.register_comm_hook(None, pccl.torch.ddp_hook(communicator, algorithm="ring"))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for step in range(30):
        if peer == 1 and step == 10:
            os.kill(os.getpid(), signal.SIGKILL)
        _step(model, optimizer, 100 * step + peer)
    _all_equal(communicator, _hash(model), 2)


def _all_equal(communicator, value, peers):
    mine, total = torch.tensor([value], dtype=torch.float64), torch.zeros(1, dtype=torch.float64)
    info = communicator.all_reduce(mine, total, op="MAX", tag=99)
    assert info.local_world_size == peers and total.item() == value


def test_ddp_gives_the_gradients_of_one_process():
    assert in_islands(2, _compare_ddp) == [0, 0]


def _compare_ddp(peer, communicator):
    alone, model = _model(), torch.nn.parallel.DistributedDataParallel(_model())
    model.register_comm_hook(None, pccl.torch.ddp_hook(communicator))
    data = torch.randn(8, 20, generator=torch.Generator().manual_seed(0))
    alone(data).square().mean().backward()
    model(data[4 * peer : 4 * peer + 4]).square().mean().backward()
    for expected, found in zip(alone.parameters(), model.parameters()):
        assert torch.allclose(expected.grad, found.grad, atol=1e-6)


def test_ddp_averages_a_layer_that_was_unfrozen():
    assert in_islands(2, _unfreeze) == [0, 0]


def _unfreeze(peer, communicator):
    torch.manual_seed(1)
    layers = torch.nn.Sequential(*(torch.nn.Linear(600, 600) for _ in range(4)))
    hook = pccl.torch.ddp_hook(communicator)
    data = torch.randn(8, 600)
    for frozen in (3, None, 3, None, 0, None):
        for index, layer in enumerate(layers):
            layer.requires_grad_(index != frozen)
        layers.zero_grad()
        expected = torch.autograd.grad(layers(data).square().mean(), [one for one in layers.parameters() if one.requires_grad])
        model = torch.nn.parallel.DistributedDataParallel(layers, bucket_cap_mb=1, find_unused_parameters=True)
        model.register_comm_hook(None, hook)
        model(data[4 * peer : 4 * peer + 4]).square().mean().backward()
        torch.testing.assert_close([one.grad for one in layers.parameters() if one.requires_grad], list(expected), rtol=1e-3, atol=1e-8)
        del model


def test_ddp_averages_two_models_of_one_backward_pass():
    assert in_islands(2, _chain) == [0, 0]


def _chain(peer, communicator):
    torch.manual_seed(1)
    plain = torch.nn.Sequential(torch.nn.Linear(600, 600), torch.nn.Linear(600, 600))
    data = torch.randn(8, 600)
    expected = torch.autograd.grad(plain(data).square().mean(), list(plain.parameters()))
    hook = pccl.torch.ddp_hook(communicator)
    chain = torch.nn.Sequential(*map(torch.nn.parallel.DistributedDataParallel, plain))
    for model in chain:
        model.register_comm_hook(None, hook)
    for _ in range(3):
        plain.zero_grad()
        chain(data[4 * peer : 4 * peer + 4]).square().mean().backward()
        torch.testing.assert_close([one.grad for one in plain.parameters()], list(expected), rtol=1e-3, atol=1e-8)


def test_static_graph_of_two_types_is_refused():
    assert in_islands(1, _static_graph) == [0]


def _static_graph(_, communicator):
    class Mixed(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.first = torch.nn.Linear(2, 2)
            self.second = torch.nn.Linear(2, 2, dtype=torch.float64)

        def forward(self, x):
            return self.second(self.first(x).double()).sum()

    model = torch.nn.parallel.DistributedDataParallel(Mixed(), static_graph=True)
    model.register_comm_hook(None, pccl.torch.ddp_hook(communicator))
    with pytest.raises(RuntimeError, match="Turn static_graph off"):
        model(torch.ones(2)).backward()


def test_fsdp_averages_between_islands():
    assert in_islands(2, _train_fsdp) == [0, 0]


def _train_fsdp(peer, communicator):
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import FSDPModule, fully_shard

    mesh, model = init_device_mesh("cpu", (1,)), _model()
    for layer in (model[0], model[2], model):
        fully_shard(layer, mesh=mesh)
    hook = pccl.torch.fsdp_all_reduce_hook(communicator)
    for module in model.modules():
        if isinstance(module, FSDPModule):
            module.set_all_reduce_hook(hook)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for step in range(5):
        _step(model, optimizer, 100 * step + peer)
    _all_equal(communicator, sum(float(p.to_local().detach().double().sum()) for p in model.parameters()), 2)


_ISLANDS_OF_STEP = [(0, 1), (0, 1), (0,), (0, 2), (0, 2)]


@pytest.mark.parametrize("insecure", [pytest.param(True, marks=pytest.mark.slow), False], ids=["plain", "tls"])
def test_hsdp_loses_an_island_and_admits_another(insecure):
    store = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    with pccl.MasterNode("127.0.0.1:0", insecure=insecure) as node:
        node.run()
        address = f"127.0.0.1:{node.port}" if insecure else node.join_string
        processes = [
            torch_processes(*_SLOW_IMPORTS).Process(target=_train_hsdp, args=(island, rank, store.port, address, insecure))
            for island in range(3) for rank in range(2)
        ]
        for process in processes:
            process.start()
        for process in processes:
            process.join()
    assert [process.exitcode for process in processes] == [0, 0, -signal.SIGKILL, -signal.SIGKILL, 0, 0]


def _train_hsdp(island, rank, port, address, insecure):
    """Each island has two shards. The result must be that of one process with the data of the islands of each step."""
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard

    signal.alarm(80)
    store = dist.TCPStore("127.0.0.1", port)
    dist.init_process_group("gloo", store=dist.PrefixStore(str(island), store), rank=rank, world_size=2)
    communicator = pccl.Communicator(address, peer_group=rank, insecure=insecure, local_links="tcp")  # other local links have no TLS
    mesh = init_device_mesh("cpu", (1, 2), mesh_dim_names=("replicate", "shard"))
    model, alone, hook = _model(), _model(), pccl.torch.fsdp_all_reduce_hook(communicator)
    for layer in (model[0], model[2], model):
        fully_shard(layer, mesh=mesh)
    for layer in (model[0], model[2]):
        layer.set_all_reduce_hook(hook)
    state = pccl.SharedState([pccl.TensorInfo(parameter.to_local().detach(), name) for name, parameter in model.named_parameters()])
    if island == 2:
        store.wait(["island 0, step 2"])
    communicator.connect()
    data = torch.randn(len(_ISLANDS_OF_STEP), 3, 2, 8, 20)  # by step, island and rank; _model() has set the seed
    for step, islands in enumerate(_ISLANDS_OF_STEP):
        _descend(alone, data[step, list(islands)])
        if island in islands:
            while communicator.get_attribute("GLOBAL_WORLD_SIZE") < 2 * len(islands):
                communicator.update_topology()
            if step == 3:
                communicator.sync_shared_state(state, "RECEIVE_ONLY" if island == 2 else "SEND_ONLY")
            _descend(model, data[step, island, rank])
            dist.barrier()
            store.set(f"island {island}, step {step}", "")
        elif island == 1:
            store.wait(["island 0, step 1"])
            os.kill(os.getpid(), signal.SIGKILL)
    for found, expected in zip(model.parameters(), alone.parameters()):
        torch.testing.assert_close(found.full_tensor(), expected)
    communicator.close()


def _descend(model, data):
    model.zero_grad()
    model(data).square().mean().backward()
    torch.optim.SGD(model.parameters(), lr=0.1).step()
