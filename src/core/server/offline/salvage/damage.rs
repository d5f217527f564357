//! Assesses what one commit of a corrupt checkpoint lacks, and copies the rest.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::Candidate;
use super::keys::KeyList;
use crate::backend::{Backend, Commit, Proof, Salvaged, Table};
use crate::error::Fault;
use crate::mvcc::{META_COMPACTED, META_REVISION, Revision, RowFields};
use crate::server::offline::CheckpointBuilder;

/// Most gaps that are listed one by one.
const LISTED_GAPS: usize = 20;

/// How the readable rows of a commit differ from those that the member wrote.
pub(super) struct Damage {
    proof: Proof,
    gaps: Vec<Gap>,
    /// The current and the compacted revision, if the metadata has them.
    revision: Option<i64>,
    compacted: Option<i64>,
    /// The main revision of the last intact row. It is 1 from the last metadata key on, after which
    /// only rows can be missing.
    last: Option<i64>,
    /// The last intact row that is not a tombstone.
    last_put: Vec<u8>,
}

/// One corrupt row, or a run of unreadable ones.
struct Gap {
    /// The main revisions of the intact rows around it. There is no `start` among the tables that
    /// precede the rows, and no `end` at the end of the checkpoint.
    start: Option<i64>,
    end: Option<i64>,
    row: Option<CorruptRow>,
}

/// The unverified fields of a row with a wrong checksum.
struct CorruptRow {
    revision: Revision,
    key: Vec<u8>,
    /// 0 in a tombstone.
    create_revision: i64,
    /// The main revision of the intact row that replaced it.
    replaced_at: Option<i64>,
}

impl Damage {
    /// Scans `commit`.
    pub fn survey(commit: &Commit<'_>) -> Result<Damage, Fault> {
        let mut damage = Damage {
            proof: Proof::Nothing,
            gaps: Vec::new(),
            revision: None,
            compacted: None,
            last: None,
            last_put: Vec::new(),
        };
        damage.proof = commit.scan(&mut |found| {
            damage.add(found);
            Ok(())
        })?;
        if damage.proof == Proof::Complete && !damage.gaps.is_empty() {
            damage.find_replacements(commit)?;
        }
        Ok(damage)
    }

    fn add(&mut self, found: Salvaged<'_>) {
        let number = |value: &[u8]| value.try_into().ok().map(i64::from_be_bytes);
        match found {
            Salvaged::Row(Table::Meta, META_COMPACTED, value) => self.compacted = number(value),
            Salvaged::Row(Table::Meta, META_REVISION, value) => {
                self.revision = number(value);
                self.last = Some(1);
            }
            Salvaged::Row(Table::Row, key, row) => {
                let Some((revision, fields)) = parse_row(key, row) else {
                    return self.add(Salvaged::Gap);
                };
                for gap in self.gaps.iter_mut().rev().take_while(|gap| gap.end.is_none()) {
                    gap.end = Some(revision.main);
                }
                self.last = Some(revision.main);
                if !fields.is_tombstone() {
                    row.clone_into(&mut self.last_put);
                }
            }
            Salvaged::Row(..) | Salvaged::Deleted(..) => {}
            Salvaged::Corrupt(Table::Row, key, row) => {
                let row = parse_row(key, row).map(
                    |(revision, RowFields { key, create_revision, .. })| CorruptRow {
                        revision,
                        key: key.to_vec(),
                        create_revision,
                        replaced_at: None,
                    },
                );
                self.gaps.push(Gap { start: self.last, end: None, row });
            }
            Salvaged::Corrupt(..) | Salvaged::Gap => {
                self.gaps.push(Gap { start: self.last, end: None, row: None })
            }
        }
    }

    /// Finds the row that replaced each corrupt put. The key in a corrupt row may itself be wrong,
    /// so the key's intact rows before and after it must fit its create revision.
    fn find_replacements(&mut self, commit: &Commit<'_>) -> Result<(), Fault> {
        let mut by_key: BTreeMap<Vec<u8>, Vec<(&mut CorruptRow, bool)>> = BTreeMap::new();
        for row in self
            .gaps
            .iter_mut()
            .filter_map(|gap| gap.row.as_mut())
            .filter(|row| row.create_revision != 0)
        {
            by_key.entry(row.key.clone()).or_default().push((row, true));
        }
        for_each_row(commit, &mut |revision, fields| {
            for (row, fits) in by_key
                .get_mut(fields.key)
                .into_iter()
                .flatten()
                .filter(|(row, _)| row.replaced_at.is_none())
            {
                let is_same_generation = fields.create_revision == row.create_revision;
                if revision < row.revision {
                    *fits = is_same_generation || fields.is_tombstone();
                } else if *fits && (is_same_generation || fields.is_tombstone()) {
                    row.replaced_at = Some(revision.main);
                } else {
                    *fits = false;
                }
            }
        })
    }

    /// Whether every row that is visible from revision `compacted` on is intact.
    pub fn is_harmless(&self, compacted: i64) -> bool {
        let is_compacted = |gap: &Gap| {
            gap.row.as_ref().and_then(|row| row.replaced_at).is_some_and(|at| at <= compacted)
        };
        self.proof == Proof::Complete && self.gaps.iter().all(is_compacted)
    }

