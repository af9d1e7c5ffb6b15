"""A terminal that takes no output, and a low limit of open files."""

import os
import pathlib
import pty
import subprocess
import sys
import termios

import pccl
from world import Master

MASTER = pathlib.Path(pccl.__file__).parents[2] / "bin/pccl-master"


def test_master_serves_while_its_terminal_is_paused():
    screen, terminal = pty.openpty()
    with Master(MASTER, stderr=terminal) as master:
        try:
            termios.tcflow(terminal, termios.TCOOFF)
            for group in range(3):
                peer = pccl.Communicator(master.join, group)
                peer.connect(timeout=30)
                peer.close()
            termios.tcflow(terminal, termios.TCOON)
            with open(screen) as lines:
                assert any("peer 3" in line for line in lines)
        finally:
            master.kill()
            os.close(terminal)


def test_peer_raises_its_limit_of_open_files(master):
    source = f"""import resource as r, pccl
r.setrlimit(r.RLIMIT_NOFILE, (256, 1024))
pccl.Communicator({master!r}).connect()
print(r.getrlimit(r.RLIMIT_NOFILE)[0])"""
    assert int(subprocess.check_output([sys.executable, "-c", source], timeout=60)) > 256
