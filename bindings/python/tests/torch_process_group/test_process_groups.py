"""The backend "pccl": the order of asynchronous calls, at most one group after a loss, and the ways to start a group.

One set of processes makes several checks, because starting them takes most of the time.
"""

from __future__ import annotations

import datetime
import os
import pathlib
import signal
import subprocess
import sys
import threading
import warnings
from collections.abc import Callable
from typing import Any

import pytest
from world import finish, free_port, script, torch_processes, until

torch = pytest.importorskip("torch")

import pccl.torch  # noqa: E402
import torch.distributed as dist  # noqa: E402

KILLED = -signal.SIGKILL
LIMIT = datetime.timedelta(seconds=30)
Body = Callable[[int, Any], None]


@pytest.fixture(scope="module", autouse=True)
def built() -> Any:
    return pccl.torch.ProcessGroupPCCL  # compiles the backend, once for all processes


def in_processes(count: int, body: Body, size: int | None = None) -> list[int | None]:
    """Runs body(rank, store) in `count` processes, the first `size` of them in one group. Returns their exit codes."""
    store = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    arguments = (count if size is None else size, store.port)
    processes = [torch_processes("torch._dynamo").Process(target=_run, args=(body, rank, *arguments)) for rank in range(count)]
    for process in processes:
        process.start()
    for process in processes:
        process.join(60)
        process.kill()
    return [process.exitcode for process in processes]


def _run(body: Body, rank: int, size: int, port: int) -> None:
    signal.alarm(60)
    torch.set_num_threads(1)
    store = dist.TCPStore("127.0.0.1", port, is_master=False)
    if rank < size:
        dist.init_process_group("pccl", store=store, rank=rank, world_size=size, timeout=LIMIT)
    body(rank, store)
    if dist.is_initialized():
        dist.destroy_process_group()


def total(value: float = 1.0, group: Any = None) -> float:
    tensor = torch.tensor([float(value)])
    dist.all_reduce(tensor, group=group)
    return float(tensor)


def membership() -> Any:
    return dist.group.WORLD._get_backend(torch.device("cpu")).membership()


def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def kill_master() -> None:
    """Ends the masters that this process has started, as the loss of its machine does."""
    for file in pathlib.Path("/proc/self/task").glob("*/children"):
        for child in file.read_text().split():
            os.kill(int(child), signal.SIGKILL)


def meet(rank: int, store: Any, name: str, ranks: range | tuple[int, ...]) -> None:
    store.set(f"{name} {rank}", "")
    store.wait([f"{name} {other}" for other in ranks])


def see_loss(group: Any = None) -> str:
    with pytest.raises(RuntimeError) as raised:
        total(group=group)
    return str(raised.value)


# ---------------------------------------------------------------------------------------------------------- asynchronous calls


def test_asynchronous_calls_give_the_results_of_their_order() -> None:
    assert in_processes(2, _asynchronous_calls) == [0, 0]


def _asynchronous_calls(rank: int, store: Any) -> None:
    for check in (
        _barrier,
        _one_buffer,
        _one_buffer_in_one_call,
        _strides,
        _large_lists,
        _modes,
        _callbacks,
        _late_callback,
        _power_sgd,
    ):
        check(rank, dist.PrefixStore(check.__name__, store))
    _held_call_times_out(rank, store)


def _barrier(rank: int, store: Any) -> None:
    large, parts = torch.ones(2_000_000), list(torch.zeros(2, 3))
    works = [dist.all_reduce(large, async_op=True), dist.all_gather(parts, torch.full((3,), rank + 1.0), async_op=True)]
    future = dist.all_reduce(torch.ones(1), async_op=True).get_future()
    dist.barrier()
    assert large.eq(2).all() and [part[0] for part in parts] == [1, 2]
    assert future.done() and all(work.is_completed() for work in works)


