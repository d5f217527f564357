//! Checks whether the revision is too large for some clients.
//!
//! `revision-32-bit` is a warning if a control plane Node runs a 32-bit Kubernetes 1.31 to 1.36. If
//! the store has no control plane Node, a 32-bit member warns and a 64-bit one makes a note.

use super::Severity::{Note, Warning};
use super::{Finding, FindingId};
use crate::server::{HIGH_REVISION, Health, REVISION_LIMIT_32_BIT};

/// The lowest revision that Lua's cjson rounds, because it writes 14 digits.
const REVISION_LIMIT_LUA: i64 = 100_000_000_000_000;

pub fn size(health: &Health) -> Vec<Finding> {
    let revision = health.figures.store.current;
    let has_limit = health.figures.has_revision_limit;
    let mut findings = Vec::new();
    if revision >= HIGH_REVISION && has_limit != Some(false) {
        let position = if revision < REVISION_LIMIT_32_BIT { "is near" } else { "has reached" };
        let message = format!(
            "Revision {revision} {position} 2^31, from which a 32-bit kube-apiserver 1.31 to 1.36 fails: give such a server \
             --watch-cache=false (k3s: --kube-apiserver-arg=watch-cache=false), or upgrade it to 1.37."
        );
        // Without a Node to go by, the API server most likely runs on this board.
        let is_affected = has_limit.unwrap_or(cfg!(target_pointer_width = "32"));
        let severity = if is_affected { Warning } else { Note };
        findings.push(Finding::new(FindingId::Revision32Bit, message).with_severity(severity));
    }
    if revision >= REVISION_LIMIT_LUA {
        let message = format!(
            "Revision {revision} has over 14 digits, so Lua clients such as APISIX round it and miss events: have them pass \
             revisions as strings, or copy the keys to a new store."
        );
        findings.push(Finding::new(FindingId::RevisionDigits, message));
    }
    findings
}
