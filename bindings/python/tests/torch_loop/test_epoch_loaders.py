"""Wrapped loaders share epochs, and peers compare their data."""

import collections
import itertools
import random

import pytest
import torch
from pccl.torch import Participant
from pccl.torch._loop._data_check import change_since, describe_data, difference, read_data
from test_epochs import EACH, Script, samples, together
from torch.utils import data


class Wrapper:
    def __init__(self, change):
        self.loader, self.change = data.DataLoader([-one for one in EACH], 4, shuffle=True), change

    def __len__(self):
        return len(self.loader)

    def __iter__(self):
        yield from self.change(self.loader)


def ahead(batches):
    return (one for one, _ in itertools.pairwise(itertools.chain(batches, [None])))


@pytest.mark.parametrize("read", [iter, ahead])
def test_batches_pass_the_wrapper(master, read):
    scripts = together(master, *(Script(Wrapper(lambda inner: (-one for one in read(inner))), epochs=2) for _ in range(2)))
    assert samples(scripts, 0) == samples(scripts, 1) == EACH and scripts[0].models == scripts[1].models


@pytest.mark.parametrize("change", [lambda inner: itertools.islice(inner, 1, None), lambda inner: 2 * list(inner)])
def test_wrapper_with_other_batches_is_refused(master, change):
    with pytest.raises(ValueError, match="a Wrapper, does not give one batch .* Pass a DataLoader"):
        Script(Wrapper(change)).train(master)


def test_endless_sampler_is_refused(master):
    loader = type("Lasting", (data.DataLoader,), {"__len__": lambda _: 5})(EACH, batch_sampler=itertools.repeat([0]))
    with pytest.raises(ValueError, match="sampler of the Lasting has no end"):
        Script(loader).train(master)


def test_loop_that_reads_ahead_validates_one_model(master, monkeypatch):
    batches = Participant.batches
    monkeypatch.setattr(Participant, "batches", lambda peer: ahead(batches(peer)))
    scripts = together(master, Script(), Script(pause_s=0.01))
    assert samples(scripts, 1) == EACH and scripts[0].models == scripts[1].models


class Pictures(list):
    def __getitem__(self, index):
        label = super().__getitem__(index)
        return {"picture": torch.ones(3) * random.SystemRandom().random(), "label": label, "file": f"/{id(self)}/{label}.png"}


class Files(data.Dataset):
    def __init__(self, numbers):
        self.names, self.mean = [f"/{id(self)}/{one}.png" for one in numbers], torch.rand(3)

    def __len__(self):
        return len(self.names)


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: Pictures(EACH), ""),
        (lambda: dict.fromkeys("keys"), ""),
        (lambda: Pictures(random.sample(EACH, 203)), "Sort the list of files"),
        (lambda: Files(EACH), ""),
        (lambda: data.ConcatDataset([Files(random.sample(EACH, 203))]), "Sort the list of files"),
        (lambda: data.random_split(EACH, [0.8, 0.2])[0], "validation data"),
    ],
)
def test_difference_names_its_likely_cause(make, words):
    found = difference(*(describe_data(data.DataLoader(make())) for _ in range(2)))
    assert words in found and bool(words) == bool(found)


class Records(data.Dataset):
    """Gives its next record, whatever the index."""

    def __init__(self, source, take):
        self.source, self.take = source, take

    def __len__(self):
        return len(EACH)

    def __getitem__(self, _):
        return self.take(self.source)


def test_only_the_loader_reads_the_programs_records(master, tmp_path):
    loader = data.DataLoader(data.Subset(Records(iter(EACH), next), EACH), 8)
    assert samples([Script(loader, epochs=1).train(master, checkpoint_dir=tmp_path)], 0) == EACH


@pytest.mark.parametrize(("kind", "take"), [(iter, next), (collections.deque, collections.deque.popleft)])
def test_name_of_an_autosave_takes_no_record(kind, take):
    records = Records(kind(EACH), take)
    assert not any(read_data(data.DataLoader(data.ConcatDataset([records])))["samples"]) and list(records.source) == EACH


def test_checkpoint_names_a_changed_number_of_the_data_set():
    before, same, edited = (describe_data(data.DataLoader(Records(source, abs))) for source in (7, 7, 8))
    assert change_since(same, before) == difference(edited, before) == ""
    assert "source is 8 instead of 7" in change_since(edited, before)


def test_name_of_an_autosave_has_computed_samples():
    assert read_data(data.DataLoader(Records(7, abs))) == describe_data(data.DataLoader([7] * len(EACH)))
