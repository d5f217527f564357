//! Administers the installed service and its cluster. `ctl` parses the arguments.
//!
//! ```text
//! operation/    the entry of every command that changes this board, and the commands that have not finished
//! machine/      this board's files, disks, services and store
//! remote/       requests to members, and ssh
//! description/  what a new card needs beside the store
//! k3s/          `k3s`, and the model of this board's k3s
//! cluster/      `cluster`
//! backup/       `backup`
//! restore/      `restore`
//! disk/         `disk`
//! ```
//!
//! Each command derives its next step from the files, the service and the member list, so it can be
//! run again after an interruption at any point.

pub mod backup;
pub mod cluster;
pub mod description;
pub mod disk;
pub mod k3s;
pub mod machine;
pub mod operation;
pub mod remote;
pub mod restore;
#[cfg(test)]
mod tests;

use std::time::Duration;

/// The hint that ends a message about the service.
const SEE_LOG: &str = "see `journalctl -u bramble`";

/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a member may take to open its store, and a learner to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long an election or a refused change is waited for. A member counts as healthy five seconds
/// after it connects.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
