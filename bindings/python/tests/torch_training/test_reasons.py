"""The reason of a failure reaches Python as a code, in all processes of an island."""

import os
import pathlib
import pickle
import re
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pccl.torch
import pytest
import torch
import torch.distributed as dist
from pccl._errors import Reason
from world import torch_processes, until


def test_python_has_the_codes_of_the_library() -> None:
    header = (pathlib.Path(__file__).parents[4] / "src/base/result.h").read_text()
    names = re.findall(r"^    (\w+),", header.split("enum class ErrorReason")[1].split("};")[0], re.MULTILINE)
    assert list(enumerate(names)) == [(one.value, one.name.lower()) for one in Reason]


def test_reason_belongs_to_one_failure(tmp_path: pathlib.Path) -> None:
    trainer, path = pccl.torch.Local(torch.nn.Linear(1, 1)), tmp_path / "could not be written" / "state"
    for call, reason in ((trainer.save, Reason.CHECKPOINT_NOT_WRITTEN), (trainer.load, Reason.NONE)):
        with pytest.raises(pccl.PCCLError) as raised:
            call(path)
        assert pickle.loads(pickle.dumps(raised.value))._reason == reason


def trainer_with(master: str, name: str, kind: str, size: int) -> pccl.torch.Trainer:
    model, values = torch.nn.Linear(1, 1), torch.ones(size)
    if kind == "buffer":
        model.register_buffer(name, values)
    else:
        model.register_parameter(name, torch.nn.Parameter(values, kind == "trained"))
    return pccl.torch.DiLoCo(model, communicator=pccl.Communicator(master), sync_every=1, share_frozen="compare")


@pytest.mark.parametrize(
    ("name", "of_run", "own", "reason"),
    [
        ("extra", "frozen", "frozen", Reason.FROZEN_DIFFERS),
        ("extra", "buffer", "buffer", Reason.BUFFER_DIFFERS),
        ("extra", "buffer", "frozen", Reason.NONE),
        ("extra", "trained", "trained", Reason.NONE),
        ("so this restarted peer has nothing to train", "buffer", "buffer", Reason.BUFFER_DIFFERS),
    ],
)
def test_refusal_has_the_kind_of_the_tensor(master: str, name: str, of_run: str, own: str, reason: Reason) -> None:
    with ThreadPoolExecutor() as pool, trainer_with(master, name, of_run, 2) as member:
        joined = pool.submit(trainer_with(master, name, own, 3).join, timeout=30)
        while not joined.done():
            member.step()
    error = joined.exception()
    assert error._reason == reason and ("=False at every peer" in error.message) == (reason != Reason.NONE)


def restarted(master: str, folder: pathlib.Path, shape: tuple[int, int], rank: int) -> None:
    dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
    began_ms, mesh = int(time.time() * 1000), SimpleNamespace(ndim=2, mesh=torch.arange(2).reshape(shape))
    with pccl.torch.Island(master, mesh=mesh) as island:
        with pccl.torch.DiLoCo(torch.nn.Linear(1, 1), island=island, sync_every=1) as trainer:
            trainer.step()
    until(lambda: not pccl.read_status(master)["members"])
    os.environ["PCCL_LEAVE_FILE"] = f"{folder}/{rank}"
    (folder / f"{rank}.restarted").write_text(f"{began_ms}\n")
    with pytest.raises(SystemExit) as raised:
        pccl.torch.DiLoCo(torch.nn.Linear(1, 1), island=pccl.torch.Island(master, mesh=mesh), sync_every=1).join()
    assert raised.value.code == 69
    dist.barrier()
    dist.destroy_process_group()


@pytest.mark.parametrize("shape", [(2, 1), (1, 2)], ids=["replicas", "shards"])
def test_whole_island_learns_that_its_run_has_finished(master: str, tmp_path: pathlib.Path, shape: tuple[int, int]) -> None:
    processes = [
        torch_processes().Process(target=restarted, args=(master, tmp_path, shape, rank), daemon=True) for rank in (0, 1)
    ]
    for process in processes:
        process.start()
    for process in processes:
        process.join(60)
    assert [process.exitcode for process in processes] == [0, 0]
