#!/usr/bin/env bash
# Runs PyTorch's own tests of process groups on PCCL, and then PCCL's tests of its backend: torch_releases.sh BUILD-FOLDER. It uses
# the PyTorch of the build's virtual environment.
set -euo pipefail

build="$(cd "$1" && pwd)"
here="$(cd "$(dirname "$0")" && pwd)"
python="$build/venv/bin/python"
export PYTHONPATH="$build/python"

version="$("$python" -c "import pccl.torch; pccl.torch.ProcessGroupPCCL; import torch; print(torch.__version__)")"
for ranks in 2 3 4; do
    echo "== PyTorch $version, $ranks ranks"
    WORLD_SIZE="$ranks" "$python" "$here/helpers/pytorch_suite.py"
done
"$python" -m pytest -q -p no:cacheprovider -ra "$here/torch_process_group" "$here/devices/test_torch_streams.py"
