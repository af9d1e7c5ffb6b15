"""The four invariants of `checkpoint_dir`, in many orders of events. tests/unit/protocol_joins_test.cc has the master's part."""

import errno
import itertools
import math
import os
import pathlib
import shutil
import signal
import time

import pccl
import pytest
import safetensors.torch
import torch
from pccl.torch import AutoDiLoCo, Participant
from pccl.torch._checkpoint import _catalogue, _claim, _command, _store
from pccl.torch._checkpoint._directory import _checkpoint, _export, _resume, _saver, _writer
from pccl.torch._loop._saves import _directory_saves as _autosave
from saving import Program, alone, exported, folders, listed, manifest_of, pace, steps_in
from world import all_at_once, await_newcomer, script, torch_processes, until


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    pace(monkeypatch, retries_s=(0.01,))
    pace(monkeypatch, patience_s=0.0)


def failing(code, when=lambda store: True, fill=_store._Disk._fill):
    def maybe(store, *arguments):
        if when(store):
            raise OSError(code, os.strerror(code))
        fill(store, *arguments)

    return maybe


def models_in(folder):
    return [listed(safetensors.torch.load_file(one)) for one in folder.glob("model*")]


@pytest.mark.parametrize("writes", range(3))
def test_restart_completes_a_last_save_that_has_failed(master, tmp_path, monkeypatch, writes):
    Program(master, tmp_path).train(6)
    with monkeypatch.context() as patch:
        count = itertools.count()
        fails = failing(errno.EIO, lambda _: next(count) >= writes)
        assert Program(master, tmp_path).train(None, lambda _: patch.setattr(_store._Disk, "_fill", fails)).peer.save_failure
    again = Program(master, tmp_path).train()
    assert again.first == (20 if writes == 2 else 6) and exported(tmp_path) == (20, again.values())


def after_last_save(monkeypatch, act):
    """Before the peer confirms the end of its run."""
    confirm = _autosave.Autosave._confirm_end
    monkeypatch.setattr(_autosave.Autosave, "_confirm_end", lambda *given, **named: (act(), confirm(*given, **named)))


def test_last_save_keeps_trying(tmp_path, monkeypatch):
    count = itertools.count()
    pace(monkeypatch, patience_s=60.0)
    monkeypatch.setattr(_store._Disk, "_fill", failing(errno.ENOSPC, lambda _: next(count) < 20))
    assert alone(tmp_path).values() == exported(tmp_path)[1]


@pytest.mark.parametrize(("then", "status"), [("pass", 1), ("peer.save_failure", 0)])
def test_unsaved_model_fails_the_process(tmp_path, then, status):
    source = f"""
        import sys, torch, pccl.torch
        pccl.torch._checkpoint._save_schedule.PACE = pccl.torch._checkpoint._save_schedule.Pace(retries_s=(0,), patience_s=0)
        with pccl.torch.Participant(pccl.torch.Local, torch.nn.Linear(1, 1), total_steps=1, checkpoint_dir=sys.argv[1]) as peer:
            pccl.torch._checkpoint._store._Disk._fill = None
            peer.step()
        unclosed = open(sys.argv[1] + "/notes", "w")
        unclosed.write("kept")
        {then}
    """
    _, errors = (process := script(source, tmp_path)).communicate(timeout=100)
    assert process.returncode == status == errors.count("ends with a failure") and (tmp_path / "notes").read_text() == "kept"


def test_only_a_founder_fails_where_it_cannot_write(master, tmp_path, monkeypatch):
    alone(tmp_path / "old", 6)
    monkeypatch.setattr(_store._Disk, "_fill", failing(errno.EROFS, lambda store: not store.url.endswith("good")))
    with pytest.raises(OSError, match="new run would lose its model.*Read-only"):
        alone(tmp_path / "new")
    assert alone(tmp_path / "old", 8).first == 6
    member, guest = (Program(master, tmp_path / name, 10_000) for name in ("good", "new"))
    all_at_once(
        lambda: member.train(None, lambda _: member.peer.leave() if guest.seen else time.sleep(0.01)),
        lambda: (until(lambda: member.seen), guest.train(None, lambda _: guest.peer.leave())),
    )
    assert guest.seen and "Read-only" in guest.peer.save_failure


