//! A snapshot file as the source of a migration. The conversion is that of `snapshot restore`.

use std::collections::BTreeSet;

use prost::Message;

use super::survey::Survey;
use crate::backup::schema::{self, RevisionKey};
use crate::backup::{Backup, Imported, Progress, import};
use crate::error::Fault;
use crate::server::Member;
use crate::server::offline::CheckpointBuilder;

/// A snapshot whose SHA-256 is correct.
pub(super) struct Snapshot {
    pub backup: Backup,
}

impl Snapshot {
    /// One sentence for each part of the backup that is unusable or stays behind.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.backup.warnings.iter().cloned().chain(self.backup.describe_attachments())
    }

    /// Reads every row.
    pub fn survey(&self, progress: Progress<'_>) -> Result<Survey, Fault> {
        let mut compacted = -1;
        for name in schema::COMPACTIONS {
            if let Some(value) = self.backup.database.get(schema::META, name)? {
                compacted = compacted.max(RevisionKey::decode(&value)?.revision.main);
            }
        }
        let mut leases = BTreeSet::new();
        self.backup.database.scan(schema::LEASE, &mut |_, value| {
            leases.insert(
                schema::Lease::decode(value)
                    .map_err(|_| schema::corrupt("a lease is malformed"))?
                    .id,
            );
            Ok(())
        })?;
        let mut last = 0;
        let mut done = 0;
        let survey = Survey::take(compacted, leases, |visit| {
            self.backup.database.scan(schema::KEY, &mut |key, value| {
                done += (key.len() + value.len()) as u64;
                progress("Reading", done, self.backup.database.size());
                let (key, row) = schema::decode_row(key, value)?;
                last = key.revision.main;
                // An empty row only carries the store's revision.
                if value.is_empty() { Ok(()) } else { visit(key.revision, row) }
            })
        })?;
        Ok(survey.at_least(last))
    }

    /// Writes the rows to `checkpoint`, and returns the rest of the state for a cluster of
    /// `members`.
    pub fn import(
        &self,
        members: Vec<Member>,
        checkpoint: &mut CheckpointBuilder,
        progress: Progress<'_>,
    ) -> Result<Imported, Fault> {
        import(&self.backup.database, members, checkpoint, &|_, done, total| {
            progress("Converting", done, total)
        })
    }
}