def _one_buffer(rank: int, store: Any) -> None:
    """Rank 1 makes its calls when rank 0 has made all, so no launch of rank 0 may block."""
    if rank == 1:
        store.wait(["launched"])
    tensor, parts = torch.full((6,), rank + 1.0), list(torch.zeros(2, 3))
    works = [dist.broadcast(tensor, 0, async_op=True) for _ in range(2)]
    works += [dist.all_reduce(part, async_op=True) for part in (tensor[:4], tensor[2:], tensor[::2])]
    works += [dist.all_gather(parts, tensor[:3], async_op=True), dist.all_reduce(parts[1], dist.ReduceOp.PRODUCT, async_op=True)]
    store.set("launched", "")
    for work in reversed(works):
        work.wait()
    assert tensor.tolist() == [4, 2, 8, 4, 4, 2] and parts[1].tolist() == [16, 4, 64]


def _one_buffer_in_one_call(rank: int, store: Any) -> None:
    tensor = torch.tensor([1.0, 2.0]) + 10 * rank
    dist.all_to_all_single(tensor, tensor)
    assert tensor.tolist() == [1 + rank, 11 + rank]
    dist.all_gather_into_tensor(tensor, tensor[:1])
    assert tensor.tolist() == [1, 2]
    dist.reduce_scatter_tensor(tensor[:1], tensor)
    assert tensor[0] == 2 + 2 * rank
    tensor = torch.ones(3)
    dist.group.WORLD.allreduce_coalesced([tensor, tensor[1:]]).wait()
    assert tensor.tolist() == [2, 2, 2]


def _strides(rank: int, store: Any) -> None:
    values = torch.arange(8.0).view(2, 4)
    layouts = [lambda t: t.clone(), lambda t: t.t().contiguous().t(), lambda t: t.repeat_interleave(2, 1)[:, ::2]]

    def results(laid: Callable[[Any], Any]) -> list[Any]:
        def own(shift: int = 0) -> Any:
            return laid(values * (rank + 1) + shift)

        out = [own() for _ in range(13)]
        whole = laid(torch.zeros(4, 4))
        dist.broadcast(out[0], 0)
        dist.all_reduce(out[1])
        dist.reduce(out[2], 1)
        dist.all_gather(out[3:5], own())
        dist.gather(own(), out[5:7] if rank == 0 else None, 0)
        dist.scatter(out[7], [own(1), own(2)] if rank == 1 else None, 1)
        dist.reduce_scatter(out[8], [own(1), own(2)])
        dist.all_to_all(out[9:11], [own(1), own(2)])
        dist.all_to_all_single(out[11], own())
        dist.all_gather_into_tensor(whole, own())
        dist.reduce_scatter_tensor(out[12], whole)
        dist.send(own(3), 1 - rank)
        dist.recv(received := own(), 1 - rank)
        return [tensor.tolist() for tensor in (*out, whole, received)]

    expected = results(layouts[0])
    assert expected[:2] == [values.tolist(), (3 * values).tolist()]
    for first in range(3):
        assert results(layouts[(first + rank) % 3]) == expected
    expanded = torch.ones(1).expand(3) if rank == 0 else torch.zeros(3)
    dist.broadcast(expanded, 0)
    assert expanded.tolist() == [1, 1, 1]


def _large_lists(rank: int, store: Any) -> None:
    """The library uses large tensors of a list in their places, although other tensors lie between them."""
    count = 1 << 15

    def laid_out(*values: float) -> list[Any]:
        return list(torch.tensor(values).repeat_interleave(count).split(count))

    def firsts(tensors: list[Any]) -> list[float]:
        assert all(bool((tensor == tensor[0]).all()) for tensor in tensors)
        return [float(tensor[0]) for tensor in tensors]

    parts = laid_out(1.0, 0.0, 5.0, 2.0)
    between = dist.all_reduce(parts[2], async_op=True)
    dist.scatter(parts[1], [parts[3], parts[0]] if rank == 0 else None, 0)
    between.wait()
    assert firsts(parts) == [1, 2 - rank, 10, 2]

    parts = laid_out(0.0, 3.0 + rank, 0.0)
    dist.gather(parts[1], [parts[2], parts[0]] if rank == 1 else None, 1)
    assert firsts(parts) == ([4, 4, 3] if rank == 1 else [0, 3, 0])

    parts = laid_out(10.0 * rank, 0.0, 10.0 * rank + 1, 0.0)
    dist.all_to_all([parts[3], parts[1]], [parts[0], parts[2]])
    assert firsts(parts)[1::2] == [10 + rank, rank]
    dist.all_to_all([parts[2], parts[0]], [parts[0], parts[2]])  # These outputs overwrite the inputs.
    assert firsts(parts)[0::2] == [10 + rank, rank]


