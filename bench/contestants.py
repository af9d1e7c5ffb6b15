"""The contestants. Each has a name and a way to time a collective among ranks on this machine. All of them report the median of single
calls at the slowest rank, compute float32 sums, work out of place where possible, and check the results.

A sample is a dict: `us` and, where known, `cpu_s` (processor time of all ranks for one all-reduce) and `memory` (bytes beyond the
buffers at the rank that used most).
"""

import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

import hosts

HERE = pathlib.Path(__file__).resolve().parent
LIMIT_S = 600
MOST_WARM_UP = 5


class Failed(RuntimeError):
    """A contestant did not run or returned wrong results."""


def call(command, limit_s=LIMIT_S, **popen):
    try:
        done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=limit_s, check=False, **popen)
    except subprocess.TimeoutExpired as error:
        raise Failed(f"{command[0]} took more than {limit_s} s") from error
    if done.returncode != 0:
        raise Failed(f"{' '.join(map(str, command))}: exit status {done.returncode}\n{done.stderr[-2000:]}")
    return done.stdout


def visibly(command, **popen):
    """Runs a command that changes the machine, and prints it."""
    print("+ " + " ".join(map(str, command)), file=sys.stderr, flush=True)
    subprocess.run([str(word) for word in command], check=True, stdout=sys.stderr, **popen)


def install(packages):
    """Installs Debian packages, given as {program of the package: package}."""
    missing = sorted({package for program, package in packages.items() if not shutil.which(program)})
    if missing:
        as_root = [] if os.geteuid() == 0 else ["sudo"]
        visibly([*as_root, "apt-get", "update", "--quiet"])
        visibly([*as_root, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "--yes", "--no-install-recommends", *missing])


def samples_of(path):
    """{size: sample} of a JSON file of pccl-perf or bare_ring."""
    samples = {}
    for row in json.loads(path.read_text())["rows"]:
        if row.get("wrong"):
            raise Failed(f"{row['wrong']} wrong elements")
        sample = samples[row["bytes"]] = {"us": row["time_us"]}
        if row.get("cpu_s"):
            sample["cpu_s"] = sum(row["cpu_s"])
        if row.get("memory_bytes") and None not in row["memory_bytes"]:
            sample["memory"] = max(row["memory_bytes"])
        sample.update((key, row[key]) for key in ("algorithm", "lanes", "warm_up") if key in row)
    return samples


