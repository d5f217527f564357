# `make help` lists the targets. docs/internals/testing.md describes the suites and their requirements.

CARGO ?= cargo
TARGET_DIR = $(abspath $(or $(CARGO_TARGET_DIR),target))
RELEASE = $(TARGET_DIR)/release/bramble
# The static build for this machine, as packages install it.
STATIC_TARGET = $(shell uname -m)-unknown-linux-musl
STATIC = $(TARGET_DIR)/$(STATIC_TARGET)/release/bramble
ARM64_TARGET = aarch64-unknown-linux-musl
ARM64 = $(TARGET_DIR)/$(ARM64_TARGET)/release/bramble
ARMV7_TARGET = armv7-unknown-linux-musleabihf
ARMV6_TARGET = arm-unknown-linux-musleabihf
TEST = $(CARGO) test --locked
# Makes the targets on its standard input, two at a time.
MAKE_IN_PAIRS = xargs -n 1 -P 2 $(MAKE) --no-print-directory

.PHONY: all help run check check-api unit test test-system soak bench performance fuzz bless cross dist test-dist screenshots clean
.PHONY: release static arm64 arm32 oracle oracle-kube released toolchain toolchain-go
.NOTPARALLEL:

all: run

help: ## List these targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' Makefile | expand -t 14

DATA ?= data
run: toolchain ## Build and serve on 127.0.0.1:2379, with the data in ./data
	$(CARGO) run --profile quick --locked -- --data-dir=$(DATA)

# Every Rust release adds lints. Warnings are therefore errors only in CI, and with the release that Cargo.toml names.
RUST_VERSION = $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
IS_RUST_VERSION = $(filter $(RUST_VERSION).%,$(shell $(CARGO) --version))
DENY_WARNINGS = $(if $(CI)$(IS_RUST_VERSION),-D warnings)
check: tidy ## Check formatting, the module map, lints and documentation
	$(CARGO) fmt --check --all
	$(CARGO) fmt --check --manifest-path fuzz/Cargo.toml
	$(CARGO) fmt --check --manifest-path tests/compat/public_api/lister/Cargo.toml
	$(CARGO) clippy --locked --workspace --all-targets -- $(DENY_WARNINGS)
	RUSTDOCFLAGS="$(DENY_WARNINGS) --cfg internal_docs" $(CARGO) doc --locked --no-deps --document-private-items

.PHONY: tidy
tidy: toolchain ## Check the module map and the mutation guards' quotations, in seconds
	$(TEST) --quiet --package tidy

check-api: toolchain ## Compare the crate's public API with its pinned list; BLESS=1 rewrites the list
	@test -n "$(IS_RUST_VERSION)" || { echo "rustdoc's JSON differs between Rust releases, and the list is that of $(RUST_VERSION). Run:"; \
		echo "rustup toolchain install $(RUST_VERSION).0 && RUSTUP_TOOLCHAIN=$(RUST_VERSION).0 make check-api"; exit 1; }
	BLESS=$(BLESS) tests/compat/public_api/check.sh

.PHONY: check-cross audit arm64-dev armv7-dev
check-cross: toolchain ## Type-check ARMv6; `make test-system` builds the other boards
	cross/build.sh $(ARMV6_TARGET) dev check

# promtool reads no dashboards, so each panel's expression becomes a recording rule.
.PHONY: check-alerts
check-alerts: ## Test the alert rules and parse the dashboard's queries; needs promtool and jq
	promtool check rules docs/monitoring/alerts.yml
	promtool test rules docs/monitoring/alerts_test.yml
	@mkdir -p $(TARGET_DIR)
	jq '{groups: [{name: "dashboard", rules: [.panels[] | .id as $$id | .targets[] | {record: "panel_\($$id)_\(.refId)", expr}]}]}' \
		docs/monitoring/dashboard.json >$(TARGET_DIR)/dashboard-rules.json
	promtool check rules $(TARGET_DIR)/dashboard-rules.json

