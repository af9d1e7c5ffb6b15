"""Tests of the checkpoints, the last round and the second use of islands: of shards, and of replicas that follow."""

from __future__ import annotations

import pathlib
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pccl.torch as methods
import pytest
import torch
import torch.distributed as dist
from pccl import Communicator
from world import torch_processes


def live(island: methods.Island, saved: Any = None) -> tuple[Any, torch.Tensor]:
    """Trains to step 11, and returns the state of step 7 and the final parameters."""
    model = torch.nn.ParameterList([torch.linspace(0, 1 + island.part, 5)])
    trainer = methods.EagerDiLoCo(model, island=island, sync_every=3)
    trainer.start_at(1) if saved is None else trainer.load_state_dict(saved)
    assert trainer.status.inner_steps == (1 if saved is None else 7)
    with trainer:
        for step in range(trainer.status.inner_steps + 1, 12):
            model[0].data.add_(0.1 * torch.sin(model[0].data + step))
            assert trainer.step().inner_steps == step
            saved = trainer.state_dict(exact=True) if step == 7 else saved
        assert trainer.finish(last_round=True).inner_steps == 11
    assert trainer.status.outer_steps == 4 and torch.equal(trainer.outer_parameters()["0"], model[0])
    return saved, model[0].detach()


def process(master: str, meeting: str, rank: int) -> None:
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method="file://" + meeting, rank=rank, world_size=2)
    options = {
        name: value
        for name, value in Communicator(p2p_connection_pool_size=2, name="here")._arguments.items()
        if name not in ("address", "peer_group", "island")
    }
    for shape in ((1, 2), (2, 1)):
        mesh: Any = SimpleNamespace(ndim=2, mesh=torch.arange(2).reshape(shape))
        with methods.Island(master, mesh=mesh, **options) as island:
            saved, whole = live(island)
            assert torch.equal(live(island, saved)[1], whole)
        with pytest.raises(methods.IslandError, match="is closed"):
            live(island)
        states: list[Any] = [None, None]
        dist.all_gather_object(states, saved)
        with methods.Island(**island._arguments) as again:
            if shape == (2, 1):
                assert torch.equal(live(again, states[0])[1], whole)
            else:
                with pytest.raises(ValueError, match=f"holds part {1 - rank} of 2"):
                    live(again, states[1 - rank])
    dist.destroy_process_group()


def replica(master: str, meeting: str, rank: int) -> None:
    torch.set_num_threads(1)
    torch.manual_seed(rank)
    dist.init_process_group("gloo", init_method="file://" + meeting, rank=rank, world_size=2)
    mesh: Any = SimpleNamespace(ndim=2, mesh=torch.arange(2).reshape(2, 1))
    choices: list[dict[str, Any]] = [{}, {"fragment_pattern": "even"}, {"outer_optimizer": "auto"}, {"quorum": 1}]
    for settings in choices:
        model = torch.nn.ParameterList([torch.rand(400_001), torch.rand(7).bfloat16(), torch.rand(3, 5).t(), torch.rand(())])
        with (
            methods.Island(master, mesh=mesh) as island,
            methods.StreamingDiLoCo(model, island=island, sync_every=8, fragments=2, **settings) as trainer,
            mock.patch.object(island, "share", wraps=island.share) as share,
        ):
            for step in range(1, 18):
                for parameter in model:
                    parameter.data.add_(0.1 * torch.sin(parameter.data + step))
                model[0].data[20_000:20_002].mul_(-1 if rank and step == 2 else 1)  # a replica that drifts
                if trainer.step().outer_step:
                    own = torch.cat([parameter.detach().float().flatten() for parameter in model])
                    both = [torch.empty_like(own) for _ in range(2)]
                    dist.all_gather(both, own)
                    assert torch.equal(*both), (settings, step)
            assert trainer.status.outer_steps == 4
            assert sum(call.args[0].nbytes for call in share.mock_calls) < 2.2 * model[0].nbytes, settings
            trainer.finish()
        assert torch.equal(trainer.outer_parameters()["0"], model[0])
    dist.destroy_process_group()


def test_island_resumes_exactly_and_trains_again(master: str, tmp_path: pathlib.Path) -> None:
    run_two(process, master, tmp_path)


def test_streaming_replicas_get_only_the_differences(master: str, tmp_path: pathlib.Path) -> None:
    run_two(replica, master, tmp_path)


def run_two(target: Any, master: str, tmp_path: pathlib.Path) -> None:
    context = torch_processes()
    processes = [context.Process(target=target, args=(master, str(tmp_path / "meeting"), rank), daemon=True) for rank in range(2)]
    for one in processes:
        one.start()
    try:
        for one in processes:
            one.join(60)
        assert [one.exitcode for one in processes] == [0, 0]
    finally:
        for one in processes:
            one.kill()
