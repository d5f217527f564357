//! A jump in revisions, which hides from a comparison of revisions that the store has lost writes.

use serde::{Deserialize, Serialize};

/// The most skips that are remembered. The first ones say most about what was lost.
pub(crate) const MAX_SKIPS: usize = 64;

/// The store went from one revision to another without a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skip {
    pub from: i64,
    pub to: i64,
    /// The operator has chosen to continue from that state. Otherwise the cause is a power cut.
    pub is_deliberate: bool,
}

impl Skip {
    /// Whether the store lacks `revision` because it has skipped it.
    pub fn hides(&self, revision: i64) -> bool {
        self.from < revision && revision < self.to
    }
}
