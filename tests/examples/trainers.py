"""The tests of several machines use this trainer, and these ways to wait for an event."""

import functools
import json
import pathlib
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/dev"))
from processes import Child, until  # noqa: E402, F401

TRAINER = """
import numpy as np, pccl, sys
with pccl.Communicator() as communicator:
    communicator.connect()
    values = np.ones(1000, np.float32)
    while not communicator.leave_requested:
        try:
            if communicator.are_peers_pending():
                communicator.update_topology()
            if communicator.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) > 1:
                communicator.all_reduce(values, values, op=pccl.ReduceOp.AVG)
        except pccl.PCCLError as error:
            print("continues after:", error, flush=True)
    communicator.disconnect()
print("left the run", flush=True)
"""
eventually = functools.partial(until, limit_s=40, every_s=0.1)


def members_of(build, token, run=subprocess.run):
    """The peers of a run. `token`: the file with its join string."""
    if not token.exists():
        return []
    done = run([build / "bin/pccl-status", "--token-file", token, "--json"], capture_output=True, text=True, timeout=20)
    return [member["peer"] for member in json.loads(done.stdout)["members"]] if done.stdout else []
