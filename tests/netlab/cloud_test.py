"""On a short path that limits each connection, large calls find more lanes, and small ones open none: cloud_test.py BUILD"""

import functools
import json
import pathlib
import subprocess
import sys
import tempfile

import cloud
import lab
from cases import expect, need_lab
from switched import SwitchedLab

HOSTS = 3
CARD_MBIT = 320
CONNECTION_MBIT = 40


def lanes_and_connections(build, *options):
    """Returns the lanes of the first peer's last call, and the connections that the hosts have accepted."""
    with SwitchedLab(HOSTS + 1, ["10.79.0.{}/24"]) as network, tempfile.TemporaryDirectory() as folder:
        hosts = range(1, HOSTS + 1)
        for host in hosts:
            cloud.limit(functools.partial(network.start, host), "lan0", CARD_MBIT, CONNECTION_MBIT)
        network.master(build)
        out = pathlib.Path(folder, "result.json")
        command = [build / "bin/pccl-perf", "--master", f"{network.addresses[0]}:{lab.MASTER_PORT}", "--peers", str(HOSTS)]
        peers = [network.start(host, [*command, *options, "--json", out], stdout=subprocess.DEVNULL) for host in hosts]
        expect(all(peer.wait(100) == 0 for peer in peers), "a peer has failed, or has a wrong result")
        accepted = sum(int(network.run(host, ["nstat", "-asz", "TcpPassiveOpens"]).split()[-2]) for host in hosts)
        return json.loads(out.read_text())["rows"][0]["lanes"], accepted


if __name__ == "__main__":
    need_lab()
    measure = functools.partial(lanes_and_connections, pathlib.Path(sys.argv[1]))
    lanes, first_connections = measure("-b", "128K", "-e", "128K", "-w", "0", "-n", "40")
    expect(lanes == 1, f"small calls use {lanes} lanes")
    # In a ring of three, at least one member sends over a link that the other end has dialled.
    for name, options in {"the ring": [], "two hops with 8 bits": ["-q", "blockscale:i8"]}.items():
        lanes, connections = measure("-b", "16M", "-e", "16M", "-w", "3", "-n", "1", *options)
        print(f"{name}: {lanes} lanes, and {connections} connections instead of {first_connections}")
        expect(lanes > 1, f"{name} uses one lane")
        expect(connections >= first_connections + 3 * HOSTS, f"not every link of {name} has tried four lanes")