def _modes(rank: int, store: Any) -> None:
    """The results are copied, and the callbacks of rank 0 run, in a thread of the backend after the block has ended."""

    def modes(_: Any = None) -> tuple[bool, ...]:
        return torch.is_inference_mode_enabled(), torch.is_grad_enabled(), torch.is_autocast_enabled("cpu")

    for number, mode in enumerate((torch.inference_mode(), torch.no_grad(), torch.autocast("cpu"))):
        if rank == 1:
            store.wait([str(number)])
        with mode:
            parts = [torch.zeros(2, dtype=torch.float16, requires_grad=number == 1) for _ in range(2)]
            own, sums = torch.full((2,), rank + 1, dtype=torch.float16), torch.zeros(4, dtype=torch.float16)[::2]
            work = dist.reduce_scatter(sums, [own, own], async_op=True)
            future, expected = dist.all_gather(parts, own, async_op=True).get_future().then(modes), modes()
        store.set(str(number), "")
        assert future.wait() == expected and work.wait()
        assert torch.cat([*parts, sums]).tolist() == [1, 1, 2, 2, 3, 3]


def _callbacks(rank: int, store: Any) -> None:
    """At rank 0 each callback runs after all launches, and at rank 1 inside then()."""
    if rank == 1:
        store.wait(["launched"])
    chains = []
    for value in (1.0, 10.0, 100.0):
        future = dist.all_reduce(torch.tensor([value]), async_op=True).get_future()
        if rank == 1:
            future.wait()
        chains.append(future.then(lambda done: total(done.value()[0] + 1)).then(lambda done: total(done.value() + 1)))
    store.set("launched", "")
    assert [chain.wait() for chain in chains] == [14, 86, 806]


def _late_callback(rank: int, store: Any) -> None:
    """The second call is made before then(), so it comes before the call of the callback, although it is held."""
    if rank == 1:
        store.wait(["launched"])
    tensor = torch.ones(1)
    future = dist.all_reduce(tensor, async_op=True).get_future()
    second = dist.all_reduce(tensor, async_op=True)
    if rank == 1:
        second.wait()
    chain = future.then(lambda _: (total(100), second.wait()))
    store.set("launched", "")
    assert chain.wait() == (200, True) and tensor == 4


def _power_sgd(rank: int, store: Any) -> None:
    from torch.distributed.algorithms.ddp_comm_hooks.powerSGD_hook import PowerSGDState, powerSGD_hook

    torch.manual_seed(rank)
    layers = torch.nn.Sequential(*(torch.nn.Linear(32, 32) for _ in range(6)))
    model = torch.nn.parallel.DistributedDataParallel(layers, bucket_cap_mb=0.004)
    model.register_comm_hook(PowerSGDState(None, start_powerSGD_iter=2), powerSGD_hook)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for _ in range(15):
        optimizer.zero_grad()
        model(torch.randn(4, 32)).square().mean().backward()
        optimizer.step()
    own = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
    dist.all_gather(both := [torch.zeros_like(own) for _ in range(2)], own)
    assert torch.equal(*both)


def _held_call_times_out(rank: int, store: Any) -> None:
    if rank == 0:
        tensor = torch.ones(1)
        works = [dist.all_reduce(tensor, async_op=True) for _ in range(2)]
        with pytest.raises(RuntimeError, match="Timed out"):
            works[1].wait(datetime.timedelta(seconds=0.05))
        assert "aborted at rank 0" in see_loss()
    meet(rank, store, "end", range(2))


# ------------------------------------------------------------------------------------------------------------------ lost ranks


def test_survivors_of_the_masters_machine_form_one_group() -> None:
    assert in_processes(4, _lose_machine) == [KILLED, 0, 0, KILLED]


