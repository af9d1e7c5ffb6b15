name: test
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true
env:
  # PyPI's PyTorch includes CUDA, which would fill the runner's disk. With this index, pip takes the build for the CPU.
  PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu

jobs:
  build-and-test:
    name: ${{ matrix.name }}
    runs-on: ubuntu-latest
    container:
      image: python:3.15-bookworm
      options: --privileged  # the tests of routers, and the count of packets that leave the machine, need namespaces
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        # A commit gets the jobs whose result is the same each time. The search and the long checks run at night.
        name: >-
          ${{ fromJSON(contains(fromJSON('["push", "pull_request"]'), github.event_name)
                       && '["ci", "clang", "macos", "docs"]'
                       || '["soak", "emulator", "asan", "tsan", "posix", "windows"]') }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - name: Keep the compiler's cache
        uses: actions/cache@v4
        with:
          path: ~/.cache/ccache
          key: ccache-${{ matrix.name }}-${{ github.sha }}
          restore-keys: ccache-${{ matrix.name }}-
      - name: Install nvcc, with which the CUDA code runs on the emulator
        if: contains(fromJSON('["ci", "soak", "emulator"]'), matrix.name)
        run: |
          python3 -m pip install --target /opt/nvidia 'cuda-toolkit[nvcc,cudart,cccl,crt,nvvm,culibos]==13.0.*'
          cuda=/opt/nvidia/nvidia/cu13
          ln -s lib "$cuda/lib64"
          ln -s libcudart.so.13 "$cuda/lib/libcudart.so"
          echo "$cuda/bin" >>"$GITHUB_PATH"
      - uses: mamba-org/setup-micromamba@v2
        if: contains(fromJSON('["windows", "macos"]'), matrix.name)
        with:
          init-shell: none
      - name: Run
        run: |
          git config --global --add safe.directory "$PWD"
          case ${{ matrix.name }} in
            ci) .ci/run ;;
            clang)
              make deps python
              apt-get install --yes --no-install-recommends clang
              CC=clang CXX=clang++ cmake --preset dev
              cmake --build --preset dev
              ctest --preset dev -L 'unit|sim' ;;
            soak) make soak MINUTES=120 ;;
            emulator | posix | windows) make test-${{ matrix.name }} ;;
            *) make ${{ matrix.name }} ;;
          esac

  commits:
    runs-on: ubuntu-latest
    if: github.event_name == 'pull_request'
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: python3 tools/dev/check_commits.py "origin/${{ github.base_ref }}..HEAD"
