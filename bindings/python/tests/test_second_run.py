"""One communicator joins the runs of two masters in turn. Both number their peers and views from 1."""

import contextlib
import socket
import threading
import time

import numpy as np
import pccl
import pytest
from world import all_at_once


def pump(source, sink, delay_s):
    with contextlib.suppress(OSError), source:
        while data := source.recv(65536):
            time.sleep(delay_s)
            sink.sendall(data)
        sink.shutdown(socket.SHUT_RDWR)


def forward_late(listener, port):
    near, far = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
    threading.Thread(target=pump, args=(near, far, 0), daemon=True).start()
    pump(far, near, 0.2)


def sums(member, newcomer):
    def total(peer):
        if peer is newcomer:
            peer.connect(timeout=30)
        while peer.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < 2:
            peer.update_topology()
        values = np.ones(1, np.float32)
        peer.all_reduce(values, values, op=pccl.ReduceOp.SUM, timeout=15)
        return values[0]

    return all_at_once(lambda: total(member), lambda: total(newcomer))


@pytest.mark.parametrize("leaves", [True, False])
def test_frames_can_overtake_the_first_view(monkeypatch, leaves):
    monkeypatch.setenv("PCCL_INSECURE", "1")
    with socket.create_server(("127.0.0.1", 0)) as door, pccl.Communicator(f"127.0.0.1:{door.getsockname()[1]}") as newcomer:
        for _ in range(2):
            with pccl.MasterNode("127.0.0.1:0") as master, pccl.Communicator(f"127.0.0.1:{master.port}") as member:
                master.run()
                member.connect()
                threading.Thread(target=forward_late, args=(door, master.port), daemon=True).start()
                assert sums(member, newcomer) == [2, 2]
                if leaves:
                    newcomer.disconnect()
            with pytest.raises(pccl.PCCLError):
                while True:
                    newcomer.update_topology()
