"""Masters with a real etcd that has users, certificates, a quota, and its default limits.

etcd_test.py [--build build] [--etcd PROGRAM] [CASE ...]      `make test-ha` installs etcd
"""

import argparse
import itertools
import json
import os
import pathlib
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/dev"))
from processes import Child, Master, free_port, until  # noqa: E402

KEY = "5a" * 32
# Synchronizes a state of TENSORS names with LENGTH characters once for each line of its input.
PEER = """
import base64, random, sys, numpy as np, pccl
tensors, length = map(int, sys.argv[1:])
names = [base64.b85encode(random.Random(i).randbytes(length)).decode()[:length] for i in range(tensors)]
values = np.zeros((tensors, 1), np.float32)
state = pccl.SharedState([pccl.TensorInfo.from_numpy(v, name=n, allow_content_inequality=False) for n, v in zip(names, values)])
with pccl.Communicator() as communicator:
    communicator.connect()
    for line in sys.stdin:
        for _ in range(int(line)):
            values += 1
            communicator.sync_shared_state(state)
            state.revision += 1
        print("synchronized", state.revision, flush=True)
"""


class Peer(Child):
    def synchronize(self, times, limit=60):
        done = self.text().count("synchronized")
        self.process.stdin.write(f"{times}\n")
        self.process.stdin.flush()
        until(lambda: self.text().count("synchronized") > done or self.process.poll() is not None, limit)
        assert self.process.poll() is None, "a call of the peer has failed"


class Place:
    def __init__(self, options, folder):
        self.build, self.program, self.folder, self.programs = options.build, options.etcd, folder, []
        self.port, self.ports = free_port(), [free_port(), free_port()]
        self.url = self.etcd = None

    def save(self, name, text):
        (self.folder / name).write_text(text)
        (self.folder / name).chmod(0o600)
        return name

    def start(self, kind, *arguments, **how):
        # Without restore_signals, a write beyond the limit of a file fails, as on a full disk.
        log = self.folder / f"log{len(self.programs)}"
        self.programs.append(kind(*arguments, log=log, cwd=self.folder, restore_signals=False, **how))
        return self.programs[-1]

    def start_etcd(self, *options, scheme="http"):
        self.url = f"{scheme}://127.0.0.1:{self.port}"
        others = f"http://127.0.0.1:{free_port()}"
        urls = ["--listen-client-urls", self.url, "--advertise-client-urls", self.url, "--listen-peer-urls", others]
        self.etcd = self.start(Child, [self.program, "--data-dir", "etcd", *urls, *options])
        self.etcd.find("ready to serve client")

    def ask(self, path, **body):
        with urllib.request.urlopen(self.url + path, json.dumps(body).encode()) as answer:
            return json.load(answer)

    def metric(self, name):
        with urllib.request.urlopen(self.url + "/metrics") as answer:
            return float(re.search(rf"(?m)^{name} (\S+)", answer.read().decode())[1])

    def used_bytes(self):
        time.sleep(0.3)  # etcd commits every 100 ms
        return self.metric("etcd_mvcc_db_total_size_in_use_in_bytes")

    def master(self, machine, *options, user="", key=KEY + "\n"):
        scheme = "etcds" if self.url.startswith("https") else "etcd"
        command = ["--listen", f"127.0.0.1:{self.ports[machine]}", "--journal", f"run{machine}"]
        command += [
            "--ha",
            f"{scheme}://{user}127.0.0.1:{self.port}/run",
            "--ha-key",
            self.save(f"key{machine}", key),
            "--no-http",
        ]
        if "--insecure" not in options:
            command += ["--advertise", ",".join(f"127.0.0.1:{port}" for port in self.ports)]
        return self.start(Master, self.build, *command, *options, wait=False)

    def peer(self, master, tensors, length=20):
        environment = {**os.environ, "PYTHONPATH": str(self.build / "python"), "PCCL_MASTER": master.find(r"pccl://\S+")[0]}
        return self.start(Peer, [sys.executable, "-c", PEER, tensors, length], env=environment, stdin=subprocess.PIPE)

    def token(self, machine, *words):
        command = self.start(Child, [self.build / "bin/pccl-master", "token", *words, "--journal", f"run{machine}"])
        return command.process.wait(30), command.text()


