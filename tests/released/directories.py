"""The directories of `checkpoint_dir`, and the callbacks' checkpoints of shared epochs, with the programs of epoch_programs.py.

Each program must begin in an empty directory, and continue in the release's, as it did with the release.
"""

import functools
import json
import multiprocessing
import os
import shutil

import epoch_programs
import safetensors.torch
import torch
import torch.distributed as dist
from release import LIMIT_S, is_close, scratch

import pccl

FOLDER, EXPECTED = "files/directories", "expected.json"


def loop(**choices):
    return functools.partial(epoch_programs.with_loop, **choices)


# directory: (its program, its processes)
WRITERS = {
    "plain": (loop(), 1),
    "sharded": (loop(layout="sharded"), 2),
    "frozen": (loop(layout="frozen"), 1),
    "paused": (loop(ending="paused"), 1),
    "finished": (loop(ending="finished"), 1),
    "transformers": (epoch_programs.with_transformers, 1),
    "lightning": (epoch_programs.with_lightning, 1),
}
# The first word names the directory.
READERS = WRITERS | {"sharded in one process": (loop(), 1), "finished with more epochs": (loop(more_epochs=1), 1)}
REPEATABLE = ("finished", "transformers", "lightning")  # the others end at a moment of the clock


def be_process(pipe, program, folder, resumes, rank, size):
    """Process 0 has the master."""
    torch.set_num_threads(1)
    torch.manual_seed(int(resumes))
    try:
        with pccl.MasterNode("127.0.0.1:0") as master:
            master.run()
            if size > 1:
                os.environ["GLOO_SOCKET_IFNAME"] = "lo"
                dist.init_process_group("gloo", init_method=f"file://{folder}.meeting", rank=rank, world_size=size)
                dist.broadcast_object_list(address := [master.join_string])
                master = type("Master", (), {"join_string": address[0]})
            result = program(master, folder, resumes)
        if (file := folder / "model.safetensors").exists():
            result["file"] = epoch_programs.values_of(safetensors.torch.load_file(file))
        pipe.send(result)
    except Exception as error:
        pipe.send({"error": f"{type(error).__name__}: {error}"})
        raise


def result_of(program, size, stored=None, kept=None, left_out=("training_args.bin",)):
    """That of process 0, in a copy of the directory `stored` or in an empty one. `kept` gets the directory afterwards,
    without the files that resuming does not read."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["torch._dynamo", "transformers.trainer", "lightning"])
    with scratch() as home:
        folder, pipes = shutil.copytree(stored, home / "run") if stored else home / "run", [context.Pipe() for _ in range(size)]
        given = program, folder, bool(stored)
        processes = [context.Process(target=be_process, args=(pipes[rank][1], *given, rank, size)) for rank in range(size)]
        for process in processes:
            process.start()
        results = [ours.recv() if ours.poll(LIMIT_S) else {"error": "no result"} for ours, _ in pipes]
        for process in processes:
            process.kill()
            process.join()
        if kept:
            shutil.copytree(folder, kept, ignore=shutil.ignore_patterns(*left_out))
    return results[0]


def result_for(name, folder):
    verb, case = name.split(" ", 1)
    return result_of(*READERS[case], folder / case.split()[0] if verb == "resuming" else None)


def record(_, release):
    written = {name: result_of(*writer, kept=release / FOLDER / name) for name, writer in WRITERS.items()}
    expected = {f"beginning {name}": written[name] for name in REPEATABLE}
    expected |= {name: result_for(name, release / FOLDER) for name in map("resuming {}".format, READERS)}
    if any("error" in result for result in (written | expected).values()) or not written["paused"]["left"]:
        raise RuntimeError(f"the directories cannot be recorded: {written | expected}")
    (release / FOLDER / EXPECTED).write_text(json.dumps(expected))


def breaks(_, release):
    file = release / FOLDER / EXPECTED
    for name, then in json.loads(file.read_text()).items() if file.exists() else ():
        if "error" in (now := result_for(name, release / FOLDER)):
            yield f"{name} fails: {now['error']}"
        elif other := [aspect for aspect in then if aspect not in now or not is_close(then[aspect], now[aspect], 1e-5, 1e-5)]:
            yield f"{name} gives other results: {', '.join(other)}"
