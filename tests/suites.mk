# The checks and suites beyond `make check test-all`. docs/internals/testing.md describes them.

check-cross: toolchain ## Type-check ARMv6; `make test-system` builds only the 64-bit boards
	cross/build.sh $(ARMV6_TARGET) dev check

# promtool reads no dashboards, so each panel's expression becomes a recording rule.
check-alerts: ## Test the alert rules and parse the dashboard's queries; needs promtool and jq
	promtool check rules docs/monitoring/alerts.yml
	promtool test rules docs/monitoring/alerts_test.yml
	@mkdir -p $(TARGET_DIR)
	jq '{groups: [{name: "dashboard", rules: [.panels[] | .id as $$id | .targets[] | {record: "panel_\($$id)_\(.refId)", expr}]}]}' \
		docs/monitoring/dashboard.json >$(TARGET_DIR)/dashboard-rules.json
	promtool check rules $(TARGET_DIR)/dashboard-rules.json

# With REQUIRE_ADVISORIES=1, an unreachable database is a failure.
CARGO_DENY ?= cargo-deny
audit: toolchain ## Check the dependencies' licences, sources and advisories; needs cargo-deny
	$(CARGO_DENY) --locked check --config .ci/deny.toml licenses sources bans
	@if timeout 60 $(CARGO_DENY) fetch --config .ci/deny.toml db; then $(CARGO_DENY) --locked check --config .ci/deny.toml advisories; \
	else echo "advisories were NOT checked: their database cannot be reached"; test -z "$(REQUIRE_ADVISORIES)"; fi

SKIP_LOG = $(TARGET_DIR)/skipped.txt
SYSTEM_TEST = SKIP_LOG=$(SKIP_LOG) $(LIMITED_TEST) --no-fail-fast --test tests
# Tests named system_cross_* get the ARM64 binary, which CI builds while the other tests run. Those named
# system_serial_* count writes or stall disks, and run one at a time. The rest mostly wait in namespaces of their own.
# CI leaves those named system_slow_*, and the costs, to `make release-check`.
test-system: test-system-native test-system-slow test-costs test-system-cross ## Run the tests that need root, qemu, valgrind, libfaketime or Chromium
test-system-native: toolchain oracle
	@mkdir -p $(TARGET_DIR) && : >$(SKIP_LOG)
	SKIP_LOG=$(SKIP_LOG) $(LIMITED_TEST) --lib --exclude bramble --exclude tidy -- --test-threads=1 ::system_
	$(SYSTEM_TEST) -- --test-threads=1 ::system_serial_
	$(SYSTEM_TEST) -- --test-threads=3 ::system_ --skip ::system_serial_ --skip ::system_cross_ --skip ::system_slow_
# These cover each of restic's commands, its failures and its locks.
RESTIC_TESTS = system_damaged_file system_restore_takes_the_newest system_restore_that_has_begun
test-restic: toolchain oracle ## Repeat the tests that depend on restic's version, with the program that RESTIC names
	RESTIC=$(abspath $(or $(RESTIC),$(error set RESTIC))) $(SYSTEM_TEST) -- --test-threads=3 $(or $(TESTS),$(RESTIC_TESTS))
test-system-slow test-costs: TEST_TIMEOUT = 1200
test-system-slow: toolchain oracle
	$(SYSTEM_TEST) -- --test-threads=3 ::system_slow_
test-costs: toolchain $(if $(AT),,static) ## Check the release binary's instructions and system calls per request; needs valgrind
	RELEASE_BIN=$(abspath $(or $(AT),$(STATIC))) $(SYSTEM_TEST) -- --test-threads=1 robustness::costs::
test-system-cross: toolchain oracle arm64-dev
	BOARDS=$$(cross/emulate.sh dev aarch64) $(SYSTEM_TEST) -- --test-threads=1 ::system_cross_ \
		--skip erratum:: --skip year_2038:: --skip costs::
	@touch $(SKIP_LOG); sort -u $(SKIP_LOG); echo "$$(cut -d' ' -f2 $(SKIP_LOG) | sort -u | wc -l) tests skipped"
# Only the instruction limits need an optimised binary. `make dist-test` runs all ARM boards, optimised, and scans for the erratum.
STATIC_DEV = $(TARGET_DIR)/$(STATIC_TARGET)/debug/stripped/bramble
static-dev: toolchain
	cross/build.sh $(STATIC_TARGET) dev
	install -D --strip $(TARGET_DIR)/$(STATIC_TARGET)/debug/bramble $(STATIC_DEV)
