"""AutoDiLoCo with tensors whose memory the library cannot use, and with float32 masters."""

import itertools
import time

import pccl
import pytest
import torch
from pccl.torch import AutoDiLoCo, Participant
from pccl.torch._base._boxes import boxes_of_range
from pccl.torch._model import _copies
from pccl.torch._model._schedules import _step_rates
from world import all_at_once, until


def strided(*shape):
    return torch.randn(shape[::-1]).permute(*reversed(range(len(shape))))


def test_boxes_hold_exactly_their_range():
    numbers = torch.arange(24).view(2, 3, 1, 4)
    for first, end in itertools.combinations(range(25), 2):
        found = [box.of(numbers).flatten() for box in boxes_of_range(numbers.shape, first, end - first)]
        assert torch.cat(found).tolist() == list(range(first, end))


def test_round_copies_three_models_through_a_slot(master, monkeypatch):
    move, copied = _copies.Copies._move, []
    monkeypatch.setattr(_copies, "_SLOT_BYTES", 1024)
    monkeypatch.setattr(_copies.Copies, "_move", lambda *given: (copied.extend(run[2] for run in given[1]), move(*given)))
    model = torch.nn.ParameterList([strided(5, 7, 16), strided(30, 8)])
    first = [one.detach().clone() for one in model]
    with AutoDiLoCo(model, communicator=pccl.Communicator(master)) as trainer:
        copied.clear()
        while trainer.status.outer_steps < 8:
            for one, step in zip(model, first, strict=True):
                one.data += step
            time.sleep(0.002)
            trainer.step()
        assert sum(copied) <= 3 * 200 * trainer.status.outer_steps + 200
        assert not any(mirror.is_resident for mirror in trainer._model.trained)
        steps = trainer.finish().inner_steps
    torch.testing.assert_close(list(model), [(steps + 1) * one for one in first], rtol=1e-4, atol=1e-4)


def test_interrupted_copy_is_repeated(master, monkeypatch):
    move, errors = _copies.Copies._move, []

    def interrupted(*given):
        if errors:
            raise errors.pop()
        move(*given)

    monkeypatch.setattr(_copies.Copies, "_move", interrupted)
    model = torch.nn.ParameterList([strided(8, 8).zero_()])
    with AutoDiLoCo(model, communicator=pccl.Communicator(master)) as trainer:
        model[0].data += 1
        errors.append(KeyboardInterrupt())
        with pytest.raises(KeyboardInterrupt):
            trainer.end_round()
        trainer.finish()
    assert model[0].unique().tolist() == [1]


def test_frozen_base_has_a_copy_only_while_a_newcomer_fetches(master):
    models = [torch.nn.ParameterList([torch.zeros(8), torch.nn.Parameter(strided(1024, 1024), False)]) for _ in range(2)]
    base, resident, joined = models[0][1].clone(), [], []

    def member():
        with Participant(AutoDiLoCo, models[0], master=master) as peer:
            while not joined or resident[-1]:
                time.sleep(0.01)
                peer.step()
                resident.append(peer._model.given[0].is_resident)

    def newcomer():
        until(lambda: len(resident) > 3)
        with Participant(AutoDiLoCo, models[1], master=master) as peer:
            joined.append(peer.status.rx_bytes)

    all_at_once(member, newcomer)
    assert [state for state, _ in itertools.groupby(resident)] == [False, True, False]
    assert torch.equal(models[0][1], base) and torch.equal(models[1][1], base) and joined[0] < 1.5 * base.nbytes


@pytest.mark.parametrize("way", ["copy", "foreach", "tensors"])
def test_masters_keep_steps_below_the_rounding(master, way):
    class Optimizer:
        def reload_model_params(self):
            high.data.copy_(low.data) if way == "copy" else torch._foreach_copy_([high], [low.data])

    high = torch.ones(64)
    low = torch.nn.Parameter(high.bfloat16())
    with AutoDiLoCo(
        [low], communicator=pccl.Communicator(master), masters=[high] if way == "tensors" else Optimizer()
    ) as trainer:
        for step in range(256):
            low.data.copy_(high.add_(2**-12))
            trainer.end_round() if step % 8 == 0 else trainer.step()
        assert high.unique().tolist() == [1.0625]


def test_graph_does_not_capture_the_warm_up(monkeypatch):
    weight = torch.zeros(1, requires_grad=True)
    weight.grad, optimizer = torch.ones(1), torch.optim.SGD([weight], 1.0)
    _step_rates.StepRates([optimizer], 4)
    optimizer.step()
    monkeypatch.setattr(torch.cuda, "is_initialized", lambda: True)
    monkeypatch.setattr(torch.cuda, "is_current_stream_capturing", lambda: True)
    optimizer.step()
    assert weight.item() == -1.25
