#!/usr/bin/env python3
"""Runs examples/slurm/train.sbatch on a Slurm cluster of three nodes, all on this machine. Needs root; `make test-slurm` installs Slurm.

A trainer is killed, and starts again. A node vanishes, and the others continue. `scancel` lets the trainers leave the run.
"""

import argparse
import os
import pathlib
import re
import signal
import socket
import subprocess
import tempfile

from trainers import TRAINER, Child, eventually, members_of

ROOT = pathlib.Path(__file__).resolve().parents[2]
NODES = 3


class Cluster:
    def __init__(self, folder):
        self.folder, self.daemons = folder, []
        host = socket.gethostname()
        (folder / "slurm.conf").write_text(f"""
            ClusterName=test
            SlurmctldHost={host}(127.0.0.1)
            SlurmctldPort=26817
            SlurmUser=root
            SlurmdUser=root
            StateSaveLocation={folder}/state
            SlurmdSpoolDir={folder}/%n
            SlurmctldPidFile={folder}/slurmctld.pid
            SlurmdPidFile={folder}/%n.pid
            SlurmctldLogFile={folder}/slurmctld.log
            SlurmdLogFile={folder}/%n.log
            ProctrackType=proctrack/pgid
            TaskPlugin=task/none
            SelectType=select/linear
            MpiDefault=none
            SlurmdTimeout=10
            KillWait=20
            NodeName=n[0-{NODES - 1}] NodeHostname={host} NodeAddr=127.0.0.1 Port=[26820-{26820 + NODES - 1}] CPUs=1
            PartitionName=all Nodes=ALL Default=YES State=UP
            """.replace("\n            ", "\n"))
        for name in ("state", *(f"n{i}" for i in range(NODES))):
            (folder / name).mkdir()
        self.environment = {**os.environ, "SLURM_CONF": str(folder / "slurm.conf")}

    def __enter__(self):
        if subprocess.run(["pgrep", "-x", "munged"], stdout=subprocess.DEVNULL).returncode != 0:
            pathlib.Path("/run/munge").mkdir(exist_ok=True)
            subprocess.run(["chown", "munge", "/run/munge"], check=True)
            subprocess.run(["su", "munge", "-s", "/bin/sh", "-c", "/usr/sbin/munged"], check=True)
        self.start("slurmctld", "-D")
        for node in range(NODES):
            self.start("slurmd", "-D", "-N", f"n{node}")
        eventually(lambda: self.ask("sinfo", "--noheader", "--format", "%D %t").strip() == f"{NODES} idle", what="all nodes are idle")
        return self

    def __exit__(self, *_):
        self.ask("scancel", "--signal=KILL", "--full", "--user", "root")
        for daemon in reversed(self.daemons):
            daemon.kill()
            daemon.wait()

    def start(self, *command):
        self.daemons.append(Child(command, env=self.environment).process)

    def ask(self, *command, **options):
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=30, **options).stdout


def processes(trainer, node):
    """Process ids of pccl-run and of the trainer in a node's task."""
    found = []
    for process in pathlib.Path("/proc").iterdir():
        try:
            command, environment = (process / "cmdline").read_bytes(), (process / "environ").read_bytes()
        except (OSError, ValueError):
            continue
        if str(trainer).encode() in command and f"SLURMD_NODENAME=n{node}\0".encode() in environment and b"slurm_script" not in command and b"srun" not in command:
            found.append((b"pccl-run" not in command.split(b"\0")[0], int(process.name)))
    return [pid for _, pid in sorted(found)]


def check(cluster, folder, build):
    trainer = folder / "train.py"
    trainer.write_text(TRAINER)
    tools = {"PATH": f"{build}/venv/bin:{build}/bin:{os.environ['PATH']}", "PYTHONPATH": f"{build}/python"}
    cluster.environment |= tools
    answer = cluster.ask("sbatch", "--nodes", str(NODES), "--export=ALL", ROOT / "examples/slurm/train.sbatch", trainer, cwd=folder)
    job = re.search(r"job (\d+)", answer)[1]
    token = folder / f"pccl-{job}/token"

    def members():
        return members_of(build, token)

    first = eventually(lambda: (found := members()) and len(found) == NODES and found, what="all trainers joined")
    os.kill(processes(trainer, 1)[1], signal.SIGKILL)
    eventually(lambda: len(found := members()) == NODES and found != first, what="the killed trainer is back")
    print("a killed trainer came back")

    cluster.daemons[-1].kill()  # the last node vanishes, with all that runs there
    for pid in processes(trainer, NODES - 1):
        os.kill(pid, signal.SIGKILL)
    eventually(lambda: len(members()) == NODES - 1, what="the others continue")
    eventually(lambda: "down" in cluster.ask("sinfo", "--noheader", "--format", "%t"), limit_s=90, what="Slurm has noticed it")
    assert len(members()) == NODES - 1, "the job must survive the loss of a node"
    print("the others continued without a node")

    cluster.ask("scancel", "--signal=TERM", job)  # signals the tasks, and not the batch script with the master
    log = folder / f"pccl-{job}.log"
    eventually(lambda: log.read_text().count("left the run") == NODES - 1, what="the trainers left")
    eventually(lambda: job not in cluster.ask("squeue", "--noheader", "--format", "%i"), what="the job has ended")
    print("the trainers left the run when the job was ended")

    # A lost node has its own status, so a job without one shows that of the trainers.
    answer = cluster.ask("sbatch", "--nodes", "1", "--export=ALL", ROOT / "examples/slurm/train.sbatch", trainer, cwd=folder)
    job = re.search(r"job (\d+)", answer)[1]
    token = folder / f"pccl-{job}/token"
    eventually(members, what="the trainer of the second job joined")
    cluster.ask("scancel", "--signal=TERM", job)
    eventually(lambda: re.search("JobState=FAILED.*ExitCode=75:0", cluster.ask("scontrol", "show", "job", job), re.S), what="status 75")
    print("an unfinished job did not succeed")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=lambda path: pathlib.Path(path).resolve(), default="build")
    build = parser.parse_args().build
    with tempfile.TemporaryDirectory(prefix="pccl-slurm-") as name:
        folder = pathlib.Path(name)
        with Cluster(folder) as cluster:
            try:
                check(cluster, folder, build)
            except AssertionError:
                for log in [*folder.glob("pccl-*.log"), folder / "slurmctld.log"]:
                    print(f"--- {log.name}\n" + "\n".join(log.read_text().splitlines()[-30:]))
                raise


if __name__ == "__main__":
    main()
