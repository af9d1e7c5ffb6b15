"""Peers that average gradients with a hook train one model: newcomers get the run's state, and differences are errors."""

import copy
import datetime
import fractions
from concurrent.futures import ThreadPoolExecutor

import numpy
import pccl
import pccl.torch
import pytest
import torch
import torch.distributed as dist
from torch.distributed.fsdp import fully_shard
from world import torch_processes

STEPS = 7


def processes():
    return torch_processes("torch._dynamo", "torch.distributed.fsdp")


def succeed(count, body, *arguments):
    started = [processes().Process(target=body, args=(number, *arguments)) for number in range(count)]
    for process in started:
        process.start()
    for process in started:
        process.join(80)
        process.kill()
    assert [process.exitcode for process in started] == [0] * count


class Crossed(torch.nn.Module):
    """Its layers run in another order than that of their definition, and fill several buckets."""

    def __init__(self, seed):
        super().__init__()
        torch.manual_seed(seed)
        self.last, self.first, self.middle = torch.nn.Linear(600, 2), torch.nn.Linear(4, 600), torch.nn.Linear(600, 600)

    def forward(self, x):
        return self.last(self.middle(self.first(x).tanh()).tanh()).square().mean()


def wrap(model, kind, communicator):
    if kind == "ddp":
        wrapped = torch.nn.parallel.DistributedDataParallel(model, bucket_cap_mb=0.005)
        wrapped.register_comm_hook(None, pccl.torch.ddp_hook(communicator))
        return wrapped
    mesh, hook = dist.init_device_mesh("cpu", (dist.get_world_size(),)), pccl.torch.fsdp_all_reduce_hook(communicator)
    for module in (model.middle, model):
        fully_shard(module, mesh=mesh).set_all_reduce_hook(hook)
    return model


def optimizer_of(model):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9)
    return optimizer, torch.optim.lr_scheduler.StepLR(optimizer, 2, 0.5)


def descend(model, optimizer, scheduler, data):
    optimizer.zero_grad()
    model(data).backward()
    optimizer.step()
    scheduler.step()


def join_late(number, master, port, kind, size, late):
    """The result must be that of one process with the data of all processes of each step."""
    torch.set_num_threads(1)
    island, rank = divmod(number, size)
    store = dist.PrefixStore(str(island), dist.TCPStore("127.0.0.1", port))
    dist.init_process_group("gloo", store=store, rank=rank, world_size=size, timeout=datetime.timedelta(seconds=60))
    communicator = pccl.torch.Island(master).communicator if size > 1 else pccl.Communicator(master)
    alone, data = Crossed(0), torch.randn(STEPS, 2, size, 8, 4)
    model = wrap(Crossed(island), kind, communicator)
    optimizer, scheduler = optimizer_of(model)
    if island == 1:
        assert late.wait(60)
    step = 0
    while (step := pccl.torch.sync_training(communicator, model, optimizer, step, scheduler=scheduler)) < STEPS:
        assert island == 0 or step >= 3
        descend(model, optimizer, scheduler, data[step, island, rank])
        step += 1
        if island == 0 and step == 3:
            late.set()
            while not communicator.are_peers_pending():
                pass
    reference = optimizer_of(alone)
    for step in range(STEPS):
        descend(alone, *reference, data[step, : 1 if step < 3 else 2])
    for found, expected in zip(model.parameters(), alone.parameters(), strict=True):
        torch.testing.assert_close(found.full_tensor() if kind == "fsdp" else found, expected, rtol=1e-5, atol=1e-7)
    dist.barrier()
    communicator.close()


@pytest.mark.parametrize(("kind", "size"), [("ddp", 1), ("ddp", 2), ("fsdp", 2)])
def test_newcomer_continues_the_training_of_the_run(master, kind, size):
    store = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    succeed(2 * size, join_late, master, store.port, kind, size, processes().Event())


def admit(master, member, newcomer):
    """Both are (model, optimizer, scheduler). The member is at step 5. Returns the future of the newcomer's step."""

    def sync(communicator, training, step):
        return pccl.torch.sync_training(communicator, *training[:2], step, scheduler=training[2])

    with ThreadPoolExecutor() as pool, pccl.Communicator(master) as first, pccl.Communicator(master) as second:
        assert sync(first, member, 5) == 5
        joined = pool.submit(sync, second, newcomer, 0)
        while not joined.done():
            assert sync(first, member, 5) == 5
            if len(first.members()) == 2:
                joined.exception(30)
        return joined


