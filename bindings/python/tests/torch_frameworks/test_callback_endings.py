"""How the training of a callback ends, and which checkpoints it then writes: for stops, orders and a missed end."""

import os
import signal
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pccl
import pccl.torch
import pytest
import transformers
from frameworks import WithAccelerate, WithLightning, WithTransformers, in_processes, processes, rows
from lightning.pytorch.callbacks import EarlyStopping, LambdaCallback, ModelCheckpoint, Timer
from pccl.torch._trainer._record import RunState
from test_frameworks import new_run
from test_orders import Fleet
from world import free_port, until

both_frameworks = pytest.mark.parametrize("kind", [WithTransformers, WithLightning])
LONG = {"steps": 5000, "schedule": 10_000, "save_every": 5000}


def state_of_run(program: Any) -> RunState:
    return RunState(program.participant.state_dict()["run"]["record"]["state"])


@pytest.mark.parametrize(("hook", "state"), [("on_evaluate", RunState.FINISHED), ("on_step_end", RunState.RUNNING)])
def test_only_an_evaluation_of_transformers_finishes_early(master: str, tmp_path: Path, hook: str, state: RunState) -> None:
    def stop(args: Any, state: Any, control: Any, **_: Any) -> None:
        control.should_training_stop = state.global_step == 2

    program, stopper = WithTransformers(tmp_path, {"master": master}), transformers.TrainerCallback()
    setattr(stopper, hook, stop)
    program.trainer.add_callback(stopper)
    program.trainer.eval_dataset = rows()[:4]
    vars(program.trainer.args).update(eval_strategy="steps", eval_steps=2, prediction_loss_only=True)
    assert program.train() == 2 and state_of_run(program) is state and program.exit is None


def test_preempted_peer_of_transformers_leaves(master: str, tmp_path: Path) -> None:
    def preempt(step: int, _: Any) -> None:
        if step == 2:
            [manager] = [one.jit_manager for one in program.trainer.callback_handler.callbacks if hasattr(one, "jit_manager")]
            manager.kill_wait = 0
            signal.raise_signal(signal.SIGTERM)
            until(lambda: manager.is_checkpoint_requested)

    program = WithTransformers(tmp_path, {"master": master}, after=preempt, options={"enable_jit_checkpoint": True})
    assert program.train() == 3 and state_of_run(program) is RunState.RUNNING and program.exit == 75


def stop(trainer: Any, *_: Any) -> None:
    trainer.should_stop = True


@pytest.mark.parametrize(
    ("stopper", "limits", "state"),
    [
        (EarlyStopping("pccl/world_size", stopping_threshold=2), {}, RunState.FINISHED),
        (LambdaCallback(on_validation_end=stop), {}, RunState.FINISHED),
        (LambdaCallback(), {"max_epochs": 1}, RunState.FINISHED),
        (LambdaCallback(on_train_batch_end=stop), {}, RunState.RUNNING),
        (Timer({"seconds": 0}, interval="epoch"), {}, RunState.RUNNING),
        (Timer({"seconds": 0}, interval="epoch"), {"max_steps": -1, "max_epochs": -1}, RunState.RUNNING),
    ],
    ids=["early stopping", "own evaluation", "epochs", "own signal", "time", "time without a length"],
)
def test_cause_of_a_stop_of_lightning(master: str, tmp_path: Path, stopper: Any, limits: Any, state: RunState) -> None:
    stopper.on_fit_start = lambda *_: None  # a Timer would stop there
    options = {"num_sanity_val_steps": 0, **limits}
    program = WithLightning(tmp_path, {"master": master}, steps=30, iterable=True, options=options)
    module = type(program.module)
    module.configure_callbacks, module.validation_step, module.val_dataloader = lambda _: stopper, lambda *_: None, lambda _: [0]
    assert 0 < program.train() <= 10 and state_of_run(program) is state
    for thing in (program.trainer, program.trainer.fit_loop.epoch_loop.val_loop, stopper):
        assert not vars(thing).keys() & {"save_checkpoint", "run", "_run_early_stopping_check"}


def stop_or_follow(number: int, master: str, folder: Path, kind: Any, is_timed: bool) -> tuple[int, RunState, bool]:
    def after(step: int, _: Any) -> None:
        if number == 0 and step == 6 and is_timed:
            next(one for one in program.trainer.callbacks if isinstance(one, Timer))._duration = 0
        elif number == 0 and step == 6:
            stop(program.trainer) if kind is WithLightning else setattr(program.trainer.control, "should_training_stop", True)

    options = {"max_time": {"days": 1}} if is_timed else {}
    program = kind(folder / str(number), {"master": master, "min_peers": 2}, steps=30, after=after, options=options)
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        step = program.train()
    is_stopped = program.callback.status.stopped_by_peer
    assert sum("another peer's program has stopped" in str(one.message) for one in warned) == is_stopped
    return step, state_of_run(program), is_stopped