    /// The last revision that is known to be whole, if there is a gap after it. The transaction
    /// before a gap may continue in it.
    pub fn rollback_revision(&self) -> Option<i64> {
        let is_located = matches!(self.proof, Proof::LostBranch | Proof::Gaps | Proof::Complete);
        self.gaps.first().filter(|_| is_located)?.start.map(|start| start - 1)
    }

    /// Whether the tables come from a stale leaf that is older than the rows.
    pub fn has_outdated_tables(&self) -> bool {
        self.revision.is_some() && self.revision < self.last
    }

    pub fn last_put(&self) -> Option<RowFields<'_>> {
        RowFields::parse(&self.last_put).filter(|row| !row.key.is_empty())
    }

    /// Copies the intact rows of `commit`, up to the revision `until` if there is one.
    pub fn copy(
        &self,
        commit: &Commit<'_>,
        until: Option<i64>,
        mut to: CheckpointBuilder,
    ) -> Result<Arc<Backend>, Fault> {
        let is_uncertain = self.proof == Proof::Nothing;
        let mut tables = Vec::new();
        commit.scan(&mut |found| {
            match found {
                Salvaged::Row(Table::Row, key, row) | Salvaged::Deleted(Table::Row, key, row) => {
                    let Some((revision, fields)) = parse_row(key, row) else { return Ok(()) };
                    // A deleted tombstone is needed if a stale leaf has brought its put back.
                    let is_wanted =
                        matches!(found, Salvaged::Row(..)) || is_uncertain && fields.is_tombstone();
                    if is_wanted && until.is_none_or(|until| revision.main <= until) {
                        to.copy_row(revision, row)?;
                    }
                }
                // An alarm from a stale leaf would reject the writes in the WAL.
                Salvaged::Row(Table::Alarm, ..) if is_uncertain => {}
                Salvaged::Row(table, key, value) => {
                    tables.push((table, key.to_vec(), value.to_vec()))
                }
                Salvaged::Deleted(..) | Salvaged::Corrupt(..) | Salvaged::Gap => {}
            }
            Ok(())
        })?;
        let revision = until
            .or(self.revision.max(self.last).max(self.compacted))
            .filter(|_| !self.is_harmless(0));
        tables.extend(revision.map(|revision| {
            (Table::Meta, META_REVISION.to_vec(), revision.to_be_bytes().to_vec())
        }));
        to.write(|writer| {
            tables.iter().try_for_each(|(table, key, value)| writer.put(*table, key, value))
        })?;
        to.into_backend()
    }

    /// Adds the losses to a candidate that has all readable rows.
    pub fn report(&self, candidate: &mut Candidate) {
        candidate.quality = (self.proof, Reverse(self.gaps.len()));
        self.list_corrupt_keys(&mut candidate.keys);
        let losses = &mut candidate.losses;
        match self.proof {
            // Stale leaves leave gaps of their own.
            Proof::Nothing => {
                let loss = "possibly writes at any revision: the rows come from pages that cannot be told from stale ones, so \
                            keys may be missing or outdated, and deleted keys may be back";
                return losses.push(loss.to_owned());
            }
            Proof::LiveLeaves => losses.push(
                "possibly writes at any revision: keys may be missing, outdated or undeleted"
                    .to_owned(),
            ),
            Proof::LostBranch | Proof::Gaps | Proof::Complete => {}
        }
        losses.extend(self.gaps.iter().take(LISTED_GAPS).map(Gap::describe));
        losses.extend(
            (self.gaps.len() > LISTED_GAPS)
                .then(|| format!("writes in {} more ranges", self.gaps.len() - LISTED_GAPS)),
        );
    }

    /// Adds the keys of the corrupt rows, and of the intact ones after `revision`.
    pub fn list_keys_after(
        &self,
        commit: &Commit<'_>,
        revision: i64,
        keys: &mut KeyList,
    ) -> Result<(), Fault> {
        self.list_corrupt_keys(keys);
        for_each_row(commit, &mut |at, fields| {
            if at.main > revision {
                keys.add(fields.key);
            }
        })
    }

    fn list_corrupt_keys(&self, keys: &mut KeyList) {
        for row in self.gaps.iter().filter_map(|gap| gap.row.as_ref()) {
            keys.add(&row.key);
        }
    }
}

impl Gap {
    fn describe(&self) -> String {
        let Some(start) = self.start else {
            return "some leases, alarms or metadata, and possibly the oldest writes".to_owned();
        };
        let end = self.end.map_or("the checkpoint's last".to_owned(), |end| end.to_string());
        format!(
            "writes between revisions {start} and {end}; their keys may be missing, outdated or undeleted"
        )
    }
}

fn parse_row<'r>(key: &[u8], row: &'r [u8]) -> Option<(Revision, RowFields<'r>)> {
    Revision::from_key(key)
        .zip(RowFields::parse(row))
        .filter(|(revision, fields)| fields.is_valid(revision.main))
}

/// Visits the intact rows of `commit`.
fn for_each_row(
    commit: &Commit<'_>,
    each: &mut dyn FnMut(Revision, RowFields<'_>),
) -> Result<(), Fault> {
    let scanned = commit.scan(&mut |found| {
        if let Salvaged::Row(Table::Row, key, row) = found
            && let Some((revision, fields)) = parse_row(key, row)
        {
            each(revision, fields);
        }
        Ok(())
    });
    scanned.map(drop)
}
