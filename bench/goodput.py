#!/usr/bin/env python3
"""Measures the goodput of training over an emulated wide area while programs are slow, hang or are killed: PCCL and torchft.

    sudo bench/goodput.py [--seconds 600] [--peers 8] [--jobs 10]

Goodput is the part of all possible inner steps that reach the shared parameters: steps in them / (peers * time * steps per second of a peer
that nothing disturbs). An inner step is a pause of 0.1 s, and a round has 100 steps. The first peer counts the steps, and has no faults.
A path has 100 Mbit/s and a round trip of 40 ms. The model has 1 MB of random numbers. All contestants get the same faults at the
same times. A quorum is half of the peers, and waits 1 s for a late program. torchft waits for late programs as by default: with a join
timeout of 1 s, it made a new group in every round even without a fault. It is installed from PyPI into BUILD/torchft-venv.
"""

import argparse
import concurrent.futures
import itertools
import multiprocessing
import os
import pathlib
import random
import sys
import tempfile
import time
import types

from torchft_env import torchft_package, torchft_python

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "tests" / "netlab"))
import lab  # noqa: E402

STEP_S, SYNC_EVERY, PARAMETERS, GRACE_S = 0.1, 100, 250_000, 1.0
PERIOD_S = 60  # one fault of each kind in this time
HANG_S = 20
SLOWER = 3
REPLACED_S = 3  # from a kill until the replacement begins to join
JOIN_S = 75  # from the start of the servers until the measurement begins
FAULTS = {
    "none": ("no fault", set()),
    "slow": (f"one program is {SLOWER} times slower", {"slow"}),
    "hang": (f"a program hangs for {HANG_S} s every minute", {"hang"}),
    "kill": ("a peer is killed and replaced every minute", {"kill"}),
    "all": ("all three", {"slow", "hang", "kill"}),
}
CONTESTANTS = {  # title, library, method, with a quorum
    "wait": ("DiLoCo", "pccl", "DiLoCo", False),
    "quorum": ("DiLoCo, quorum", "pccl", "DiLoCo", True),
    "async": ("async DiLoCo, quorum", "pccl", "AsyncDiLoCo", True),
    "torchft": ("torchft, DiLoCo", "torchft", "DiLoCo", False),
    "torchft-plain": ("torchft, data-parallel", "torchft", "plain", False),
}


