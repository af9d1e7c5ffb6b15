"""Follows docs/start/python.md and docs/start/spot.md with the programs of examples/tutorial: tutorial.py BUILD."""

import contextlib
import glob
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tools/dev"))
from processes import Child, Master, until  # noqa: E402

EXAMPLES = ROOT / "examples/tutorial"
BUILD = pathlib.Path(sys.argv[1]).resolve()
ENDLESS = 10**6
LIMIT_S = 200


def loss_of(program, argument):
    output = subprocess.check_output([sys.executable, EXAMPLES / program, argument], text=True, timeout=LIMIT_S)
    return float(re.findall(r"held-out loss (\S+)", output)[-1])


def step_of(peer, event):
    return int(peer.find(rf"{event} at step (\d+)\n", LIMIT_S)[1])


def saved_step(directory):
    return max((int(file.split("-")[1]) for file in glob.glob(f"{directory}/step-*/*.json")), default=0)


@contextlib.contextmanager
def new_master():
    with Master(BUILD) as master, contextlib.ExitStack() as stack:
        os.environ["PCCL_MASTER"] = master.join

        def start(steps, directory, *launcher):
            return stack.enter_context(Child([*launcher, sys.executable, EXAMPLES / "train.py", steps, directory]))

        yield start


def lose_one_and_then_all():
    """Returns the step of a checkpoint that only the peer a has."""
    with new_master() as start:
        a, b = start(ENDLESS, "a"), start(ENDLESS, "b")
        together = b.find(r"step (\d+): held-out loss \S+ peers 2\n", LIMIT_S)
        a.find(re.escape(together[0]))
        b.kill()
        step = int(together[1]) + 1000
        a.find(rf"step {step}: .* peers 1\n", LIMIT_S)
        until(lambda: saved_step("a") > int(together[1]), LIMIT_S)
        a.kill()
        return saved_step("a")


def leave_on_notice(saved):
    with new_master() as start:
        a = start(ENDLESS, "a", BUILD / "bin/pccl-run")
        assert step_of(a, "joined") >= saved, a.tail()
        a.process.send_signal(signal.SIGTERM)
        step = step_of(a, "left")
        assert a.process.wait(60) == 0, a.tail()
        assert saved_step("a") == step
        return step


def finish(saved, steps):
    with new_master() as start:
        a = start(steps, "a")
        assert step_of(a, "joined") == saved, a.tail()
        return float(a.find(r"finished: held-out loss (\S+)\n", LIMIT_S)[1])


def main():
    os.environ["OMP_NUM_THREADS"] = "1"
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        saved = leave_on_notice(lose_one_and_then_all())
        loss = finish(saved, saved + 300)
        assert finish(saved + 300, saved + 300) == loss
        assert loss_of("use.py", "a/model.safetensors") == loss < 2.3
        assert loss_of("alone.py", "1000") < 2.5


if __name__ == "__main__":
    main()
