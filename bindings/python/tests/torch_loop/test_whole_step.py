"""The estimates for a whole step, and the watch for a program's own clipping. test_direction.py has them in fleets."""

import math
from unittest.mock import Mock

import pytest
import torch
from pccl.torch._frameworks._lightning._division import DividedStep, place_in_step
from pccl.torch._loop._clip_watch import ClipWatch
from pccl.torch._loop._whole_step import WholeStep, multiply_gradients
from torch import nn

PARTS = 4


def clip_part(whole, parameters, gradients, limit=1.0):
    """Returns the estimated norm after one step that is divided by PARTS."""
    for parameter, gradient in zip(parameters, gradients, strict=True):
        parameter.grad = gradient
    norm = whole.clip(nn.utils.clip_grad_norm_, parameters, limit, 2, PARTS)
    whole.end_step(was_divided=True)
    return norm.item()


@pytest.mark.parametrize("signal", [0.0, 0.5, 10.0])
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_norm_is_that_of_the_mean_of_the_last_parts(signal, dtype):
    torch.manual_seed(0)
    shapes = (512, 512), (7,)
    parameters = [nn.Parameter(torch.zeros(shape, dtype=dtype)) for shape in shapes]
    whole, parts = WholeStep(), []
    for _ in range(2 * PARTS):
        parts.append([(signal + torch.randn(shape)).to(dtype) for shape in shapes])
        norm = clip_part(whole, parameters, [one.clone() for one in parts[-1]])
    means = [torch.stack(same).float().mean(0) for same in zip(*parts[-PARTS:], strict=True)]
    assert norm == pytest.approx(math.hypot(*(one.norm() for one in means)), rel=0.03)
    assert torch.allclose(parameters[1].grad.float(), parts[-1][1].float() / norm, rtol=0.02)


@pytest.mark.parametrize("overflow", [math.inf, math.nan])
def test_overflow_spoils_no_later_estimate(overflow):
    whole, parameters = WholeStep(), [nn.Parameter(torch.zeros(4))]
    norms = [clip_part(whole, parameters, [torch.full([4], value)]) for value in (1.0, overflow, 1.0, 1.0)]
    assert not math.isfinite(norms[1]) and norms[2:] == pytest.approx([2.0, 2.0], rel=0.25)


def test_sparse_and_missing_gradients_are_scaled_once():
    sparse, dense, unused = (nn.Parameter(torch.zeros(3)) for _ in range(3))
    sparse.grad, dense.grad = torch.ones(3).to_sparse(), torch.ones(3)
    multiply_gradients([sparse, dense, unused, dense], 4.0)
    assert sparse.grad.to_dense().tolist() == dense.grad.tolist() == [4.0] * 3 and unused.grad is None


def test_tokens_are_those_of_the_last_parts_and_never_zero():
    whole, estimates = WholeStep(), []
    for tokens in (0, 8, 2, 0, 6, 0):
        estimates.append(whole.tokens(tokens, 1, PARTS))
        whole.end_step(was_divided=True)
    assert estimates == pytest.approx([1, 8, 14, 10, 16, 8])


def test_processes_with_their_own_tokens_clip_alike():
    norms = []
    for counts in ((3, 9, 1), (8, 2, 5)):
        whole, parameters = WholeStep(), [nn.Parameter(torch.zeros(4))]
        for count in counts:
            whole.tokens(count, 2, PARTS, is_common=False)
            norms.append(clip_part(whole, parameters, [torch.arange(4.0) + len(norms) % 3]))
    assert norms[:3] == norms[3:]


def test_step_without_a_gradient_stays_on_the_device():
    whole, parameter = WholeStep(), nn.Parameter(torch.zeros(4, device="meta"))
    for gradient in (torch.ones_like(parameter), None):
        parameter.grad = gradient
        assert whole.clip(nn.utils.clip_grad_norm_, [parameter], 1.0, 2, PARTS).is_meta
        whole.end_step(was_divided=True)


def test_scaled_gradient_of_a_skipped_step_enters_no_estimate():
    parameter, clipped = nn.Parameter(torch.zeros(4)), []
    trainer = Mock(accumulate_grad_batches=8, optimizers=[torch.optim.SGD([parameter], 0.1)])
    division = DividedStep(trainer, accumulation := Mock(stated=8, divisor=PARTS), lambda: True)
    division.optimizer_step(trainer, lambda _, closure: closure(), 0, lambda: None)
    division.clip_norm(trainer, lambda *given: clipped.append(given), "optimizer", 1.0)
    assert clipped == [("optimizer", 1.0)] and not accumulation.mock_calls


def finding_after(treat, dtype=torch.float32, known_limit=math.inf):
    torch.manual_seed(0)
    watch, parameters = ClipWatch(), [nn.Parameter(torch.zeros(size, dtype=dtype)) for size in (300, 200)]
    while True:
        for one in parameters:
            one.grad = (torch.randn(one.shape) * (1 + torch.rand(()))).to(dtype)
        treat(parameters)
        if finding := watch.look(parameters, known_limit):
            return finding


def test_watch_tells_clipping_from_linear_changes():
    assert finding_after(lambda parameters: nn.utils.clip_grad_norm_(parameters, 38.0)) == "norm"
    assert finding_after(lambda parameters: nn.utils.clip_grad_norm_(parameters, 38.0), known_limit=50.0) == "norm"
    assert finding_after(lambda parameters: nn.utils.clip_grad_norm_(parameters, 38.0), known_limit=38.0) == "nothing"
    assert finding_after(lambda parameters: nn.utils.clip_grad_value_(parameters, 3.0)) == "value"
    assert finding_after(lambda parameters: nn.utils.clip_grad_norm_(parameters, 1e3)) == "nothing"
    assert finding_after(lambda parameters: multiply_gradients(parameters, 1 / 3)) == "nothing"
    assert finding_after(lambda parameters: [one.grad.fill_(1.0) for one in parameters]) == "nothing"
    assert finding_after(lambda parameters: None, torch.bfloat16) == "unknown"


@pytest.mark.parametrize("stated", [4, 8, 12])
def test_divided_steps_have_both_ends_and_as_many_odd_indices_as_even_ones(stated):
    for size in range(2, stated + 1):
        steps = [[place_in_step(given, size, stated, given == size, step) for given in range(1, size + 1)] for step in (0, 1)]
        assert all(one == sorted(set(one)) and (one[0], one[-1]) == (0, stated - 1) for one in steps)
        assert sum(place % 2 for one in steps for place in one) == size
