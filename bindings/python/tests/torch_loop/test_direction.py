"""With plain SGD and a tiny rate, a fleet that divides the accumulation must move the model as the script does alone."""

import contextlib
import io
import statistics
import time
from concurrent.futures import ProcessPoolExecutor

import awkward
import pytest
import torch
from awkward import Script
from pccl.torch._loop._update_time import UpdateTime
from world import FRAMEWORKS, torch_processes

MACHINES, BATCH_S = 4, 0.004
MOST_DEGREES = 12
"""The order of the samples alone turns a move by a few degrees. A wrong weight turns these by 18 or more."""
ALL = "with_transformers", "with_lightning", "own_loop"

SCRIPTS = {
    "rare class": Script(rare_every=10, clipping="norm"),
    "rare class in noise": Script(rare_every=10, noise=0.3, clipping="norm"),
    "rare class, GradScaler": Script(rare_every=10, noise=0.3, clipping="norm", scales_loss=True),
    "rare class, own clipping": Script(rare_every=5, noise=0.3, clipping="own", kept_by=ALL),
    "rare class, clipped values": Script(rare_every=5, noise=0.3, clipping="value", kept_by=ALL),
    "unequal answers": Script(accumulation=4, tokens=(12, 1)),
    "unequal answers, clipped": Script(accumulation=4, tokens=(12, 1), noise=0.3, clipping="norm"),
    "missing labels": Script(accumulation=4, tokens=(12, 1, 12, 1, 12, 1, 1, 0)),
    "second loss after each batch": Script(second_loss="after each batch"),
    "second loss in training_step": Script(second_loss="in training_step", kept_by=("with_lightning",)),
    "second loss before the update": Script(second_loss="before the update"),
    "average at the first index": Script(accumulation=4, rare_every=20, hook="first"),
    "average at the last index": Script(accumulation=4, rare_every=20, hook="last"),
    "alternating heads": Script(accumulation=12, alternates=True),
}
CASES = [(name, trainer) for trainer in ("with_transformers", "with_lightning") for name in SCRIPTS]
CASES += [(name, "own_loop") for name in SCRIPTS if name.startswith("rare class")] + [("rare class", "with_accelerate")]


def train(name, trainer, run):
    """The time of an update is left out of the plan, so that busy cores cannot prevent the division."""
    net = awkward.Net(SCRIPTS[name], BATCH_S if run else 0)
    if run and trainer in net.script.kept_by:
        # The first steps are divided until the next plan comes. Slow batches keep them few, even if an average is late.
        net.register_forward_pre_hook(lambda *_: time.sleep(0.05 * (net.sizes[-1:] != [net.script.accumulation])))
    with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stderr(io.StringIO()) as log:
        patch.setattr(UpdateTime, "end", lambda _: 0.0)
        getattr(awkward, trainer)(net, run)
    return net.result(), log.getvalue()


@pytest.fixture(scope="module")
def pool():
    with ProcessPoolExecutor(MACHINES + 1, torch_processes(*FRAMEWORKS)) as pool:
        yield pool


def degrees_between(one, other):
    return torch.cosine_similarity(torch.tensor(one), torch.tensor(other), 0, 1e-30).clamp(max=1).acos().rad2deg().item()


@pytest.mark.parametrize(("name", "trainer"), CASES)
def test_fleet_moves_as_the_script_alone(name, trainer, master, pool):
    script, run = SCRIPTS[name], {"master": master, "min_peers": MACHINES, "scale_lr": True}
    started = [pool.submit(train, name, trainer, one) for one in [{}, *[run] * MACHINES]]
    (alone, _), *fleet = (one.result() for one in started)
    assert sum(one.batches for one, _ in fleet) == alone.batches
    for one, _ in fleet:
        assert degrees_between(one.move, alone.move) < MOST_DEGREES
        # The hooks of a step also see the steps that this machine skips. Those on gradients see only its own.
        steps = len(alone.sizes if script.hook == "first" else one.sizes)
        assert one.hook_calls == pytest.approx(steps * alone.hook_calls / len(alone.sizes), rel=0.1)
    logs = "".join(log for _, log in fleet)
    assert ("keeps its gradient accumulation" in logs) == (trainer in script.kept_by), logs
    sizes = [size for one, _ in fleet for size in one.sizes[len(one.sizes) // 2 :]]
    assert (statistics.median(sizes) == script.accumulation) == (trainer in script.kept_by)
