#!/usr/bin/env bash
# Builds libpccl_cuda.so on a machine with an NVIDIA GPU, tests it and measures it, in about 15 minutes.
#
#   tests/device/gpu_check.sh [--packages FILE]  Builds in build-cuda/. Prints one table, and saves it as build-cuda/gpu-check/results.json.
#   tests/device/gpu_check.sh --emulator BUILD   The same steps on GPU 1 of the emulator, with the programs in BUILD/ and small sizes.
#   tests/device/gpu_check.sh --dry-run BUILD    A few of them on the simulated device, with the programs in BUILD/ and small sizes.
#   tests/device/gpu_check.sh --pack FILE        For a machine without network: packs the libraries that the build needs, on one that
#                                                has them (`make deps`). Copy FILE and the sources to the machine with the GPU.
#
# The exit status is 0 if all tests passed. Speeds below their bar are marked in the table and do not change it.
set -euo pipefail
cd "$(dirname "$0")/../.."

dry=
emulated=
packages=
build=build-cuda
case "${1:-}" in
  '') ;;
  --dry-run) dry=yes build=${2:?the build folder} ;;
  --emulator) emulated=yes build=${2:?the build folder} ;;
  --packages) packages=$(realpath "${2:?the file that --pack wrote}") ;;
  --pack)
    # shellcheck disable=SC2046
    dpkg -L $(sed -n '/^# libraries/,/^# data/p; /^libg[mt]/p' cmake/debian-packages.txt | grep '^lib\|^nlohmann\|^zlib') \
        libfmt-dev libhwy1 libpkgconf3 libsqlite3-0 libssl3 libuv1 libzstd1 pkgconf pkgconf-bin 2>/dev/null |
      grep -E '^/usr/(include|lib|share/pkgconfig|share/cmake|bin/pkgconf)' | sort -u |
      tar --create --gzip --no-recursion --file "${2:?the file to write}" --files-from - 2>/dev/null
    ls -lh "$2"
    exit ;;
  *) sed -n '2,11s/^# \?//p' "$0"; exit 2 ;;
esac

build=$(realpath -m "$build")
out=$build/gpu-check${emulated:+-emulated}
rm -rf "$out"
mkdir -p "$out"
failed=0

