"""Opens the trainers' checkpoints of every release, and shows that each check can fail."""

import contextlib
import json
import sqlite3
import unittest

import auto_checkpoints
import checkpoints
import exact_checkpoints
import remembered_runs
from guard_case import BUILD, GuardCase
from release import HERE, opened

FIRST, THIRD, FIFTH = HERE / "e9d86e7", HERE / "c5ed40f", HERE / "272259f"


class Holds(GuardCase):
    def test_checkpoints(self):
        self.assert_all_releases_hold(checkpoints)

    def test_exact_checkpoints(self):
        self.assert_all_releases_hold(exact_checkpoints)

    def test_checkpoints_of_auto_diloco(self):
        self.assert_all_releases_hold(auto_checkpoints)

    def test_remembered_runs(self):
        self.assert_all_releases_hold(remembered_runs)


class CanFail(GuardCase):
    def test_changed_checkpoints_are_found(self):
        release = self.copy(FIRST)
        self.change_byte(release / "files/CO2.checkpoint", 400)
        expected = json.loads((release / "files/checkpoints.json").read_text())
        expected["DiLoCo"]["continued"][-1] += 1e-7
        (release / "files/checkpoints.json").write_text(json.dumps({run: expected[run] for run in ("CO2", "DiLoCo")}))
        texts = ("CO2.checkpoint does not load", "DiLoCo.checkpoint gives other", "state_dict of DiLoCo gives other")
        self.assert_finds(checkpoints.breaks(BUILD, release), *texts)

    def test_changed_exact_checkpoints_are_found(self):
        release = self.copy(THIRD)
        self.change_byte(release / "files/CO2.exact", 400)
        expected = json.loads((release / "files/exact.json").read_text())
        expected["DiLoCo"]["joined"]["own"][-1] += 1e-7
        (release / "files/exact.json").write_text(json.dumps({run: expected[run] for run in ("CO2", "DiLoCo")}))
        texts = ("CO2.exact does not load", "DiLoCo.exact gives other", "state_dict of DiLoCo gives other")
        self.assert_finds(exact_checkpoints.breaks(BUILD, release), *texts)

    def test_lost_steps_in_flight_are_found(self):
        release = opened(FIFTH, self.folder)
        folder, name = release / auto_checkpoints.FOLDER, "plain-in_flight-0.exact"
        expected = folder / auto_checkpoints.EXPECTED
        expected.write_text(json.dumps({name: json.loads(expected.read_text())[name]}))
        (folder / name).with_suffix(".checkpoint").replace(folder / name)
        self.assert_finds(auto_checkpoints.breaks(BUILD, release), "model, model after more steps, average of both peers")

    def test_forgotten_run_is_found(self):
        release = opened(FIFTH, self.folder)
        with contextlib.closing(sqlite3.connect(release / remembered_runs.JOURNAL)) as database, database:
            database.execute("DELETE FROM facts WHERE name = 'runs'")
        self.assert_finds(remembered_runs.breaks(BUILD, release), "has forgotten its run")


if __name__ == "__main__":
    unittest.main()
