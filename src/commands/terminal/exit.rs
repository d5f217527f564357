//! The failure of a command.

use bramble_core::error::Fault;
use bramble_core::escape;

use crate::client::Failure;

/// A command's failure: one of etcdctl's exit codes, and a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// The exit code.
    pub code: u8,
    /// The message to print after `Error:`. If it is empty, nothing is printed.
    pub text: String,
}

impl Exit {
    pub(crate) fn new(code: u8, text: impl Into<String>) -> Exit {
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
