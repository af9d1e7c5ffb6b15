"""Tensors and streams of PyTorch on the emulator, with the device of standin.py. Each check runs in processes of its own."""

import contextlib
import ctypes
import importlib.util
import pathlib
import warnings

import pccl
import pytest
import standin
from world import finish, script

if not (standin.FOLDER / "libpccl_cuda.so").exists() or not importlib.util.find_spec("torch"):
    pytest.skip("the CUDA code needs nvcc", allow_module_level=True)


def run(check, count, *arguments, **environment):
    standin.built()
    source = f"""
        import sys; sys.path.insert(0, {str(pathlib.Path(__file__).parent)!r})
        import standin; emulator = standin.load()
        import test_torch_streams; test_torch_streams.{check.__name__}(emulator, int(sys.argv[1]), *sys.argv[2:])
    """
    processes = [script(source, rank, *arguments, env=environment) for rank in range(count)]
    try:
        for process in processes:
            finish(process)
    finally:
        for process in processes:
            process.kill()


def uses_streams(emulator, rank, store):
    import pccl.torch  # noqa: F401 (registers the backend)
    import torch
    import torch.distributed as dist

    dist.init_process_group("pccl", f"file://{store}", world_size=2, rank=rank)
    world = dist.group.WORLD
    world._register_backend(torch.device("standin"), world.BackendType.CUSTOM, world._get_backend(torch.device("cpu")))
    zeros, own = (torch.full((64, 64), value).to("standin") for value in (0.0, rank + 1.0))

    def late(contiguous=False):
        """Its values arrive on the current stream, behind other work. A result in it needs a copy unless it is contiguous."""
        values = zeros.clone()
        for _ in range(5):
            values.copy_(zeros)
        return values.copy_(own) if contiguous else values.copy_(own)[:, ::2]

    def everywhere(tensor, value):
        """Reads at once, without any stream."""
        emulator.emulator_content.restype = ctypes.c_void_p
        first = emulator.emulator_content(ctypes.c_void_p(tensor.data_ptr()))
        return ctypes.c_float.from_address(first).value == value and bool((tensor.cpu() == value).all())

    for contiguous in (True, False):
        with torch.Stream("standin"):
            values = late(contiguous)
            work = dist.all_reduce(values, async_op=True)
        with torch.Stream("standin"):
            work.wait()
            assert everywhere(values, 3), "wait() on another stream"
        with torch.Stream("standin"):  # as DDP does
            future = dist.all_reduce(late(contiguous), async_op=True).get_future()
            assert future.then(lambda done: everywhere(done.value()[0], 3)).wait(), "the callback of a future"
    with torch.Stream("standin"):
        parts = [torch.empty(64, 32, device="standin") for _ in range(2)]
        dist.all_gather(parts, late(), async_op=True).get_future().wait()
        assert everywhere(parts[1], 2) and everywhere(parts[0], 1), "copies to a list"
        values = late(contiguous=True)
        (dist.recv if rank else dist.send)(values, 1 - rank)
        assert everywhere(values, 1), "a message"
    dist.destroy_process_group()


def test_results_of_a_process_group_are_valid_on_every_stream(tmp_path):
    run(uses_streams, 2, tmp_path / "store")


def trains(emulator, rank, master):
    import pccl.torch
    import torch

    weight = torch.nn.Parameter(torch.zeros(1000).to("standin"))
    steps = torch.full((1000,), -1.0 - 2 * rank).to("standin")
    settings = {"sync_every": 1, "min_peers": 2, "outer_lr": 1.0, "outer_momentum": 0.0}
    on_gpu = pccl.cuda.is_available()
    with warnings.catch_warnings(record=True) as seen, torch.Stream("standin"):
        warnings.simplefilter("always")
        where = "cuda" if on_gpu and rank else "cpu"
        with pccl.torch.DiLoCo(
            [("w", weight)], communicator=pccl.Communicator(master), outer_state_device=where, **settings
        ) as d:
            weight.data.copy_(steps)
            d.step()
            assert (weight.detach().cpu() == -2).all()
    assert sum("through host memory" in str(each.message) for each in seen) == (0 if on_gpu else 1)
    if on_gpu:  # a rank of FSDP without shards
        from pccl.torch._model import Model

        model = Model([("w", torch.nn.Parameter(torch.empty(0, device="standin")))], False, False)
        assert [mirror.memory.is_cuda for mirror in model.trained] == [True]


@pytest.mark.parametrize("environment", [{}, {"EMULATOR_MAJOR": "7"}], ids=["usable", "too old"])
def test_trainer_waits_for_the_current_stream(master, environment):
    run(trains, 2, master, **environment)


def lacks_memory(emulator, rank, master):
    import torch

    values = torch.ones(8 << 20).to("standin")
    with contextlib.closing(pccl.Communicator(master)) as member:
        member.connect()
        while member.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < 2:
            member.update_topology()
        torch.empty(50 << 20, device="standin")  # the cache keeps it
        member.all_reduce(values, values, op="SUM", reduce_on="host")
    assert (values.cpu() == 2).all()


def test_call_gets_the_memory_that_the_cache_of_pytorch_holds(master):
    run(lacks_memory, 2, master, EMULATOR_MEMORY_MIB="250")
