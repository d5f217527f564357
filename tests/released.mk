# The binary and the packages of the last release, for the upgrade tests. They are built from this repository's history.

# Release 0.10.0.
LAST_RELEASE := fc0397bc
RELEASED_DIR = $(TARGET_DIR)/released
RELEASED_BIN = $(RELEASED_DIR)/bramble-$(LAST_RELEASE)
define unpack-release
@git cat-file -e '$(LAST_RELEASE)^{commit}' || { echo "release $(LAST_RELEASE) is not in this checkout's history: use a full clone, or run git fetch --unshallow"; exit 1; }
mkdir -p $(RELEASED_DIR)/$(LAST_RELEASE) && git archive $(LAST_RELEASE) | tar -xm -C $(RELEASED_DIR)/$(LAST_RELEASE)
endef

# The last release reuses the tests' compiled dependencies: it gets this checkout's profiles and C flags, and `--examples` selects
# the same features. Only the version keeps Cargo from taking this checkout's binary for the release's. Other commits share the
# release's version, so `tar -m` makes its sources newer than any artifact that was built from those.
last-release: $(RELEASED_BIN)
$(RELEASED_BIN): | toolchain
	$(unpack-release)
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
$(LAST_PACKAGE): $(RELEASED_BIN)
	export SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct $(LAST_RELEASE)) && cd $(RELEASED_DIR)/$(LAST_RELEASE) && \
		strip -o target/stripped $< && CARGO_TARGET_DIR=target $(PACK_NATIVE) target/stripped
	cp $(RELEASED_DIR)/$(LAST_RELEASE)/target/dist/*.deb $@

# Its ARM64 package, for the emulated boards. The ceiling hides this checkout's commit from the release's scripts.
RELEASED_PACKAGE = $(RELEASED_DIR)/bramble-$(LAST_RELEASE)_arm64.deb
$(RELEASED_PACKAGE): | toolchain
	$(unpack-release)
	export SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct $(LAST_RELEASE)) GIT_CEILING_DIRECTORIES=$(RELEASED_DIR) && cd $(RELEASED_DIR)/$(LAST_RELEASE) && \
		export CARGO_TARGET_DIR=$$PWD/target CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_STRIP=true && \
		cross/build.sh $(ARM64_TARGET) dev && package/pack.sh aarch64 target/$(ARM64_TARGET)/debug/bramble
	cp $(RELEASED_DIR)/$(LAST_RELEASE)/target/dist/bramble_*_arm64.deb $@