def count_steps(master, folder, length, until_step, pipe=None):
    model, state, seen = torch.nn.ParameterList([torch.zeros(1)]), {"of the other": False}, []
    peer = Participant(
        AutoDiLoCo, model, loader=torch.utils.data.DataLoader(range(100)), master=master, checkpoint_dir=folder, **length
    )
    peer.share(state=state)
    with peer:
        for _ in peer.batches():
            model[0].data += 1
            state["of the other"] |= not pipe
            time.sleep(0.02 if pipe else 0)
            peer.step()
            seen.append(peer.steps)
            if pipe and len(seen) == 10:
                os.kill(os.getpid(), signal.SIGSTOP)
            if peer.steps >= until_step:
                break
    return pipe and pipe.send((len(seen), model[0].item(), state))


@pytest.mark.parametrize("length", [{"epochs": 5}, {"total_steps": 500}], ids=["epochs", "steps"])
def test_sleeper_continues_from_its_directory(tmp_path, length):
    context = torch_processes()
    with pccl.MasterNode("127.0.0.1:0", heartbeat_timeout=2.0) as node:
        node.run()
        master, (results, pipe) = f"127.0.0.1:{node.port}", context.Pipe()
        count_steps(master, tmp_path, length, 5, type("Unread", (), {"send": print}))
        (sleeper := context.Process(target=count_steps, args=(master, tmp_path, length, 410, pipe))).start()
        try:
            until(lambda: ") T " in pathlib.Path(f"/proc/{sleeper.pid}/stat").read_text(), 60)
            count_steps(master, tmp_path, length, 400)
            os.kill(sleeper.pid, signal.SIGCONT)
            assert results.poll(60)
            steps, weight, state = results.recv()
        finally:
            sleeper.kill()
    assert steps < 60 and weight >= 400 and state["of the other"]


def test_another_name_is_refused_before_any_save(tmp_path):
    def second(program):
        with pytest.raises(ValueError, match="its name is 'cats', not 'dogs'"):
            alone(tmp_path, name="dogs")
        _claim.Claim("dogs").write(_store.open_store(str(tmp_path)), replaces=True)

    alone(tmp_path, 0, name="birds")
    assert "belongs to another training" in alone(tmp_path, None, second, total=1, name="cats").peer.save_failure
    assert not folders(tmp_path)


def test_no_order_of_exports_loses_the_last_model_of_a_run(tmp_path):
    runs = [(f"{seed}", alone(tmp_path / f"{seed}", 5, total=total, seed=seed), total) for seed, total in enumerate((8, 8, 12))]
    finals = [alone(tmp_path / name, total=total).values() for name, _, total in runs]
    for name, *_ in runs:
        shutil.copytree(tmp_path / name, tmp_path / "all", dirs_exist_ok=True)
    whole = _catalogue.Catalogue(_store.open_store(str(tmp_path / "all")), _claim.Claim(""), _checkpoint.Checkpoint).scan()
    for order in set(itertools.permutations(one.lineage for one in whole)):
        waiting, store = whole[::-1], _store.open_store(f"memory://{tmp_path}/{order}")
        for lineage in order:
            waiting.remove(checkpoint := next(one for one in waiting if one.lineage == lineage))
            _export.export(store, checkpoint, lambda: whole)
        kept = {name: listed(safetensors.torch.load(store.read(name))) for name in store.names() if name.startswith("model")}
        assert kept["model.safetensors"] == finals[2] and all(one in kept.values() for one in finals), order


def test_saved_runs_with_other_data_do_not_merge(master, tmp_path):
    def peer(name, offset):
        loader = torch.utils.data.DataLoader(range(offset, offset + 10_000))
        return Participant(torch.nn.Linear(1, 1), loader=loader, epochs=1, master=master, checkpoint_dir=tmp_path / name)

    def train(one, ends):
        with one:
            for _ in one.batches():
                time.sleep(0.01)
                if one.step() and ends(one):
                    return

    def return_with_a():
        try:
            until(lambda: second.in_run)
            with pytest.raises(pccl.PCCLError, match="their data differ"):
                peer("a", 0).join()
        finally:
            tried.append(True)

    train(peer("a", 0), lambda one: one.steps >= 60)
    train(peer("b", 5000), lambda one: one.steps >= 5)
    second, tried = peer("b", 5000), []
    all_at_once(lambda: train(second, lambda _: tried), return_with_a)


@pytest.mark.parametrize("saves", [100, 5000])
def test_older_checkpoints_have_growing_distances(saves):
    kept = []
    for step in range(4, saves):
        kept = _catalogue.thinned([*kept, step - 3], step - 2, step, 6)
        distances = [step - one for one in [0, *kept, step - 2]]
        assert len(kept) <= 6 and max(far / near for far, near in itertools.pairwise(distances)) <= 2 * math.pow(saves, 1 / 4)