CARGO_DENY ?= cargo-deny
audit: toolchain ## Check the dependencies' licences, sources and advisories; needs cargo-deny
	$(CARGO_DENY) --locked check --config .ci/deny.toml licenses sources bans
	@if timeout 60 $(CARGO_DENY) fetch --config .ci/deny.toml db; then $(CARGO_DENY) --locked check --config .ci/deny.toml advisories; \
	else echo "advisories were NOT checked: their database cannot be reached"; fi

# Many tests mostly wait, so more of them run at once than a small machine has cores.
THREADS ?= 6
DEFAULT_TESTS = --skip ::system_ --test-threads=$(THREADS)
# Optimising the library a second time, for its unit tests, would take longer than it saves.
UNIT_TEST = $(TEST) --profile dev --lib
BLACK_BOX_TEST = $(TEST) --no-fail-fast --test sim --test tests

unit: toolchain ## Run the unit tests, which need no Go; FILTER=wal:: selects some
	$(UNIT_TEST) -- $(DEFAULT_TESTS) $(FILTER)

# etcd is built on the core that rustc leaves idle.
.PHONY: test-binaries black-box doc-tests
test: tidy toolchain-go ## Run all tests that need only Rust, a C compiler and Go
	+@echo oracle test-binaries | $(MAKE_IN_PAIRS)
	@$(MAKE) --no-print-directory --keep-going unit black-box doc-tests
test-binaries: toolchain
	$(UNIT_TEST) --no-run
	$(BLACK_BOX_TEST) --no-run
black-box: toolchain oracle ## Run the simulator and the black-box tests; FILTER=e2e::backup:: selects some
	$(BLACK_BOX_TEST) -- $(DEFAULT_TESTS) $(FILTER)
doc-tests: toolchain
	$(TEST) --doc

SKIP_LOG = $(TARGET_DIR)/skipped.txt
SYSTEM_TEST = SKIP_LOG=$(SKIP_LOG) $(TEST) --no-fail-fast --test tests
# Tests named system_cross_* get the static and the ARM binaries, which CI builds while the other tests run. Those named
# system_serial_* count writes or stall disks, and run one at a time. The rest mostly wait in namespaces of their own.
.PHONY: test-system-native test-system-cross cross-binaries
test-system: test-system-native test-system-cross ## Run the tests that need root, qemu, valgrind, libfaketime or Chromium
test-system-native: toolchain oracle
	@mkdir -p $(TARGET_DIR) && : >$(SKIP_LOG)
	SKIP_LOG=$(SKIP_LOG) $(UNIT_TEST) -- --test-threads=1 ::system_
	$(SYSTEM_TEST) -- --test-threads=1 ::system_serial_
	$(SYSTEM_TEST) -- --test-threads=3 ::system_ --skip ::system_serial_ --skip ::system_cross_
test-system-cross: toolchain oracle cross-binaries
	RELEASE_BIN=$(STATIC) BOARDS=$$(cross/emulate.sh dev aarch64 armv7) $(SYSTEM_TEST) -- --test-threads=1 ::system_cross_ --skip erratum::
	@touch $(SKIP_LOG); sort -u $(SKIP_LOG); echo "$$(cut -d' ' -f2 $(SKIP_LOG) | sort -u | wc -l) tests skipped"
# Only the instruction limits need an optimised binary. `make dist-test` runs the optimised ARM ones, and scans for the erratum.
cross-binaries: static arm64-dev armv7-dev
arm64-dev: toolchain
	if command -v qemu-aarch64 >/dev/null; then cross/build.sh $(ARM64_TARGET) dev; fi
armv7-dev: toolchain
	if command -v qemu-arm >/dev/null; then cross/build.sh $(ARMV7_TARGET) dev; fi

.PHONY: test-upgrade
test-upgrade: last-release ## Upgrade a cluster from the last release, and repair members of a mixed one
	RELEASED_DIR=$(RELEASED_DIR) $(TEST) --test tests -- --ignored --test-threads=2 _$(LAST_RELEASE)

