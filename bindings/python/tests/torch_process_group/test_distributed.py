"""Tests of the backend "pccl" of torch.distributed: PyTorch's own tests of collectives, and lost ranks.

`make test-torch` runs all of PyTorch's tests. Each test here has processes of its own, forked from this one.
"""

from __future__ import annotations

import datetime
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import time
import weakref

import pytest
from world import torch_processes, until

torch = pytest.importorskip("torch")

import torch.distributed as dist  # noqa: E402

import pccl.torch  # noqa: E402
from pccl.torch._backend._succession import store_of  # noqa: E402

SOME = "all_reduce_sum or all_gather or gather or scatter or all_to_all or broadcast or send_recv or barrier or no_sync or reduce_product"
_LIMIT = datetime.timedelta(seconds=60)


@pytest.fixture(scope="module", autouse=True)
def built():
    return pccl.torch.ProcessGroupPCCL  # compiles the backend, once for all processes


def in_processes(count, body, *arguments):
    """Runs body(rank, ...) in `count` processes with a common store, and returns their exit codes."""
    store = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    processes = [torch_processes("torch._dynamo").Process(target=_run, args=(body, rank, count, store.port, arguments)) for rank in range(count)]
    for process in processes:
        process.start()
    for process in processes:
        process.join(100)
    return [process.exitcode for process in processes]


def _run(body, rank, count, port, arguments):
    store = dist.TCPStore("127.0.0.1", port, is_master=False)
    dist.init_process_group("pccl", store=store, rank=rank, world_size=count, timeout=_LIMIT)
    body(rank, *arguments)
    dist.destroy_process_group()


@pytest.mark.parametrize("world_size", [3])  # `make test-torch` runs them all, with 2, 3 and 4
def test_collectives_pass_the_tests_of_pytorch(world_size):
    suite = pathlib.Path(__file__).parents[1] / "helpers/pytorch_suite.py"
    names = [argument for word in SOME.split(" or ") for argument in ("-k", word)]
    done = subprocess.run(
        [sys.executable, str(suite), *names], env={**os.environ, "WORLD_SIZE": str(world_size)}, capture_output=True, text=True, timeout=170
    )
    assert done.returncode == 0, done.stderr[-4000:]
    assert "Ran " in done.stderr


@pytest.mark.parametrize("victim", [0, 1, 2])
def test_lost_rank_is_named_and_the_others_continue(victim):
    codes = in_processes(3, _lose, victim)
    assert codes == [-signal.SIGKILL if rank == victim else 0 for rank in range(3)]


def _lose(rank, victim):
    tensor = torch.full((1000,), float(rank))
    dist.all_reduce(tensor.clone())
    if rank == victim:
        os.kill(os.getpid(), signal.SIGKILL)
    mine = tensor.clone()
    with pytest.raises(RuntimeError) as raised:
        for _ in range(2):  # the first one may have ended before the loss
            dist.all_reduce(mine)
    assert f"rank {victim} of the process group lost (host {socket.gethostname()}): " in str(raised.value), str(raised.value)
    assert torch.equal(mine, tensor), "the input is intact"
    with pytest.raises(RuntimeError, match="the process group has ended"):
        dist.all_reduce(mine)
    pccl.torch.reconfigure()
    assert dist.get_world_size() == 2 and dist.get_rank() == rank - (rank > victim)
    dist.all_reduce(mine)
    assert mine[0] == 3 - victim


@pytest.mark.parametrize("victim", [0, 2])
def test_survivors_repeat_a_step_of_ddp(victim):
    assert in_processes(3, _repeat_step, victim) == [-signal.SIGKILL if rank == victim else 0 for rank in range(3)]


def _repeat_step(rank, victim):
    """The guide's loop. The victim ends between two buckets. Each gradient is the mean of the ranks."""
    net = torch.nn.Module()
    net.weights = weights = torch.nn.ParameterList(torch.zeros(1000) for _ in range(4))
    net.forward = lambda _: rank * sum(one.sum() for one in weights)
    model, optimizer = torch.nn.parallel.DistributedDataParallel(net, bucket_cap_mb=0.001), torch.optim.SGD(weights, 1)

    def train_step():
        optimizer.zero_grad()
        model(None).backward()
        optimizer.step()

    for step in range(5):
        if (rank, step) == (victim, 3):
            weights[1].register_hook(lambda _: os.kill(os.getpid(), signal.SIGKILL))
        try:
            train_step()
        except dist.DistBackendError:
            pccl.torch.reconfigure()
            model = torch.nn.parallel.DistributedDataParallel(net)
            train_step()
    assert all(torch.allclose(one, torch.tensor(-3.0 - (3 - victim))) for one in weights)


