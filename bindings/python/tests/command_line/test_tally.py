"""The lines of `pccl-run --share` about the other machines, and its estimate of the saved time."""

from types import SimpleNamespace

from pccl.torch._frameworks import _replay, _tally


def test_lines_follow_the_fleet_and_count_samples(monkeypatch, capsys):
    """A sample takes a second here. Two machines each compute 4 of the 8 batches of a step, so neither skips one."""
    clock = SimpleNamespace(monotonic=lambda: float(shared.places_read))
    monkeypatch.setattr(_tally, "time", clock)
    status = SimpleNamespace(world_size=1, blocked_s=0.0, left=False, run_finished=False)
    accumulation = SimpleNamespace(stated=8, size=8, divisor=1)
    shared = SimpleNamespace(places_read=0, position=0, length=200, accumulation=accumulation)
    tally = _tally.Tally(SimpleNamespace(status=status), shared, _replay.Replayer(), announces=True)
    for machines in [1] * 2 + [2] * 20 + [1] * 3:
        status.world_size = accumulation.divisor = machines
        accumulation.size = 8 // machines
        shared.places_read += accumulation.size
        shared.position += 8
        tally.note_step()
    assert capsys.readouterr().err.splitlines() == [
        "pccl: a machine has joined, so 2 machines train together",
        "pccl: the machines divide the gradient accumulation: this one computes 4 of the 8 batches of each step",
        "pccl: a machine has left, so this one trains alone",
    ]
    assert "has had 60 % of the run's samples in all epochs, and has saved about 80 s" in tally.summary()


def test_hooks_for_the_steps_of_others_save_no_time(monkeypatch):
    """A step takes 1 s, and its hook 3 s. Another machine makes every second step."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(_tally, "time", clock)
    monkeypatch.setattr(_replay, "time", clock)
    status = SimpleNamespace(world_size=2, blocked_s=0.0, left=False, run_finished=False)
    shared = SimpleNamespace(places_read=0, position=0, length=42)
    replayer = _replay.Replayer()
    tally = _tally.Tally(SimpleNamespace(status=status), shared, replayer, announces=False)

    def hook(*_):
        clock.now += 3

    for _ in range(21):
        clock.now += 1
        shared.places_read += 1
        shared.position += 2
        tally.note_step()
        replayer.replay([_replay.Call(True, shared.position - 1)], [None], hook)
        hook()
    assert "has saved about 17 s" in tally.summary()
