"""A run with `checkpoint_dir` has one final model, and status 0 means that it is exported, even if a peer misses the end."""

import errno
import shutil

import pytest
from pccl.torch._checkpoint import _exit, _store
from pccl.torch._checkpoint._directory import _checkpoint, _resume, _saver
from saving import Program, alone, exported, folders, pace
from world import until

FIRST_NAME = "step-000000020-0000000000000000"


@pytest.fixture(autouse=True)
def unsaved(monkeypatch):
    """The failures that would give this process the status 1."""
    pace(monkeypatch, retries_s=(0.01,), patience_s=0.0)
    monkeypatch.setattr(_exit, "_failures", failures := {})
    return failures


def fail(*_):
    raise OSError(errno.EIO, "the disk fails")


@pytest.fixture
def refusing(monkeypatch):
    """The directories that take checkpoints, but no exported model."""
    directories, write = set(), _store._Disk.write

    def write_or_fail(store, name, *arguments):
        return fail() if name.startswith("model") and store.url in map(str, directories) else write(store, name, *arguments)

    monkeypatch.setattr(_store._Disk, "write", write_or_fail)
    return directories


def after_next_last_save(monkeypatch, act):
    await_team = _saver.Saver.await_team

    def act_once(saver):
        monkeypatch.setattr(_saver.Saver, "await_team", await_team)
        act()
        return await_team(saver)

    monkeypatch.setattr(_saver.Saver, "await_team", act_once)


def deviate(program):
    program.model.a.bias.data.add_(0.01 * (not program.peer.done))


def two_directories(master, folder):
    Program(master, folder / "own").train(6)
    return folder / "own", shutil.copytree(folder / "own", folder / "other")


def sleep_through_end(master, directory, monkeypatch, meanwhile, at_end=lambda: None):
    """Trains a peer that loses its membership after its last save."""
    sleeper = Program(master, directory)

    def step(program):
        if program.peer.done:
            at_end()
            after_next_last_save(monkeypatch, lambda: (program.peer.method.communicator.disconnect(), meanwhile()))

    return sleeper.train(None, step)


def finish_by_restart(master, directory, program, unsaved):
    """Another peer loads the final checkpoint, and so finishes the run, but fails to export the model."""
    Program(master, directory).train()
    until(lambda: program.peer._loop_autosave.saver._calls.run.is_finished)
    unsaved.clear()


def test_missed_end_is_revoked_even_if_its_export_has_failed(master, tmp_path, monkeypatch, refusing, unsaved):
    own, other = two_directories(master, tmp_path)
    sleeper = sleep_through_end(
        master, own, monkeypatch, lambda: Program(master, other).train(None, deviate), lambda: refusing.add(own)
    )
    assert sleeper.exit == 69 and not unsaved
    refusing.clear()
    assert Program(master, own).train().peer.status.left


def test_revoked_model_does_not_excuse_a_failed_export(master, tmp_path, monkeypatch, refusing, unsaved):
    own, other = two_directories(master, tmp_path)
    sleeper = sleep_through_end(master, own, monkeypatch, lambda: Program(master, other).train(10))

    def step(program):
        deviate(program)
        if program.peer.steps == 18:
            program.await_save()
            shutil.copytree(own, other, dirs_exist_ok=True)
        if program.peer.done:
            refusing.add(other)
            after_next_last_save(monkeypatch, lambda: finish_by_restart(master, other, program, unsaved))

    assert not Program(master, other).train(None, step).peer.status.left
    assert exported(other)[1] == sleeper.values() and len(unsaved) == 1


def test_unreadable_directory_does_not_excuse_a_failed_export(master, tmp_path, monkeypatch, refusing, unsaved):
    def break_down(program):
        finish_by_restart(master, tmp_path, program, unsaved)
        monkeypatch.setattr(_store._Disk, "names", fail)

    def step(program):
        if program.peer.done:
            refusing.add(tmp_path)
            after_next_last_save(monkeypatch, lambda: break_down(program))

    Program(master, tmp_path).train(6)
    Program(master, tmp_path).train(None, step)
    assert exported(tmp_path)[0] < 20 and len(unsaved) == 1


def test_model_stays_final_while_one_of_its_group_has_not_revoked_it(master, tmp_path):
    own, other = two_directories(master, tmp_path)
    final = Program(master, own).train()
    shutil.copytree(last := folders(own)[-1], own / FIRST_NAME)
    _checkpoint.Checkpoint.open(_store.open_store(str(own)), last.name).revoke_end()

    def step(program):
        deviate(program)
        if program.peer.steps == 18:
            shutil.copytree(own, other, dirs_exist_ok=True)

    assert alone(other, None, step).peer.status.left and exported(other)[1] == final.values()


def test_restart_loads_the_exported_checkpoint_and_not_its_twin(master, tmp_path, monkeypatch):
    Program(master, tmp_path).train()
    shutil.copytree(last := folders(tmp_path)[-1], tmp_path / FIRST_NAME)
    loaded = []
    monkeypatch.setattr(_resume.Resumer, "_report", lambda _, checkpoint, loop: loaded.append(checkpoint.folder))
    alone(tmp_path)
    assert loaded == [last.name]


def test_late_peer_loads_the_exported_one_of_two_final_models(master, tmp_path, monkeypatch):
    own, other = two_directories(master, tmp_path)
    alone(rival := shutil.copytree(own, tmp_path / "rival"), None, deviate)
    final = Program(master, other).train()
    shutil.copytree(folders(rival)[-1], other / FIRST_NAME)
    late = Program(master, own)
    join = late.peer.method.join
    monkeypatch.setattr(late.peer.method, "join", lambda: (shutil.copytree(other, own, dirs_exist_ok=True), join()))
    assert late.train().values() == final.values() and not late.peer.status.left
