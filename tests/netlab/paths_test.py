"""Paths that fail after they were made, choices among several paths, and proxies.

paths_test.py [CASE ...]     exit status 77: a lab is not permitted on this machine
"""

import pathlib
import signal
import subprocess
import sys
import tempfile
import time

from cases import expect, run_cases
from routers_test import expect_average, expect_ways, network, relay_on
from switched import SwitchedLab
from trainers import Peer, Run, join_all, program, reduce_all

HEARTBEAT = ("--heartbeat-timeout", "3s")
PASSWORD = "s3cret"
ACCEPTS_AND_CLOSES = "import socket\ns = socket.create_server(('', 999))\nprint(flush=True)\nwhile True: s.accept()[0].close()"


def drop(lab, host, hook, *matches):
    rules = "".join(f"add rule inet test {hook} {match} counter drop;" for match in matches)
    chain = f"add table inet test; add chain inet test {hook} {{ type filter hook {hook} priority -10; }}"
    lab.run(host, ["nft", f"{chain}; {rules}"])


def with_variables(lab, **variables):
    common = type(lab).environment
    lab.environment = lambda host: {**common(lab, host), **variables}


def join(run, hosts, **settings):
    run.peers = [run.spawn(host, **settings) for host in hosts]
    join_all(run.peers, len(hosts))


def expect_recovery(run):
    """At most one call fails."""
    reduce_all(run.peers)
    expect_average(run)
    expect(not run.log.find("was removed"), run.log.text())


def frozen_relay():
    with network(5) as lab:
        run = Run(lab, *HEARTBEAT, count=0)
        first = relay_on(lab, 3)
        join(run, [lab.behind(router, random_ports=True) for router in (1, 2)])
        time.sleep(5)
        expect(not run.log.find("broke"), f"an idle link broke:\n{run.log.text()}")
        relay_on(lab, 4)
        first.send_signal(signal.SIGSTOP)
        expect_recovery(run)
        expect(run.log.find("nothing has come from the other peer"), run.log.text())


def blocked_relays():
    """The firewall lets only the master's port out."""
    with network(5) as lab:
        run = Run(lab, "--relay", count=0)
        for host in (3, 4):
            relay_on(lab, host)
        hosts = [lab.behind(router, random_ports=True) for router in (1, 2)]
        drop(lab, 1, "forward", "iifname inside tcp dport != 48148")
        join(run, hosts)
        expect_average(run)
        expect_ways(run, "relayed")


def large_packets():
    """A router drops them in one direction. Small segments pass the first limit, and only the relay passes the second."""
    for limit, match, way in ((1300, "saddr", "direct"), (1300, "daddr", "direct"), (900, "daddr", "relayed")):
        with network(3) as lab:
            run = Run(lab, *HEARTBEAT, "--relay", count=0)
            hidden = lab.behind(1)
            lab.shell(hidden, "ip link set dev lan0 gso_max_size 1500 gso_max_segs 1")
            join(run, [2, hidden])
            drop(lab, 1, "forward", f"ip {match} {lab.addresses[2]} meta length > {limit}")
            expect_recovery(run)
            expect_ways(run, way)
            expect(run.log.find("drops large packets", "MTU"), run.log.text())


def tunnel_of_one_among_many():
    """One broken link shows the fault, and the other links of that peer do not break one by one."""
    with SwitchedLab(6, ["198.51.100.{}/24"]) as lab:
        run = Run(lab, *HEARTBEAT, compression=1)
        for host in range(1, 6):
            lab.run(host, "ip link set dev lan0 gso_max_size 1500 gso_max_segs 1".split())
            drop(lab, host, "input", f"ip saddr {'!= 198.51.100.1' if host == 5 else '198.51.100.6'} meta length > 1300")
        expect_recovery(run)


def public_host_at_a_private_site():
    """Its firewall lets no connection in, and the others have private addresses without NAT."""
    with SwitchedLab(3, ["10.5.0.{}/24"]) as lab:
        for command in ("address flush", "address add 203.0.113.9/32", "route add 10.5.0.0/24"):
            lab.run(2, f"ip {command} dev lan0".split())
        for host in (0, 1):
            lab.run(host, "ip route add 203.0.113.9 dev lan0".split())
        drop(lab, 2, "input", "iifname lan0 tcp flags == syn")
        expect_average(Run(lab))


