"""The autosaves of the callbacks, without a framework. test_share.py has real trainers."""

import errno
import fcntl
import json
import os
import pathlib
import re
import shutil
import sys
import time

import pytest
from pccl import _runner
from pccl.torch._checkpoint import _command
from pccl.torch._checkpoint._autosaves import _autosave_folder, _facts
from pccl.torch._checkpoint._autosaves._autosave_folder import AutosaveFolder, found_for_command
from pccl.torch._checkpoint._autosaves._facts import flat
from pccl.torch._checkpoint._autosaves._neighbours import Neighbours
from pccl.torch._checkpoint._autosaves._training import DATA, MODEL, OPTIMIZER, changes


def write(folder):
    pathlib.Path(folder, "state").write_text("values")
    return "state"


@pytest.fixture(autouse=True)
def job(monkeypatch):
    """The starts of a test belong to one job, as if its scheduler had restarted it."""
    monkeypatch.setenv("PCCL_JOB_ID", "first")
    monkeypatch.setattr(os, "isatty", lambda _: False)


def start(root, settings="settings", data="data", is_new_process=True, named="", **facts):
    if is_new_process:
        _autosave_folder.stages.__init__()
    autosave_folder = AutosaveFolder(
        str(root), settings, data, {"the argument": facts, MODEL: {"layers": settings}, DATA: {"content": data}}, settings
    )
    autosave_folder.choose(named=named)
    autosave_folder.has_loaded()
    return autosave_folder


def finish(autosave_folder, position=1):
    head = {"lineage": int.from_bytes(os.urandom(3), "little"), "rollbacks": 0}
    autosave_folder.add(write, position, True, **head)
    autosave_folder.note_end(head)


