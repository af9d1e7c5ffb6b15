"""Machines share max_steps, and divide a stream."""

import collections
import itertools
import random
import threading
import types

import pccl
import pytest
import torch
from pccl import PCCLError
from pccl.torch import Participant
from pccl.torch._loop._streams._loans import key_of
from pccl.torch._loop._streams._stream import Stream
from pccl.torch._trainer._readers import Readers
from pipelines import OfWorkers, WithOwnGenerator
from streams import Plain, Shuffled, row, sharded, work
from torch.utils.data import DataLoader, IterableDataset
from world import all_at_once, await_newcomer

FORK = {"multiprocessing_context": "fork"}


class Program:
    def __init__(self, dataset=None, after=lambda program: None, loading=None, **settings):
        self.model = torch.nn.Linear(3, 1)
        self.optimizer = torch.optim.Adam(self.model.parameters(), 0.01)
        self.settings = settings | ({"loader": DataLoader(dataset, 4, **(loading or {}))} if dataset is not None else {})
        self.after = after
        self.read = []

    def train(self, master, loop=None):
        with Participant(self.model, optimizer=self.optimizer, master=master, **self.settings) as self.peer:
            (loop or Program.over_batches)(self)
        return self

    def step(self, batch):
        self.model(batch["x"]).square().mean().backward()
        self.read += batch["labels"].flatten().tolist()
        work()
        if "accumulation" not in self.settings or self.peer.ends_step and self.peer.accumulation:
            self.optimizer.step()
            self.optimizer.zero_grad()
            self.peer.step()
            self.after(self)

    def over_batches(self):
        for batch in self.peer.batches():
            self.step(batch)

    def over_files(self):
        for file in self.peer.shards(range(12)):
            for number in range(10 * file, 10 * file + 10):
                if not self.peer.done:
                    self.step(row(number))

    def next_of_files(self):
        rows = (row(number) for file in self.peer.shards(range(12)) for number in range(10 * file, 10 * file + 10))
        for _ in self.peer.batches():
            self.step(next(rows))


def together(master, programs, loop=None):
    """Each program waits after its first step until all have made one, so that a late one still gets a part of the work."""
    have_stepped = threading.Barrier(len(programs), timeout=60)

    def meet(program):
        program.after = lambda program: None
        have_stepped.wait()

    for program in programs:
        program.settings["min_peers"] = len(programs)
        program.after = meet
    all_at_once(*(lambda program=program: program.train(master, loop) for program in programs))
    assert all(program.read and torch.equal(program.model.weight, programs[0].model.weight) for program in programs)
    return collections.Counter(number for program in programs for number in program.read)