def largest_state(place):
    """65536 random names that fill a message."""
    place.start_etcd()
    first = place.master(0)
    peer = place.peer(first, 65536, 220)
    second = place.master(1, key=KEY)
    peer.synchronize(1)
    before = place.used_bytes()
    peer.synchronize(5)
    assert place.used_bytes() - before < 64 << 10
    second.find("It can take over")
    first.signal(signal.SIGKILL)
    peer.synchronize(1)
    return f"{before / 1e6:.1f} MB in etcd"


def growth(place):
    place.start_etcd("--quota-backend-bytes", 16 << 20)
    peer = place.peer(place.master(0), 600)
    peer.synchronize(10)
    before = place.used_bytes()
    peer.synchronize(2000, 300)
    each = (place.used_bytes() - before) / 2000
    assert each < 400
    return f"{each:.0f} bytes for each synchronization"


def history_is_dropped(place):
    """Each peer brings another state of 5 MB, which would take 150 MB without compaction."""
    place.start_etcd()
    master, sizes = place.master(0), []
    for length in random.Random(1).sample(range(180, 220), 30):
        peer = place.peer(master, 30000, length)
        peer.synchronize(1)
        peer.process.stdin.close()
        assert peer.process.wait(30) == 0
        sizes.append(place.used_bytes())
    drops = sum(after < before - 16e6 for before, after in itertools.pairwise(sizes))
    assert max(sizes) < min(100e6, (64 << 20) + 5 * sizes[0]) and drops >= 2, sizes
    return f"at most {max(sizes) / 1e6:.0f} MB"


def shared_etcd(place):
    """Another program's old value stays, and the master warns before the quota is reached."""
    place.start_etcd("--quota-backend-bytes", 128 << 20)
    for value in ("b2xk", "bmV3"):
        place.ask("/v3/kv/put", key="b3RoZXI=", value=value)
    master = place.master(0)
    for length in range(204, 220):
        peer = place.peer(master, 30000, length)
        peer.synchronize(1)
        peer.process.stdin.close()
        assert peer.process.wait(30) == 0
    master.find("keys of other programs")
    master.find("% of its quota")
    assert place.ask("/v3/kv/range", key="b3RoZXI=", revision=2)["kvs"][0]["value"] == "b2xk"


def full_etcd(place):
    """The master says why it stops, and ends on SIGTERM."""
    place.start_etcd("--quota-backend-bytes", 1 << 20)
    master = place.master(0)
    peer = place.peer(master, 30000, 200)
    peer.process.stdin.write("9\n")
    peer.process.stdin.flush()
    master.find("database space exceeded.*defrag")
    assert master.stop(10) == 0


def silent_etcd(place):
    place.start_etcd()
    master = place.master(0, "--insecure")
    master.find("listening on")
    place.etcd.signal(signal.SIGSTOP)
    master.find("no longer leads")
    assert master.stop(10) == 0


def short_pause(place):
    """The peer hangs up after 0.8 s of silence, while the leader's lease is still valid."""
    place.start_etcd()
    master = place.master(0, "--heartbeat-timeout", "1600ms")
    peer = place.peer(master, 2)
    peer.synchronize(1)
    master.signal(signal.SIGSTOP)
    peer.find("the master has been silent")
    master.signal(signal.SIGCONT)
    peer.synchronize(1)


def idle_leader(place):
    place.start_etcd()
    place.master(0).find("listening on")
    before, began = place.metric("etcd_debugging_lease_renewed_total"), time.monotonic()
    time.sleep(3)
    assert 1 <= place.metric("etcd_debugging_lease_renewed_total") - before <= 2 * (time.monotonic() - began)


