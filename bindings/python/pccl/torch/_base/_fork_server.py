"""Keeps the fork server of `multiprocessing` alive when all processes of a job get SIGTERM. Only that server imports this module.

Since Python 3.14, the server starts the workers of a DataLoader by default. They end when it does, and the trainer would then
fail before its last save. The server still ends by itself after its last client.
"""

from __future__ import annotations

import os
import signal

from ._termination import is_under_runner, shield_forked_workers


def _shield_server() -> None:
    is_server = True
    handler = signal.signal(signal.SIGTERM, signal.SIG_IGN)
    # A new child inherits the mask, so a SIGTERM that it gets at once stays pending until it has restored the handler.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

    def restore_in_child() -> None:
        nonlocal is_server
        # The forks of a child run this function too, and must keep that child's handler.
        if is_server:
            is_server = False
            signal.signal(signal.SIGTERM, signal.SIG_DFL if handler is None else handler)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    os.register_at_fork(after_in_child=restore_in_child)


if is_under_runner():
    _shield_server()
    shield_forked_workers()