@pytest.mark.parametrize("loading", [{}, {"num_workers": 2, "multiprocessing_context": "fork"}, {"drop_last": True}], ids=str)
@pytest.mark.parametrize("accumulation", [{}, {"accumulation": 2}], ids=str)
def test_each_shard_has_one_reader(master, loading, accumulation):
    steps = 100 // accumulation.get("accumulation", 1)
    programs = [Program(sharded(16, 26), loading=loading, max_steps=steps, **accumulation) for _ in range(2)]
    reads = together(master, programs)
    assert set(reads.values()) == {1} and len(reads) > 390
    assert {number // 26 for number in programs[0].read}.isdisjoint(number // 26 for number in programs[1].read)
    assert all(program.peer.steps == steps for program in programs)


def test_next_pass_follows_the_whole_first_one(master):
    reads = together(master, [Program(sharded(8, 24), max_steps=120) for _ in range(3)])
    assert len(reads) == 192 and set(reads.values()) == {2, 3} and reads.total() == 480


@pytest.mark.parametrize("make", [lambda: Plain(400), lambda: sharded(4, 100)])
def test_other_streams_are_divided_by_position(master, make):
    assert together(master, [Program(make(), max_steps=150) for _ in range(2)]) == collections.Counter([*range(400), *range(200)])


def test_stream_that_shuffles_itself_has_one_order(master):
    assert together(master, [Program(Shuffled(400), max_steps=100) for _ in range(2)]) == collections.Counter(range(400))


@pytest.mark.parametrize(("rows", "loading"), [([0] * 8, {}), ([1, 1, 1] + [0] * 5, {"drop_last": True})])
def test_shards_without_a_batch_are_refused(master, rows, loading):
    with pytest.raises(ValueError, match="has no batches"):
        Program(sharded(8, rows), loading=loading, max_steps=5).train(master)


def test_list_of_all_shards_is_refused(master):
    with pytest.raises(RuntimeError, match="without a step"):
        Program(max_steps=5).train(master, lambda program: list(program.peer.shards(range(3))))


def test_resume_with_another_stream_stops(master, tmp_path):
    Program(Plain(800), max_steps=20, checkpoint_dir=tmp_path).train(master)
    second = Program(Plain(800, 1), max_steps=40, checkpoint_dir=tmp_path)
    with pytest.raises(ValueError, match="another stream: the first batch.*PCCL_OLD_RUN"):
        second.train(master)


def test_sites_keep_their_own_streams(master):
    programs = [Program(Plain(1000, first), max_steps=100, vary_data=False) for first in (0, 5000)]
    assert together(master, programs).total() == 400
    assert programs[1].read == list(range(5000, 5000 + len(programs[1].read)))


def test_metrics_of_a_stream_count_batches(master):
    names = Program(Plain(80), max_steps=5).train(master).peer.metrics().keys()
    assert "pccl/batches_per_s" in names and names.isdisjoint({"pccl/epoch", "pccl/samples_per_s"})


def test_own_stream_resumes_at_its_place(master, tmp_path):
    programs = [Program(Plain(800), max_steps=steps, vary_data=False, checkpoint_dir=tmp_path) for steps in (20, 50, 60)]
    assert [number for program in programs for number in program.train(master).read] == list(range(240))


def test_wrapper_of_shards_keeps_its_filter(master):
    class Even(IterableDataset):
        inner = sharded(8, 100)

        def __getattr__(self, name):
            return getattr(self.inner, name)

        def __iter__(self):
            return (one for one in self.inner if one["labels"] % 2 == 0)

    assert Program(Even(), max_steps=50).train(master).read == list(range(0, 400, 2))


def stream_of(loader, calls=None, readers=None):
    return Stream(loader, calls, readers or Readers(), is_common=True, batches=None)


class Tokens(IterableDataset):
    def __init__(self, seed):
        self.seed = seed

    def __iter__(self):
        generator = torch.Generator().manual_seed(self.seed)
        return (torch.randint(50_000, (16_384,), generator=generator) for _ in itertools.count())


def test_batches_of_other_tokens_differ():
    own, same, other = (stream_of(DataLoader(Tokens(seed), 32)) for seed in (0, 0, 1))
    assert not own.adopt(same.describe()) and "the first batch is not the same" in own.adopt(other.describe())


class Noise(Tokens):
    def __iter__(self):
        generator = torch.Generator().manual_seed(self.seed)
        return (torch.randn(1024, generator=generator) for _ in itertools.count())


def test_large_batches_of_other_floats_differ():
    loaders = [DataLoader(Noise(seed), 1024) for seed in (0, 0, 1)]
    own, same, other = map(stream_of, loaders)
    assert not own.adopt(same.describe()) and "is not the same" in own.adopt(other.describe())


def test_process_keeps_a_stream_that_cannot_be_compared():
    class Second(Readers):
        def place(self):
            return 1, 2

    loader = DataLoader(Plain(100), 4, collate_fn=lambda rows: types.SimpleNamespace(first=int(rows[0]["labels"])))
    source = stream_of(loader, readers=Second())
    source.follow(0, 0, seed=0)
    assert [source.load(place).first for place in range(3)] == [0, 4, 8]


@pytest.mark.parametrize("make", [lambda name: f"{name}/data.bin", lambda name: (f"{name}.bin", 0), lambda name: {"file": name}])
def test_key_has_the_order_of_shards_and_not_their_folder(make):
    own, moved, turned = (key_of(list(map(make, names))) for names in (["/x/a", "/x/b"], ["/y/a", "/y/b"], ["/x/b", "/x/a"]))
    assert own == moved != turned


@pytest.mark.parametrize("position", [4, 20, 40])
def test_shard_that_is_lent_again_continues_at_the_run_s_position(position):
    loans = [(0, 20)]
    calls = types.SimpleNamespace(take_shards=lambda *_: (loans, True), report=lambda _: None)
    source = stream_of(DataLoader(sharded(8, 100), 4), calls)
    source.follow(0, 0, seed=0)
    assert source.is_ready() and source.load(0)["labels"][0] == 20
    loans[:] = [(0, position)]
    assert source.is_ready() and source.load(0)["labels"][0] == position


def join_late(master, first, second, loop=None):
    """Starts `second` after the tenth step of `first`. Returns the error of the second, or None."""
    has_begun = threading.Event()
    errors = []
    before = first.after

    def admit(program):
        if not has_begun.is_set() and program.peer.steps >= 10:
            has_begun.set()
            await_newcomer(master)
        before(program)

    def follow():
        assert has_begun.wait(60)
        try:
            second.train(master, loop)
        except (ValueError, PCCLError, InterruptedError) as error:
            errors.append(error)

    first.after = admit
    all_at_once(lambda: first.train(master, loop), follow)
    return next(iter(errors), None)


@pytest.mark.parametrize("make", [lambda first: Plain(4000, first), lambda first: sharded(16, 250, first)])
def test_other_stream_is_refused(master, make):
    error = join_late(master, Program(make(0), max_steps=600), second := Program(make(1), max_steps=600))
    assert "its data differ from a member's" in str(error) and not second.read


def test_shard_of_a_lost_machine_returns(master):
    def fail(program):
        if len(program.read) == 100:
            program.peer.method.synchronize()
        if len(program.read) >= 300:
            raise InterruptedError

    first, second = Program(sharded(8, 400), max_steps=800), Program(sharded(8, 400), fail, max_steps=800)
    assert isinstance(join_late(master, first, second), InterruptedError)
    assert second.read[0] % 400 == 0 and set(first.read + second.read) == set(range(3200))
    assert len(first.read) == len(set(first.read)) and set(first.read) & set(second.read) < set(second.read)


@pytest.mark.parametrize("make", [lambda: Plain(800), lambda: sharded(8, 100)])
def test_checkpoint_keeps_the_place_in_the_stream(master, tmp_path, make):
    first = Program(make(), max_steps=60, checkpoint_dir=tmp_path).train(master)
    second = Program(make(), max_steps=200, checkpoint_dir=tmp_path).train(master)
    assert len(first.read) == 240 and sorted(first.read + second.read) == list(range(800))


@pytest.mark.parametrize(("loop", "steps"), [(Program.over_files, 120), (Program.next_of_files, 60)])
def test_own_loop_gets_its_own_files(master, loop, steps):
    reads = together(master, [Program(max_steps=steps) for _ in range(3)], loop)
    assert reads.total() == steps == len(reads)


def test_machine_that_needs_a_file_within_the_last_steps_begins_the_next_pass(master):
    """No other machine can make a step that has begun, and all files are taken. Only such a step repeats a sample."""
    programs = [Program(max_steps=120) for _ in range(3)]
    assert together(master, programs, Program.next_of_files).total() == 120
    earlier = [number for program in programs for number in program.read[:-1]]
    assert len(earlier) == len(set(earlier))


def test_other_files_are_refused(master):
    def loop(program):
        for _ in program.peer.shards(program.files):
            program.step(row(len(program.read) + len(program.files[0])))

    first, second = Program(max_steps=600), Program(max_steps=600)
    first.files = [f"/a/{number}" for number in range(999)]
    second.files = [f"/other/{number}" for number in reversed(range(999))]
    assert "other shards" in str(join_late(master, first, second, loop)) and not second.read


def own_order(program, first=0):
    for number, _ in zip(itertools.count(first), program.peer.batches()):
        program.step(row(number))


@pytest.mark.parametrize(
    ("make", "loop"), [(lambda: Program(max_steps=600), own_order), (lambda: Program(Plain(999), total_steps=600), None)]
)
def test_late_machine_with_the_same_batches_stops(master, make, loop):
    assert "the same batches as a member" in str(join_late(master, make(), make(), loop))


@pytest.mark.parametrize("length", ["max_steps", "total_steps"])
def test_one_of_two_founders_with_the_same_batches_stops(master, length):
    settings = {length: 600, "min_peers": 2}
    errors = []

    def train():
        try:
            return Program(Plain(9999) if length == "total_steps" else None, **settings).train(master, own_order)
        except PCCLError as error:
            errors.append(str(error))
        return Program(Plain(9999) if length == "total_steps" else None, **settings).train(
            master, lambda program: own_order(program, first=5000)
        )

    assert [program.peer.steps for program in all_at_once(train, train)] == [600, 600]
    assert len(errors) == 1 and "the same batches as a member" in errors[0]


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"max_steps": 0}, "max_steps is 0"),
        ({"max_steps": 5, "total_steps": 5}, "both max_steps and total_steps"),
        ({"epochs": 1.5, "loader": DataLoader(Plain(9))}, "Pass a whole number"),
        ({"epochs": 1, "loader": DataLoader(Plain(9)), "vary_data": False}, "no common end of a pass"),
        ({"max_steps": 5, "loader": DataLoader(Plain(0))}, "has no batches"),
    ],
)
def test_wrong_length_is_refused(master, settings, words):
    with pytest.raises((TypeError, ValueError), match=words):
        Participant(torch.nn.Linear(1, 1), master=master, **settings)


