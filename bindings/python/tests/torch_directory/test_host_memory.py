"""The budget of host memory, and the paths of large states. tests/stress/memory_limit.py has a real limit."""

import copy
import itertools
import subprocess
import time

import pccl.torch
import pytest
import torch
from pccl.torch._checkpoint import _budget, _job, _store
from pccl.torch._checkpoint._directory import _held, _resume, _saver, _snapshot
from pccl.torch._loop import _data_check, _epoch_order
from saving import Net, alone, exported, folders, pace, steps_in
from torch.utils import data
from world import Child

GB = 10**9


@pytest.fixture
def all_large(monkeypatch):
    for module in (_held, _resume, _saver, _snapshot):
        monkeypatch.setattr(module, "SMALL_BYTES", 0)


def test_processes_of_a_host_share_the_budget(monkeypatch, tmp_path):
    monkeypatch.setattr(pccl._pccl, "available_memory", lambda: 100 * GB)
    monkeypatch.setattr(_budget, "_folder", lambda: tmp_path)
    own = _budget.Budget(20 * GB)
    assert own.take(60 * GB) and not own.take(70 * GB) and own.take(60 * GB)
    with Child(["cat"], stdin=subprocess.PIPE).process as other:
        (tmp_path / f"{other.pid}-{_budget._size_of(other.pid)[0]}-0").write_text(f"{30 * GB} 0")
        assert own.spare() < 0 and not own.take(60 * GB) and own.limit() == pytest.approx(40 * GB, rel=0.01)
    assert own.take(60 * GB) and len(list(tmp_path.iterdir())) == 1
    own.close()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("free", [10, 1000 * GB])
@pytest.mark.parametrize("store", ["", "memory://"])
@pytest.mark.parametrize(
    ("method", "dtype"), [(pccl.torch.DiLoCo, torch.bfloat16), (pccl.torch.AsyncDiLoCo, torch.float32)], ids=["bf16", "async"]
)
def test_streamed_resume_keeps_the_bits(all_large, monkeypatch, tmp_path, method, dtype, store, free):
    monkeypatch.setattr(pccl._pccl, "available_memory", lambda: free)
    options = {"method": method, "make": lambda: Net().to(dtype)}
    alone(f"{store}{tmp_path}", 10, **options)
    resumed, mapped = alone(f"{store}{tmp_path}", **options), open("/proc/self/maps").read()  # noqa: SIM115
    assert resumed.values() == alone(None, **options).values() and resumed.first == 10
    assert str(tmp_path) not in mapped, "no object keeps a tensor of the files"


def test_damage_in_a_mapped_file_changes_no_object(all_large, tmp_path):
    alone(tmp_path, 10)
    content = bytearray((file := folders(tmp_path)[0] / "0-of-1.safetensors").read_bytes())
    content[8 + int.from_bytes(content[:8], "little") + 600] ^= 1
    file.write_bytes(content)
    with pytest.raises(ValueError, match="a checksum in .* is wrong"):
        alone(tmp_path)


@pytest.mark.parametrize("end", ["notice", "Ctrl-C"])
def test_later_snapshot_takes_the_memory_of_a_running_save(all_large, monkeypatch, tmp_path, end):
    def fill(store, path, content, original=_store._Disk._fill):
        until = time.monotonic() + (2 if end == "Ctrl-C" else 600)  # without a deadline, the running save is awaited
        while "step-000000003" in path and time.monotonic() < until:
            _job.note_progress()
            time.sleep(0.01)
        original(store, path, content)

    def step(program):
        saver = program.peer._loop_autosave.saver
        if program.peer.steps == 2:
            program.await_save()
            saver.timer.order()
            monkeypatch.setattr(_saver, "Staging", lambda *given: copies.append(given))
        if program.peer.steps in (1, 5):
            program.peer.synchronize()
        if program.peer.steps == 6 and end == "notice":
            (tmp_path / "leave").touch()
            time.sleep(0.5)

    copies = []
    pace(monkeypatch, 600)
    monkeypatch.setenv("PCCL_LEAVE_FILE", str(tmp_path / "leave"))
    monkeypatch.setattr(_store._Disk, "_fill", fill)
    left = alone(tmp_path / "run", 200 if end == "notice" else 7, step, method=pccl.torch.AutoDiLoCo, total=1000)
    assert copies == [()], "only the empty one of the end"
    assert left.peer.save_failure is None and steps_in(tmp_path / "run")[-1] == left.peer.steps and exported(tmp_path / "run")


def test_copy_gives_way_to_a_later_peer(all_large, monkeypatch, tmp_path, capfd):
    def step(program):
        program.await_save()
        if program.peer.steps == 3:
            monkeypatch.setattr(_budget.Budget, "spare", lambda _: -1)
            time.sleep(1.1)
        places.append(program.peer._loop_autosave.saver._staging.is_in_file)

    places = []
    alone(tmp_path, 8, step)
    assert places == [False] * 3 + [True] * 5 and capfd.readouterr().err.count("each save blocks") == 1


def test_large_copies_for_a_validation_are_in_a_file(all_large, monkeypatch):
    monkeypatch.setattr(_snapshot, "_allocate", None)
    tensors = [torch.rand(3, 5).t(), torch.tensor(7), torch.ones(0), torch.rand(3).bfloat16()]
    assert all(map(torch.equal, _snapshot.set_aside(tensors), tensors))


@pytest.mark.parametrize("kind", ["random", "distributed", "accelerate"])
def test_known_sampler_is_drawn_once_and_as_it_would_draw(kind, monkeypatch):
    rows, draw, counts = range(20_001), torch.randperm, []
    if kind == "accelerate":
        sampler = pytest.importorskip("accelerate.data_loader").SeedableRandomSampler(rows)
    else:
        sampler = data.RandomSampler(rows) if kind == "random" else data.DistributedSampler(rows, 1, 0)
    expected = list(itertools.islice(_epoch_order._seeded(sampler, 2**40 + 5, 3), 64))
    monkeypatch.setattr(torch, "randperm", lambda count, **named: (counts.append(count), draw(count, **named))[1])
    order = _epoch_order.EpochOrder(data.DataLoader(rows, 64, sampler=sampler), 0, 1, None)
    for _ in range(2):
        assert order.indices(2**40 + 5, [(3 * len(rows), 64)]) == [expected]
        order.forget()
    assert counts.count(len(rows)) == 1
    (own := copy.copy(sampler)).__class__ = type("Own", (type(sampler),), {})
    observed = _epoch_order.EpochOrder(data.DataLoader(rows, 64, sampler=own), 0, 1, None)
    assert (observed.shuffle, observed.fingerprint) == (order.shuffle, order.fingerprint)


def test_large_subsets_are_compared_by_their_bytes():
    def described(indices, most=0):
        return _data_check.describe_data(data.DataLoader(data.Subset(range(100), indices)), most)

    own = described([1, 5, 9])
    assert not _data_check.difference(own, described(torch.tensor([1, 5, 9])))
    assert "in their order" in _data_check.difference(own, described([5, 1, 9]))
    assert "validation data" in _data_check.difference(own, described([2, 4, 9]))
    assert not _data_check.difference(own, described([1, 5, 9], most=3)), "as a checkpoint of release 2.5 has it"