BOARD_SUITE = ARMV7_BIN=$(TARGET_DIR)/$(ARMV7_TARGET)/release/bramble ARMV6_BIN=$(TARGET_DIR)/$(ARMV6_TARGET)/release/bramble \
	tests/board/run.sh $(or $(AT),$(ARM64))
.PHONY: test-board
test-board: $(if $(AT),,arm64) ## Install the ARM64 package on an emulated board, cut its power and fill its card; needs root
	$(BOARD_SUITE) bookworm-small

.PHONY: test-kubeadm
test-kubeadm: static ## Run the image on one node with real kubeadm, kubelet and containerd; needs root
	tests/kubeadm/run.sh $(STATIC) init objects snapshot power-cut

# These tasks start with `k3s switch`, which 0.3.0 lacks.
K3S_TASKS := k3s-released k3s-close k3s-drop-in k3s-reinstall k3s-rotation k3s-new-card
.PHONY: test-lab
test-lab: TASKS = quick-start upgrade new-card ssd old-ssd grow replace $(if $(filter 3f2e32f,$(LAST_RELEASE)),,$(K3S_TASKS))
test-lab: soak-lab ## Upgrade a board under real systemd, give it a new card, and grow it to a cluster over ssh; needs root

# Long suites. SEED selects the first random run; N, SEEDS, RUNS or MINUTES sets the length.
SUITES := sim diff crash crash-disk power-cut linear chaos hostile limits kube kube-load kubeadm upgrade clients migrate setup health tls registry ageing board lab switch cross podman guards mutants
SEED ?= 1
SOAK = SEED=$(SEED) $(TEST) --test tests -- --ignored --nocapture --test-threads=1
.PHONY: $(addprefix soak-,$(SUITES))

soak: ## Run a long suite: SUITE=sim, diff, crash, ... (without SUITE: list them)
	@$(if $(filter $(SUITE),$(SUITES)),$(MAKE) --no-print-directory soak-$(SUITE),echo "SUITE is one of: $(SUITES)"; test -z "$(SUITE)")

soak-sim: toolchain
	SEED=$(SEED) SEEDS=$(or $(SEEDS),10000) $(TEST) --test sim -- --ignored --nocapture --test-threads=1
soak-diff: toolchain oracle
	N=$(or $(N),200000) $(SOAK) compat::differential::
soak-crash: toolchain
	N=$(or $(N),500) $(SOAK) durability::crash::
soak-crash-disk: toolchain
	$(TEST) --lib -- --ignored --nocapture server::tests:: backend::tests::soak_
	env -u SEED RUNS=$(or $(RUNS),2000) $(TEST) --lib --test tests -- --nocapture mvcc::tests::randomized:: golden::lease::
soak-power-cut: toolchain
	N=$(or $(N),300) $(SOAK) durability::power_cut::
soak-linear: toolchain
	N=$(or $(N),5) $(SOAK) durability::linearizability::
soak-chaos: toolchain
	N=$(or $(N),10) $(SOAK) e2e::cluster::chaos::
soak-hostile soak-limits: soak-%: release oracle
	BRAMBLE_BIN=$(RELEASE) $(TEST) --test tests -- --include-ignored --nocapture --test-threads=1 robustness::$*::
soak-kube: toolchain oracle oracle-kube
	$(SOAK) compat::kubernetes:: --skip switch::
soak-kube-load: release oracle
	BRAMBLE_BIN=$(abspath $(or $(AT),$(RELEASE))) $(SOAK) compat::kubernetes_load::
soak-kubeadm: static oracle
	tests/kubeadm/run.sh $(STATIC) $(SCENARIOS)
soak-upgrade: released
	RELEASED_DIR=$(RELEASED_DIR) $(SOAK) e2e::cluster::upgrade::
soak-clients: toolchain
	tests/compat/clients/install.sh $(TARGET_DIR)/clients
	CLIENTS_DIR=$(TARGET_DIR)/clients $(SOAK) compat::clients::
soak-migrate: toolchain oracle oracle-kube
	tests/oracle/build.sh etcd34 etcd35 etcd36 kine
	$(SOAK) e2e::etcd_directory:: $(addprefix e2e::migrate::,soak:: export:: moving::) compat::kubernetes::switch::
