"""`checkpoint_dir` saves, resumes and exports a run. test_directory_faults.py has stores that fail."""

import shutil
import time

import pccl.torch as methods
import pytest
import torch
from pccl import MasterNode
from pccl.torch._checkpoint import _catalogue
from pccl.torch._checkpoint._directory import _objects, _snapshot
from saving import Net, Program, alone, exported, folders, manifest_of, pace, steps_in
from world import all_at_once, until


@pytest.fixture
def every_step(monkeypatch):
    pace(monkeypatch, 0.0)
    monkeypatch.setattr(_catalogue, "OLDER_STEPS", 0)


@pytest.mark.parametrize(
    "method",
    ["Local", "DiLoCo", "StreamingDiLoCo"]
    + [
        pytest.param(one, marks=pytest.mark.slow)
        for one in ("AsyncDiLoCo", "EagerDiLoCo", "CO2", "SparseLoCo", "Gossip", "PushSum")
    ],
)
def test_resumed_run_has_the_bits_of_an_unbroken_one(tmp_path, method):
    options = {"method": getattr(methods, method)}
    options |= {"fragments": 2, "fragment_pattern": "even", "overlap_steps": 1} if method == "StreamingDiLoCo" else {}
    whole, before = alone(None, **options), alone(tmp_path, 10, **options)
    after = alone(tmp_path, seed=1, **options)
    assert before.seen + after.seen == whole.seen
    assert after.values() == whole.values() == exported(tmp_path)[1] and after.scale == whole.scale
    again = alone(tmp_path, seed=2, **options)
    assert not again.seen and again.values() == whole.values() and again.peer.status.run_finished and again.peer.steps == 20


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_auto_diloco_resumes_with_its_unsent_steps(tmp_path, dtype):
    options = {"method": methods.AutoDiLoCo, "make": lambda: Net().to(dtype), "total": 1000}
    before, after = alone(tmp_path, 11, **options), alone(tmp_path, 11, seed=1, **options)
    assert after.first == 11 and after.values() == before.values() and steps_in(tmp_path) == [11]
    assert alone(tmp_path, **options | {"total": 15}).values() == exported(tmp_path)[1]


def test_departure_within_a_round_keeps_its_steps(tmp_path, monkeypatch):
    whole, notice = alone(None, total=40, sync_every=1000), tmp_path / "notice"
    monkeypatch.setenv("PCCL_LEAVE_FILE", str(notice))

    def give_notice(program):
        if program.peer.steps == 3:
            notice.write_text(f"leave\nby {int((time.time() + 12) * 1000)}\n")
        time.sleep(0.05)

    before = alone(tmp_path, None, give_notice, total=40, sync_every=1000)
    monkeypatch.delenv("PCCL_LEAVE_FILE")
    assert before.exit == 75 and steps_in(tmp_path) == [before.peer.steps]
    assert alone(tmp_path, total=40, sync_every=1000).values() == whole.values()


@pytest.mark.parametrize("schedule", [None, lambda optimizer, total: torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.01, total)])
def test_greater_length_continues_with_its_own_schedule(master, tmp_path, schedule):
    Program(master, tmp_path, 10, schedule=schedule).train()
    longer = Program(master, tmp_path, 20, schedule=schedule).train()
    assert longer.seen == alone(None, schedule=schedule).seen[10:] and exported(tmp_path) == (20, longer.values())


def test_greater_length_with_several_kinds_of_schedulers(tmp_path):
    def rates(total):
        model, kinds, seen = torch.nn.Linear(1, 1), torch.optim.lr_scheduler, []
        a, b = (torch.optim.SGD([one], 1.0) for one in model.parameters())
        schedulers = [kinds.LinearLR(a, 1.0, 0.0, total), kinds.ReduceLROnPlateau(a)]
        given = {"optimizer": [a, b], "scheduler": schedulers, "total_steps": total, "loader": torch.utils.data.DataLoader([0])}
        with methods.Participant(methods.Local, model, checkpoint_dir=tmp_path, **given) as peer:
            while not peer.done:
                seen.append((a.param_groups[0]["lr"], b.param_groups[0]["lr"]))
                a.step()
                schedulers[0].step()
                b.param_groups[0]["lr"] /= 2
                peer.step()
        return seen

    rates(2)
    with pytest.warns(UserWarning, match="can repeat its data"):
        assert rates(4) == [pytest.approx((0.5, 0.25)), pytest.approx((0.25, 0.125))]


def test_peers_share_a_directory_and_read_other_data(master, tmp_path, every_step):
    def pair(total):
        return all_at_once(*[Program(master, tmp_path, total, min_peers=2).train for _ in range(2)])

    pair(10)
    a, b = pair(22)
    assert a.first == b.first == 10 and all(one != other for one, other in zip(a.seen, b.seen, strict=True))
    assert a.values() == b.values() == exported(tmp_path)[1] and a.peer.save_failure is b.peer.save_failure is None