@pytest.mark.parametrize("most_s", [None, pytest.param(20, marks=pytest.mark.timed)])
@pytest.mark.parametrize("late", [1, 3])
def test_rank_lost_while_others_reconfigure_is_left_out(late, most_s):
    codes = in_processes(4, _lose_twice, late, most_s)
    assert codes == [0 if rank in (0, 4 - late) else -signal.SIGKILL for rank in range(4)]


def _lose_twice(rank, late, most_s):
    """Rank 2 is lost. Rank `late` is lost when the others have decided to continue with it."""
    name = dist.group.WORLD._get_backend(torch.device("cpu")).membership().name
    dist.barrier()
    if rank == 2:
        os.kill(os.getpid(), signal.SIGKILL)
    with pytest.raises(RuntimeError):
        for _ in range(2):
            dist.barrier()
    if rank == late:
        store_of(dist.group.WORLD).wait([f"pccl/successor/{name}"])
        os.kill(os.getpid(), signal.SIGKILL)
    start = time.monotonic()
    pccl.torch.reconfigure()
    assert most_s is None or time.monotonic() - start < most_s, "the timeout is 60 s"
    assert dist.get_world_size() == 2
    tensor = torch.ones(1)
    dist.all_reduce(tensor)
    assert tensor.item() == 2


def test_reconfigure_waits_until_the_loss_is_reported():
    from pccl.torch._backend._succession import Succession

    class Membership:
        name, handle_of, why_cut_off = "group", str, str
        answers = [[0, 1, 2], [0, 1, 2], [0, 2]]  # the connection closed before the master reported the loss

        def survivors(self):
            return self.answers.pop(0)

    assert Succession(dist.HashStore(), Membership(), 3, "0", 60).proposal(60) == ["0", "2"]


def test_new_rank_joins():
    assert in_processes(3, _admit) == [0, 0, 0]


def _admit(rank):
    """Two ranks form a group, and the third one joins them."""
    store = dist.distributed_c10d._get_default_store()
    store.set(f"handle{rank}", pccl.torch.reconfigure_handle())
    handles = [store.get(f"handle{other}").decode() for other in range(3)]
    if rank < 2:
        pccl.torch.reconfigure(handles=handles[:2], uuid=1)
        tensor = torch.ones(1)
        dist.all_reduce(tensor)
        assert tensor.item() == 2
    pccl.torch.reconfigure(handles=handles, uuid=2)
    tensor = torch.ones(1)
    dist.all_reduce(tensor)
    assert tensor.item() == 3


def test_call_that_others_do_not_make_ends_with_its_timeout():
    assert in_processes(2, _wait_alone) == [0, 0]


def _time_out(group):
    """Returns the seconds after which a call of this rank alone has failed. The group's timeout is 1 s."""
    start = time.monotonic()
    with pytest.raises(RuntimeError, match=r"all_reduce Timed out waiting 1000 ms: rank 1 \(host .*\) has not made the call"):
        dist.all_reduce(torch.ones(1), group=group)
    return time.monotonic() - start


def _wait_alone(rank):
    group = dist.new_group([0, 1])
    if rank == 0:
        group.set_timeout(datetime.timedelta(seconds=1))
        assert _time_out(group) > 0.9
    dist.barrier()


@pytest.mark.timed
def test_timeout_of_a_new_group_ends_a_call_in_time():
    assert in_processes(2, _wait_alone_in_time) == [0, 0]


def _wait_alone_in_time(rank):
    group = dist.new_group([0, 1], timeout=datetime.timedelta(seconds=1))
    if rank == 0:
        assert 0.9 < _time_out(group) < 10
    dist.barrier()


def test_different_calls_are_named():
    assert in_processes(2, _differ) == [0, 0]


