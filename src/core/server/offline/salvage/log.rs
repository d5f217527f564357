//! Replays what is left of the WAL on a salvaged base, and reports what it lacks.

use std::path::{Path, PathBuf};

use super::Candidate;
use super::keys::{KeyList, Write, for_each_write};
use crate::error::Fault;
use crate::host::Host;
use crate::mvcc::RowFields;
use crate::raft::{Entry, EntryKind, Index, LogId};
use crate::server::offline::StoppedMember;
use crate::server::offline::repair::{Reached, unless_corrupt};
use crate::server::state::request::Request;
use crate::server::storage::checkpoint::Stored;
use crate::server::storage::{WAL_NUMBERS, wal_dir};
use crate::wal::{self, Checkpointed, Identity, Recovery, Wal};

/// The WAL that continues a base.
pub(super) struct Log<'m> {
    dir: PathBuf,
    marker_dir: &'m Path,
    identity: Option<Identity>,
    /// Whether the base does not name its WAL, and there are several.
    is_ambiguous: bool,
}

impl<'m> Log<'m> {
    pub fn of(member: &'m StoppedMember, stored: &Stored) -> Result<Log<'m>, Fault> {
        let mut numbers = Vec::new();
        for number in WAL_NUMBERS.into_iter().filter(|_| stored.identity.is_none()) {
            if Wal::exists(&Host::real(), &wal_dir(&member.wal, number))? {
                numbers.push(number);
            }
        }
        let dir = wal_dir(&member.wal, numbers.first().copied().unwrap_or(stored.log));
        Ok(Log {
            dir,
            marker_dir: &member.member,
            identity: stored.identity,
            is_ambiguous: numbers.len() > 1,
        })
    }

    /// Applies the readable entries after the candidate's, and records the others as lost.
    pub fn replay(&self, candidate: &mut Candidate, reached: Reached) -> Result<(), Fault> {
        let applied = candidate.replay.applied;
        let checkpoint = Checkpointed { identity: self.identity, kept: applied.index, applied };
        let recovery =
            unless_corrupt(wal::read_only(&self.dir, checkpoint, Some(self.marker_dir)))?;
        let mut recovery = recovery.filter(|recovery| recovery.log.last.index >= applied.index);
        let (entries, last_seen) = match &mut recovery {
            Some(recovery) => (std::mem::take(&mut recovery.log.entries), recovery.log.last.index),
            None => {
                let prefix = wal::readable_prefix(&self.dir, self.identity, applied.index);
                (prefix.entries, prefix.last_seen)
            }
        };
        candidate.replay.apply(entries)?;
        let index = candidate.replay.applied.index;
        let revision = candidate.revision();
        let has_caught_up =
            index >= reached.index && revision >= reached.revision && !self.is_ambiguous;
        // Another base can get past corruption in the WAL only if it is later than this one.
        candidate.is_final = has_caught_up
            && (recovery.is_some() || self.identity.is_some() && reached.index > Index(0));
        let loss = match (last_seen.max(reached.index).0.saturating_sub(index.0), &recovery) {
            (0, Some(recovery)) if has_caught_up => describe_tail(recovery, revision),
            (0, _) => Some(format!(
                "any writes after revision {revision} (an unknown number of log entries after index {index})"
            )),
            (count, _) => Some(format!(
                "all writes after revision {revision} (at least {count} log entries after index {index})"
            )),
        };
        if let Some(loss) = loss {
            candidate.losses.push(loss);
            self.list_keys_after(index, &mut candidate.keys);
        }
        recovery.map_or(Ok(()), |mut recovery| candidate.replay.apply_recovered(&mut recovery))
    }

    /// Like [`Log::replay`], for a base whose position in the log is unknown. It starts after the
    /// first entry that can have written `last_put`, the base's newest row, or else at the WAL's
    /// start.
    pub fn replay_after_row(
        &self,
        candidate: &mut Candidate,
        last_put: Option<RowFields<'_>>,
    ) -> Result<(), Fault> {
        let mut start = None;
        let mut writer = None;
        Wal::for_each_entry(&self.dir, self.identity, &mut |entry| {
            start.get_or_insert(Index(entry.id.index.0.saturating_sub(1)));
            for_each_write_of(&entry, &mut |write| {
                if matches!((write, last_put), (Write::Put(put), Some(row)) if put.key == row.key && put.value == row.value)
                {
                    writer.get_or_insert(entry.id.index);
                }
            });
        });
        let after = writer.or(start).unwrap_or_default();
        candidate.replay.applied = LogId { index: after, ..LogId::default() };
        candidate.replay.apply(wal::readable_prefix(&self.dir, self.identity, after).entries)?;
        let loss = "the checkpoint's position in the log, so the last writes may be missing or applied twice";
        candidate.losses.push(loss.to_owned());
        self.list_keys_after(candidate.replay.applied.index, &mut candidate.keys);
        Ok(())
    }

    /// Adds the keys that the readable entries after `index` write.
    pub fn list_keys_after(&self, index: Index, keys: &mut KeyList) {
        Wal::for_each_entry(&self.dir, self.identity, &mut |entry| {
            if entry.id.index > index {
                for_each_write_of(&entry, &mut |write| keys.add_write(write));
            }
        });
    }
}

fn for_each_write_of(entry: &Entry, each: &mut dyn FnMut(Write<'_>)) {
    if entry.kind == EntryKind::Normal
        && let Ok((request, _)) = Request::decode(entry.data.clone())
    {
        for_each_write(&request.command, each);
    }
}

/// The writes that a WAL without corruption may still lack at its end.
pub fn describe_tail(recovery: &Recovery, revision: i64) -> Option<String> {
    if recovery.has_lost_synced_frames {
        return Some(format!(
            "any writes after revision {revision}: the WAL has lost frames that were synced"
        ));
    }
    let reason = if recovery.is_tail_suspect {
        "a power cut or disk fault may have destroyed the end of the WAL"
    } else if recovery.log.torn.is_some() {
        "the WAL's last write is unfinished or damaged"
    } else if recovery.log.may_have_lost > 0 {
        "the member stopped uncleanly, and writes with relaxed durability may not have reached the disk"
    } else {
        return None;
    };
    Some(format!("possibly writes after revision {revision}: {reason}"))
}
