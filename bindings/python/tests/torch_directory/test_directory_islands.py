"""Any layout of an island loads any checkpoint of `checkpoint_dir`."""

import contextlib
import errno
import shutil
import subprocess
import sys
import threading

import pccl
import pccl.torch as methods
import pytest
import torch
import torch.distributed as dist
from pccl.torch._checkpoint import _store
from pccl.torch._checkpoint._directory import _background_copy, _resume, _snapshot
from saving import Net, Program, alone, exported, folders, pace, steps_in
from world import Master, torch_processes
from world import program as tool


def sharded():
    from torch.distributed.fsdp import fully_shard

    return fully_shard(Net())


def replicated():
    return torch.nn.parallel.DistributedDataParallel(Net())


def process(meeting, rank, size, body, arguments):
    torch.set_num_threads(1)
    pace(None, 0.0)
    _resume._PROBE_S = 0.0
    dist.init_process_group("gloo", init_method=f"file://{meeting}", rank=rank, world_size=size)
    body(*arguments)
    dist.barrier()
    dist.destroy_process_group()


def island(size, body, directory, *arguments):
    context = torch_processes("torch._dynamo", "torch.distributed.fsdp", "torch.distributed.checkpoint")
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        given = size, body, (f"127.0.0.1:{node.port}", directory, *arguments)
        processes = [context.Process(target=process, args=(f"{directory}.{node.port}", rank, *given)) for rank in range(size)]
        try:
            for one in processes:
                one.start()
            for one in processes:
                one.join(90)
                assert one.exitcode == 0
        finally:
            for one in processes:
                one.kill()


def train(master, directory, make, method, first, stop):
    """The data is the same in all processes and epochs, so every layout makes the same steps."""
    program = Program(master, directory, make=make, method=method, shuffles=False).train(stop, Program.await_save)
    assert program.first == first and program.peer.save_failure is None
    dist.barrier()
    if stop is None:
        assert program.values() == exported(directory)[1]
        again = Program(master, directory, make=make, method=method, seed=1).train()
        assert again.peer.status.run_finished and again.values() == program.values()


@pytest.mark.parametrize(
    "method", [methods.EagerDiLoCo, *(pytest.param(one, marks=pytest.mark.slow) for one in (methods.DiLoCo, methods.Local))]
)
def test_run_continues_through_other_layouts(tmp_path, method):
    run, single = tmp_path / "run", tmp_path / "single"
    island(4, train, run, sharded, method, 0, 6)
    alone(shutil.copytree(run, single), method=method, shuffles=False)
    island(2, train, run, sharded, method, 6, 9)
    island(2, train, run, replicated, method, 9, 14)
    island(2, train, run, sharded, method, 14, None)
    for name, (_, values) in alone(None, method=method, shuffles=False).values().items():
        for directory in (run, single):
            torch.testing.assert_close(exported(directory)[1][name][1], values, atol=1e-4, rtol=1e-4)


def damage_and_resume(master, directory, make):
    train(master, directory, make, methods.AutoDiLoCo, 0, 6)
    for folder in folders(directory):
        if "000000006" in folder.name and dist.get_rank() == 0:
            (folder / "1-of-2.safetensors").write_bytes(b"")
    earlier = max(set(steps_in(directory)) - {6})
    dist.barrier()
    train(master, directory, make, methods.AutoDiLoCo, earlier, None)
    with pytest.raises(ValueError, match="process 1 of this island has another checkpoint_dir"):
        Program(master, f"{directory}{dist.get_rank()}", make=make).train()
    with methods.Island(master) as by_hand, pytest.raises(ValueError, match="cannot put this model together"):
        Program(None, directory, island=by_hand)


@pytest.mark.slow
@pytest.mark.parametrize("make", [replicated, sharded])
def test_processes_agree_on_damage_and_errors(tmp_path, make):
    island(2, damage_and_resume, tmp_path / "run", make)


