"""The checks of the releases that need Transformers and Lightning."""

import json
import shutil
import unittest

import autosaves
import directories
import participant_states
import peer_samples
import pickles
import streams
import torch
from guard_case import BUILD, GuardCase
from release import HERE, opened

THIRD = HERE / "c5ed40f"


class Holds(GuardCase):
    def test_states_of_participants(self):
        self.assert_all_releases_hold(participant_states)

    def test_samples_of_peers(self):
        self.assert_all_releases_hold(peer_samples)

    def test_directories(self):
        self.assert_all_releases_hold(directories)

    def test_autosaves(self):
        self.assert_all_releases_hold(autosaves)

    def test_pickles(self):
        self.assert_all_releases_hold(pickles)

    def test_streams(self):
        self.assert_all_releases_hold(streams)


class CanFail(GuardCase):
    def test_moved_classes_and_changed_fields_are_found(self):
        folder = opened(HERE / "7a496827", self.folder) / pickles.FOLDER
        self.replace(folder / "status.json", '"outer_steps": 2', '"outer_steps": 3')
        for name in ("status", "lightning", "transformers"):
            file = folder / f"{name}.pickle"
            file.write_bytes(file.read_bytes().replace(b"pccl.torch._", b"pccl.torch.x"))
        texts = "status.pickle does not load", "status.pt gives another", "lightning.pickle does not", "transformers.pickle does"
        self.assert_finds(pickles.breaks(BUILD, folder.parents[1]), *texts)

    def test_changed_autosaves_are_found(self):
        folder = opened(HERE / "47bc0c8", self.folder) / autosaves.FOLDER
        expected = json.loads((folder / autosaves.EXPECTED).read_text())
        names = "transformers-finished", "lightning-unfinished", "lightning-stages"
        (folder / autosaves.EXPECTED).write_text(json.dumps({name: expected[name] for name in names}))
        for marker in folder.glob("transformers-finished/**/whole.json"):
            self.replace(marker, '"is_final"', '"renamed"')
        for file in folder.glob("lightning-unfinished/**/state.ckpt"):
            file.write_bytes(bytes(file.stat().st_size))
        for marker in folder.glob("lightning-stages/**/whole.json"):
            marker.write_text(json.dumps(json.loads(marker.read_text()) | {"sizes": {"/absent": 1}}))
        texts = "transformers-finished gives other results", "lightning-unfinished fails", "lightning-stages gives other results"
        self.assert_finds(autosaves.breaks(BUILD, folder.parents[1]), *texts)

    def test_changed_directories_are_found(self):
        folder = opened(HERE / "0de4f35", self.folder) / directories.FOLDER
        expected = json.loads((folder / directories.EXPECTED).read_text())
        (folder / directories.EXPECTED).write_text(
            json.dumps({one: expected[one] for one in ("resuming plain", "resuming paused")})
        )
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


if __name__ == "__main__":
    unittest.main()
