# Everything a developer does here. `make run` and `make test` need nothing but the toolchains README.md names.

CARGO ?= cargo
ORACLE := tests/oracle
DATA ?= data
RELEASE = $(abspath $(or $(CARGO_TARGET_DIR),target))/release/bramble

.PHONY: all run test test-kube test-upgrade bench-backup check unit limits figures release cross dist dist-test package-test board diff crash crash-disk power-cut guards sim mutants kube-shaped fuzz linear chaos hostile bench bench-cluster bench-growth bench-flash bench-flash-kube bench-slow bench-beside counts profile screenshots fmt doc clippy bless oracle oracle-kube clean

all: run

# Builds and serves on 127.0.0.1:2379, data in ./data.
run: toolchain
	$(CARGO) run --release --locked -- --data-dir=$(DATA)

# What CI runs: style, documentation, and every test, the ones against real etcd included.
test: toolchain check oracle release board
	RELEASE_BIN=$(RELEASE) BOARDS=$(BOARD) $(CARGO) test --locked

# Kubernetes' own control plane on it (about ten minutes, and ten more to build Kubernetes the first time).
test-kube: toolchain oracle-kube
	$(CARGO) test --locked --test tests -- --ignored --exact --nocapture --test-threads=1 kube::kubernetes_cannot_tell_it_from_etcd \
		kube::new_pod::the_keys_of_a_new_pod_are_shown_by_name kube::members::kubernetes_outlives_every_leader \
		kube::restore::kubernetes_runs_again_from_a_backup_taken_under_load

# A rolling upgrade under load from the first release, which is built from this repository's history.
RELEASED := 31b32ef
RELEASED_DIR = $(abspath $(dir $(RELEASE))../released)
test-upgrade: toolchain
	mkdir -p $(RELEASED_DIR) && git archive $(RELEASED) | tar -x -C $(RELEASED_DIR)
	cd $(RELEASED_DIR) && $(CARGO) build --locked --target-dir target
	RELEASED_BIN=$(RELEASED_DIR)/target/debug/bramble $(CARGO) test --locked --test tests -- --ignored --nocapture cluster::upgrade

# Kubernetes' load with every answer checked, on the release binary, or on another by AT=; prints what it measures.
# RATE: times Kubernetes' own; RESTARTS: how often the server is ended; NODES, PODS (on each); COMPACTION: seconds between two.
kube-shaped: release oracle
	BRAMBLE_BIN=$(abspath $(or $(AT),$(RELEASE))) SEED=$(SEED) $(if $(MINUTES),MINUTES=$(MINUTES)) $(if $(RATE),RATE=$(RATE)) \
		$(if $(RESTARTS),RESTARTS=$(RESTARTS)) $(if $(NODES),NODES=$(NODES)) $(if $(PODS),PODS=$(PODS)) $(if $(COMPACTION),COMPACTION=$(COMPACTION)) \
		$(CARGO) test --locked --test tests -- --ignored --nocapture kube_shaped::many

check: toolchain fmt clippy doc

fmt:
	$(CARGO) fmt --check

clippy:
	$(CARGO) clippy --locked --all-targets -- -D warnings

doc:
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --no-deps --document-private-items

# The tests inside the crate only: no Go needed.
unit: toolchain
	$(CARGO) test --locked --lib

# Random requests at real etcd and at ours, answers compared: N in all, in cases of 500, the first of them determined by SEED. What differs
# is made small and written to a file that tests/compat/differential/kept/ can keep; at the end stands what was played.
SEED ?= 1
N ?= 200000
diff: toolchain oracle
	SEED=$(SEED) N=$(N) $(CARGO) test --locked --test tests -- --ignored --nocapture differential::many

# Kills at random moments under load, N of them, and others at rest and in starts; SEED replays the load, not the moments.
crash: N = 500
crash: toolchain
	SEED=$(SEED) N=$(N) $(CARGO) test --locked --test tests -- --ignored --nocapture crash::what_was_acknowledged_survives_many_kills

# Power cuts under load on a disk that loses what was not synced, and disks that fail: N cuts, and a third as many of each failure.
# As root: it mounts a file system of its own. SEED replays the load, the moments and what is lost.
power-cut: N = 300
power-cut: toolchain
	SEED=$(SEED) N=$(N) $(CARGO) test --locked --test tests -- --ignored --nocapture --test-threads=1 power_cut::

# Breaks each guard of tests/mutation/guards in a copy of the tree, one after the other, and runs the tests that have to fall then. GUARD= picks
# those whose title, file or tests hold a text.
GUARD ?=
guards: toolchain oracle
	GUARD="$(GUARD)" $(CARGO) test --locked --test tests -- --ignored --nocapture guards::

# Whole clusters on simulated disks, clocks and networks, on all cores: SEEDS runs, the first determined by SEED. What was met on the way
# stands at the end; a run that breaks something prints how to play it again.
SEEDS ?= 10000
sim: toolchain
	SEED=$(SEED) SEEDS=$(SEEDS) $(CARGO) test --locked --profile load --test sim -- --ignored --nocapture