arm64-dev: toolchain
	if command -v qemu-aarch64 >/dev/null; then cross/build.sh $(ARM64_TARGET) dev; fi

BOARD_SIM = $(TARGET_DIR)/debug/board-sim $(or $(AT),$(TARGET_DIR)/debug/bramble-under-test)
board-sim: toolchain
	$(CARGO) build --locked --workspace --profile test --bin board-sim --bin bramble-under-test --examples
test-board-sim: board-sim ## Run one board through random commands, kills and accidents; needs root
	$(BOARD_SIM) seeds 1 12

test-upgrade: last-release ## Upgrade a cluster from the last release, and repair members of a mixed one
	RELEASED_BIN=$(RELEASED_BIN) $(LIMITED_TEST) --test tests -- --ignored --test-threads=2 e2e::cluster::upgrade::

BOARD_SUITE = ARMV7_BIN=$(TARGET_DIR)/$(ARMV7_TARGET)/release/bramble ARMV6_BIN=$(TARGET_DIR)/$(ARMV6_TARGET)/release/bramble \
	tests/board/run.sh $(or $(AT),$(ARM64))
test-board: $(if $(AT),,arm64) ## Install the ARM64 package on an emulated board, cut its power and fill its card; needs root
	$(BOARD_SUITE) bookworm-small

# The real provisioner takes minutes to build, so only the release check has it.
VOLUMES_SCENARIO = volumes
test-kubeadm: $(if $(AT),,static-dev) ## Run the image on one node with real kubeadm, kubelet and containerd; needs root
	tests/kubeadm/run.sh $(or $(AT),$(STATIC_DEV)) init objects undo $(VOLUMES_SCENARIO) snapshot power-cut

test-lab: TASKS = quick-start upgrade grow read-only-card
test-lab: $(if $(AT),,switch-package) ## Upgrade a board under real systemd, and grow it to a cluster over ssh; needs root
	$(MAKE) --no-print-directory soak-lab AT=$(or $(AT),$(TARGET_DIR)/switch/bramble) TASKS="$(TASKS)"

