"""A notice loses no work that there was time to save. The tests write the file of `pccl-run` themselves."""

import os
import pathlib
import re
import threading
import time

import pccl.torch
import pytest
import torch
from pccl.torch._checkpoint import _catalogue, _job, _reading, _store
from saving import Program, alone, exported, folders, manifest_of, pace, steps_in
from world import all_at_once, until


@pytest.fixture
def notice(tmp_path_factory, monkeypatch):
    def give(to_leave_s, to_end_s):
        times = (int(1000 * (time.time() + one)) for one in (to_leave_s, to_end_s))
        file.with_suffix(".new").write_text("leave\nby {}\nend {}\n".format(*times))
        file.with_suffix(".new").replace(file)

    give.file = file = tmp_path_factory.mktemp("runner") / "leave"
    monkeypatch.setenv("PCCL_LEAVE_FILE", str(file))
    pace(monkeypatch, 600)
    return give


def await_notice(peer):
    try:
        until(lambda: peer.method.communicator.leave_requested)
    except pccl.PCCLError:
        # A step in which the peer has left at its deadline has closed the communicator.
        if not peer.method.communicator.closed:
            raise


def is_saved(directory, step):
    return any(directory.glob(f"step-{step:09d}-*/*.json"))


@pytest.mark.parametrize("busy_with", ["validation", "swapped weights", "other work"])
def test_busy_program_is_saved(notice, tmp_path, busy_with):
    def step(program):
        if program.peer.steps == 6:
            if busy_with != "other work":
                program.peer.synchronize()
            kept.update(program.values())
            if busy_with == "swapped weights":
                for one in program.model.parameters():
                    one.data.neg_()
            notice(0, 60)
            until(lambda: is_saved(tmp_path, 6), 30, "the peer has saved")
            os.rename(folders(tmp_path)[-1], tmp_path.parent / "rescued")
            raise KeyboardInterrupt

    kept = {}
    alone(tmp_path, 20, step, method=pccl.torch.AutoDiLoCo)
    notice.file.unlink()
    (other := tmp_path / "other").mkdir()
    os.rename(tmp_path.parent / "rescued", other / f"step-000000006-{0:016x}")
    assert (resumed := alone(other, 6, method=pccl.torch.AutoDiLoCo)).first == 6 and resumed.values() == kept


def test_swapped_weights_are_not_saved(notice, tmp_path):
    def step(program):
        if program.peer.steps == 6:
            for one in program.model.parameters():
                one.data.neg_()
            notice(0, 60)
            until(lambda: program.peer._loop_autosave._rescue == "over", 30, "the peer has looked")
            raise KeyboardInterrupt

    alone(tmp_path, 20, step)
    assert not folders(tmp_path)


def test_peer_leaves_early_enough_for_its_save(notice, tmp_path):
    def step(program):
        if program.peer.steps == 2:
            program.peer._loop_autosave.saver._whole_s = 40.0
            notice(110, 120)
            until(lambda: reserve_s() > 11, 30, "the deadline has moved")
            assert reserve_s() == pytest.approx(62, abs=0.1)

    def reserve_s():
        by, end = map(int, re.findall(r"\d+", notice.file.read_text()))
        return (end - by) / 1000

    assert alone(tmp_path, None, step, total=100_000).exit == 75


class Wide(torch.nn.Sequential):
    def __init__(self):
        super().__init__(torch.nn.Linear(3, 9000), torch.nn.Tanh(), torch.nn.Linear(9000, 1))

    def forward(self, x):
        return super().forward(x) / 9000


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize("method", [pccl.torch.DiLoCo, pccl.torch.AsyncDiLoCo, pccl.torch.AutoDiLoCo])
def test_short_notice_saves_the_model_first(notice, tmp_path, monkeypatch, method, dtype):
    def fill(store, path, content, original=_store._Disk._fill):
        if any(manifest_of(one).get("is_brief") for one in folders(tmp_path) if any(one.glob("*.json"))):
            raise ValueError("the machine has gone")
        original(store, path, content)

    def step(program):
        saver = program.peer._loop_autosave.saver
        program.await_save()
        if program.peer.steps == 2:
            saver.timer.order()
        if program.peer.steps == 40:
            program.peer.synchronize()
            saver._whole_s = 1000.0
            monkeypatch.setattr(_store._Disk, "_fill", fill)
            notice(590, 600)
            await_notice(program.peer)

    options = {"method": method, "total": 400, "make": lambda: Wide().to(dtype)}
    left = alone(tmp_path, None, step, **options)
    monkeypatch.undo()
    whole, brief = (one for one in folders(tmp_path) if any(one.glob("*.json")))
    assert left.peer.status.left and manifest_of(brief)["is_brief"]
    sizes = [(one / "0-of-1.safetensors").stat().st_size for one in (brief, whole)]
    assert sizes[0] < sizes[1] * (0.3 if dtype is torch.float32 else 0.7)
    resumed = alone(tmp_path, manifest_of(brief)["progress"][1], **options)
    assert resumed.first >= 40 and resumed.values() == exported(tmp_path)[1]
    assert method is not pccl.torch.DiLoCo or resumed.values() == left.values()
    assert alone(tmp_path, **options).peer.steps == 400
    assert not any(manifest_of(one).get("is_brief") for one in folders(tmp_path))


