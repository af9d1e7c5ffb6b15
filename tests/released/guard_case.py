"""The base of the guard's tests."""

import contextlib
import shutil
import unittest

from release import Build, opened, private_environment, releases, scratch

BUILD = Build.from_environment()


class GuardCase(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        stack.enter_context(private_environment())
        self.folder = stack.enter_context(scratch())

    def assert_all_releases_hold(self, part):
        self.assertGreaterEqual(len(releases()), 3)
        folders = [opened(release, self.folder) for release in releases()]
        found = [f"{release.name}: {sentence}" for release in folders for sentence in part.breaks(BUILD, release)]
        if found:
            self.fail("\n".join(["", *found, "docs/internals/testing.md has the promise about stored files"]))

    def assert_finds(self, sentences, *expected):
        """Each sentence contains one of the expected texts, in their order."""
        sentences = list(sentences)
        self.assertEqual(len(sentences), len(expected), sentences)
        for sentence, text in zip(sentences, expected, strict=True):
            self.assertIn(text, sentence)

    def copy(self, path):
        """A copy of a folder that the test can change."""
        return shutil.copytree(path, self.folder / path.name)

    def replace(self, path, old, new):
        self.assertIn(old, path.read_text())
        path.write_text(path.read_text().replace(old, new))

    def change_byte(self, path, offset):
        content = bytearray(path.read_bytes())
        content[offset] ^= 1
        path.write_bytes(content)
