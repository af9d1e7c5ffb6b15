#!/usr/bin/env bash
# Runs PyTorch's own tests of process groups on PCCL: torch_releases.sh BUILD-FOLDER. First with the PyTorch of the build's virtual
# environment, then with RELEASE in an environment of its own, for which it downloads several GB. With RELEASE, the backend in Python is tested too.
set -euo pipefail

RELEASE="${RELEASE:-2.14.1}"
build="$(cd "$1" && pwd)"
here="$(cd "$(dirname "$0")" && pwd)"
export PCCL_TORCH_BACKEND=c++  # a failed build must not select the backend in Python

run_suites() {
    for ranks in 2 3 4; do
        echo "== PyTorch $("$1" -c "import torch; print(torch.__version__)"), backend in $PCCL_TORCH_BACKEND, $ranks ranks"
        WORLD_SIZE="$ranks" "$1" "$here/helpers/pytorch_suite.py"
    done
}

PYTHONPATH="$build/python" run_suites "$build/venv/bin/python"

folder="$build/venv-torch-$RELEASE"
python="$folder/bin/python"
if [[ ! -f $folder/ready ]]; then
    "$build/venv/bin/python" -m venv "$folder"
    "$python" -m pip install --disable-pip-version-check "torch==$RELEASE" --requirement "$here/../requirements.txt"
    touch "$folder/ready"
fi
export PYTHONPATH="$build/python"
for PCCL_TORCH_BACKEND in c++ python; do
    run_suites "$python"
    log="$folder/pytest-$PCCL_TORCH_BACKEND.log"
    "$python" -m pytest -q -p no:cacheprovider -ra "$here"/torch_process_group/test_{distributed,process_groups,job_master,job_life,quantized_groups}.py \
        "$here/devices/test_torch_streams.py" | tee "$log"
done
if grep -E '^SKIPPED .*(needs PyTorch|needs PCCL_TORCH_BACKEND=python)' "$log"; then
    echo "the backend in Python is not tested: PyTorch $RELEASE has skipped the cases above. Set RELEASE to 2.14 or newer" >&2
    exit 1
fi
