"""Samples of a peer's files that add_release.py does not record. A release has those whose content was new in it.

files/leave is a leave file of pccl-run. files/experts.tar.gz has the random images, the last checkpoint and the model of the
first peer of `experts.py --peers 2 --experts 2 --steps 100`.
"""

import argparse
import concurrent.futures
import contextlib
import os
import shutil
import sys
import tarfile
from unittest import mock

import torch
from journals import comes_true
from release import HERE, scratch

import pccl
import pccl.torch

sys.path.append(str(HERE.parents[1] / "examples/experts"))
import compare  # noqa: E402
import experts  # noqa: E402


def leaves_within_a_round(build, sample):
    """Only the deadline makes a peer leave before the end of its round."""
    with scratch() as folder, build.master() as master, mock.patch.dict(os.environ, PCCL_LEAVE_FILE=str(folder / "leave")):
        peer = pccl.torch.DiLoCo(torch.nn.Linear(1, 1), communicator=pccl.Communicator(master.address), sync_every=10**9)
        with contextlib.suppress(pccl.torch.Unfinished), peer:
            (folder / "leave").symlink_to(sample)
            has_left = comes_true(lambda: peer.step().left)
        return has_left


def experts_resume(build, sample):
    """Two peers resume from the checkpoint. No step is left, so they must gather the expert of the stored model."""
    with scratch() as folder, build.master() as master, tarfile.open(sample) as archive:
        for member in archive:
            (folder / member.name).write_bytes(archive.extractfile(member).read())
        shutil.copy(folder / "checkpoint-0.pt", folder / "checkpoint-1.pt")
        options = dict(peers=2, experts=2, steps=100, router_steps=1, data=folder, out=folder, groups=master.address)

        def resume(rank):
            with pccl.Communicator(master.address) as everyone:
                experts.run(argparse.Namespace(rank=rank, **options), everyone)

        def stored_values():
            model = compare.Ensemble(folder / "model-0.pt")
            return [tensor.tolist() for tensor in (*model.experts[0].parameters(), *model.space.values())]

        then = stored_values()
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            list(pool.map(resume, range(2)))
        return stored_values() == then


def breaks(build, release):
    if (sample := release / "files/leave").exists() and not leaves_within_a_round(build, sample):
        yield "a peer ignores the deadline of the leave file"
    if (sample := release / "files/experts.tar.gz").exists() and not experts_resume(build, sample):
        yield "the checkpoint of examples/experts gives another model than it gave the release"
