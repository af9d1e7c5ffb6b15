"""pccl-doctor on three machines with faults between them. It must name each fault, and its remedy must help.

    doctor_test.py [CASE ...]     exit status 77: a lab is not permitted on this machine
"""

import pathlib
import subprocess
import sys
import time

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
import lab as netlab  # noqa: E402
from cases import expect, run_cases  # noqa: E402
from trainers import program  # noqa: E402


def doctors(lab, limit_s=8, apart_s=0):
    """[(exit status, output)] of pccl-doctor on hosts 1, 2 and 3. Host 0 has the master."""
    master = lab.master(program("pccl-master"), "--advertise", lab.addresses[0])
    running = []
    for host in (1, 2, 3):
        running.append(lab.start(host, [program("pccl-doctor"), "--machines", "3", "--limit", str(limit_s)], stdout=subprocess.PIPE, text=True))
        time.sleep(apart_s)
    results = [(process.communicate()[0], process.returncode) for process in running]
    master.kill()
    return [(status, out) for out, status in results]


def network():
    return netlab.Lab(4, delay="10ms", rate="200mbit")


def paths():
    with network() as lab:
        for status, out in doctors(lab):
            measured = [line for line in out.splitlines() if line.startswith("good     path")]
            expect(status == 0 and len(measured) == 2 and all("round trip 2" in line for line in measured), out)
            expect("limited by the path" in out, out)


def packet_size():
    with network() as lab:
        lab.command("set 1 2 mtu 1000")
        for status, out in doctors(lab):
            expect(status == 1 and "PROBLEM  packet size small messages arrive, and large ones do not" in out, out)
        for host in (1, 2, 3):
            lab.sysctl(host, "net.ipv4.tcp_mtu_probing", "1")  # the remedy that it names
        for status, out in doctors(lab, 30):
            expect(status == 0, out)


def closed_path():
    with network() as lab:
        lab.command("block 1 2")
        for status, out in doctors(lab, apart_s=1):  # the first has left when the limit of the others ends
            expect(status == 1 and "cannot join: it connects to peer" in out and "open TCP port 48149" in out, out)


def missing_machine():
    with network() as lab:
        lab.command("block 1 0")
        (status, out), *others = doctors(lab)
        expect(status == 1 and f"no answer from the master at {lab.addresses[0]}" in out, out)
        for status, out in others:
            expect(status == 1 and "PROBLEM  machines    2 of 3 came within 8 s" in out, out)


CASES = {case.__name__: case for case in (paths, packet_size, closed_path, missing_machine)}

if __name__ == "__main__":
    run_cases(CASES, sys.argv[1:], lambda _, case: case())
