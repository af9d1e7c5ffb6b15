"""The backend "pccl": one master for all groups of a job, silent ranks, the words of errors, and quantization."""

import datetime
import os
import pathlib
import re
import signal
import socket
import struct
import time

import pytest
from pccl.torch._backend._meeting import silence_s
from test_process_groups import KILLED, LIMIT, built, die, dist, in_processes, meet, pccl, see_loss, torch, total  # noqa: F401
from world import until

HOST = r"\(host [^)]+\)"


def seconds(count):
    return datetime.timedelta(seconds=count)


def start(rank, store, size, timeout=LIMIT, **more):
    dist.init_process_group("pccl", store=dist.PrefixStore("job", store), rank=rank, world_size=size, timeout=timeout, **more)


def masters():
    return [child for file in pathlib.Path("/proc/self/task").glob("*/children") for child in file.read_text().split()]


def sent_bytes():
    """Returns the bytes that this process has sent over its open TCP connections."""
    total = 0
    for entry in pathlib.Path("/proc/self/fd").iterdir():
        try:
            with socket.fromfd(int(entry.name), socket.AF_INET, socket.SOCK_STREAM) as connection:
                info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 128)
        except OSError:
            continue
        total += struct.unpack_from("Q", info, 120)[0]  # tcpi_bytes_acked
    return total


def test_one_master_serves_all_groups_and_errors_name_ranks():
    assert in_processes(4, _groups_and_errors) == [0, 0, 0, KILLED]


def _groups_and_errors(rank, store):
    upper, brief = dist.new_group([1, 2, 3]), dist.new_group([1, 2, 3])
    assert len(masters()) == (rank == 0)
    if rank > 0:
        assert total(rank, upper) == 6
        with pytest.raises(RuntimeError, match=rf"failed at rank {rank}: the calls differ: .*rank 3 {HOST} calls barrier"):
            dist.barrier(upper) if rank == 3 else total(group=upper)
    if rank == 1:
        store.wait(["launched"])
        brief.set_timeout(seconds(3))
        with pytest.raises(RuntimeError, match=rf"all_gather_into_tensor Timed out waiting 3000 ms: rank 3 {HOST} has not made"):
            dist.all_gather_into_tensor(torch.ones(3), torch.ones(1), brief)
        kept = dist.irecv(torch.ones(1), 3, upper)  # the group would end if a receive were dropped after its timeout
        with pytest.raises(RuntimeError, match=rf"recv Timed out waiting 10 ms for rank 3 {HOST}"):
            kept.wait(seconds(0.01))
    if rank == 2:
        work = dist.all_gather_into_tensor(torch.ones(3), torch.ones(1), brief, async_op=True)
        store.set("launched", "")
        with pytest.raises(RuntimeError, match=rf"rank 1 {HOST} aborted its calls; rank 3 {HOST} had not made the call"):
            work.wait()
    meet(rank, store, "before the loss", range(4))
    if rank == 3:
        die()
    text = see_loss(upper if rank else None).partition("\nException raised")[0]
    assert text.startswith(f"all_reduce failed at rank {rank}: rank 3 of the process group lost"), text
    assert not re.search(r"peer \d|pccl[A-Z]", text), text
    pccl.torch.reconfigure()
    assert total() == 3 and len(masters()) == (rank == 0)


def test_failed_formation_names_its_cause_at_all_ranks():
    assert in_processes(3, _fail_to_form, size=0) == [0, 0, 0]


def _fail_to_form(rank, store):
    if rank == 2:
        os.environ["PCCL_INTERFACE"] = "nothing0"
    with pytest.raises(dist.DistBackendError, match=r"at rank 2: PCCL_INTERFACE is 'nothing0', but .* Set one of lo"):
        start(rank, store, 3)
    os.environ.pop("PCCL_INTERFACE", None)
    meet(rank, store, "again", range(3))
    if rank != 1:
        with pytest.raises(dist.DistBackendError, match="Timed out waiting 2000 ms: rank 1 has not come"):
            start(rank, store, 3, seconds(2))


def test_two_jobs_share_an_outside_master(monkeypatch):
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        assert in_processes(4, _Outside(node.join_string), size=0) == [0] * 4
        until(lambda: not node.status()["members"])


