"""Prints the requirements of dependency groups of pyproject.toml for pip, one per line: requirements.py GROUP...

`pip install --group` would build PCCL for an entry such as `pccl[torch]`. This script lists that extra's packages instead."""

import pathlib
import re
import sys
import tomllib
from collections.abc import Iterable, Iterator

SETTINGS = tomllib.loads(pathlib.Path(__file__).with_name("pyproject.toml").read_text())


def expanded(requirements: Iterable[str]) -> Iterator[str]:
    """Replaces each `pccl[EXTRA]` by the packages of the extra, and gives a build tool the version of [build-system]."""
    of_build = {re.split(r"[^\w-]", one)[0]: one for one in SETTINGS["build-system"]["requires"]}
    for requirement in requirements:
        if extras := re.fullmatch(r"pccl\[(.+)\]", requirement):
            for extra in extras[1].split(","):
                yield from expanded(SETTINGS["project"]["optional-dependencies"][extra])
        else:
            yield of_build.get(requirement, requirement)


def main(names: list[str]) -> None:
    groups = SETTINGS["dependency-groups"]
    if not names or not set(names) <= groups.keys():
        sys.exit(f"usage: requirements.py GROUP...; the groups are {', '.join(groups)}")
    print(*dict.fromkeys(expanded(one for name in names for one in groups[name])), sep="\n")


if __name__ == "__main__":
    main(sys.argv[1:])
