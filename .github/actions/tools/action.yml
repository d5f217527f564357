name: Tools
description: Installs the toolchains and the programs that the long suites need.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    # With the compiler that Cargo.toml names, anyone can rebuild the same bytes.
    - name: Install Rust and the tests' tools
      shell: bash
      run: |
        rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$rust" --profile minimal --no-self-update
        echo "RUSTUP_TOOLCHAIN=$rust" >>"$GITHUB_ENV"
        sudo apt-get update
        sudo apt-get install -y --no-install-recommends qemu-user libfaketime seccomp strace \
          qemu-system-arm cpio kmod debian-archive-keyring mmdebstrap systemd-container \
          postgresql age sqlite3 restic btrfs-progs podman runc
    - name: Install the tools from conda-forge
      shell: bash
      run: |
        "$CONDA/bin/conda" create -y -q -p "$RUNNER_TEMP/tools" --override-channels -c conda-forge cargo-deny seaweedfs \
          gcc=16 python=3.15 pip openjdk=25 maven nodejs=26
        echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
