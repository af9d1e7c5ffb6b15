"""Runs the commands of docs/start and docs/operate that begin with a program of PCCL, on this machine.

    commands.py ROOT BUILD         needs the Python package in the build folder

A command that is not in COMMANDS fails the test: add a row that says how to run it. The tests in tests/examples run those for several machines.
"""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/dev"))
from processes import Child, free_port  # noqa: E402

COMMAND = re.compile(r"^(?:    )?((?:PCCL_MASTER=(?:'[^']*'|\$\([^)]*\)) )?pccl-[a-z]+(?: [^#|\n]*?)?) *(?:[#|][^\n]*)?$", re.MULTILINE)
WRONG_COMMAND_LINE = 64
JOIN = "'pccl://...'"


def serves(session, command):
    """A master that takes peers."""
    session.stop_master()
    listen = f"127.0.0.1:{session.port}"
    command = command.replace("0.0.0.0:48148", listen).replace(" :48148", f" {listen}") if "--listen" in command else f"{command} --listen {listen}"
    session.master = Child(["bash", "-c", f"exec {command} --token-file join"], cwd=session.folder, env=session.environment)
    session.master.name = command
    session.master.find("listening on", 10)


def waits(session, command):
    """A master that cannot reach its store, and tries again."""
    done = subprocess.run(["timeout", "2", "bash", "-c", f"exec {command}"], cwd=session.folder, env=session.environment, capture_output=True, text=True, check=False)
    assert done.returncode in (0, 124) and "etcd" in done.stderr, f"{command}: {done.returncode} {done.stderr}"


def succeeds(session, command, peers=1, allowed=(0,)):
    running = [Child(["timeout", "100", "bash", "-c", command], cwd=session.folder, env=session.environment, stdout=subprocess.PIPE,
                     stderr=subprocess.STDOUT).process for _ in range(peers)]
    outputs = [(one.communicate()[0], one.returncode) for one in running]
    assert all(status in allowed for _, status in outputs), f"{command}: {outputs}"
    return outputs[0][0]


def of_three(session, command):
    # Status 1 of pccl-doctor: this machine has a problem.
    succeeds(session, command.replace("256M", "1M"), peers=3, allowed=(0, 1) if "doctor" in command else (0,))


def merges(session, command):
    for trace in re.findall(r"peer\d\.json", command):
        succeeds(session, f"PCCL_MASTER=$(cat join) {sys.executable} -c 'import pccl; c = pccl.Communicator(); c.connect(); c.write_trace(\"{trace}\"); c.close()'")
    succeeds(session, command)


def names_a_token(session, command):
    newest = succeeds(session, f"pccl-master token list --port {session.port}").split("\n")[-2].split()[0]
    succeeds(session, re.sub(r"revoke \w+", f"revoke {newest}", command))


def runs_a_trainer(session, command):
    """The tutorial's program, with few samples and a folder for its bucket."""
    assert "finished" in succeeds(session, f"PCCL_MASTER=$(cat join) {command.replace('s3://', '')}")


def finds_nothing_to_share(session, command):
    """Without the trainer. bindings/python/tests/command_line/test_share.py has real ones."""
    command = command.replace("trl sft", "true").replace("--host", f"--host=127.0.0.1:{free_port()}")
    assert "nothing has attached" in succeeds(session, command, allowed=(1,))


def runs_elsewhere(_session, _command):
    """In tests/examples/machines_test.py, on several machines."""


def relays(session, command):
    assert "accepted" in succeeds(session, command.replace("pccl-relay", "timeout 2 pccl-relay --listen 127.0.0.1:0"), allowed=(0, 124))


def reaches_the_run(session, command):
    """There is no such peer."""
    output = succeeds(session, f"{command} --yes", allowed=range(WRONG_COMMAND_LINE))
    assert ("peer 3 is not kept out" if "let-in" in command else "no peer 3") in output, output


def finds_no_trainer(session, command):
    assert "no trainer" in succeeds(session, f"{command} --yes", allowed=(3,))


def changes_the_run(session, command):
    assert "done" in succeeds(session, f"{command} --yes")


