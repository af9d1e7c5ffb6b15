"""Kills, damage and stores that fail lose no checkpoint of `checkpoint_dir`, and end no training."""

import errno
import itertools
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import threading
import time

import pytest
import safetensors.torch
import torch
from pccl.torch._checkpoint import _catalogue, _job, _store
from pccl.torch._checkpoint._directory import _checkpoint
from saving import Net, Program, alone, exported, folders, manifest_of, pace, steps_in


@pytest.fixture(autouse=True)
def every_step(monkeypatch):
    pace(monkeypatch, 0.0)
    monkeypatch.setattr(_catalogue, "OLDER_STEPS", 0)
    pace(monkeypatch, retries_s=(0.0,))
    pace(monkeypatch, patience_s=0.0)


def flip(file):
    content = bytearray(file.read_bytes())
    content[-20] ^= 1
    file.write_bytes(content)


@pytest.mark.parametrize("name", ["0-of-1.json", "0-of-1.safetensors"])
@pytest.mark.parametrize(
    "damage", [flip, *(pytest.param(one, marks=pytest.mark.slow) for one in (os.remove, lambda file: os.truncate(file, 100)))]
)
def test_damaged_checkpoint_gives_way(tmp_path, name, damage):
    alone(tmp_path, None, Program.await_save, total=5)
    damage(folders(tmp_path)[-1] / name)
    assert alone(tmp_path, 4).first == 4
    for folder in folders(tmp_path)[:-1]:
        damage(folder / name)
    with pytest.raises(ValueError, match="cannot be resumed"):
        alone(tmp_path)


def test_newer_format_is_no_damage(tmp_path):
    alone(tmp_path, None, Program.await_save, total=5)
    last = folders(tmp_path)[-1]
    assert safetensors.torch.load_file(last / "0-of-1.safetensors").keys() <= manifest_of(last)["tensors"].keys()
    (last / "0-of-1.json").write_bytes(_checkpoint.pack_manifest({"format": 2}))
    with pytest.raises(ValueError, match="has format 2"):
        alone(tmp_path)


@pytest.mark.slow
def test_directory_resumes_after_a_kill_at_each_change(tmp_path, monkeypatch):
    numbers, copies = itertools.count(), []

    def copy_before(call):
        def changed(*arguments):
            copies.append(shutil.copytree(tmp_path / "run", tmp_path / str(next(numbers))))
            call(*arguments)

        return changed

    with monkeypatch.context() as patch:

        def step(program):
            program.await_save()
            for name in ("_move", "remove") if program.peer.steps == 5 else ():
                patch.setattr(_store._Disk, name, copy_before(getattr(_store._Disk, name)))

        final = alone(tmp_path / "run", None, step, total=6).values()
    assert [alone(copy, total=6).first for copy in copies] == [5, 5, 6, 6, 6]
    for copy in copies:
        assert exported(copy) == (6, final)
        alone(copy, None, Program.await_save, total=10)
        assert steps_in(copy) == [8, 9, 10] and not list(copy.rglob("*.partial"))


def test_other_files_stay(tmp_path):
    alone(tmp_path, 1)
    others = [tmp_path / "notes.txt", tmp_path / "step-1/0-of-1.json", folders(tmp_path)[0] / "scores.json"]
    for file in others:
        file.parent.mkdir(exist_ok=True)
        file.write_text("mine")
    (tmp_path / "model.safetensors").write_bytes(foreign := safetensors.torch.save({}))
    assert "will not replace" in alone(tmp_path, None, Program.await_save, total=8).peer.save_failure
    assert all(file.exists() for file in others) and os.listdir(others[2].parent) == ["scores.json"]
    assert (tmp_path / "model.safetensors").read_bytes() == foreign


