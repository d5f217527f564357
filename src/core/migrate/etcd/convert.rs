//! Writes a checkpoint and a WAL that hold the same state and the same log as etcd's files.

use std::path::Path;

use super::EtcdMember;
use super::plan::ambiguous;
use super::request::{Ambiguity, Body, Request};
use crate::backup::{Imported, Progress, import, import_member};
use crate::error::Fault;
use crate::migrate::survey::Survey;
use crate::raft::HardState;
use crate::server::offline::{CheckpointBuilder, LogStart, MemberBuilder, StagedMember};

impl EtcdMember {
    /// Builds and verifies the files that replace `db`, with WAL number `wal_number` under
    /// `wal_root`. Compares them with `survey`, an earlier read of the database. Also returns
    /// warnings.
    pub(in crate::migrate) fn stage(
        &self,
        survey: &Survey,
        db: &Path,
        wal_root: &Path,
        wal_number: u64,
        progress: Progress<'_>,
    ) -> Result<(StagedMember, Vec<String>), Fault> {
        let EtcdMember { database, plan, log, .. } = self;
        let mut checkpoint =
            CheckpointBuilder::create(db, database.size() + plan.tail_bytes, false)?;
        let imported = match plan.is_fresh_restore {
            true => import(database, plan.base_members.list(), &mut checkpoint, progress),
            false => import_member(database, plan.base_members.clone(), &mut checkpoint, progress),
        };
        let Imported { state, warnings } = imported.map_err(|fault| self.in_db(&fault))?;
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
        let mut comparison = survey.compare(progress);
        let loaded = checkpoint.load(&state, start, &mut |at, row| comparison.add(at, row))?;
        comparison.finish(&loaded)?;
        let staged =
            MemberBuilder::new(loaded, state, start, db, wal_root).and_then(|mut member| {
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
}
