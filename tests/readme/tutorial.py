"""Follows docs/start/python.md and docs/start/machines.md with the programs of examples/tutorial: tutorial.py BUILD."""

import contextlib
import glob
import os
import pathlib
import re
import runpy
import signal
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tools/dev"))
from processes import Child, Master, until  # noqa: E402

EXAMPLES = ROOT / "examples/tutorial"
BUILD = pathlib.Path(sys.argv[1]).resolve()
ENDLESS = 1000
LIMIT_S = 200
LOADER = runpy.run_path(str(EXAMPLES / "task.py"))["make_loader"]()


def loss_of(program, argument):
    output = subprocess.check_output([sys.executable, EXAMPLES / program, argument], text=True, timeout=LIMIT_S)
    return float(re.findall(r"held-out loss (\S+)", output)[-1])


def step_of(peer, event):
    return int(peer.find(rf"{event} at step (\d+)\n", LIMIT_S)[1])


def saved_step(directory):
    """The names count samples."""
    samples = max((int(file.split("-")[1]) for file in glob.glob(f"{directory}/step-*/*.json")), default=0)
    epochs, rest = divmod(samples, len(LOADER.dataset))
    return epochs * len(LOADER) + rest // LOADER.batch_size


@contextlib.contextmanager
def new_master():
    with Master(BUILD) as master, contextlib.ExitStack() as stack:
        os.environ["PCCL_MASTER"] = master.join

        def start(epochs, directory, *launcher):
            return stack.enter_context(Child([*launcher, sys.executable, EXAMPLES / "train.py", epochs, directory]))

        yield start


def lose_one_and_then_all():
    """Returns the step of a checkpoint that only the peer a has."""
    with new_master() as start:
        a, b = start(ENDLESS, "a"), start(ENDLESS, "b")
        together = b.find(r"epoch \d+: held-out loss \S+ peers 2\n", LIMIT_S)
        a.find(re.escape(together[0]))
        until(lambda: saved_step("b"), LIMIT_S)
        b.kill()
        step = max(saved_step("a"), saved_step("b"))
        until(lambda: saved_step("a") > step, LIMIT_S)
        a.kill()
        return saved_step("a")


def leave_on_notice(saved):
    """The peer with the older checkpoint comes first."""
    with new_master() as start:
        b = start(ENDLESS, "b")
        older = step_of(b, "joined")
        assert 0 < older < saved, b.tail()
        a = start(ENDLESS, "a", BUILD / "bin/pccl-run")
        joined = step_of(a, "joined")
        # If the newer checkpoint is in a later epoch, the running body of b keeps its number and ends with that epoch.
        b.find(re.escape(a.find(r": held-out loss \S+ peers 2\n", LIMIT_S)[0]))
        # b trains while a starts. Its state stays the run's if it has made as many outer steps as the checkpoint of a by then.
        has_replaced_b = "continues from another peer's newer checkpoint" in b.log_text()
        assert joined >= saved if has_replaced_b else joined > older, a.tail()
        b.kill()
        a.process.send_signal(signal.SIGTERM)
        assert a.process.wait(60) == 75 and "finished:" not in a.log_text(), a.tail()
        assert (step := saved_step("a")) > joined
        return step


def finish(saved, epochs):
    with new_master() as start:
        a = start(epochs, "a")
        assert step_of(a, "joined") == saved, a.tail()
        return float(a.find(r"finished: held-out loss (\S+)\n", LIMIT_S)[1])


def main():
    os.environ["OMP_NUM_THREADS"] = "1"
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        saved = leave_on_notice(lose_one_and_then_all())
        epochs = saved // len(LOADER) + 1
        loss = finish(saved, epochs)
        assert finish(epochs * len(LOADER), epochs) == loss
        assert loss_of("use.py", "a/model.safetensors") == loss < 2.3
        assert loss_of("alone.py", "1") < 2.5


if __name__ == "__main__":
    main()