# Every small change that cargo-mutants can think of in these rooms, and whether a test notices. Half an hour; tests/mutation/mutants/README.md judges
# those that survive.
ROOMS ?= lease wal mvcc
mutants: toolchain
	tests/mutation/mutants/run.sh $(ROOMS)

# Hostile bytes, guided by coverage, for SECONDS at one TARGET (their names: tests/robustness/fuzz/targets/mod.rs). It goes on from what it has
# found interesting before, in CORPUS, and leaves an input that breaks something in FOUND. SANITIZE=1: under AddressSanitizer, LMDB too;
# leaks are left to the limit of memory, since a server runs on from one input to the next, and at the end.
TARGET ?= http2
SECONDS ?= 60
CORPUS ?= fuzz/corpus/$(TARGET)
FOUND ?= fuzz/found/$(TARGET)
fuzz: toolchain
	mkdir -p $(CORPUS) $(FOUND)
	fuzz/words.sh $(TARGET) >$(CORPUS).words
	TARGET=$(TARGET) ASAN_OPTIONS=quarantine_size_mb=64:detect_leaks=0 $$(fuzz/build.sh) \
		-dict=$(CORPUS).words -max_total_time=$(SECONDS) -timeout=30 -rss_limit_mb=1024 -max_len=4096 \
		-artifact_prefix=$(FOUND)/ $(CORPUS) tests/robustness/fuzz/corpus/$(TARGET)

# Clients and watches over kills, their answers judged: N rounds of some thirty starts of the server, the first determined by SEED.
linear: N = 5
linear: toolchain
	SEED=$(SEED) N=$(N) $(CARGO) test --locked --test tests -- --ignored --nocapture linearizable::

# Clusters of real processes under random troubles, their clients' answers judged: N rounds, the first determined by SEED. Logs and histories
# of a round that fails are kept in target/tmp.
chaos: N = 10
chaos: toolchain
	SEED=$(SEED) N=$(N) $(CARGO) test --locked --test tests -- --ignored --nocapture cluster::chaos

# Damage and faults everywhere: an hour or two. Every IO of a story fails in every way, and again in the start after it; every byte of
# a WAL and DAMAGE_CASES bits of every page of LMDB's file are flipped; the stores' models see RUNS runs each.
RUNS ?= 2000
crash-disk: toolchain
	$(CARGO) test --locked --lib -- --ignored --nocapture server::tests::each_io server::tests::relaxed server::tests::damaged_wal backend::tests::a_file_with_many
	env -u SEED RUNS=$(RUNS) $(CARGO) test --locked --lib -- --nocapture mvcc::tests::the_store_answers
	env -u SEED RUNS=$(RUNS) $(CARGO) test --locked --test tests -- --nocapture lease::no_lease_expires

# Large and many things, full and stalled disks, on the release binary; prints what it measures. As root also the disks.
limits: release oracle
	BRAMBLE_BIN=$(RELEASE) $(CARGO) test --locked --test tests -- limits:: --include-ignored --skip limits::figures --test-threads=1 --nocapture

# Clients that mean harm, in full size, on the release binary; prints what it measures. As root also hosts that vanish.
hostile: release
	BRAMBLE_BIN=$(RELEASE) $(CARGO) test --locked --test tests -- hostile:: --include-ignored --test-threads=1 --nocapture

# What reaches the device, journal included, beside a real etcd; each server on a loop device of its own, so as root. MINUTES: of each of
# the loads that last (they run at the same time); NODES: of the idle cluster; MOUNT: mount options, noatime unless said. The results are kept in
# tests/bench/results.
bench-flash: release oracle
	$(if $(MINUTES),MINUTES=$(MINUTES)) $(if $(NODES),NODES=$(NODES)) $(if $(MOUNT),MOUNT=$(MOUNT)) $(BENCH) bench::flash::table_of_wear

# The same under Kubernetes' own control plane, one on each server, left idle.
bench-flash-kube: release oracle-kube
	$(if $(MINUTES),MINUTES=$(MINUTES)) $(if $(MOUNT),MOUNT=$(MOUNT)) $(BENCH) bench::flash::kube::table_of_wear_under_an_idle_control_plane

# What clients feel while fifty of them put on a device that takes 20, 100, 500 ms for each flush, beside a real etcd; as root. LENGTH:
# seconds for each pace and server.
bench-slow: release oracle
	$(if $(LENGTH),LENGTH=$(LENGTH)) $(BENCH) bench::slow::table_of_a_slow_device

# What clients who put feel beside a checkpoint, compactions of a million revisions, a defragmentation, ranges of 100 MB and a watch of a
# million events of history, at a real etcd and here. LOADS= picks by the beginnings of: checkpoint, watch, range, defragmentation, compaction.
bench-beside: release oracle
	LOADS=$(LOADS) $(BENCH) bench::beside::table_of_puts_beside_heavy_work

