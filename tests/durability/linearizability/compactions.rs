//! Sequential model of the compacted revision.
//!
//! The compacted revision only increases. Reads below it are rejected, reads at or above it
//! succeed, and it survives a kill.

use super::checker::{Call, Object};
use super::history::{Deadlines, Operation, Reply, Request};

/// The compacted revision, initially 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CompactedRevision(i64);

/// Selects the compactions and the reads of past revisions from `history`.
pub fn calls(history: &[Operation]) -> Vec<Call<&Operation>> {
    let concerns = |operation: &&Operation| match &operation.request {
        Request::Compact(_) => true,
        // A lagging member may not have applied the latest compaction yet.
        Request::Range(range) => {
            range.revision > 0 && operation.end.is_some() && !operation.may_lag()
        }
        _ => false,
    };
    let deadlines = Deadlines::of(history);
    let concerned = history.iter().filter(concerns);
    let deadline = |operation| deadlines.get(operation);
    let returned = Operation::returned;
    concerned
        .map(|action| Call {
            call: action.call,
            returned: returned(action),
            deadline: deadline(action),
            action,
        })
        .collect()
}

impl Object<&Operation> for CompactedRevision {
    fn step(&self, operation: &&Operation) -> Option<CompactedRevision> {
        match (&operation.request, operation.reply()) {
            (Request::Compact(compaction), reply) => {
                let is_rejected = compaction.revision <= self.0;
                let is_possible = reply.is_none_or(|reply| is_compacted(reply) == is_rejected);
                is_possible.then(|| CompactedRevision(self.0.max(compaction.revision)))
            }
            (Request::Range(range), Some(reply)) => {
                (is_compacted(reply) == (range.revision < self.0)).then(|| self.clone())
            }
            _ => None,
        }
    }

    fn is_read_only(operation: &&Operation) -> bool {
        matches!(operation.reply(), Some(Reply::Range(_) | Reply::Rejected(_)))
    }
}

/// Whether `reply` is the "compacted" error. No other rejection is possible, since clients never
/// request a future revision.
fn is_compacted(reply: &Reply) -> bool {
    match reply {
        Reply::Rejected(text) => {
            assert_eq!(text, "etcdserver: mvcc: required revision has been compacted");
            true
        }
        _ => false,
    }
}
