"""A routine save copies the outer state while the training continues, and stores no tensor twice."""

import pccl
import pccl.torch
import pytest
import torch
from pccl.torch._checkpoint._directory._outer import drop_repeated
from pccl.torch._checkpoint._directory._shards import Shard
from pccl.torch._checkpoint._directory._snapshot import Snapshot
from pccl.torch._model._layouts._transfer import State


@pytest.mark.parametrize("change", ["outer steps", "close"])
def test_copy_in_the_background_has_the_state_of_its_beginning(master, change):
    weights = torch.nn.Parameter(torch.zeros(20_000_000))
    trainer = pccl.torch.AutoDiLoCo([("w", weights)], communicator=pccl.Communicator(master))

    def advance(trainer):
        weights.detach().add_(1)
        trainer.step()
        trainer.synchronize()

    trainer.join()
    advance(trainer)
    now, later = State("own".__ne__), State("own".__ne__, lambda _, size: torch.empty(size, dtype=torch.uint8))
    trainer._calls.snapshot(now.room, now.wants)
    copy = trainer._calls.begin_snapshot(later.room, later.wants)
    if change == "outer steps":
        advance(trainer)
        assert trainer.outer_parameters()["w"].min() == 2
    trainer.close()
    del trainer
    assert copy.wait() == ""
    assert later.dense.keys() == now.dense.keys() and later.dense["parameters"].view(torch.float32).unique().tolist() == [1]
    assert torch.equal(later.dense["momentum"], now.dense["momentum"])
    assert all(torch.equal(later.opaque[name], part) for name, part in now.opaque.items())


def test_base_is_stored_only_where_it_differs_from_the_outer_parameters():
    values = {"parameters.a": 1.0, "left.a": 1.0, "parameters.b": 1.0, "left.b": 2.0, "parameters.c": 0.0, "left.c": -0.0}
    snapshot = Snapshot(tensors={f"outer.{name}": Shard.of(torch.full((3,), value)) for name, value in values.items()})
    drop_repeated(snapshot)
    assert {f"outer.{name}" for name in values} - snapshot.tensors.keys() == {"outer.left.a"}
