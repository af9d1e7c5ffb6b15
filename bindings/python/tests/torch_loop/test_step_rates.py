"""The values that `scale_lr` gives an optimizer for its step, and that the program never sees."""

import copy
import functools

import pytest
import torch
from pccl.torch._model._schedules._step_rates import StepRates, can_scale
from torch import optim

BETAS = {"betas": (0.9**4, 0.999)}
KINDS = {
    "Adam": (optim.Adam, BETAS),
    "fused AdamW": (functools.partial(optim.AdamW, fused=True, weight_decay=0.5), BETAS),
    "RAdam": (optim.RAdam, BETAS),
    "Adamax": (optim.Adamax, BETAS),
    "plain SGD": (optim.SGD, {}),
    "fused SGD": (functools.partial(optim.SGD, momentum=0.9, fused=True), {}),
    "RMSprop": (functools.partial(optim.RMSprop, momentum=0.9), {}),
} | ({"Muon": (optim.Muon, {"momentum": 0.95**4})} if hasattr(optim, "Muon") else {})


def made(kind, factor=1, rate=0.01, **entries):
    return kind([{"params": [torch.ones(3, 3, requires_grad=True)], "lr": rate * factor / part} | entries for part in (1, 100)])


def scaled(optimizer, factor=3, exponent=4):
    (rates := StepRates([optimizer], 0)).follow(factor, exponent)
    return rates


def trained(optimizer, step=None):
    weights, dice = [group["params"][0] for group in optimizer.param_groups], torch.Generator().manual_seed(0)
    for _ in range(6):
        for one in weights:
            one.grad = torch.randn(3, 3, generator=dice)
        (step or optimizer.step)()
    return torch.stack(weights).detach()


@pytest.mark.parametrize("name", KINDS)
def test_steps_are_those_of_the_scaled_values(name):
    kind, entries = KINDS[name]
    own = copy.deepcopy((optimizer := made(kind)).state_dict()["param_groups"])
    scaled(optimizer)
    torch.testing.assert_close(trained(optimizer), trained(made(kind, 3, **entries)))
    assert optimizer.state_dict()["param_groups"] == own


@pytest.mark.parametrize("entries", [{}, {"nesterov": True}, {"dampening": 0.5}])
def test_sgd_keeps_its_speed_with_a_shorter_momentum(entries):
    def speed(exponent):
        (weight := torch.zeros(1, dtype=torch.float64)).grad = torch.ones(1, dtype=torch.float64)
        scaled(optimizer := optim.SGD([weight], 1, 0.9, **entries), 1, exponent)
        for _ in range(200):
            weight.zero_()
            optimizer.step()
            optimizer.param_groups[0]["lr"] = 0.5
        return weight.item()

    assert speed(4) == pytest.approx(speed(1))


@pytest.mark.parametrize("rates", [[1.0], [1.0, 0.6], [1.0, 0.5], [1.0, 0.1, 1.0]])
def test_sgd_near_its_limit_stays_stable(rates):
    weight = torch.ones(1, dtype=torch.float64)
    scaled(optimizer := optim.SGD([weight], 1, 0.9), 1, 4)
    for optimizer.param_groups[0]["lr"] in rates:
        for _ in range(200):
            weight.grad = 3.7 * weight  # the limit is 2 (1 + 0.9)
            optimizer.step()
        assert weight.abs() < 0.01


@pytest.mark.parametrize("rate", [0.01, torch.tensor(0.01)], ids=["number", "tensor"])
@pytest.mark.parametrize("kind", [optim.AdamW, functools.partial(optim.SGD, momentum=0.9)], ids=["AdamW", "SGD"])
def test_compiled_step_follows_without_compiling_again(kind, rate):
    graphs, counts, results = [], [], []
    torch.compiler.reset()
    for wrap in (lambda step: step, torch.compile(backend=lambda graph, _: graphs.append(graph) or graph)):
        rates = scaled(optimizer := made(kind, rate=rate))
        step = wrap(lambda optimizer=optimizer: optimizer.step())
        for factor in (1.5, 2, 2.5, 3, 3.5):
            rates.follow(factor, 4)
            weights = trained(optimizer, step)
            counts.append(len(graphs))
        results.append(weights)
        assert optimizer.param_groups[0]["lr"] == rate
    torch.testing.assert_close(*results)
    assert 0 < counts[-5] == counts[-1]