def test_ordered_checkpoint_stays_until_the_disk_is_full(tmp_path, monkeypatch):
    def order(program):
        program.await_save()
        if program.peer.steps == 2:
            node.command("save")
        time.sleep(0.05 * (program.peer.steps < 9))

    pace(monkeypatch, 0.0)
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        Program(f"127.0.0.1:{node.port}", tmp_path, 40).train(30, order)
    [ordered] = [one for one in folders(tmp_path) if '"is_ordered": true' in (one / "0-of-1.json").read_text()]
    assert len(set(steps_in(tmp_path))) == 10
    monkeypatch.setattr(_store._Disk, "_fill", failing(errno.ENOSPC, lambda _: len(set(steps_in(tmp_path))) > 5))
    assert alone(tmp_path, None, Program.await_save, total=40).values() == exported(tmp_path)[1] and ordered.exists()


@pytest.mark.parametrize("by_hand", [False, True])
def test_roll_back_trains_the_end_again(master, tmp_path, capsys, by_hand):
    Program(master, tmp_path).train(6)
    spoilt = Program(master, tmp_path).train(None, lambda program: program.model.a.bias.data.add_(1)).values()
    before = folders(tmp_path)
    shutil.rmtree(before.pop()) if by_hand else _command.main(["roll-back", str(tmp_path), "6"])
    again = alone(tmp_path) if by_hand else Program(master, tmp_path).train()
    assert again.first == 6 and again.values() == exported(tmp_path)[1] == Program(master, tmp_path).train().values()
    assert spoilt in models_in(tmp_path) and set(before) <= set(folders(tmp_path))
    _command.main(["list", str(tmp_path)])
    shown = capsys.readouterr().out
    assert "resumes, final" in shown and ("rolled back, final" in shown) != by_hand


def spoil(program):
    program.model.a.bias.data.add_(1)


def is_sound(program):
    return program.model.a.bias.abs().max() < 3


def diverge(master, sound, spoilt, stop=14):
    """Both directories get the spoilt steps. The first is then rolled back."""
    Program(master, sound, 40).train(6)
    Program(master, sound, 40).train(stop, spoil)
    shutil.copytree(sound, spoilt)
    _command.main(["roll-back", str(sound), "6"])


def await_other(program):
    """Makes the steps last until the other machine has joined."""
    time.sleep(0.2 if program.peer.status.world_size == 1 and program.peer.steps < 36 else 0)


def as_in_release_2_5(directory, **changes):
    for folder in folders(directory):
        del (content := manifest_of(folder))["record"]["rollbacks"]
        (folder / "0-of-1.json").write_bytes(_checkpoint.pack_manifest(content | changes))


def test_old_roll_back_discards_no_later_steps_of_another_directory(master, tmp_path):
    diverge(master, a := tmp_path / "a", tmp_path / "spoilt")
    alone(a, 10, total=40)
    [tenth] = a.glob("step-000000010-*")
    shutil.copytree(tenth, (b := tmp_path / "b") / tenth.name)
    alone(b, 30, total=40)
    as_in_release_2_5(a), as_in_release_2_5(b, rollbacks=0)
    assert alone(a, 12, total=40).first == 10
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        fresh = f"127.0.0.1:{node.port}"
        programs = all_at_once(*(lambda one=one: Program(fresh, one, 40, min_peers=2).train(34) for one in (a, b)))
    assert [program.first for program in programs] == [30, 30]


def test_checkpoints_that_another_directory_has_discarded_give_way(master, tmp_path, monkeypatch):
    diverge(master, a := tmp_path / "a", b := tmp_path / "b", 30)
    write = _writer.Writer._write_own

    def write_within_quota(writer, *arguments):
        if str(b) in writer._store.url and len(list(b.glob("step-*/*.json"))) >= 3:
            raise OSError(errno.EDQUOT, "quota")
        write(writer, *arguments)

    monkeypatch.setattr(_writer.Writer, "_write_own", write_within_quota)
    for stop in (8, 12):
        all_at_once(*(lambda one=one, stop=stop: Program(master, one, 40, min_peers=2).train(stop) for one in (a, b)))
    assert steps_in(b) == [8, 12, 30]


@pytest.mark.parametrize("stop", [30, None])
def test_machine_with_discarded_steps_waits_and_follows(master, tmp_path, capfd, stop):
    diverge(master, a := tmp_path / "a", b := tmp_path / "b", stop)
    Program(master, a, 40).train(10)
    programs = [Program(master, folder, 40) for folder in (a, b)]

    def come_second():
        until(lambda: "is from before that" in capfd.readouterr().err)
        programs[0].train(None, await_other)

    all_at_once(come_second, programs[1].train)
    assert is_sound(programs[1]) and programs[0].values() == programs[1].values() == exported(a)[1] == exported(b)[1]
    assert alone(b, total=40).values() == programs[0].values()


