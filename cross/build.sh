#!/bin/sh
# Builds a static binary for another machine, without containers: target/TARGET/PROFILE/bramble. Usage: build.sh TARGET [PROFILE]
# (release). Needs rustup, and pip for the C compiler, which goes to target/cross/tools (400 MB). The bytes depend on the commit, on
# rustc and on cross/requirements.txt, not on the folder or the machine.
set -eu

root=$(cd "$(dirname "$0")/.." && pwd)
target=${1:?usage: build.sh TARGET [PROFILE]}
profile=${2:-release}
out=${CARGO_TARGET_DIR:-$root/target}
tools=$out/cross/tools

fail() {
    echo "cross/build.sh: $*" >&2
    exit 1
}

install_tools() {
    cmp -s "$root/cross/requirements.txt" "$tools/requirements.txt" && return
    command -v python3 >/dev/null || fail "python3 with pip is missing: the C compiler for other machines comes with it"
    rm -rf "$tools"
    python3 -m pip install --quiet --disable-pip-version-check --root-user-action=ignore --target "$tools" \
        -r "$root/cross/requirements.txt" || fail "pip could not install cross/requirements.txt, see above"
    cp "$root/cross/requirements.txt" "$tools/"
}

install_tools
command -v rustup >/dev/null || fail "rustup is missing: Rust's own library comes with it (https://rustup.rs)"

sysroot=$(rustc --print sysroot)
commit=$(rustc -vV | sed -n 's/^commit-hash: //p')
# No names of folders in the binary.
flags="--remap-path-prefix=$out=target --remap-path-prefix=$root=bramble"
flags="$flags --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=cargo --remap-path-prefix=$sysroot/lib/rustlib/src/rust=/rustc/$commit"

# The standard library is built along: not every mirror of rustup has it for all boards, and this one is smaller. It lacks what names the
# callers in a panic, which a stripped binary cannot do, and what unwinds, which ours never does. Its fast sorts, 5 to 14 KB for
# each element type, are replaced by heapsort and merge sort; no frequent path sorts much.
rustup component list --installed | grep -q '^rust-src' || rustup component add rust-src || fail "rustup has no rust-src, see above"
flags="$flags -Cforce-unwind-tables=no"
# Static, and yet at another address each time (ASLR).
flags="$flags -Clink-self-contained=no -Clink-arg=-pie"
# To fit the size budget, Bramble's own code is inlined less than by default (225, and 325 with #[inline]). Most of it is cold.
# Calls in loops keep the threshold of opt-level 3, except on 32-bit ARM, whose code is larger than that of ARM64.
llvm() { printf '"-Cllvm-args=-%s",' "$@"; }
case $target in
arm*) own=$(llvm inlinedefault-threshold=65 inlinehint-threshold=200 unroll-runtime=false) ;;
*) own=$(llvm inlinedefault-threshold=80 inlinehint-threshold=250 locally-hot-callsite-threshold=525 unroll-runtime=false) ;;
esac
export RELINK_TARGET="$target"
export CARGO_PROFILE_DEV_PANIC=abort
export RUSTC_BOOTSTRAP=1 # -Z build-std on a stable compiler
# That variable invalidates the compiled macros. In a shared directory, this build and the tests would keep rebuilding them.
export CARGO_BUILD_BUILD_DIR="$out/cross/build"

cd "$root"
# Where there is no git, the binary says that it was not told. How short git makes a name depends on the clone.
commit=$(git rev-parse HEAD 2>/dev/null | cut -c-7)
[ -z "$commit" ] || export BRAMBLE_GIT_SHA="$commit"
# cargo-zigbuild takes the zig that Python finds: this one, whatever else is installed.
PYTHONPATH=$tools RUSTFLAGS=$flags \
    "$tools/bin/cargo-zigbuild" zigbuild --locked --bin bramble --profile "$profile" --target "$target" \
    -Zprofile-rustflags --config "profile.release.package.bramble.rustflags=[$own]" \
    --config profile.release.package.bramble.opt-level=2 --config "target.$target.linker='cross/relink.sh'" \
    -Zbuild-std=std,panic_abort -Zbuild-std-features=optimize_for_size
