#!/usr/bin/env bash
# Fails, and says how to get a newer Python, if an interpreter is older than pyproject.toml requires: require-python.sh [INTERPRETER].
# The default is PYTHON, or else python3. `require-python.sh --print` prints the required version.
set -euo pipefail

required="$(sed -n 's/^requires-python = ">=\(.*\)"$/\1/p' "$(dirname "$0")/../pyproject.toml")"
if [[ ${1-} == --print ]]; then
    echo "$required"
    exit 0
fi

python="${1:-${PYTHON:-python3}}"
if found="$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null)"; then
    printf '%s\n' "$required" "$found" | sort --check=quiet --version-sort && exit 0
    problem="$python is Python $found"
else
    problem="$python cannot be started"
fi
cat >&2 <<END
PCCL needs Python $required or newer, and $problem.
Get it in one of these ways, so that \`python3 --version\` shows it, and repeat your command:
  with micromamba or conda:  micromamba create -n pccl -c conda-forge python=$required pip && micromamba activate pccl
  with pyenv:                pyenv install $required && pyenv global $required
  in a container:            the image python:$required-bookworm
END
exit 1