@pytest.mark.parametrize("is_shared", [False, True])
def test_member_follows_two_roll_backs(master, tmp_path, is_shared):
    Program(master, b := tmp_path / "b", 40).train(6)
    a, steps = b if is_shared else shutil.copytree(b, tmp_path / "a"), []

    def step(program):
        steps.append(program.peer.steps)
        if program.peer._calls.run.record.rollbacks < 2:
            spoil(program)
            time.sleep(0.1 if program.peer.steps < 24 else 1)

    def await_member(program):
        """The member that this machine has displaced must return before this one leaves or finishes."""
        if program.peer.steps == 7:
            await_newcomer(master)
        await_other(program)

    def operate():
        for last in (14, None):
            count = len(steps)
            until(lambda count=count: len(steps) > count + 4)
            _command.main(["roll-back", str(a), "6"])
            other = Program(master, a, 40).train(last, await_member)
        return other

    member, other = all_at_once(lambda: Program(master, b, 40).train(None, step), operate)
    assert sum(later < earlier for earlier, later in itertools.pairwise(steps)) == 2 and not member.peer.save_failure
    assert is_sound(member) and member.values() == other.values() == exported(b)[1]


def test_directory_keeps_a_roll_back_of_another(master, tmp_path, capsys):
    diverge(master, a := tmp_path / "a", b := tmp_path / "b", 30)
    all_at_once(*(lambda one=one: Program(master, one, 40, min_peers=2).train(12) for one in (a, b)))
    assert (again := alone(b, 13, total=40)).first == 12 and is_sound(again) and exported(b)[0] == 12
    _command.main(["list", str(b)])
    assert "rolled back" in capsys.readouterr().out.splitlines()[-1]


def test_discarded_final_model_is_not_the_runs(master, tmp_path):
    diverge(master, a := tmp_path / "a", b := tmp_path / "b", None)
    assert is_sound(Program(master, a, 40).train())
    assert Program(master, b, 40).train().peer.status.left


def test_late_roll_back_of_a_second_directory_warns(master, tmp_path, capfd):
    diverge(master, a := tmp_path / "a", b := tmp_path / "b")
    Program(master, a, 40).train(20)
    _command.main(["roll-back", str(b), "14"])
    programs = all_at_once(*(lambda one=one: Program(master, one, 40, min_peers=2).train() for one in (a, b)))
    assert programs[1].first == 20 and "has had that many roll-backs already" in capfd.readouterr().err


@pytest.mark.parametrize("method", [pccl.torch.DiLoCo, AutoDiLoCo])
@pytest.mark.parametrize("moment", ["last step", "last save"])
def test_peer_that_has_missed_the_end_leaves(master, tmp_path, monkeypatch, method, moment):
    Program(master, own := tmp_path / "own", method=method).train(6)
    other = Program(master, shutil.copytree(own, tmp_path / "other"), method=method)

    def sleep(program):
        monkeypatch.undo()
        program.peer.method.communicator.disconnect()
        other.train(None, spoil)

    def step(program):
        if program.peer.done and moment == "last step":
            program.peer.synchronize()
            sleep(program)
        elif program.peer.done:
            after_last_save(monkeypatch, lambda: sleep(program))

    assert Program(master, own, method=method).train(None, step).peer.status.left and not other.peer.status.left
    assert Program(master, own, method=method).train().peer.status.left


def test_refuted_end_keeps_its_checkpoint(master, tmp_path, monkeypatch):
    def extend(program):
        monkeypatch.undo()
        program.peer.method.communicator.disconnect()
        Program(master, tmp_path, 40).train(20)

    Program(master, tmp_path).train(6)
    late = Program(master, tmp_path)
    late.train(None, lambda one: one.peer.done and after_last_save(monkeypatch, lambda: extend(one)))
    assert late.peer.status.left and Program(master, tmp_path, 40).train(22).first == 20


def test_refuted_end_gives_way_to_the_final_model(master, tmp_path, monkeypatch):
    """The peers that have continued without a sleeper must not take its model for the final one, or nobody would have that."""
    Program(master, own := tmp_path / "own").train(6)
    shutil.copytree(own, other := tmp_path / "other")

    def sleep(program):
        monkeypatch.undo()
        program.peer.method.communicator.disconnect()
        Program(master, other).train(10)

    def receive_files(program):
        spoil(program)
        if program.peer.steps == 18:
            program.await_save()
            shutil.copytree(own, other, dirs_exist_ok=True)

    late = Program(master, own)
    late.train(None, lambda one: one.peer.done and after_last_save(monkeypatch, lambda: sleep(one)))
    last = Program(master, other).train(None, receive_files)
    assert late.peer.status.left and not last.peer.status.left
    assert exported(other) == (20, last.values()) and late.values() in models_in(other)