SWITCH_SUITE = tests/lab/switch.sh $(TARGET_DIR)/switch/dist/*.deb $(SCENARIOS)
# These scenarios need neither kine nor an older etcd, which take minutes to build.
test-switch: SCENARIOS = from-etcd servers-etcd37 encrypted-loss
test-switch: switch-package oracle $(if $(KUBE_BIN),,oracle-kube) ## Switch one k3s server to Bramble, three there and back, and lose a card; needs root
	$(SWITCH_SUITE)

test-manual: SCENARIOS = manual
test-manual: switch-package oracle $(if $(KUBE_BIN),,oracle-kube) ## Run the code blocks of the README and the manual's first pages; needs root
	$(SWITCH_SUITE)

# Long suites, by their gate. `make release-check` has a stage for each of these,
STAGED_SUITES := lab new-card switch kube kubeadm board
# runs these whole in its stage `suites`,
SMALL_SUITES := clients health tls registry podman
# and makes a short run of these there, with the settings below.
SHORT_SUITES := hostile limits kube-load migrate setup
# `make scheduled-check` makes a short run of these.
SEEDED_SUITES := sim diff crash crash-disk power-cut linear chaos ageing volumes board-sim
SUITES := $(STAGED_SUITES) $(SMALL_SUITES) $(SHORT_SUITES) $(SEEDED_SUITES) guards cross
LIST_SUITES = echo "SUITE is one of: $(sort $(SUITES))"

# These repeat a command with a kill at each of its steps.
KILL_SCENARIOS = kill-etcd kill-rollback-sqlite kill-rollback-etcd undo-kills
KILL_POINTS = e2e::operation::soak_
UNDO_ROUNDS = undo::rounds::
scheduled-check: export CI = true
scheduled-check: static ## Run the mutation guards, more seeds, and the kills at each step; needs root
	$(MAKE) --keep-going soak-guards $(addprefix short-,$(SEEDED_SUITES)) kill-points undo-rounds soak-switch \
		SCENARIOS="$(KILL_SCENARIOS)" AT=$(STATIC)
kill-points: toolchain oracle
	$(SOAK) $(KILL_POINTS)
undo-rounds: toolchain oracle oracle-kube
	$(KUBE_SUITE) compat::kubernetes::$(UNDO_ROUNDS)

short-sim: SHORT = SEEDS=300 SIM_PROFILE=test
short-diff: SHORT = N=10000
short-crash: SHORT = N=40
short-crash-disk: SHORT = RUNS=100 EACH_IO_STEP=29 DAMAGED_STEP=37 DAMAGE_CASES=5 SKIP=all_power_cuts
short-power-cut: SHORT = N=30
short-linear short-migrate: SHORT = N=1
short-chaos: SHORT = N=2
short-hostile: SHORT = SKIP="::short:: ::full::"
short-limits: SHORT = SKIP="::disk:: ::sizes::"
short-kube-load: SHORT = MINUTES=2
short-setup: SHORT = KILL_POINTS=
short-ageing: SHORT = N=500000
short-board-sim: SHORT = SEEDS=50 KILLS=power
short-volumes: SHORT = N=5
$(addprefix short-,$(SHORT_SUITES) $(SEEDED_SUITES)): short-%:
	$(MAKE) --no-print-directory soak-$* $(SHORT)

# SEED selects the first random run; N, SEEDS, RUNS or MINUTES sets the length. SKIP leaves out the tests with those words in their names.
SEED ?= 1
SKIP_FLAGS = $(addprefix --skip=,$(SKIP))
SOAK = SEED=$(SEED) $(TEST) --test tests -- --ignored --nocapture --test-threads=1 $(SKIP_FLAGS)
# The binary of the suites that bound the server's memory or need its speed.
OPTIMISED = BRAMBLE_BIN=$(abspath $(or $(AT),$(STATIC)))

soak: ## Run a long suite: SUITE=sim, diff, crash, ... (without SUITE: list them)
	@$(if $(filter $(SUITE),$(SUITES)),$(MAKE) --no-print-directory soak-$(SUITE),$(LIST_SUITES); test -z "$(SUITE)")

# A short run is not worth the optimised build, and sets SIM_PROFILE=test.
soak-sim: toolchain
	SEED=$(SEED) SEEDS=$(or $(SEEDS),10000) $(TEST) --profile $(or $(SIM_PROFILE),load) --test sim -- --ignored --nocapture --test-threads=1
soak-diff: toolchain oracle
	N=$(or $(N),200000) $(SOAK) compat::differential::
soak-crash: toolchain
	N=$(or $(N),500) $(SOAK) durability::crash::
soak-crash-disk: toolchain
	$(TEST) --lib -- --ignored --nocapture $(SKIP_FLAGS) server::tests:: backend::tests::soak_
	env -u SEED RUNS=$(or $(RUNS),2000) $(TEST) --lib --test tests -- --nocapture mvcc::tests::randomized:: golden::lease::
soak-power-cut: toolchain
	N=$(or $(N),300) $(SOAK) durability::power_cut::
soak-linear: toolchain
	N=$(or $(N),5) $(SOAK) durability::linearizability::
soak-chaos: toolchain
	N=$(or $(N),10) $(SOAK) e2e::cluster::chaos::
soak-hostile soak-limits: soak-%: $(if $(AT),,static) oracle
	$(OPTIMISED) $(TEST) --test tests -- --include-ignored --nocapture --test-threads=1 $(SKIP_FLAGS) robustness::$*::
# `kube` and `switch` mostly wait, so they run several tests at a time. The test that stalls disks runs alone.
KUBE_JOBS ?= 2
SWITCH_JOBS ?= 3
export LOG_DIR = $(TARGET_DIR)/logs
KUBE_SUITE = JOBS=$(KUBE_JOBS) SEED=$(SEED) $(TEST) --config 'target."cfg(unix)".runner = "tests/compat/kubernetes/run.sh"' --test tests -- --ignored
soak-kube: toolchain oracle oracle-kube kube-stall
	$(KUBE_SUITE) compat::kubernetes:: --skip switch:: --skip bad_card:: $(SKIP_FLAGS)
kube-stall: toolchain oracle oracle-kube
	$(KUBE_SUITE) compat::kubernetes::bad_card::
soak-kube-load: $(if $(AT),,static) oracle
	$(OPTIMISED) $(SOAK) compat::kubernetes_load::
soak-kubeadm: static oracle
	tests/kubeadm/run.sh $(STATIC) $(SCENARIOS)
soak-clients: toolchain
	tests/compat/clients/install.sh $(TARGET_DIR)/clients
	CLIENTS_DIR=$(TARGET_DIR)/clients $(SOAK) compat::clients::
soak-migrate: toolchain oracle oracle-sources $(if $(KUBE_BIN),,oracle-kube)
	$(SOAK) e2e::etcd_directory:: $(addprefix e2e::migrate::,soak:: export:: moving:: bloated::) compat::kubernetes::switch::
soak-setup: toolchain oracle
	$(SOAK) e2e::cluster::setup:: $(KILL_POINTS)
soak-volumes: toolchain oracle
	N=$(or $(N),50) $(SOAK) e2e::operation::volume_rounds::
soak-board-sim: board-sim
	$(BOARD_SIM) kills $(KILLS)
	$(BOARD_SIM) seeds $(SEED) $(or $(SEEDS),2000)
soak-health: toolchain oracle
	$(SOAK) e2e::health::
soak-tls: toolchain oracle
	$(SOAK) e2e::serving::tls:: compat::certificates::
soak-registry: $(if $(AT),,static) oracle
	$(OPTIMISED) $(SOAK) e2e::commands::registry_scale::
soak-ageing: $(if $(AT),,static)
	$(OPTIMISED) $(SOAK) robustness::ageing::
soak-board: arm64 arm32 $(RELEASED_PACKAGE)
	RELEASED_PACKAGE=$(RELEASED_PACKAGE) $(BOARD_SUITE) $(SCENARIOS)
# Concurrent suites need different directories.
LAB_DIR = $(TARGET_DIR)/lab
lab-package: $(if $(AT),,static)
	rm -rf $(LAB_DIR)/dist
	CARGO_TARGET_DIR=$(LAB_DIR) $(PACK_NATIVE) $(or $(AT),$(STATIC))
soak-lab: lab-package oracle last-package
	tests/lab/run.sh $(LAB_DIR)/dist/*.deb $(LAST_PACKAGE) $(TASKS)
soak-new-card: lab-package oracle last-package $(if $(KUBE_BIN),,oracle-kube)
	RELEASED_DEB=$(LAST_PACKAGE) tests/lab/switch.sh $(LAB_DIR)/dist/*.deb $(or $(SCENARIOS),only-card card-with-bucket card-with-volumes rolled-back-card one-card-of-three all-cards)
soak-switch: switch-package oracle oracle-sources $(if $(KUBE_BIN),,oracle-kube)
	JOBS=$(SWITCH_JOBS) $(SWITCH_SUITE)
# The suite preloads a library, which the static binary would ignore. `--examples` selects the features of the black-box tests' binary.
switch-package: toolchain
	$(CARGO) build --locked --workspace --profile test --bin bramble-under-test --examples
	rm -rf $(TARGET_DIR)/switch && mkdir $(TARGET_DIR)/switch && strip -o $(TARGET_DIR)/switch/bramble $(TARGET_DIR)/debug/bramble-under-test
	CARGO_TARGET_DIR=$(TARGET_DIR)/switch $(PACK_NATIVE) $(TARGET_DIR)/switch/bramble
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

bless: toolchain ## Rewrite the protobuf code, the golden scripts' expected output, the two references in docs and the man page's options; review the diff
	BLESS=1 $(PROTOBUF_TEST)
	BLESS=1 $(UNIT_TEST) -- tests::reference::
	BLESS=1 $(TEST) --test tests -- golden::

screenshots: toolchain ## Update the status page's screenshots in docs/img; needs Chromium
	SCREENSHOTS=$(abspath docs/img) $(UNIT_TEST) -- status_page::browser

oracle: toolchain-go
	nice tests/oracle/build.sh etcd etcdctl34

oracle-kube: toolchain-go
	tests/oracle/build.sh kube

# The stores from which Bramble migrates.
oracle-sources: toolchain-go
	tests/oracle/build.sh etcd34 etcd35 etcd36 kine

debian:
	package/debian.sh

.PHONY: $(addprefix soak-,$(SUITES)) $(addprefix short-,$(SHORT_SUITES) $(SEEDED_SUITES))