@pytest.mark.parametrize("fault", ["No space", "has not answered", "not a number"])
def test_failed_saves_are_reported_and_displace_nothing(tmp_path, monkeypatch, capfd, fault):
    released = threading.Event()

    def fill(store, path, content):
        pathlib.Path(path).write_text("half")
        if fault == "No space":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        released.wait()

    with monkeypatch.context() as patch:

        def step(program):
            program.await_save()
            if program.peer.steps == 4 and fault == "not a number":
                program.optimizers[1].state[program.scale]["momentum_buffer"].fill_(float("nan"))
            elif program.peer.steps == 4:
                patch.setattr(_store._Disk, "_fill", fill)
                patch.setattr(_job, "STALL_S", 0.05 if fault == "has not answered" else 60)

        peer = alone(tmp_path, None, step, total=7).peer
    released.set()
    for job in [one for one in threading.enumerate() if isinstance(one, _job.Job)]:
        job.join()
    assert peer.steps == 7 and fault in peer.save_failure and "step 5 is not saved" in capfd.readouterr().err
    assert not list(tmp_path.rglob("*.partial")) and exported(tmp_path)[0] == 4 and alone(tmp_path, total=7).first == 4


def with_quota(monkeypatch, directory, checkpoints, refusal):
    """Returns the refused files."""
    refused, fill = [], _store._Disk._fill

    def fill_or_refuse(store, path, content):
        if (
            "step-" in path
            and len({one.parent for one in directory.glob("step-*/*")} | {pathlib.Path(path).parent}) > checkpoints
        ):
            refused.append(path)
            raise refusal
        fill(store, path, content)

    monkeypatch.setattr(_store._Disk, "_fill", fill_or_refuse)
    monkeypatch.setattr(_catalogue, "OLDER_STEPS", 6)
    return refused


@pytest.mark.parametrize("refusal", [OSError(errno.EIO, "cap exceeded"), PermissionError("403"), Exception("552")], ids=repr)
def test_older_checkpoints_give_way_to_any_refusal(tmp_path, monkeypatch, refusal):
    refused, failures = with_quota(monkeypatch, tmp_path, 4, refusal), []
    alone(tmp_path, None, lambda program: (program.await_save(), failures.append(program.peer.save_failure)), total=10)
    assert failures == [None] * 10 and len(refused) == 1 and steps_in(tmp_path) == [8, 9, 10]


def test_lasting_refusal_costs_two_older_checkpoints(tmp_path, monkeypatch):
    monkeypatch.setattr(_catalogue, "OLDER_STEPS", 20)
    alone(tmp_path, 9, lambda program: program.await_save())
    write, before = _store.Store.write, steps_in(tmp_path)

    def refuse_model(store, name, *more):
        if name == "model.safetensors":
            raise PermissionError("in use")
        return write(store, name, *more)

    monkeypatch.setattr(_store.Store, "write", refuse_model)
    assert alone(tmp_path, 13, lambda program: program.await_save()).peer.save_failure
    assert sorted(set(before) - set(steps_in(tmp_path))) == before[:2] and len(before) > 6
    assert steps_in(tmp_path)[-1] == 13


def test_older_checkpoints_return_after_a_passing_refusal(tmp_path, monkeypatch):
    fill, refused = _store._Disk._fill, with_quota(monkeypatch, tmp_path, 4, OSError(errno.EIO, "InternalError"))
    monkeypatch.setattr(_catalogue, "_SAVES_PER_TRIAL", 2)

    def step(program):
        program.await_save()
        if refused:
            monkeypatch.setattr(_store._Disk, "_fill", fill)

    alone(tmp_path, None, step)
    assert len(refused) == 1 and len(steps_in(tmp_path)) == 9


@pytest.mark.parametrize(("code", "steps"), [("InternalError", [2, 3, 4, 5]), ("QuotaExceeded", [4, 5, 6, 7])])
def test_requested_checkpoint_gives_way_only_in_a_full_store(tmp_path, monkeypatch, code, steps):
    def step(program):
        program.await_save()
        program.peer._loop_autosave.saver._collect()
        program.peer._loop_autosave.saver.timer.order()

    with_quota(monkeypatch, tmp_path, 4, OSError(errno.EIO, code))
    assert bool(alone(tmp_path, None, step, total=7).peer.save_failure) == (7 not in steps)
    assert [int(one.parent.name.split("-")[1]) for one in sorted(tmp_path.glob("step-*/*.json"))] == steps


