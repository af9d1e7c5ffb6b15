"""The ways in which the second peer of a program stops before the run's end. Each is called at the beginning of a step."""

import os
import signal
import sys
import threading

from release import LIMIT_S, until


class ProgramError(Exception):
    pass


ENDINGS = (ProgramError, KeyboardInterrupt, SystemExit)


def fail(_):
    raise ProgramError


def interrupt(_):
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores the signal
    signal.raise_signal(signal.SIGINT)


def kill(peer):
    peer.conductor.send(peer.result("killed"))
    os.kill(os.getpid(), signal.SIGKILL)


def preempt(_):
    """The framework answers the signal. Transformers does so after a timer."""
    signal.raise_signal(signal.SIGTERM)
    for thread in threading.enumerate():
        if isinstance(thread, threading.Timer):
            thread.join()


def await_request(peer):
    until(lambda: peer.trainer().communicator.leave_requested, LIMIT_S, "the peer is asked to leave")


def give_notice(peer):
    peer.leave_file.write_text("leave\n")
    await_request(peer)


def drain(peer):
    peer.conductor.send("drain")
    await_request(peer)


STOPS = {"early": lambda peer: peer.stop_early(), "exception": fail, "exit": lambda _: sys.exit(), "interrupt": interrupt,
         "kill": kill, "preempted": preempt, "notice": give_notice, "drain": drain}  # fmt: skip
