//! The report of a violated guarantee.

use std::fmt;

/// A violated guarantee and the evidence for it.
#[derive(Debug)]
pub struct Violation {
    description: String,
    evidence: Vec<String>,
}

impl Violation {
    /// Creates a violation from a one-line description and lines of evidence.
    pub fn new(
        description: impl Into<String>,
        evidence: impl IntoIterator<Item = String>,
    ) -> Violation {
        Violation { description: description.into(), evidence: evidence.into_iter().collect() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.description)?;
        for line in &self.evidence {
            // Long lines are truncated. The history file has them in full.
            writeln!(f, "    {line:.2000}")?;
        }
        Ok(())
    }
}
