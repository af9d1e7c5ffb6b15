#!/usr/bin/env bash
# Provides, on Debian 12, the compiler and the libraries for another system: dependencies.sh windows|macos. Needs micromamba.
# They go to build-SYSTEM/deps, where the preset of that name finds them. Does nothing if they are up to date.
set -euo pipefail

system="${1-}"
here="$(cd "$(dirname "$0")" && pwd)"
deps="$(dirname "$(dirname "$here")")/build-$system/deps"
# conda-forge has no newer Python for these systems. The module uses the stable ABI, so it works with later versions too.
python=3.14
case $system in
windows) platform=win-64 prefix="$deps/conda/Library" more=(ucrt) ;;
macos) platform=osx-arm64 prefix="$deps/conda" more=() ;;
*) echo "usage: dependencies.sh windows|macos" >&2 && exit 64 ;;
esac
"$here/../require-python.sh"
"$here/../install-debian-packages.sh" "$here/debian-packages.txt" "$system"
has_python() { compgen -G "$deps/conda/conda-meta/python-${python}[.-]*" >/dev/null; }
has_python && cmp --silent "$0" "$deps/ready" && exit 0
command -v micromamba >/dev/null || { echo "deps: install micromamba, which fetches the libraries for $system" >&2 && exit 1; }
has_python || rm -rf "$(dirname "$deps")"  # it was built for another Python
mkdir -p "$deps/sources/lists/partial"

if [[ ! -e $prefix/include/zstd.h ]]; then
    CONDA_OVERRIDE_WIN=10 CONDA_OVERRIDE_OSX=13.3 micromamba create --yes --quiet --prefix "$deps/conda" --platform "$platform" \
        --override-channels --channel conda-forge 'openssl=3.*' zstd libsqlite "python=$python" "${more[@]}" ||
        { echo "deps: micromamba could not install Python $python and the libraries for $platform from conda-forge" >&2 && exit 1; }
fi
[[ -x $deps/venv/bin/pip ]] || python3 -m venv "$deps/venv"
"$deps/venv/bin/pip" install --quiet "$(python3 "$here/../../bindings/python/requirements.py" build | grep ^nanobind)"
if [[ $system == macos ]]; then
    "$deps/venv/bin/pip" install --quiet 'ziglang==0.17.*'
    zig=("$deps"/venv/lib/*/site-packages/ziglang/zig)
    for tool in "cc -target aarch64-macos.13.3" "c++ -target aarch64-macos.13.3" ar ranlib; do
        printf '#!/bin/sh\nexec "%s" %s "$@"\n' "${zig[0]}" "$tool" >"$deps/zig-${tool%% *}"
        chmod +x "$deps/zig-${tool%% *}"
    done
fi

# Libraries that are only headers come from this machine.
for name in asio asio.hpp xxhash.h spdlog fmt nlohmann CLI; do
    ln -sfn "/usr/include/$name" "$prefix/include/$name"
done

# The others are compiled from Debian's sources. The list of sources is private, so the machine's own stays as it is.
cd "$deps/sources"
echo "deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bookworm main" >sources.list
apt=(apt-get --quiet=2 -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD")
"${apt[@]}" update
"${apt[@]}" source libuv1 highway cpp-httplib
cp cpp-httplib-*/httplib.h "$prefix/include"

# compile SOURCE TARGET OPTION...
compile() {
    cmake -S "$1" -B "built-$2" -G Ninja --toolchain "$here/$system.cmake" -DCMAKE_BUILD_TYPE=Release -DBUILD_TESTING=OFF "${@:3}" >/dev/null
    cmake --build "built-$2" --target "$2"
}
compile libuv1-*/ uv_a
cp built-uv_a/libuv_a.a "$prefix/lib/libuv.a"
cp -r libuv1-*/include/* "$prefix/include"
compile highway-*/ hwy -DHWY_ENABLE_CONTRIB=OFF -DHWY_ENABLE_EXAMPLES=OFF -DHWY_ENABLE_TESTS=OFF
cp built-hwy/libhwy.a "$prefix/lib"
cp -r highway-*/hwy "$prefix/include"
cp "$here/dependencies.sh" "$deps/ready"