soak-setup: released oracle
	RELEASED_DIR=$(RELEASED_DIR) $(SOAK) e2e::cluster::setup::
soak-health: released oracle
	RELEASED_DIR=$(RELEASED_DIR) $(SOAK) e2e::health::
soak-tls: toolchain oracle
	$(SOAK) e2e::serving::tls:: compat::certificates::
soak-registry: release oracle
	BRAMBLE_BIN=$(RELEASE) $(SOAK) e2e::commands::registry_scale::
soak-ageing: static
	BRAMBLE_BIN=$(STATIC) $(SOAK) robustness::ageing::
soak-board: arm64 arm32 released-package
	RELEASED_PACKAGE=$(RELEASED_PACKAGE) $(BOARD_SUITE) $(SCENARIOS)
soak-lab: $(if $(AT),,static) oracle last-package
	rm -rf $(TARGET_DIR)/lab/dist
	CARGO_TARGET_DIR=$(TARGET_DIR)/lab $(PACK_NATIVE) $(or $(AT),$(STATIC))
	tests/lab/run.sh $(TARGET_DIR)/lab/dist/*.deb $(LAST_PACKAGE) $(TASKS)
# The suite preloads a library, which the static binary would ignore.
soak-switch: toolchain oracle $(if $(KUBE_BIN),,oracle-kube)
	tests/oracle/build.sh kine etcd35 etcd36
	$(CARGO) build --locked --profile test --bin bramble --examples
	rm -rf $(TARGET_DIR)/switch && mkdir $(TARGET_DIR)/switch && strip -o $(TARGET_DIR)/switch/bramble $(TARGET_DIR)/debug/bramble
	CARGO_TARGET_DIR=$(TARGET_DIR)/switch $(PACK_NATIVE) $(TARGET_DIR)/switch/bramble
	tests/lab/switch.sh $(TARGET_DIR)/switch/dist/*.deb $(SCENARIOS)
# cross has a target directory of its own, so that its binary does not replace that of `make arm64`.
CROSS_DIR = $(TARGET_DIR)/cross-rs
CROSS_BIN = $(CROSS_DIR)/$(ARM64_TARGET)/release/bramble
soak-cross: toolchain oracle
	tests/podman/cross.sh $(CROSS_DIR)
	CARGO_TARGET_DIR=$(CROSS_DIR) AT=$(CROSS_BIN) package/dist.sh aarch64
	ARM64_BIN=$(CROSS_BIN) BOARDS=$$(CARGO_TARGET_DIR=$(CROSS_DIR) cross/emulate.sh release aarch64) \
		$(TEST) --test tests -- e2e::boards::
soak-podman: $(if $(AT),,static)
	tests/podman/image.sh $(or $(AT),$(STATIC)) $(TARGET_DIR)/registry
soak-guards: toolchain oracle
	GUARD="$(GUARD)" $(TEST) --test tests -- --ignored --nocapture mutation::guards::
soak-mutants: toolchain
	@command -v cargo-mutants >/dev/null || { echo "cargo-mutants is missing: cargo install --locked cargo-mutants"; exit 1; }
	mkdir -p $(TARGET_DIR) $(if $(SINCE),&& git diff $(SINCE) -- src >$(TARGET_DIR)/mutants.diff)
	env -u CARGO_TARGET_DIR $(CARGO) mutants --output $(TARGET_DIR) \
		$(if $(SINCE),--in-diff $(TARGET_DIR)/mutants.diff,$(patsubst %,--file 'src/%/**',$(or $(MODULES),$(ROOMS),lease wal mvcc)))

# NAME lists benchmarks. They measure the static build. AT names a prebuilt binary.
BENCH_PROFILE = $(if $(filter profile,$(NAME)),profiled,release)
BENCH_BIN = $(abspath $(or $(AT),$(TARGET_DIR)/$(STATIC_TARGET)/$(BENCH_PROFILE)/bramble))
MEASURED = $(filter-out list page charts,$(or $(NAME),throughput))
bench: toolchain oracle $(if $(filter flash-kube wear k3s-switch,$(NAME)),oracle-kube) ## Run a benchmark beside etcd: NAME=throughput, ... (NAME=list: list them)
ifneq ($(MEASURED),)
	tests/oracle/build.sh benchmark $(if $(filter kubernetes card backup-log,$(NAME)),kube-client) $(if $(filter kubernetes card k3s-switch migrate,$(NAME)),kine)
	$(if $(AT),,cross/build.sh $(STATIC_TARGET) $(BENCH_PROFILE))
endif
	BRAMBLE_BIN=$(BENCH_BIN) RELEASE_BIN=$(BENCH_BIN) \
		$(CARGO) bench --locked --profile load --bench bench -- $(filter-out list,$(or $(NAME),throughput))

MAIN_PARTS := kubernetes card restart one-member wear k3s-switch
MORE_PARTS := cold-start cluster failover bad-card repair backup backup-log growth
PARTS ?= $(MAIN_PARTS)
performance: ## Measure, and rewrite docs/performance.md; needs root: PARTS="kubernetes card restart one-member wear k3s-switch", or all
	@$(MAKE) --no-print-directory bench NAME="$(if $(filter all,$(PARTS)),$(MAIN_PARTS) $(MORE_PARTS),$(PARTS)) page"

# The fuzzer resumes from CORPUS and writes failing inputs to FOUND. SANITIZE=1 adds AddressSanitizer, also to LMDB. Leak
# detection is off because a server outlives each input; the memory limit catches leaks instead.
TARGET ?= http2
SECONDS ?= 60
CORPUS ?= fuzz/corpus/$(TARGET)
FOUND ?= fuzz/found/$(TARGET)
fuzz: toolchain ## Fuzz one parser: TARGET=http2 SECONDS=60
	mkdir -p $(CORPUS) $(FOUND)
	fuzz/words.sh $(TARGET) >$(CORPUS).words
	TARGET=$(TARGET) ASAN_OPTIONS=quarantine_size_mb=64:detect_leaks=0 $$(fuzz/build.sh) \
		-dict=$(CORPUS).words -max_total_time=$(SECONDS) -timeout=30 -rss_limit_mb=1024 -max_len=4096 \
		-artifact_prefix=$(FOUND)/ $(CORPUS) tests/robustness/fuzz/corpus/$(TARGET)

bless: toolchain ## Rewrite the golden scripts' expected output, docs/flags.md and the man page's options; review the diff
	BLESS=1 $(UNIT_TEST) -- config::tests::reference::
	BLESS=1 $(TEST) --test tests -- golden::

cross: TARGET = aarch64-unknown-linux-musl
cross: toolchain ## Build a static binary: TARGET=aarch64-unknown-linux-musl
	cross/build.sh $(TARGET)

BOARDS ?= x86_64 aarch64 armv7 armv6
dist: toolchain ## Build a release in target/dist: BOARDS="aarch64 ...", AT=a prebuilt binary, RELEASE_URL=for install.sh
	package/dist.sh $(BOARDS)

.PHONY: push-image test-install
push-image: ## Push the images in target/dist as one multi-architecture image: REPOSITORY=HOST/PATH; needs Podman
	package/push-image.sh $(REPOSITORY)

test-install: ## Test install.sh against a server on loopback; needs dpkg, python3, curl and wget
	tests/install/run.sh

# With CI set, a check that lacks a prerequisite fails. The optimiser, most guards and an emulated board each use one core, so two
# targets run at a time.
.PHONY: release-check release-check-source release-check-boards release-check-host
release-check: export CI = true
release-check: ## Build a release, and run the checks that are too long for CI; needs root
	@test "$$(id -u)" = 0 || { echo "make release-check needs root, for the emulated board and the lab"; exit 1; }
	@test $(words $(filter $(BOARDS),aarch64 armv7 armv6 $(shell uname -m))) = 4 || { echo "BOARDS must include the ARM boards and this machine"; exit 1; }
	$(MAKE) test-install
	+@echo dist release-check-source | $(MAKE_IN_PAIRS)
	+@echo release-check-boards release-check-host | $(MAKE_IN_PAIRS)

EARLIER_RELEASE = $(lastword $(filter-out $(LAST_RELEASE),$(RELEASED)))
release-check-source:
	$(MAKE) last-package test-upgrade LAST_RELEASE=$(EARLIER_RELEASE)
	$(MAKE) soak-clients soak-guards
release-check-boards:
	$(BOARD_SUITE) bookworm-small power-cut restore armv6
# AT keeps the binary of `make dist` from being rebuilt without its commit.
release-check-host: dist-test
	$(MAKE) test-lab AT=$(STATIC) LAST_RELEASE=$(EARLIER_RELEASE)

test-dist: dist-test package-test recovery-test ## Test the output of `make dist` under qemu and, as root, under systemd

.PHONY: dist-test package-test recovery-test
dist-test: toolchain oracle
	ARM64_BIN=$(ARM64) BOARDS="$$(cross/emulate.sh release $(BOARDS))" $(TEST) --test tests -- --nocapture e2e::boards:: \
		$(if $(filter aarch64,$(BOARDS)),,--skip erratum::)
package-test: oracle
	package/try.sh $(TARGET_DIR)/dist/bramble_*_$$(dpkg --print-architecture).deb
recovery-test: $(if $(KUBE_BIN),,oracle-kube)
	package/try-recovery.sh $(TARGET_DIR)/dist/bramble_*_$$(dpkg --print-architecture).deb

screenshots: toolchain ## Update the status page's screenshots in docs/img; needs Chromium
	SCREENSHOTS=$(abspath docs/img) $(UNIT_TEST) -- status_page::browser

clean: ## Remove the build output
	$(CARGO) clean

# Prerequisites.

release: toolchain
	$(CARGO) build --release --locked

static: toolchain
	cross/build.sh $(STATIC_TARGET)
	cross/check.sh $(STATIC)

arm64: toolchain
	cross/build.sh $(ARM64_TARGET)
	cross/check.sh $(ARM64)

arm32: toolchain
	for target in $(ARMV7_TARGET) $(ARMV6_TARGET); do cross/build.sh $$target && cross/check.sh $(TARGET_DIR)/$$target/release/bramble || exit; done

oracle: toolchain-go
	nice tests/oracle/build.sh etcd etcdctl34

oracle-kube: toolchain-go
	tests/oracle/build.sh kube

# Releases 0.1.0 to 0.5.0, built from this repository's history as $(RELEASED_DIR)/bramble-COMMIT.
RELEASED := 31b32ef f171c9a 3f2e32f b71f30b1 9bfe48e7
LAST_RELEASE := $(lastword $(RELEASED))
RELEASED_DIR = $(TARGET_DIR)/released
released: $(addprefix $(RELEASED_DIR)/bramble-,$(RELEASED))
define unpack-release
@git cat-file -e '$(1)^{commit}' || { echo "release $(1) is not in this checkout's history: use a full clone, or run git fetch --unshallow"; exit 1; }
mkdir -p $(RELEASED_DIR)/$(1) && git archive $(1) | tar -x -C $(RELEASED_DIR)/$(1)
endef
$(RELEASED_DIR)/bramble-%: | toolchain
	$(call unpack-release,$*)
	cd $(RELEASED_DIR)/$* && $(CARGO) build --locked --target-dir target
	cp $(RELEASED_DIR)/$*/target/debug/bramble $@

