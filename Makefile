# Short names for frequent tasks. CMake builds (see CMakePresets.json). Requires GNU make.
BUILD := build
JOBS ?= $(shell nproc)
TEST_JOBS ?= $(shell expr 3 \* $(JOBS))
MINUTES ?= 5
SANITIZER ?= tsan
PREFIX ?= /usr/local
CLANG_FORMAT ?= $(or $(shell command -v clang-format-14),clang-format)

.DEFAULT_GOAL := help
SUITE = python3 tests/suite/run.py --build $(BUILD) --jobs $(TEST_JOBS) $(CTEST)
ISOLATED = python3 tests/suite/isolate.py --if-permitted --
PARTS_OF_DEPS = cmake/install-debian-packages.sh cmake/debian-packages.txt tools libraries
COMPILE = cmake --build --preset release --parallel $(JOBS) --target
CONFIGURE_AND_COMPILE = cmake --preset release && $(COMPILE)
posix_tests = ^(Kill|Restart|StateFault|Repairs|Kinds/Repair|stress[.]churn|netlab[.]blame[.](dead_path|vanished|stopped|short_outage))
# The sanitizer of undefined behaviour makes the build much slower, so only `make asan` has it.
sanitizer_flag = -DPCCL_SANITIZE=$(if $(filter asan,$(SANITIZER)),address,thread)
# These tests take less time than their build, which -Og nearly halves. With -Og, GCC cannot inline all that xxHash demands.
quick_build_flag = -DCMAKE_CXX_FLAGS_RELWITHDEBINFO='-Og -g1 -DXXH_NO_INLINE_HINTS=1'
sanitized_tests = ^((tcp[.])?(Kill|Loss|MasterLoss|Repairs|Kinds/Repair|Restart|Stop|Straggler)[.]|Reduce[.]|SharedState[.]|stress[.]churn_master_process)
# CI's other tests of faults use shared memory, so its sanitizer gets TCP. `make soak` adds its own tests, which have both.
SANITIZED_TARGETS = test-rest
SANITIZED_LINKS = PCCL_LOCAL_LINKS=tcp
# The thread sanitizer needs a minute for each test with large buffers.
SANITIZED_LEFT_OUT = -E Large
FOR_SOAK = SANITIZER=asan SANITIZED_TARGETS="test-rest soak" SANITIZED_LINKS= SANITIZED_LEFT_OUT=
sanitized_labels = ^make-($(subst $(eval) ,|,$(SANITIZED_TARGETS)))$$
quoted = $(subst ','\'',$(1))
AGAIN = $(MAKE) --no-print-directory
.PHONY: _python_version _torch _product _rest_ready _rest_programs _sanitized soak help deps python build ready lint test test-rest test-sanitized test-emulator test-slow test-bare check-release netlab demo demo-torch demo-finetune demo-experts experiments test-torch test-frameworks test-page test-ha test-aarch64 windows macos test-windows test-posix test-clusters test-packages test-readme test-wheels wheel package stress chaos asan tsan coverage fuzz mutations docs bench bench-release format tidy commits install clean

for_users = demo demo-torch demo-finetune test deps install wheel docs
for_developers = build python package windows macos demo-experts format lint test-rest soak check-release commits clean help
described = for name in $(1); do sed -nE "s/^($$name):[^\#]*\#\# (.*)/  \1\t\2/p" Makefile; done | expand -t 18

help: ## show this list
	@printf 'make <target>. To use PCCL:\n'
	@$(call described,$(for_users))
	@printf '\nTo build it and work on it:\n'
	@$(call described,$(for_developers))
	@printf '\nFurther checks and measurements:\n'
	@$(call described,$(filter-out $(for_users) $(for_developers),$(shell sed -nE 's/^([a-z0-9-]+):.*/\1/p' Makefile)))

_python_version:
	@cmake/require-python.sh

deps: _python_version ## install missing Debian packages (calls sudo unless you are root)
	@cmake/install-debian-packages.sh

build: ## build the library, the tools and the tests into build/
	$(CONFIGURE_AND_COMPILE) all

python: _python_version ## make the virtual environment in build/ that builds and tests the Python package
	@bindings/python/venv.sh $(BUILD)/venv

# PyTorch and the frameworks are installed while the library compiles.
ready: deps
	@bindings/python/venv.sh $(BUILD)/venv --only-to-build
	@$(MAKE) --no-print-directory --jobs 2 python build

