"""Machines share epochs only if their real samples agree. Augmentation, decoders and folders make no difference."""

import json
import random
import threading

import numpy as np
import pytest
import torch
from pccl.torch import Participant
from pccl.torch._loop._samples import differing_field, read_samples
from torch.utils import data
from world import all_at_once

COUNT = 100
PICTURES = torch.randint(64, (COUNT, 3, 16, 16), generator=torch.Generator().manual_seed(0)) + torch.arange(COUNT).view(
    -1, 1, 1, 1
)


class Computed(data.Dataset):
    def __init__(self, make, machine):
        self.make = make
        self.machine = machine

    def __len__(self):
        return COUNT

    def __getitem__(self, index):
        return self.make(index, self.machine)


def decoded(index, machine):
    """The second machine's decoder is off by one in half of the values."""
    return (PICTURES[index] + machine * (PICTURES[0] % 2)).to(torch.uint8)


def field_that_differs(make):
    own, other = (read_samples(data.DataLoader(Computed(make, machine))) for machine in range(2))
    assert own
    return differing_field(own, json.loads(json.dumps(other)))


@pytest.mark.parametrize(
    "make",
    [
        decoded,
        lambda index, machine: decoded(index, machine).numpy(),
        lambda index, machine: decoded(index, machine).float() / 255 - 0.5,
        lambda index, machine: PICTURES[index] * (torch.rand(()) + random.random() + np.random.rand()),
        lambda index, machine: {"picture": PICTURES[index] * random.SystemRandom().random(), "label": index % 7},
        lambda index, machine: {"file": f"/mnt/{machine}/{index}.png", "score": index * (1 + 1e-6 * machine)},
    ],
)
def test_same_data_agree(make):
    assert field_that_differs(make) == ""


@pytest.mark.parametrize(
    ("make", "field"),
    [
        (lambda index, machine: {"picture": PICTURES[index], "label": (index + machine) % 7}, "sample['label']"),
        (lambda index, machine: (PICTURES[index], torch.tensor(1 - 2 * machine)), "sample[1]"),
        (lambda index, machine: torch.tensor([[50_000 + machine * (place == 9) for place in range(99)]]), "sample"),
        (lambda index, machine: f"{'ab'[machine]}{index}</s>", "sample"),
        (lambda index, machine: f"/mnt/{index + machine}.png", "sample"),
        (lambda index, machine: PICTURES[-index if machine else index].to(torch.uint8), "sample"),
    ],
)
def test_other_data_are_found(make, field):
    assert field_that_differs(make) == field


def test_reading_leaves_the_random_numbers_of_the_program():
    before = torch.get_rng_state()
    assert read_samples(data.DataLoader(Computed(lambda *_: torch.rand(3), 0)))
    assert torch.equal(torch.get_rng_state(), before)


def test_machine_with_other_labels_is_refused_before_its_first_step(master):
    has_begun = threading.Event()
    is_refused = threading.Event()

    def participant(machine):
        loader = data.DataLoader(Computed(lambda index, machine: (index, (index + machine) % 7), machine))
        return Participant(torch.nn.Linear(1, 1), loader=loader, epochs=3, master=master)

    def member():
        read = []
        with participant(0) as peer:
            for indices, _ in peer.batches():
                has_begun.set()
                is_refused.wait(0.1)
                read += indices.tolist()
                peer.step()
        return sorted(read)

    def newcomer():
        assert has_begun.wait(60)
        with pytest.raises(ValueError, match=r"its data differ from a member's: sample\[1\] has other values"):
            participant(1).join()
        is_refused.set()

    assert all_at_once(member, newcomer)[0] == sorted(3 * list(range(COUNT)))