@both_frameworks
def test_own_stop_ends_the_peers_that_need_this_one(master: str, tmp_path: Path, kind: Any) -> None:
    ends = in_processes(2, stop_or_follow, master, tmp_path, kind, False)
    assert ends == [(6, RunState.RUNNING, False), (8, RunState.RUNNING, True)]


def test_time_limit_ends_no_other_peer(master: str, tmp_path: Path) -> None:
    ends = in_processes(2, stop_or_follow, master, tmp_path, WithLightning, True)
    assert ends == [(7, RunState.RUNNING, False), (30, RunState.FINISHED, False)]


def resume(program: Any, step: int) -> int:
    if (last := program.folder / "last.ckpt").exists():
        last.rename(program.folder / f"step={step}.ckpt")
    return program.train(step)


@both_frameworks
def test_operator_saves_pauses_and_finishes(tmp_path: Path, kind: Any) -> None:
    def save_and_pause(step: int, _: Any) -> None:
        if step == 2:
            run.command("save")
        if not saved and (files := [*tmp_path.glob("*/trainer_state.json"), *tmp_path.glob("last.ckpt")]):
            saved.extend(files)
            run.command("pause")

    with new_run() as run:
        saved: list[Path] = []
        first = kind(tmp_path, run.at, after=save_and_pause, **LONG)
        paused = first.train()
        assert first.exit == 75 and state_of_run(first) is RunState.PAUSED
        until(lambda: not run.status()["members"])

        second = kind(tmp_path, run.at, after=lambda step, _: step == paused + 1 and run.command("finish"), **LONG)
        finished = resume(second, paused)
        assert len(second.rates) == finished - paused and second.participant.status.run_finished
        assert state_of_run(second) is RunState.FINISHED and not second.participant.status.left
        until(lambda: not run.status()["members"])

        again = kind(tmp_path, run.at, **LONG)
        assert resume(again, finished) == finished and again.weights() == second.weights()
        longer = kind(tmp_path, run.at, after=lambda _, peer: peer.in_run and 1 / 0, **LONG | {"steps": 6000})
        with pytest.raises(ZeroDivisionError):
            resume(longer, finished)


@both_frameworks
def test_failed_save_of_an_operator_ends_no_training(tmp_path: Path, kind: Any, monkeypatch: Any) -> None:
    def fail(*_: Any, **__: Any) -> None:
        monkeypatch.undo()
        run.command("pause")
        raise OSError("no room")

    with new_run() as run, pytest.warns(RuntimeWarning, match="was not written: no room"):
        monkeypatch.setattr("torch.save", fail)
        step = kind(tmp_path, run.at, after=lambda step, _: step == 1 and run.command("save"), **LONG).train()
    assert [one.name for one in tmp_path.glob("*ck*")] in (["last.ckpt"], [f"checkpoint-{step}"])


def test_checkpoint_of_a_pause_is_written_once_and_kept(tmp_path: Path) -> None:
    def pause(step: int, _: Any) -> None:
        if step == 11:
            program.trainer.state.best_model_checkpoint = str(tmp_path / "checkpoint-10")
            run.command("pause")

    with new_run() as run:
        program, counter, saved = WithTransformers(tmp_path, run.at, after=pause, **LONG), transformers.TrainerCallback(), []
        counter.on_save = lambda args, state, control, **_: saved.append(state.global_step)
        program.trainer.add_callback(counter)
        vars(program.trainer.args).update(save_strategy="epoch", save_total_limit=1)
        step = program.train()
    assert saved.count(step) == 1 and (tmp_path / f"checkpoint-{step}").exists() and program.trainer.args.save_total_limit == 1


def test_state_of_a_loop_keeps_the_finish_of_an_operator(tmp_path: Path) -> None:
    with new_run() as run:
        first = WithAccelerate(
            tmp_path, run.at, steps=5000, save_every=1, after=lambda step, _: step == 1 and run.command("finish")
        )
        step = first.train()
        until(lambda: not run.status()["members"])
        again = WithAccelerate(tmp_path, run.at, steps=5000)
        assert again.train(step) == step and again.weights() == first.weights()


def test_more_epochs_continue_after_the_finish_of_an_operator(tmp_path: Path) -> None:
    def train(epochs: int, first: int) -> int:
        until(lambda: not run.status()["members"])
        program = WithLightning(tmp_path, run.at, iterable=True, options={"max_steps": -1, "max_epochs": epochs}, **LONG)
        program.after = lambda step, peer: step == first + 1 and peer.in_run and run.command("finish")
        saver = ModelCheckpoint(tmp_path, save_last=True, save_top_k=0)
        type(program.module).configure_callbacks = lambda _: saver
        return resume(program, first) if first else program.train()

    with new_run() as run:
        step = train(100, 0)
        assert train(100, step) == step < train(101, step)