lint: deps python ## run ruff, mypy, shellcheck and clang-tidy on all files except those of tools/dev/lint_exempt.txt; DEEP=1 takes longer and finds more
	@cmake --preset release >/dev/null
	$(BUILD)/venv/bin/python tools/dev/lint.py --build $(BUILD) $(if $(DEEP),--deep)

test: _python_version ## install missing packages, build, and run the main tests; as root, a packet that tries to leave the machine fails the run
	@tests/suite/phases.sh \
	    "Debian packages" "$(PARTS_OF_DEPS) data python tests" \
	    "Python packages" "bindings/python/venv.sh $(BUILD)/venv --only-to-build" \
	    "build the product, and install PyTorch meanwhile" "$(AGAIN) --jobs 2 _torch _product" \
	    "build the tests" "$(COMPILE) pccl-main-tests" \
	    "tests" '$(call quoted,$(ISOLATED) $(SUITE) --target test)'

_torch:
	@bindings/python/venv.sh $(BUILD)/venv --only-with-torch

_product:
	$(CONFIGURE_AND_COMPILE) pccl-python-host pccl-programs

_rest_ready:
	@bindings/python/venv.sh $(BUILD)/venv --only-to-build
	@$(AGAIN) --jobs 2 python _rest_programs

_rest_programs:
	$(CONFIGURE_AND_COMPILE) pccl-python pccl-installed pccl-rest-tests

test-rest: _python_version ## run the linters, and the tests that CI runs after `make test`: integration, frameworks, stored files, attacks
	@tests/suite/phases.sh \
	    "Debian packages" "$(AGAIN) deps" \
	    "build, and install the frameworks meanwhile" "$(AGAIN) _rest_ready" \
	    "lint and types" "$(AGAIN) lint" \
	    "tests" '$(call quoted,$(ISOLATED) $(SUITE) --target test-rest)'

_sanitized:
	cmake --preset $(SANITIZER) $(sanitizer_flag) $(quick_build_flag) >/dev/null
	cmake --build --preset $(SANITIZER) --parallel $(JOBS) --target integration_fault_tests $(if $(filter soak,$(SANITIZED_TARGETS)),pccl-churn)
	python3 tests/suite/schedule.py build-$(SANITIZER)

test-sanitized: deps ## run the tests of faults with the thread sanitizer; SANITIZER=asan takes the address sanitizer
	@tests/suite/phases.sh \
	    "build with $(SANITIZER)" "$(AGAIN) _sanitized" \
	    "faults with $(SANITIZER)" '$(call quoted,PCCL_FIRST_SEED=$(or $(SEED),1) $(SANITIZED_LINKS) $(ISOLATED) ctest --preset $(SANITIZER) --parallel 4 -L "$(sanitized_labels)" -R "$(sanitized_tests)" $(SANITIZED_LEFT_OUT) $(CTEST))'

soak: ready ## search for faults for MINUTES (5) after the builds: fresh seeds, the address sanitizer, churn, and the tests that CI leaves out
	@$(AGAIN) _sanitized $(FOR_SOAK)
	$(ISOLATED) python3 tests/suite/soak.py --build $(BUILD) --jobs $(TEST_JOBS) --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) \
	    --sanitized 'make test-sanitized $(FOR_SOAK)'

test-emulator: ready ## run the CUDA code on the emulator; fails if nvcc is missing
	$(ISOLATED) $(SUITE) --all -R 'on_the_emulator|python[.](cuda|doctor|gpu_check|torch_streams)' --forbid-skip nvcc

test-slow: ready ## run all tests, with every repetition
	$(ISOLATED) $(SUITE) --all

test-bare: ready ## as root: run the tests as an ordinary user, on a machine with loopback only
	python3 tests/suite/isolate.py --bare --ordinary-user -- $(SUITE)

check-release: ## as root: run every check that CI leaves out, for hours, and end with a table; PARTS="asan netlab" for some
	@python3 tools/dev/check_release.py --logs $(BUILD)/check-release $(PARTS)

netlab: deps ## test the emulated network itself, as root and on an idle machine: its rates and delays are timed
	@$(MAKE) --no-print-directory build
	ctest --preset netlab

test-torch: deps python ## run PyTorch's own tests of process groups on PCCL
	@$(MAKE) --no-print-directory build
	bindings/python/tests/torch_releases.sh $(BUILD)

