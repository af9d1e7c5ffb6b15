#!/usr/bin/env bash
# Makes wheels that install without a compiler, in BUILD/wheels: wheels.sh BUILD. They serve the Python that pyproject.toml
# requires, and all later ones.
#
# With micromamba, the compiler, the libraries and Python come from conda-forge. The wheels then work on x86-64 and on 64-bit ARM with glibc
# 2.28 or newer, such as Debian 10, RHEL 8 and Ubuntu 20.04. PCCL_WHEEL_PROCESSORS defaults to
# "x86_64 aarch64". Those for x86-64 have the library for GPUs, built with CUDA 12.8: it works with the drivers of a PyTorch for CUDA 12.
#
# Without it, they come from this machine. The wheels work on machines of its kind with its glibc or a newer one.
#
# A wheel without libsodium would be slow on every machine, so the build fails without it, unless PCCL_SODIUM is OFF.
set -euo pipefail

build="$(realpath "$1")"
root="$(cd "$(dirname "$0")/../.." && pwd)"
export CMAKE_GENERATOR=Ninja PIP_DISABLE_PIP_VERSION_CHECK=1
"$build/venv/bin/python" -m pip install --quiet auditwheel patchelf
raw="$(mktemp -d)"
trap 'rm -rf "$raw" "$root/build-wheel"' EXIT
mkdir -p "$build/wheels"

# make PYTHON [OPTION ...]: one wheel, with the libraries that it needs. auditwheel names the oldest glibc with which it works, and fails if
# that is newer than $plat requires. It accepts only platforms of this machine's processor, so the name of the wheel is checked as well.
plat=auto
make() {
    local requested="$plat" wheel
    [[ $plat == *"$(uname -m)" ]] || requested=auto
    rm -rf "$root/build-wheel" "$raw"/*.whl "$raw/repaired"
    "$1" -m pip wheel --quiet --no-deps --wheel-dir "$raw" --config-settings=build-dir="$root/build-wheel" \
        --config-settings=cmake.define.PCCL_SODIUM="${PCCL_SODIUM:-ON}" "${@:2}" "$root"
    PATH="$build/venv/bin:$PATH" "$build/venv/bin/auditwheel" repair --plat "$requested" --wheel-dir "$raw/repaired" "$raw"/*.whl
    wheel="$(basename "$raw"/repaired/*.whl)"
    if [[ $plat != auto ]] && ! [[ $wheel =~ manylinux_2_([0-9]+)_ && ${BASH_REMATCH[1]} -le $(cut -d_ -f3 <<<"$plat") ]]; then
        echo "wheels: $wheel needs a newer glibc than $plat allows" >&2
        exit 1
    fi
    mv "$raw/repaired/$wheel" "$build/wheels/"
}

# environment FOLDER PLATFORM PACKAGE ...
environment() {
    [[ -d $build/conda/$1/conda-meta ]] && return
    echo "wheels: installing from conda-forge into $build/conda/$1: ${*:3}"
    micromamba create --yes --quiet --prefix "$build/conda/$1" --platform "linux-$2" --override-channels --channel conda-forge "${@:3}"
}

# Highway of Debian 12 for that processor: that of conda-forge needs the libgcc of GCC 12.
highway() {
    local folder="$build/conda/$1" debian="${1/x86_64/amd64}" lists="$build/conda/apt" package
    [[ -d $folder/include/hwy ]] && return
    debian="${debian/aarch64/arm64}"
    mkdir -p "$lists/partial" "$lists/archives/partial"
    local apt=(apt-get -qq -o APT::Architecture="$debian" -o APT::Architectures="$debian" -o Dir::State::lists="$lists" -o Dir::Cache="$lists"
        -o APT::Sandbox::User=)
    "${apt[@]}" update
    (cd "$raw" && "${apt[@]}" download libhwy1 libhwy-dev)
    for package in "$raw"/libhwy*.deb; do dpkg-deb --extract "$package" "$raw/highway"; done
    cp -P "$raw"/highway/usr/lib/*/libhwy.so* "$folder/lib/"
    cp -r "$raw/highway/usr/include/hwy" "$folder/include/"
    sed "s|^prefix=.*|prefix=$folder|; s|^libdir=.*|libdir=$folder/lib|" "$raw"/highway/usr/lib/*/pkgconfig/libhwy.pc >"$folder/lib/pkgconfig/libhwy.pc"
    rm -r "$raw"/highway "$raw"/*.deb
}

if ! command -v micromamba >/dev/null; then
    echo "wheels: micromamba is not installed, so the wheels need the glibc of this machine ($(ldd --version | head -1 | grep -o '[0-9.]*$')) or a newer one"
    CC="${CC:-/usr/bin/cc}" CXX="${CXX:-/usr/bin/c++}" make "$build/venv/bin/python"
else
    version="$("$root/cmake/require-python.sh" --print)"
    export CONDA_TOOLS="$build/conda/tools" CONDA_TARGET CONDA_LIBRARIES CONDA_PYTHON AUDITWHEEL_LD_LIBRARY_PATH
    environment tools 64 'gxx_linux-64=14' 'gxx_linux-aarch64=14' 'sysroot_linux-64=2.28' \
        'sysroot_linux-aarch64=2.28' 'cuda-nvcc_linux-64=12.8' asio cli11 cpp-httplib nlohmann_json spdlog xxhash
    for CONDA_TARGET in ${PCCL_WHEEL_PROCESSORS:-x86_64 aarch64}; do
        platform="${CONDA_TARGET/x86_64/64}"
        environment "$CONDA_TARGET" "$platform" 'openssl>=3.1,<4' 'libsqlite!=3.53.4' libuv zstd ncurses zlib  # 3.1 uses VAES; 3.53.4 for ARM needs ICU
        highway "$CONDA_TARGET"
        CONDA_LIBRARIES="$build/conda/$CONDA_TARGET"
        "$build/venv/bin/python" "$root/bindings/python/relocate.py" "$CONDA_LIBRARIES"
        mkdir -p "$CONDA_LIBRARIES/static"
        ln -sf "$("$CONDA_TOOLS/bin/$CONDA_TARGET-conda-linux-gnu-g++" -print-file-name=libstdc++.a)" "$CONDA_LIBRARIES/static/"
        AUDITWHEEL_LD_LIBRARY_PATH="$CONDA_LIBRARIES/lib"
        plat="manylinux_2_28_$CONDA_TARGET"
        options=(--config-settings=cmake.define.CMAKE_TOOLCHAIN_FILE="$root/cmake/conda-forge.cmake")
        cuda=OFF  # this nvcc has the runtime of x86-64 only
        [[ $CONDA_TARGET != x86_64 ]] || cuda=ON
        options+=(--config-settings=cmake.define.PCCL_BUILD_CUDA="$cuda")
        environment "python$version" 64 "python=$version" pip
        CONDA_PYTHON="$build/conda/python$version"
        echo "wheels: building for Python $version on $CONDA_TARGET"
        # Python reports these names for its machine, which is the one that the wheel is for.
        _PYTHON_HOST_PLATFORM="linux-$CONDA_TARGET" \
            SETUPTOOLS_EXT_SUFFIX=".cpython-${version/./}-$CONDA_TARGET-linux-gnu.so" \
            make "$CONDA_PYTHON/bin/python" "${options[@]}"
        [[ $cuda == OFF ]] || "$build/venv/bin/python" -m zipfile --list "$raw"/*.whl | grep pccl/libpccl_cuda.so
    done
fi
ls "$build/wheels"/*.whl
