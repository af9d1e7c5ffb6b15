"""Tensors and streams of PyTorch on the emulator, with the device of standin.py. Each check runs in processes of its own."""

import contextlib
import ctypes
import importlib.util
import pathlib
import types
import warnings
from unittest import mock

import pccl
import pytest
import standin
from world import finish, script

if not (standin.FOLDER / "libpccl_cuda.so").exists() or not importlib.util.find_spec("torch"):
    pytest.skip("the CUDA code needs nvcc", allow_module_level=True)


def run(check, count, *arguments, **environment):
    standin.built()
    folders = [str(pathlib.Path(file).parent) for file in (__file__, standin.__file__)]
    source = f"""
        import sys; sys.path[:0] = {folders!r}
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
    with torch.Stream("standin"):  # as DDP does with a hook that compresses
        bucket = zeros.clone()
        future = dist.all_reduce(late(True), async_op=True).get_future()
        future.then(lambda done: [bucket.copy_(one) for one in [zeros] * 5 + done.value()][0]).wait()
        assert (bucket.cpu() == 3).all(), "work that a callback has queued"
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
        where = "cuda" if rank else "cpu"
        with pccl.torch.DiLoCo(
            [("w", weight)], communicator=pccl.Communicator(master), outer_state_device=where, **settings
        ) as d:
            weight.data.copy_(steps)
            d.step()
            assert (weight.detach().cpu() == -2).all()
    assert sum("through host memory" in str(each.message) for each in seen) == (0 if on_gpu else 1)
    if on_gpu:  # a rank of FSDP without shards
        from pccl.torch._model._model import Model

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


def averages_buckets(emulator, rank, master, store):
    import pccl.torch
    import torch
    import torch.distributed as dist

    dist.init_process_group("gloo", f"file://{store}{rank}", world_size=1, rank=0)
    parameters = [torch.zeros(64).to("standin") for _ in range(2)]
    zeros, own = (torch.full((64,), value).to("standin") for value in (0.0, 1.0 + 2 * rank))
    with contextlib.closing(pccl.Communicator(master)) as member:
        member.connect()
        while member.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < 2:
            member.update_topology()
        hook = pccl.torch.ddp_hook(member)
        for _ in range(3):  # the first two steps also compare the parameters, which waits for the stream
            buffers, futures = [zeros.cpu().to("standin") for _ in parameters], []
            with torch.Stream("standin"):
                for index, buffer in enumerate(buffers):  # both form one parcel, which is packed and unpacked
                    for values in [zeros] * 10 + [own]:
                        buffer.copy_(values)
                    answers = {"index": index, "is_last": index == 1, "buffer": buffer}
                    answers |= {"parameters": [parameters[index]], "gradients": [buffer]}
                    futures.append(hook(None, mock.Mock(**{f"{name}.return_value": one for name, one in answers.items()})))
            with torch.Stream("standin"):
                for future in reversed(futures):
                    assert future.wait().cpu().tolist() == [2] * 64
    dist.destroy_process_group()


def test_ddp_hook_works_on_the_stream_of_its_caller(master, tmp_path):
    run(averages_buckets, 2, master, tmp_path / "store")


def copies_through_the_host(emulator, rank, master, store):
    import pccl.torch
    import torch
    import torch.distributed as dist

    def on_device(*values):
        return torch.tensor(values, dtype=torch.float32).to("standin")

    def has(tensor, *values):
        return tensor.cpu().tolist() == list(values)

    with contextlib.closing(pccl.Communicator(master)) as member:
        member.connect()
        while member.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < 2:
            member.update_topology()
        own = member.members().index(member.peer_id())
        assert member.all_reduce_async(x := on_device(own, 1), x, op="SUM").wait()[0] and has(x, 1, 2)
        member.all_to_all(on_device(own, own + 10), x)
        assert has(x, 10 * own, 10 * own + 1)
        member.sync_shared_state(pccl.SharedState([pccl.TensorInfo(x, "x")]))
        assert has(x, 0, 1)
        member.sparse_all_reduce_async(on_device(4, 1), x, keep=1, values="float", residual=(rest := on_device(0, 0))).wait()
        assert has(x, 4, 0) and has(rest, 0, 1)
        pccl.torch.fsdp_all_reduce_hook(member)(x := on_device(own, 4))
        assert has(x, 0.5, 4)
        floats = pccl.ReduceOperandDescriptor(pccl.DataType.FLOAT)
        tail, head = (pccl.ReduceDescriptor(1, pccl.ReduceOp.SUM, tag, floats, None) for tag in (1, 2))
        member.all_reduce_multiple_with_retry([pccl.ReduceOpDescriptor(x[1:], x[1:], tail), pccl.ReduceOpDescriptor(x, x, head)])
        assert has(x, 1, 8)
        with pytest.raises(pccl.PCCLTensorError, match="no address"):
            _ = pccl.TensorInfo(x, "x").data_ptr
        with pytest.raises(pccl.PCCLTensorError, match="stream cannot be used"):
            member.all_reduce(x, torch.zeros(2), op="SUM", stream=7)
        member.barrier()
    dist.init_process_group("pccl", f"file://{store}-rooted", world_size=2, rank=rank)
    dist.broadcast(x := on_device(rank, 5), 1)
    dist.reduce(x, 0)
    assert has(x, 2 - rank, 10 - 5 * rank)
    dist.all_to_all_single(y := on_device(0, 0), x)
    assert has(y, 10, 5) if rank else has(y, 2, 1)
    dist.reduce_scatter_tensor(z := on_device(0), x)
    dist.gather(z, parts := None if rank else [on_device(0), on_device(0)], 0)
    assert rank or (has(parts[0], 3) and has(parts[1], 15))
    dist.destroy_process_group()
    uses_streams(emulator, rank, store)
    averages_buckets(emulator, rank, master, store)


@pytest.mark.parametrize("kind", ["itself", "rocm"])
def test_other_devices_use_copies_in_host_memory(master, tmp_path, kind):
    """The library cannot use the device, and any access of the host to its addresses is a segmentation fault."""
    run(copies_through_the_host, 2, master, tmp_path / "store", STANDIN_AS=kind, PCCL_CUDA_LIBRARY="none")


def follows(emulator, rank, master, store):
    import pccl.torch
    import torch
    import torch.distributed as dist

    dist.init_process_group("gloo", f"file://{store}", world_size=2, rank=rank)
    world, on_host = dist.group.WORLD, dist.broadcast

    def on_any_device(tensor, *arguments, **named):
        """Gloo does not know the stand-in. As with its CUDA tensors, the result is valid on the current stream only."""
        values = tensor.cpu()
        work = on_host(values, *arguments, **named)
        if tensor.is_cuda:
            work.wait()
            tensor.copy_(values.to("standin"))
        return work

    weights = [torch.nn.Parameter(torch.full((1000,), float(rank)).to("standin")) for _ in range(2)]
    weights.append(torch.nn.Parameter(torch.full((500,), float(rank))))
    mesh = types.SimpleNamespace(ndim=2, mesh=torch.arange(2).reshape(2, 1))
    settings = {"sync_every": 3, "fragments": 3, "overlap_steps": 0, "outer_lr": 0.5, "outer_momentum": 0.0, "mixing": 0.0}
    with (
        torch.Stream("standin"),
        mock.patch.object(dist, "broadcast", wraps=on_any_device) as broadcast,
        pccl.torch.Island(master, mesh=mesh) as island,
        pccl.torch.StreamingDiLoCo(weights, island=island, **settings) as trainer,
    ):
        broadcast.reset_mock()
        for _ in range(3):
            for weight in weights:
                weight.data.copy_(weight.detach().cpu() + 2)
            trainer.step()
        sent = sorted((call.args[0].nbytes, call.args[0].is_cuda, call.kwargs["group"] is world) for call in broadcast.mock_calls)
        assert sent[-3:] == [(2000, False, False), (4000, True, True), (4000, True, True)] and sent[-4][0] < 2000, sent
        assert sorted(value for weight in weights for value in weight.detach().cpu().unique().tolist()) == [3, 4, 5]
    dist.destroy_process_group()


def test_replicas_get_the_changed_fragment_on_the_device(master, tmp_path):
    run(follows, 2, master, tmp_path / "store")


def only_queues(emulator, rank, master, fault, file, setting=""):
    """Rank 0 has the GPU. Each of its steps takes 20 ms there, and the program is a step ahead."""
    import time

    import pccl.torch
    import saving
    import torch

    device, progress = "cpu" if rank else "standin", pathlib.Path(file)
    weights, loss = torch.nn.Parameter(torch.zeros(4096).to(device)), torch.tensor(2.5).to(device)
    module = torch.nn.ParameterList([weights])
    emulator.emulator_content.restype = ctypes.c_void_p
    address = emulator.emulator_content(ctypes.c_void_p(weights.data_ptr()))
    content = torch.frombuffer((ctypes.c_float * 4096).from_address(address), dtype=torch.float32)

    @ctypes.CFUNCTYPE(None, ctypes.c_size_t)
    def kernel(breaks):
        stepped = content + 1  # a merge that does not wait for this step is overwritten
        time.sleep(0.02 if rank else 0.01)
        stepped[7] *= torch.nan if breaks and fault == "nan" else 1
        if breaks and fault == "stall":  # until the other peer has made syncs without this one
            until = int(progress.read_text().split()[-1]) + 6
            while int(progress.read_text().split()[-1]) < until:
                time.sleep(0.01)
        content.copy_(stepped)

    def counts():
        return torch.tensor([emulator.emulator_count(what) for what in (b"own stall", b"own copy", b"launch")])

    steps, events, published, left_out = [], [], [], []
    settings = {"master": master, "min_peers": 2, "total_steps": 2000}
    if setting == "state on the GPU" and not rank:
        settings["outer_state_device"] = "cuda"
    if setting == "saves" and not rank:
        saving.pace(None, 0.2)
        settings |= {"checkpoint_dir": f"{file}-saves", "optimizer": torch.optim.SGD(module.parameters())}
    with pccl.torch.Participant(pccl.torch.AutoDiLoCo, module, **settings) as peer:
        peer.publish = lambda name, value: published.append(value)
        while not peer.done and len(steps) < (2000 if rank else 150):
            if rank:
                kernel(0)
                with progress.open("a") as log:
                    print(peer.status.outer_steps, file=log)
            else:
                emulator.cudaLaunchHostFunc(
                    ctypes.c_void_p(1), kernel, ctypes.c_size_t(len(steps) in ((100,) if fault == "nan" else range(100, 104)))
                )
                events.append(torch.cuda.current_stream(device).record_event())
                while len(events) > 1 and not events[-2].query():
                    time.sleep(0.001)
            before, status = counts(), peer.step(loss)
            steps.append((*(counts() - before).tolist(), status.outer_steps))
            left_out.append(status.left_out)
            if status.run_model:
                break
        if not rank:
            peer.synchronize()
        model = weights.detach().cpu().clone()
    assert 100 < model.min() <= model.max() < 2000 and published[-1] == 2.5
    assert any(left_out) == (fault == "nan") or rank
    if not rank and fault == "none":
        stalls, copies, launches, syncs = zip(*steps, strict=True)
        print(f"{len(stalls)} steps, {syncs[-1]} syncs: {sum(stalls)} stalls, {sum(copies)} copies, {sum(launches)} launches")
        assert syncs[-1] >= 12 and not any(stalls), stalls
        assert 0 in copies and 0 < sum(copies) <= 3 * (syncs[-1] + 2)
        assert setting == "state on the GPU" or sum(launches) <= syncs[-1] + 1, "each merge is one launch"
        assert setting != "saves" or len(list(pathlib.Path(f"{file}-saves").glob("step-*"))) >= 3


@pytest.mark.parametrize(
    ("fault", "setting"), [("none", ""), ("none", "saves"), ("none", "state on the GPU"), ("nan", ""), ("stall", "")]
)
def test_auto_diloco_does_not_wait_for_the_device(master, fault, setting, tmp_path):
    run(only_queues, 2, master, fault, tmp_path / "syncs", setting, STANDIN_PROMPT="1")


def overwrites_averages(emulator, rank, master):
    """Rank 0 has the GPU, and sets its parameters from masters that PCCL does not know."""
    import time

    import pccl.torch
    import torch

    weights, masters = torch.nn.Parameter(torch.zeros(4096).to("cpu" if rank else "standin")), torch.zeros(4096)
    ending = contextlib.suppress(pccl.PCCLError) if rank else pytest.raises(RuntimeError, match="overwrote the average")
    with ending, pccl.torch.AutoDiLoCo([("w", weights)], communicator=pccl.Communicator(master), min_peers=2) as trainer:
        while trainer.status.outer_steps < 12:
            masters = (weights.detach() if rank else masters) + torch.linspace(1, 2, 4096) * (3 if rank else 1)
            weights.data.copy_(masters)
            time.sleep(0.01)
            trainer.step(timeout=5 if rank else 60)


def test_overwritten_averages_are_noticed_from_late_samples(master):
    run(overwrites_averages, 2, master, STANDIN_PROMPT="1")


def follows_without_waits(emulator, rank, master, store, free_bytes):
    """Ranks 0 and 1 are the replicas of an island, whose broadcasts pass for NCCL's. Rank 2 is a peer on the host."""
    import os
    import time

    import pccl.torch
    import torch
    import torch.distributed as dist

    os.environ["STANDIN_FREE_BYTES"] = free_bytes
    device = "cpu" if rank == 2 else "standin"
    weights = torch.nn.Parameter(torch.zeros(1 << 21).to(device))
    waits = []

    def train(trainer):
        while trainer.status.outer_steps < 24 and not trainer.status.run_model:
            weights.data.copy_(weights.detach().cpu() + (1 if rank == 2 else 2))
            time.sleep(0.01 if rank == 2 else 0.005)
            before = synchronize.call_count
            if trainer.step().outer_steps > 12:
                waits.append(synchronize.call_count - before)
            if rank != 2:
                both = [torch.zeros(2), torch.zeros(2)]
                dist.all_gather(both, weights.detach().cpu()[[0, -1]])
                assert torch.equal(*both), "the replicas differ"
        trainer.finish()
        fragments = weights.detach().cpu().view(4, -1)
        assert fragments.min() > 10 and (fragments.amax(1) / fragments.amin(1)).max() < 1.001

    def on_any_device(tensor, *arguments, **named):
        work = on_host(values := tensor.cpu(), *arguments, **named)
        if tensor.is_cuda:
            work.wait()
            tensor.copy_(values.to("standin"))
        return work

    on_host, stream = dist.broadcast, type(torch.cuda.current_stream("standin"))
    synchronize = mock.Mock(wraps=torch.Stream.synchronize)
    with mock.patch.object(stream, "synchronize", lambda self: synchronize(self)):
        if rank == 2:
            with pccl.torch.AutoDiLoCo([("0", weights)], communicator=pccl.Communicator(master), min_peers=2) as trainer:
                return train(trainer)
        dist.init_process_group("gloo", f"file://{store}", world_size=2, rank=rank)
        mesh = types.SimpleNamespace(ndim=2, mesh=torch.arange(2).reshape(2, 1))
        with (
            mock.patch.object(dist, "broadcast", on_any_device),
            mock.patch.object(dist, "get_backend_config", return_value="cpu:gloo,cuda:nccl"),
            pccl.torch.Island(master, mesh=mesh) as island,
            pccl.torch.AutoDiLoCo([("0", weights)], island=island, min_peers=2) as trainer,
        ):
            train(trainer)
    dist.destroy_process_group()
    # A GPU that is late, or slower than the other peer, makes the first replica wait. A full one always does.
    if rank == 1:
        assert len(waits) > 8 and sum(waits[:-1]) == 0, waits
    elif int(free_bytes) < weights.nbytes // 2:
        assert sum(waits) > 8, waits
    return None