test-frameworks: deps python ## test the callbacks with DeepSpeed, and in TRL, sentence-transformers, timm and diffusers (downloads several GB)
	$(CONFIGURE_AND_COMPILE) pccl-master pccl-python
	bindings/python/tests/framework_releases.sh $(BUILD)

test-page: deps python ## test the status page with a browser and with Prometheus, which are installed if they are missing
	@cmake/install-debian-packages.sh cmake/debian-packages-page.txt
	$(BUILD)/venv/bin/pip install --quiet playwright grafana-foundation-sdk
	$(CONFIGURE_AND_COMPILE) pccl-master pccl-python
	PYTHONPATH=$(BUILD)/python $(BUILD)/venv/bin/python tests/status/page_test.py --build $(BUILD)
	PYTHONPATH=$(BUILD)/python $(BUILD)/venv/bin/python tests/status/training_pictures.py --build $(BUILD)
	PYTHONPATH=$(BUILD)/python $(BUILD)/venv/bin/python tests/status/prometheus_test.py --build $(BUILD)

wheel: deps python ## make a Python wheel that installs without a compiler, in build/wheels
	@bindings/python/wheels.sh $(BUILD)

package: build python ## make Debian packages, an archive, and the list of the software in them (SBOM) in build/packages
	cd $(BUILD) && cpack
	@$(BUILD)/venv/bin/pip install --quiet 'cyclonedx-python-lib[json-validation]'
	$(BUILD)/venv/bin/python cmake/package/sbom.py $(BUILD)

test-packages: package ## install the packages, and the wheel, on an empty Debian 12 in a folder, as root
	@$(AGAIN) wheel
	@cmake/install-debian-packages.sh cmake/debian-packages-package.txt
	tests/install/clean_machine.sh $(BUILD)

test-readme: ## type the first commands of README.md on an empty Debian 12 in a folder, and time them, as root
	@cmake/install-debian-packages.sh cmake/debian-packages-package.txt
	tests/install/first_screen.sh

test-wheels: wheel ## use the wheels with the oldest glibc that they support, on x86-64 and 64-bit ARM; needs micromamba
	@cmake/install-debian-packages.sh cmake/debian-packages-wheels.txt
	$(BUILD)/venv/bin/python tests/install/wheels_test.py --build $(BUILD)

test-clusters: deps python ## run the examples for Slurm, SSH, torchrun and SkyPilot on emulated machines, as root, and check that for Kubernetes
	@cmake/install-debian-packages.sh cmake/debian-packages-clusters.txt
	$(BUILD)/venv/bin/pip install --quiet kubernetes-validate pyyaml
	@$(MAKE) --no-print-directory build
	$(BUILD)/venv/bin/python tests/examples/kubernetes_test.py --build $(BUILD)
	$(BUILD)/venv/bin/python tests/examples/slurm_test.py --build $(BUILD)
	$(BUILD)/venv/bin/python tests/examples/machines_test.py --build $(BUILD)

test-aarch64: deps ## compile the library for 64-bit ARM, and run the tests of its kernels and formats with QEMU, as root
	dpkg --add-architecture arm64
	@cmake/install-debian-packages.sh cmake/debian-packages-aarch64.txt
	cmake --preset aarch64
	cmake --build --preset aarch64 --parallel $(JOBS)
	@set -e; for tests in wire kernel codec collective; do qemu-aarch64-static -L /usr/aarch64-linux-gnu build-aarch64/bin/$${tests}_tests --gtest_brief=1; done

windows: ## build for Windows with MinGW, into build-windows/pccl; needs micromamba
macos: ## build for macOS on arm64 with Zig, into build-macos/pccl; needs micromamba
windows macos: deps
	cmake/ports/dependencies.sh $@
	cmake --preset $@
	cmake --build --preset $@ --parallel $(JOBS)
	cmake --install build-$@ --prefix build-$@/pccl

test-windows: windows _torch ## under Wine: the unit tests, the programs, and ten minutes of training with peers of Linux, with kills and joins
	$(CONFIGURE_AND_COMPILE) pccl-python-host pccl-programs hello train
	cmake --build --preset windows --parallel $(JOBS) --target pccl-unit-tests
	python3 tests/ports/wine.py prepare
	$(ISOLATED) sh -ec 'for part in units programs mixed; do python3 tests/ports/wine.py $$part; done'