def _differ(rank):
    with pytest.raises(RuntimeError, match="calls all_reduce with count 3") as raised:
        dist.all_reduce(torch.ones(3 + rank))
    assert "count 4" in str(raised.value)
    dist.barrier()  # the group works


def test_empty_tensors_are_compared():
    assert in_processes(3, _differ_by_an_empty_tensor) == [0, 0, 0]


def _differ_by_an_empty_tensor(rank):
    calls = [
        lambda count: dist.all_reduce(torch.ones(count)),
        lambda count: dist.broadcast(torch.ones(count), 0),
        lambda count: dist.reduce(torch.ones(count), 2),
        lambda count: dist.all_gather([torch.ones(count) for _ in range(3)], torch.ones(count)),
        lambda count: dist.reduce_scatter(torch.ones(count), [torch.ones(count) for _ in range(3)]),
    ]
    for call in calls:
        call(0)
        for empty_rank in range(3):
            with pytest.raises(RuntimeError, match="calls a collective with empty tensors"):
                call(0 if rank == empty_rank else 4)
    dist.all_reduce(total := torch.ones(1))
    assert total.item() == 3


def test_sparse_tensors_can_be_empty_at_some_ranks():
    assert in_processes(2, _reduce_sparse) == [0, 0]


def _reduce_sparse(rank):
    entries = torch.tensor([[2, 3]]) if rank == 1 else torch.zeros(1, 0, dtype=torch.long)
    tensor = torch.sparse_coo_tensor(entries, torch.ones(entries.shape[1], 5), (4, 5))
    dist.all_reduce(tensor)
    assert tensor.to_dense().sum(1).tolist() == [0, 0, 5, 5]
    flags = torch.tensor([True, rank == 0, False])
    dist.all_reduce(flags, dist.ReduceOp.MIN)
    assert flags.tolist() == [True, False, False]


def test_asynchronous_work():
    assert in_processes(2, _asynchronous) == [0, 0]


def _asynchronous(rank):
    tensors = [torch.full((10_000,), float(i)) for i in range(20)]
    works = [dist.all_reduce(tensor, async_op=True) for tensor in tensors]
    futures = [work.get_future() for work in works[:10]]
    assert [future.wait()[0][0].item() for future in futures] == [2.0 * i for i in range(10)]
    for work in reversed(works):
        work.wait()
    assert all(work.is_completed() for work in works) and tensors[19][0] == 38
    dropped = torch.ones(1_000_000)
    dist.all_reduce(dropped, async_op=True)  # nobody waits for it
    received = torch.zeros(5)
    work = dist.irecv(received, 1 - rank, tag=3)
    dist.barrier()  # does not wait for the message
    assert not work.is_completed()
    dist.barrier()  # the other rank must not send before that check
    dist.send(torch.full((5,), float(rank)), 1 - rank, tag=3)
    work.wait()
    assert received[0] == 1 - rank


def test_abort_hook_dumps_the_flight_recorder():
    assert in_processes(3, _record) == [0, 0, -signal.SIGKILL]


def _record(rank):
    from torch._C._distributed_c10d import _dump_fr_trace_json

    group, dumps = dist.group.WORLD, []
    group.register_abort_hook(1, lambda: 1 / 0)  # stops neither the next hook nor the error of the call
    group.register_abort_hook(2, lambda: dumps.append(json.loads(_dump_fr_trace_json(backend="pccl"))))
    group.register_abort_hook(3, dumps.clear)
    group.unregister_abort_hook(3)
    dist.all_reduce(torch.ones(5))
    if rank == 2:
        os.kill(os.getpid(), signal.SIGKILL)
    for _ in range(2):
        with pytest.raises(RuntimeError, match="lost"):
            dist.all_reduce(torch.ones(7))
    assert [[entry["input_sizes"] for entry in dump["entries"]] for dump in dumps] == [[[[5]], [[7]]]]
    pccl.torch.reconfigure()
    store = dist.distributed_c10d._get_default_store()
    if rank == 0:
        group.set_timeout(datetime.timedelta(seconds=0.2))
        with pytest.raises(RuntimeError, match="Timed out"):
            dist.all_reduce(torch.ones(1))
        store.set("timed out", "")
    else:
        store.wait(["timed out"])
        group.abort()
        with pytest.raises(RuntimeError, match="aborted at rank 1"):
            dist.barrier()
    assert len(dumps) == 2


