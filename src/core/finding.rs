//! A problem or an advice, as the status page, `status` and `k3s status` report it.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::escape;

/// Precedes the command in the text form, which members of every release send to `status`.
pub const COMMAND_LABEL: &str = "run: ";

/// How much a finding matters, in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Worth knowing. It leaves the member healthy.
    Note,
    /// The member serves, but needs attention.
    #[default]
    Warning,
    /// Requests fail, or the data cannot be trusted.
    Critical,
}

/// One result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// A stable name for programs. `docs/status.md` lists them.
    pub id: Cow<'static, str>,
    pub severity: Severity,
    /// It may contain text from outside the program.
    pub message: String,
    /// A shell command that fixes the problem or, if none can, shows its cause.
    pub command: Option<String>,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Severity::Note => "note",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

impl Finding {
    pub fn new(id: &'static str, severity: Severity, message: impl Into<String>) -> Finding {
        Finding { id: id.into(), severity, message: message.into(), command: None }
    }

    /// Adds the command to run next.
    pub fn run(self, command: impl Into<Option<String>>) -> Finding {
        Finding { command: command.into(), ..self }
    }

    /// Whether the finding keeps a member from being healthy.
    pub fn is_problem(&self) -> bool {
        self.severity != Severity::Note
    }
}

/// The form for a terminal.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<9} {}", self.severity.name(), escape::text(&self.message))?;
        match &self.command {
            Some(command) => write!(f, "\n{:<9} {COMMAND_LABEL}{}", "", escape::text(command)),
            None => Ok(()),
        }
    }
}