test-posix: deps ## run the tests of faults and churn without shared memory, TCP_INFO and pacing, as root
	cmake --preset posix
	cmake --build --preset posix --parallel $(JOBS) --target integration_fault_tests pccl-churn pccl-programs netlab-forwarder
	NETLAB_PLAIN_POSIX=1 PCCL_TEST_BRIEF=1 ctest --test-dir build-posix --output-on-failure --parallel $(JOBS) -R '$(posix_tests)'

test-ha: deps python ## kill, pause and replace the leader of three masters, with a real etcd of three nodes; ROUNDS=20 for 100 faults
	@cmake/install-debian-packages.sh cmake/debian-packages-ha.txt
	$(CONFIGURE_AND_COMPILE) pccl-master pccl-python
	$(BUILD)/venv/bin/python tests/stress/ha_test.py --build $(BUILD) --rounds $(or $(ROUNDS),1)
	PYTHONPATH=$(BUILD)/python $(BUILD)/venv/bin/python tests/stress/etcd_test.py --build $(BUILD) --etcd $(or $(ETCD),etcd)

demo: _python_version ## train a model over four processes, kill one, start another, and plot the run in build/demo
	@$(PARTS_OF_DEPS) data
	$(CONFIGURE_AND_COMPILE) pccl-master diloco
	python3 examples/diloco/demo.py --build $(BUILD)

demo-torch: deps python ## train a small GPT with PyTorch and compare with one process; DEMO="--fsdp" for islands
	@cmake/install-debian-packages.sh cmake/debian-packages-demo-torch.txt
	$(CONFIGURE_AND_COMPILE) pccl-master pccl-python
	$(BUILD)/venv/bin/python examples/diloco/demo_torch.py --build $(BUILD) $(DEMO)

demo-finetune: deps python ## fine-tune SmolLM2 with Transformers at three peers, kill one and add one, and compare with one process; DEMO="--full --text FILE --model NAME"
	@cmake/install-debian-packages.sh cmake/debian-packages-demo-torch.txt
	$(CONFIGURE_AND_COMPILE) pccl-python
	PYTHONPATH=$(BUILD)/python $(BUILD)/venv/bin/python examples/finetune/demo.py --out $(BUILD)/demo-finetune $(DEMO)

demo-experts: deps python ## train a decentralized diffusion model with five peers, kill two, and draw samples in build/demo-experts
	$(CONFIGURE_AND_COMPILE) pccl-python
	PYTHONPATH=$(BUILD)/python $(BUILD)/venv/bin/python examples/experts/demo_experts.py --out $(BUILD)/demo-experts $(DEMO)

experiments: deps python ## train with every method under many conditions, and write tables and plots to docs/results; about two hours, as root; EXPERIMENTS="--only language" for a part
	@cmake/install-debian-packages.sh cmake/debian-packages-experiments.txt
	@$(MAKE) --no-print-directory build
	$(BUILD)/venv/bin/python examples/diloco/experiments.py --build $(BUILD) --again $(EXPERIMENTS)

stress: build ## run 44 000 simulations, restart the master 100 times, then kill, stop and replace peers for MINUTES (5)
	$(BUILD)/bin/pccl-sim --seeds 10001..12000
	PCCL_RESTARTS=100 $(BUILD)/bin/integration_fault_tests --gtest_filter='Restart.*AtAnyTime*'
	$(BUILD)/bin/pccl-churn --minutes $(MINUTES)

chaos: ready ## inject random faults of processes, master and network on emulated hosts, as root: MINUTES (5) with sums, and as long with outages, with preempted fleets, with AutoDiLoCo, with checkpoint_dir and with notices; plots build/chaos.svg
	$(BUILD)/venv/bin/python tests/stress/chaos/chaos.py --build $(BUILD) --minutes $(MINUTES) --svg $(BUILD)/chaos.svg
	$(BUILD)/venv/bin/python tests/stress/chaos/chaos.py --build $(BUILD) --minutes $(MINUTES) --outages --rest 0.5
	$(BUILD)/venv/bin/python tests/stress/chaos/chaos.py --build $(BUILD) --minutes $(MINUTES) --fleets --rest 2
	$(BUILD)/venv/bin/python tests/stress/chaos/chaos.py --build $(BUILD) --minutes $(MINUTES) --auto-diloco --rest 0.05
	$(BUILD)/venv/bin/python tests/stress/chaos/chaos.py --build $(BUILD) --minutes $(MINUTES) --directories
	PYTHONPATH=$(BUILD)/python PCCL_MASTER_BIN=$(BUILD)/bin/pccl-master $(BUILD)/venv/bin/python tests/stress/chaos/endings.py --seconds $$(awk "BEGIN {print 60 * $(MINUTES)}")
	PYTHONPATH=$(BUILD)/python $(BUILD)/venv/bin/python tests/stress/chaos/notices.py --seconds $$(awk "BEGIN {print 60 * $(MINUTES)}")

