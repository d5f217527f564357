//! The operator commands. They accept etcdctl's flags and environment variables and match its
//! output formats and exit codes, so that a machine needs only the one binary.
//!
//! ```text
//! commands.rs      the command table and dispatch
//! command.rs       an entry of that table, and its usage text
//! help.rs          the parts of help that all commands share
//! flags.rs         the parser for etcdctl's command-line syntax
//! native.rs        the adapter from that syntax to argh, for Bramble's own commands
//! session.rs       global flags, and the client and output that they configure
//! discovery.rs     endpoints from DNS SRV records
//! password.rs      password prompts
//! output.rs        buffered stdout and tables
//! progress.rs      progress on a terminal
//! spool.rs         queues and sorts records in compressed memory
//! format/          each response type in each output format
//! watch_stream.rs  watches that resume after a reconnect
//! prefix.rs        the key range of a prefix
//! stopped.rs       opens a stopped member
//! server_config.rs reads flags and variables as the server does
//! tokenize.rs      splits the input lines of `txn` and interactive `watch`
//! ```
//!
//! `backup/`, `cluster/`, `migrate.rs`, `registry/`, `restore/`, `status/` and `verify.rs` are Bramble's own commands. The
//! remaining files implement etcdctl's. `tests/compat/etcdctl` compares their output with etcdctl 3.7.3.

/// Like `println!`, but ignores write errors instead of panicking.
macro_rules! println_lossy {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

/// Like `eprintln!`, but ignores write errors instead of panicking.
macro_rules! eprintln_lossy {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        _ = writeln!(std::io::stderr(), $($text)*);
    }};
}

/// Prints one line of a report that may quote stored text.
macro_rules! println_escaped {
    ($($text:tt)*) => {
        println_lossy!("{}", $crate::escape::text(&format!($($text)*)))
    };
}

mod auth;
mod backup;
mod check;
mod cluster;
mod command;
mod commands;
mod completion;
mod discovery;
mod endpoint;
mod flags;
mod format;
mod help;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member;
mod migrate;
mod mirror;
mod native;
mod offline;
mod output;
mod password;
mod prefix;
mod progress;
mod registry;
mod restore;
mod role;
mod server_config;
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

use crate::client::Failure;
use crate::error::Fault;
use crate::escape;

pub(crate) use cluster::service::STARTING_STATUS;
pub(crate) use commands::first_word;
pub use commands::{is_command, run};
pub(crate) use status::{COMMAND_SEPARATOR, FAILED_STATUS, SHOW_LOG};
// For the fuzz targets.
#[doc(hidden)]
pub use {
    cluster::roster,
    registry::{decode, render},
};

/// The name of the user and of the role that may do everything.
const ROOT_NAME: &str = "root";

/// A command's failure: one of etcdctl's exit codes, and a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// The exit code.
    pub code: u8,
    /// The message to print after `Error:`. If it is empty, nothing is printed.
    pub text: String,
}

impl Exit {
    fn new(code: u8, text: impl Into<String>) -> Exit {
        Exit { code, text: text.into() }
    }

    /// Exit code 1: a general error.
    pub fn error(text: impl Into<String>) -> Exit {
        Exit::new(1, text)
    }

    /// Exit code 2: the connection failed.
    pub fn bad_connection(text: impl Into<String>) -> Exit {
        Exit::new(2, text)
    }

    /// Exit code 3: invalid input on stdin.
    pub fn invalid_input(text: impl Into<String>) -> Exit {
        Exit::new(3, text)
    }

    /// Exit code 4: an unsupported flag value.
    pub fn bad_feature(text: impl Into<String>) -> Exit {
        Exit::new(4, text)
    }

    /// Exit code 5: the operation was interrupted.
    pub fn interrupted(text: impl Into<String>) -> Exit {
        Exit::new(5, text)
    }

    /// Exit code 128: invalid arguments.
    pub fn bad_args(text: impl Into<String>) -> Exit {
        Exit::new(128, text)
    }
}

impl From<Fault> for Exit {
    fn from(fault: Fault) -> Exit {
        Exit::error(escape::text(&fault.to_string()))
    }
}

impl From<Failure> for Exit {
    fn from(failure: Failure) -> Exit {
        match failure {
            Failure::Options(why) => Exit::bad_args(why),
            Failure::TimedOut { because: Some(why) } => {
                eprintln_lossy!("{}", escape::text(&why));
                Exit::error(Failure::TimedOut { because: None }.to_string())
            }
            failure => Exit::error(failure.to_string()),
        }
    }
}
