//! The server process from an operator's side: configuration, listeners, TLS, logs, startup and
//! shutdown.

mod auto_defrag;
mod bulk_deletion;
pub mod cleanup;
mod config;
mod console;
mod corruption;
mod disk_errors;
mod flag_limits;
mod lifecycle;
mod listeners;
mod log_rotation;
mod messages;
pub mod nospace;
mod outages;
mod repair;
mod stalls;
mod startup;
mod systemd;
mod tls;

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use bramble::pb::etcdserverpb::RangeRequest;

use crate::support::command::Running;
use crate::support::requests::key;
use crate::support::server::Target;
use crate::support::{Client, under_test};

/// Whether a gRPC request to `target` succeeds.
fn serves(target: &Target) -> bool {
    let request = RangeRequest { limit: 1, ..key("served?") };
    Client::connect(target).is_ok_and(|client| client.try_call(&request).is_ok())
}

/// Runs a server in `dir` that must fail to start. Returns its exit code and log lines.
#[track_caller]
fn failed_startup(dir: &Path, args: &[impl AsRef<OsStr>]) -> (Option<i32>, Vec<String>) {
    let mut command = Command::new(under_test());
    command.args(args).current_dir(dir).env_clear();
    let output = Running::start(command, "").finish();
    (output.code, output.stderr.lines().map(str::to_owned).collect())
}
