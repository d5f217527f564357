//! Commands for whoever runs a cluster: etcdctl's, with its flags, variables, formats and exit codes, so that one file on the board is
//! enough.
//!
//! ```text
//! tree.rs      which commands there are, and their help
//! flags.rs     command lines
//! session.rs   flags and variables to a client, questions and answers
//! page.rs      stdout: lines, JSON, tables
//! events.rs    watches that outlive their connection
//! answers/     each kind of answer in each format
//! ```
//!
//! `registry/`, `status.rs` and `verify.rs` are ours alone; the other files are etcdctl's commands. In: words and variables. Out: stdout, stderr and an exit code. `tests/side_by_side` holds what is
//! printed against etcdctl 3.7.3.

/// A line to stdout. Nobody is left to be told if it cannot be written; `println!` would end the process with a panic.
macro_rules! say {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

/// The same to stderr.
macro_rules! complain {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        _ = writeln!(std::io::stderr(), $($text)*);
    }};
}

mod answers;
mod endpoint;
mod events;
mod flags;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member;
mod mirror;
mod page;
mod progress;
mod registry;
mod session;
mod snapshot;
mod status;
mod tree;
mod txn;
mod verify;
mod watch;
mod words;

use crate::client::Failure;
use crate::error::Fault;

pub use tree::{is_command, run};

/// How a command ends before its time: etcdctl's exit codes, and the text behind `Error:`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// The exit code.
    pub code: u8,
    /// Empty: everything has been said.
    pub text: String,
}

impl Exit {
    fn new(code: u8, text: impl Into<String>) -> Exit {
        Exit { code, text: text.into() }
    }

    /// Whatever has no code of its own.
    pub fn error(text: impl Into<String>) -> Exit {
        Exit::new(1, text)
    }

    /// No connection, or none any more.
    pub fn bad_connection(text: impl Into<String>) -> Exit {
        Exit::new(2, text)
    }

    /// What came from stdin cannot be read.
    pub fn invalid_input(text: impl Into<String>) -> Exit {
        Exit::new(3, text)
    }

    /// A flag has a value that it cannot have.
    pub fn bad_feature(text: impl Into<String>) -> Exit {
        Exit::new(4, text)
    }

    /// It was ended from outside.
    pub fn interrupted(text: impl Into<String>) -> Exit {
        Exit::new(5, text)
    }

    /// Arguments that make no sense.
    pub fn bad_args(text: impl Into<String>) -> Exit {
        Exit::new(128, text)
    }
}

impl From<Fault> for Exit {
    fn from(fault: Fault) -> Exit {
        Exit::error(fault.to_string())
    }
}

impl From<Failure> for Exit {
    fn from(failure: Failure) -> Exit {
        match failure {
            Failure::Options(why) => Exit::bad_args(why),
            Failure::TimedOut { because: Some(why) } => {
                complain!("{why}");
                Exit::error(Failure::TimedOut { because: None }.to_string())
            }
            failure => Exit::error(failure.to_string()),
        }
    }
}
