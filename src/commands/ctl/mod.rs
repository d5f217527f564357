//! The operator commands. They accept etcdctl's flags and environment variables and match its
//! output formats and exit codes, so that a machine needs only the one binary.
//!
//! ```text
//! commands.rs      the tables of top-level commands
//! command.rs       an entry of those tables
//! dispatch.rs      from a command line to a running command
//! overview.rs      the top-level help
//! stopped.rs       opens a stopped member
//! tokenize.rs      splits the input lines of `txn` and interactive `watch`
//! ```
//!
//! Each command is one argh struct, which implements `frontend::command::Run`.
//!
//! `backup.rs`, `close.rs`, `cluster/`, `disk.rs`, `k3s.rs`, `migrate.rs`, `restore.rs`, `status/`
//! and `verify.rs` are Bramble's own commands. The remaining files implement etcdctl's.
//! `tests/compat/etcdctl` compares their output with etcdctl 3.7.5.

mod auth;
mod backup;
mod check;
mod close;
mod cluster;
mod command;
mod commands;
mod completion;
mod disk;
mod dispatch;
mod endpoint;
mod k3s;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member;
mod migrate;
mod mirror;
mod offline;
mod overview;
mod restore;
mod role;
mod snapshot;
mod snapshot_list;
mod status;
mod stopped;
#[cfg(test)]
mod tests;
mod tokenize;
mod txn;
mod user;
mod verify;
mod watch;

pub use dispatch::{brief_help, first_word, is_command, run};
// For the fuzz targets.
pub use crate::board::machine::environment;
pub use crate::board::model::k3s::keyring::Keyring;
pub use crate::board::model::pki::roster;
pub use crate::board::model::volumes::{copies as volume_copies, settings as restic_settings};
pub use crate::registry::{decode, render};
