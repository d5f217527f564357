//! What every black-box test needs: servers on free ports, certificates, etcdctl, a gRPC client that shows the raw wire.
//!
//! The server under test is Bramble, or any binary named by `BRAMBLE_BIN`: Bramble takes etcd's flags, so the whole suite also
//! runs against the etcd of `tests/oracle/bin`, and is proven there.

pub mod calendar;
pub mod certs;
pub mod cluster;
pub mod command;
pub mod dataset;
pub mod etcdctl;
pub mod fixtures;
pub mod grpc;
pub mod http;
pub mod kubernetes;
pub mod load;
pub mod process;
pub mod random;
pub mod requests;
pub mod server;
#[path = "../../src/testing.rs"]
mod skip;
pub mod volume;
pub mod wait;
pub mod wire;

use std::path::PathBuf;

pub use certs::Certs;
pub use etcdctl::{Etcdctl, Version};
pub use grpc::{Client, Code, Status};
pub use server::{Security, Server};
pub use skip::skipped;

/// A binary of `tests/oracle/bin`. Missing, it is no reason to skip a test: the test fails and says how to build it.
pub fn oracle(name: &str) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/oracle/bin").join(name);
    let part = match name {
        "etcd" | "etcdctl" | "etcdutl" => "etcd",
        "etcdctl34" | "benchmark" => name,
        _ => "kube",
    };
    assert!(path.is_file(), "{} is missing; build it with: tests/oracle/build.sh {part}", path.display());
    path
}

/// Whether that is real etcd, which proves the tests, and whose known flaws are no failure.
pub fn is_etcd() -> bool {
    under_test().file_name().is_some_and(|name| name == "etcd")
}

/// The server that the tests are about.
pub fn under_test() -> PathBuf {
    std::env::var_os("BRAMBLE_BIN").map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_bramble")), PathBuf::from)
}

/// The binary of the first release, which `make test-upgrade` builds.
pub fn released() -> PathBuf {
    std::env::var_os("RELEASED_BIN").expect("RELEASED_BIN names the released binary: run make test-upgrade").into()
}
