#!/usr/bin/env bash
# Makes, once, the virtual environment in which the Python package is built and tested: venv.sh FOLDER [PART]. Does nothing if it is
# up to date. PYTHON is the interpreter (python3). A PyTorch that FOLDER has already is kept.
#
#   --only-to-build    requirements.txt
#   --only-with-torch  those, and PyTorch
#   (no part)          those, and requirements-test.txt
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

# import_once NAME MODULES. Compiling all modules takes minutes, so only the imported ones are. With PYTHONDONTWRITEBYTECODE every
# process would repeat that.
import_once() {
    [[ $folder/$1.ready -nt $folder/$1.compiled ]] || return 0
    env -u PYTHONDONTWRITEBYTECODE "$python" -c "import $2"
    touch "$folder/$1.compiled"
}

# PyPI's PyTorch includes CUDA and has several GB. pip prefers the build for the CPU if PIP_EXTRA_INDEX_URL names
# https://download.pytorch.org/whl/cpu.
# Python 3.10 gets the last release that supports it.
torch="$("$python" -c "import importlib.metadata as m; print('torch==' + m.version('torch'))" 2>/dev/null || echo 'torch<2.17')"
install_with_torch() {
    install "$1" "$torch" && return
    echo "python: cannot install $torch and the packages of $1; pip has given the reason above." >&2
    echo "The tests need them. Install any PyTorch from 2.13 on into $folder, and try again." >&2
    exit 1
}
install_with_torch requirements-torch.txt
import_once requirements-torch.txt "pytest, torch._dynamo, torch.distributed.fsdp"
[[ ${2-} == --only-with-torch ]] && exit 0
install_with_torch requirements-test.txt
import_once requirements-test.txt "lightning, peft, transformers.trainer"
