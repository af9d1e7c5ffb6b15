"""Holds the Python package against every release, shows that each check can fail, and records today's build as a release."""

import importlib
import json
import unittest
from unittest import mock

import add_release
import checkpoints
import command_lines
import python_names
import python_programs
import seals
from guard_case import BUILD, GuardCase
from release import HERE, read_list

import pccl
import pccl.torch

FIRST = HERE / "e9d86e7"


class Holds(GuardCase):
    def test_names(self):
        self.assert_all_releases_hold(python_names)

    def test_programs(self):
        self.assert_all_releases_hold(python_programs)

    def test_checkpoints(self):
        self.assert_all_releases_hold(checkpoints)


class CanFail(GuardCase):
    def test_removed_name_is_found(self):
        self.addCleanup(setattr, pccl.Communicator, "rank", pccl.Communicator.rank)
        del pccl.Communicator.rank
        self.assert_finds(python_names.breaks(BUILD, FIRST), "pccl.Communicator.rank is gone")

    def test_changed_parameters_are_found(self):
        with mock.patch.object(pccl.Communicator, "post", lambda self, data, to, *, timeout=None, **others: None):
            self.assert_finds(python_names.breaks(BUILD, FIRST), "post no longer begins with", "no longer has the parameter tag")

    def test_refused_setting_is_found(self):
        with mock.patch.object(pccl.torch.Local, "__init__", pccl.torch.Local.__init__.__wrapped__):
            self.assertIn("pccl.torch.Local no longer accepts sync_every", python_names.breaks(BUILD, FIRST))

    def test_failing_program_is_found(self):
        (self.folder / "programs-python.txt").write_text("import pccl\n## good\npccl.ReduceOp\n## bad\npccl.Gone\n")
        self.assert_finds(python_programs.breaks(BUILD, self.folder), "'bad' fails")

    def test_changed_checkpoints_are_found(self):
        release = self.copy(FIRST)
        self.change_byte(release / "files/CO2.checkpoint", 400)
        expected = json.loads((release / "files/checkpoints.json").read_text())
        expected["DiLoCo"]["continued"][-1] += 1e-7
        (release / "files/checkpoints.json").write_text(json.dumps({run: expected[run] for run in ("CO2", "DiLoCo")}))
        texts = ("CO2.checkpoint does not load", "DiLoCo.checkpoint gives other", "state_dict of DiLoCo gives other")
        self.assert_finds(checkpoints.breaks(BUILD, release), *texts)


class AddRelease(GuardCase):
    def test_build_holds_against_its_own_record(self):
        with mock.patch.object(command_lines, "PROGRAMS", ["pccl-master"]):  # the values of the others take 10 s to find
            release = add_release.add_release(BUILD, self.folder, "0123abc")
        for part in add_release.PARTS:
            self.assertEqual(list(importlib.import_module(part).breaks(BUILD, release)), [])
        self.assertEqual(list(seals.breaks(self.folder)), [])
        for name, line in (
            ("c-interface.txt", "value pcclTimeout 13"),
            ("command-lines.txt", "accepts pccl-master token new --role admin"),
            ("project-names.txt", "environment-variable PCCL_MASTER"),
            ("http-routes.txt", "GET /metrics 200 text/plain"),
            ("python-classes.txt", "pccl.ReduceOp pccl._enums ReduceOp"),
        ):
            self.assertIn(line, read_list(release / name))

    def test_existing_release_is_not_replaced(self):
        (self.folder / "0123abc").mkdir()
        with self.assertRaisesRegex(SystemExit, "0123abc exists"):
            add_release.add_release(BUILD, self.folder, "0123abc")


if __name__ == "__main__":
    unittest.main()
