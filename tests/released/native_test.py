"""Opens the files of every release that need no Python package, and shows that each check can fail."""

import contextlib
import sqlite3
import unittest

import journals
import master_samples
import perf_results
import seals
from guard_case import BUILD, GuardCase
from release import HERE, output_of

FIRST, SECOND = HERE / "e9d86e7", HERE / "b2c7941"


class Holds(GuardCase):
    def test_files_of_releases_only_grow(self):
        self.assertEqual(list(seals.breaks(HERE)), [])

    def test_journals(self):
        self.assert_all_releases_hold(journals)

    def test_samples_of_the_master(self):
        self.assert_all_releases_hold(master_samples)

    def test_perf_results(self):
        self.assert_all_releases_hold(perf_results)


class CanFail(GuardCase):
    def test_changed_byte_of_a_journal_is_found(self):
        journal = self.copy(SECOND) / "files/members.journal"
        with contextlib.closing(sqlite3.connect(f"file:{journal}?immutable=1", uri=True)) as database:
            (members,) = database.execute("SELECT value FROM facts WHERE name = 'members'").fetchone()
        self.change_byte(journal, journal.read_bytes().index(members) + len(members) // 2)
        self.assert_finds(journals.breaks(BUILD, self.folder / SECOND.name), "does not start from members.journal")

    def test_other_lineage_and_removed_wait_are_found(self):
        release = self.copy(HERE / "6a69657")
        (release / "files/lineage").write_text("1234567")
        (release / "files/waits/probes.json").rename(release / "files/waits/gone.json")
        found = (sentence for sentence in master_samples.breaks(BUILD, release) if "etcd/" not in sentence)
        self.assert_finds(found, "run.journal does not wait", "the wait gone")

    def test_removed_key_of_results_is_found(self):
        release = self.copy(FIRST)
        results = release / perf_results.FILE
        results.write_text(results.read_text().replace("{", '{"gone": 1,', 1))
        self.assert_finds(perf_results.breaks(BUILD, release), ".gone (number)")

    def test_changed_files_of_a_release_are_found(self):
        release = self.copy(FIRST)
        seals.seal_new_files(self.folder)
        self.change_byte(release / "files/CO2.checkpoint", 100)
        (release / "files/perf.json").rename(release / "files/new.json")
        changes = ("CO2.checkpoint has changed", "perf.json is gone")
        self.assert_finds(seals.breaks(self.folder), *changes, "new.json is not in SHA256SUMS")
        seals.seal_new_files(self.folder)
        self.assert_finds(seals.breaks(self.folder), *changes)

    def test_file_that_is_sealed_again_is_found(self):
        release = self.copy(FIRST)
        seals.seal_new_files(self.folder)
        git = ("git", "-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false")
        for words in (["init", "--initial-branch=main"], ["add", seals.LEDGER], ["commit", "--no-verify", "-m", "seal"]):
            output_of(*git, *words, cwd=self.folder)
        self.change_byte(release / "files/CO2.checkpoint", 100)
        (self.folder / seals.LEDGER).unlink()
        seals.seal_new_files(self.folder)
        self.assert_finds(seals.breaks(self.folder), "has lost a line")


if __name__ == "__main__":
    unittest.main()