def sent_bytes(lab, host, device):
    line = next(line for line in lab.run(host, ["cat", "/proc/net/dev"]).splitlines() if line.strip().startswith(f"{device}:"))
    return int(line.split(":")[1].split()[8])


def expect_lan(lab, run, calls):
    for _ in range(calls):
        before = sent_bytes(lab, 1, "lan1")
        started = [peer.start("reduce", count=1 << 19, rank=i, ranks=2) for i, peer in enumerate(run.peers)]
        expect(all(peer.finish(call)["code"] == 0 for peer, call in zip(run.peers, started, strict=True)), run.log.text())
        if sent_bytes(lab, 1, "lan1") - before > 1 << 20:
            return
    expect(False, f"the second network is not used:\n{run.log.text()}")


def lan_beside_vpn():
    with SwitchedLab(3, ["100.64.0.{}/24", "192.168.1.{}/24"]) as lab:
        expect_lan(lab, Run(lab, compression=1), 1)


def lan_beside_slow_network():
    with SwitchedLab(3, ["10.8.0.{}/24", "192.168.1.{}/24"]) as lab:
        for host in (1, 2):
            lab.run(host, "tc qdisc add dev lan0 root tbf rate 20mbit burst 80k latency 50ms".split())
        expect_lan(lab, Run(lab, compression=1), 8)


def other_address():
    """The network of the master drops large packets, and the other one is sound."""
    with SwitchedLab(3, ["10.8.0.{}/24", "192.168.1.{}/24"]) as lab:
        run = Run(lab, *HEARTBEAT, compression=1)
        drop(lab, 1, "input", "ip saddr 10.8.0.3 meta length > 1300")
        drop(lab, 2, "input", "ip saddr 10.8.0.2 meta length > 1300")
        expect_recovery(run)
        expect_lan(lab, run, 1)


def both_families():
    """One peer has only IPv4, and one only IPv6. Neither the master nor the relay has an option."""
    with SwitchedLab(4, ["198.51.100.{}/24", "2001:db8::{}/64"]) as lab:
        lab.run(1, "ip link delete lan1".split())
        lab.run(2, "ip link delete lan0".split())
        for host, options in ((0, ["--no-journal", "--insecure"]), (3, ["--master", "198.51.100.1"])):
            name = "pccl-relay" if host else "pccl-master"
            with_variables(lab, PCCL_INSECURE="1", PCCL_MASTER_FILE="")
            lab.start(host, [program(name), *options], stdout=subprocess.PIPE).stdout.readline()
        peers = [Peer(lab, 1, "198.51.100.1"), Peer(lab, 2, "[2001:db8::1]:48148")]
        join_all(peers, 2)
        expect(all(answer["code"] == 0 for answer in reduce_all(peers)), "the average has failed")


def no_private_dials():
    with SwitchedLab(3, ["198.51.100.{}/24"]) as lab:
        lab.run(1, "ip route add default via 198.51.100.1".split())
        lab.run(2, "ip address add 192.168.7.2/24 dev lan0".split())
        drop(lab, 1, "output", "ip daddr 192.168.0.0/16")
        drop(lab, 2, "input", "ip saddr 198.51.100.2 tcp flags == syn")  # so the search comes to every address
        expect_average(Run(lab))
        expect("packets 0 " in (rules := lab.run(1, ["nft", "list ruleset"])), rules)