def test_model_alone_resumes_shared_epochs_at_its_samples(notice, master, tmp_path, monkeypatch):
    def train(at_step):
        model = torch.nn.Linear(1, 300, bias=False)
        torch.nn.init.zeros_(model.weight)
        optimizer = torch.optim.Adam([extra := torch.nn.Parameter(torch.zeros(9000))])
        extra.grad, loader = torch.ones(9000), torch.utils.data.DataLoader(range(300), shuffle=True)
        peer = pccl.torch.Participant(model, optimizer=optimizer, loader=loader, epochs=1, master=master, checkpoint_dir=tmp_path)
        with peer:
            for batch in peer.batches():
                model.weight.data[batch] += 1
                optimizer.step()
                peer.step()
                at_step(peer, peer._loop_autosave.saver)
        return model.weight

    def step(peer, saver):
        if peer.steps == 100:
            saver._whole_s, saver._model_only_share = 1000.0, 0.2
            monkeypatch.setattr(saver._writer, "_complete", lambda *_: None)
            notice(590, 600)
            await_notice(peer)

    with pytest.raises(pccl.torch.Unfinished):
        train(step)
    notice.file.unlink()
    [whole] = [one for one in folders(tmp_path) if not manifest_of(one).get("is_brief")]
    (whole / "0-of-1.json").unlink()
    assert (uses := train(lambda *_: None)).min() == 1 and uses.sum() < 330, "it can repeat the samples of a round"


def test_running_save_gives_way_to_the_last(notice, tmp_path, monkeypatch):
    def fill(store, path, content, original=_store._Disk._fill):
        while "step-000000003" in path:
            _job.note_progress()
            time.sleep(0.01)
        original(store, path, content)

    def step(program):
        program.peer.steps == 1 and program.await_save()
        if program.peer.steps == 2:
            program.peer._loop_autosave.saver.timer.order()
        if program.peer.steps == 6:
            program.peer._loop_autosave.saver._whole_s = 100.0
            notice(160, 170)
            await_notice(program.peer)

    monkeypatch.setattr(_store._Disk, "_fill", fill)
    left = alone(tmp_path, None, step)
    assert left.peer.status.left and left.peer.save_failure is None and is_saved(tmp_path, left.peer.steps)


def test_peers_take_turns_on_a_file_system(master, tmp_path, monkeypatch):
    def step(program):
        if saver := program.peer._loop_autosave.saver._writing:
            writers.setdefault(saver.token, program)
        time.sleep(0.005)
        return len(writers) >= 10 and program.peer.finish()

    writers = {}
    pace(monkeypatch, 0.1)
    programs = [Program(master, tmp_path, 100_000, min_peers=3) for _ in range(3)]
    all_at_once(*(lambda one=one: one.train(None, step) for one in programs))
    assert len(set(list(writers.values())[4:10])) == 1


def test_checkpoint_stays_while_a_newcomer_reads_it(tmp_path, monkeypatch):
    def read(store, name, *where, original=_store.Store.read):
        if name.endswith("-1.safetensors") and not is_reading.is_set():
            is_reading.set()
            may_continue.wait(60)
        return original(store, name, *where)

    def step(program):
        program.await_save()
        if program.peer.steps == 3:
            monkeypatch.setattr(_store.Store, "read", read)
            newcomer.start()
            is_reading.wait(60)
        if program.peer.steps == 12:
            assert steps_in(tmp_path) == [3, 10, 11, 12]
            monkeypatch.setattr(_reading, "VALID_S", 0.0)  # as if the newcomer had been killed
        if program.peer.steps == 13:
            assert steps_in(tmp_path) == [11, 12, 13] and not list(tmp_path.glob(".pccl-reading-*"))

    pace(monkeypatch, 0.0)
    monkeypatch.setattr(_catalogue, "OLDER_STEPS", 0)
    is_reading, may_continue = threading.Event(), threading.Event()
    newcomer = threading.Thread(target=alone, args=(tmp_path,))
    try:
        assert alone(tmp_path, None, step).peer.steps == 20
    finally:
        may_continue.set()
        newcomer.join()


def test_slips_with_a_directory_are_named(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ValueError, match="is a local folder, because a Path has lost a slash of s3://"):
        alone(directory := pathlib.Path(os.path.abspath("s3://bucket")), 3)
    directory.mkdir(parents=True)
    with pytest.warns(UserWarning, match="is a local folder"):
        alone(directory, 3)
    (tmp_path / "new").mkdir()
    folders(directory)[-1].rename(tmp_path / "new/good")
    assert alone(tmp_path / "new", 0).first == 0
    (tmp_path / "new/good").rename(
        tmp_path / "new" / re.search(r"good is a checkpoint .* rename it to (\S+)", capfd.readouterr().err)[1]
    )
    assert alone(tmp_path / "new", 3).first == 3
