"""Peers behind routers: direct paths, relays, routers that forget, and uneven links.

routers_test.py [CASE ...]     exit status 77: a lab is not permitted on this machine
"""

import json
import subprocess
import sys
import time

from cases import expect, run_cases
from routers import RoutedLab
from trainers import Log, Peer, Run, join_all, program, reduce_all

REFUSED = 7  # pcclRankConnectionFailed


def start(lab, hosts, *options):
    """Host 0 has the master. No peer has a setting."""
    run = Run(lab, *options, count=0)
    run.peers = [run.spawn(host) for host in hosts]
    join_all(run.peers, len(hosts))
    expect_average(run)
    return run


def expect_average(run):
    for answer in reduce_all(run.peers):
        expect(answer["code"] == 0 and answer["peers"] == len(run.peers) and answer["wrong"] == 0, f"{answer}\n{run.log.text()}")


def status(run, *options):
    process = run.lab.start(0, [program("pccl-status"), *options], stdout=subprocess.PIPE, text=True)
    return process.communicate()[0]


def ways(run):
    return sorted(link["way"] for link in json.loads(status(run, "--json"))["links"])


def expect_ways(run, *wanted):
    expect(ways(run) == sorted(wanted), f"{ways(run)}\n{run.log.text()}")


def relay_on(lab, host, *options):
    relay = lab.start(
        host, [program("pccl-relay"), "--master", f"{lab.addresses[0]}:48148", *options], stdout=subprocess.PIPE, text=True
    )
    expect("accepted" in relay.stdout.readline(), "the relay has not started")
    return relay


def network(hosts):
    return RoutedLab(hosts, delay="5ms")


def one_office():
    with network(2) as lab:
        office = lab.network(1)
        expect_ways(start(lab, [lab.host(office) for _ in range(3)], "--relay"), "direct", "direct", "direct")


def routers_keep_ports():
    """All networks have the same addresses, and the wrong neighbour answers at the other peer's address."""
    with network(3) as lab:
        first, second = (lab.network(router, "192.168.1") for router in (1, 2))
        hosts = [lab.host(first), lab.host(first), lab.host(second)]
        run = start(lab, hosts)
        expect_ways(run, "direct", "punched", "punched")
        expect(run.lab.shell(hosts[2], "ss -Htn state established dst 10.77.0.2").count("\n") >= 8, "a link has one lane")


def routers_in_a_row():
    with network(3) as lab:
        expect_ways(start(lab, [lab.behind(lab.behind(1)), lab.behind(2, resets=True)]), "punched")


def random_ports():
    with network(4) as lab:
        run = start(lab, [lab.behind(router, random_ports=True) for router in (1, 2, 3)], "--relay")
        expect_ways(run, "relayed", "relayed", "relayed")
        expect("relayed: 1-2, 1-3, 2-3" in status(run), status(run))


def mixed():
    """One peer is beside the master. The ring avoids the one pair that needs the relay."""
    with network(4) as lab:
        hosts = [lab.behind(1, random_ports=True), lab.behind(2), 3]
        run = Run(lab, "--relay", count=0)
        for host in hosts:
            run.peers.append(run.spawn(host))
            join_all(run.peers, len(run.peers))
        run.peers.append(Peer(lab, 0, "127.0.0.1:48148"))
        join_all(run.peers, 4)
        expect_average(run)
        expect_ways(run, "relayed", *["direct"] * 5)
        ring = json.loads(status(run, "--json"))["groups"][0]["ring"]
        expect(abs(ring.index(1) - ring.index(2)) == 2, f"{ring}")


def no_relay():
    with network(3) as lab:
        run = Run(lab, "--misuse-grace", "1s", count=0)
        first, second = (run.spawn(lab.behind(router, random_ports=True)) for router in (1, 2))
        join_all([first], 1)
        answer = second.call("connect")
        expect(answer["code"] == REFUSED and "behind NAT" in str(answer) and "--relay" in str(answer), f"{answer}")


def relay_comes_back():
    with network(4) as lab:
        run = Run(lab, count=0)
        relay = relay_on(lab, 3)
        run.peers = [run.spawn(lab.behind(router, random_ports=True)) for router in (1, 2)]
        join_all(run.peers, 2)
        relay.kill()
        run.log.wait_for("broke")
        time.sleep(3)
        relay = relay_on(lab, 3)
        expect_average(run)
        expect_ways(run, "relayed")
        relay.terminate()
        expect(relay.wait() == 0, "the relay's exit status")