def obey(number: int, kind: Any, folder: Path, master: str) -> Any:
    settings = {"master": master, "sync_every": None, "min_peers": 2}
    program = kind(folder / str(number), settings, method="AutoDiLoCo", after=lambda *_: time.sleep(0.05), **LONG)
    return program.train(), program.weights()


@pytest.mark.slow
@both_frameworks
@pytest.mark.parametrize("order", ["pause", "finish"])
def test_command_waits_for_the_checkpoints(tmp_path: Path, kind: Any, order: str) -> None:
    def checkpoints() -> dict[Path, int]:
        return {file: at for file, at in files_in(tmp_path).items() if file.name in ("last.ckpt", "optimizer.pt")}

    in_processes(1, int)  # the first process imports the frameworks
    with ThreadPoolExecutor(1) as pool:
        fleet = Fleet(tmp_path, pool)
        try:
            ends = pool.submit(in_processes, 2, obey, kind, tmp_path, fleet.master.address)
            until(lambda: any(one["trainers"] == 2 and one["round"] > 0 for one in fleet.status()["training"]), 50)
            for command in ("save", order):
                before = checkpoints()
                fleet.begin(command)
                fleet.outcome(0)
                assert len(checkpoints().items() - before.items()) == 2
            first, second = ends.result()
        finally:
            fleet.master.kill()
    assert first[1] == second[1] and first[0] < LONG["steps"]  # the peers of AutoDiLoCo obey at their own steps


def obey_in_island(rank: int, kind: Any, folder: Path, port: int, order: str, step: int | None) -> Any:
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2")
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), GROUP_RANK="0", TORCHELASTIC_RUN_ID="test")
    with new_run() as run:
        due = (step or 0) + 1
        program = kind(folder, run.at, after=lambda now, _: order and (rank, now) == (0, due) and run.command(order), **LONG)
        return program.train(step), program.weights()


@pytest.mark.slow
@both_frameworks
def test_replicas_pause_finish_and_keep_the_model(tmp_path: Path, kind: Any) -> None:
    results = [(None, None)]
    for order in ("pause", "finish", ""):
        first, second = in_processes(2, obey_in_island, kind, tmp_path, free_port(), order, results[-1][0])
        assert first == second
        results.append(first)
        if kind is WithLightning and order:
            (tmp_path / "last.ckpt").rename(tmp_path / f"step={first[0]}.ckpt")
    assert results[1][0] < results[2][0] < LONG["steps"] and results[3] == results[2]


def files_in(folder: Path) -> dict[Path, int]:
    return {file: file.stat().st_mtime_ns for file in folder.rglob("*") if file.suffix in (".ckpt", ".safetensors", ".pt")}


def train_or_sleep(number: int, kind: Any, folder: Path, master: str, pid: Any) -> Any:
    def after(step: int, _: Any) -> None:
        if (number, step) == (1, 9):
            pid.value = os.getpid()
            os.kill(os.getpid(), signal.SIGSTOP)

    program = kind(folder, {"master": master, "min_peers": 2}, after=after, steps=10, save_every=10)
    if kind is WithLightning:
        saver = ModelCheckpoint(folder, save_last=True, enable_version_counter=False)
        type(program.module).configure_callbacks = lambda _: saver
    program.train()
    if program.exit is None:
        program.trainer.save_checkpoint(folder / "model.ckpt") if kind is WithLightning else program.trainer.save_model()
    files = files_in(folder)
    if number == 0:
        os.kill(pid.value, signal.SIGCONT)
    return program.exit, files


@pytest.mark.slow
@both_frameworks
def test_sleeper_replaces_no_file_of_the_finished_run(tmp_path: Path, kind: Any) -> None:
    with pccl.MasterNode("127.0.0.1:0", daemon=True, heartbeat_timeout=4) as node:
        node.run()
        finisher, sleeper = in_processes(2, train_or_sleep, kind, tmp_path, f"127.0.0.1:{node.port}", processes().Value("i"))
    assert not finisher[0] and finisher[1] and sleeper == (69, finisher[1])


@pytest.mark.parametrize(("name", "advice"), [("TransformersCallback", "output_dir"), ("LightningCallback", "ModelCheckpoint")])
def test_checkpoint_dir_is_refused_with_advice(name: str, advice: str) -> None:
    with pytest.raises(TypeError, match=f"no checkpoint_dir.*{advice}"):
        getattr(pccl.torch, name)(checkpoint_dir="runs")
