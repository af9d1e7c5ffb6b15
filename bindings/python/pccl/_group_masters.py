"""The process that serves the masters of process groups for the Python backend of torch.distributed.

It is separate, so that a group outlives the rank that formed it. It behaves as torch/_backend/master_host_main.cc and does not import PyTorch.
"""

from __future__ import annotations

import contextlib
import os
import pathlib
import socket
import subprocess
import sys
import threading
import time

from . import _pccl

_lock = threading.Lock()
_processes: dict[int, subprocess.Popen[bytes]] = {}
"""By the id of the process that started it: a fork starts its own."""


def host_master(store_host: str) -> str:
    """Starts a master, which ends when its last peer has left, and returns its join string. All ranks reach `store_host`; "": it is unknown."""
    with _lock:
        process = _processes.get(os.getpid())
        if process is None or process.poll() is not None:
            program = f"import sys; sys.path[0] = {str(pathlib.Path(__file__).parents[1])!r}; from {__name__} import serve; serve()"
            # The process has its own session, because Ctrl-C is for the ranks alone.
            process = subprocess.Popen([sys.executable, "-c", program], bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
            _processes[os.getpid()] = process
        assert process.stdin and process.stdout
        process.stdin.write(f"{_address_towards(store_host)}\n".encode())
        answer = next((line.rpartition(b"\0")[2] for line in process.stdout if b"\0" in line), b"").decode().strip()
    if not answer:
        raise RuntimeError("cannot start the process that serves the group's master: its errors are on standard error")
    return answer


def _address_towards(host: str) -> str:
    """This machine's address on the way to a host; "" if there is none, or if it is the loopback address."""
    with contextlib.suppress(socket.gaierror):
        for family, kind, _, _, target in socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM) if host else []:
            with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
                probe.connect(target)  # sends nothing: the system only chooses the interface
                address: str = probe.getsockname()[0]
                return "" if address.startswith("127.") or address == "::1" else address
    return ""


def serve() -> None:
    """Starts a master for each line of the input, which has the address to advertise, and prints its join string."""
    for line in sys.stdin:
        try:
            answer = _start(line.strip())
        except Exception as error:
            print(f"pccl: cannot start a master: {error}", file=sys.stderr)
            answer = ""
        with contextlib.suppress(BrokenPipeError):
            os.write(1, f"\0{answer}\n".encode())  # the zero sets it apart from output of Python's start


def _start(address: str) -> str:
    master = _pccl.Master("0.0.0.0:0", None, None, None, None, None, None, None, address or None, False, None, None, None, None, end_when_empty=True)
    master.run()

    def keep() -> None:
        while not master.ended:
            time.sleep(0.2)
        master.close()

    threading.Thread(target=keep).start()
    return master.join_string or f"{address or '127.0.0.1'}:{master.port}"  # with PCCL_INSECURE=1 there is no join string
