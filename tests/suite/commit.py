"""Derives a number from the checked-out commit. It selects the seeds, the moments and the sanitizer of a run of the tests."""

import pathlib
import subprocess


def number():
    """Returns the value of the first six digits of the commit's hash, or 0 outside a git tree."""
    command = "git rev-parse --verify -q HEAD"
    name = subprocess.run(command, shell=True, cwd=pathlib.Path(__file__).parent, capture_output=True, check=False).stdout
    return int(name[:6] or b"0", 16)


if __name__ == "__main__":
    print(number())
