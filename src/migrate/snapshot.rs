//! A snapshot file as the source of a migration. The conversion is that of `snapshot restore`.

use std::collections::BTreeSet;
use std::path::Path;

use prost::Message;

use super::survey::Survey;
use crate::backup::schema::{self, RevisionKey};
use crate::backup::{Backup, HashCheck, Identities, Imported, OpenError, Progress, ReadOptions, import};
use crate::error::Fault;
use crate::server::Member;
use crate::server::offline::CheckpointBuilder;

/// A snapshot whose SHA-256 is correct.
pub(super) struct Snapshot {
    backup: Backup,
}

impl Snapshot {
    /// Opens the file at `path`. A compressed one is unpacked to an unnamed file in `scratch`.
    pub fn open(path: &Path, identities: &Identities, scratch: &Path, progress: Progress<'_>) -> Result<Snapshot, Fault> {
        match Backup::open(path, ReadOptions { identities, scratch, check: HashCheck::Required }, progress)
            .map_err(OpenError::into_fault)
        {
            Ok(backup) => Ok(Snapshot { backup }),
            // The remedy of `snapshot restore`, to skip the check, would lose writes here.
            Err(fault) if fault.cause().starts_with("snapshot missing hash") => Err(Fault::new(
                "it lacks a snapshot's SHA-256, so it is truncated or is the db file of an etcd data directory. Name the whole \
                 data directory instead: the last acknowledged writes may be only in its WAL",
            )),
            Err(fault) => Err(fault),
        }
    }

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
            leases.insert(schema::Lease::decode(value).map_err(|_| schema::corrupt("a lease is malformed"))?.id);
            Ok(())
        })?;
        let (mut last, mut done) = (0, 0);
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

    /// Writes the rows to `checkpoint`, and returns the rest of the state for a cluster of `members`.
    pub fn import(
        &self,
        members: Vec<Member>,
        checkpoint: &mut CheckpointBuilder,
        progress: Progress<'_>,
    ) -> Result<Imported, Fault> {
        import(&self.backup.database, members, checkpoint, &|_, done, total| progress("Converting", done, total))
    }
}