# The commands in the order in which they run. The last master is the one of the later commands.
COMMANDS = {
    "pccl-master --cert": serves,
    "pccl-master --ha ": waits,
    "pccl-master --listen": serves,
    "pccl-master --journal": serves,
    "pccl-master --relay": serves,
    "pccl-master --advertise": serves,
    "pccl-master --remove-stragglers-after": serves,
    "pccl-master": serves,
    "pccl-master token new": succeeds,
    "pccl-master token show": succeeds,
    "pccl-master token list": succeeds,
    "pccl-status": succeeds,
    "pccl-perf --peers 3": of_three,
    "pccl-trace merge": merges,
    "pccl-doctor --machines 3": of_three,
    "pccl-run torchrun": runs_elsewhere,
    "pccl-run --share": finds_nothing_to_share,
    "pccl-run": runs_a_trainer,
    "pccl-relay": relays,
    "pccl-ctl": changes_the_run,
    "pccl-ctl --token-file admin.token drain": reaches_the_run,
    "pccl-ctl --token-file admin.token remove": reaches_the_run,
    "pccl-ctl --token-file admin.token let-in": reaches_the_run,
    "pccl-ctl --token-file admin.token pause": finds_no_trainer,
    "pccl-master token revoke": names_a_token,
}


def row_of(command):
    """The longest beginning in COMMANDS."""
    plain = re.sub(r"^PCCL_MASTER=\S+(?: /\S+\))? ", "", command)
    rows = [row for row in COMMANDS if plain == row or (row != "pccl-master" and plain.startswith(row))]
    assert rows, f"{command!r} is not in COMMANDS of {__file__}"
    return max(rows, key=len)


class Session:
    def __init__(self, folder, root, build):
        self.folder, self.master = folder, None
        self.environment = {**os.environ, "HOME": str(folder), "XDG_STATE_HOME": str(folder / "state"), "PATH": f"{build}/bin:{os.environ['PATH']}",
                            "PYTHONPATH": f"{build}/python", "METADATA_URL": f"http://127.0.0.1:{free_port()}", "no_proxy": "*",
                            "RES_OPTIONS": "attempts:0"}
        self.port = free_port()
        shutil.copy(root / "examples/tutorial/train.py", folder)
        (folder / "task.py").write_text((root / "examples/tutorial/task.py").read_text() + "_held_out = _training = _training[:256]\n")
        for secret in ("ha.key", "etcd.password"):
            (folder / secret).write_text("0" * 64)
            (folder / secret).chmod(0o600)
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-keyout", "master.key", "-out", "master.pem", "-subj", "/CN=localhost"],
                       cwd=folder, check=True, capture_output=True)
        shutil.copy(folder / "master.pem", folder / "peers-ca.pem")
        self.names = {"/var/lib/pccl/token": str(folder / "join"), "/var/lib/pccl": str(folder), "/usr/share/pccl/notices": str(root / "tools/notices"),
                      JOIN: f"$(cat {folder}/join)", "python ": f"{sys.executable} "}

    def run(self, command):
        row = row_of(command)
        for documented, here in self.names.items():
            command = command.replace(documented, here)
        command = re.sub(r"\b10\.0\.0\.(\d+)\b", r"127.0.1.\1", command)  # the pages' addresses belong to other machines
        if command.startswith("pccl-master token") and "--journal" not in command:
            command += f" --port {self.port}"  # each test has a port of its own
        COMMANDS[row](self, command)
        print(f"{COMMANDS[row].__name__.replace('_', ' ')}: {command}", flush=True)

    def stop_master(self):
        if self.master:
            self.master.stop(10)
            self.master = None


def main():
    root, build = (pathlib.Path(path).resolve() for path in sys.argv[1:3])
    pages = [*(root / "docs/start").glob("*.md"), *(root / "docs/operate").glob("*.md")]
    found = {command.strip() for page in pages for command in COMMAND.findall(page.read_text())}
    for page in pages:
        assert not re.search(r"(python|py|torchrun|sbatch) [^`\n]*\btrain\.py(?! \d+ \S)", page.read_text()), f"{page}: train.py needs EPOCHS and DIRECTORY"
    order = list(COMMANDS)
    with tempfile.TemporaryDirectory(prefix="pccl-commands-") as name:
        session = Session(pathlib.Path(name), root, build)
        try:
            for command in sorted(found, key=lambda one: (order.index(row_of(one)), one)):
                session.run(command)
        finally:
            session.stop_master()
    unused = set(order) - {row_of(command) for command in found}
    assert not unused, f"no page has these rows of COMMANDS any more: {unused}"


if __name__ == "__main__":
    main()