# The last release reuses the tests' compiled dependencies: it gets this checkout's profiles and C flags, and `--examples` selects
# the same features. Only the version keeps Cargo from taking this checkout's binary for the release's.
.PHONY: last-release
last-release: $(RELEASED_DIR)/bramble-$(LAST_RELEASE)
$(RELEASED_DIR)/bramble-$(LAST_RELEASE): | toolchain
	$(call unpack-release,$(LAST_RELEASE))
	@! git show $(LAST_RELEASE):Cargo.toml | grep -qxF "$$(grep -m1 '^version' Cargo.toml)" || \
		{ echo "this checkout has the version of release $(LAST_RELEASE): set the next one in Cargo.toml"; exit 1; }
	cp .cargo/config.toml $(RELEASED_DIR)/$(LAST_RELEASE)/.cargo
	{ git show $(LAST_RELEASE):Cargo.toml | sed '/^\[profile/,$$d'; sed -n '/^\[profile/,$$p' Cargo.toml; } >$(RELEASED_DIR)/$(LAST_RELEASE)/Cargo.toml
	cd $(RELEASED_DIR)/$(LAST_RELEASE) && CARGO_BUILD_BUILD_DIR=$(TARGET_DIR) $(CARGO) build --locked --target-dir target --bin bramble --examples
	cp $(RELEASED_DIR)/$(LAST_RELEASE)/target/debug/bramble $@