def _lose_machine(rank: int, store: Any) -> None:
    """Ranks 0 and 3 are lost with the master. Rank 2 notices nothing until rank 1 has decided."""
    meet(rank, store, "ready", range(4))
    name = membership().name
    if rank in (0, 3):
        kill_master()
        die()
    if rank == 2:
        store.wait([f"pccl/successor/{name}"])
    until(membership().why_cut_off)
    assert "lost the master" in see_loss()
    assert rank == 1 or pccl.torch.survivors() == [1, 2]
    with warnings.catch_warnings():
        warnings.simplefilter("error", RuntimeWarning)
        pccl.torch.reconfigure(timeout=20)
    assert (dist.get_rank(), total(rank)) == (rank - 1, 3)

    # The master alone is lost, and the two ranks see the loss in different calls.
    if rank == 2:
        with pytest.raises((RuntimeError, TypeError, ValueError)):  # it counts as a call, and reaches no other rank
            dist.all_reduce(torch.ones(1), dist.ReduceOp.BAND)
    meet(rank, store, "ahead", (1, 2))
    kill_master()
    until(membership().why_cut_off)
    see_loss()
    with pytest.raises(dist.DistBackendError, match="repeat different calls"):
        pccl.torch.reconfigure()
    assert total(rank) == 3


def test_rank_that_returns_after_the_decision_gets_an_error() -> None:
    assert in_processes(3, _return_after_decision) == [0, 0, 0]


def _return_after_decision(rank: int, store: Any) -> None:
    """Rank 0 is paused, and its master is lost. It would be the first rank of any group."""
    store.set(f"pid {rank}", str(os.getpid()))
    meet(rank, store, "ready", range(3))
    if rank == 0:
        kill_master()
        os.kill(os.getpid(), signal.SIGSTOP)
    see_loss()
    if rank == 0:
        with pytest.raises(dist.DistBackendError, match="continues without this process"):
            pccl.torch.reconfigure()
    else:
        pccl.torch.reconfigure(timeout=20)
        assert total(rank) == 3
        os.kill(int(store.get("pid 0")), signal.SIGCONT)
    _admit(rank, store, (1, 2, 0))


def _admit(rank: int, store: Any, ranks: tuple[int, ...]) -> None:
    store.set(f"handle {rank}", pccl.torch.reconfigure_handle())
    pccl.torch.reconfigure(handles=[store.get(f"handle {other}").decode() for other in ranks], uuid=1)
    assert (dist.get_rank(), total(rank)) == (ranks.index(rank), sum(ranks))
    assert dist.get_process_group_ranks(dist.group.WORLD) == list(range(len(ranks)))
    assert total(group=dist.new_group()) == len(ranks)


def test_group_shrinks_twice_and_grows() -> None:
    assert in_processes(5, _shrink_and_grow, size=4) == [KILLED, KILLED, 0, 0, 0]


def _shrink_and_grow(rank: int, store: Any) -> None:
    if rank == 4:
        dist.init_process_group("pccl", store=store, rank=0, world_size=1, timeout=LIMIT)
    else:
        handle, subgroup = pccl.torch.reconfigure_handle(), dist.new_group([0, 2, 3])
        for lost in range(2):
            meet(rank, store, f"before {lost}", range(lost, 4))
            if rank == lost:
                die()
            see_loss()
            pccl.torch.reconfigure()
            assert total() == 3 - lost
        pccl.torch.reconfigure(handles=[handle], uuid=5)  # each is alone, and keeps its handle
        assert pccl.torch.reconfigure_handle() == handle
        see_loss(subgroup)
        pccl.torch.reconfigure(subgroup)
        assert (dist.get_rank(subgroup), total(rank, subgroup)) == (rank - 2, 5)
    _admit(rank, store, (4, 2, 3))


def test_no_second_group_without_the_store() -> None:
    assert in_processes(3, _lose_store, size=0) == [KILLED, 0, 0]


def _start_with_store_of_rank_0(rank: int, store: Any) -> None:
    if rank == 0:
        own = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
        store.set("port", str(own.port))
    else:
        own = dist.TCPStore("127.0.0.1", int(store.get("port")), is_master=False)
    dist.init_process_group("pccl", store=own, rank=rank, world_size=3, timeout=LIMIT)
    meet(rank, store, "ready", range(3))


