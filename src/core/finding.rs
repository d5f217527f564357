//! A problem or an advice, as the status page, `status` and `k3s status` report it.

mod id;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::escape;
pub use id::FindingId;
pub(crate) use id::Visibility;

/// Precedes the command in the text form, which members of every release send to `status`.
pub const COMMAND_LABEL: &str = "run: ";

/// How much a finding matters, in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Worth knowing, but the member is healthy.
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
    pub id: FindingId,
    pub severity: Severity,
    /// The description, which may contain text from outside the program.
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
    /// A finding with the default severity of `id`, and without a command.
    pub fn new(id: FindingId, message: impl Into<String>) -> Finding {
        Finding { severity: id.default_severity(), id, message: message.into(), command: None }
    }

    /// Replaces the default severity.
    pub fn with_severity(self, severity: Severity) -> Finding {
        Finding { severity, ..self }
    }

    /// Adds the command to run next.
    pub fn run(self, command: impl Into<Option<String>>) -> Finding {
        Finding { command: command.into(), ..self }
    }

    /// Whether the finding keeps a member from being healthy.
    pub fn is_problem(&self) -> bool {
        self.severity != Severity::Note
    }

    /// A few words that name nothing private.
    pub(crate) fn title(&self) -> &'static str {
        if self.id == FindingId::PowerCut && self.is_problem() {
            "A power cut has lost writes"
        } else {
            self.id.title()
        }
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
