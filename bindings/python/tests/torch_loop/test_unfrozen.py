"""A late machine trains the parameters that the run has unfrozen before it came."""

import threading

import torch
from pccl.torch import Participant
from world import all_at_once


def test_newcomer_unfreezes_what_the_run_trains(master):
    has_unfrozen = threading.Event()
    has_joined = threading.Event()

    def train(is_late):
        model = torch.nn.ModuleList(torch.nn.Linear(1, 1) for _ in range(3))
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        model[1:].requires_grad_(False)
        assert not is_late or has_unfrozen.wait(60)
        with Participant(model, optimizer=optimizer, loader=range(600), epochs=1, master=master) as peer:
            trained = [layer.weight.requires_grad for layer in model]
            if is_late:
                has_joined.set()
            for _ in peer.batches():
                if peer.steps == 3:
                    model[1].requires_grad_(True)
                if peer.steps > 3:
                    has_unfrozen.set()
                    has_joined.wait(0.1)
                optimizer.zero_grad()
                sum(layer(torch.ones(1)) for layer in model).square().backward()
                optimizer.step()
                peer.step()
        return trained, [one.tolist() for one in model.parameters()]

    member, newcomer = all_at_once(lambda: train(False), lambda: train(True))
    assert newcomer == ([True, True, False], member[1])