def users(place):
    place.start_etcd("--auth-token-ttl", 1)
    place.ask("/v3/auth/role/add", name="root")
    for name in ("root", "guest"):
        place.ask("/v3/auth/user/add", name=name, password="p@ss: word")
    place.ask("/v3/auth/user/grant", user="root", role="root")
    place.ask("/v3/auth/enable")
    for user, words in (
        ("", "user name is empty"),
        ("root:false@", "invalid user ID or password"),
        ("guest:p@ss: word@", "denied"),
    ):
        refused = place.master(0, user=user)
        assert refused.process.wait(30) == 1 and words in refused.text() and "p@ss" not in refused.text()
    first = place.master(0, user="root:p@ss: word@")
    peer = place.peer(first, 2)
    second = place.master(1, "--ha-password-file", place.save("password", "p@ss: word\n"), user="root@")
    second.find("It can take over")
    assert b"p@ss" not in subprocess.check_output(["ps", "-ww", "-o", "args", "-s", str(first.process.pid)])
    time.sleep(3)  # the token expires
    peer.synchronize(1)
    first.signal(signal.SIGKILL)
    peer.synchronize(1)


def certificates(place):
    make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /O=test"
    subprocess.run([*make.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=place.folder, check=True, capture_output=True)
    demands = ("--cert-file", "cert.pem", "--key-file", "key.pem", "--client-cert-auth", "--trusted-ca-file", "cert.pem")
    place.start_etcd(*demands, scheme="https")
    for options, remedy in (((), "--ha-ca"), (("--ha-ca", "cert.pem"), "--ha-cert-key")):
        master = place.master(0, *options)
        master.find(remedy)
        master.signal(signal.SIGKILL)
    place.peer(place.master(0, "--ha-ca", "cert.pem", "--ha-cert", "cert.pem", "--ha-cert-key", "key.pem"), 2).synchronize(1)


def tokens(place):
    """A command that has succeeded holds at the next leader."""
    place.start_etcd()
    first = place.master(0)
    first.find("listening on")
    other = place.master(1, key="6b" * 32)
    assert other.process.wait(30) == 1 and "another key" in other.text()
    second = place.master(1)
    second.find("It can take over")
    made = re.search(r"token (\w{8})", place.token(0, "new")[1])[1]
    assert place.token(0, "revoke", made)[0] == 0
    first.signal(signal.SIGKILL)
    second.find("listening on")
    assert re.search(f"{made} .* revoked", place.token(1, "list")[1])
    place.master(0).find("It can take over")
    for words in (("new",), ("revoke", made)):
        status, text = place.token(0, *words)
        assert status == 1 and "does not lead the run" in text and "(process " in text, text


def full_disk(place):
    """The leader cannot write its own journal."""
    place.start_etcd()
    first = place.master(0)
    peer = place.peer(first, 5000)
    place.master(1).find("It can take over")
    leader = re.search(r"process (\d+)", (place.folder / "run0.ha").read_text())[1]
    subprocess.run(["prlimit", "--pid", leader, "--fsize=16384"], check=True)
    peer.synchronize(3)
    first.find("could not be resumed from this file")
    first.signal(signal.SIGKILL)
    peer.synchronize(1)


CASES = {
    case.__name__: case
    for case in (
        largest_state,
        growth,
        history_is_dropped,
        shared_etcd,
        full_etcd,
        silent_etcd,
        short_pause,
        idle_leader,
        users,
        certificates,
        tokens,
        full_disk,
    )
}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=lambda path: pathlib.Path(path).resolve(), default="build")
    parser.add_argument("--etcd", default="etcd")
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(CASES))
    options = parser.parse_args()
    for name in options.cases or CASES:
        with tempfile.TemporaryDirectory(prefix="pccl-etcd-") as folder:
            place = Place(options, pathlib.Path(folder))
            try:
                print(f"{name}: {CASES[name](place) or 'good'}", flush=True)
            except BaseException:
                for program in place.programs[1:][-6:]:
                    print(f"--- {name}: {program.log.name}\n{program.text()[-1500:]}")
                raise
            finally:
                for program in place.programs:
                    program.kill()


if __name__ == "__main__":
    main()
