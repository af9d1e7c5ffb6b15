#!/usr/bin/env python3
"""One peer of bench/goodput.py. Its only argument is a JSON object with its settings.

An inner step is a pause that adds a random vector to the model. The first element of the vector is 1, so the first shared parameter counts
steps. Peer 0 prints a line for each change of the shared parameters: `<time, CLOCK_MONOTONIC> <steps of all peers in this change>`.
"""

import datetime
import json
import os
import socket
import sys
import time
import types

import torch


def steps(peer):
    """Yields at the end of each inner step."""
    hangs = list(peer.hangs)
    while True:
        time.sleep(peer.step_s)
        if hangs and time.monotonic() > hangs[0]:
            del hangs[0]
            time.sleep(peer.hang_s)
        yield


def with_pccl(peer, change):
    """Yields the first shared parameter and the number of contributors after each average."""
    import pccl
    import pccl.torch

    model = torch.zeros_like(change)
    wait_for_start(peer)
    trainer = getattr(pccl.torch, peer.method)(
        [("w", model)], communicator=pccl.Communicator(f"{os.environ['MASTER_ADDRESS']}:48148"), sync_every=peer.sync_every, min_peers=2,
        outer_lr=1.0, outer_momentum=0.0, outer_optimizer="sgd", quorum=peer.quorum, grace_s=peer.grace_s,
    )  # fmt: skip
    with trainer:
        for _ in steps(peer):
            model += change
            status = trainer.step()
            if status.outer_step:
                yield trainer.outer_parameters()["w"][0].item(), status.contributors - status.late


def with_torchft(peer, change):
    """As with_pccl."""
    here = os.environ["HOST_ADDRESS"]
    socket.gethostname = lambda: here  # torchft sends this name to other replicas, and all hosts of a lab have the same one
    from torchft import Manager, ProcessGroupGloo
    from torchft.local_sgd import DiLoCo

    model = torch.nn.ParameterList([torch.zeros_like(change)])
    inner = torch.optim.SGD(model.parameters(), lr=1.0)
    store = torch.distributed.TCPStore(here, 0, is_master=True, wait_for_workers=False)
    limit = datetime.timedelta(seconds=10)
    wait_for_start(peer)
    manager = Manager(
        pg=ProcessGroupGloo(timeout=limit), load_state_dict=model.load_state_dict, state_dict=model.state_dict, min_replica_size=2,
        lighthouse_addr=f"http://{os.environ['MASTER_ADDRESS']}:29510", replica_id=f"replica{peer.number}", store_addr=here,
        store_port=store.port, rank=0, world_size=1, timeout=limit, use_async_quorum=peer.method != "DiLoCo",
    )  # fmt: skip
    if peer.method == "DiLoCo":
        with DiLoCo(manager, [model], inner, torch.optim.SGD(model.parameters(), lr=1.0), peer.sync_every, pin_memory=False):
            for _ in steps(peer):
                before = manager.current_step()
                model[0].grad = -change
                inner.step()
                if manager.current_step() != before:
                    yield model[0][0].item(), manager.num_participants()
    manager.start_quorum()
    for _ in steps(peer):
        model[0].grad = -change
        manager.allreduce(model[0].grad).wait()
        if manager.should_commit():
            inner.step()
            yield model[0][0].item(), manager.num_participants()
        manager.start_quorum()


def wait_for_start(peer):
    time.sleep(max(0.0, peer.start - time.monotonic()))


def main():
    if len(sys.argv) != 2 or not sys.argv[1].startswith("{"):
        return print(__doc__)
    peer = types.SimpleNamespace(**json.loads(sys.argv[1]))
    torch.set_num_threads(1)
    change = torch.randn(peer.parameters)
    change[0] = 1.0
    before = 0.0
    for counter, contributors in {"pccl": with_pccl, "torchft": with_torchft}[peer.library](peer, change):
        if peer.number == 0:
            print(time.monotonic(), (counter - before) * contributors, flush=True)
        before = counter


if __name__ == "__main__":
    main()
