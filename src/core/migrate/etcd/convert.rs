//! Writes a checkpoint and a WAL that hold the same state and the same log as etcd's files.

use std::collections::BTreeSet;
use std::path::Path;

use super::Source;
use super::plan::ambiguous;
use super::request::{Ambiguity, Body, Request};
use crate::backup::schema;
use crate::backup::{Imported, Progress, import, import_member};
use crate::error::Fault;
use crate::host::crc32c;
use crate::mvcc::{Revision, RowFields};
use crate::raft::HardState;
use crate::server::offline::{
    CheckpointBuilder, InitialState, LogStart, MemberBuilder, StagedMember,
};

impl Source {
    /// Builds and verifies the files that replace `db`, with WAL number `wal_number` under
    /// `wal_root`. Also returns warnings.
    pub(super) fn stage(
        &self,
        db: &Path,
        wal_root: &Path,
        wal_number: u64,
        progress: Progress<'_>,
    ) -> Result<(StagedMember, Vec<String>), Fault> {
        let Source { database, plan, log, .. } = self;
        let mut checkpoint =
            CheckpointBuilder::create(db, database.size() + plan.tail_bytes, false)?;
        let imported = match plan.is_fresh_restore {
            true => import(database, plan.base_members.list(), &mut checkpoint, progress),
            false => import_member(database, plan.base_members.clone(), &mut checkpoint, progress),
        };
        let Imported { state, warnings } = imported.map_err(|fault| self.in_db(&fault))?;
        self.verify_rows(&mut checkpoint, &state, progress)?;
        let start = if plan.is_fresh_restore {
            // Other members may have been restored by Bramble from the same snapshot, and must
            // arrive at the same position.
            LogStart::of_new_cluster(&state, log.identity, wal_number)
        } else {
            LogStart {
                identity: log.identity,
                applied: plan.base,
                kept: plan.kept,
                wal_number,
                hard_state: self.hard_state(),
            }
        };
        let staged = checkpoint.continue_with_log(state, start, wal_root).and_then(|mut member| {
            if !plan.is_fresh_restore {
                self.copy_log(&mut member, progress)?;
            }
            member.finish()
        });
        // The caller reports the original error, and the next attempt removes what remains.
        Ok((staged.inspect_err(|_| _ = start.remove_wal(wal_root))?, warnings))
    }

    /// etcd's term and vote, with the commit index of the plan.
    fn hard_state(&self) -> HardState {
        let stored = self.log.hard_state;
        let commit = self.plan.committed.index;
        // etcd writes the hard state after the entries, so a crash can leave it a term behind. It
        // has not voted in that term.
        let term = self.plan.last.term;
        if term > stored.term {
            HardState { term, vote: None, commit }
        } else {
            HardState { commit, ..stored }
        }
    }

    fn copy_log(&self, member: &mut MemberBuilder, progress: Progress<'_>) -> Result<(), Fault> {
        let plan = &self.plan;
        let mut done = 0;
        self.log.read(plan.kept.index.min(plan.base.index), &mut |entry| {
            let bytes = entry.data.len() as u64;
            let mut request = Request::decode(entry)?;
            if request.id.index > plan.base.index {
                done += bytes;
                progress("Replaying the WAL", done, plan.tail_bytes);
                if let Some(Ambiguity::IfDenied { strict, lenient }) =
                    request.ambiguity(&self.rules)
                    && member.rejects(strict)?
                    && !member.rejects(lenient)?
                {
                    return Err(ambiguous(
                        request.id,
                        "is a transaction that exceeds its user's permissions",
                    ));
                }
            }
            if plan.refused.contains(&request.id.index) {
                request.body = Body::NoOp;
            }
            member.add(request.translate(&self.rules))
        })
    }

    /// Reads the rows of the source and of the checkpoint again, and compares them.
    fn verify_rows(
        &self,
        checkpoint: &mut CheckpointBuilder,
        state: &InitialState,
        progress: Progress<'_>,
    ) -> Result<(), Fault> {
        let leases: BTreeSet<i64> = state.leases.iter().map(|lease| lease.id.0).collect();
        let mut source = RowDigest::default();
        let mut copy = RowDigest::default();
        let mut done = 0;
        self.scan_rows(&mut |revision, row, bytes| {
            done += bytes as u64;
            progress("Verifying", done, self.database.size());
            source.add(revision, row, &leases);
        })?;
        checkpoint.scan_rows(&mut |revision, row| copy.add(revision, row, &leases))?;
        if source != copy {
            return Err(Fault::new(format!(
                "verification failed: the {} rows written differ from the {} rows of the source. Check the disk and the memory",
                copy.rows, source.rows
            )));
        }
        Ok(())
    }

    /// Calls `visit(revision, row, encoded length)` for each row of the database.
    pub(super) fn scan_rows(
        &self,
        visit: &mut dyn FnMut(Revision, &RowFields<'_>, usize),
    ) -> Result<(), Fault> {
        let scanned = self.database.scan(schema::KEY, &mut |key, value| {
            let (key, row) = schema::decode_row(key, value)?;
            // An empty row only carries the store's revision.
            if !value.is_empty() {
                visit(key.revision, &row, value.len());
            }
            Ok(())
        });
        scanned.map_err(|fault| self.in_db(&fault))
    }
}

/// A checksum over a sequence of rows.
#[derive(Default, PartialEq, Eq)]
struct RowDigest {
    rows: u64,
    crc: u32,
}

impl RowDigest {
    /// A lease that is not among `leases` counts as none, because an import detaches keys from it.
    fn add(&mut self, revision: Revision, row: &RowFields<'_>, leases: &BTreeSet<i64>) {
        let RowFields { key, create_revision, mod_revision, version, value, lease } = *row;
        let lease = if leases.contains(&lease) { lease } else { 0 };
        let numbers = [
            revision.main,
            revision.sub.into(),
            create_revision,
            mod_revision,
            version,
            lease,
            key.len() as i64,
        ];
        self.rows += 1;
        self.crc = [numbers.map(i64::to_le_bytes).as_flattened(), key, value]
            .into_iter()
            .fold(self.crc, crc32c::crc32c_append);
    }
}
