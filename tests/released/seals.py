"""Makes sure that the files of releases only grow in number. SHA256SUMS has the digest of each, and never loses a line.

Run as a program, it adds the lines of new files.
"""

import hashlib
import re
import shutil

from release import HERE, read_list, releases, run, write_list

LEDGER = "SHA256SUMS"


def present(home):
    """{path: digest} of the files of all releases."""
    files = sorted(path for release in releases(home) for path in release.rglob("*") if path.is_file())
    return {path.relative_to(home).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def sealed_lines(home):
    return read_list(home / LEDGER) if (home / LEDGER).exists() else []


def published_lines(home):
    """The lines of stored files that the main branch had, up to the commit on which this tree is based. None without history."""
    for branch in ("origin/main", "main", "HEAD") if shutil.which("git") else ():
        base = run("git", "merge-base", "HEAD", branch, cwd=home)
        if base.returncode == 0:
            log = run("git", "log", "--patch", "--no-color", "--format=", base.stdout.strip(), "--", LEDGER, cwd=home)
            return set(re.findall(r"^\+(\w+  \w+/files\b.*)$", log.stdout, re.MULTILINE))
    return set()


def seal_new_files(home):
    lines = sealed_lines(home)
    known = {line.split("  ", 1)[1] for line in lines}
    write_list(home / LEDGER, lines + [f"{digest}  {path}" for path, digest in present(home).items() if path not in known])


def breaks(home):
    files, lines = present(home), sealed_lines(home)
    sealed = [line.split("  ", 1) for line in lines]
    for digest, path in sealed:
        if files.get(path) != digest:
            yield f"{path} {'has changed' if path in files else 'is gone'}. The files of a release never change: restore it"
    for path in sorted(files.keys() - {path for _, path in sealed}):
        yield f"{path} is not in {LEDGER}. Run tests/released/seals.py to add it"
    for line in sorted(published_lines(home) - set(lines)):
        yield f"{LEDGER} has lost a line. Restore it and its file: {line}"


if __name__ == "__main__":
    seal_new_files(HERE)
