# `make help` lists the targets. docs/internals/testing.md describes the suites and their requirements.

CARGO ?= cargo
TARGET_DIR = $(abspath $(or $(CARGO_TARGET_DIR),target))
# With fewer packages selected, the dependencies would get fewer features, and be built again.
TEST = tests/nonempty.sh $(CARGO) test --locked --workspace
# A test counts as hung after this many seconds. The long suites have no limit.
TEST_TIMEOUT ?= 300
LIMITED_TEST = $(TEST) --config 'target."cfg(unix)".runner = "tests/time-limit.sh $(TEST_TIMEOUT)"'
# Makes the targets on its standard input, two at a time.
MAKE_IN_PAIRS = xargs -n 1 -P 2 $(MAKE) --no-print-directory

.NOTPARALLEL:

all: run

help: ## List these targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 14

DATA ?= data
# `--examples` selects the dependencies' features of the tests, so that `make test` reuses this build.
run: toolchain ## Build and serve on 127.0.0.1:2379, with the data in ./data
	$(CARGO) build --locked --workspace --profile test --bin bramble --examples
	$(TARGET_DIR)/debug/bramble --data-dir=$(DATA)

# Every Rust release adds lints. Warnings are therefore errors only in CI, and with the release that Cargo.toml names.
RUST_VERSION = $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
IS_RUST_VERSION = $(filter $(RUST_VERSION).%,$(shell $(CARGO) --version))
DENY_WARNINGS = $(if $(CI)$(IS_RUST_VERSION),-D warnings)
# `--examples` selects the dependencies' features that Clippy has used, so that rustdoc does not check them again.
DOC = RUSTDOCFLAGS="$(DENY_WARNINGS)" $(CARGO) doc --locked --workspace --lib --examples --no-deps --document-private-items
PROTOBUF_TEST = tests/nonempty.sh $(CARGO) test --locked --quiet --package tidy --features protobuf --test protobuf
check: tidy ## Check formatting, the module map, the generated code, lints and documentation
	$(CARGO) fmt --check --all
	$(CARGO) fmt --check --manifest-path fuzz/Cargo.toml
	$(PROTOBUF_TEST)
	$(CARGO) clippy --locked --workspace --all-targets -- $(DENY_WARNINGS)
	$(CARGO) clippy --locked --package tidy --features protobuf --test protobuf -- $(DENY_WARNINGS)
	$(DOC)

tidy: toolchain ## Check the module map, the links and the mutation guards' quotations, in seconds
	tests/nonempty.sh $(CARGO) test --locked --quiet --package tidy

# Many tests mostly wait, so more of them run at once than a small machine has cores.
THREADS ?= 6
DEFAULT_TESTS = --skip ::system_ --test-threads=$(THREADS)
# Unoptimised and incremental, so that a rebuild after an edit is quick.
UNIT_TEST = $(LIMITED_TEST) --profile dev --lib --exclude bramble --exclude tidy
BLACK_BOX_TEST = $(LIMITED_TEST) --no-fail-fast --test sim --test tests

# tests/default-tier.sh selects the tests, and sets their number of threads and their time limit.
test: toolchain ## Run the unit tests, the simulator and the quick black-box tests; needs only Rust and a C compiler
	$(TEST) --no-fail-fast

test-all: test-builds ## Also run the comparisons with etcd and the slow variations; needs Go
	@$(MAKE) --no-print-directory --keep-going test test-slow
test-slow: toolchain oracle
	$(LIMITED_TEST) --test tests -- $(DEFAULT_TESTS) $$(grep '^[a-z]' tests/slow-tests.txt)
# etcd is built on the core that rustc leaves idle.
test-builds: toolchain-go
	+@echo oracle test-binaries | $(MAKE_IN_PAIRS)
test-binaries: toolchain
	$(TEST) --no-run

unit: toolchain ## Run the unit tests, with quick rebuilds; FILTER=wal:: selects some
	$(UNIT_TEST) -- $(DEFAULT_TESTS) $(FILTER)
black-box: toolchain oracle ## Run the simulator and the black-box tests of `test-all`; FILTER=e2e::backup:: selects some
	$(BLACK_BOX_TEST) -- $(DEFAULT_TESTS) $(FILTER)

clean: ## Remove the build output
	$(CARGO) clean

toolchain:
	@command -v $(CARGO) >/dev/null || { echo "cargo is missing: install Rust 1.100 or later (https://rustup.rs)"; exit 1; }
	@command -v cc >/dev/null || { echo "a C compiler is missing (LMDB is written in C): install gcc or clang"; exit 1; }

toolchain-go:
	@command -v go >/dev/null || { echo "go is missing: these tests build etcd, which needs Go 1.27 or later. make test needs no Go"; exit 1; }

include tests/released.mk tests/suites.mk tests/bench/bench.mk package/release.mk

# Every target with a plain name is a command, also where a directory has that name.
.PHONY: $(shell sed -n 's/^\([a-z][a-z0-9 -]*\):.*/\1/p' $(MAKEFILE_LIST))
