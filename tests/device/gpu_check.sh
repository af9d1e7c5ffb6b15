#!/usr/bin/env bash
# Tests and measures PCCL on an NVIDIA GPU, with programs that are already built. `gpu_check.sh --help` lists the parts.
#
# It runs in a source tree with a build, or in an unpacked kit (check/kit.py). PYTHON names the interpreter that has PyTorch.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
python=$here/../../build/venv/bin/python
[ -x "$python" ] || python=python3
exec "${PYTHON:-$python}" "$here/check/main.py" "$@"