def obey(_, directory, make, master, admin):
    first = 0
    pace(None, 1000.0)
    for orders in (["save", "pause"], ["finish"]):
        program, outcomes = Program(master, directory, 10**6, methods.AutoDiLoCo, make=make), []
        commands = [[tool("pccl-ctl"), "--master", admin, "--yes", order] for order in orders if dist.get_rank() == 0]
        operator = threading.Thread(target=outcomes.extend, args=(map(subprocess.call, commands),))
        program.train(None, lambda program, operator=operator: len(program.seen) == 3 and operator.start())
        operator.join()
        assert outcomes == [0] * len(commands) and program.first == first and program.peer.status.left == ("pause" in orders)
        first = program.peer.steps
        assert exported(directory) == (first, program.values())


@pytest.mark.slow
@pytest.mark.parametrize("make", [replicated, sharded])
def test_island_saves_pauses_and_finishes_on_orders(tmp_path, make):
    journal = "--journal", tmp_path / "journal"
    with Master(tool("pccl-master").parents[1], "--listen", "127.0.0.1:0", *journal) as master:
        admin = subprocess.check_output([tool("pccl-master"), "token", "new", "--role", "admin", *journal], text=True).strip()
        island(2, obey, tmp_path / "run", make, master.address, admin)


def end_after_each_epoch(master, directory):
    """By a failure in the first two jobs, and then by `sys.exit`."""
    epochs = []
    pace(None, cheap_s=60.0)
    for job in range(4):
        model = replicated()
        peer = methods.Participant(model, loader=range(8), epochs=4, master=master, checkpoint_dir=directory)
        with contextlib.suppress(SystemExit, ZeroDivisionError), peer:
            for epoch in peer.epochs():
                for _ in peer.batches():
                    peer.step()
                epochs.append(epoch)
                sys.exit(0 // (job > 1))
        dist.barrier()
    assert epochs == [0, 0, 1, 2]


def test_island_that_ends_after_each_epoch_advances(tmp_path):
    island(2, end_after_each_epoch, tmp_path / "run")


def train_with_quota(master, directory):
    def fill(store, path, content, fill=_store._Disk._fill):
        if len({one.parent for one in directory.glob("step-*/*.json")} - {type(directory)(path).parent}) > 3:
            raise OSError(errno.EIO, "refused")
        fill(store, path, content)

    def step(program):
        program.await_save()
        assert program.peer.save_failure is None
        dist.barrier()

    _store._Disk._fill = fill
    assert Program(master, directory, total=7, make=replicated).train(None, step).peer.save_failure is None


def test_island_makes_room_in_a_store_with_a_quota(tmp_path):
    island(2, train_with_quota, tmp_path / "run")
    # The first process keeps fewer checkpoints only after a refusal of its own. The other one can have made room before that.
    assert steps_in(tmp_path / "run") in ([5, 6, 7], [4, 5, 6, 7])


def discard_second_copy(master, directory, rank):
    copy_to, copies, failures = _snapshot.Snapshot.copy_to, [], []

    def changed():
        raise _background_copy.ChangedDuringCopy("a test has changed a tensor")

    def copy(snapshot, *arguments):
        copy_to(snapshot, *arguments)
        copies.append(snapshot)
        if len(copies) == 2 and dist.get_rank() == rank:
            snapshot.copies.append(changed)

    def after_step(program):
        program.await_save()
        failures.append(program.peer.save_failure)

    _snapshot.Snapshot.copy_to = copy
    program = Program(master, directory, make=sharded, shuffles=False).train(None, after_step)
    assert len(copies) > 4 and not any(failures) and program.peer.save_failure is None


@pytest.mark.parametrize("rank", [0, 1])
def test_copy_that_one_shard_discards_is_no_failure_of_the_others(tmp_path, rank):
    island(2, discard_second_copy, tmp_path / "run", rank)
    assert exported(tmp_path / "run")[0] == 20 and not list(tmp_path.glob("run/*/discarded"))