def test_unusable_store_is_an_error_at_the_start(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(OSError, match="cannot be used"):
        alone(tmp_path / "file")


def test_any_file_system_of_fsspec_serves(tmp_path):
    alone(f"memory://{tmp_path}", 9, Program.await_save)
    after = alone(f"memory://{tmp_path}", seed=1)
    assert after.first == 9 and after.values() == alone(None).values() and after.peer.save_failure is None


def test_bucket(tmp_path):
    isolated = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    if subprocess.run([*isolated, "true"]).returncode:
        pytest.skip("network namespaces are not permitted")
    environment = {name: os.environ[name] for name in ("PATH", "PYTHONPATH")} | {
        "HOME": str(tmp_path),
        "AWS_ACCESS_KEY_ID": "made-up",
        "AWS_SECRET_ACCESS_KEY": "made-up",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": "http://127.0.0.1:9000",
        "AWS_MAX_ATTEMPTS": "1",
    }
    program = pathlib.Path(__file__).parents[1] / "helpers/saving_to_bucket.py"
    subprocess.run([*isolated, sys.executable, program], env=environment, check=True, timeout=200)


def delay_save(monkeypatch, step, meanwhile):
    fill, is_first = _store._Disk._fill, [True]

    def delayed(disk, path, content):
        if path and f"step-{step:09}" in path and is_first and is_first.pop():
            meanwhile()
        fill(disk, path, content)

    monkeypatch.setattr(_store._Disk, "_fill", delayed)
    pace(monkeypatch, 600.0)


@pytest.mark.parametrize("width", [5, 1500], ids=["small", "one copy"])
def test_exception_with_a_diverged_model_keeps_the_running_save(tmp_path, monkeypatch, width):
    def step(program):
        if program.peer.steps == 2:
            program.await_save()
            program.peer._loop_autosave.saver.timer.order()
        if program.peer.steps == 4:
            program.model.head.weight.register_hook(lambda gradient: gradient * float("nan"))
        if program.peer.steps == 5:
            raise RuntimeError("the loss is NaN")

    delay_save(monkeypatch, 3, lambda: time.sleep(1))
    with pytest.raises(RuntimeError, match="NaN"):
        alone(tmp_path, None, step, make=lambda: Net(width), sync_every=50, total=100)
    assert steps_in(tmp_path) == [3]


def test_last_save_never_has_weights_from_after_an_interrupt(master, tmp_path, monkeypatch):
    changed, jobs = threading.Event(), []

    def interrupt():
        jobs.append(threading.current_thread())
        time.sleep(0.3)
        os.kill(os.getpid(), signal.SIGINT)
        changed.wait(30)

    delay_save(monkeypatch, 6, interrupt)
    program = Program(master, tmp_path, total=6)
    with pytest.raises(KeyboardInterrupt), program.peer as peer:
        for batch in peer.batches():
            program.model(batch).square().mean().backward()
            for optimizer in program.optimizers:
                optimizer.step()
            peer.step()
    program.model.head.weight.data.fill_(777)
    changed.set()
    jobs[0].join()
    assert not list(tmp_path.glob("step-*/*.json")), "a manifest commits a checkpoint"


class Wrapped(torch.Tensor):
    """It has no memory of its own, like the moments of a low-bit optimizer."""

    __torch_function__ = torch._C._disabled_torch_function_impl

    def __new__(cls, inner):
        made = torch.Tensor._make_wrapper_subclass(cls, inner.shape, dtype=inner.dtype)
        made.wrapped = inner
        return made

    @classmethod
    def __torch_dispatch__(cls, function, types, arguments=(), named=None):
        result = function(*(getattr(one, "wrapped", one) for one in arguments), **named or {})
        if function is torch.ops.aten.copy_.default:
            return arguments[0]
        return Wrapped(result) if isinstance(result, torch.Tensor) else result


def test_last_save_copies_a_tensor_without_memory(tmp_path):
    def step(program):
        program.optimizers[0].state[program.model.head.weight]["low"] = Wrapped(torch.arange(5.0))

    alone(tmp_path, None, step, total=3)
    saved = safetensors.torch.load_file(folders(tmp_path)[-1] / "0-of-1.safetensors")
    assert [one.tolist() for name, one in saved.items() if "low" in name] == [[0, 1, 2, 3, 4]]