# That binary in a package for this machine, made by the release's own scripts.
PACK_NATIVE = DPKG_DEB_COMPRESSOR_LEVEL=0 package/pack.sh $(shell uname -m)
LAST_PACKAGE = $(RELEASED_DIR)/$(LAST_RELEASE).deb
.PHONY: last-package debian
last-package: $(LAST_PACKAGE)
$(LAST_PACKAGE): $(RELEASED_DIR)/bramble-$(LAST_RELEASE)
	export SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct $(LAST_RELEASE)) && cd $(RELEASED_DIR)/$(LAST_RELEASE) && \
		strip -o target/stripped $< && CARGO_TARGET_DIR=target $(PACK_NATIVE) target/stripped
	cp $(RELEASED_DIR)/$(LAST_RELEASE)/target/dist/*.deb $@

debian:
	package/debian.sh

# The ARM64 package of release 0.2.0, made by that commit's own scripts. The ceiling hides this checkout's commit from them.
RELEASED_PACKAGE = $(RELEASED_DIR)/bramble-f171c9a_arm64.deb
.PHONY: released-package
released-package: $(RELEASED_PACKAGE)
$(RELEASED_DIR)/bramble-%_arm64.deb: | toolchain
	$(call unpack-release,$*)
	export SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct $*) GIT_CEILING_DIRECTORIES=$(RELEASED_DIR) && cd $(RELEASED_DIR)/$* && \
		export CARGO_TARGET_DIR=$$PWD/target CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_STRIP=true && \
		cross/build.sh $(ARM64_TARGET) dev && package/pack.sh aarch64 target/$(ARM64_TARGET)/debug/bramble
	cp $(RELEASED_DIR)/$*/target/dist/bramble_*_arm64.deb $@

