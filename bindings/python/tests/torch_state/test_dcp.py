"""The states of participants and trainers pass through torch.distributed.checkpoint."""

import io
from pathlib import Path
from typing import Any

import pccl
import pccl.torch
import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from world import torch_processes

pytestmark = pytest.mark.filterwarnings("ignore:torch.distributed is")
SAVED, STEPS = 6, 11


class Program:
    def __init__(self, master: str, layout: str = "", **settings: Any) -> None:
        torch.manual_seed(0)
        self.model = torch.nn.Linear(2, 3)  # two shards differ in size
        if layout == "shards":
            torch.distributed.fsdp.fully_shard(self.model, mesh=dist.init_device_mesh("cpu", (2,)))
        torch.manual_seed(dist.get_rank() if layout else 0)
        self.module = torch.nn.parallel.DistributedDataParallel(self.model) if layout == "replicas" else self.model
        self.optimizer = torch.optim.SGD(self.model.parameters(), 0.1)
        loader = torch.utils.data.DataLoader(torch.rand(8, 2), shuffle=True)
        self.peer = pccl.torch.Participant(self.model, master=master, loader=loader, total_steps=STEPS, sync_every=4, **settings)

    def train(self, save: Any = lambda: None) -> Any:
        with self.peer:
            for batch in self.peer.batches():
                self.optimizer.zero_grad()
                self.module(batch + torch.rand(2)).square().sum().backward()
                self.optimizer.step()
                if self.peer.step().inner_steps == SAVED:
                    save()
            self.peer.finish(keep_state=True)
        return self.weights()

    def weights(self) -> Any:
        return [(one.to_local() if hasattr(one, "to_local") else one).tolist() for one in self.model.parameters()]


def resume_in_every_way(master: str, folder: Path, layout: str) -> None:
    def save() -> None:
        at_save.append(first.weights())
        dcp.save({"peer": first.peer, "trainer": first.peer.method.state_dict(exact=True)}, checkpoint_id=folder / "nested")
        dcp.async_save(first.peer.state_dict(), checkpoint_id=folder / "outermost").result()

    first, at_save = Program(master, layout), []
    final = first.train(save)
    dcp.save({"peer": first.peer}, checkpoint_id=folder / "end")
    for name, step in (("end", STEPS), ("nested", SAVED), ("outermost", SAVED)):
        again = Program(master, layout)
        dcp.load(state := again.peer.state_dict() if name == "outermost" else {"peer": again.peer}, checkpoint_id=folder / name)
        if name == "outermost":
            again.peer.load_state_dict(state)
        assert again.peer.status.inner_steps == step and again.train() == final, name
    again = Program(master, layout)
    dcp.load({"trainer": again.peer.method}, checkpoint_id=folder / "nested")
    with again.peer.method as trainer:
        assert trainer.status.inner_steps == SAVED and [again.weights()] == at_save


def test_single_process_resumes(master: str, tmp_path: Path) -> None:
    resume_in_every_way(master, tmp_path, "")


def in_island(rank: int, master: str, folder: Path, layout: str) -> None:
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
    resume_in_every_way(master, folder, layout)
    if layout == "shards":
        with pytest.raises(dcp.CheckpointException, match="checkpoint_dir"):
            dcp.load({"peer": Program(master, "replicas").peer}, checkpoint_id=folder / "nested")
    dist.barrier()


@pytest.mark.parametrize("layout", ["shards", "replicas"])
def test_each_process_of_an_island_gets_its_state(master: str, tmp_path: Path, layout: str) -> None:
    context = torch_processes("torch._dynamo", "torch.distributed.fsdp", "torch.distributed.checkpoint")
    processes = [context.Process(target=in_island, args=(rank, master, tmp_path, layout), daemon=True) for rank in range(2)]
    for process in processes:
        process.start()
    for process in processes:
        process.join(100)
        assert process.exitcode == 0


def test_checkpoint_with_the_keys_of_2_3_0_resumes(master: str, tmp_path: Path) -> None:
    def save() -> None:
        state = {key: value for key, value in first.peer.state_dict().items() if key not in ("run", "by_process")}
        dcp.save({"peer": state | {"orders": list(state["orders"])}}, checkpoint_id=tmp_path / str(varies))

    for varies in (True, False):
        final = (first := Program(master, vary_data=varies)).train(save)
        dcp.load({"peer": (again := Program(master, vary_data=varies)).peer}, checkpoint_id=tmp_path / str(varies))
        assert again.peer.status.inner_steps == SAVED and again.train() == final


def test_state_before_the_join_loads_with_weights_only(master: str) -> None:
    torch.save(state := Program(master).peer.state_dict(), file := io.BytesIO())
    loaded = torch.load(io.BytesIO(file.getvalue()), weights_only=True)
    assert loaded.keys() == state.keys() and torch.equal(loaded["method"]["pccl"], state["method"]["pccl"])