@pytest.mark.parametrize("restart_exports", [False, True])
def test_only_an_exported_model_excuses_a_failed_last_save(master, tmp_path, monkeypatch, restart_exports):
    """A peer that loads the final checkpoint finishes the run, even if it cannot export the model."""
    unsaved, count, fill, await_team = [], itertools.count(), _store._Disk._fill, _saver.Saver.await_team
    monkeypatch.setattr(_autosave, "note_unsaved", lambda url, failure: unsaved.append(failure))
    monkeypatch.setattr(_resume, "note_unsaved", lambda url, failure: None)

    def restart_another(saver):
        monkeypatch.setattr(_saver.Saver, "await_team", await_team)
        if restart_exports:
            monkeypatch.setattr(_store._Disk, "_fill", fill)
        Program(master, tmp_path).train()
        until(lambda: saver._calls.run.is_finished)
        return await_team(saver)

    def fail_export(program):
        if program.peer.done:
            monkeypatch.setattr(_store._Disk, "_fill", failing(errno.EIO, lambda _: next(count) >= 2))
            monkeypatch.setattr(_saver.Saver, "await_team", restart_another)

    Program(master, tmp_path).train(6)
    assert "model.safetensors is not updated" in Program(master, tmp_path).train(None, fail_export).peer.save_failure
    assert (exported(tmp_path)[0] == 20) == restart_exports and len(unsaved) == (0 if restart_exports else 1)


def test_peer_leaves_if_its_directory_has_another_final_model(master, tmp_path):
    Program(master, tmp_path).train(6)
    others = []
    late = Program(master, tmp_path).train(None, lambda one: one.peer.done and others.append(alone(tmp_path, None, spoil)))
    assert late.peer.status.left and others[0].values() == exported(tmp_path)[1] and late.values() in models_in(tmp_path)


def test_slips_in_the_path_are_refused(tmp_path):
    alone(tmp_path, 2)
    for path, words in ((folders(tmp_path)[0], "is one checkpoint"), (pathlib.Path("s3://runs/gpt"), "lost a slash")):
        with pytest.raises(ValueError, match=words):
            alone(path)


def test_one_of_the_peers_uploads(master, tmp_path, monkeypatch):
    writers, write = [], _writer.Writer.write
    pace(monkeypatch, 0.1)
    monkeypatch.setattr(_writer.Writer, "write", lambda *given, **named: (writers.append(given[0]), write(*given, **named)))
    programs = [Program(master, f"memory://{tmp_path}", 100_000, min_peers=4) for _ in range(4)]
    all_at_once(*(lambda one=one: one.train(None, lambda _: len(writers) >= 10 and one.peer.finish()) for one in programs))
    assert len(set(writers[4:10])) == 1


def test_base_is_exported_only_at_the_first_save_and_the_end(tmp_path, monkeypatch):
    def look(program):
        program.await_save()
        if program.peer.steps == 16:
            _command.main(["export", str(tmp_path / "run"), str(tmp_path / "model.safetensors")])
            assert (exported(tmp_path / "run")[0], exported(tmp_path)[0]) == (0, 16)

    pace(monkeypatch, 0.0)
    assert alone(tmp_path / "run", None, look, export_each_save=False).values() == exported(tmp_path / "run")[1]


def test_save_without_free_memory_goes_through_a_file(tmp_path, monkeypatch, capfd):
    monkeypatch.setattr(pccl._pccl, "available_memory", lambda: 10)
    monkeypatch.setattr("pccl.torch._checkpoint._directory._snapshot._allocate", None)
    monkeypatch.setattr(
        "pccl.torch._checkpoint._directory._resume.SMALL_BYTES", 0
    )  # or the resume reads so small a checkpoint into memory
    alone(tmp_path, 10)
    assert alone(tmp_path).values() == alone(None).values() == exported(tmp_path)[1]
    assert "each save blocks" in capfd.readouterr().err


@pytest.mark.parametrize(("resumed", "action"), [(1, "displaces"), (2, "replaces")])
def test_only_its_continuation_replaces_a_final_model(resumed, action):
    final = {"pccl.lineage": "a", "pccl.step": "20", "pccl.stage": "finished", "pccl.founding": "2"}
    assert _export.verdict(final, final | {"pccl.step": "30", "pccl.founding": "3"}, False, resumed) == action
