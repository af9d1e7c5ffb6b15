"""A `Participant` gives the optimizer's tensors to its trainer, however the program makes that."""

import functools

import pccl.torch
import pytest
import torch
from pccl._enums import Method


class Fixed(pccl.torch.DiLoCo):
    def __init__(self, model: torch.nn.Module, communicator: pccl.Communicator) -> None:
        super().__init__(model, communicator=communicator, sync_every=2)


class WithOther(Fixed):
    def __init__(self, model: torch.nn.Module, communicator: pccl.Communicator) -> None:
        assert list(pccl.torch.Local(model).outer_parameters()) == ["weight"]
        super().__init__(model, communicator)


def started(model: torch.nn.Module, communicator: pccl.Communicator) -> pccl.torch.Trainer:
    trainer = Fixed(model, communicator)
    trainer.start_at(6)
    return trainer


METHODS = {
    "default": None,
    "subclass": WithOther,
    "partial": functools.partial(pccl.torch.CO2, sync_every=2),
    "function": started,
    "local": lambda model, **_: pccl.torch.Local(model),
}


@pytest.mark.parametrize("kind", METHODS)
def test_trainer_has_the_tensors_of_the_optimizer(master: str, kind: str) -> None:
    model, outside = torch.nn.Linear(1, 1), torch.nn.Parameter(torch.ones(1))
    model.bias.requires_grad_(False)
    optimizer = torch.optim.SGD([*model.parameters(), outside], lr=1)
    with pccl.torch.Participant(METHODS[kind], model, optimizer=optimizer, master=master) as peer:
        assert peer.step().inner_steps == (7 if kind == "function" else 1)
        assert list(peer.method.outer_parameters()) == ["weight", "bias", "optimizer parameter 0"]


def test_every_method_has_a_class_with_its_traits() -> None:
    assert {kind._METHOD for kind in pccl.torch.Trainer.__subclasses__()} == set(Method)
    for kind in pccl.torch.Trainer.__subclasses__():
        assert kind._TRAITS.has_full_sync == hasattr(kind, "synchronize")
