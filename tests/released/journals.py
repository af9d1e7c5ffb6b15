"""Journals of the master: files/members.journal has two members, and files/ended.journal is of a run that all have left."""

import contextlib
import json
import sqlite3
import subprocess

from release import LIMIT_S, Failure, MasterDidNotStart, response_to, scratch, started, until

MEMBERS = {"members.journal": 2, "ended.journal": 0}
ENDLESS_STEPS = 10**12
POLL_S = 0.02


def members_at(master):
    with response_to(master, "/api/v1/status") as response:
        return json.load(response).get("world_size")


def comes_true(condition):
    """The status page and the log follow the run with a delay."""
    with contextlib.suppress(Failure):
        return until(condition, LIMIT_S, every_s=POLL_S)
    return False


def reaches(master, members):
    return comes_true(lambda: members_at(master) == members)


def has_read(master, members):
    """Members of an older protocol are dropped at once, so only the log has their number."""
    return comes_true(lambda: f"a run with {members} members" in master.log.read_text()) if members else reaches(master, 0)


def write_journal(build, journal, members):
    """The master ends first, so that the journal keeps the members that have not left."""
    with contextlib.ExitStack() as peers, build.master(journal) as master:
        for _ in range(2):
            peers.enter_context(started(build.program("hello"), master.address, ENDLESS_STEPS, stdout=subprocess.DEVNULL))
        joined = reaches(master, 2)
        if members == 0:
            peers.close()
        if not joined or not reaches(master, members):
            raise RuntimeError(f"the run for {journal.name} did not reach {members} members. Check that build/bin/hello runs")


def record(build, release):
    for name, members in MEMBERS.items():
        with scratch() as folder:
            write_journal(build, folder / name, members)
            with contextlib.closing(sqlite3.connect(folder / name)) as database:
                database.execute("VACUUM INTO ?", [str(release / "files" / name)])


def breaks(build, release):
    for name, members in MEMBERS.items():
        with scratch() as folder:  # a master writes to its journal
            (folder / name).touch(0o600)
            (folder / name).write_bytes((release / "files" / name).read_bytes())
            try:
                with build.master(folder / name) as master:
                    if not has_read(master, members):
                        yield f"a master does not find {members} members in {name}:\n{master.log.read_text()}"
            except MasterDidNotStart as error:
                yield f"a master does not start from {name}: {error}"
