"""The guide's recipes that quantize only gradients send fewer bytes, and reach the loss of the exact run."""

import os
import pathlib
import re
import warnings

import pytest
from test_job_master import sent_bytes, start
from test_process_groups import built, dist, in_processes, pccl, torch  # noqa: F401
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.nn.parallel import DistributedDataParallel

GUIDE = pathlib.Path(__file__).parents[4] / "docs/training/torch-distributed.md"
WIDTH = 512
STEPS = 40
# The position of each recipe among the section's blocks of code, its ranks, and the most of the exact run's bytes that it may
# send. FSDP2 and HSDP also gather exact weights.
RECIPES = {"ddp": (1, 2, 0.35), "fsdp": (2, 2, 0.8), "hsdp": (3, 4, 0.85)}


def blocks():
    return re.findall(r"(?s)```python\n(.*?)```", GUIDE.read_text().split("## Send fewer bits")[1].split("\n## ")[0])


def train(recipe, is_quantized):
    """Returns the first loss, the last loss and the bytes of the steps."""
    torch.manual_seed(0)
    size = dist.get_world_size()
    teacher = torch.randn(WIDTH, WIDTH) / WIDTH**0.5
    names = {"model": torch.nn.Linear(WIDTH, WIDTH, bias=False), "device": "cpu", "world_size": size}
    names |= {"machines": 2, "ranks_per_machine": size // 2, "pccl": pccl, "dist": dist, "fully_shard": fully_shard}
    names |= {"init_device_mesh": init_device_mesh, "DistributedDataParallel": DistributedDataParallel}
    exec(blocks()[0], names)
    if not is_quantized:
        names["options"] = pccl.torch.ProcessGroupOptions()
    exec(blocks()[RECIPES[recipe][0]], names)
    model = names["model"]
    optimizer = torch.optim.SGD(model.parameters(), 20)
    torch.manual_seed(1 + dist.get_rank())
    before = sent_bytes()
    losses = []
    for _ in range(STEPS):
        inputs = torch.randn(256, WIDTH)
        loss = (model(inputs) - inputs @ teacher).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(loss.item())
    return losses[0], losses[-1], sent_bytes() - before


class Compare:
    def __init__(self, recipe):
        self.recipe = recipe

    def __call__(self, rank, store):
        os.environ["PCCL_LOCAL_LINKS"] = "tcp"
        _, ranks, most = RECIPES[self.recipe]
        with warnings.catch_warnings(record=True) as shown:
            warnings.simplefilter("always")
            start(rank, store, ranks)
            first, exact_loss, exact_bytes = train(self.recipe, is_quantized=False)
            _, loss, sent = train(self.recipe, is_quantized=True)
        print(self.recipe, "losses", first, exact_loss, loss, "share of the bytes", sent / exact_bytes)
        assert exact_loss < first / 100 and loss != exact_loss and loss == pytest.approx(exact_loss, rel=0.05)
        assert 0 < sent < most * exact_bytes
        assert not [one for one in shown if "quantiz" in str(one.message)]
        dist.barrier()


@pytest.mark.parametrize("recipe", RECIPES)
def test_recipe_sends_fewer_bytes_for_the_same_loss(recipe):
    ranks = RECIPES[recipe][1]
    assert in_processes(ranks, Compare(recipe), size=0) == [0] * ranks


def test_option_on_the_default_group_is_refused():
    assert in_processes(2, _quantize_everything, size=0) == [0, 0]


def _quantize_everything(rank, store):
    options = pccl.torch.ProcessGroupOptions(quantization=pccl.QuantizationOptions("INT8", "BLOCK_SCALE"))
    with pytest.raises(ValueError, match="default process group cannot quantize"):
        start(rank, store, 2, pg_options=options)
    start(rank, store, 2)
    dist.barrier(dist.new_group(pg_options=options))
