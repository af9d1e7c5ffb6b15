name: test
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
env:
  # PyPI's PyTorch includes CUDA, which would fill the runner's disk. With this index, pip takes the build for the CPU.
  PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu

jobs:
  build-and-test:
    name: ${{ matrix.name }}
    runs-on: ubuntu-latest
    container:
      image: debian:12
      options: --privileged  # the tests of routers, and the count of packets that leave the machine, need namespaces
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: gcc, packages: python3-pip, nvcc: true, command: .ci/run && make test-emulator}
          - {name: clang, packages: clang, command: "make deps python && CC=clang CXX=clang++ cmake --preset dev && cmake --build --preset dev && ctest --preset dev -L 'unit|sim'"}
          - {name: asan, command: make deps asan}
          - {name: tsan, command: make deps tsan}
          - {name: posix, command: make test-posix}
          - {name: windows, packages: bzip2, micromamba: true, command: make test-windows}
          - {name: macos, packages: bzip2, micromamba: true, command: make macos}
          - {name: docs, command: make docs}
    steps:
      - name: Install git and make
        run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make ${{ matrix.packages }}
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
        if: matrix.nvcc
        run: |
          python3 -m pip install --target /opt/nvidia 'cuda-toolkit[nvcc,cudart,cccl,crt,nvvm,culibos]==13.0.*'
          cuda=/opt/nvidia/nvidia/cu13
          ln -s lib "$cuda/lib64"
          ln -s libcudart.so.13 "$cuda/lib/libcudart.so"
          echo "$cuda/bin" >>"$GITHUB_PATH"
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.micromamba
        with:
          init-shell: none
      - name: Run
        run: |
          git config --global --add safe.directory "$PWD"
          ${{ matrix.command }}

  python:
    name: Python ${{ matrix.python }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.10", "3.12", "3.14", "3.15"]
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - name: Install the Debian packages
        run: make deps
      - name: Build and test the package
        run: |
          PYTHON=python make python
          make build
          python3 tests/suite/run.py --build build -L python

  commits:
    runs-on: ubuntu-latest
    if: github.event_name == 'pull_request'
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: python3 tools/dev/check_commits.py "origin/${{ github.base_ref }}..HEAD"
