"""Runs examples/hello/auto.py, which docs/training/methods.md names: train_with_torch.py MASTER-PROGRAM.

Two peers train, one is killed, and a newcomer joins. All must print the same weight at each evaluation.
"""

import contextlib
import os
import pathlib
import re
import signal
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tools/dev"))
from processes import Child, Master  # noqa: E402

LINE = re.compile(r"^step (\d+): \d+ peers, weight (\S+)\n", re.MULTILINE)
ROUNDS = r"(step \d+: 2 peers.*\n(\[pccl.*\n)*){3}"


def weights(peer):
    return {int(step): weight for step, weight in LINE.findall(peer.text())}


def main():
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it, and the peers would inherit that
    with Master(sys.argv[1]) as master, contextlib.ExitStack() as stack:
        os.environ["PCCL_MASTER"] = master.address

        def start():
            return stack.enter_context(Child([sys.executable, ROOT / "examples/hello/auto.py"]))

        survivor, killed = start(), start()
        survivor.find(ROUNDS, 120)
        killed.find(ROUNDS)
        killed.kill()
        newcomer = start()
        newcomer.find(ROUNDS, 120)
        joined, last = min(weights(newcomer)), max(weights(newcomer))
        survivor.find(rf"step {last}:.*\n")
        assert joined > max(weights(killed)), f"the newcomer began at step {joined}"
        common = [(step, weight) for peer in (killed, newcomer) for step, weight in weights(peer).items() if step <= last]
        expected = weights(survivor)
        assert all(expected.get(step, weight) == weight for step, weight in common), f"{common} differ from {expected}"
        assert weights(newcomer)[last] == expected[last]
        assert len(set(expected.values())) > 4, "the model does not change"
        for peer in (newcomer, survivor):
            peer.signal(signal.SIGINT)
            assert peer.process.wait(60) == -signal.SIGINT, peer.tail()
    print(f"pccl.torch: a peer was killed, a newcomer joined at step {joined}, and {len(common)} evaluations had equal bits")


if __name__ == "__main__":
    main()