def test_final_model_that_is_saved_during_a_join_is_loaded(master, tmp_path, monkeypatch):
    Program(master, tmp_path / "a").train(6)
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    final = Program(master, tmp_path / "a").train()
    assert Program(master, tmp_path / "b").train().exit == 69 and steps_in(tmp_path / "b") == [6]
    late = Program(master, tmp_path / "b")
    join = late.peer.method.join
    (tmp_path / "a/model.safetensors").unlink()  # The last peer has not exported its model.
    monkeypatch.setattr(
        late.peer.method, "join", lambda: (shutil.copytree(tmp_path / "a", tmp_path / "b", dirs_exist_ok=True), join())
    )
    assert late.train().values() == final.values() and late.exit is None and late.peer.steps == 20
    assert exported(tmp_path / "b") == (20, final.values())


def test_run_that_is_behind_replaces_and_removes_nothing(tmp_path, every_step):
    further = alone(tmp_path / "a", None, Program.await_save)

    def step(program):
        program.await_save()
        if program.peer.steps == 1:
            shutil.copytree(tmp_path / "a", tmp_path / "b", dirs_exist_ok=True)

    alone(tmp_path / "b", None, step, total=12, seed=1)
    assert steps_in(tmp_path / "b") == [10, 11, 12, 18, 19, 20] and exported(tmp_path / "b") == (20, further.values())


def test_export_during_the_run_is_the_outer_model(tmp_path, every_step):
    def check(program):
        program.await_save()
        if 1 < program.peer.steps < 20:
            step, values = exported(tmp_path)
            assert step == program.peer.steps // 4 * 4
            assert values["b.weight"][1] == program.peer.method.outer_parameters()["a.weight"].tolist()

    alone(tmp_path, None, check)


def test_constant_base_is_written_once(tmp_path, every_step, monkeypatch):
    monkeypatch.setattr(_objects, "FROZEN_BYTES", 0)
    written = []

    def step(program):
        program.await_save()
        written.append({one.name: one.stat().st_mtime_ns for one in tmp_path.glob("frozen-*")})
        program.model.base.bias.data += program.peer.steps > 5

    before = alone(tmp_path, 14, step)
    assert written[1] == written[4] != written[-2] == written[-1] and len(written[1]) == len(written[-1]) == 1
    assert alone(tmp_path, 14, seed=1).values() == before.values()
    assert exported(tmp_path)[1]["base.weight"] == before.values()["base.weight"]
    content = (file := next(tmp_path.glob("frozen-*"))).read_bytes()
    file.write_bytes(content[:-4] + bytes(4))
    assert alone(tmp_path, 14, seed=1).values() == before.values()


def test_thawed_parameter_keeps_its_outer_state(tmp_path):
    def thaw(program):
        program.model.base.requires_grad_(program.peer.steps >= 2 and program.peer.steps != 14)

    alone(tmp_path, 14, thaw)
    assert "outer.momentum.base.weight" in manifest_of(folders(tmp_path)[0])["tensors"]
    assert alone(tmp_path, None, thaw, seed=1).values() == alone(None, None, thaw).values()


class Notes(dict):
    state_dict, load_state_dict = dict.copy, dict.update


def test_registered_objects_resume(master, tmp_path):
    def make(notes, scale):
        program = Program(master, tmp_path)
        ema, scaler = torch.optim.swa_utils.AveragedModel(program.model), torch.amp.GradScaler("cpu", init_scale=scale)
        program.peer.register(ema=ema, scaler=scaler, notes=notes)
        program.train(5, lambda _: ema.update_parameters(program.model))
        return ema.n_averaged.item(), ema.module.a.weight.tolist(), scaler.get_scale(), repr(notes)

    notes = Notes({"todo": {"b": 1}, "best": float("inf"), 3: (b"x", {1}, None), "rows": [torch.ones(2, 3).t(), torch.zeros(0)]})
    assert make(notes, 8.0) == make(Notes(todo={"a": 1, "b": 1}), 2.0)
    with pytest.raises(TypeError, match="the module registered.notes.net"):
        make(Notes(net=Net()), 2.0)
    with pytest.raises(TypeError, match=r"registered\.notes\.path \(pathlib.* without pickle"):
        make(Notes(path=tmp_path), 2.0)


class Quantized(Net):
    """Saves two tensors that it does not load, as a 4-bit layer of bitsandbytes does."""

    def __init__(self, block=64):
        super().__init__()
        self.scales, self.block = torch.rand(3), block

    def _save_to_state_dict(self, destination, prefix, keep_vars):
        destination.update({"base.weight.absmax": self.scales, "base.weight.format": torch.tensor(self.block)})


def test_tensors_that_a_module_does_not_load_resume(tmp_path):
    first, again = alone(tmp_path, 6, make=Quantized), alone(tmp_path, 9, make=Quantized, seed=1)
    assert again.first == 6 and torch.equal(again.model.scales, first.model.scales)
    with pytest.raises(ValueError, match="another 'base.weight.format'"):
        alone(tmp_path, make=lambda: Quantized(128))


