#!/usr/bin/env python3
"""Runs the examples for several machines on emulated hosts: over SSH, with torchrun, and the recipe for SkyPilot. Needs root.

The commands are those of the documentation, with other names in them. In each case a trainer is killed, and comes back.
"""

import argparse
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile

from trainers import TRAINER, eventually, members_of

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/netlab"))
from switched import SwitchedLab  # noqa: E402

HOSTS = 3
ISLAND = """
import os, torch, torch.distributed as dist, pccl.torch
from torch.distributed.fsdp import fully_shard

torch.set_num_threads(1)
dist.init_process_group("gloo")
model = torch.nn.Linear(16, 1)
fully_shard(model)
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-2)
with pccl.torch.Island() as island:
    with pccl.torch.DiLoCo(model, island=island, sync_every=20) as diloco:
        while True:
            optimizer.zero_grad()
            model(torch.randn(32, 16)).square().mean().backward()
            optimizer.step()
            diloco.step()
"""


def documented(page, first, last=None):
    """The lines of a command in the documentation, from the one with `first` to the one with `last`."""
    text = (ROOT / "docs" / page).read_text()
    return re.search(rf"^    [^\n]*{re.escape(first)}.*?{re.escape(last) if last else '$'}", text, re.MULTILINE | re.DOTALL)[0]


def replaced(text, names):
    for old, new in names.items():
        assert old in text, f"the documentation has changed: {old!r} is not in {text!r}"
        text = text.replace(old, str(new))
    return text


def processes(words=(), runs=False, under=""):
    """Ids of the processes whose command line has all these words, and one that begins with `under`. `runs`: those of pccl-run, which has the words
    of its program."""
    found = []
    for process in pathlib.Path("/proc").iterdir():
        try:
            command = (process / "cmdline").read_bytes().split(b"\0")
            if all(str(word).encode() in command for word in words) and (b"pccl-run" in command) == runs and any(
                    word.startswith(str(under).encode()) for word in command):
                found.append(int(process.name))
        except (OSError, ValueError):
            continue
    return found


class Machines:
    """A master on host 0, and hosts for trainers."""

    def __init__(self, lab, folder, build):
        self.lab, self.folder, self.build = lab, folder, build
        self.token = lab.join_file
        self.environment = {"PATH": f"{build}/venv/bin:{build}/bin:{os.environ['PATH']}", "PYTHONPATH": f"{build}/python", "GLOO_SOCKET_IFNAME": "lo"}
        lab.master(build, "--advertise", lab.addresses[0], limit_s=40)

    def shell(self, host, command, **environment):
        log = open(self.folder / f"{host}.log", "w")
        self.lab.start(host, ["bash", "-c", command], env=self.environment | environment, stdout=log, stderr=subprocess.STDOUT)

    def members(self):
        return members_of(self.build, self.token, lambda command, **how: subprocess.run(["nsenter", f"--net=/proc/self/fd/{self.lab.spaces[0]}", *command],
                                                                                        pass_fds=[self.lab.spaces[0]], **how))

    def lose_one(self, count, victim):
        first = eventually(lambda: (found := self.members()) and len(found) == count and found, limit_s=90, what=f"{count} peers joined")
        os.kill(victim(), signal.SIGKILL)
        eventually(lambda: len(found := self.members()) == count and found != first, limit_s=90, what="the killed peer is back")


