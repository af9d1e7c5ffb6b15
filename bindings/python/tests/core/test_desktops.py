"""A terminal that takes no output, and a low limit of open files."""

import os
import pathlib
import pty
import subprocess
import sys
import termios

import pccl

MASTER = pathlib.Path(pccl.__file__).parents[2] / "bin/pccl-master"


def test_master_serves_while_its_terminal_is_paused():
    screen, terminal = pty.openpty()
    command = [MASTER, "--listen", "127.0.0.1:0", "--no-journal"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=terminal, text=True) as master:
        try:
            join = next(line for line in master.stdout if "PCCL_MASTER=" in line).split("=", 1)[1].strip()
            termios.tcflow(terminal, termios.TCOOFF)
            for group in range(3):
                peer = pccl.Communicator(join, group)
                peer.connect(timeout=30)
                peer.close()
            termios.tcflow(terminal, termios.TCOON)
            with open(screen) as lines:
                assert any("peer 3" in line for line in lines)
        finally:
            master.kill()
            os.close(terminal)


def test_peer_raises_its_limit_of_open_files(master):
    program = f"""import resource as r, pccl
r.setrlimit(r.RLIMIT_NOFILE, (256, 1024))
pccl.Communicator({master!r}).connect()
print(r.getrlimit(r.RLIMIT_NOFILE)[0])"""
    assert int(subprocess.check_output([sys.executable, "-c", program], timeout=60)) > 256