def factor_of(sizes):
    """The factor between neighbouring sizes; None if they are not a geometric sequence."""
    factors = {after // before for before, after in zip(sizes, sizes[1:]) if after % before == 0}
    if len(sizes) == 1:
        return 2
    return factors.pop() if len(factors) == 1 and sizes[-1] == sizes[0] * min(factors, default=0) ** (len(sizes) - 1) else None


class Program:
    """bare_ring, pccl-perf, and other programs with the same options."""

    def __init__(self, name, path, **environment):
        self.name, self.path, self.environment = name, path, environment

    def measure(self, ranks, sizes, iterations, options=(), warm_up=None):
        """Returns {size: sample}. One run measures all sizes if they are a geometric sequence."""
        factor = factor_of(sizes)
        if factor is None:
            return {k: v for size in sizes for k, v in self.measure(ranks, [size], iterations, options, warm_up).items()}
        buffers = ["--in-place"] if "broadcast" in options else []  # as the other libraries, which have one buffer for it
        with tempfile.TemporaryDirectory() as folder:
            out = pathlib.Path(folder) / "out.json"
            command = [self.path, "-b", sizes[0], "-e", sizes[-1], "-f", factor, "-n", iterations,
                       "-w", min(MOST_WARM_UP, iterations) if warm_up is None else warm_up, *options, *buffers, "--json", out]
            environment = {**os.environ, **self.environment}
            if self.path.name != "pccl-perf" or not hosts.exist() or environment.get("PCCL_LOCAL_LINKS") == "auto":
                call([*command, "-t", ranks], env=environment)
            elif not hosts.run_peers(command, ranks, environment, LIMIT_S):
                raise Failed("a peer of pccl-perf has failed")
            return samples_of(out)


class Lines:
    """A program that prints `bytes microseconds wrong processor-seconds`."""

    def measure(self, ranks, sizes, iterations, options=()):
        samples = {}
        for line in call(self.command(ranks, sizes, iterations, options), env=self.environment()).splitlines():
            words = line.split()
            if len(words) == 4 and words[0].isdigit():
                if words[2] != "0":
                    raise Failed(f"{self.name}: {words[2]} wrong elements")
                samples[int(words[0])] = {"us": float(words[1]), "cpu_s": float(words[3])}
        if missing := set(sizes) - set(samples):
            raise Failed(f"{self.name} printed no result for {missing}")
        return samples


class OpenMpi(Lines):
    """Open MPI over TCP, which it would use between machines."""

    name = "Open MPI"
    TRANSPORT = ["--mca", "pml", "ob1", "--mca", "btl", "tcp,self", "--mca", "btl_tcp_if_include", "lo"]

    def __init__(self, build):
        install({"mpirun": "openmpi-bin", "mpicc": "libopenmpi-dev"})
        self.program = build / "bin" / "mpi_collective"
        source = HERE / "mpi_collective.c"
        if not self.program.exists() or self.program.stat().st_mtime < source.stat().st_mtime:
            visibly(["mpicc", "-O2", "-std=gnu99", source, "-o", self.program])
        self.version = call(["mpirun", "--version"]).splitlines()[0].rpartition(" ")[2]

    def environment(self):
        return {**os.environ, "OMPI_ALLOW_RUN_AS_ROOT": "1", "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1"}

    def command(self, ranks, sizes, iterations, options=()):
        start, program = ["mpirun", "--oversubscribe", "--bind-to", "none", "-n", ranks], [self.program, *options, iterations, *sizes]
        if not self.TRANSPORT or not hosts.exist():
            return [*start, *self.TRANSPORT, *program]
        remote = ["env", "PMIX_MCA_ptl_tcp_remote_connections=1", "PMIX_MCA_ptl_tcp_if_include=eth0"]
        on_own_host = ["sh", "-c", f'exec {" ".join(hosts.on("$OMPI_COMM_WORLD_RANK"))} "$@"', "sh"]
        return [*hosts.on(hosts.SWITCH), *remote, *start, *self.TRANSPORT[:-1], "eth0", *on_own_host, *program]


class OpenMpiSameHost(OpenMpi):
    """Open MPI with the transport that it chooses between ranks of one host: shared memory."""

    name = "Open MPI, its default"
    TRANSPORT = []


class OpenMpiAgreeing(OpenMpi):
    """No rank returns before all have their results. PCCL needs that to succeed at all members or at none."""

    name = "Open MPI and a barrier"

    def command(self, ranks, sizes, iterations, options=()):
        return super().command(ranks, sizes, iterations, ("--agree", *options))


class Gloo(Lines):
    name = "Gloo"
    TORCH = "torch==2.16.0"

    def __init__(self, build):
        self.python = build / "gloo-venv" / "bin" / "python"
        if not self.python.exists():
            visibly([sys.executable, "-m", "venv", build / "gloo-venv"])
        if subprocess.run([self.python, "-c", "import torch"], capture_output=True, check=False).returncode != 0:
            visibly([self.python, "-m", "pip", "install", "--quiet", self.TORCH, "numpy"])
        self.version = "of " + self.TORCH.replace("==", " ")

    def environment(self):
        return {**os.environ, "GLOO_SOCKET_IFNAME": "eth0" if hosts.exist() else "lo", "OMP_NUM_THREADS": "1"}

    def command(self, ranks, sizes, iterations, options=()):
        return [self.python, HERE / "gloo_collective.py", ranks, iterations, *sizes, *options]


BY_DEFAULT = "PCCL, its default"
WITH_TLS = "PCCL with TLS"


def by_default(build):
    """PCCL with the transport that it chooses between processes of one host: shared memory."""
    return Program(BY_DEFAULT, build / "bin" / "pccl-perf", PCCL_LOCAL_LINKS="auto")


def same_host(build):
    """PCCL and Open MPI, each with the transport that it chooses between processes of one host."""
    return [by_default(build), OpenMpiSameHost(build)]


def all_contestants(build, against=(), mpi=True, gloo=False):
    """bare_ring first, then PCCL, then the others."""
    found = [Program("bare_ring", build / "bin" / "bare_ring"), Program(WITH_TLS, build / "bin" / "pccl-perf", PCCL_INSECURE="0"),
             Program("PCCL", build / "bin" / "pccl-perf")]
    for contestant in found:
        if not contestant.path.exists():
            raise SystemExit(f"{contestant.path} does not exist; configure with `cmake --preset release -DPCCL_BUILD_BENCH=ON` and build")
    for folder in against:
        found.append(Program(f"PCCL of {folder}", folder / "bin" / "pccl-perf"))
    if mpi:
        found.append(OpenMpi(build))
    if gloo:
        found.append(Gloo(build))
    return found