class _Outside:
    def __init__(self, master):
        self.master = master

    def __call__(self, rank, store):
        os.environ["PCCL_TORCH_MASTER"] = self.master
        start(rank % 2, dist.PrefixStore(str(rank // 2), store), 2)
        assert total(rank) == total(rank, dist.new_group()) == (1, 5)[rank // 2] and not masters()
        meet(rank, store, "formed", range(4))
        if rank == 0:
            until(lambda: [peer["name"] for peer in pccl.read_status(self.master)["members"]].count("rank 1") == 4)
            with pytest.raises(pccl.PCCLError, match="serves the process groups of a PyTorch job"):
                pccl.Communicator(self.master).connect(1)
        meet(rank, store, "seen", range(4))


@pytest.mark.parametrize(
    ("timeout", "reconfigures", "variable", "limit"),
    [(1800, False, "", 60), (50, False, "", 25), (5, False, "", 10), (1800, True, "", 10), (5, True, " 90s", 90)],
)
def test_limit_of_silence(monkeypatch, timeout, reconfigures, variable, limit):
    monkeypatch.setenv("PCCL_TORCH_SILENCE", variable)
    assert silence_s(seconds(timeout), reconfigures) == limit


@pytest.mark.parametrize("text", ["0", "nan", "long", "1e9"])
def test_invalid_limit_of_silence_is_named(monkeypatch, text):
    monkeypatch.setenv("PCCL_TORCH_SILENCE", text)
    with pytest.raises(ValueError, match=f'PCCL_TORCH_SILENCE is "{text}"'):
        silence_s(LIMIT, False)


def test_job_outlasts_its_pause_and_loses_one_paused_rank():
    assert in_processes(3, _pause, size=0) == [0, KILLED, 0]


def _pause(rank, store):
    """Process 2 is the shell."""
    os.environ["PCCL_TORCH_SILENCE"] = "4"
    store.set(f"pid {rank}", str(os.getpid()))
    if rank < 2:
        start(rank, store, 2)
    meet(rank, store, "ready", range(3))
    pids = [int(store.get(f"pid {other}")) for other in range(2)]
    if rank == 2:
        for number, pause_s in ((signal.SIGSTOP, 6), (signal.SIGCONT, 0)):
            for pid in pids:
                os.kill(pid, number)
            time.sleep(pause_s)
        return store.set("resumed", "")
    store.wait(["resumed"])
    assert total() == 2
    if rank == 1:
        os.kill(os.getpid(), signal.SIGSTOP)
    text = see_loss()
    os.kill(pids[1], signal.SIGKILL)
    assert re.search(rf"rank 1 {HOST} at .* silent for .*limit 4s; PCCL_TORCH_SILENCE sets", text), text


def test_rank_that_leaves_in_order_is_no_loss():
    assert in_processes(3, _leave_then_lose) == [0, 0, KILLED]


def _leave_then_lose(rank, store):
    membership = dist.group.WORLD._get_backend(torch.device("cpu")).membership() if rank == 0 else None
    total()
    if rank == 2:
        store.wait(["left"])
        die()
    if rank == 0:
        until(lambda: membership.survivors() == [0, 2])
        assert not membership.has_loss()
        store.set("left", "")
        until(membership.has_loss)


def test_groups_with_the_same_options_keep_their_own_timeouts():
    assert in_processes(2, _share_options, size=0) == [0, 0]


def _share_options(rank, store):
    start(rank, store, 2, pg_options=(options := pccl.torch.ProcessGroupOptions()))
    group = dist.new_group(pg_options=options, timeout=2 * LIMIT)
    assert [one._get_backend(torch.device("cpu")).options._timeout for one in (dist.group.WORLD, group)] == [LIMIT, 2 * LIMIT]
    dist.barrier()


def test_options_quantize_large_sums_and_averages():
    assert in_processes(3, _quantize, size=0) == [0, 0, KILLED]


def _quantize(rank, store):
    eight_bits = pccl.QuantizationOptions("INT8", "BLOCK_SCALE")
    with pytest.raises(TypeError, match="quantization"):
        pccl.torch.ProcessGroupOptions(quantization=8)
    options = pccl.torch.ProcessGroupOptions(quantization=eight_bits)
    assert options.quantization == eight_bits and pccl.torch.ProcessGroupOptions().quantization is None
    start(rank, store, 3)
    rounding, count = dist.new_group(pg_options=options), 3 << 16

    def error(call, count=count, dtype=torch.float32):
        values = (100 * torch.randn(count, generator=torch.Generator().manual_seed(rank))).to(dtype)
        ours, right = call(values.clone(), rounding).double(), call(values.clone(), None).double()
        return float((ours - right).norm() / right.norm())

    def reduce(op):
        return lambda values, group: dist.all_reduce(values, op, group) or values

    def scatter(values, group):
        dist.reduce_scatter_tensor(part := values.new_empty(len(values) // 3), values, group=group)
        return part

    for call in (reduce(dist.ReduceOp.SUM), reduce(dist.ReduceOp.AVG), scatter):
        assert 1e-3 < error(call) < 2e-2 and error(call, count=60_000) < 1e-6
    assert 1e-3 < error(reduce(dist.ReduceOp.SUM), dtype=torch.bfloat16) < 2e-2
    assert error(reduce(dist.ReduceOp.MAX)) == error(reduce(dist.ReduceOp.SUM), dtype=torch.int32) == 0
    overflow = torch.ones(count)
    overflow[7] = float("inf") if rank == 1 else 1
    dist.all_reduce(overflow, group=rounding)
    assert not overflow[7].isfinite(), "a scaler of gradients must see it"
    if rank == 2:
        die()
    see_loss()
    pccl.torch.reconfigure()
    rounding = dist.new_group(pg_options=options)
    assert error(reduce(dist.ReduceOp.SUM)) > 1e-3
