//! Administers the installed service and its cluster. `ctl` parses the arguments.
//!
//! ```text
//! folder.rs  the names of a board's files, and atomic writes
//! mounts.rs  the mounted file systems
//! access.rs  the service's user, and its access to other disks
//! pki/       the CA, its keys and the roster
//! members/   requests to running members
//! store/     inspects a store, and moves it aside
//! service/   the systemd service: its state, its settings and its restart
//! k3s/       the model of this board's k3s
//! backup/    `backup`
//! restore/   `restore`
//! disk/      `disk`
//! switch/    `k3s switch` and `k3s leave`
//! cluster/   the cluster commands that run on a board
//! admin/     the cluster commands that run where the CA's key is
//! servers/   `k3s switch` and `k3s leave` for several servers
//! outage.rs  the causes of an outage that the server cannot report
//! ```
//!
//! Each command derives its next step from the files, the service and the member list, so it can be run again after an
//! interruption at any point.

mod access;
pub mod admin;
pub mod backup;
pub mod cluster;
pub mod disk;
pub mod folder;
pub mod k3s;
mod members;
mod mounts;
pub mod outage;
pub mod pki;
pub mod restore;
pub mod servers;
pub mod service;
mod store;
pub mod switch;
#[cfg(test)]
mod tests;

use std::time::Duration;

/// The hint that ends a message about the service.
const SEE_LOG: &str = "see `journalctl -u bramble`";

/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a member may take to open its store, and a learner to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long an election or a refused change is waited for. A member counts as healthy five seconds after it connects.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
