#!/usr/bin/env bash
# Installs the packages and the wheel on an empty Debian 12, in a folder, and uses them: clean_machine.sh BUILD. `make test-packages` runs
# it as root, with micromamba. With TORCH=<a wheel of PyTorch>, it also trains with the program of the README.
set -euo pipefail

build="$(realpath "$1")"
root="$(cd "$(dirname "$0")/../.." && pwd)"
log="$build/clean-machine.log"
machine="$(mktemp -d)"
init= # of the container
trap '[[ $? == 0 ]] || tail -20 "$log" >&2; [[ -z $init ]] || kill -9 "$init"; wait; umount "$machine/proc" "$machine/dev" 2>/dev/null; rm -rf --one-file-system "$machine"' EXIT

say() { echo "== $*"; }
in_machine() { env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root DEBIAN_FRONTEND=noninteractive PIP_CERT=/new/ca.crt chroot "$machine" "$@"; }
must() { "$@" || { echo "failed: $*" >&2; exit 1; }; }
must_not() { ! "$@" || { echo "must fail: $*" >&2; exit 1; }; }

say "an empty Debian 12"
debootstrap --variant=minbase bookworm "$machine" >"$log" 2>&1
mount -t proc proc "$machine/proc"
mount --bind /dev "$machine/dev"
chmod 755 "$machine"
cp /etc/resolv.conf "$machine/etc/"
echo 'Dpkg::Use-Pty "0";' >"$machine/etc/apt/apt.conf.d/pty"
mkdir "$machine/new" "$machine/newer"
cp "$build"/packages/*.deb "$build"/wheels/*-abi3-*"$(uname -m)"*.whl "$root/examples/hello/train.py" "$root/examples/hello/hello.c" "$machine/new/"
cp /etc/ssl/certs/ca-certificates.crt "$machine/new/ca.crt" # of a proxy, if this machine has one

say "install"
in_machine sh -c 'apt-get update -qq && apt-get install -qq -y --no-install-recommends /new/libpccl2_*.deb /new/pccl_*.deb' >>"$log" 2>&1
in_machine pccl-perf -t 3 -b 64K -e 64K -n 5 | tail -2
must test -e "$machine/usr/lib/systemd/system/pccl-master.service"
in_machine pccl-doctor >/dev/null || true  # no master runs
in_machine sh -ec 'pccl-master --journal /root/run > /root/out 2>/dev/null & sleep 1; pccl-status; kill $!; wait'

say "the systemd unit"
in_machine sh -ec 'apt-get install -qq -y --no-install-recommends systemd-sysv; systemctl enable pccl-master' >>"$log" 2>&1
umount "$machine/proc" "$machine/dev"
timeout -k 5 60 systemd-nspawn --directory "$machine" --private-network --register=no --keep-unit --boot >>"$log" 2>&1 </dev/null &
for _ in $(seq 100); do [[ -s $machine/var/lib/private/pccl/token ]] && break || sleep 0.2; done
init="$(pgrep -n -x systemd)"
in_container() { timeout -k 1 20 nsenter --target "$init" --all "$@"; }
must in_container sh -c 'PCCL_MASTER=$(cat /var/lib/pccl/token) pccl-status'
in_container sh -c 'kill -9 $(systemctl show --property MainPID --value pccl-master)'
sleep 3
must in_container sh -c 'PCCL_MASTER=$(cat /var/lib/pccl/token) pccl-events' # it was started again, and has continued the run
kill -9 "$init"
init=
wait
mount -t proc proc "$machine/proc"
mount --bind /dev "$machine/dev"

must in_machine sh -c 'pccl-doctor --master 127.0.0.1:1 | grep "^good  *records"' # the package has libsodium

say "compile a program"
in_machine sh -ec 'apt-get install -qq -y --no-install-recommends /new/libpccl-dev_*.deb gcc libc6-dev pkg-config
    gcc -D_GNU_SOURCE -o /root/hello /new/hello.c $(pkg-config --cflags --libs pccl)' >>"$log" 2>&1

say "upgrade, remove and purge"
for package in libpccl2 libpccl-dev pccl; do
    dpkg-deb -R "$build"/packages/"$package"_*.deb "$machine/newer/tree"
    sed -i -E 's/^Version: .*/Version: 99.0.0/; s/libpccl2 \(= [^)]*\)/libpccl2 (= 99.0.0)/' "$machine/newer/tree/DEBIAN/control"
    dpkg-deb -b "$machine/newer/tree" "$machine/newer/$package.deb" >/dev/null
    rm -r "$machine/newer/tree"
done
in_machine sh -c 'apt-get install -qq -y /newer/*.deb' >>"$log" 2>&1
must in_machine dpkg-query --show --showformat='${Package} ${Version}\n' pccl libpccl2 libpccl-dev
in_machine pccl-master --version
in_machine sh -c 'apt-get purge -qq -y pccl libpccl2 libpccl-dev' >>"$log" 2>&1
must_not in_machine sh -c 'find /usr /etc /var/lib/pccl -name "*pccl*" -not -path "/usr/share/doc/*" 2>/dev/null | grep .'

say "the wheel, with nothing but pip"
"$root/tests/install/add_python.sh" "$machine" >>"$log" 2>&1
in_machine sh -ec 'python3 -m venv /root/venv; /root/venv/bin/pip install --quiet /new/pccl-*.whl' >>"$log" 2>&1
in_machine /root/venv/bin/pccl-perf -t 3 -b 64K -e 64K -n 5 | tail -1
in_machine /root/venv/bin/python -c 'import pccl; print("pccl", pccl.__version__)'
must in_machine sh -c '/root/venv/bin/pccl-doctor --master 127.0.0.1:1 | grep "^good  *records"'
# A module that exports C++ symbols crashes in a process that has loaded another version of them, as PyTorch does with libstdc++.
nm --dynamic --defined-only "$machine"/root/venv/lib/python3.??/site-packages/pccl/_pccl*.so >"$machine/root/exported"
must_not grep -m 1 ' _Z' "$machine/root/exported"
if [[ -n ${TORCH:-} ]]; then
    say "the program of the README"
    cp "$TORCH" "$machine/new/"
    in_machine sh -ec '/root/venv/bin/pip install --quiet /new/torch-*.whl numpy
        /root/venv/bin/pccl-master > /root/out 2>&1 & master=$!; sleep 1
        trap "kill $master; wait $master" EXIT
        timeout 300 /root/venv/bin/python /new/train.py - 100 > /dev/null & other=$!
        timeout 300 /root/venv/bin/python /new/train.py - 100 > /root/trained; wait $other
        grep "^outer step 100:" /root/trained'
fi
say "all well"
