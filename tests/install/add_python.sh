#!/usr/bin/env bash
# Gives the system in a folder the `python3` that pyproject.toml requires, from conda-forge: add_python.sh FOLDER. Needs micromamba.
# Only the interpreter is in PATH, so builds there use Debian's compiler and libraries.
set -euo pipefail

version="$("$(dirname "$0")/../../cmake/require-python.sh" --print)"
command -v micromamba >/dev/null || { echo "install micromamba, which fetches Python $version for the empty system" >&2 && exit 1; }
micromamba create --yes --quiet --always-copy --prefix "$1/opt/python" --relocate-prefix /opt/python \
    --override-channels --channel conda-forge "python=$version"
mkdir -p "$1/usr/local/bin"
ln -s /opt/python/bin/python3 "$1/usr/local/bin/python3"
