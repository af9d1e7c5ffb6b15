"""Records the stored files of the commit that is checked out, in a new folder tests/released/COMMIT. Run it after `.ci/run`:

build/venv/bin/python tests/released/add_release.py
"""

import importlib
import shutil
import sys

import seals
from release import FILES, HERE, Build, output_of, pack, private_environment, scratch

PARTS = ("journals", "perf_results", "checkpoints", "exact_checkpoints", "auto_checkpoints", "remembered_runs",
         "participant_states", "directories", "autosaves", "pickles", "streams")  # fmt: skip


def add_release(build, home, commit):
    """Returns the new folder. It appears only when it is complete."""
    if (home / commit).exists():
        sys.exit(f"the release cannot be added: {home / commit} exists, and the files of a release never change")
    with scratch() as folder:
        (folder / commit / "files").mkdir(parents=True)
        for part in PARTS:
            importlib.import_module(part).record(build, folder / commit)
        pack(folder / commit / "files", folder / commit / FILES)
        shutil.copytree(folder / commit, home / commit, ignore=shutil.ignore_patterns("files"))
    seals.seal_new_files(home)
    return home / commit


def main():
    if len(sys.argv) > 1:
        sys.exit(__doc__)
    build = Build.from_environment()
    if changed := output_of("git", "status", "--short", "--untracked-files=no", cwd=build.source):
        sys.exit(f"the release cannot be added: these files differ from the commit. Commit or restore them first\n{changed}")
    commit = output_of("git", "rev-parse", "--short=8", "HEAD", cwd=build.source).strip()
    output_of("cmake", "--build", build.folder, timeout=None)
    sys.path.insert(0, str(build.folder / "python"))
    with private_environment():
        print(f"{add_release(build, HERE, commit)} is recorded. Commit it together with {seals.LEDGER}")


if __name__ == "__main__":
    main()