def test_shards_need_shared_steps(master):
    with pytest.raises(TypeError, match="Pass max_steps="):
        Program(total_steps=5).train(master, Program.over_files)


def test_unstated_accumulation_is_refused(master):
    def loop(program):
        for number, _ in enumerate(program.peer.batches()):
            if number % 2:
                program.step(row(number))

    with pytest.raises(ValueError, match="With max_steps, pass accumulation="):
        Program(max_steps=100).train(master, loop)


@pytest.mark.parametrize("settings", [{"epochs": 3}, {"max_steps": 250}], ids=str)
def test_break_at_the_last_step_gives_one_model(master, settings):
    def loop(program):
        for _ in program.peer.epochs():
            for batch in program.peer.batches():
                program.step(batch)
                if program.peer.steps >= 250:
                    break

    reads = together(master, [Program(list(Plain(400)), **settings) for _ in range(2)], loop)
    assert 4 * 240 <= reads.total() <= 4 * 270


@pytest.mark.parametrize("shards", [4, 16])
def test_loop_can_go_on_after_an_error_of_its_loader(master, shards):
    failures = [OSError("the connection was reset")]

    def collate(rows):
        if rows[0]["labels"] == 12 and failures:
            raise failures.pop()
        return torch.utils.data.default_collate(rows)

    def loop(program):
        with pytest.raises(OSError, match="was reset"):
            program.over_batches()
        program.over_batches()

    program = Program(sharded(shards, 400 // shards), loading={"collate_fn": collate}, max_steps=20)
    assert program.train(master, loop).read == list(range(80))


def test_seed_of_the_program_decides_the_order():
    def read_with(seed):
        torch.manual_seed(seed)
        with pccl.MasterNode("127.0.0.1:0") as node:
            node.run()
            return Program(Shuffled(400), max_steps=5).train(node.join_string).read

    assert read_with(1) == read_with(1) != read_with(2)


def test_other_number_of_workers_is_refused_by_position(master):
    first, second = (Program(Plain(4000), loading=loading, max_steps=600) for loading in ({}, {"num_workers": 1, **FORK}))
    assert "num_workers" in str(join_late(master, first, second)) and not second.read


def test_stream_that_differs_later_is_refused(master):
    class Gapped(Plain):
        def __iter__(self):
            return (row(number) for number in self.numbers if number != 20)

    error = join_late(master, Program(Plain(8000), max_steps=1000), Program(Gapped(8000), max_steps=1000))
    assert "differs from a member's" in str(error)


def test_stream_with_an_unseeded_generator_is_not_refused(master):
    class Unseeded(Plain):
        def __iter__(self):
            chance = random.Random()
            return (row(chance.randrange(10**6)) for _ in self.numbers)

    assert together(master, [Program(Unseeded(200), epochs=2) for _ in range(2)]).total() == 400


@pytest.mark.parametrize("make", [lambda: Plain(400), lambda: sharded(10, 40)])
@pytest.mark.parametrize("step", [30, 130])
def test_run_from_a_checkpoint_without_pccl_reads_the_rest_of_its_pass(master, make, step):
    program = Program(make(), max_steps=300)
    program.peer = Participant(program.model, optimizer=program.optimizer, master=master, **program.settings)
    program.peer.join(step)
    program.over_batches()
    program.peer.finish()
    assert program.read == (3 * list(range(400)))[4 * step :]


@pytest.mark.parametrize("make", [lambda: Plain(80), lambda: sharded(10, 8)])
def test_finished_passes_stay_finished_and_more_continue(master, tmp_path, make):
    programs = [Program(make(), epochs=epochs, checkpoint_dir=tmp_path).train(master) for epochs in (2, 2, 3)]
    assert [program.read for program in programs] == [2 * list(range(80)), [], list(range(80))]
    assert [program.peer.steps for program in programs] == [40, 40, 60]


def test_stream_that_can_be_read_only_once_loses_nothing_and_stops_in_its_second_epoch(master):
    class Once(IterableDataset):
        def __init__(self):
            self.rows = iter(Plain(40))

        def __iter__(self):
            return self.rows

    with pytest.raises(ValueError, match="no batches in epoch 1"):
        (program := Program(Once(), epochs=2)).train(master)
    assert program.read == list(range(40))


def test_loaded_state_of_a_data_set_is_refused(master):
    dataset = sharded(16, 40)
    next(iter(dataset))
    dataset.load_state_dict(dataset.state_dict())
    with pytest.raises(ValueError, match="has loaded a state"):
        Program(dataset, max_steps=5).train(master)


def test_second_reading_of_a_pass_has_the_same_order():
    source = stream_of(DataLoader(WithOwnGenerator(), 4))
    source.follow(0, 0, seed=0)
    first, second = ([source.load(place)["labels"].tolist() for place in range(5)] for _ in range(2))
    assert first == second


def test_batches_beyond_the_length_of_a_loader_are_not_lost(master):
    class Sized(OfWorkers):
        def __len__(self):
            return 630

    program = Program(Sized(), loading={"num_workers": 2, **FORK}, epochs=2).train(master)
    assert set(program.read) == set(range(640))
