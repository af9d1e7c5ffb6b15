#!/usr/bin/env bash
# Makes, once, the virtual environment in which the Python package is built and tested: venv.sh FOLDER [PART]. Does nothing if it is
# up to date. PYTHON is the interpreter (python3). Each part installs dependency groups of pyproject.toml:
#
#   --only-to-build    build
#   --only-with-torch  build and test
#   (no part)          build, test and test-rest, and apart into FOLDER/apart
set -euo pipefail

folder="$1"
here="$(cd "$(dirname "$0")" && pwd)"
python="$folder/bin/python"

# install GROUP [EARLIER-GROUP ...]. The earlier groups are named again, so that pip keeps to their limits.
install() {
    local wanted
    wanted="$("$python" "$here/requirements.py" "$@")"
    [[ -f $folder/$1.ready && $(cat "$folder/$1.ready") == "$wanted" ]] && return
    echo "python: installing the group $1 of pyproject.toml into $folder"
    "$python" -m pip install --quiet --disable-pip-version-check --no-compile --requirement /dev/stdin <<<"$wanted"
    echo "$wanted" >"$folder/$1.ready"
}

if [[ ! -x $python ]]; then
    "$here/../../cmake/require-python.sh"
    "${PYTHON:-python3}" -m venv --clear "$folder"
elif ! "$here/../../cmake/require-python.sh" "$python"; then
    echo "Also delete $folder, which was made with that Python." >&2
    exit 1
fi
install build
[[ ${2-} == --only-to-build ]] && exit 0

# import_once GROUP MODULES. Compiling all modules takes minutes, so only the imported ones are. With PYTHONDONTWRITEBYTECODE every
# process would repeat that.
import_once() {
    [[ $folder/$1.ready -nt $folder/$1.compiled ]] || return 0
    env -u PYTHONDONTWRITEBYTECODE "$python" -c "import $2"
    touch "$folder/$1.compiled"
}

# PyPI's PyTorch includes CUDA and has several GB. pip prefers the build for the CPU if PIP_EXTRA_INDEX_URL names
# https://download.pytorch.org/whl/cpu.
install test build
import_once test "pytest, torch._dynamo, torch.distributed.fsdp"
[[ ${2-} == --only-with-torch ]] && exit 0
install test-rest test build
import_once test-rest "lightning, peft, transformers.trainer"
if [[ ! $folder/apart -nt $folder/test-rest.ready ]]; then
    rm -rf "$folder/apart"
    "$python" "$here/requirements.py" apart |
        "$python" -m pip install --quiet --disable-pip-version-check --no-deps --target "$folder/apart" --requirement /dev/stdin
fi
