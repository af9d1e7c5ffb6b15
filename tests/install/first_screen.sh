#!/usr/bin/env bash
# Types the commands of README.md's section "Install" on an empty Debian 12, the same as that of clean_machine.sh, and prints the time of
# each. It then trains with the README's program, through a kill and a newcomer. The clone has the last commit. Needs root,
# and micromamba for the machine's Python.
set -euo pipefail

root="$(cd "$(dirname "$0")/../.." && pwd)"
machine="$(mktemp -d)"
trap 'rm -rf --one-file-system "$machine"' EXIT

debootstrap --variant=minbase bookworm "$machine" >/dev/null
chmod 755 "$machine"
"$root/tests/install/add_python.sh" "$machine"
cp /etc/resolv.conf "$machine/etc/"
echo "127.0.0.1 localhost" >"$machine/etc/hosts" # an installer or a container engine writes this file
cp /etc/ssl/certs/ca-certificates.crt "$machine/root/ca.crt" # of a proxy, if this machine has one
git clone --quiet "$root" "$machine/root/origin"

{
    cat <<'END'
set -e
times=
trap 'printf "\nthe commands, in minutes and seconds:\n%s" "$times"' EXIT
typed() {
    local begin=$SECONDS
    echo "\$ $1"
    eval "$1"
    times+="$(printf '%4d:%02d  %s' $(((SECONDS - begin) / 60)) $(((SECONDS - begin) % 60)) "$1")"$'\n'
}
cd ~
END
    sed -n '/^## Install/,/^## Run/{ s/ URL / origin /; s/^    //p; }' "$machine/root/origin/README.md" |
        while read -r command; do printf 'typed %q\n' "$command"; done
    # shellcheck disable=SC2016 # the machine expands it
    echo 'typed "python tests/readme/train_with_torch.py $(command -v pccl-master)"'
} >"$machine/root/commands"

# The mounts end with their namespace. In a chroot, the tests could make no namespaces of their own.
# shellcheck disable=SC2016
unshare --mount --pid --fork --kill-child bash -ec '
    mount --bind "$1" "$1" && cd "$1"
    mount -t proc proc proc && mount --rbind /dev dev && mount --rbind /sys sys
    pivot_root . mnt && /bin/umount --lazy /mnt
    exec /usr/bin/env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root DEBIAN_FRONTEND=noninteractive PIP_CERT=/root/ca.crt \
        bash /root/commands </dev/null' - "$machine"
