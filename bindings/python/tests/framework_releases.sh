#!/usr/bin/env bash
# Tests the callbacks with the oldest and the newest supported frameworks, and in other people's programs:
# framework_releases.sh BUILD-FOLDER. Each end has a virtual environment of its own, for which it downloads several GB.
set -euo pipefail

build="$(cd "$1" && pwd)"
here="$(cd "$(dirname "$0")" && pwd)"

# check BUILD NAME MORE-TESTS PACKAGE...
check() {
    local folder="$1/venv-frameworks-$2" more
    export PYTHONPATH="$1/python"
    [[ -x $folder/bin/python ]] || "$1/venv/bin/python" -m venv "$folder"
    read -ra more <<<"$3"
    shift 3
    "$folder/bin/python" -m pip install --quiet --disable-pip-version-check pytest hypothesis numpy psutil "$@"
    "$folder/bin/python" -m pytest -q -p no:cacheprovider -ra -m "not slow" \
        "$here/torch_loop/test_data_order.py" "$here/torch_loop/test_participant.py" \
        "$here/torch_frameworks/test_frameworks.py" "${more[@]/#/$here/}"
}

"$here/system_python.sh" "$build"
check "$build-system" oldest "" torch==2.4.1 transformers==4.46.3 lightning==2.4.0 accelerate==1.1.1
# LLaMA-Factory and axolotl pin these.
for release in 5.6.0 5.14.1; do
    check "$build-system" pinned "torch_loop/test_accumulation.py torch_frameworks/test_best_model.py torch_frameworks/test_epochs_frameworks.py" \
        torch==2.14.1 "transformers==$release" lightning accelerate
done

# The README installs the newest PyTorch, whose private names shared epochs and checkpoints use.
check "$build" latest "torch_frameworks/other_programs.py torch_frameworks/readme_command.py torch_frameworks/test_crossing.py \
    torch_loop/test_epochs.py torch_directory/test_directory.py torch_directory/test_directory_islands.py \
    torch_loop/test_skipped_steps.py" \
    --upgrade torch torchvision transformers lightning accelerate deepspeed trl sentence-transformers datasets timm diffusers
