"""files/unfinished.journal remembers a run that its only trainer has left without finishing. files/unfinished.checkpoint is that
trainer's. Only a master that has read this memory lets the checkpoint win over a run that a fresh trainer has begun since.
"""

import concurrent.futures
import contextlib
import sqlite3

import torch
from master_samples import private_copy
from release import LIMIT_S, scratch, until

import pccl
import pccl.torch

JOURNAL, CHECKPOINT = "files/unfinished.journal", "files/unfinished.checkpoint"
FIRST_STEP = 10**6  # a fresh trainer does not pass it


@contextlib.contextmanager
def trainer_at(address):
    with pccl.Communicator(address) as communicator:
        yield pccl.torch.DiLoCo(torch.nn.Linear(1, 1), communicator=communicator, sync_every=1)


def record(build, release):
    with scratch() as folder:
        with pccl.MasterNode("127.0.0.1:0", journal=folder / "journal") as master:
            master.run()
            with trainer_at(master.join_string) as trainer:
                trainer.start_at(FIRST_STEP)
                trainer.join(timeout=LIMIT_S)
                trainer.step()
                trainer.save(release / CHECKPOINT)
            until(lambda: not master.status()["members"], LIMIT_S)
            master.command("end_wait")  # a lost member in the journal would make its run known too
        with contextlib.closing(sqlite3.connect(folder / "journal")) as database:
            database.execute("VACUUM INTO ?", [str(release / JOURNAL)])


def breaks(build, release):
    if not (release / JOURNAL).exists():  # the release's master remembered no runs
        return

    def resume():
        with trainer_at(master.address) as trainer:
            trainer.load(private_copy(release / CHECKPOINT, folder))
            trainer.join(timeout=LIMIT_S)
            return trainer.status.inner_steps

    with scratch() as folder, build.master(private_copy(release / JOURNAL, folder)) as master:
        with trainer_at(master.address) as fresh, concurrent.futures.ThreadPoolExecutor(1) as pool:
            fresh.join(timeout=LIMIT_S)
            fresh.step()
            resumed = pool.submit(resume)
            until(lambda: resumed.done() or fresh.step(timeout=LIMIT_S).rejoined, LIMIT_S)
    if resumed.result() < FIRST_STEP:
        yield f"a master with {JOURNAL} has forgotten its run: the checkpoint continues at step {resumed.result()}"
