# The optimised binaries, the release, and its checks. CONTRIBUTING.md has the steps of a release.

# The static build for this machine, as packages install it.
STATIC_TARGET = $(shell uname -m)-unknown-linux-musl
STATIC = $(TARGET_DIR)/$(STATIC_TARGET)/release/bramble
ARM64_TARGET = aarch64-unknown-linux-musl
ARM64 = $(TARGET_DIR)/$(ARM64_TARGET)/release/bramble
ARMV7_TARGET = armv7-unknown-linux-musleabihf
ARMV6_TARGET = arm-unknown-linux-musleabihf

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

cross: TARGET = aarch64-unknown-linux-musl
cross: toolchain ## Build a static binary: TARGET=aarch64-unknown-linux-musl
	cross/build.sh $(TARGET)

BOARDS ?= x86_64 aarch64 armv7 armv6
dist: toolchain ## Build a release in target/dist: BOARDS="aarch64 ...", AT=a prebuilt binary, RELEASE_URL=for install.sh
	package/dist.sh $(BOARDS)

push-image: ## Push the images in target/dist as one multi-architecture image: REPOSITORY=HOST/PATH; needs Podman
	package/push-image.sh $(REPOSITORY)

test-install: ## Test install.sh against a server on loopback; needs dpkg, python3, curl and wget
	tests/install/run.sh

# Each stage is a target that also runs alone. With CI set, a check that lacks a prerequisite fails.
ALL_STAGES = dist boards host package system lab new-card switch manual kube suites
release-check $(addprefix release-check-,$(ALL_STAGES)): export CI = true

STAGES = $(ALL_STAGES)
release-check: release-prerequisites ## Build a release, and run the checks that are too long for CI; needs root. STAGES= selects some
	@MAKE="$(MAKE)" exec tests/release/run.sh $(STAGES)

test-release: ## Test the scheduling of those stages
	tests/release/test.sh $(ALL_STAGES)

# The builds that tests/release/run.sh makes once for all stages.
dist-native: toolchain
	package/dist.sh $(shell uname -m)
dist-arm: toolchain
	package/dist.sh --add $(filter-out $(shell uname -m),$(BOARDS))
release-test-builds: switch-package
	$(TEST) --test tests --no-run
release-oracles: oracle $(if $(KUBE_BIN),,oracle-kube) debian

release-prerequisites:
	@test "$$(id -u)" = 0 || { echo "make release-check needs root, for the emulated board and the lab"; exit 1; }
	@test $(words $(filter $(BOARDS),aarch64 armv7 armv6 $(shell uname -m))) = 4 || { echo "BOARDS must include the ARM boards and this machine"; exit 1; }
	@test -z "$(AT)" || { echo "make release-check builds its own binaries: remove AT"; exit 1; }

release-check-dist: release-prerequisites test-install dist
release-check-boards: release-prerequisites dist
	$(BOARD_SUITE) bookworm-small power-cut restore armv6
release-check-host: release-prerequisites dist dist-test
release-check-package: release-prerequisites dist package-test
# AT keeps the binary of `make dist` from being rebuilt without its commit.
release-check-system: release-prerequisites dist test-system-slow
	$(MAKE) test-costs test-kubeadm AT=$(STATIC) VOLUMES_SCENARIO=provisioner
release-check-lab release-check-new-card: release-check-%: release-prerequisites dist
	$(MAKE) soak-$* AT=$(STATIC) LAB_DIR=$(TARGET_DIR)/lab/$*
# These scenarios run pages of the manual.
MANUAL_SCENARIOS = manual quick-start checklist
# `etcd` begins with `from-etcd`, and CI runs `servers-etcd37`, which needs no Kubernetes.
release-check-switch: export EXCEPT = from-etcd servers-etcd37 $(MANUAL_SCENARIOS) $(KILL_SCENARIOS)
release-check-manual: SCENARIOS = $(MANUAL_SCENARIOS)
release-check-switch release-check-manual: release-prerequisites soak-switch
release-check-kube: SKIP = $(UNDO_ROUNDS)
release-check-kube: release-prerequisites soak-kube
release-check-suites: release-prerequisites dist
	$(MAKE) --keep-going $(addprefix short-,$(SHORT_SUITES)) $(addprefix soak-,$(SMALL_SUITES)) AT=$(STATIC)

test-dist: dist-test package-test ## Test the output of `make dist` under qemu and, as root, under systemd

dist-test: toolchain oracle
	ARM64_BIN=$(ARM64) BOARDS="$$(cross/emulate.sh release $(BOARDS))" $(TEST) --test tests -- --nocapture e2e::boards:: interchange::system_cross_ \
		$(if $(filter aarch64,$(BOARDS)),,--skip erratum::)
package-test: oracle
	package/try.sh $(TARGET_DIR)/dist/bramble_*_$$(dpkg --print-architecture).deb
