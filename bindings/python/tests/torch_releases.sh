#!/usr/bin/env bash
# Runs PyTorch's own tests of process groups on PCCL: torch_releases.sh BUILD-FOLDER. It first tests both backends with the PyTorch of the
# build's virtual environment. It then tests the backend in C++ with the older RELEASE and the system's Python, and can download several GB.
set -euo pipefail

RELEASE="${RELEASE:-2.13.0}"
build="$(cd "$1" && pwd)"
here="$(cd "$(dirname "$0")" && pwd)"
export PCCL_TORCH_BACKEND  # a failed build must not select the backend in Python

# check PYTHON BUILD
check() {
    local python="$1"
    export PYTHONPATH="$2/python"
    for ranks in 2 3 4; do
        echo "== PyTorch $("$python" -c "import torch; print(torch.__version__)"), backend in $PCCL_TORCH_BACKEND, $ranks ranks"
        WORLD_SIZE="$ranks" "$python" "$here/helpers/pytorch_suite.py"
    done
    "$python" -m pytest -q -p no:cacheprovider -ra "$here"/torch_process_group/test_{distributed,process_groups,job_master,job_life,quantized_groups}.py \
        "$here/devices/test_torch_streams.py" | tee "$2/pytest-$PCCL_TORCH_BACKEND.log"
}

for PCCL_TORCH_BACKEND in c++ python; do
    check "$build/venv/bin/python" "$build"
done
if grep -E '^SKIPPED .*(needs PyTorch|needs PCCL_TORCH_BACKEND=python)' "$build/pytest-python.log"; then
    echo "the backend in Python is not tested: the cases above were skipped. Install PyTorch 2.14 or newer into $build/venv" >&2
    exit 1
fi

"$here/system_python.sh" "$build"
folder="$build-system/venv-torch-$RELEASE"
if [[ ! -f $folder/ready ]]; then
    "$build-system/venv/bin/python" -m venv "$folder"
    "$folder/bin/python" -m pip install --disable-pip-version-check "torch==$RELEASE" --requirement "$here/../requirements.txt"
    touch "$folder/ready"
fi
PCCL_TORCH_BACKEND=c++
check "$folder/bin/python" "$build-system"
