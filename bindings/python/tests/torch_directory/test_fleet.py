"""A run outlives its machines: displaced checkpoints, names, and a restart after the end."""

import _thread
import functools
import subprocess
import sys
import threading
import time

import pccl
import pccl.torch
import pytest
import torch
from pccl.torch._loop._loop_state import Framework
from pccl.torch._model._program_state import Hooks
from world import all_at_once, program, script, until


def trainer(master, value=0.0, **settings):
    weight = torch.full((8,), value, requires_grad=True)
    return pccl.torch.DiLoCo([weight], communicator=pccl.Communicator(master), sync_every=2, **settings), weight


def beside(member, call):
    """The member trains slowly until `call` has ended."""
    over = threading.Event()

    def train():
        while not over.wait(0.02):
            member.step()

    def other():
        try:
            return call()
        finally:
            over.set()

    with member:
        return all_at_once(train, other)[1]


@pytest.mark.parametrize("way", ["file", "exact", "state_dict"])
def test_displaced_checkpoint_is_kept(master, tmp_path, monkeypatch, way):
    monkeypatch.chdir(tmp_path)
    with trainer(master, 7.0)[0] as finished:
        finished.save("model", exact=way == "exact")
    late = trainer(master)[0]
    late.load_state_dict(finished.state_dict()) if way == "state_dict" else late.load("model")

    def join():
        with late:
            late.save("model")

    beside(trainer(master)[0], join)
    (kept,) = tmp_path.glob("*.kept-*")
    again, weight = trainer(master)
    again.load(kept)
    assert weight.unique() == 7


@pytest.mark.parametrize("other", [{"name": "Faltung ü"}, {"quantization": pccl.QuantizationOptions()}], ids=str)
def test_only_the_newcomer_with_other_settings_fails(master, other):
    def join():
        with pytest.raises(pccl.PCCLError, match="refused.*(Faltung ü|quantization)"):
            trainer(master, **other)[0].join()

    beside(trainer(master)[0], join)


def test_trainer_finds_a_master_with_new_keys(tmp_path, capfd):
    def start(port, journal):
        node = pccl.MasterNode(f"127.0.0.1:{port}", journal=tmp_path / journal, daemon=True)
        node.run()
        return node

    token, weight = tmp_path / "token", torch.full((8,), 7.0, requires_grad=True)
    token.touch(0o600)
    with start(0, "lost") as first:
        token.write_text(first.join_string)
        member = pccl.torch.DiLoCo([weight], communicator=pccl.Communicator(token_file=token), sync_every=1)
        member.join()
        lineage, port = member.step().lineage, first.port
    with start(port, "new") as second:
        until(lambda: "another master answers" in capfd.readouterr().err)
        token.write_text(second.join_string)
        until(lambda: member.step(timeout=30).rejoined)
        assert member.finish().lineage == lineage and weight.unique() == 7
        member.close()


def test_early_stop_ends_a_run_that_needs_the_peer(master):
    def train(last):
        model = torch.nn.Linear(1, 1)
        peer = pccl.torch.Participant(
            model, master=master, total_steps=1000, sync_every=4, min_peers=2, _framework=Framework(shares_early_stop=True)
        )
        with peer:
            while not peer.done and peer.steps < last:
                model.weight.data += last
                peer.step()
            peer.finish(early_stop=True)
        return peer.steps, model.weight.item()

    (stopped, one), (followed, other) = all_at_once(lambda: train(10), lambda: train(1000))
    assert (stopped, followed) == (10, 12) and one == other


def test_first_training_does_not_join_a_later_one(master):
    with trainer(master)[0]:
        pass
    source = f"""
        import pccl, pccl.torch, torch
        with pccl.torch.DiLoCo([torch.zeros(8, requires_grad=True)], communicator=pccl.Communicator({master!r}), sync_every=2):
            pass"""
    log = beside(trainer(master)[0], lambda: script(source).communicate(timeout=100)[1])
    assert "training 1 of this program cannot join a later training" in log


@pytest.mark.parametrize("make", [pccl.torch.DiLoCo, pccl.torch.Participant])
def test_late_start_keeps_the_count_of_rounds(master, make):
    begun = threading.Event()

    def train(is_late):
        model = torch.nn.Linear(1, 1)
        peer = make(model, communicator=pccl.Communicator(master), sync_every=100)
        assert not is_late or begun.wait(60)
        with peer:
            joined_at = peer.status.inner_steps
            for _ in range(peer.status.outer_steps, 2):
                for step in range(100):
                    model.weight.data += 0.01 * (1 + is_late)
                    if peer.step().world_size == 1 and step >= 15:
                        begun.set()
                        time.sleep(0.1)
            peer.finish()
        return (peer.status.inner_steps, peer.status.outer_steps, model.weight.item()), joined_at

    (first, _), (late, joined_at) = all_at_once(lambda: train(False), lambda: train(True))
    assert first == late and first[:2] == (200, 2) and 15 < joined_at < 100


def test_long_name_is_refused(master):
    with pytest.raises(pccl.PCCLError, match="256 bytes"):
        trainer(master, name="x" * 257)


@pytest.mark.parametrize(("saves", "expected"), [(False, (7, "trains\n")), (True, (0, "trains\nexports\n"))])
def test_restart_after_the_end_trains_nothing(master, tmp_path, saves, expected):
    source = f"""
import os, pccl, pccl.torch, torch
trainer = pccl.torch.DiLoCo(torch.nn.Linear(1, 1), communicator=pccl.Communicator({master!r}), sync_every=1)
if is_again := os.path.exists(file := {str(tmp_path / "state")!r}):
    trainer.load(file)
with trainer:
    if trainer.status.inner_steps == 0:
        print("trains")
        trainer.step()
    if {saves}:
        trainer.save(file)
print("exports") if is_again else exit(7)"""
    command = [program("pccl-run"), "--master", master, "--delay", "10ms", "--failures", "3", sys.executable, "-c", source]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (ended.returncode, ended.stdout) == expected, ended.stderr


@pytest.mark.parametrize(
    ("end", "expected"),
    [
        ("break", "exports\n"),
        ("os._exit(7)", "again\nexports\n"),
        ("peer.method.save(file); peer.step(); peer.finish(); exit(7)", "again\nexports\n"),
    ],
    ids=["break", "crash", "failure after finish"],
)
def test_restart_trains_again_after_a_crash_and_not_after_a_break(master, tmp_path, end, expected):
    source = f"""
import os, pccl.torch, torch
is_again = os.path.exists(file := {str(tmp_path / "started")!r})
peer = pccl.torch.Participant(pccl.torch.AutoDiLoCo, torch.nn.Linear(1, 1), total_steps=100)
if open(file, "a").tell():
    peer.method.load(file)
with peer:
    is_again and print("again")
    while not peer.done:
        if peer.step().inner_steps == 20 and not is_again:
            {end}
print("exports")
exit(0 if is_again else 7)"""
    command = [program("pccl-run"), "--master", master, "--delay", "10ms", "--failures", "3", sys.executable, "-c", source]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert ended.stdout == expected, ended.stderr


def test_signal_before_a_hook_is_not_lost():
    with pytest.raises(KeyboardInterrupt), Hooks() as hooks:
        with pytest.raises(KeyboardInterrupt):  # the library drops it
            list(map(functools.partial.__call__, map(functools.partial, [_thread.interrupt_main, hooks.of(lambda: None)])))
