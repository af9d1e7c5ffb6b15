#!/usr/bin/env bash
# Tests the callbacks with the newest frameworks, and in other people's programs: framework_releases.sh BUILD-FOLDER.
# It downloads several GB into a virtual environment of its own.
set -euo pipefail

build="$(cd "$1" && pwd)"
here="$(cd "$(dirname "$0")" && pwd)"
python="$build/venv-frameworks/bin/python"

[[ -x $python ]] || "$build/venv/bin/python" -m venv "$build/venv-frameworks"
# The README installs the newest PyTorch, whose private names shared epochs and checkpoints use.
"$python" -m pip install --quiet --disable-pip-version-check --upgrade pytest hypothesis numpy psutil \
    torch torchvision transformers lightning accelerate deepspeed trl sentence-transformers datasets timm diffusers
PYTHONPATH="$build/python" "$python" -m pytest -q -p no:cacheprovider -ra -m "not slow" \
    "$here"/torch_loop/test_{data_order,participant,epochs,skipped_steps}.py "$here"/torch_loop/datasets_streams.py \
    "$here"/torch_frameworks/{test_frameworks,other_programs,readme_command,test_crossing}.py \
    "$here"/torch_directory/test_{directory,directory_islands}.py
