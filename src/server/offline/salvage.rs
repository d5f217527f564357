//! Finds the newest consistent state in a corrupt data directory.
//!
//! A state is consistent if the member once had exactly those keys. Each usable base is combined with as much of the WAL as is
//! readable after it, and the highest revision wins. The bases are the checkpoint, LMDB's previous commit, and an empty store.
//! A checkpoint with unreadable rows is rolled back to before the first of them, which works only down to the compacted revision.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::replay::Replay;
use super::{LEASE_CONFIG, StoppedMember};
use crate::backend::{Backend, Commit, Salvaged, Table};
use crate::error::Fault;
use crate::lease::LeaseRecord;
use crate::mvcc::{META_REVISION, Revision, Stats};
use crate::raft::LogId;
use crate::server::state::{LoadedState, StateView};
use crate::server::storage::checkpoint::Stored;
use crate::server::storage::wal_dir;
use crate::wal;

/// TTL of a lease that has to be recreated. Its keys were meant to expire, and their owner gets time to renew.
const RECREATED_LEASE_SECS: i64 = 60;
/// Most gaps that are listed one by one.
const LISTED_GAPS: usize = 20;

/// The salvaged state.
pub(crate) struct Salvage {
    pub stats: Stats,
    pub view: StateView,
    /// The data that is missing, one phrase per loss. Empty if everything was recovered.
    pub losses: Vec<String>,
}

struct Candidate {
    replay: Replay,
    is_consistent: bool,
    losses: Vec<String>,
}

impl Candidate {
    fn is_better_than(&self, other: &Candidate) -> bool {
        let by_revision = |candidate: &Candidate| (candidate.replay.state.store.current(), candidate.losses.is_empty());
        // Replaying onto missing rows can change the revision, so such states are compared by log position.
        let by_index = |candidate: &Candidate| (candidate.replay.applied.index, candidate.is_consistent);
        if self.is_consistent && other.is_consistent {
            by_revision(self) > by_revision(other)
        } else {
            by_index(self) > by_index(other)
        }
    }
}

/// How a base differs from the checkpoint that the member wrote.
enum Corruption {
    None,
    /// Rows were dropped from the end, so the WAL does not continue it.
    RolledBack,
    Gaps(Vec<Gap>),
}

enum Gap {
    /// In the tables that precede the rows.
    Metadata,
    /// Between two main revisions; `None` is the end of the checkpoint.
    Rows(i64, Option<i64>),
}

impl StoppedMember {
    /// Returns the newest consistent state or, with `allow_gaps`, a newer one that lacks the unreadable rows.
    pub fn salvage(&mut self, allow_gaps: bool) -> Result<Salvage, Fault> {
        let mut best = None;
        consider(&mut best, self.open_checkpoint().and_then(|backend| self.candidate(backend, Corruption::None)))?;
        if best.is_none() {
            for commit in Commit::list(&self.db.clone()) {
                consider(
                    &mut best,
                    self.rebuild(&commit, allow_gaps).and_then(|(backend, corruption)| self.candidate(backend, corruption)),
                )?;
            }
            let empty = self.scratch_checkpoint(0)?.into_backend()?;
            consider(&mut best, self.candidate(empty, Corruption::None))?;
        }
        let Some(Candidate { replay, losses, .. }) = best else {
            return Err(Fault::new(match allow_gaps {
                true => "nothing can be salvaged: neither the checkpoint nor the start of the WAL is readable. Restore a backup",
                false => "no consistent state can be salvaged. Restore a backup, or add --allow-gaps to keep every readable key",
            }));
        };
        Ok(Salvage { stats: replay.state.store.stats(), view: replay.view(), losses })
    }

    /// Copies the readable rows of `commit` to a scratch checkpoint.
    fn rebuild(&mut self, commit: &Commit<'_>, allow_gaps: bool) -> Result<(Arc<Backend>, Corruption), Fault> {
        let mut builder = self.scratch_checkpoint(std::fs::metadata(&self.db).map_or(0, |file| file.len()))?;
        let mut gaps = Vec::new();
        // The last row copied. It is set from the last metadata key on, after which only rows can be missing.
        let mut last: Option<Revision> = None;
        commit.scan(&mut |found| match found {
            Salvaged::Gap => {
                gaps.push(last.map_or(Gap::Metadata, |last| Gap::Rows(last.main, None)));
                Ok(())
            }
            Salvaged::Row(..) if !gaps.is_empty() && !allow_gaps => Ok(()),
            Salvaged::Row(Table::Row, key, row) => {
                let revision = Revision::from_key(key).ok_or_else(|| Fault::corrupt("a row has a malformed revision"))?;
                if let Some(Gap::Rows(_, end @ None)) = gaps.last_mut() {
                    *end = Some(revision.main);
                }
                last = Some(revision);
                builder.append_row(revision, Bytes::copy_from_slice(row))
            }
            Salvaged::Row(table, key, value) => {
                last = (table == Table::Meta && key == META_REVISION).then_some(Revision::first_of(1));
                builder.write(|writer| writer.put(table, key, value))
            }
        })?;
        let corruption = match last {
            _ if gaps.is_empty() => Corruption::None,
            _ if allow_gaps => Corruption::Gaps(gaps),
            None => return Err(Fault::corrupt("the checkpoint's metadata is unreadable")),
            Some(Revision { main, sub }) => {
                // The last transaction may continue in the gap. Loading fails if this falls below the compacted revision.
                builder.write(|writer| {
                    (0..=sub).try_for_each(|sub| writer.delete(Table::Row, &Revision { main, sub }.to_key()))?;
                    writer.put(Table::Meta, META_REVISION, &(main - 1).to_be_bytes())
                })?;
                Corruption::RolledBack
            }
        };
        Ok((builder.into_backend()?, corruption))
    }