def test_transposed_tensors_keep_their_order():
    assert in_processes(2, _transpose) == [0, 0]


def _transpose(rank):
    values = torch.arange(6.0).view(2, 3)
    received, gathered, scattered, reduced = (torch.zeros(3, 2).t() for _ in range(4))
    dist.send(values.t().contiguous().t(), 1 - rank)
    assert dist.recv(received) == 1 - rank
    dist.all_gather_into_tensor(gathered, values[rank : rank + 1])
    dist.scatter(scattered, [values, values] if rank == 0 else None, 0)
    dist.reduce_scatter(reduced, [values, values], dist.ReduceOp.MAX)
    assert [tensor.tolist() for tensor in (received, gathered, scattered, reduced)] == [values.tolist()] * 4


def test_callback_can_wait_for_another_collective():
    assert in_processes(2, _chain) == [0, 0]


def _chain(rank):
    """As PyTorch's PowerSGD hook does. Rank 1 starts late, so that the callback of rank 0 runs in a thread of the backend."""
    signal.alarm(60)
    store = dist.distributed_c10d._get_default_store()
    if rank == 1:
        store.wait(["chained"])
    first = dist.all_reduce(torch.ones(1), async_op=True).get_future()
    second = first.then(lambda done: dist.all_reduce(done.value()[0], async_op=True).get_future().wait())
    store.set("chained", "")
    assert second.wait()[0].item() == 4


def test_call_after_a_loss_ends_the_group():
    assert in_processes(3, _call_after_loss) == [0, 0, -signal.SIGKILL]


def _call_after_loss(rank):
    dist.barrier()
    if rank == 2:
        os.kill(os.getpid(), signal.SIGKILL)
    until(lambda: pccl.torch.survivors()[-1] != 2)
    with pytest.raises(RuntimeError, match="of the process group lost"):
        if rank == 0:
            dist.all_gather(list(torch.ones(3, 1)), torch.ones(1), async_op=True).get_future().wait()
        else:
            dist.send(torch.ones(1), 2)
    with pytest.raises(RuntimeError, match="the process group has ended"):
        dist.barrier()


def test_split_group_has_its_own_ranks():
    assert in_processes(3, _split) == [0, 0, 0]


def _split(rank):
    """torch.distributed.split_group needs an accelerator, and then calls this method."""
    ranks = [1] if rank == 1 else [0, 2]
    group = dist.group.WORLD.split_group(ranks, timeout=_LIMIT / 2, group_name=f"of {ranks}")
    assert (group.rank(), group.size()) == (ranks.index(rank), len(ranks))
    assert [one._get_backend(torch.device("cpu")).options._timeout for one in (dist.group.WORLD, group)] == [_LIMIT, _LIMIT / 2]
    tensor = torch.tensor([10.0**rank])
    dist.all_reduce(tensor, group=group)
    assert tensor.item() == (10 if rank == 1 else 101)
    dist.barrier()
    group.shutdown()


def test_only_the_options_select_a_running_master(master):
    assert in_processes(2, _use_master, master) == [0, 0]


def _use_master(rank, master):
    os.environ["PCCL_MASTER"] = master
    for options, peers in ((None, 0), (pccl.torch.ProcessGroupOptions(master=master), 2)):
        group = dist.new_group(pg_options=options)
        assert len(pccl.read_status(master)["members"]) == peers
        dist.barrier(group)


@pytest.mark.parametrize("size", [2, 3])
def test_ddp_gives_the_gradients_of_gloo(size):
    assert in_processes(size, _compare_with_gloo) == [0] * size


def _compare_with_gloo(rank):
    gradients = []
    for group in (None, dist.new_group(backend="gloo")):
        torch.manual_seed(rank)
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(300, 300), process_group=group)
        model(torch.randn(8, 300)).square().sum().backward()
        gradients.append(model.module.weight.grad)
    first = gradients[0].clone()
    dist.broadcast(first, 0)
    assert torch.equal(first, gradients[0]), "all ranks have the same bits"
    # The sum of two values does not depend on their order.
    torch.testing.assert_close(*gradients, rtol=0, atol=0 if dist.get_world_size() == 2 else 2**-22 * first.abs().max().item())


