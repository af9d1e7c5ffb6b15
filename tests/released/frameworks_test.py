"""The checks of the releases that need Transformers and Lightning. Among them is recording today's build as a release."""

import importlib
import json
import shutil
import unittest
from unittest import mock

import add_release
import command_lines
import directories
import participant_states
import peer_samples
import run_choices
import seals
import torch
from guard_case import BUILD, GuardCase
from release import HERE, opened, read_list

THIRD = HERE / "c5ed40f"


class Holds(GuardCase):
    def test_states_of_participants(self):
        self.assert_all_releases_hold(participant_states)

    def test_samples_of_peers(self):
        self.assert_all_releases_hold(peer_samples)

    def test_directories(self):
        self.assert_all_releases_hold(directories)


class CanFail(GuardCase):
    def test_changed_directories_are_found(self):
        folder = opened(HERE / "0de4f35", self.folder) / directories.FOLDER
        expected = json.loads((folder / directories.EXPECTED).read_text())
        (folder / directories.EXPECTED).write_text(json.dumps({one: expected[one] for one in ("resuming plain", "resuming paused")}))
        shutil.rmtree(folder / "plain")
        shutil.copytree(folder / "finished", folder / "plain")
        for file in folder.glob("paused/step-*/*.json"):
            self.change_byte(file, 100)
        self.assert_finds(directories.breaks(BUILD, folder.parents[1]), "plain gives other results", "paused fails")

    def test_changed_states_are_found(self):
        release = self.copy(THIRD)
        for name, change in (
            ("participant/participant.pt", lambda state: state.update(position=(0, 0))),
            ("transformers/pccl_state_0.pt", lambda state: state.update(format=99)),
            ("lightning/lightning.ckpt", lambda state: state.update(callbacks={})),
        ):
            state = torch.load(release / "files" / name, weights_only=True)
            change(state)
            torch.save(state, release / "files" / name)
        texts = ("participant/ continues otherwise", "transformers/ does not load", "lightning/ continues otherwise")
        self.assert_finds(participant_states.breaks(BUILD, release), *texts)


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