# step <seconds at most> <name> <command...>: runs one test, and notes the result. Its output is in a file, and is printed if it fails.
step() {
  local limit=$1 name=$2 begin=$SECONDS passed=true log
  shift 2
  log=$out/${name//[^a-z0-9]/-}.log
  echo "$name ..." >&2
  [ -z "$emulated" ] || limit=$((4 * limit))
  # GoogleTest accepts a filter that selects nothing.
  if ! timeout --kill-after 5 "$limit" "$@" >"$log" 2>&1 || grep --quiet ' 0 tests from' "$log"; then
    passed=false failed=1
    tail -n 30 "$log" >&2
  fi
  echo "{\"kind\": \"check\", \"name\": \"$name\", \"passed\": $passed, \"seconds\": $((SECONDS - begin))}" >>"$out/checks.txt"
}

# The libraries of another machine, in a folder of their own: unpacked into / they could replace newer ones.
use_packages() {
  local root=$build/packages
  mkdir -p "$root"
  tar --extract --file "$packages" --directory "$root"
  local libraries=$root/usr/lib/x86_64-linux-gnu
  printf '#!/bin/sh\nLD_LIBRARY_PATH=%s exec %s/usr/bin/pkgconf "$@"\n' "$libraries" "$root" >"$root/pkg-config"
  chmod +x "$root/pkg-config"
  export PKG_CONFIG=$root/pkg-config PKG_CONFIG_SYSROOT_DIR=$root CMAKE_PREFIX_PATH=$root/usr
  export PKG_CONFIG_LIBDIR=$libraries/pkgconfig:$root/usr/share/pkgconfig PKG_CONFIG_ALLOW_SYSTEM_CFLAGS=1 PKG_CONFIG_ALLOW_SYSTEM_LIBS=1
}

bin=$build/bin
kernels='DeviceElements.*:DeviceQuantized.*'
peers=2 quantized='Quantization.SmallCounts*' losses=OneHopReduceScatters long='*LargerThanASlot' megabytes=4 calls=2 python=
if [ -n "$dry" ]; then
  export PCCL_CUDA_LIBRARY=$build/lib/libpccl_simulated_device.so PCCL_SIMULATED_DELAY_US=0
  kernels='DeviceElements.ConvertEveryHalf'
  library=
elif [ -n "$emulated" ]; then
  library=$build/lib/emulator
  [ -e "$library/libpccl_cuda.so" ] || { echo "the CUDA code needs nvcc"; exit 77; }
  export PCCL_TEST_GPU=1 EMULATOR_UNUSED_DEVICE=0
  python=$build/venv/bin/python torch_device=cpu calls=1
else
  [ -z "$packages" ] || use_packages
  # The step with PyTorch needs a Python that has it, with CUDA, and nanobind.
  if python3 -c 'import nanobind, torch; assert torch.cuda.is_available()' 2>/dev/null; then python=$(command -v python3); fi
  capability=$(nvidia-smi --query-gpu=compute_cap --format=csv,noheader | head -1 | tr -d .)
  step 60 "configure" cmake --preset cuda -DPCCL_BUILD_PYTHON="$([ -n "$python" ] && echo ON || echo OFF)" -DPython_EXECUTABLE="$python" \
    -DPCCL_CUDA_CODE="sm_$capability,compute_80"
  step 900 "build" cmake --build "$build" --parallel "$(nproc)" --target pccl_cuda pccl_cuda_memory pccl-kernel-speed pccl-doctor \
    pccl-reduce-speed device_tests train_tests integration_{,fault_,device_}tests ${python:+pccl-python}
  [ "$failed" = 0 ] || exit 1
  library=$build/lib
  export PCCL_TEST_GPU=${PCCL_TEST_GPU:-0}
  peers='2 4' quantized='Quantization.*:EightBits/QuantizationError.*' losses=LargeReducesInPlace long='' megabytes=1024 calls=5 torch_device=cuda
fi
# The programs that were written for the simulated device take their memory from the GPU.
on_gpu=(env)
if [ -n "$library" ]; then
  export PCCL_CUDA_LIBRARY=$library/libpccl_cuda.so
  on_gpu+=("LD_PRELOAD=$library/libpccl_cuda_memory.so")
fi

step 60 "kernels: the bits of the host and of float64" "$bin/device_tests" --gtest_filter="$kernels"
if [ -z "$dry$emulated" ]; then
  sanitized='DeviceElements.*:DeviceQuantized.EveryFormat*'
  for tool in memcheck racecheck; do
    step 60 "compute-sanitizer $tool" compute-sanitizer --tool "$tool" --error-exitcode 1 "$bin/device_tests" --gtest_filter="$sanitized"
  done
fi
if [ -z "$dry" ]; then
  step 60 "trainers: the bits of the host" "${on_gpu[@]}" "$bin/train_tests" --gtest_filter="*TrainerOnDevice*:TrainerDevice.[WC]*-$long"
  step 40 "4 peers on the GPU lose members" "${on_gpu[@]}" PCCL_TEST_DEVICE=all "$bin/integration_fault_tests" \
    --gtest_filter="Kill.${losses}Survive"
  step 40 "quantized all-reduces on GPU and host" "${on_gpu[@]}" PCCL_TEST_DEVICE=half "$bin/integration_tests" \
    --gtest_filter="$quantized"
fi
for count in $peers; do
  step 60 "$count peers, half of them on the GPU: every type and operator" "${on_gpu[@]}" PCCL_TEST_DEVICE=half \
    "$bin/integration_tests" --gtest_filter="Peers/ReduceMatrix.*/$count"
done
unset EMULATOR_UNUSED_DEVICE
if [ -z "$dry" ]; then
  step 60 "shared state and messages, on two GPUs if there are two" "${on_gpu[@]}" "$bin/integration_device_tests" \
    --gtest_filter='DeviceState.*-*.Failed*'
  if [ -x "$python" ]; then
    step 240 "PyTorch on $torch_device: DDP, FSDP2, streams and layouts" env PYTHONPATH="$build/python" "$python" tests/device/torch_check.py "$torch_device"
  else
    echo '{"kind": "device", "name": "PyTorch was not tested: python3 needs torch with CUDA, and nanobind"}' >>"$out/checks.txt"
  fi
fi

# Measurements last: nothing else runs on the machine. Lines that are not JSON are ignored by table.py.
step 60 "speed of kernels" "$bin/pccl-kernel-speed" "$((megabytes / 4))"
step 90 "speed of all-reduces" "${on_gpu[@]}" "$bin/pccl-reduce-speed" 2 "$megabytes" "$calls"

python3 tests/device/table.py --json "$out/results.json" "$out/checks.txt" "$out"/speed-of-*.log
exit "$failed"
