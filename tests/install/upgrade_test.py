"""Upgrades a run from one release to another, as docs/reference/upgrade.md describes it: train to a checkpoint, and continue from it with the other
release and the same journal. A peer of one release must join the master of the other, or fail with the version of the protocol.

    upgrade_test.py OLD [--build NEW]     both are build or installation folders with bin/ and lib/
"""

import argparse
import json
import os
import pathlib
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "tools/dev"))
from processes import Child, Master  # noqa: E402

ROUNDS = 4
PEERS = 2


class Release:
    def __init__(self, folder, state):
        self.folder = folder.resolve()
        self.started = []
        self.environment = {**os.environ, "LD_LIBRARY_PATH": str(self.folder / "lib"), "XDG_STATE_HOME": str(state)}

    def start(self, program, *words, **options):
        self.started.append(Child([self.folder / "bin" / program, *words], env=self.environment, **{"stderr": None, **options}).process)
        return self.started[-1]

    def stop(self):
        for process in self.started:
            process.kill()

    def master(self):
        """Returns the master, and the join string or the address. The first release has neither TLS nor a status page."""
        has_tls = "--insecure" in self.start("pccl-master", "--help", stdout=subprocess.PIPE).communicate(timeout=60)[0]
        journal = pathlib.Path(self.environment["XDG_STATE_HOME"], "journal")
        master = Master(self.folder, "--journal", journal, *(["--no-http"] if has_tls else []), env=self.environment, stderr=None)
        self.started.append(master.process)
        return master, master.join if has_tls else master.address

    def visit(self, join):
        """Trains alone for one round. Returns how that ended."""
        peer = self.start("diloco", "--master", join, "--steps", 1, "--inner", 5, "--hidden", 16, "--min-peers", 1, "--test-every", 0,
                          stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        words = peer.communicate(timeout=60)[1]
        assert peer.returncode == 0 or "protocol version" in words, words
        return "it joins" if peer.returncode == 0 else words.strip().splitlines()[-1]

    def trainer(self, join, rank, rounds, *words, **options):
        return self.start("diloco", "--master", join, "--shard", f"{rank + 1}/{PEERS}", "--steps", rounds, "--inner", 5, "--hidden", 16, "--min-peers", PEERS,
                          "--test-every", 0, *words, **options)

    def train(self, join, rounds, words, of_first=()):
        """`words` are options of all trainers, and `of_first` of the first. Returns the lines of the first one's report."""
        report = pathlib.Path(self.environment["XDG_STATE_HOME"], "report")
        own = ["--report", report, *of_first]
        trainers = [self.trainer(join, rank, rounds, *words, *(own if rank == 0 else []), stdout=subprocess.DEVNULL) for rank in range(PEERS)]
        statuses = [trainer.wait(60) for trainer in trainers]
        assert statuses == [0] * PEERS, f"exit statuses {statuses}"
        return [json.loads(line) for line in report.read_text().splitlines()]


def upgrade(old, new, checkpoint):
    master, join = old.master()
    old.train(join, ROUNDS, [], ["--save", checkpoint])
    print("a peer of the new release at the old master: " + new.visit(join))
    master.stop()
    master, join = new.master()
    report = new.train(join, 2 * ROUNDS, ["--load", checkpoint])
    print("a peer of the old release at the new master: " + old.visit(master.address))
    master.stop()
    print(f"the new release continued after step {report[0]['step']}")
    assert report[0] == {"event": "joined", "step": ROUNDS, "world": PEERS}, report[0]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=pathlib.Path)
    parser.add_argument("--build", type=pathlib.Path, default=HERE.parent.parent / "build")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        checkpoint = folder / "checkpoint"
        old, new = Release(args.old, folder), Release(args.build, folder)
        try:
            upgrade(old, new, checkpoint)
        finally:
            old.stop()
            new.stop()
    return 0


if __name__ == "__main__":
    sys.exit(main())
