# Run `make` for a list of targets.
#
# Only Rust, make and a C++ compiler must be installed beforehand. On Debian and Ubuntu, `setup` installs the rest if it
# is missing. Checkouts that share a CARGO_TARGET_DIR also share one build of RocksDB.

SHELL := /bin/bash
.DEFAULT_GOAL := help

TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)
VENV := $(abspath $(TARGET_DIR))/redis-py
export TIDEWATER_PYTHON := $(VENV)/bin/python

# The features of every development build. With other features, Cargo would compile the library again.
export DEV := --no-default-features --features rocks,bench

# The build that the bench-* targets measure. Published figures use `release`; PROFILE=fast follows an edit sooner.
PROFILE := release
BENCH := $(TARGET_DIR)/$(PROFILE)/tidewater-bench

# Benchmark results record the last commit that changed the programs' sources. It is empty outside a git checkout.
SOURCES := Cargo.toml Cargo.lock build.rs src bench/src bench/scenarios
COMMIT := $(shell git log -1 --abbrev=12 --format=%h -- $(SOURCES) 2>/dev/null)
export BENCH_COMMIT := $(COMMIT)$(if $(and $(COMMIT),$(shell git --no-optional-locks status --porcelain -- $(SOURCES) 2>/dev/null)),-dirty)

.PHONY: help setup setup-build setup-optimized setup-test setup-compilers build fast optimized install release demo lint clean
.PHONY: check test test-engine test-unit test-full test-slow test-long test-only test-install test-upgrade test-operations
.PHONY: bench bench-build bench-compare bench-micro bench-floor bench-outage bench-deletes bench-growth bench-overload
.PHONY: bench-commands bench-levels bench-scale bench-soak bench-tail

help: ## list the targets
	@awk -F':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: setup-build setup-test ## install missing build and test dependencies

setup-build: setup-compilers
	@packaging/rocksdb/use.sh $(TARGET_DIR) --development

setup-optimized: setup-compilers
	@packaging/rocksdb/use.sh $(TARGET_DIR)

