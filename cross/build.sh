#!/bin/sh
# Builds a static binary for another machine, without containers: target/TARGET/PROFILE/bramble.
# Usage: build.sh TARGET [PROFILE [check]]. PROFILE defaults to release; `check` only type-checks.
# Needs rustup, and pip for the C compiler, which is installed in target/cross/tools (400 MB). The binary depends on the source,
# on rustc and on cross/requirements.txt, but not on the directory or the machine.
set -eu

root=$(cd "$(dirname "$0")/.." && pwd)
target=${1:?usage: build.sh TARGET [PROFILE [check]]}
profile=${2:-release}
command=${3:-zigbuild}
out=${CARGO_TARGET_DIR:-$root/target}
tools=$out/cross/tools
# The compiler with which the unstable `-Zbuild-std` is known to work.
build_std_rustc=1.100

fail() {
    echo "cross/build.sh: $*" >&2
    exit 1
}

install_tools() {
    cmp -s "$root/cross/requirements.txt" "$tools/requirements.txt" && return
    command -v python3 >/dev/null || fail "python3 with pip is missing: it installs the cross compiler for C"
    rm -rf "$tools"
    # An old pip ignores a variable that it does not know, but rejects the corresponding option.
    PIP_ROOT_USER_ACTION=ignore python3 -m pip install --quiet --disable-pip-version-check --target "$tools" \
        -r "$root/cross/requirements.txt" || fail "pip could not install cross/requirements.txt, see above"
    cp "$root/cross/requirements.txt" "$tools/"
}

# Lets Cargo compile the standard library, for a target that the rustup mirror lacks.
build_std() {
    version=$(rustc -V | cut -d' ' -f2)
    case $version in
    "$build_std_rustc".*) ;;
    *) fail "rustup has no standard library for $target, and building one needs Rust $build_std_rustc, not $version.
Run: rustup toolchain install $build_std_rustc && export RUSTUP_TOOLCHAIN=$build_std_rustc" ;;
    esac
    rustup component list --installed | grep -q '^rust-src' || rustup component add rust-src || fail "rustup has no rust-src, see above"
    echo "cross/build.sh: rustup has no standard library for $target; building it from source" >&2
    build_dir=build-std
    export RUSTC_BOOTSTRAP=1
    export CARGO_UNSTABLE_BUILD_STD=std,panic_abort
    export CARGO_UNSTABLE_BUILD_STD_FEATURES=
}

# Links with Rust's own linker, and with the C library that comes with the standard library. Zig's driver rejects most linker options.
link_with_rust_lld() {
    [ -d "$musl" ] || fail "$target needs rustup's standard library. Check why this fails: rustup target add $target"
    flags="$flags -Clinker=rust-lld -Clink-arg=--no-dynamic-linker -L$musl"
    for object in rcrt1 crti crtbeginS crtendS crtn; do flags="$flags -Clink-arg=$musl/$object.o"; done
    [ "$profile" != release ] || flags="$flags -Csymbol-mangling-version=v0 -Clink-arg=-Tcross/cold-code.ld"
}

# Links the named functions from Zig's runtime library, in the place of musl's.
link_from_zig() {
    object=$tools/$target$(printf -- -%s "$@").o
    renames=
    flags="$flags -Clink-arg=$object"
    for name in "$@"; do
        renames="$renames --keep-global-symbol=$name --redefine-sym=$name=__wrap_$name"
        flags="$flags -Clink-arg=--wrap=$name"
    done
    [ ! -f "$object" ] || return 0
    "$tools/ziglang/zig" build-obj -target "${target%%-*}-linux-musl" -OReleaseFast -fPIC -fstrip -ffunction-sections -fno-builtin \
        -fno-unwind-tables --cache-dir "$tools/cache" -femit-bin="$object.$$" "$tools/ziglang/lib/compiler_rt.zig"
    # shellcheck disable=SC2086 # a list of options
    LD_LIBRARY_PATH=$sysroot/lib "$(rustc --print target-libdir)/../bin/rust-objcopy" $renames "$object.$$"
    mv "$object.$$" "$object"
}

[ "$(uname -s)" = Linux ] || fail "this build needs Linux. On $(uname -s), use a Linux virtual machine or container"
command -v rustup >/dev/null || fail "rustup is missing: it installs the standard library for $target (https://rustup.rs)"
mkdir -p "$out/cross"
# Concurrent builds share the tools.
{ flock 9 && install_tools; } 9>"$out/cross/tools.lock"
cd "$root"

sysroot=$(rustc --print sysroot)
musl=$sysroot/lib/rustlib/$target/lib/self-contained
build_dir=$target
[ -d "$musl" ] || rustup target add "$target" >/dev/null 2>&1 || build_std
artifacts=$out
if [ "$profile" = dev ]; then
    # Cargo locks target/debug for a cross build too, and every native test would wait for it.
    artifacts=$out/cross/dev
    # These builds share their compiled macros, some of which are rebuilt whenever the variable changes.
    build_dir=build-std
    export RUSTC_BOOTSTRAP=1
fi

# Keep this machine's paths out of the binary.
flags="--remap-path-prefix=$out=target --remap-path-prefix=$root=bramble --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=cargo"
flags="$flags --remap-path-prefix=$sysroot/lib/rustlib/src/rust=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')"
# A panic aborts, so nothing unwinds.
flags="$flags -Cforce-unwind-tables=no"
export CARGO_PROFILE_DEV_PANIC=abort
# A position-independent executable gets a random address (ASLR). rustc makes static ones only on x86-64.
flags="$flags -Clink-self-contained=no -Clink-arg=-pie"
case $target in
x86_64-*)
    link_with_rust_lld
    # Those of musl use `rep movs` at every length, which starts slowly, and copies backwards one byte at a time.
    link_from_zig memcpy memmove
    # This binary is the largest. A profiler needs the unwind tables, and each function under its own name.
    [ "$profile" != release ] || flags="$flags -Clink-arg=-Tcross/no-unwind.ld -Clink-arg=--icf=all -Clink-arg=--pack-dyn-relocs=relr"
    ;;
aarch64-*)
    link_with_rust_lld
    # That of musl copies one byte at a time, unless both pointers have the same alignment. Its `memcpy` is the faster one.
    link_from_zig memmove
    # The Cortex-A53 (Pi 3, Zero 2) needs the linker's workaround for erratum 843419.
    flags="$flags -Clink-arg=--fix-cortex-a53-843419"
    ;;
esac

# Cargo locks a build directory, so a separate one lets this build run beside others. The targets that need RUSTC_BOOTSTRAP share
# one, and with it the compiled macros.
export CARGO_BUILD_BUILD_DIR="$out/cross/build/$build_dir"
# cargo-zigbuild uses the first Zig that Python finds.
PYTHONPATH=$tools RUSTFLAGS=$flags "$tools/bin/cargo-zigbuild" "$command" --locked --bin bramble --profile "$profile" --target "$target" \
    --target-dir "$artifacts"
if [ "$profile" = dev ] && [ "$command" != check ]; then
    mkdir -p "$out/$target/debug"
    ln -f "$artifacts/$target/debug/bramble" "$out/$target/debug/bramble"
fi
