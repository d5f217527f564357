//! The operator commands. They accept etcdctl's flags and environment variables and match its
//! output formats and exit codes, so that a machine needs only the one binary.
//!
//! ```text
//! commands.rs      the command table and dispatch
//! command.rs       an entry of that table, and its usage text
//! help.rs          the parts of help that all commands share
//! overview.rs      the top-level help
//! flags.rs         the parser for etcdctl's command-line syntax
//! native.rs        the adapter from that syntax to argh, for Bramble's own commands
//! native_help.rs   their help
//! session.rs       global flags, and the client and output that they configure
//! discovery.rs     endpoints from DNS SRV records
//! password.rs      password prompts
//! output.rs        buffered stdout and tables
//! spool.rs         queues and sorts records in compressed memory
//! format/          each response type in each output format
//! watch_stream.rs  watches that resume after a reconnect
//! prefix.rs        the key range of a prefix
//! stopped.rs       opens a stopped member
//! tokenize.rs      splits the input lines of `txn` and interactive `watch`
//! ```
//!
//! `backup.rs`, `cluster/`, `migrate.rs`, `registry/`, `restore.rs`, `status/` and `verify.rs` are Bramble's own commands. The
//! remaining files implement etcdctl's. `tests/compat/etcdctl` compares their output with etcdctl 3.7.3.

mod auth;
mod backup;
mod check;
mod cluster;
mod command;
mod commands;
mod completion;
mod discovery;
mod disk;
mod endpoint;
mod flags;
mod format;
mod help;
mod k3s;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member;
mod migrate;
mod mirror;
mod native;
mod native_help;
mod offline;
mod output;
mod overview;
mod password;
mod prefix;
mod registry;
mod restore;
mod role;
mod session;
mod snapshot;
mod snapshot_list;
mod spool;
mod status;
mod stopped;
mod tokenize;
mod txn;
mod user;
mod verify;
mod watch;
mod watch_stream;

pub use crate::terminal::Exit;
pub(crate) use commands::{brief_help, first_word};
pub use commands::{is_command, run};
pub(crate) use status::{COMMAND_SEPARATOR, FAILED_STATUS, SHOW_LOG};
// For the fuzz targets.
#[doc(hidden)]
pub use {
    crate::board::cluster::pki::roster,
    registry::{decode, render},
};

/// The name of the user and of the role that may do everything.
const ROOT_NAME: &str = "root";
