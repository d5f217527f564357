# The benchmarks. README.md and docs/performance.md have their results, and each module its method.

# NAME lists benchmarks. They measure the static build. AT names a prebuilt binary.
BENCH_PROFILE = $(if $(filter profile,$(NAME)),profiled,release)
BENCH_BIN = $(abspath $(or $(AT),$(TARGET_DIR)/$(STATIC_TARGET)/$(BENCH_PROFILE)/bramble))
MEASURED = $(filter-out list page,$(or $(NAME),throughput))
# The last change of the product, so that committing a result causes no rebuild.
SOURCES = src systemd cross .cargo Cargo.toml Cargo.lock
SOURCE_COMMIT = $(shell git log -1 --format=%h -- $(SOURCES))$(if $(shell git status --porcelain -- $(SOURCES)),-changed)
KUBE_ORACLE = $(if $(filter apiserver wear k3s-switch bad-board%,$(NAME)),oracle-kube)
bench: toolchain oracle $(if $(KUBE_BIN),,$(KUBE_ORACLE)) ## Run a benchmark beside etcd: NAME=throughput, ... (NAME=list: list them)
ifneq ($(MEASURED),)
	tests/oracle/build.sh benchmark $(if $(filter kubernetes card steady-state backup-log costs-arm,$(NAME)),kube-client) $(if $(filter apiserver kubernetes k3s-switch,$(NAME)),kine)
	$(if $(AT),,BRAMBLE_GIT_SHA=$(SOURCE_COMMIT) cross/build.sh $(STATIC_TARGET) $(BENCH_PROFILE))
endif
ifneq ($(filter costs-arm,$(NAME)),)
	tests/oracle/build.sh etcd-arm64
	for target in $(ARM64_TARGET) $(ARMV7_TARGET); do BRAMBLE_GIT_SHA=$(SOURCE_COMMIT) cross/build.sh $$target || exit; done
endif
	BRAMBLE_BIN=$(BENCH_BIN) RELEASE_BIN=$(BENCH_BIN) ARM64_BIN=$(ARM64) ARMV7_BIN=$(TARGET_DIR)/$(ARMV7_TARGET)/release/bramble \
		$(CARGO) bench --locked --workspace --profile load --bench bench -- $(filter-out list,$(or $(NAME),throughput))

MAIN_PARTS := apiserver k3s-switch bad-board
MORE_PARTS := kubernetes one-member wear cluster failover bad-board-sweep backup backup-log undo features costs-arm
PARTS ?= $(MAIN_PARTS)
performance: ## Measure, and rewrite the published figures; needs root: PARTS="apiserver k3s-switch bad-board", or all
	@$(MAKE) --no-print-directory bench NAME="$(if $(filter all,$(PARTS)),$(MAIN_PARTS) $(MORE_PARTS),$(PARTS)) page"
