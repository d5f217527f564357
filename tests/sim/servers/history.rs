//! The history of all revisions, each as reported by the first member to apply it. Every later
//! report, from any member, must match. Revisions totally order the writes, so checking
//! linearizability means comparing revision numbers.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bramble_core::error::Fault;
use bramble_core::mvcc::RowFields;

use crate::checker::CheckResult;

/// A key's value and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub key: String,
    pub created: i64,
    pub modified: i64,
    pub version: i64,
    /// The operation that put it.
    pub operation: u64,
    pub lease: i64,
}

/// One change of one key; no value for a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: String,
    pub value: Option<Value>,
}

#[derive(Default)]
pub struct History {
    /// The changes of each revision, starting at [`FIRST`]. A skip ends with a revision without
    /// changes.
    revisions: BTreeMap<i64, Vec<Change>>,
    /// Each key's revisions and values.
    keys: BTreeMap<String, Vec<(i64, Option<Value>)>>,
    /// The revision that each operation created.
    operations: BTreeMap<u64, i64>,
    /// Operations that definitely failed.
    refused: BTreeSet<u64>,
    /// Revisions that a delete response has claimed.
    claimed: BTreeSet<i64>,
    /// The fault with which a member's read has just failed a check.
    pub read_fault: Cell<Option<Fault>>,
    /// The highest revision for which compaction was requested.
    pub compactable: i64,
    /// Power cuts that no skip has been attributed to.
    pub power_cuts: i64,
}

/// The revision of the first write.
const FIRST: i64 = 2;
/// The revisions that a sole voter skips after a power cut.
pub const SKIP: i64 = 1_000_000;

impl Value {
    /// Reads a row.
    pub fn of(row: &[u8]) -> Result<Value, String> {
        let head = RowFields::parse(row).ok_or("undecodable row")?;
        let digits: String = head
            .value
            .iter()
            .map(|byte| char::from(*byte))
            .take_while(char::is_ascii_digit)
            .collect();
        Ok(Value {
            key: String::from_utf8_lossy(head.key).into_owned(),
            created: head.create_revision,
            modified: head.mod_revision,
            version: head.version,
            operation: digits
                .parse()
                .map_err(|_| format!("no client put the value {:?}", head.value))?,
            lease: head.lease,
        })
    }
}

impl History {
    /// Keeps the `fault` of a member's read, which corruption may explain. Returns its message.
    pub fn unreadable(&self, fault: Fault) -> String {
        let message = format!("a row cannot be read: {fault}");
        self.read_fault.set(Some(fault));
        message
    }

    /// The latest revision applied on any member.
    pub fn current(&self) -> i64 {
        self.revisions.last_key_value().map_or(FIRST - 1, |(revision, _)| *revision)
    }

    /// The number of revisions, not counting skipped ones.
    pub fn count(&self) -> u64 {
        self.revisions.values().filter(|changes| !changes.is_empty()).count() as u64
    }

    /// The first of `revisions` that changes a key with this prefix.
    pub fn first_change(&self, prefix: &str, revisions: RangeInclusive<i64>) -> Option<i64> {
        let mut within = self
            .revisions
            .range(revisions.start()..)
            .take_while(|(revision, _)| *revision <= revisions.end());
        within
            .find(|(_, changes)| changes.iter().any(|change| change.key.starts_with(prefix)))
            .map(|(at, _)| *at)
    }

    /// Records that a member has reached `revision` without changes. Only power cuts allow that.
    pub fn skip_to(&mut self, revision: i64) -> CheckResult {
        let gap = revision - self.current();
        if gap < 0 || gap % SKIP != 0 || gap / SKIP > self.power_cuts {
            return Err(format!(
                "a member goes from revision {} to {revision} without changes",
                self.current()
            ));
        }
        self.power_cuts -= gap / SKIP;
        self.revisions.entry(revision).or_default();
        Ok(())
    }

    /// The last revision up to `revision` that has changes, or that of the empty store.
    fn last_write(&self, revision: i64) -> i64 {
        let mut earlier = self.revisions.range(..=revision);
        earlier.rfind(|(_, changes)| !changes.is_empty()).map_or(FIRST - 1, |(at, _)| *at)
    }

    /// Whether a power cut has skipped `revision`, so that no member has ever been at it.
    fn is_skipped(&self, revision: i64) -> bool {
        revision >= FIRST && (revision - self.last_write(revision)) % SKIP != 0
    }

    /// Whether a compaction may have fallen among the revisions without changes around `revision`.
    pub fn has_compacted_gap(&self, revision: i64) -> bool {
        self.changes(revision).is_empty() && self.compactable > self.last_write(revision)
    }