def _callback_waits_for_queued_work(rank, store):
    if rank == 1:
        store.wait(["chained"])
    first, second = (dist.all_reduce(torch.ones(1), async_op=True) for _ in range(2))
    chained = first.get_future().then(lambda _: second.wait())
    store.set("chained", "")
    assert chained.wait()


def _group_of_one_keeps_versions(rank, store):
    group, tensor = dist.new_subgroups(1)[0], torch.ones(2)
    dist.all_reduce(tensor, group=group)
    dist.all_gather_single(tensor, tensor, group=group)
    dist.reduce_scatter_single(tensor, tensor, group=group)
    assert tensor._version == 0


def _calls_with_former_torch_names_complete(rank, store):
    whole, part = torch.ones(2), torch.ones(1)
    for names, arguments in (
        (("_allgather_base", "all_gather_single"), (whole, part)),
        (("_reduce_scatter_base", "reduce_scatter_single"), (part, whole)),
        (("alltoall_base", "all_to_all_single"), (whole, torch.ones(2), [], [])),
        (("allgather_into_tensor_coalesced", "all_gather_single_coalesced"), ([whole], [part])),
        (("reduce_scatter_tensor_coalesced", "reduce_scatter_single_coalesced"), ([part], [whole])),
    ):
        for name in names:
            work = getattr(dist.group.WORLD, name)(*arguments)
            assert work.wait() and work.is_completed(), name


def _shutdown_frees_abort_hooks(rank, store):
    def hook():
        pass

    dist.group.WORLD.register_abort_hook(1, hook)
    hook = weakref.ref(hook)
    dist.group.WORLD.shutdown()
    assert hook() is None


def _store_serves_a_second_group(rank, store):
    reused = dist.PrefixStore("reused", store)
    for _ in range(2):
        dist.destroy_process_group()
        dist.init_process_group("pccl", store=reused, rank=rank, world_size=2, timeout=_LIMIT)
        dist.barrier()


@pytest.mark.parametrize("body", [
    _callback_waits_for_queued_work, _group_of_one_keeps_versions, _calls_with_former_torch_names_complete, _shutdown_frees_abort_hooks,
    _store_serves_a_second_group,
])
def test_two_ranks(body):
    assert in_processes(2, _without_hanging, body) == [0, 0]


def _without_hanging(rank, body):
    """Both ranks stay until the end, because a rank that leaves would end the waits of the other one."""
    signal.alarm(30)
    store = dist.distributed_c10d._get_default_store()
    body(rank, store)
    store.set(f"done{rank}", "")
    store.wait([f"done{1 - rank}"])


def test_survivors_finish_their_messages():
    assert in_processes(3, _receive_after_a_loss) == [0, 0, -signal.SIGKILL]


def _receive_after_a_loss(rank):
    """The receive of rank 0 is in flight when its group ends. Rank 1 has made no call since the loss, so it can still send."""
    store, received = dist.distributed_c10d._get_default_store(), torch.zeros(1)
    work = dist.irecv(received, 1) if rank == 0 else None
    dist.barrier()
    if rank == 2:
        os.kill(os.getpid(), signal.SIGKILL)
    if rank == 1:
        store.wait(["ended"])
        dist.send(torch.ones(1), 0)
        store.wait(["received"])
        return
    until(lambda: pccl.torch.survivors() == [0, 1])
    with pytest.raises(dist.DistBackendError, match="rank 2 of the process group lost"):
        dist.barrier()
    with pytest.raises(dist.DistBackendError, match="Timed out"):
        work.wait(datetime.timedelta(seconds=0.05))
    store.set("ended", "")
    assert work.wait() and received == 1
    store.set("received", "")


def test_pytorch_without_reconfigure_is_named(monkeypatch):
    monkeypatch.delattr(dist, "_reconfigure")
    with pytest.raises(RuntimeError, match=r"has no torch.distributed._reconfigure. Upgrade PyTorch"):
        pccl.torch.reconfigure()
