"""The streams of Hugging Face's `datasets` keep their samples when machines divide them.

framework_releases.sh runs this file, because only its environment has that package."""

import collections
import random
import time

import datasets
import pytest
from test_streams import Program, join_late, together

FILES = 16
ROWS = 20


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shards")
    for file in range(FILES):
        numbers = range(file * ROWS, (file + 1) * ROWS)
        columns = {"x": [[number % 7 / 7, number % 5 / 7, 1.0] for number in numbers], "labels": numbers}
        datasets.Dataset.from_dict(columns).to_parquet(folder / f"{file:02}.parquet")
    return sorted(map(str, folder.iterdir()))


def stream(files):
    return datasets.load_dataset("parquet", data_files=files, split="train", streaming=True)


def program_of(dataset, **settings):
    return Program(dataset.with_format("torch"), **settings)


LENT = {
    "plain": stream,
    "map": lambda files: stream(files).map(lambda rows: rows, batched=True).filter(lambda one: one["labels"] % 5),
    "shuffle": lambda files: stream(files).shuffle(buffer_size=30),
    "repeat": lambda files: stream(files).repeat(None),
    "concatenate": lambda files: datasets.concatenate_datasets([stream(files[:5]), stream(files[5:])]).shuffle(1),
}
BY_POSITION = {
    "skip": lambda files: stream(files).skip(16),
    "indices": lambda files: stream(files).filter(lambda _, index: index >= 16, with_indices=True),
    "interleave": lambda files: datasets.interleave_datasets([stream(files[:8]), stream(files[8:])], [0.8, 0.2], seed=0),
}


@pytest.mark.parametrize("name", LENT | BY_POSITION)
def test_machines_read_what_one_machine_reads(master, files, monkeypatch, name):
    monkeypatch.setattr(datasets.config, "SLEEP_TIME_ON_THREADS_SHUTDOWN", 0)
    make = (LENT | BY_POSITION)[name]
    alone = [one["labels"] for one in make(files).take(FILES * ROWS)]
    steps = len(alone) // 4
    programs = [program_of(make(files), max_steps=steps) for _ in range(2)]
    reads = together(master, programs)
    assert set(reads.values()) == {1} and reads.keys() <= set(alone) and len(reads) > 4 * steps - 8
    first, second = ({number // ROWS for number in program.read} for program in programs)
    assert first.isdisjoint(second) == (name in LENT)


@pytest.mark.parametrize("loading", [{}, {"num_workers": 1, "multiprocessing_context": "fork"}], ids=str)
def test_shuffled_batches_mix_shards_without_pauses(master, files, monkeypatch, loading):
    sleep = time.sleep
    monkeypatch.setattr(time, "sleep", lambda seconds: sleep(seconds) if seconds < 5 else pytest.fail("datasets pauses"))
    read = program_of(stream(files).shuffle(0), loading=loading, max_steps=160).train(master).read
    assert collections.Counter(read) == collections.Counter(2 * [*range(FILES * ROWS)])
    assert read[: FILES * ROWS] != read[FILES * ROWS :]
    assert sum(len({number // ROWS for number in read[at : at + 4]}) for at in range(0, len(read), 4)) > 3 * 160


@pytest.mark.parametrize("is_filtered", [False, True])
def test_resume_needs_no_seed(master, files, tmp_path, is_filtered):
    def read(steps):
        dataset = stream(files).shuffle().filter(lambda _: not is_filtered or random.random() < 0.9)
        return program_of(dataset, max_steps=steps, checkpoint_dir=tmp_path).train(master).read

    assert len(set(read(27) + read(60))) == 240


def test_other_order_of_files_is_refused(master, files):
    second = program_of(stream([files[0], *files[-2:0:-1], files[-1]]), max_steps=600)
    assert "the list of shards" in str(join_late(master, program_of(stream(files), max_steps=600), second))
