#!/usr/bin/env bash
# Makes, once, the virtual environment in which the Python package is built and tested: venv.sh FOLDER [--only-to-build]. Does nothing
# if it is up to date. PYTHON is the interpreter (python3). A PyTorch that FOLDER has already is kept.
set -euo pipefail

folder="$1"
here="$(cd "$(dirname "$0")" && pwd)"
python="$folder/bin/python"

# install LIST [more requirements]
install() {
    local list="$1" wanted
    shift
    wanted="$(cat "$here/venv.sh" "$here/$list" | sha256sum)"
    [[ -f $folder/$list.ready && $(cat "$folder/$list.ready") == "$wanted" ]] && return
    echo "python: installing $list into $folder"
    "$python" -m pip install --quiet --disable-pip-version-check --no-compile --requirement "$here/$list" "$@" || return
    echo "$wanted" >"$folder/$list.ready"
}

[[ -x $python ]] || "${PYTHON:-python3}" -m venv --clear "$folder"
install requirements.txt
[[ ${2-} == --only-to-build ]] && exit 0

# PyPI's PyTorch includes CUDA and has several GB. pip prefers the build for the CPU if PIP_EXTRA_INDEX_URL names
# https://download.pytorch.org/whl/cpu.
torch="$("$python" -c "import importlib.metadata as m; print(m.version('torch'))" 2>/dev/null || echo 2.13.0)"
if ! install requirements-test.txt "torch==$torch"; then
    echo "python: cannot install PyTorch $torch and the packages of requirements-test.txt; pip has given the reason above." >&2
    echo "The tests need them. Install any PyTorch from 2.13 on into $folder, and try again." >&2
    exit 1
fi
# Compiling all modules takes minutes, so only the imported ones are. With PYTHONDONTWRITEBYTECODE every process would repeat that.
if [[ $folder/requirements-test.txt.ready -nt $folder/compiled ]]; then
    env -u PYTHONDONTWRITEBYTECODE "$python" -c "import lightning, peft, pytest, torch.distributed.fsdp, transformers.trainer"
    touch "$folder/compiled"
fi
