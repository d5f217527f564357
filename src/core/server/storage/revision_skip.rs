//! Decides which revisions to skip after writes were lost. Clients may have seen the revisions of
//! those writes, so none may be used again.

use std::time::Duration;

use super::restore_revision::{DatedRevision, RESTORE_MARGIN};
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::mvcc::{POWER_CUT_SKIP, Store};
use crate::pb::etcdserverpb::SkipRevisionsRequest;
use crate::raft::{ConfState, Entry, EntryKind, Index};
use crate::server::kubernetes::last_lease_renewal;
use crate::server::state::command::Command;
use crate::server::state::request::Request;
use crate::wal;

const _: () = assert!(POWER_CUT_SKIP >= wal::MAX_LOST_ENTRIES);

/// The skip after a restore or a recovery from a lost quorum. It compacts, so that watchers
/// re-list.
///
/// `store` is the checkpoint, which covers the WAL's `entries` up to `applied`. Once the skip is in
/// the WAL, the caller passes its `at_least` to
/// [`record_restore`](super::restore_revision::record_restore).
pub(in crate::server) fn skip_after_restore(
    dirs: &DataDir,
    store: &Store,
    applied: Index,
    entries: &[Entry],
    now: Duration,
) -> Result<SkipRevisionsRequest, Fault> {
    // An upper bound, because an entry that is no skip creates at most one revision.
    let mut revision = store.current();
    let mut ends_with_restore = false;
    for entry in entries.iter().filter(|entry| entry.id.index > applied) {
        let skip = decode_skip(entry)?;
        revision =
            skip.map_or(revision + 1, |skip| skip.at_least.max(revision + i64::from(skip.count)));
        ends_with_restore = skip.is_some_and(|skip| skip.at_least > 0);
    }
    let last_restore = DatedRevision::of_last_restore(&dirs.root);
    if ends_with_restore && last_restore.is_none_or(|last| last.revision <= revision) {
        // The last start made the skip but never served. A restart loop must not use up the
        // revisions.
        return Ok(SkipRevisionsRequest { count: 1, compact: true, at_least: revision + 1 });
    }
    let state = DatedRevision::of_checkpoint(revision, &dirs.db, last_lease_renewal(store)?);
    Ok(SkipRevisionsRequest {
        count: RESTORE_MARGIN,
        compact: true,
        at_least: state.after_restore(last_restore, now),
    })
}

fn decode_skip(entry: &Entry) -> Result<Option<SkipRevisionsRequest>, Fault> {
    if entry.kind != EntryKind::Normal || entry.data.is_empty() {
        return Ok(None);
    }
    let Command::SkipRevisions(skip) = Request::decode(entry.data.clone())?.0.command else {
        return Ok(None);
    };
    Ok(Some(skip))
}

/// An upper bound on the acknowledged entries that a recovered WAL has lost from its end.
#[derive(Clone, Copy)]
pub(in crate::server) struct TailLoss {
    entries: u32,
    /// Whether synced entries may be among them. Otherwise all of them had relaxed durability.
    pub includes_synced: bool,
}

impl TailLoss {
    pub fn of(recovery: &wal::Recovery) -> TailLoss {
        let entries =
            if recovery.is_tail_suspect { POWER_CUT_SKIP } else { recovery.log.may_have_lost };
        TailLoss { entries, includes_synced: recovery.is_tail_suspect }
    }

    /// The skip that this loss requires, given the configuration at the end of the WAL. An entry
    /// creates at most one revision.
    ///
    /// Only a member without peers acknowledges unsynced entries. A synced entry is lost for good
    /// only if no other voter has it.
    ///
    /// The skip does not compact. The store refuses the revisions inside its gap instead
    /// (`mvcc/gaps.rs`).
    pub fn revision_skip(self, conf: &ConfState) -> Option<SkipRevisionsRequest> {
        let has_peers = conf.members().count() > 1;
        let is_permanent = !has_peers || self.includes_synced && conf.voters.len() == 1;
        let skip = SkipRevisionsRequest { count: self.entries, compact: false, at_least: 0 };
        (self.entries > 0 && is_permanent).then_some(skip)
    }
}