def over_ssh(machines):
    folder, join = machines.folder, machines.token.read_text().strip()
    trainer = folder / "train.py"
    trainer.write_text(TRAINER)
    for key in ("host", "user"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / key], check=True)
    pathlib.Path("/run/sshd").mkdir(exist_ok=True)
    (folder / "sshd_config").write_text(f"HostKey {folder}/host\nAuthorizedKeysFile {folder}/user.pub\nStrictModes no\nPidFile none\n"
                                        f"SetEnv PATH={machines.environment['PATH']} PYTHONPATH={machines.environment['PYTHONPATH']}\n")
    hosts = machines.lab.addresses[1:]
    for host in range(1, len(hosts) + 1):
        machines.lab.start(host, ["/usr/sbin/sshd", "-D", "-f", folder / "sshd_config"])
    ssh = folder / "bin/ssh"
    ssh.parent.mkdir()
    ssh.write_text(f'#!/bin/sh\nexec /usr/bin/ssh -i {folder}/user -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR '
                   '-o ConnectionAttempts=20 "$@"\n')
    ssh.chmod(0o755)
    command = replaced(documented("start/machines.md", "for host in", "done"), {"host1 host2 host3": " ".join(hosts), "pccl://...": join, "train.py 5 checkpoints": trainer,
                                                                       ". ~/pccl-venv/bin/activate; cd ~/pccl/examples/tutorial": "", "train.log": f"{folder}/'$host'.log"})
    machines.lab.run(0, ["bash", "-ec", command], env=machines.environment | {"PATH": f"{ssh.parent}:{machines.environment['PATH']}"})
    machines.lose_one(len(hosts), lambda: processes([trainer])[0])
    for pid in processes([trainer], runs=True):
        os.kill(pid, signal.SIGTERM)
    eventually(lambda: all("left the run" in (folder / f"{host}.log").read_text() for host in hosts), what="all trainers left")


def with_torchrun(machines):
    trainer = machines.folder / "island.py"
    trainer.write_text(ISLAND)
    command = replaced(documented("operate/schedulers.md", "pccl-run torchrun"), {"per-node 8": "per-node 2", "train.py 5 checkpoints": trainer})
    for host in (1, 2):
        machines.shell(host, command, PCCL_MASTER=machines.token.read_text().strip())
    machines.lose_one(4, lambda: processes(["-u", trainer])[0])


def with_skypilot(machines):
    """The part that runs on a machine. SkyPilot itself checks the file."""
    import yaml
    recipe = yaml.safe_load((ROOT / "examples/skypilot/train.yaml").read_text())
    home, trainer = machines.folder / "home", machines.folder / "train.py"
    trainer.write_text(TRAINER)
    home.mkdir()
    (home / "pccl").symlink_to(machines.build / "venv")
    assert set(recipe["envs"]) == {"NOTICE", "TRAINER"} and set(recipe["secrets"]) == {"PCCL_MASTER"}
    values = {"PCCL_MASTER": machines.token.read_text().strip(), "TRAINER": str(trainer), "HOME": str(home)}
    values["NOTICE"] = "false"  # a command, so that no metadata service is asked
    for host in (1, 2):
        machines.shell(host, f"cd {ROOT} && {recipe['run']}\necho status $?", **values)
    machines.lose_one(2, lambda: processes([trainer])[0])
    for pid in processes([trainer], runs=True):
        os.kill(pid, signal.SIGTERM)
    (status,) = recipe["resources"]["job_recovery"]["recover_on_exit_codes"]
    eventually(lambda: all(f"status {status}\n" in (machines.folder / f"{host}.log").read_text() for host in (1, 2)), what="SkyPilot would recover")


CASES = {"ssh": over_ssh, "torchrun": with_torchrun, "skypilot": with_skypilot}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", metavar="CASE", default=list(CASES), help=", ".join(CASES))
    parser.add_argument("--build", type=lambda path: pathlib.Path(path).resolve(), default="build")
    args = parser.parse_args()
    if unknown := set(args.cases) - set(CASES):
        parser.error(f"unknown: {', '.join(unknown)}")
    for case in args.cases:
        with tempfile.TemporaryDirectory(prefix="pccl-machines-") as name, SwitchedLab(HOSTS + 1, ["10.78.0.{}/24"]) as lab:
            folder = pathlib.Path(name)
            try:
                CASES[case](Machines(lab, folder, args.build))
            except BaseException:
                for log in sorted(folder.glob("*.log")):
                    print(f"--- {log.name}\n" + "\n".join(log.read_text().splitlines()[-30:]))
                raise
            finally:
                for runs in (True, False):  # pccl-run first, because it would start its program again
                    for pid in processes(runs=runs, under=folder):
                        os.kill(pid, signal.SIGKILL)
        print(f"{case}: a killed trainer came back", flush=True)


if __name__ == "__main__":
    main()