def test_other_model_or_name_is_refused(tmp_path):
    alone(tmp_path, 2)
    with pytest.raises(ValueError, match=r"'base.weight' has the shape \[5, 3\] there and \[6, 3\] here"):
        alone(tmp_path, make=lambda: Net(6))
    with pytest.raises(ValueError, match="only this program has 'weight'"):
        alone(tmp_path, make=lambda: torch.nn.Linear(3, 1))
    with pytest.raises(ValueError, match="belongs to another training"):
        alone(tmp_path, name="second")


@pytest.mark.parametrize(("first", "second"), [(methods.Local, methods.AutoDiLoCo), (methods.EagerDiLoCo, methods.Local)])
def test_another_method_continues(tmp_path, first, second):
    assert alone(tmp_path, 6, method=first).values() == alone(tmp_path, 6, method=second, seed=1).values()
    assert alone(tmp_path, method=second).values() == exported(tmp_path)[1]


def test_only_a_sound_state_is_saved_at_an_exception(tmp_path):
    def exit_within_update(program):
        program.optimizers[0].step()
        raise SystemExit

    with pytest.raises(SystemExit):
        alone(tmp_path, None, exit_within_update)
    assert not folders(tmp_path)
    with pytest.raises(ZeroDivisionError):
        alone(tmp_path, None, lambda _: 1 / 0)
    alone(tmp_path, None, lambda program: program.peer.finish())
    assert not alone(tmp_path, total=1).seen and steps_in(tmp_path) == [1, 2]
    assert alone(tmp_path).seen == alone(None).seen[2:]


def test_own_checkpoint_moves_into_the_directory(master, tmp_path):
    def parts(program):
        return [program.model, *program.optimizers, program.scheduler, program.peer]

    whole = alone(None)
    alone(None, 6, lambda program: torch.save([one.state_dict() for one in parts(program)], tmp_path / "checkpoint.pt"))
    for first, stop in ((6, 13), (13, None)):
        program = Program(master, tmp_path)
        for part, state in zip(parts(program), torch.load(tmp_path / "checkpoint.pt"), strict=True):
            part.load_state_dict(state)
        assert program.train(stop).first == first and program.seen == whole.seen[first:stop]
    assert program.values() == whole.values()


def test_threads_copy_every_piece(monkeypatch):
    monkeypatch.setattr(_snapshot, "_PIECE_BYTES", 64)
    tensors = {"long": torch.rand(1001)[1:], "turned": torch.rand(5, 7).t(), "scalar": torch.tensor(3)}
    snapshot = _snapshot.Snapshot(tensors={name: _snapshot.Shard.of(one) for name, one in tensors.items()})
    snapshot.copy_to(_snapshot.Staging())
    for name, shard in snapshot.tensors.items():
        assert torch.equal(shard.values, tensors[name]) and shard.values.data_ptr() != tensors[name].data_ptr()


def test_guest_within_a_round_does_not_count_as_further(master, tmp_path):
    member, guest = (Program(master, tmp_path, 1000, seed=seed, sync_every=500) for seed in (0, 1))

    def visit():
        until(lambda: member.peer.steps)
        guest.train(130)

    all_at_once(lambda: member.train(140, lambda _: time.sleep(0 if guest.seen else 0.1)), visit)
    assert guest.first > 0 and alone(tmp_path, 140, total=1000, sync_every=500).first == 140


def test_unreadable_model_is_replaced_only_if_it_is_ours(tmp_path):
    alone(tmp_path, 5)
    ours = (file := tmp_path / "model.safetensors").read_bytes()
    for content, expected in ((ours[:300], ours), (b"a file of the user",) * 2):
        file.write_bytes(content)
        alone(tmp_path, 5)
        assert file.read_bytes() == expected


def test_directory_and_join_count_the_same_step(tmp_path, every_step):
    def check(program):
        program.await_save()
        heads.extend(map(manifest_of, folders(tmp_path)))

    heads = []
    alone(tmp_path, 12, check, total=1000, method=methods.AutoDiLoCo)
    assert any(head["progress"][0] for head in heads)
    assert all(head["progress"][0] == min(head["record"]["outer_step"], head["record"]["step"]) for head in heads)


def test_departure_has_the_step_of_its_stored_model(tmp_path):
    def drain(program):
        time.sleep(0.01)
        if program.peer.steps == 10:
            node.command("drain", 1)

    with MasterNode("127.0.0.1:0") as node:
        node.run()
        assert Program(f"127.0.0.1:{node.port}", tmp_path, 10_000, methods.AutoDiLoCo).train(None, drain).exit == 75
        again = Program(f"127.0.0.1:{node.port}", tmp_path, 10_000, methods.AutoDiLoCo).peer
        with again:
            assert exported(tmp_path)[0] == min(again._calls.run.record.outer_step, again.steps)