@pytest.mark.parametrize("free_bytes", [1 << 30, 3 << 20], ids=["spacious", "nearly full"])
def test_replicas_of_auto_diloco_stay_equal_and_only_queue(master, tmp_path, free_bytes):
    run(follows_without_waits, 3, master, tmp_path / "store", free_bytes)


def saves_in_the_background(emulator, rank, master, folder, edit):
    """The copy of a save starts 0.3 s late. After step n, the weights are -n, and the momentum and the buffer are n."""
    import time

    import pccl.torch
    import torch
    from pccl.torch._checkpoint._directory import _background_copy, _writer
    from saving import pace

    class Counting(torch.optim.Optimizer):
        def step(self):
            weight = self.param_groups[0]["params"][0]
            count = self.state[weight].setdefault("count", torch.zeros(1 << 17).to("standin"))
            count.copy_(count.cpu() + 1)
            weight.data.copy_(weight.detach().cpu() - 1)

    def late(*arguments):
        time.sleep(0.3)
        copy_pieces(*arguments)

    def write(self, name, snapshot, exports):
        kept = [key for key in snapshot.tensors if key.startswith(("model.", "optimizer"))]
        values = {abs(value) for key in kept for value in snapshot.tensors[key].values.cpu().unique().tolist()}
        saves.append((snapshot.manifest["progress"][1], values, bool(snapshot.copies)))
        real_write(self, name, snapshot, exports)

    pace(None, 0.0)
    copy_pieces, real_write, saves, overlapped = _background_copy._copy_pieces, _writer.Writer.write, [], 0
    model = torch.nn.Module()
    model.weight = torch.nn.Parameter(torch.zeros(1 << 17).to("standin"))
    model.register_buffer("steps", torch.zeros(1 << 17).to("standin"))
    optimizer = Counting(model.parameters(), {"lr": 1.0})
    settings = {"optimizer": optimizer, "total_steps": 10, "checkpoint_dir": folder, "master": master}
    with (
        mock.patch.object(_background_copy, "_copy_pieces", late),
        mock.patch.object(_writer.Writer, "write", write),
        pccl.torch.Participant(pccl.torch.DiLoCo, model, sync_every=100, **settings) as peer,
    ):
        saver = peer._loop_autosave.saver
        for step in range(1, 11):
            model.steps.copy_(model.steps.cpu() + 1)
            optimizer.step()
            if saver._job:
                saver._job.wait()
            peer.step()
            overlapped += any(not job.is_over() for job in saver._background._jobs)
            if edit == "swap" and step < 10:
                model.weight.data.copy_(torch.full((1 << 17,), 1000.0))
                saver._background.wait()
                model.weight.data.copy_(torch.full((1 << 17,), -float(step)))
    assert overlapped >= 4 and sum(is_overlapped for _, _, is_overlapped in saves) >= 3, saves
    assert all(values == {step} for step, values, _ in saves[:-1]), saves
    assert ("model" in saver._background._kinds) == (edit == "none")


@pytest.mark.parametrize("edit", ["none", "swap"])
def test_save_copies_beside_the_next_step_and_has_the_values_of_one(master, tmp_path, edit):
    run(saves_in_the_background, 1, master, tmp_path / "saves", edit)