def proxied(command, url, forward, accepts=False):
    """Two peers have no way out but the proxy on their router. A third one is behind another router."""
    with network(3) as lab:
        run = Run(lab, "--relay", count=0)
        campus = lab.network(1)
        hosts = [lab.host(campus), lab.host(campus), lab.behind(2)]
        lab.run(1, ["nft", f"insert rule ip router through oifname != inside {forward}"])
        lab.run(1, ["nft", "insert rule ip router own ct state established,related accept"])  # answers to the proxy
        if accepts:
            chain = "add table ip test; add chain ip test in { type nat hook prerouting priority -110; }"
            lab.run(1, ["nft", f"{chain}; add rule ip test in iifname inside tcp dport 48148 redirect to :999"])
            lab.start(1, [sys.executable, "-c", ACCEPTS_AND_CLOSES], stdout=subprocess.PIPE).stdout.readline()
        lab.start(1, command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        while "3128" not in lab.shell(1, "ss -Hltn"):
            time.sleep(0.05)
        for password, no_proxy, words in (("wrong" + PASSWORD, "", "not accepted the user"), (PASSWORD, "10.0.0.0/8", "master")):
            with_variables(lab, https_proxy=url.format(password), no_proxy=no_proxy)
            peer = run.spawn(hosts[0], connect_timeout_ms=1500)
            answer = str(peer.call("connect"))
            expect(words in answer and ("proxy" in answer) != bool(no_proxy), answer)
            expect(PASSWORD not in answer + peer.log.text(), answer)
        with_variables(lab, all_proxy=url.format(PASSWORD), https_proxy="", no_proxy="")  # the third peer cannot reach it
        join(run, hosts)
        expect_average(run)
        expect_ways(run, "direct", "relayed", "relayed")


def http_proxy(accepts=False):
    with tempfile.TemporaryDirectory() as folder:
        settings = pathlib.Path(folder, "tinyproxy.conf")
        settings.write_text(f"Port 3128\nListen 192.168.1.1\nTimeout 600\nBasicAuth me {PASSWORD}\nConnectPort 48148\n")
        proxied(["tinyproxy", "-d", "-c", str(settings)], "http://me:{}@192.168.1.1:3128", "drop", accepts)


def proxy_behind_accepting_firewall():
    http_proxy(accepts=True)


def socks_proxy():
    command = ["microsocks", "-i", "192.168.1.1", "-p", "3128", "-u", "me", "-P", PASSWORD]
    proxied(command, "socks5h://me:{}@192.168.1.1:3128", "reject")


def ssh_tunnel():
    """The recipe of docs/start/share.md. The hosts accept nothing but SSH."""
    guide = (pathlib.Path(__file__).parents[2] / "docs/start/share.md").read_text()
    recipe = next(line for line in guide.splitlines() if line.startswith("    ssh ")).replace("-fN", "-N").split()[:-1]
    with SwitchedLab(3, ["198.51.100.{}/24"]) as lab, tempfile.TemporaryDirectory() as folder:
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key := f"{folder}/key"], check=True)
        subprocess.run(["dropbearkey", "-t", "ed25519", "-f", f"{key}.host"], check=True, capture_output=True)
        home = f"cd {folder} && mount -t tmpfs -o mode=700 none ~root && install -Dm600 key.pub ~root/.ssh/authorized_keys"
        private = f"{home} && exec /usr/sbin/dropbear -FEs -r key.host -P pid"
        piped = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        expect("backgrounding" in lab.start(0, ["unshare", "-m", "sh", "-c", private], **piped).stdout.readline(), "no sshd")
        for host in range(3):
            drop(lab, host, "input", "iifname lan0 tcp flags == syn tcp dport != 22")
        with_variables(lab, XDG_STATE_HOME=folder)
        first = lab.start(0, [program("pccl-run"), "--host=127.0.0.1", "sleep", "100"], **piped)
        join_string = next(line for line in first.stdout if "--master" in line).split("'")[1]
        options = "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "PermitLocalCommand=yes", "LocalCommand=echo open"
        for host in (1, 2):
            client = [*recipe, "-qF/dev/null", "-i", key, *(f"-o{one}" for one in options), "198.51.100.1"]
            expect(lab.start(host, client, **piped).stdout.readline() == "open\n", "no tunnel")
        join_all(peers := [Peer(lab, host, join_string) for host in range(3)], 3)
        expect(all((one["code"], one["peers"], one["wrong"]) == (0, 3, 0) for one in reduce_all(peers)), "the average has failed")


CASES = {
    case.__name__: case
    for case in (
        *(frozen_relay, blocked_relays, large_packets, lan_beside_vpn, lan_beside_slow_network, other_address),
        *(both_families, no_private_dials, http_proxy, socks_proxy, ssh_tunnel),
        *(tunnel_of_one_among_many, public_host_at_a_private_site, proxy_behind_accepting_firewall),
    )
}

if __name__ == "__main__":
    run_cases(CASES, sys.argv[1:], lambda _, case: case())
