"""Tests the build for Windows under Wine, together with that for Linux: wine.py prepare|units|programs|mixed [MINUTES].

`prepare` downloads PyTorch for Windows. The other parts use only loopback.
"""

import collections
import contextlib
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

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/dev"))
from processes import Child  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[2]
DEPS, PEER = ROOT / "build-windows/deps", pathlib.Path(__file__).with_name("peer.py")
INSTALLED = ROOT / "build-windows/pccl"
SYSTEMS = ("Linux", "Windows")
# It has a link to /, which tools that walk the source tree would follow.
PREFIX = pathlib.Path.home() / ".cache/pccl-wine"
# Without the last two, Python and PyTorch abort under Wine 8.
WINE = {"WINEPREFIX": str(PREFIX), "WINEDEBUG": "-all", "LC_ALL": "C.UTF-8"}
WINE |= {"WINEDLLOVERRIDES": "ucrtbase=n,b;mscoree,mshtml,winedbg.exe=", "KMP_AFFINITY": "disabled"}
UNITS = "base wire topology collective protocol kernel codec net tls master peer api train".split()


def prepare():
    PREFIX.mkdir(parents=True, exist_ok=True)
    subprocess.run(["wineserver", "-k"])  # the programs that a killed test has left in this prefix
    subprocess.run("wine winecfg -v win10 && wineserver -w", shell=True, check=True)
    # This module of Python 3.12 and newer aborts under Wine 8. The module `platform` works without it.
    (DEPS / "conda/DLLs/_wmi.pyd").unlink(missing_ok=True)
    if (DEPS / "packages/ready").exists():
        return
    pip = [DEPS / "venv/bin/pip", "install", "--quiet", "--no-compile", "--upgrade", "--target", DEPS / "packages"]
    [record] = (DEPS / "conda/conda-meta").glob("python-3.*.json")
    pip += ["--platform", "win_amd64", "--python-version", record.name.split("-")[1], "--only-binary", ":all:"]
    subprocess.run([*pip, "--no-deps", "torch"], check=True)  # pip would add the dependencies for this system
    subprocess.run([*pip, *"numpy filelock fsspec jinja2 networkx sympy typing-extensions".split()], check=True)
    (DEPS / "packages/ready").touch()


def units(*layers):
    # Windows has no fork and no file modes, and its threads begin with the default mode for floats.
    of_posix = "*DeathTest*:JoinStringFile.IsRefusedIfItCannotHoldAString:FloatMode.ThreadInheritsTheModeOfItsCreator"
    command = ["--gtest_brief=1", f"--gtest_filter=-{of_posix}"]
    os.environ["PCCL_TEST_BRIEF"] = "1"
    tests = [ROOT / f"build-windows/bin/{layer}_tests.exe" for layer in layers or UNITS]
    failed = [test.name for test in tests if subprocess.run(["wine", test, *command], cwd=ROOT, timeout=1800).returncode]
    assert not failed, failed


