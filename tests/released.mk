# The binaries and packages of earlier releases, for the upgrade tests.

# Releases 0.1.0 to 0.9.0, built from this repository's history as $(RELEASED_DIR)/bramble-COMMIT.
RELEASED := 31b32ef f171c9a 3f2e32f b71f30b1 9bfe48e7 5cf61663 4e14aded ee43edfb 26275405
LAST_RELEASE := $(lastword $(RELEASED))
RELEASED_DIR = $(TARGET_DIR)/released
released: $(addprefix $(RELEASED_DIR)/bramble-,$(RELEASED))
define unpack-release
@git cat-file -e '$(1)^{commit}' || { echo "release $(1) is not in this checkout's history: use a full clone, or run git fetch --unshallow"; exit 1; }
mkdir -p $(RELEASED_DIR)/$(1) && git archive $(1) | tar -xm -C $(RELEASED_DIR)/$(1)
endef
$(RELEASED_DIR)/bramble-%: | toolchain
	$(call unpack-release,$*)
	cd $(RELEASED_DIR)/$* && $(CARGO) build --locked --target-dir target
	cp $(RELEASED_DIR)/$*/target/debug/bramble $@

# The last release reuses the tests' compiled dependencies: it gets this checkout's profiles and C flags, and `--examples` selects
# the same features. Only the version keeps Cargo from taking this checkout's binary for the release's. Other commits share the
# release's version, so `tar -m` makes its sources newer than any artifact that was built from those.
last-release: $(RELEASED_DIR)/bramble-$(LAST_RELEASE)
$(RELEASED_DIR)/bramble-$(LAST_RELEASE): | toolchain
	$(call unpack-release,$(LAST_RELEASE))
	@! git show $(LAST_RELEASE):Cargo.toml | grep -qxF "$$(grep -m1 '^version =' Cargo.toml)" || \
		{ echo "this checkout has the version of release $(LAST_RELEASE): set the next one in Cargo.toml"; exit 1; }
	cp .cargo/config.toml $(RELEASED_DIR)/$(LAST_RELEASE)/.cargo
	{ git show $(LAST_RELEASE):Cargo.toml | sed '/^\[profile/,$$d'; sed -n '/^\[profile/,$$p' Cargo.toml; } >$(RELEASED_DIR)/$(LAST_RELEASE)/Cargo.toml
	cd $(RELEASED_DIR)/$(LAST_RELEASE) && CARGO_BUILD_BUILD_DIR=$(TARGET_DIR) $(CARGO) build --locked --workspace --target-dir target --bin bramble --examples
	cp $(RELEASED_DIR)/$(LAST_RELEASE)/target/debug/bramble $@

# That binary in a package for this machine, made by the release's own scripts.
PACK_NATIVE = DPKG_DEB_COMPRESSOR_LEVEL=0 package/pack.sh $(shell uname -m)
LAST_PACKAGE = $(RELEASED_DIR)/$(LAST_RELEASE).deb
last-package: $(LAST_PACKAGE)
$(LAST_PACKAGE): $(RELEASED_DIR)/bramble-$(LAST_RELEASE)
	export SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct $(LAST_RELEASE)) && cd $(RELEASED_DIR)/$(LAST_RELEASE) && \
		strip -o target/stripped $< && CARGO_TARGET_DIR=target $(PACK_NATIVE) target/stripped
	cp $(RELEASED_DIR)/$(LAST_RELEASE)/target/dist/*.deb $@

# The ARM64 packages of releases 0.2.0 and 0.8.0, made by those commits' own scripts. The ceiling hides this checkout's commit from them.
RELEASED_PACKAGE = $(RELEASED_DIR)/bramble-f171c9a_arm64.deb
LAZYTIME_PACKAGE = $(RELEASED_DIR)/bramble-ee43edfb_arm64.deb
released-package: $(RELEASED_PACKAGE) $(LAZYTIME_PACKAGE)
$(RELEASED_DIR)/bramble-%_arm64.deb: | toolchain
	$(call unpack-release,$*)
	export SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct $*) GIT_CEILING_DIRECTORIES=$(RELEASED_DIR) && cd $(RELEASED_DIR)/$* && \
		export CARGO_TARGET_DIR=$$PWD/target CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_STRIP=true && \
		cross/build.sh $(ARM64_TARGET) dev && package/pack.sh aarch64 target/$(ARM64_TARGET)/debug/bramble
	cp $(RELEASED_DIR)/$*/target/dist/bramble_*_arm64.deb $@