def _lose_store(rank: int, store: Any) -> None:
    """The master outlives rank 0."""
    _start_with_store_of_rank_0(rank, store)
    if rank == 0:
        die()
    see_loss()
    with pytest.raises(dist.DistBackendError, match="the store is lost"):
        pccl.torch.reconfigure()
    meet(rank, store, "refused", (1, 2))
    if rank == 1:  # the last rank needs no agreement
        until(lambda: pccl.torch.survivors() == [1])
        pccl.torch.reconfigure()
        assert (dist.get_world_size(), total()) == (1, 1)


@pytest.mark.slow
def test_paused_store_ends_reconfigure() -> None:
    assert in_processes(3, _pause_store, size=0) == [0, 0, 0]


def _pause_store(rank: int, store: Any) -> None:
    _start_with_store_of_rank_0(rank, store)
    store.set(f"pid {rank}", str(os.getpid()))
    if rank == 0:
        os.kill(os.getpid(), signal.SIGSTOP)
    see_loss()
    with pytest.raises(dist.DistBackendError, match="did not answer within 3 s" if rank else "continues without this process"):
        pccl.torch.reconfigure(timeout=4)
    if rank:
        meet(rank, store, "refused", (1, 2))
        os.kill(int(store.get("pid 0")), signal.SIGCONT)
    meet(rank, store, "end", range(3))


@pytest.mark.slow
def test_rank_that_the_master_removed_gets_an_error() -> None:
    assert in_processes(2, _return_after_removal) == [0, 0]


def _return_after_removal(rank: int, store: Any) -> None:
    """Rank 0 does not reconfigure, so the store has no decision."""
    store.set(f"pid {rank}", str(os.getpid()))
    meet(rank, store, "ready", range(2))
    if rank == 1:
        os.kill(os.getpid(), signal.SIGSTOP)
    see_loss()
    if rank == 0:
        dist.destroy_process_group()
        os.kill(int(store.get("pid 1")), signal.SIGCONT)
        return
    with pytest.raises(dist.DistBackendError, match="continues without this process"):
        pccl.torch.reconfigure()


@pytest.mark.slow
def test_loss_without_a_master_during_reconfigure() -> None:
    assert in_processes(4, _lose_next_first_rank) == [KILLED, KILLED, 0, 0]


def _lose_next_first_rank(rank: int, store: Any) -> None:
    """Rank 1 is lost after the others have chosen it to start the next master."""
    meet(rank, store, "ready", range(4))
    if rank == 1:
        store.wait([f"pccl/successor/{membership().name}"])
    if rank < 2:
        kill_master()
        die()
    see_loss()
    pccl.torch.reconfigure(timeout=12)
    assert (dist.get_rank(), total(rank)) == (rank - 2, 5)


# -------------------------------------------------------------------------------------------------------------------- launches


def test_restart_reads_no_address_of_the_last_start() -> None:
    assert in_processes(3, _restart, size=0) == [0, 0, KILLED]


def _restart(rank: int, store: Any) -> None:
    def start(own: int) -> None:
        dist.init_process_group("pccl", store=store, rank=own, world_size=2, timeout=LIMIT)

    tickets, answer, names = "0//cpu//pccl/tickets", "0//cpu//pccl/answer", set()
    if rank == 2:  # rank 0 of the first start answers a ticket, and is lost while it waits for that rank
        probe = store.clone()
        probe.add(tickets, 1)
        threading.Thread(target=lambda: (probe.wait([answer]), kill_master(), probe.set("lost", ""), die())).start()
        start(0)
    store.wait(["lost"])
    if rank == 0:
        until(lambda: int(store.get(tickets)) == 2)  # rank 1 comes first, while the store has the old address
    for _ in range(2):
        start(rank)
        group = dist.new_group(backend="gloo", timeout=LIMIT)
        assert total(group=group) == total() == 2
        names.add(group.group_name)
        dist.destroy_process_group()
    assert len(names) == 2, "Gloo gets new keys at each start"


def test_join_string_does_not_cross_the_store_in_clear() -> None:
    assert in_processes(2, _listen_to_store, size=0) == [0, 0]


