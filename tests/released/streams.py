"""The directories of `checkpoint_dir` for a run on a stream. A longer run must read exactly the rest of the pass."""

import itertools
import json
import shutil
import sys

import torch
from release import scratch

import pccl
import pccl.torch

FOLDER, READ = "files/streams", "read.json"
SHARDS, ROWS, BATCH = 16, 24, 4
PASS = SHARDS * ROWS
# name: (its shards, whether it is shuffled, its workers, its steps)
CASES = {
    "lent": (SHARDS, False, 0, 33),
    "shuffled": (SHARDS, True, 0, 33),
    "shuffled by workers in the second pass": (SHARDS, True, 1, 96 + 33),
    "by position": (4, False, 0, 33),
    "by position and shuffled in the second pass": (4, True, 0, 96 + 33),
}


def rows_of(shards):
    yield from ({"number": number} for first, end in shards for number in range(first, end))


def read_until(steps, shards, is_shuffled, workers, folder):
    sys.path.append(f"{sys.prefix}/apart")
    import datasets

    spans = list(itertools.pairwise(range(0, PASS + 1, PASS // shards)))
    stream = datasets.IterableDataset.from_generator(rows_of, gen_kwargs={"shards": spans})
    stream = stream.shuffle(seed=1, buffer_size=10) if is_shuffled else stream
    loader = torch.utils.data.DataLoader(stream, BATCH, num_workers=workers, multiprocessing_context="fork" if workers else None)
    torch.manual_seed(0)
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    read = []
    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        settings = {"loader": loader, "max_steps": steps, "checkpoint_dir": folder, "master": master.join_string}
        with pccl.torch.Participant(model, optimizer=optimizer, **settings) as peer:
            for batch in peer.batches():
                read += batch["number"].tolist()
                model(torch.ones(1)).sum().backward()
                optimizer.step()
                peer.step()
    return read


def record(_, release):
    read = {name: read_until(steps, *case, release / FOLDER / name) for name, (*case, steps) in CASES.items()}
    (release / FOLDER / READ).write_text(json.dumps(read))


def breaks(_, release):
    file = release / FOLDER / READ
    for name, then in json.loads(file.read_text()).items() if file.exists() else ():
        passes = len(then) // PASS + 1
        with scratch() as home:
            folder = shutil.copytree(release / FOLDER / name, home / "run")
            read = then + read_until((passes + 1) * PASS // BATCH, *CASES[name][:3], folder)
        if any(sorted(one) != list(range(PASS)) for one in itertools.batched(read, PASS, strict=False)):
            yield f"the stream {name} does not continue with the rest of its pass"