@pytest.mark.parametrize("fused", [False, True])
def test_grad_scaler_skips_and_makes_scaled_steps(fused):
    weight, scaler = torch.zeros(1, requires_grad=True), torch.amp.GradScaler("cpu")
    scaled(optimizer := optim.Adam([weight], 0.1, fused=fused))
    for slope in (float("inf"), 1.0):
        optimizer.zero_grad()
        scaler.scale(weight * slope).backward()
        scaler.step(optimizer)
        scaler.update()
        assert optimizer.param_groups[0]["lr"] == 0.1
    assert weight.item() == pytest.approx(-0.3)


def test_closures_and_hooks_see_the_own_rate():
    optimizer, seen = made(optim.SGD), []

    def look(*_):
        seen.append(optimizer.param_groups[0]["lr"])

    optimizer.register_step_post_hook(look)
    scaled(optimizer)
    with pytest.raises(ZeroDivisionError):
        optimizer.step(lambda: 1 / 0)
    look()
    torch.testing.assert_close(trained(optimizer, lambda: optimizer.step(closure=look)), trained(made(optim.SGD, 3)))
    assert seen == [0.01] * 13


@pytest.mark.parametrize(("kind", "entries"), [(optim.Rprop, {}), (optim.Adadelta, {}), (optim.Adam, {"d0": 1e-6})])
def test_optimizer_with_its_own_rate_is_left_alone(kind, entries, capfd):
    assert not can_scale(optimizer := made(kind, **entries))
    assert f"leaves {kind.__name__} alone, because it chooses" in capfd.readouterr().err
    scaled(optimizer)
    assert torch.equal(trained(optimizer), trained(made(kind)))


def test_log_names_an_optimizer_that_never_steps(capfd):
    rates = scaled(made(optim.Adam))
    for _ in range(200):
        rates.count_step()
    assert capfd.readouterr().err.count("scale_lr has no effect") == 1


@pytest.mark.parametrize("warm_up", [0, 10])
def test_rate_that_a_step_writes_does_not_compound(warm_up, capfd):
    rates = StepRates([optimizer := made(optim.Adam)], warm_up)
    rates.follow(1 if warm_up else 3, 1)
    optimizer.register_step_pre_hook(lambda *_: optimizer.param_groups[0].update(lr=0.9 * optimizer.param_groups[0]["lr"]))
    trained(optimizer)
    assert optimizer.param_groups[0]["lr"] == pytest.approx(0.01 if warm_up else 0.01 * 0.9**5)
    assert capfd.readouterr().err.count("sets its own learning rate") == (not warm_up)


def test_checkpoint_after_a_failed_step_has_the_own_values():
    own = copy.deepcopy((optimizer := made(optim.Adam)).state_dict())
    scaled(optimizer)
    optimizer.register_step_pre_hook(lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        optimizer.step()
    assert optimizer.state_dict() == own


def test_compiled_foreach_step_gets_a_number():
    torch.compiler.reset()
    scaled(optimizer := made(optim.AdamW, foreach=True))
    step = torch.compile(lambda: optimizer.step(), backend="eager")
    torch.testing.assert_close(trained(optimizer, step), trained(made(optim.AdamW, 3, **BETAS)))


def test_hooks_see_a_warm_up_without_a_factor():
    optimizer, seen = made(optim.SGD), []
    optimizer.register_step_post_hook(lambda *_: seen.append(optimizer.param_groups[0]["lr"]))
    StepRates([optimizer], 10)
    optimizer.step()
    assert seen == [0.001] and optimizer.param_groups[0]["lr"] == 0.01
