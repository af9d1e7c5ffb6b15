"""A program can use a trainer from a hook, another thread or a forked child, and can join again."""

import contextlib
import os
import pathlib
import sys
import threading

import pccl.torch
import pytest
import torch
from world import until


def test_participant_joins_again_after_its_method_has_finished(master):
    peer = pccl.torch.Participant(pccl.torch.DiLoCo, torch.nn.Linear(2, 2), master=master, total_steps=30, leave=False)
    peer.join()
    peer.step()
    peer.method.finish()
    peer.join()
    assert peer.step().inner_steps == 2
    peer.leave()


@pytest.mark.parametrize("at", [1, 2, 3])
def test_hook_can_leave(master, at):
    """The loop then ends, or its next call of the library finds the trainer closed. The clock decides which step has the hook."""
    model = torch.nn.Linear(2, 2)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    loader = torch.utils.data.DataLoader(torch.randn(4, 2), 2)
    calls = []

    def hook():
        calls.append(None)
        if len(calls) == at:
            peer.leave()

    peer = pccl.torch.Participant(model, optimizer=optimizer, loader=loader, epochs=9, master=master, scale_lr=False)
    with contextlib.suppress(pccl.PCCLError), peer:
        peer.method.register_parameters_hook(hook)
        for _ in peer.epochs():
            for batch in peer.batches():
                model(batch).sum().backward()
                optimizer.step()
                peer.step()
    assert len(calls) >= at and not peer.in_run


def test_repr_does_not_wait_for_a_call_of_another_thread(master):
    with pccl.Communicator(master) as communicator:
        trainer = pccl.torch.DiLoCo(torch.nn.Linear(2, 2), communicator=communicator, min_peers=2)
        thread = threading.Thread(target=lambda: trainer.join(timeout=30))
        thread.start()
        until(lambda: pccl.read_status(master)["members"])
        assert repr(trainer).startswith("DiLoCo(2 tensors") and thread.is_alive()
        with pccl.Communicator(master) as other, pccl.torch.DiLoCo(torch.nn.Linear(2, 2), communicator=other, min_peers=2):
            thread.join()
        trainer.close()


def test_forked_child_can_exit_through_the_block(master):
    child = None
    try:
        with pccl.Communicator(master) as communicator, pccl.torch.DiLoCo(torch.nn.Linear(2, 2), communicator=communicator):
            if (child := os.fork()) == 0:
                sys.exit(7)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    finally:
        if child == 0:
            os._exit(getattr(sys.exc_info()[1], "code", 1))


def test_participant_without_a_directory_announces_its_memory(master):
    def announced():
        return set(pathlib.Path("/dev/shm").glob(f"pccl-memory-*/{os.getpid()}-*"))

    before = announced()
    peer = pccl.torch.Participant(pccl.torch.DiLoCo, torch.nn.Linear(1024, 1024), master=master)
    assert len(announced() - before) == 1
    peer.leave()