    /// Loads `base` and replays the WAL on it.
    fn candidate(&self, base: Arc<Backend>, corruption: Corruption) -> Result<Candidate, Fault> {
        let stored = Stored::read(&base)?;
        if stored.identity.is_none() && !matches!(corruption, Corruption::None) {
            return Err(Fault::corrupt("the checkpoint's position in the log is unreadable"));
        }
        let mut losses = Vec::new();
        let mut replay = Replay::new(load_recreating_leases(base, &stored, &mut losses)?, stored.applied);
        if let Corruption::RolledBack = corruption {
            replay.applied = LogId::default();
            losses.push(format!(
                "all writes after revision {} (--allow-gaps keeps the readable ones)",
                replay.state.store.current()
            ));
        } else {
            losses.extend(self.replay_wal(&mut replay, &stored)?);
        }
        if let Corruption::Gaps(gaps) = &corruption {
            losses.extend(gaps.iter().take(LISTED_GAPS).map(describe_gap));
            losses.extend((gaps.len() > LISTED_GAPS).then(|| format!("writes in {} more ranges", gaps.len() - LISTED_GAPS)));
        }
        Ok(Candidate { replay, is_consistent: !matches!(corruption, Corruption::Gaps(_)), losses })
    }

    /// Applies the readable entries after the checkpoint, and describes the unreadable ones.
    fn replay_wal(&self, replay: &mut Replay, stored: &Stored) -> Result<Option<String>, Fault> {
        let (dir, after) = (wal_dir(&self.wal, stored.log), stored.applied.index);
        let checkpoint = wal::Checkpointed { identity: stored.identity, kept: after, applied: stored.applied };
        match wal::read_only(&dir, checkpoint, Some(&self.member)) {
            Ok(mut recovery) if recovery.log.last.index >= after => {
                return replay.apply_recovered(&mut recovery).map(|()| None);
            }
            Err(fault) if !fault.is_corruption() => return Err(fault),
            _ => {}
        }
        let prefix = wal::readable_prefix(&dir, stored.identity, after);
        replay.apply(prefix.entries)?;
        let (revision, applied) = (replay.state.store.current(), replay.applied.index.0);
        Ok(Some(match prefix.last_seen.0.saturating_sub(applied) {
            0 => format!("any writes after revision {revision} (an unknown number of log entries after index {applied})"),
            count => format!("all writes after revision {revision} (at least {count} log entries after index {applied})"),
        }))
    }
}

/// Keeps `candidate` if it is the best so far. A corrupt one is skipped, and so is one that recovers no write at all.
fn consider(best: &mut Option<Candidate>, candidate: Result<Candidate, Fault>) -> Result<(), Fault> {
    match candidate {
        Ok(candidate) if candidate.replay.state.store.current() == 1 && !candidate.losses.is_empty() => {}
        Ok(candidate) if best.as_ref().is_none_or(|best| candidate.is_better_than(best)) => *best = Some(candidate),
        Err(fault) if !fault.is_corruption() => return Err(fault),
        Ok(_) | Err(_) => {}
    }
    Ok(())
}

/// A rollback or a gap can bring back keys whose lease was revoked later.
fn load_recreating_leases(base: Arc<Backend>, stored: &Stored, losses: &mut Vec<String>) -> Result<LoadedState, Fault> {
    let load = |leases| LoadedState::load(base.clone(), leases, stored.tables.clone(), LEASE_CONFIG);
    let loaded = load(stored.leases.clone())?;
    if loaded.missing_leases.is_empty() {
        return Ok(loaded);
    }
    let missing: BTreeSet<_> = loaded.missing_leases.iter().copied().collect();
    drop(loaded);
    losses.push(format!("the TTLs of {} leases, which are recreated with {RECREATED_LEASE_SECS} seconds", missing.len()));
    let recreated = missing.into_iter().map(|id| LeaseRecord { id, ttl_secs: RECREATED_LEASE_SECS, remaining_secs: None });
    load(stored.leases.iter().cloned().chain(recreated).collect())
}

fn describe_gap(gap: &Gap) -> String {
    let Gap::Rows(start, end) = gap else { return "some leases, alarms or metadata, and possibly the oldest writes".to_owned() };
    let end = end.map_or("the checkpoint's last".to_owned(), |end| end.to_string());
    format!("writes between revisions {start} and {end}; their keys may be missing, outdated or undeleted")
}
