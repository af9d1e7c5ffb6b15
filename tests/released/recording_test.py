"""Records today's build as a release, and holds the build against that record."""

import importlib
import unittest
from unittest import mock

import add_release
import command_lines
import run_choices
import seals
from guard_case import BUILD, GuardCase
from release import opened, read_list


class AddRelease(GuardCase):
    @mock.patch.multiple(run_choices, CHOSEN=["resume=own"], SEEDS=0, SEEDS_IN_SAMPLE=0)
    def test_build_holds_against_its_own_record(self):
        with mock.patch.object(command_lines, "PROGRAMS", ["pccl-master"]):  # the values of the others take 10 s to find
            release = opened(add_release.add_release(BUILD, self.folder, "0123abc"), self.folder / "opened")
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