def training(steps, dtype=torch.float32):
    model = torch.nn.Linear(3, 2, dtype=dtype)
    optimizer = torch.optim.SGD(model.parameters(), lr=numpy.cos(1.0), momentum=0.9)
    scheduler = torch.optim.lr_scheduler.MultiStepLR(optimizer, numpy.array([1, 9]))
    for _ in range(steps):
        descend(lambda x: model(x).sum(), optimizer, scheduler, torch.ones(3, dtype=dtype))
    return model, optimizer, scheduler


def test_newcomer_receives_numbers_of_numpy(master):
    member, newcomer = training(5), training(0)
    assert admit(master, member, newcomer).result() == 5
    assert newcomer[2].state_dict() == member[2].state_dict()
    assert newcomer[1].param_groups[0]["lr"] == member[1].param_groups[0]["lr"]


@pytest.mark.parametrize("size", [0, 100_000])
@pytest.mark.parametrize("kind", ["tensor", "array"])
def test_newcomer_receives_tables_of_any_length(master: str, kind: str, size: int) -> None:
    member, newcomer, table = training(5), training(0), torch.rand(size) if kind == "tensor" else numpy.random.rand(size)
    member[2].tables, member[1].param_groups[0]["table"] = {"rates": [table]}, table
    assert admit(master, member, newcomer).result() == 5
    torch.testing.assert_close([*newcomer[2].tables["rates"], newcomer[1].param_groups[0]["table"]], [table] * 2, rtol=0, atol=0)


def test_oversized_state_is_refused_with_a_remedy(master: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pccl.torch._model._program_state._MOST_UNPACKED", 5000)
    member = training(5)
    member[2].table = torch.rand(5000)
    with pytest.raises(pccl.PCCLError, match=r"scheduler .*Leave constant tables out"):
        admit(master, member, training(0)).result()


def test_members_continue_if_a_newcomer_cannot_unpack_their_state(master, monkeypatch):
    def unpack(packed):
        raise MemoryError("no room for the record")

    monkeypatch.setattr("pccl.torch._hooks._sync_training.Record", unpack)
    with pytest.raises(MemoryError, match="no room for the record"):
        admit(master, training(5), training(0)).result()


def test_optimizer_state_keeps_its_type_and_bits(master):
    member, newcomer = training(5, torch.bfloat16), training(0, torch.bfloat16)
    for entry in member[1].state.values():
        entry.update(momentum_buffer=entry["momentum_buffer"].float() / 7, scale=torch.tensor(1 / 3))
    assert admit(master, member, newcomer).result() == 5
    torch.testing.assert_close(newcomer[1].state_dict()["state"], member[1].state_dict()["state"], rtol=0, atol=0)


@pytest.mark.parametrize(("value", "words"), [(fractions.Fraction(1, 3), "fractions.Fraction"), (object(), "scheduler.extra")])
def test_state_that_cannot_be_sent_fails_only_the_newcomer(master, value, words):
    member = training(5)
    member[2].extra = value
    with pytest.raises(pccl.PCCLError, match=f"cannot be received.*{words}"):
        admit(master, member, training(0)).result()


def differ(number, master, kind):
    torch.set_num_threads(1)
    dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    communicator = pccl.Communicator(master)
    communicator.connect()
    while communicator.get_attribute("GLOBAL_WORLD_SIZE") < 2:
        communicator.update_topology()
    same, data = Crossed(0), torch.ones(2, 4)

    other = copy.deepcopy(same)
    other.middle.weight.data[7, 7] += number
    model = wrap(other, kind, communicator)
    with pytest.raises(RuntimeError, match="parameters differ.*sync_training"):
        model(data).backward()

    if kind == "ddp":  # only the optimizers differ
        model = wrap(same, kind, communicator)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1 + number)
        model(data).backward()
        optimizer.step()
        with pytest.raises(RuntimeError, match="parameters differ"):
            model(data).backward()
    communicator.close()


@pytest.mark.parametrize("kind", ["ddp", "fsdp"])
def test_different_parameters_are_an_error_at_all_peers(master, kind):
    succeed(2, differ, master, kind)
