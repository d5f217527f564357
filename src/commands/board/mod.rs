//! Administers the installed service and its cluster. `ctl` parses the arguments.
//!
//! The modules form layers, from the bottom. Each may use only its own layer and those before it,
//! and no imports form a cycle. `make tidy` checks both.
//!
//! | Layer | Modules |
//! |---|---|
//! | This machine's files and disks | [`machine`] |
//! | The models of what is installed | [`model`] |
//! | What several commands share | [`report`], [`follow`], [`operation`], [`new_card`] |
//! | The commands | [`backup`], [`restore`], [`disk`], [`cluster`], [`k3s`] |
//!
//! Each command derives its next step from the files, the service and the member list, so it can be
//! run again after an interruption at any point.

pub mod backup;
pub mod cluster;
pub mod disk;
mod follow;
pub mod k3s;
pub mod machine;
pub mod model;
mod new_card;
pub mod operation;
pub mod report;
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
