"""Records today's build as a release, and holds the build against that record."""

import importlib
import unittest

import add_release
import seals
from guard_case import BUILD, GuardCase
from release import opened


class AddRelease(GuardCase):
    def test_build_holds_against_its_own_record(self):
        release = opened(add_release.add_release(BUILD, self.folder, "0123abc"), self.folder / "opened")
        for part in add_release.PARTS:
            self.assertEqual(list(importlib.import_module(part).breaks(BUILD, release)), [])
        self.assertEqual(list(seals.breaks(self.folder)), [])

    def test_existing_release_is_not_replaced(self):
        (self.folder / "0123abc").mkdir()
        with self.assertRaisesRegex(SystemExit, "0123abc exists"):
            add_release.add_release(BUILD, self.folder, "0123abc")


if __name__ == "__main__":
    unittest.main()
