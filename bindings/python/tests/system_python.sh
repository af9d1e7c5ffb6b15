#!/usr/bin/env bash
# Builds the package for the system's Python into BUILD-system: system_python.sh BUILD. The tests of old PyTorch releases need this,
# because PyTorch has no build for Python 3.15 before its release 2.15.
set -euo pipefail

build="$(cd "$1" && pwd)-system"
root="$(cd "$(dirname "$0")/../../.." && pwd)"

PYTHON=/usr/bin/python3 "$root/bindings/python/venv.sh" "$build/venv" --only-to-build
cmake -S "$root" --preset release -B "$build" -DPCCL_BUILD_TESTS=OFF -DPCCL_BUILD_PYTHON=ON >/dev/null
cmake --build "$build" --parallel "$(nproc)" --target pccl-python pccl-programs