def test_newest_whole_checkpoint_of_that_run_resumes(tmp_path, monkeypatch):
    autosave_folder = start(root := tmp_path / "a [b]")
    for position in range(6):
        autosave_folder.add(write, position, False, is_ordered=position == 1)
    with pytest.raises(ZeroDivisionError):
        autosave_folder.add(lambda folder: write(folder) * (1 // 0), 6, False)
    folders = sorted(root.glob("_pccl/*/*"))
    assert [int(one.name[:12]) for one in folders] == [1, 4, 5]
    (folders[-1] / "whole.json").write_text("{")
    (folders[-2] / "state").write_text("val")
    assert start(root, data="").checkpoint == str(folders[0] / "state") == found_for_command(root).path
    assert start(root, "other").newest is None
    monkeypatch.setattr(sys, "argv", ["another", "command"])
    assert [bool(start(root, data=data).newest) for data in ("data", "other", "")] == [True, False, False]
    assert found_for_command(root) is None
    (folders[0] / "whole.json").write_text('{"format": 3}')
    with pytest.raises(ValueError, match="has format 3"):
        start(root)


def test_each_experiment_keeps_its_final_model(tmp_path):
    for seed in "123":
        assert (autosave_folder := start(tmp_path, seed=seed)).newest is None
        autosave_folder.add(write, 1, False)
        assert start(tmp_path, seed=seed).newest.position.count == 1
        finish(autosave_folder, 2)
        assert start(tmp_path, is_new_process=False, seed=seed).newest is None, "the next fold of this process"
    assert len({start(tmp_path, seed=seed).checkpoint for seed in "123"} - {None}) == 3
    assert start(tmp_path, data="corrected", seed="1").newest is None


def test_resumed_run_keeps_the_facts_of_its_optimizer(tmp_path, capfd):
    (autosave_folder := start(tmp_path)).learn({OPTIMIZER: {"lr": "0.1"}})
    autosave_folder.add(write, 1, False)
    (autosave_folder := start(tmp_path)).learn({OPTIMIZER: {"lr": "0.2"}})
    assert "lr is 0.2 instead of 0.1. The checkpoint's optimizer keeps its settings" in capfd.readouterr().err
    finish(autosave_folder, 2)
    assert start(tmp_path).newest.head["facts"][OPTIMIZER] == {"lr": "0.1"}


def test_files_of_a_framework_become_durable_by_the_rule_of_windows(tmp_path, monkeypatch):
    def sync(file):
        if fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise OSError(errno.EBADF, "Bad file descriptor")
        synced.append(os.fstat(file).st_ino)

    synced = []
    monkeypatch.setattr(os, "fsync", sync)
    folder = pathlib.Path(start(tmp_path).add(write, 1, False))
    assert synced == [(folder / name).stat().st_ino for name in ("state", "whole.json")]


def test_checkpoint_stays_while_a_newcomer_loads_it(tmp_path):
    (member := start(tmp_path)).add(write, 1, False)
    (newcomer := AutosaveFolder(str(tmp_path), "settings", "data", {})).choose()
    for position in range(2, 9):
        member.add(write, position, False)
    assert os.path.exists(newcomer.checkpoint)
    newcomer.has_loaded()
    member.add(write, 9, False)
    assert [int(one.name[:12]) for one in sorted(tmp_path.glob("_pccl/*/*"))] == [8, 9]


def test_renamed_checkpoint_resumes_and_stays(tmp_path):
    folder = pathlib.Path(start(tmp_path).add(write, 1, False))
    kept, autosave_folder = folder.rename(folder.with_name("mine")), start(tmp_path)
    assert autosave_folder.checkpoint == str(kept / "state")
    for position in range(2, 9):
        autosave_folder.add(write, position, False)
    assert (kept / "state").exists()


def test_running_peer_does_not_save_over_a_roll_back(tmp_path):
    autosave_folder = start(tmp_path)
    for position in (1, 2):
        autosave_folder.add(write, position, False)
    _command.main(["roll-back", str(tmp_path), "1"])
    with pytest.raises(ValueError, match="has rolled .* back while this peer ran"):
        autosave_folder.add(write, 3, False)
    assert ((entry := start(tmp_path).newest).position.count, entry.rollbacks) == (1, 1)


def finish_stages(root, *stages, **facts):
    """One start of a program. Returns the stages that it has trained. `facts` are those of the stage "a"."""
    _autosave_folder.stages.__init__()
    trained = []
    for settings in stages:
        if not (autosave_folder := start(root, settings, is_new_process=False, **facts if settings == "a" else {})).newest:
            finish(autosave_folder)
            trained.append(settings)
        assert found_for_command(root).entry.head["origin"] == settings
    return trained


def test_stage_after_a_changed_one_trains_again(tmp_path):
    assert finish_stages(tmp_path, "a", "b", "c") == ["a", "b", "c"]
    for stages in ("abc", "c", "ac", "bc"):
        assert finish_stages(tmp_path, *stages) == []
    assert finish_stages(tmp_path, *"abc", seed="2") == ["a", "b", "c"]
    assert finish_stages(tmp_path, "changed", "b", "c") == ["changed", "b", "c"]
    assert finish_stages(tmp_path, *"abc") == finish_stages(tmp_path, *"abc", seed="2") == []


def test_unfinished_stage_after_a_changed_one_is_refused(tmp_path):
    finish_stages(tmp_path, "a")
    start(tmp_path, "b", is_new_process=False).add(write, 1, False)
    with pytest.raises(FileExistsError, match="an earlier training") as raised:
        finish_stages(tmp_path, "changed", "b")
    shutil.rmtree(re.search("when (.*) was saved", str(raised.value))[1])
    assert finish_stages(tmp_path, "changed", "b") == ["b"]


def test_edit_repeats_no_stage_of_an_unfinished_program(tmp_path, monkeypatch):
    monkeypatch.setattr(_facts, "_sources", lambda: {"train.py": text})
    text = "with a typo"
    finish_stages(tmp_path, "a")
    start(tmp_path, "b", is_new_process=False).add(write, 1, False)
    text = "without it"
    monkeypatch.setenv("PCCL_OLD_RUN", "load")
    assert finish_stages(tmp_path, "a") == []
    finish(start(tmp_path, "b", is_new_process=False), 2)
    monkeypatch.delenv("PCCL_OLD_RUN")
    assert finish_stages(tmp_path, "a", "b") == ["a", "b"]


@pytest.mark.parametrize("variable", ["PCCL_JOB_ID", "SLURM_JOB_ID", "SKYPILOT_TASK_ID"])
def test_only_its_own_job_loads_a_finished_autosave(variable, tmp_path, monkeypatch):
    monkeypatch.delenv("PCCL_JOB_ID")
    monkeypatch.setenv(variable, "7")
    finish(start(tmp_path))
    assert start(tmp_path).is_final
    with monkeypatch.context() as at_terminal, pytest.raises(FileExistsError, match="another job has finished"):
        at_terminal.setattr(os, "isatty", lambda _: True)
        start(tmp_path)
    monkeypatch.setenv(variable, "8")
    with pytest.raises(FileExistsError, match="another job has finished"):
        start(tmp_path)


def test_restarted_machine_loads_the_end_that_another_has_saved(tmp_path, monkeypatch):
    finish(start(tmp_path))
    lineage = start(tmp_path).newest.lineage
    monkeypatch.delenv("PCCL_JOB_ID")
    monkeypatch.setenv("PCCL_LEAVE_FILE", str(tmp_path / "leave"))
    _runner.note_own_run(lineage)
    assert start(tmp_path).is_final


def test_edited_program_resumes_or_begins_again_as_the_user_says(tmp_path, monkeypatch):
    monkeypatch.setattr(_facts, "_sources", lambda: {"train.py": text})
    text = "old"
    start(tmp_path).add(write, 50, False, lineage=1)
    text = "new"
    with pytest.raises(FileExistsError, match="is unfinished, and the file train.py.*PCCL_OLD_RUN=ignore to begin again"):
        start(tmp_path)
    monkeypatch.setenv("PCCL_OLD_RUN", "yes")
    with pytest.raises(ValueError, match="Set it to load or ignore"):
        start(tmp_path)
    monkeypatch.setenv("PCCL_OLD_RUN", "load")
    assert start(tmp_path).newest.position.count == 50
    monkeypatch.setenv("PCCL_OLD_RUN", "ignore")
    assert (again := start(tmp_path)).newest is None
    again.add(write, 3, False, lineage=2)
    assert start(tmp_path).newest.position.count == 3
    monkeypatch.delenv("PCCL_OLD_RUN")
    assert start(tmp_path).newest.position.count == 3


def test_named_checkpoint_rewinds_no_restart(tmp_path, monkeypatch):
    start(tmp_path).add(write, 50, False, lineage=1)
    assert start(tmp_path, named="checkpoint-20").newest.position.count == 50
    monkeypatch.setenv("PCCL_JOB_ID", "second")
    assert (rewound := start(tmp_path, named="checkpoint-20")).newest is None
    rewound.add(write, 25, False, lineage=1)
    monkeypatch.setenv("PCCL_JOB_ID", "third")
    assert [start(tmp_path, named=named).newest.position.count for named in ("checkpoint-20", "")] == [25, 25]


def test_new_experiment_does_not_continue_the_finished_one(tmp_path):
    finish(start(tmp_path, seed="1"))
    lineage, autosave_folder = start(tmp_path, seed="1").newest.lineage, start(tmp_path, seed="2")
    autosave_folder.check_is_other_run(lineage + 1)
    with pytest.raises(FileExistsError, match="another machine has resumed the run that has finished"):
        autosave_folder.check_is_other_run(lineage)


def test_place_of_a_launch_is_no_fact(monkeypatch):
    def facts(line):
        monkeypatch.setattr(_facts._launcher, "read", lambda _: json.dumps(line.split()))
        return _facts.of_program()

    one = facts("CUDA_VISIBLE_DEVICES=0 SEED=1 torchrun --master-port 1 --rdzv_id=7 train.py")
    assert one == facts("SEED=1 torchrun --master-port 2 train.py") != facts("SEED=2 torchrun train.py")


def test_earlier_start_is_taken_only_without_an_owner_and_with_its_array_index(tmp_path, monkeypatch, capfd):
    monkeypatch.setenv("SLURM_ARRAY_TASK_ID", "0")
    start(tmp_path / "job-4815162").add(write, 1, False)
    owner = dict(_autosave_folder.stages.locks)
    assert start(tmp_path / "job-4815163").newest is None
    assert (
        f"a running program uses it. To resume that run at step 1, start the program with the directory {tmp_path}/job-4815162\n"
        in capfd.readouterr().err
    )
    owner.clear()
    monkeypatch.setenv("SLURM_ARRAY_TASK_ID", "1")
    assert start(tmp_path / "job-4815163").newest is None and "another task of a job array" in capfd.readouterr().err
    monkeypatch.setenv("SLURM_ARRAY_TASK_ID", "0")
    assert start(tmp_path / "job-4815163").newest.position.count == 1


def test_run_that_is_left_aside_gets_one_warning_and_stays(tmp_path, capfd):
    for seed in "12":
        start(tmp_path, seed=seed).add(write, 5, False)
    capfd.readouterr()
    autosave_folder = start(tmp_path, seed="3")
    assert re.fullmatch(
        r"[^\n]*unfinished run in .*seed is 3 instead of \d. To resume .* earlier values\n", capfd.readouterr().err
    )
    for position in range(6, 12):
        autosave_folder.add(write, position, False)
    assert [start(tmp_path, seed=seed).newest.position.count for seed in "123"] == [5, 5, 11]


def test_only_a_seed_that_nobody_has_written_is_drawn(tmp_path, monkeypatch):
    def resumes(seed):
        return bool(start(tmp_path, seed=str(seed)).newest)

    start(tmp_path, seed=str(seed := 10**9 + os.getpid())).add(write, 1, False)
    monkeypatch.setenv("SEED", str(seed + 2))
    assert [resumes(seed + 1), resumes(seed + 2)] == [True, False]


def test_base_is_known_by_its_weights(tmp_path, monkeypatch):
    def finish_two_stages(job, weights):
        (base := tmp_path / job).mkdir()
        (base / "model.safetensors").write_text(weights)
        monkeypatch.setattr(sys, "argv", ["train.py", f"--model={base}", "--num_workers", job[-1]])
        _autosave_folder.stages.__init__()
        taken = []
        for stage in "ab":
            facts = {MODEL: {"name": str(base), "layers": stage}}
            (autosave_folder := AutosaveFolder(str(tmp_path / "out"), f"{base}{stage}", "", facts)).choose()
            taken.append(bool(autosave_folder.newest))
            if not autosave_folder.is_final:
                finish(autosave_folder) if stage == "a" else autosave_folder.add(write, 1, False)
        return taken

    starts = ("job1", "a"), ("job2", "a"), ("job3", "a"), ("job4", "b")
    assert [finish_two_stages(*one) for one in starts] == [[False] * 2, [True] * 2, [True] * 2, [False] * 2]


def test_no_step_is_kept_twice(tmp_path, capfd):
    first, second = start(tmp_path), start(tmp_path)
    for autosave_folder, position, is_final in [
        (first, 1, False),
        (first, 2, False),
        (first, 2, False),
        (second, 2, True),
        (first, 2, True),
    ]:
        folder = autosave_folder.add(write, position, is_final, lineage=7)
    assert [int(one.name[:12]) for one in sorted(tmp_path.glob("_pccl/*/*"))] == [1, 2] and os.path.exists(folder)
    first.note_end({})
    assert f"the final model is in {folder}/state" in (text := capfd.readouterr().err) and "MB. You can delete" in text


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), RuntimeError("PytorchStreamWriter: file write failed")])
def test_full_disk_keeps_a_single_autosave(tmp_path, error):
    def write_into(room):
        def fill(folder):
            if len(list(tmp_path.glob("_pccl/*/*"))) > room:
                raise error
            return write(folder)

        return fill

    autosave_folder = start(tmp_path)
    for position, room in enumerate([9, 9, 9, 3, 2, 2]):
        autosave_folder.add(write_into(room), position, False)
    with pytest.raises(type(error)):
        autosave_folder.add(write_into(1), 6, False)
    assert [int(one.name[:12]) for one in tmp_path.glob("_pccl/*/*")] == [5]


