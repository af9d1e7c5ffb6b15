"""A timeout or Ctrl-C never lets a peer repeat a call that has succeeded at the others."""

import signal
import threading
import time

import numpy as np
import pccl
import pytest
from pccl import Result
from world import Master, all_at_once, program, world


def total(member, value, **options):
    values = np.full(4, value, np.float32)
    member.all_reduce(values, values, op="SUM", **options)
    return values[0]


def repeated(call):
    while True:
        try:
            return call()
        except pccl.PCCLError as error:
            if error.result is not Result.RANK_CONNECTION_LOST:
                raise


@pytest.fixture
def separate_master(tmp_path):
    with Master(program("pccl-master"), "--no-http", log=tmp_path / "log") as master:
        yield master


def test_calls_that_time_out_without_a_master_fail_at_the_others_too(separate_master):
    with world(separate_master.join, 2) as (a, b):
        separate_master.signal(signal.SIGSTOP)
        try:
            for step in range(3):
                with pytest.raises(pccl.PCCLTimeoutError):
                    total(a, step, timeout=0.05)
        finally:
            separate_master.signal(signal.SIGCONT)
        for step in range(3):
            with pytest.raises(pccl.PCCLError, match="aborted its calls"):
                total(b, step)
        assert all_at_once(*[lambda one=one: repeated(lambda: total(one, 3)) for one in (a, b)]) == [6, 6]


@pytest.mark.timed  # No event shows that the first vote has arrived.
def test_peer_leaves_if_a_vote_succeeds_after_its_timeout(separate_master):
    with world(separate_master.join, 2) as (a, b):
        other = threading.Thread(target=b.update_topology)
        other.start()
        time.sleep(0.3)  # its vote must arrive first
        separate_master.signal(signal.SIGSTOP)
        try:
            with pytest.raises(pccl.PCCLTimeoutError):
                a.update_topology(timeout=0.1)
        finally:
            separate_master.signal(signal.SIGCONT)
        other.join()
        with pytest.raises(pccl.PCCLError, match="has succeeded at the other members") as caught:
            a.update_topology(timeout=20)
        assert caught.value.result is Result.MASTER_CONNECTION_FAILED


@pytest.fixture
def late_interrupt():
    """Calls a function in a signal handler during a blocked call, and then raises as Ctrl-C does."""

    def arrange(meanwhile):
        def handler(*_):
            meanwhile()
            raise KeyboardInterrupt

        signal.signal(signal.SIGALRM, handler)
        signal.setitimer(signal.ITIMER_REAL, 0.2)

    before = signal.getsignal(signal.SIGALRM)
    yield arrange
    signal.signal(signal.SIGALRM, before)


def test_call_after_an_interrupted_success_leaves_the_run(master, late_interrupt):
    with world(master, 2) as (a, b):
        late_interrupt(lambda: total(b, 1))
        with pytest.raises(KeyboardInterrupt):
            total(a, 1)
        assert len(a.members()) == 2
        with pytest.raises(pccl.PCCLError, match="has succeeded at all members") as caught:
            total(a, 1)
        assert caught.value.result is Result.MASTER_CONNECTION_FAILED


def test_interrupted_recv_keeps_its_message(master, late_interrupt):
    with world(master, 2) as (a, b):
        late_interrupt(lambda: b.send(a.peer_id(), b""))
        with pytest.raises(KeyboardInterrupt):
            a.recv(b.peer_id())
        assert a.recv(timeout=5).data == b""


def test_kept_message_ends_with_the_membership(master, late_interrupt):
    with world(master, 2) as (a, b):
        late_interrupt(lambda: b.send(a.peer_id(), b""))
        with pytest.raises(KeyboardInterrupt):
            a.recv(b.peer_id())
        a.disconnect()
        with pytest.raises(pccl.PCCLError):
            a.recv(timeout=5)


def test_handle_reveals_an_interrupted_success(master, late_interrupt):
    with world(master, 2) as (a, b):
        values = np.ones(4, np.float32)
        handle = a.all_reduce_async(values, values, op="SUM")
        late_interrupt(lambda: total(b, 1))
        with pytest.raises(KeyboardInterrupt):
            handle.wait()
        assert handle.wait()[0] and values[0] == 2
        assert all_at_once(*[lambda one=one: repeated(lambda: total(one, 2)) for one in (a, b)]) == [4, 4]