# RocksDB needs a C++ compiler, and generating its bindings needs libclang.
setup-compilers:
	@command -v cargo >/dev/null || { echo "cargo is missing: install Rust from https://rustup.rs, then try again"; exit 1; }
	@missing=""; \
	command -v g++ >/dev/null || command -v clang++ >/dev/null || missing="$$missing g++"; \
	ldconfig -p 2>/dev/null | grep -q 'libclang[-.]' && ls /usr/lib/llvm-*/lib/clang/*/include/stddef.h >/dev/null 2>&1 \
		|| [ -n "$$LIBCLANG_PATH" ] || missing="$$missing libclang-dev"; \
	$(call install,$$missing)

# The Redis compatibility tests use redis-cli and redis-py, and the tests with a private network use ip.
setup-test: setup-build
	@missing=""; \
	command -v ip >/dev/null || [ -x /sbin/ip ] || missing="$$missing iproute2"; \
	command -v redis-cli >/dev/null || missing="$$missing redis-tools"; \
	python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || missing="$$missing python3 python3-venv"; \
	$(call install,$$missing)
	@[ -x $(TIDEWATER_PYTHON) ] && $(TIDEWATER_PYTHON) -c 'import redis' 2>/dev/null || { \
		echo "creating a Python environment with redis-py in $(VENV)"; \
		mkdir -p $(TARGET_DIR) && python3 -m venv $(VENV) && $(VENV)/bin/pip install --quiet --disable-pip-version-check redis; }

# A freshly booted machine may still be updating itself, so wait for the dpkg lock instead of failing at once.
define install
if [ -n "$(strip $(1))" ]; then \
	echo "installing:$(1)"; \
	command -v apt-get >/dev/null || { echo "apt-get is not available; install these packages manually:$(1)"; exit 1; }; \
	sudo=""; [ "$$(id -u)" = 0 ] || sudo="sudo"; \
	$$sudo apt-get update -qq && DEBIAN_FRONTEND=noninteractive $$sudo apt-get -o DPkg::Lock::Timeout=600 install -y -qq --no-install-recommends $(1) >/dev/null; \
fi
endef

build: setup-build ## build tidewater and tidewater-bench for development
	cargo build $(DEV) --bins

fast: setup-optimized ## build both programs optimized and incrementally, in target/fast
	cargo build --profile fast --bins

optimized: setup-optimized ## build both programs fully optimized, as benchmarks and installations use them
	cargo build --release --bins

install: setup-optimized ## install both programs, fully optimized, in Cargo's bin directory (ARGS="--root DIR" for another)
	cargo install --locked --path . --target-dir $(TARGET_DIR) $(ARGS)

release: setup-optimized ## production build with profile-guided optimization (about an hour on two cores)
	deploy/release.sh $(TARGET_DIR)

demo: setup-build ## load data into a three-node cluster, kill a node and watch it recover (a minute after the build)
	cargo build $(DEV) --bin tidewater
	$(TARGET_DIR)/debug/tidewater demo

CLIPPY := cargo clippy --workspace $(DEV)

lint: setup-build ## check formatting and run clippy with warnings denied
	cargo fmt --all --check
	$(CLIPPY) --all-targets -- -D warnings
	$(CLIPPY) --test upgrade --test sim_full -- -D warnings

# The unit tests are a second compilation of the whole library. Optimizing it would take longer than it saves.
export UNIT_TESTS := cargo test $(DEV) --lib --config profile.dev.package.tidewater.opt-level=0
SUITES := cargo test -p tidewater-tests

test-engine: setup-build ## after an edit: the unit tests of data, ring, wire, storage and node (ARGS selects some)
	$(UNIT_TESTS) --features engine-tests $(ARGS)

test-unit: setup-build ## the unit tests of all layers (ARGS selects some)
	$(UNIT_TESTS) $(ARGS)

check: ## before a commit: the linters and the default tests
	@$(MAKE) --no-print-directory --jobs 1 lint test

test: setup ## the default tests, with the time of each suite
	@tests/run.sh default

test-slow: setup ## the slow tests of real nodes, properties and the simulator; CI runs these, `make test` and the linters
	@tests/run.sh slow

test-long: setup ## the unit tests that compute for a long time
	@tests/run.sh long

test-only: setup ## the tests whose names match a pattern, such as ARGS=redis::strings
	@tests/run.sh only '$(value ARGS)'

test-full: ## once for each finished piece of work: test-sim, test-upgrade, test-install and test-long
	@$(MAKE) --no-print-directory --jobs 1 ARGS= test-sim test-upgrade test-install test-long

test-operations: build ## every cell of the manual's table of operations in a broken cluster, under load
	$(SUITES) --test suites -- --ignored --nocapture --test-threads=1 cluster::states::$(ARGS)

test-install: setup-build ## install from git and from a package archive, and run both installations
	packaging/test-install.sh $(TARGET_DIR) $(ARGS)

RELEASES := 20b9660 acb5bda8

test-upgrade: build ## upgrade loaded clusters of the oldest and the latest release, built from git history
	for release in $(RELEASES); do \
		program=$$(tests/upgrade/build-release.sh $(TARGET_DIR) $$release) && export TIDEWATER_$${release^^}="$$program" || exit 1; \
	done; \
	$(SUITES) $(ARGS) --test upgrade -- --nocapture --test-threads=1

bench-build: setup-optimized
	$(if $(filter release fast,$(PROFILE)),,$(error PROFILE must be release or fast, not '$(PROFILE)'))
	cargo build --profile $(PROFILE) --bins

bench: bench-build ## three nodes under load with a partition and a kill, every reply checked (3 minutes)
	$(BENCH) $(ARGS)

bench-levels: bench-build ## availability, latency and staleness of each consistency level across three regions (5 minutes)
	$(BENCH) levels $(ARGS)

bench-commands: bench-build ## CPU per command against Redis Cluster and Kvrocks (15 minutes; needs redis-server and kvrocks)
	$(BENCH) compare-commands $(ARGS)

bench-compare: bench-commands ## bench-commands, then throughput and latency against Redis Cluster
	$(BENCH) compare-redis $(ARGS)

bench-micro: bench-build ## microbenchmarks of single calls
	$(BENCH) micro $(ARGS)

bench-floor: bench-build ## lower bound on the CPU cost of a request
	$(BENCH) floor $(ARGS)

bench-outage: bench-build ## cost of a 60 s outage by kill -9, SIGSTOP and a link cut (about 6 minutes; the cut needs root)
	$(BENCH) outage $(ARGS)

bench-tail: bench-build ## slowest reply of each kind of command under each fault, on 3 and 5 nodes (about 4 minutes)
	$(BENCH) tail $(ARGS)

bench-deletes: bench-build ## 100,000 deletes while an owner is down (about 3 minutes)
	$(BENCH) deletes $(ARGS)

bench-growth: bench-build ## CPU, memory and start-up time with ten million keys and a large set (about 10 minutes)
	$(BENCH) growth $(ARGS)

bench-overload: bench-build ## goodput and recovery when clients offer more than the cluster's capacity
	$(BENCH) overload $(ARGS)

bench-scale: bench-build ## idle cost, and CPU and packets per request, on 3 to 50 nodes (about 8 minutes)
	$(BENCH) scale $(ARGS)

bench-soak: bench-build ## CPU, memory and disk while keys are emptied and refilled, nodes restart and one stays down (50 minutes)
	$(BENCH) soak $(ARGS)

clean: ## remove build output
	cargo clean

include mk/*.mk