def test_file_system_without_locks_delays_no_save(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", fail)
    monkeypatch.setattr(time, "sleep", lambda _: pytest.fail("it waits"))
    with (neighbours := Neighbours(str(tmp_path))).turn():
        neighbours.claim(["checkpoint-1"])
        start(tmp_path / "job-4815162").add(write, 1, False)
    neighbours.close()
    assert start(tmp_path / "job-4815163").newest and os.listdir(tmp_path) == ["job-4815162"]


def test_facts_have_no_secret_and_nothing_of_one_process():
    settings = {"api_key": "sk-1", "to": {"file": "/runs/7/log", "set": {"b", "a"}, "call": len, "thing": object()}, "own": 1}
    facts = flat(settings, "own", "/runs/7")
    assert "sk-1" not in facts.pop("api_key")
    expected = {"to.file": "DIRECTORY/log", "to.set": ["a", "b"], "to.call": "len", "to.thing": "object"}
    assert {name: json.loads(one) for name, one in facts.items()} == expected


@pytest.mark.parametrize(
    "setting",
    [
        {"wandb_key": "madeUp"},
        {"aws": {"session_token": "madeUp"}},
        {"store": "sftp://me:madeUp@host/a"},
        {"a": "hf_" + "madeUp" * 4},
    ],
)
def test_secret_is_hashed_and_equals_its_stored_text(setting):
    ((name, hashed),) = flat(setting).items()
    (value,) = setting.get("aws", setting).values()
    assert "madeUp" not in hashed and changes({DATA: {name: json.dumps(value)}}, {DATA: {name: hashed}}) == []
    assert changes({DATA: {name: '"other"'}}, {DATA: {name: hashed}})
