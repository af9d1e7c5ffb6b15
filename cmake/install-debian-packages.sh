#!/usr/bin/env bash
# Installs the missing packages of a list (by default debian-packages.txt) and prints their names. If none is missing, it does nothing
# and needs no privileges. install-debian-packages.sh [LIST [PART ...]]; a line `# PART` begins a part of the list.
# A package with the comment `# optional: REASON` is left out if apt does not know it.
set -euo pipefail

list="${1:-$(dirname "$0")/debian-packages.txt}"
parts="${*:2}"
for part in $parts; do
    grep --quiet --line-regexp "# $part" "$list" || { echo "deps: $list has no part $part" >&2; exit 2; }
done
if ! command -v dpkg-query >/dev/null; then
    echo "deps: not a Debian system; the libraries to install are those in $list"
    exit 0
fi

missing=()
native="$(dpkg --print-architecture)"
while read -r package; do
    # A package can be installed for several architectures. One without an architecture in the list is needed for this machine.
    [[ $package == *:* ]] && architecture="${package#*:}" || architecture="$native"
    dpkg-query --show --showformat='${Architecture} ${db:Status-Status}\n' "$package" 2>/dev/null |
        grep --quiet --line-regexp --extended-regexp "($architecture|all) installed" || missing+=("$package")
done < <(awk -v parts="$parts" '/^# [a-z]+$/ { part = $2 } parts == "" || index(" " parts " ", " " part " ")' "$list" | sed 's/#.*//; /^[[:space:]]*$/d')

if ((${#missing[@]} == 0)); then
    echo "deps: all packages are installed"
    exit 0
fi

echo "deps: installing ${missing[*]}"
as_root=()
if ((EUID != 0)); then
    if ! command -v sudo >/dev/null; then
        echo "deps: neither root nor sudo; run as root: apt-get install ${missing[*]}" >&2
        exit 1
    fi
    as_root=(sudo)
fi
"${as_root[@]}" apt-get update
for index in "${!missing[@]}"; do
    if reason="$(grep "^${missing[index]} # optional: " "$list")" && ! apt-cache show "${missing[index]}" &>/dev/null; then
        echo "deps: leaving out ${missing[index]}, which the sources of apt lack: ${reason#*optional: }"
        unset 'missing[index]'
    fi
done
"${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends "${missing[@]}"
