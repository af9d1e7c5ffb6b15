"""A peer with many links dials further lanes only for links that carry much: lanes_test.py BUILD"""

import pathlib
import subprocess
import sys

import lab
from cases import expect, need_lab

PEERS = 32
LONG_LINKS, LANES = (PEERS // 2) ** 2, 8


def connections(build, size):
    """Those that the peers of two hosts accept, in a few calls of all-to-all."""
    with lab.Lab(3, delay="6ms", mtu=9000) as network:
        network.master(build)
        command = [build / "bin/pccl-perf", "--master", f"{network.addresses[0]}:{lab.MASTER_PORT}", "--peers", str(PEERS)]
        command += ["--collective", "all-to-all", "-b", size, "-e", size, "-w", "0", "-n", "3"]
        peers = [network.start(1 + rank % 2, command, stdout=subprocess.DEVNULL) for rank in range(PEERS)]
        expect(all(peer.wait(100) == 0 for peer in peers), "a peer has failed")
        return sum(int(network.run(host, ["nstat", "-asz", "TcpPassiveOpens"]).split()[-2]) for host in (1, 2))


if __name__ == "__main__":
    need_lab()
    small, large = (connections(pathlib.Path(sys.argv[1]), size) for size in ("32K", "12M"))
    print(f"{small} connections for small calls, and {large} for large ones")
    expect(small < 0.7 * LANES * LONG_LINKS, "small calls have dialled further lanes")
    expect(large >= LANES * LONG_LINKS, "large calls lack lanes")
