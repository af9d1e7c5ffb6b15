"""Types the commands of the README and the guides on emulated hosts with home links, some seconds apart: machines.py BUILD.

Steps are stretched, as if each machine had its own processor. The test counts them instead of seconds.
"""

import contextlib
import os
import pathlib
import re
import runpy
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tools/dev"), str(ROOT / "tests/netlab")]
import lab  # noqa: E402
from processes import Child, until  # noqa: E402

BUILD, EXAMPLES = pathlib.Path(sys.argv[1]).resolve(), ROOT / "examples/tutorial"
PAGES, STEP_S = ("README.md", "docs/start/machines.md"), (0.02, 0.02, 0.03)
COMMANDS = (
    (PAGES[0], r"PCCL_MASTER=.*train\.py"),
    (PAGES[1], r"PCCL_MASTER=.*train\.py"),
    (PAGES[1], r"PCCL_MASTER=.*--notice.*train\.py"),
)
EPOCHS, LIMIT_S = 2, 150
STRETCH = """
import time
from torch.optim.optimizer import register_optimizer_step_post_hook
_steps = open("steps", "ab", 0)
register_optimizer_step_post_hook(lambda *_: (_steps.write(b"."), time.sleep({})))
"""


def typed(page, start):
    return re.search(rf"(?m)^ *({start}.*)$", (ROOT / page).read_text())[1]


def check_first_screen():
    diff = re.search(r"(?s)```diff\n(.*?)```", (ROOT / "README.md").read_text())[1]
    for line in diff.splitlines():
        program = re.sub(r"#.*|\s", "", (EXAMPLES / ("alone.py" if line[0] == "-" else "train.py")).read_text())
        assert re.sub(r"\.\.\.|\s", "", line[1:]) in program.replace(",)", ")"), line
    for line in re.search(r"(?s)```c\n(.*?)```", (ROOT / "README.md").read_text())[1].splitlines():
        assert line in (ROOT / "examples/hello/hello.c").read_text(), line


@contextlib.contextmanager
def fleet(folder, count=3):
    """Its end kills the master and all machines."""
    with lab.Lab(4, delay="10ms") as network:
        network.run(0, "ip route add default dev wan0".split())  # the join string has the address of that route
        master = typed(PAGES[1], "pccl-master --journal").replace("/var/lib/pccl", str(folder)).split()
        Child([BUILD / "bin" / master[0], *master[1:]], lab=network).find("listening")
        join = until(lambda: network.join_file.exists() and network.join_file.read_text().strip(), LIMIT_S)
        environment = {"PATH": f"{pathlib.Path(sys.executable).parent}:{BUILD}/bin:{os.environ['PATH']}", "PCCL_MASTER_FILE": ""}
        peers = []
        for host, (page, start), step_s in zip(range(1, count + 1), COMMANDS, STEP_S, strict=False):
            network.limit_access(host, 10_000_000)
            (home := folder / str(host)).mkdir(exist_ok=True)
            (home / "train.py").write_text((EXAMPLES / "train.py").read_text())
            (home / "task.py").write_text((EXAMPLES / "task.py").read_text() + STRETCH.format(step_s))
            command = typed(page, start).replace("pccl://...", join).replace("--notice aws", "")
            command = re.sub(r"\S*train\.py \d+ \S+$", f"train.py {EPOCHS} checkpoints", command)
            peers.append(Child(["bash", "-c", command], lab=network, host=host, cwd=home, env=environment))
            time.sleep(2)
        yield peers
        for peer in peers:
            peer.kill()


def final_losses(peers):
    losses = {peer.find(r"finished: held-out loss (\S+)\n", LIMIT_S)[1] for peer in peers}
    assert all(peer.process.wait(60) == 0 for peer in peers)
    return losses


def survive(folder):
    with fleet(folder) as peers:
        peers[0].find(r"epoch 0: ", LIMIT_S)
        until(lambda: list(folder.glob("*/checkpoints/model.safetensors")), LIMIT_S)
    before = [(folder / f"{host}/steps").stat().st_size for host in (1, 2, 3)]
    assert max(before) < 0.8 * len(runpy.run_path(str(EXAMPLES / "task.py"))["make_loader"]()), before
    with fleet(folder) as peers:
        assert int(peers[0].find(r"joined at step (\d+)\n", LIMIT_S)[1]) > 0
        [loss] = final_losses(peers)
    with Child([sys.executable, EXAMPLES / "use.py", folder / "3/checkpoints/model.safetensors"]) as use:
        assert use.find(r"loss (\S+)\n", LIMIT_S)[1] == loss and float(loss) < 2.3


def main():
    os.environ["OMP_NUM_THREADS"] = "1"
    check_first_screen()
    if reason := lab.why_not():
        print(reason)
        sys.exit(77)
    with tempfile.TemporaryDirectory() as folder:
        survive(pathlib.Path(folder))


if __name__ == "__main__":
    main()