def schedule(options, kind, begin):
    """The time and the victim of each fault of a kind: one in every period, at a random moment."""
    chance = random.Random(kind)
    return [(begin + period * PERIOD_S + chance.uniform(0, PERIOD_S - HANG_S), chance.randrange(2, options.peers))
            for period in range(int(options.seconds // PERIOD_S))]  # fmt: skip


def most_possible(options, kinds):
    """The goodput if only the steps are lost that the faulty programs do not make."""
    lost = {"slow": 1 - 1 / SLOWER, "hang": HANG_S / PERIOD_S, "kill": REPLACED_S / PERIOD_S}
    return 1 - sum(lost[kind] for kind in kinds) / options.peers


def start_server(options, library, hosts, log):
    if library == "pccl":
        hosts.master(options.build, "--log-level", "ERROR", log=log.name)
    else:
        hosts.start(0, [str(pathlib.Path(sys.executable).with_name("torchft_lighthouse")), "--bind", "0.0.0.0:29510", "--min_replicas", "2",
                        "--heartbeat_timeout_ms", "2000"], stdout=log, stderr=log)  # fmt: skip


def goodput_of(options, lines, begin):
    """Over whole rounds: from the last change of the parameters before `begin`, or their first one, to the first one after the end.
    None: there is no change after the end."""
    changes = [tuple(map(float, line.split())) for line in lines]
    last = min((at for at, _ in changes if at >= begin + options.seconds), default=None)
    if last is None or len(changes) < 2:
        return None
    first = max((at for at, _ in changes if at <= begin), default=changes[0][0])
    return sum(steps for at, steps in changes if first < at <= last) * STEP_S / (options.peers * (last - first))


def sleep_until(moment):
    time.sleep(max(0.0, moment - time.monotonic()))


def live(settings):
    import goodput_peer

    goodput_peer.live(settings)


def measure(options, contestant, fault, turn):
    """Concurrent measurements begin at different moments of a round, so that their averages do not compete for the cores."""
    title, library, method, has_quorum = CONTESTANTS[contestant]
    words, kinds = FAULTS[fault]
    begin = time.monotonic() + JOIN_S + turn % options.jobs / options.jobs * SYNC_EVERY * STEP_S
    hangs, kills = (schedule(options, kind, begin) if kind in kinds else [] for kind in ("hang", "kill"))

    def peer(number):
        settings = types.SimpleNamespace(
            library=library, method=method, number=number, parameters=PARAMETERS, sync_every=SYNC_EVERY, grace_s=GRACE_S,
            step_s=STEP_S * (SLOWER if number == 1 and "slow" in kinds else 1), quorum=options.peers // 2 if has_quorum else 0,
            hang_s=HANG_S, hangs=[at for at, victim in hangs if victim == number and at > time.monotonic()],
            namespace=f"/proc/{os.getpid()}/fd/{hosts.spaces[1 + number]}", environment=hosts.environment(1 + number),
            counts=counts.name, log=log.name, limit_s=int(options.seconds) + JOIN_S + 3 * PERIOD_S,
        )  # fmt: skip
        process = multiprocessing.get_context("forkserver").Process(target=live, args=(settings,), daemon=True)
        process.start()
        return process

    with tempfile.NamedTemporaryFile("w") as counts, open(options.build / f"goodput-{contestant}-{fault}.log", "a") as log:
        with lab.Lab(1 + options.peers, delay="20ms", rate="100mbit") as hosts:
            log.truncate(0)
            start_server(options, library, hosts, log)
            sleep_until(begin - JOIN_S / 2)  # the lighthouse imports PyTorch
            peers = [peer(number) for number in range(options.peers)]
            for at, victim in kills:
                sleep_until(at)
                peers[victim].kill()
                time.sleep(REPLACED_S)
                peers[victim] = peer(victim)
            for later in range(2 * PERIOD_S):
                sleep_until(begin + options.seconds + later)
                lines = [line for line in pathlib.Path(counts.name).read_text().splitlines() if line[:1].isdigit()]
                if (goodput := goodput_of(options, lines, begin)) is not None:
                    break
            ended = sum(not process.is_alive() for process in peers)
            for process in peers:
                process.kill()
    text = "failed" if goodput is None else f"{goodput:.3f}" + (f" ({ended} peers failed)" if ended else "")
    print(f"{title}, {words}: {text}; the log is {log.name}", file=sys.stderr, flush=True)
    return text


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, default=HERE.parent / "build", help="build folder (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=600, help="length of each measurement (default: %(default)s)")
    parser.add_argument("--peers", type=int, default=8, help="number of peers, at least 3 (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=10, help="measurements at the same time (default: %(default)s)")
    parser.add_argument("--contestants", nargs="+", default=list(CONTESTANTS), choices=list(CONTESTANTS))
    parser.add_argument("--faults", nargs="+", default=list(FAULTS), choices=list(FAULTS))
    options = parser.parse_args()
    if options.peers < 3:
        parser.error("--peers must be at least 3")
    options.build = options.build.resolve()
    os.environ.setdefault("NETLAB_FORWARDER", str(options.build / "bin" / "netlab-forwarder"))
    if sys.executable != (python := str(torchft_python(options.build))):
        os.execve(python, [python, *sys.argv], {**os.environ, "PYTHONPATH": f"{torchft_package(options.build)}:{HERE}", "OMP_NUM_THREADS": "1"})
    multiprocessing.set_forkserver_preload(["goodput_peer"])
    turns = itertools.count()
    with concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
        rows = {fault: [pool.submit(measure, options, name, fault, next(turns)) for name in options.contestants] for fault in options.faults}
    print("| fault | most possible |", *(f"{CONTESTANTS[name][0]} |" for name in options.contestants))
    print("|---|" + "---:|" * (1 + len(options.contestants)))
    for fault, cells in rows.items():
        words, kinds = FAULTS[fault]
        print(f"| {words} | {most_possible(options, kinds):.3f} |", *(f"{cell.result()} |" for cell in cells))


if __name__ == "__main__":
    main()