toolchain:
	@command -v $(CARGO) >/dev/null || { echo "cargo is missing: install Rust 1.95 or later (https://rustup.rs)"; exit 1; }
	@command -v cc >/dev/null || { echo "a C compiler is missing (LMDB is written in C): install gcc or clang"; exit 1; }

toolchain-go:
	@command -v go >/dev/null || { echo "go is missing: the tests build etcd, which needs Go 1.26 or later"; exit 1; }

# Aliases for the first release's target names.

SUITE_ALIASES := $(filter-out kube kube-load kubeadm upgrade clients migrate setup health tls registry ageing board lab switch cross podman,$(SUITES))
BENCH_ALIASES := bench-cluster bench-growth bench-flash bench-flash-kube bench-slow bench-beside figures counts profile
.PHONY: $(SUITE_ALIASES) $(BENCH_ALIASES) test-kube kube-shaped fmt clippy doc board
$(SUITE_ALIASES): %: soak-%
test-kube: soak-kube
kube-shaped: soak-kube-load
fmt clippy doc: check
board:
	cross/build.sh $(ARMV7_TARGET) dev && cross/emulate.sh dev armv7
bench-slow: NAME = slow-disk
bench-beside: NAME = background
figures: NAME = footprint
counts: NAME = costs
$(BENCH_ALIASES):
	@$(MAKE) --no-print-directory bench NAME=$(or $(NAME),$(@:bench-%=%))