# Snapshot save and restore at 50 and 500 MB, on the static binary beside etcd.
STATIC = $(shell uname -m)-unknown-linux-musl
bench-backup: toolchain oracle
	cross/build.sh $(STATIC)
	$(subst /release/bramble,/$(STATIC)/release/bramble,$(BENCH)) bench::beside::backup::table_of_save_and_restore

# Idle memory, sizes and start times, beside a real etcd in the same run; of the release binary, or of another by AT=.
figures: release oracle
	BRAMBLE_BIN=$(abspath $(or $(AT),$(RELEASE))) $(CARGO) test --locked --test tests -- limits::figures --include-ignored --nocapture

# Beside a real etcd in the same run: requests a second, latency, processor time, memory and bytes written, in one table. Raw results go to
# tests/bench/results. LOADS=put,range picks loads by the beginnings of their names, TOTAL sets the calls of each, ROUNDS how often each is measured.
BENCH = BRAMBLE_BIN=$(RELEASE) $(CARGO) test --locked --profile load --test tests -- --include-ignored --exact --nocapture
bench: release oracle
	LOADS=$(LOADS) TOTAL=$(TOTAL) ROUNDS=$(ROUNDS) $(BENCH) bench::bramble_beside_etcd

# Three members beside three real etcds: rates, failover, recovery, wear and memory. LOADS= picks of idle, put, range, failover, recovery.
bench-cluster: release oracle
	LOADS=$(LOADS) ROUNDS=$(ROUNDS) $(BENCH) bench::cluster::table_of_three_members_beside_three_etcds

# How costs grow with the size of values and the numbers of clients, keys and watchers (LOADS= picks of these), beside etcd's. Draws docs/growth-*.svg.
bench-growth: release oracle
	LOADS=$(LOADS) ROUNDS=$(ROUNDS) $(BENCH) bench::growth::no_cost_grows_faster_than_etcds

# What requests cost in instructions, system calls and bytes (`make test` holds them to limits), ROUNDS times, to see how much they
# spread. LOADS= picks some.
counts: release
	RELEASE_BIN=$(RELEASE) LOADS=$(LOADS) ROUNDS=$(ROUNDS) $(CARGO) test --locked --test tests -- --ignored --exact --nocapture counts::figures

# Instructions by function of put, txn, range, watch and keepalive, or one of them: LOAD=. Writes docs/profiles.
profile: toolchain
	$(CARGO) build --profile profiled --locked
	RELEASE_BIN=$(subst /release/,/profiled/,$(RELEASE)) LOAD=$(LOAD) $(CARGO) test --locked --test tests -- --ignored --exact --nocapture counts::profile::of_a_load

# The status page as a browser shows it, into docs. Needs Chromium.
screenshots: toolchain
	SCREENSHOTS=$(abspath docs) $(CARGO) test --locked --lib -- endpoints::glance::browser

release: toolchain
	$(CARGO) build --release --locked

# A static binary for another machine, without containers: target/$(TARGET)/release/bramble. `cross build --release --target` does it with.
cross: TARGET = aarch64-unknown-linux-musl
cross: toolchain
	cross/build.sh $(TARGET)

# What is handed out, in target/dist: for each board (cross/targets) an archive and a Debian package, and checksums.
BOARDS ?= x86_64 aarch64 armv7 armv6
dist: toolchain
	package/dist.sh $(BOARDS)

# Each of them, as built by `make dist`, under an emulated processor.
dist-test: toolchain oracle
	BOARDS="$$(cross/emulate.sh release $(BOARDS))" $(CARGO) test --locked --test tests -- --nocapture boards::

# A package for this machine, from `make dist`, under a systemd in a container; as root, with mmdebstrap and systemd-container.
package-test: oracle
	package/try.sh $(dir $(RELEASE))../dist/bramble_*_$$(dpkg --print-architecture).deb

# The 32-bit one for `make test`, quickly built, and with overflows checked.
BOARD = $(dir $(RELEASE))../cross/armv7
board: toolchain
	cross/build.sh armv7-unknown-linux-musleabihf dev
	cross/emulate.sh dev armv7

# Rewrites the expected output of the scripts under tests/golden/scripts; read the difference before you keep it.
bless: toolchain
	BLESS=1 $(CARGO) test --locked --test tests -- script raft lease

# Real etcd, its clients and its benchmark, from Go modules.
oracle: toolchain-go
	$(ORACLE)/build.sh

oracle-kube: toolchain-go
	$(ORACLE)/build.sh kube

.PHONY: toolchain toolchain-go
toolchain:
	@command -v $(CARGO) >/dev/null || { echo "cargo is missing: install Rust 1.95 or later (https://rustup.rs)"; exit 1; }
	@command -v cc >/dev/null || { echo "a C compiler is missing (LMDB is written in C): install gcc or clang"; exit 1; }

toolchain-go:
	@command -v go >/dev/null || { echo "go is missing: the tests compare with a real etcd, built with Go 1.26 or later"; exit 1; }

clean:
	$(CARGO) clean
