//! The error of a command, with one of etcdctl's exit codes.

use std::fmt;

use bramble_core::error::Fault;
use bramble_core::escape;
use serde::{Deserialize, Serialize};

use crate::client::Failure;

/// The result of a command, or of one of its steps.
pub(crate) type Result<T, E = CommandError> = std::result::Result<T, E>;

/// Why a command has failed, the state that it has left, and the operator's next step. No part has
/// a final full stop. If the whole message is empty, nothing is printed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandError {
    pub code: u8,
    pub cause: String,
    outcome: Aftermath,
    remedy: Option<Remedy>,
}

/// The operator's next step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Remedy {
    /// Follows the cause, after a colon.
    Clause(String),
    /// Ends the message.
    Sentence(String),
}

/// The state of the board after a failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Aftermath {
    /// The step that has failed cannot tell. Its caller may.
    Unknown,
    Unchanged,
    /// A sentence describes it.
    Changed(String),
}

/// An error with exit code 1.
pub(crate) fn failure(cause: impl Into<String>) -> CommandError {
    CommandError::new(1, cause)
}

/// An error with exit code 128, for invalid arguments.
pub(crate) fn misuse(cause: impl Into<String>) -> CommandError {
    CommandError::new(128, cause)
}

impl CommandError {
    pub fn new(code: u8, cause: impl Into<String>) -> CommandError {
        CommandError { code, cause: cause.into(), outcome: Aftermath::Unknown, remedy: None }
    }

    /// Exit code 2: the connection failed.
    pub fn bad_connection(cause: impl Into<String>) -> CommandError {
        CommandError::new(2, cause)
    }

    /// Exit code 3: invalid input on stdin.
    pub fn invalid_input(cause: impl Into<String>) -> CommandError {
        CommandError::new(3, cause)
    }

    /// Exit code 4: an unsupported flag value.
    pub fn bad_feature(cause: impl Into<String>) -> CommandError {
        CommandError::new(4, cause)
    }

    /// Exit code 5: the operation was interrupted.
    pub fn interrupted(cause: impl Into<String>) -> CommandError {
        CommandError::new(5, cause)
    }

    /// Fails with all `errors`, unless there are none.
    pub fn all(errors: Vec<CommandError>) -> Result<()> {
        let join = |first, next| failure(format!("{first}. Also, {next}"));
        errors.into_iter().reduce(join).map_or(Ok(()), Err)
    }

    /// Names the next step in a sentence, unless a step that knows the cause better has done so.
    pub fn remedy(self, sentence: impl Into<String>) -> CommandError {
        CommandError { remedy: self.remedy.or(Some(Remedy::Sentence(sentence.into()))), ..self }
    }

    /// Like [`CommandError::remedy`], with a clause that directly follows the cause.
    pub fn hint(self, clause: impl Into<String>) -> CommandError {
        CommandError { remedy: self.remedy.or(Some(Remedy::Clause(clause.into()))), ..self }
    }

    /// Describes the state in which the failure has left the board.
    pub fn outcome(self, sentence: impl Into<String>) -> CommandError {
        CommandError { outcome: Aftermath::Changed(sentence.into()), ..self }
    }

    /// Makes this a refusal: the command has changed nothing.
    pub fn unchanged(self) -> CommandError {
        CommandError { outcome: Aftermath::Unchanged, ..self }
    }

    /// Makes this the error of the other board `name`, so that a refusal speaks only for that.
    pub fn on_board(self, name: &str) -> CommandError {
        if self.outcome == Aftermath::Unchanged {
            return self.outcome(format!("Nothing was changed on {name}"));
        }
        self
    }

    /// Makes this a part of a larger failure, of a command that may have made other changes.
    /// `words` precede the cause.
    pub fn within(self, words: &str) -> CommandError {
        let outcome =
            if self.outcome == Aftermath::Unchanged { Aftermath::Unknown } else { self.outcome };
        CommandError { cause: format!("{words} {}", self.cause), outcome, ..self }
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = &self.cause;
        let outcome = match &self.outcome {
            Aftermath::Unknown => String::new(),
            Aftermath::Unchanged => ". Nothing was changed".to_owned(),
            Aftermath::Changed(sentence) => format!(". {sentence}"),
        };
        match &self.remedy {
            Some(Remedy::Clause(clause)) => write!(f, "{cause}: {clause}{outcome}"),
            Some(Remedy::Sentence(sentence)) => write!(f, "{cause}{outcome}. {sentence}"),
            None => write!(f, "{cause}{outcome}"),
        }
    }
}

impl From<Fault> for CommandError {
    fn from(fault: Fault) -> CommandError {
        failure(escape::text(&fault.to_string()))
    }
}

impl From<Failure> for CommandError {
    fn from(error: Failure) -> CommandError {
        match error {
            Failure::Options(why) => misuse(why),
            Failure::TimedOut { because: Some(why) } => {
                eprintln_lossy!("{}", escape::text(&why));
                failure(Failure::TimedOut { because: None }.to_string())
            }
            other => failure(other.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_keep_their_places() {
        let full = || failure("the disk is full");
        for (error, expected) in [
            (
                full().remedy("Run: df").unchanged(),
                "the disk is full. Nothing was changed. Run: df",
            ),
            (full().hint("free it").outcome("k3s runs"), "the disk is full: free it. k3s runs"),
            (full().remedy("k3s can free it"), "the disk is full. k3s can free it"),
            (
                full().remedy("Free it").unchanged().within("on a,").remedy("Repeat this"),
                "on a, the disk is full. Free it",
            ),
        ] {
            assert_eq!(error.to_string(), expected);
        }
    }
}
