//! Helpers for the black-box tests and the benchmarks: servers on free ports, certificates,
//! etcdctl, and clients that expose the wire protocol.
//!
//! The server under test is Bramble, or any binary that `BRAMBLE_BIN` names. Bramble accepts etcd's
//! flags, so the suite also runs against the etcd in `tests/oracle/bin`, which validates the tests.

pub mod certs;
pub mod cgroup;
pub mod cluster;
pub mod command;
pub mod corruption;
pub mod dataset;
pub mod etcdctl;
pub mod fixtures;
pub mod grpc;
pub mod http;
pub mod interrupt;
pub mod kubernetes;
#[allow(dead_code, reason = "some items are used only by the benchmarks")]
pub mod load;
#[allow(dead_code, reason = "some items are used only by the benchmarks")]
pub mod measure;
pub mod process;
pub mod random;
pub mod requests;
pub mod seaweed;
pub mod server;
#[path = "../../src/core/testing.rs"]
mod skip;
pub mod snapshot;
pub mod volume;
pub mod wait;
pub mod wall_clock;
pub mod wire;

use std::path::PathBuf;
use std::sync::LazyLock;

use regex_lite::Regex;

pub use certs::Certs;
pub use etcdctl::{Etcdctl, Version};
pub use grpc::{Client, Code, Status};
pub use server::{Security, Server};
pub use skip::skipped;

/// The path of a binary in `tests/oracle/bin`. If it is missing, the test fails with the command
/// that builds it; it is not skipped. `KUBE_BIN` names another directory for Kubernetes' programs.
pub fn oracle(name: &str) -> PathBuf {
    // The binary may exist here, but not on a fresh clone.
    assert!(
        std::env::var_os("DEFAULT_TIER").is_none(),
        "this test needs {name}, which needs Go: add it to tests/slow-tests.txt"
    );
    let part = match name {
        "etcd" | "etcdctl" | "etcdutl" => "etcd",
        "etcdctl34" | "benchmark" | "etcd34" | "etcd35" | "etcd36" | "kine" | "kube-client" => name,
        "etcd-arm64" | "etcdutl-arm64" => "etcd-arm64",
        _ => "kube",
    };
    let path = match measure::env_var("KUBE_BIN") {
        Some(dir) if part == "kube" => tidy::root().join(dir).join(name),
        _ => PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("oracle/bin").join(name),
    };
    assert!(
        path.is_file(),
        "{} is missing; build it with: tests/oracle/build.sh {part}",
        path.display()
    );
    path
}

/// Whether the server under test is etcd, whose known flaws the tests tolerate.
pub fn is_etcd() -> bool {
    under_test().file_name().is_some_and(|name| name == "etcd")
}

/// The path of the server under test. A relative `BRAMBLE_BIN` starts at the root of the
/// repository.
pub fn under_test() -> PathBuf {
    std::env::var_os("BRAMBLE_BIN").map_or_else(
        || PathBuf::from(env!("CARGO_BIN_EXE_bramble-under-test")),
        |path| tidy::root().join(path),
    )
}

/// Bramble may follow another patch release of 3.7. The cluster's version, `3.7.0`, remains.
pub fn without_patch_release(text: &str) -> String {
    static PATTERN: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\b3\.7\.[1-9][0-9]*").expect("a pattern"));
    PATTERN.replace_all(text, "3.7.x").into_owned()
}