    /// Whether a member may refuse `revision` as compacted because of a power cut.
    pub fn may_hide(&self, revision: i64) -> bool {
        self.is_skipped(revision) || self.has_compacted_gap(revision)
    }

    /// Whether every member must refuse `revision` because of a power cut.
    pub fn must_hide(&self, revision: i64) -> bool {
        self.is_skipped(revision) && !self.has_compacted_gap(revision)
    }

    /// The changes of one revision.
    pub fn changes(&self, revision: i64) -> &[Change] {
        self.revisions.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// A key's value at a revision.
    pub fn at(&self, key: &str, revision: i64) -> Option<&Value> {
        let changes = self.keys.get(key)?;
        let before = changes.partition_point(|(changed, _)| *changed <= revision);
        changes[..before].last()?.1.as_ref()
    }

    /// All keys that exist at a revision.
    pub fn all_at(&self, revision: i64) -> Vec<Value> {
        self.keys.keys().filter_map(|key| self.at(key, revision)).cloned().collect()
    }

    /// Records the next revision's changes. Returns the values that it deleted.
    pub fn extend(&mut self, revision: i64, changes: Vec<Change>) -> Result<Vec<Value>, String> {
        self.skip_to(revision - 1)?;
        let mut deleted = Vec::new();
        for change in &changes {
            let before = self.at(&change.key, revision - 1).cloned();
            match &change.value {
                Some(value) => {
                    self.check_put(revision, value, before.as_ref())?;
                    let earlier = self.operations.insert(value.operation, revision);
                    if let Some(earlier) = earlier.filter(|earlier| *earlier != revision) {
                        return Err(format!(
                            "operation {} is applied twice: in {earlier} and {revision}",
                            value.operation
                        ));
                    }
                    if self.refused.contains(&value.operation) {
                        return Err(format!(
                            "operation {} was refused, and is in revision {revision}",
                            value.operation
                        ));
                    }
                }
                None => {
                    deleted.push(before.ok_or_else(|| {
                        format!("revision {revision} deletes {} twice", change.key)
                    })?)
                }
            }
            self.keys.entry(change.key.clone()).or_default().push((revision, change.value.clone()));
        }
        self.revisions.insert(revision, changes);
        Ok(deleted)
    }

    fn check_put(&self, revision: i64, value: &Value, before: Option<&Value>) -> CheckResult {
        let (created, version) =
            before.map_or((revision, 1), |before| (before.created, before.version + 1));
        if (value.modified, value.created, value.version) == (revision, created, version) {
            return Ok(());
        }
        Err(format!("revision {revision} puts {value:?} over {before:?}"))
    }

    /// Checks a write acknowledged at `revision`. `floor` is the latest revision at its start.
    pub fn acknowledged(&self, operation: u64, revision: i64, floor: i64) -> CheckResult {
        if self.operations.get(&operation) != Some(&revision) {
            let actual = self.operations.get(&operation);
            return Err(format!(
                "operation {operation} is acknowledged in revision {revision}, but was applied at {actual:?}"
            ));
        }
        self.not_older(operation, revision, floor + 1)
    }

    /// Checks a response that reports the deletion of `key` at `revision`.
    pub fn deleted(&mut self, operation: u64, key: &str, revision: i64, floor: i64) -> CheckResult {
        if !self.changes(revision).iter().any(|change| change.key == key && change.value.is_none())
        {
            return Err(format!(
                "operation {operation} reports that revision {revision} deletes {key}, but it does not"
            ));
        }
        if !self.claimed.insert(revision) {
            return Err(format!("two operations have deleted {key} in revision {revision}"));
        }
        self.not_older(operation, revision, floor + 1)
    }

    /// Checks that a response's revision is at least `floor`, and has been applied.
    pub fn not_older(&self, operation: u64, revision: i64, floor: i64) -> CheckResult {
        if revision < floor {
            return Err(format!(
                "operation {operation} returned revision {revision}, but must return at least {floor}"
            ));
        }
        if revision > self.current() {
            return Err(format!(
                "operation {operation} returned revision {revision}, which no member has applied"
            ));
        }
        Ok(())
    }

    /// Records that an operation definitely failed, and checks that it was not applied.
    pub fn refuse(&mut self, operation: u64) -> CheckResult {
        self.refused.insert(operation);
        match self.operations.get(&operation) {
            Some(revision) => {
                Err(format!("operation {operation} is refused, and in revision {revision}"))
            }
            None => Ok(()),
        }
    }
}