asan tsan: export PCCL_FIRST_SEED = $(or $(SEED),1)

asan: deps python ## build and test with the address and undefined-behaviour sanitizers; 50 simulations of each profile, a minute of churn
	cmake --preset asan
	cmake --build --preset asan --parallel $(JOBS)
	ctest --preset asan --parallel $(JOBS)

tsan: deps python ## build and test with the thread sanitizer; 10 simulations of each profile, a minute of churn
	cmake --preset tsan
	cmake --build --preset tsan --parallel $(JOBS)
	ctest --preset tsan --parallel $(JOBS)

# A failed test does not end it: the counters slow the library down, and other parts of check-release judge the tests.
coverage: deps python ## report the lines of src/ that the tests of C and C++ run, in build-coverage/report; TARGETS and CTEST select some
	$(BUILD)/venv/bin/pip install --quiet gcovr
	cmake --preset coverage
	cmake --build build-coverage --parallel $(JOBS) --target $(or $(TARGETS),all)
	find build-coverage -name '*.gcda' -delete
	-PCCL_TEST_BRIEF=1 ctest --test-dir build-coverage --parallel $(JOBS) --timeout 300 -L 'unit|sim|integration|security|fuzz' $(CTEST)
	mkdir -p build-coverage/report
	$(BUILD)/venv/bin/gcovr build-coverage/src --filter src/ --gcov-ignore-parse-errors all --merge-mode-functions merge-use-line-min \
	    --sort uncovered-percent --txt - --html-details build-coverage/report/index.html --fail-under-line 1

fuzz: deps ## build the fuzzers with clang and run each for MINUTES (5) from its corpus; failing inputs are in build-fuzz/found
	@cmake/install-debian-packages.sh cmake/debian-packages-fuzz.txt
	cmake --preset fuzz
	cmake --build --preset fuzz --parallel $(JOBS)
	tests/fuzz/run.sh build-fuzz $(MINUTES)

mutations: deps ## apply each patch of tests/sim/mutations and tests/sim/trainers/mutations, and check that the simulator detects it
	python3 tests/sim/mutations.py

docs: deps python ## build the documentation in build/docs/site; fails on a warning or a broken link
	@cmake/install-debian-packages.sh cmake/debian-packages-docs.txt
	$(CONFIGURE_AND_COMPILE) pccl-master pccl-perf pccl-status pccl-run pccl-doctor pccl-relay pccl-trace pccl-python
	@docs/venv.sh $(BUILD)/docs-venv
	$(BUILD)/docs-venv/bin/python docs/build.py --build $(BUILD)

bench-release: deps python ## compare the main figures with those of the last release, and fail if one is slower beyond the noise
	$(CONFIGURE_AND_COMPILE) pccl-perf pccl-master pccl-python
	python3 bench/against_release.py --build $(BUILD)

bench: deps python ## run the micro-benchmarks, and compare all-reduce with a bare ring and other libraries; BENCH="--full --gloo" for all
	cmake --preset release -DPCCL_BUILD_BENCH=ON
	cmake --build --preset release --parallel $(JOBS)
	@set -e; for bench in $(BUILD)/bin/*_bench; do echo "== $$bench"; $$bench; done
	$(BUILD)/venv/bin/python bench/bench.py --build $(BUILD) $(BENCH)
	python3 bench/python_overhead.py --build $(BUILD)

format: ## format all C and C++ files
	python3 tools/dev/format.py --write

tidy: build ## run clang-tidy
	git ls-files -z 'src/*.cc' | xargs -0 -n 1 -P $(JOBS) clang-tidy --quiet -p $(BUILD)

commits: ## check the messages of commits that are not in origin/main or main
	python3 tools/dev/check_commits.py

install: ## build the library and the tools, and install them into PREFIX (/usr/local)
	$(CONFIGURE_AND_COMPILE) pccl-installed
	cmake --install $(BUILD) --prefix $(PREFIX)

clean: ## remove all build folders
	rm -rf build build-wheel build-dev build-asan build-tsan build-coverage build-fuzz build-aarch64 build-mutations build-posix build-windows build-macos