def _listen_to_store(rank: int, store: Any) -> None:
    written = []

    class Tapped(dist.Store):
        def set(self, key: str, value: Any) -> None:
            written.append(value if isinstance(value, bytes) else value.encode())
            store.set(key, value)

        def multi_set(self, keys: list[str], values: list[Any]) -> None:
            list(map(self.set, keys, values))

        get, add, check, multi_get = store.get, store.add, store.check, store.multi_get

    from pccl.torch._backend._meeting import Meeting

    joined = []
    Meeting(Tapped(), rank, 2, [], LIMIT, bool).hold("", False, [], lambda master, *_: joined.append(master) or "")
    store.set(f"joined {rank}", secret := joined[0].rpartition(".")[2])
    assert store.get(f"joined {1 - rank}").decode() == secret and len(secret) == 22
    assert written and not any(secret.encode() in value for value in written)


def test_accelerate_keeps_the_name() -> None:
    pytest.importorskip("accelerate")
    assert in_processes(2, _accelerate) == [0, 0]


def _accelerate(rank: int, store: Any) -> None:
    assert "accelerate" not in sys.modules
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2", OMP_NUM_THREADS="1")
    from accelerate import PartialState

    state = PartialState(cpu=True, backend="pccl")
    assert (state.backend, state.num_processes) == ("pccl", 2)
    assert [state._prepare_backend(True, False, name)[0] for name in (None, "gloo", "nccl")] == ["gloo"] * 3


_TRAINER = """
    import sys
    for name in sys.argv[1].split(): __import__(name)
    import torch, transformers

    class Model(torch.nn.Linear):
        def forward(self, x):
            return {"loss": super().forward(x).square().mean()}

    words = ["--ddp_backend", "pccl", "--use_cpu", "--max_steps", "3", "--output_dir", sys.argv[2], "--save_strategy", "no"]
    (settings,) = transformers.HfArgumentParser(transformers.TrainingArguments).parse_args_into_dataclasses(words)
    model = Model(2, 1)
    transformers.Trainer(model, settings, train_dataset=[{"x": x} for x in torch.randn(32, 2)]).train()
    print(torch.distributed.get_backend(), model.weight.tolist())
"""


@pytest.mark.slow
def test_trainer_uses_the_backend_in_any_import_order(tmp_path: pathlib.Path) -> None:
    pytest.importorskip("transformers")
    env = {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(free_port()), "WORLD_SIZE": "2", "OMP_NUM_THREADS": "1"}
    orders = ("pccl.torch transformers.training_args", "transformers.training_args accelerate pccl.torch")
    ranks = [
        script(_TRAINER, order, tmp_path, env={**env, "RANK": str(rank), "LOCAL_RANK": str(rank)})
        for rank, order in enumerate(orders)
    ]
    first, second = (finish(rank, 110)[0].splitlines()[-1] for rank in ranks)
    assert first == second and first.startswith("pccl [[")


def test_master_needs_no_interpreter() -> None:
    assert in_processes(2, _start_without_interpreter, size=0) == [0, 0]


def _start_without_interpreter(rank: int, store: Any) -> None:
    """A frozen or embedded Python has no interpreter that it can start."""
    sys.executable = ""
    dist.init_process_group("pccl", store=store, rank=rank, world_size=2, timeout=LIMIT)
    assert total() == 2


_TRAIN = """
import os, signal, time, torch, torch.distributed as dist, pccl.torch
dist.init_process_group("pccl")
dist.barrier()
if dist.get_rank() == 0:
    os.kill(os.getpid(), signal.SIGKILL)
tensor = torch.ones(1)
try:
    dist.all_reduce(tensor)
except RuntimeError:
    pccl.torch.reconfigure()
time.sleep(1)  # torchrun looks at its processes ten times a second
dist.all_reduce(tensor)
print(f"the sum is {tensor.item()}")
"""


@pytest.mark.slow
def test_survivors_continue_under_torchrun(tmp_path: pathlib.Path) -> None:
    """The launch of docs/training/torch-distributed.md."""
    (tmp_path / "train.py").write_text(_TRAIN)
    command = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=3", "--master-addr=127.0.0.1"]
    command += [f"--master-port={free_port()}", "--no-python", "sh", "-c", f"{sys.executable} train.py || true"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=110)
    assert done.returncode == 0 and done.stdout.count("the sum is 2.0") == 2, done.stderr[-4000:]