def direct_path_appears():
    """The link moves between two operations of a run that never rests."""
    with network(3) as lab:
        run = start(lab, [lab.behind(1, random_ports=True), lab.behind(2)], "--relay")
        expect_ways(run, "relayed")
        lab.set_kind(1)
        end = time.monotonic() + 60
        while not run.log.find("links are made again on new paths") and time.monotonic() < end:
            expect_average(run)
        expect_average(run)
        expect_ways(run, "punched")


def router_restarts():
    for resets in (False, True):
        with network(4) as lab:
            run = start(lab, [lab.behind(1, resets=resets), lab.behind(2), 3])
            lab.restart(1)
            run.log.wait_for("has a new connection through its router")
            run.log.wait_for("view 4")
            expect_average(run)
            expect(not run.log.find("was lost") and not run.log.find("removed"), run.log.text())


def idle_connections():
    with network(3) as lab:
        host = lab.behind(1)
        lab.sysctl(1, "net.netfilter.nf_conntrack_tcp_timeout_established", "13")
        run = start(lab, [host, 2])
        time.sleep(17)
        expect_average(run)
        expect(not run.log.find("broke"), run.log.text())


def advertised_by_variable():
    """The router forwards another port, and no other way can work."""
    with network(3) as lab:
        run = Run(lab, count=0)
        first, second = (lab.behind(router, random_ports=True) for router in (1, 2))
        rule = f"tcp dport 50000 dnat to {lab.addresses[first]}:48149"
        lab.run(1, ["nft", f"add chain ip router in {{ type nat hook prerouting priority -100; }}; add rule ip router in {rule}"])
        lab.run(1, ["nft", "add rule ip router through ct status dnat accept"])
        common = lab.environment
        lab.environment = lambda host: {**common(host), "PCCL_ADVERTISE_ADDRESS": ":50000" if host == first else ""}
        run.peers = [run.spawn(first), run.spawn(second)]
        join_all(run.peers, 2)
        expect_ways(run, "direct")


def doctor():
    with network(4) as lab:
        run = Run(lab, "--relay", count=0)
        hosts = [lab.behind(1), lab.behind(2), lab.behind(3, random_ports=True)]
        command = [program("pccl-doctor"), "--master", f"{lab.addresses[0]}:48148", "--machines", "3"]
        for router in (1, 2, 3):
            lab.command(f"set {router} * rate 200mbit")
        doctors = [lab.start(host, command, stdout=subprocess.PIPE, text=True) for host in hosts]
        out = Log(doctors[0].stdout, "the doctor")
        for words in ("behind a router", "through routers", "relayed"):
            out.wait_for(words)
        run.stop()


def slow_host_sends(fixed):
    """The buffers that a host with a twentieth of the others' rate sends in the fourth all-reduce."""
    count = 1 << 19
    with RoutedLab(6) as lab:
        common = lab.environment
        lab.environment = lambda host: {**common(host), "PCCL_FIXED_ORDER": "1" if fixed and host == 2 else ""}
        for command in ("set * * rate 200mbit", "set 5 * rate 10mbit", "set * 5 rate 10mbit"):
            lab.command(command)
        run = Run(lab, compression=1)
        for _ in range(4):
            calls = [peer.start("reduce", count=count, rank=i, ranks=5) for i, peer in enumerate(run.peers)]
            answers = [peer.finish(call) for peer, call in zip(run.peers, calls, strict=True)]
            expect(all(answer["code"] == 0 and answer["wrong"] == 0 for answer in answers), f"{answers}")
        return answers[-1]["tx"] / (4 * count)


def uneven_links():
    expect((sent := slow_host_sends(fixed=False)) < 1.05, f"{sent} buffers")
    expect((sent := slow_host_sends(fixed=True)) > 1.55, f"{sent} buffers with a fixed order")


CASES = {
    case.__name__: case
    for case in (
        *(one_office, routers_keep_ports, routers_in_a_row, random_ports, mixed, no_relay, relay_comes_back),
        *(direct_path_appears, router_restarts, idle_connections, advertised_by_variable, doctor, uneven_links),
    )
}

if __name__ == "__main__":
    run_cases(CASES, sys.argv[1:], lambda _, case: case())