class Process:
    """Its output goes to a file in the working directory."""

    numbers = itertools.count()

    def __init__(self, system, program, *arguments):
        self.system, self.log = system, pathlib.Path(f"{system}-{next(self.numbers)}.log")
        if system == "Linux":
            command = [ROOT / ("build/venv/bin" if program == "python" else "build/bin") / program]
            environment = {"PYTHONPATH": str(ROOT / "build/python")}
        elif program == "python":
            command = ["wine", DEPS / "conda/python.exe"]
            environment = {"PYTHONPATH": f"Z:{INSTALLED}/python;Z:{DEPS}/packages", "WINEPATH": f"Z:{DEPS}/conda/Library/bin"}
        else:
            folder = INSTALLED if program.startswith("pccl") else INSTALLED.parent
            command, environment = ["wine", folder / f"bin/{program}.exe"], {}
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.process = Child([*command, *arguments], env=os.environ | environment, text=False, **streams).process
        with self.log.open("w") as log:  # Python cannot use a file that Wine has inherited
            self.copy = Child(["cat"], stdin=self.process.stdout, stdout=log).process
        stack.callback(self.kill)

    def text(self):
        return self.log.read_text(errors="replace")

    def find(self, pattern, limit_s=300):
        end, lives = time.monotonic() + limit_s, True
        while not (found := re.search(pattern, self.text())):
            assert lives and time.monotonic() < end, f"{self.log} has no {pattern}:\n{self.text()}"
            lives = self.process.poll() is None
            time.sleep(0.2)
        return found[found.lastindex or 0]

    def result(self, status=0):
        self.process.wait(300)
        self.copy.wait(30)
        assert self.process.returncode == status, f"{self.log}: status {self.process.returncode}\n{self.text()}"
        return self.text()

    def kill(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def master(system, journal, port=0):
    os.environ["PCCL_PRINT_JOIN_STRING"] = "1"
    process = Process(system, "pccl-master", "--listen", f"127.0.0.1:{port}", "--journal", journal, "--no-http")
    os.environ["PCCL_MASTER"] = process.find(r"PCCL_MASTER=(\S+)\s")
    process.port = process.find(r"listening on \S+:(\d+)")
    return process


def programs():
    assert "wrong elements: 0" in Process("Windows", "pccl-perf", *"-t 3 -e 4M -f 16 -n 3 -w 1".split()).result()
    assert "only on Linux" in Process("Windows", "pccl-run").result(69)
    assert "only on Linux" in Process("Windows", "pccl-master", "--ha", "etcd://127.0.0.1:1/run", "--ha-key", "key").result(64)
    for quantization in ("none", "blockscale:i4"):
        service = master("Windows", "new:clé à moi/run")
        arguments = f"--peers 4 -e 1M -f 32 -n 2 -w 1 -d float,bfloat16 -q {quantization}".split()
        assert "wrong elements: 0" in "".join(
            each.result() for each in [Process(one, "pccl-perf", *arguments) for one in 2 * SYSTEMS]
        )
        service.kill()
    # Wine shows access lists as modes. It gives the owner's rights to the group too, and those of other users to all.
    keys = list(pathlib.Path("clé à moi").rglob("*"))
    assert len(keys) > 5 and not (open_keys := [key for key in keys if key.stat().st_mode & 0o007]), open_keys
    os.chmod("clé à moi/run.keys/ca-key.pem", 0o644)
    Process("Windows", "pccl-master", "--listen", "127.0.0.1:0", "--journal", "clé à moi/run").find("ca-key.pem.*other users", 60)
    for example in ("hello", "train"):
        master("Windows", example)
        pair = [Process(system, example) for system in SYSTEMS]
        for process in pair:
            process.find(r"2 peers")
        assert len(json.loads(Process("Windows", "pccl-status", "--json").result())["members"]) == 2
        for process in pair:
            process.kill()
    path, saved = "clé à moi/modèle 模型.pccl", None
    for number, system in enumerate([*SYSTEMS, "Linux"]):
        master("Linux", f"saving-{number}")
        process = Process(system, "python", PEER, path, *[path] * bool(saved))
        process.result()
        assert saved in (None, process.find(r"loaded (\w+)"))
        saved = process.find(r"saved (\w+)")
    print("the programs work, and each system opens the checkpoints of the other")


def churn(system, method, seconds):
    service, chance = master(system, system), random.Random(1)
    peers = [Process(one, "python", PEER, method) for one in 2 * SYSTEMS]
    everyone = list(peers)
    for peer in peers:
        peer.find(r"model \d")
    end = time.monotonic() + seconds
    for turn in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count()):
        time.sleep(chance.uniform(5, 15))
        for peer in peers:
            assert peer.process.poll() is None, peer.text()
        if turn == 1:
            service.kill()
            service = master(system, system, service.port)
        (lost := peers.pop(0)).kill()
        peers.append(Process(lost.system, "python", PEER, method))
        everyone.append(peers[-1])
        peers[-1].find(r"model \d")
    digests, systems, lineages, losses = collections.defaultdict(set), collections.defaultdict(set), set(), {}
    for peer in everyone:
        peer.kill()
        for step, digest, lineage, loss in re.findall(r"^model (\d+) (\w+) (\d+) (\S+)\n", peer.text(), re.M):
            digests[step].add(digest), systems[step].add(peer.system), lineages.add(lineage)
            losses[int(step)] = float(loss)
    shared = sum(len(seen) == 2 for seen in systems.values())
    print(f"{method}, master on {system}: {len(everyone) - 4} kills, {shared} models at both, loss {losses[max(losses)]:.3f}")
    assert not (differing := [step for step, seen in digests.items() if len(seen) > 1]), differing
    assert len(lineages) == 1 and shared > seconds / 20 and losses[max(losses)] < 2  # an untrained model has 16


def mixed(minutes="10"):
    churn("Linux", "DiLoCo", 30 * float(minutes))
    churn("Windows", "AutoDiLoCo", 30 * float(minutes))


if __name__ == "__main__":
    os.environ.update(WINE)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.chdir(tempfile.mkdtemp(prefix="logs-", dir=DEPS.parent))
    print("the logs are in", os.getcwd(), flush=True)
    with contextlib.ExitStack() as stack:
        if sys.argv[1] != "prepare":  # the first program starts Wine's services, which would keep its output open
            Process("Windows", "pccl-master", "--listen", "127.0.0.1:0", "--no-http").find("listening")
        {"prepare": prepare, "units": units, "programs": programs, "mixed": mixed}[sys.argv[1]](*sys.argv[2:])
