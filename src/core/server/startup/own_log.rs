//! The Raft log of a member that cannot start, and its comparison with a peer's.

use super::context::Startup;
use crate::error::Fault;
use crate::pb::peerpb::{EntryDigest, LogReport};
use crate::raft::HardState;
use crate::server::storage::{WAL_NUMBERS, wal_dir};
use crate::wal::{Identity, Suffix, Wal};

/// The segments that a member without peers reads. It compares its log with no other, and may have
/// pinned hundreds.
const SINGLE_MEMBER_DEPTH: usize = 3;

/// The intact end of a member's WAL, without the entries' data.
pub(super) struct OwnLog {
    pub identity: Identity,
    /// The WAL's number.
    pub number: u64,
    pub hard_state: HardState,
    /// The base, and the consecutive entries after it.
    entries: Vec<EntryDigest>,
}

/// How a peer's applied state relates to an [`OwnLog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    /// The state ends before the log begins.
    TooOld,
    /// The log holds the state's last entry, and so continues it.
    Continued,
    /// The state covers every entry of the log that can ever commit (Raft paper, figure 13).
    Supersedes,
    /// The state is from another history.
    Conflicts,
}

impl OwnLog {
    /// Reads the WAL without the checkpoint that names it. Returns `None` if it may have lost a
    /// vote or its last entries.
    ///
    /// The installation of a snapshot can leave a second WAL. That one counts from its first frame
    /// on, which carries the hard state over. From then on it holds every promise of the older one,
    /// and is at least as up to date.
    pub fn read(start: &Startup<'_>) -> Result<Option<OwnLog>, Fault> {
        let mut logs = Vec::new();
        // The first WAL may be half removed once it is superseded.
        let numbers = &WAL_NUMBERS[usize::from(OwnLog::follows_snapshot(start)?)..];
        for (number, suffix) in read_suffixes(start, numbers)? {
            let Some(suffix) = suffix else { return Ok(None) };
            if suffix.is_used || number == 0 {
                let entries = [EntryDigest::compacted(suffix.base)]
                    .into_iter()
                    .chain(suffix.log.entries.iter().map(EntryDigest::of));
                logs.push(OwnLog {
                    identity: suffix.log.identity,
                    number,
                    hard_state: suffix.log.hard_state,
                    entries: entries.collect(),
                });
            }
        }
        Ok(logs.into_iter().max_by_key(|log| {
            (log.hard_state.term, log.hard_state.vote.is_some(), log.hard_state.commit)
        }))
    }

    /// Whether a WAL that follows an installed snapshot has frames. The member's first WAL is then
    /// a leftover.
    pub fn follows_snapshot(start: &Startup<'_>) -> Result<bool, Fault> {
        Ok(read_suffixes(start, &WAL_NUMBERS[1..])?
            .into_iter()
            .filter_map(|(_, suffix)| suffix)
            .any(|suffix| suffix.is_used))
    }

    pub fn base(&self) -> EntryDigest {
        self.entries[0]
    }

    pub fn last(&self) -> EntryDigest {
        *self.entries.last().expect("the base is always there")
    }

    fn at(&self, index: u64) -> Option<EntryDigest> {
        self.entries.get(usize::try_from(index.checked_sub(self.base().index)?).ok()?).copied()
    }

    fn holds(&self, entry: EntryDigest) -> bool {
        self.at(entry.index).is_some_and(|own| own.matches(entry))
    }

    /// Compares the log with a state whose last entry is `applied`.
    pub fn fit(&self, applied: EntryDigest) -> Fit {
        let commit = self.hard_state.commit.0;
        match self.at(applied.index) {
            _ if applied.index < self.base().index.max(1) => Fit::TooOld,
            Some(own) if own.matches(applied) => Fit::Continued,
            Some(own) if own.index <= commit || own.term == applied.term => Fit::Conflicts,
            _ if self.at(commit).is_some_and(|committed| committed.term > applied.term) => {
                Fit::Conflicts
            }
            _ => Fit::Supersedes,
        }
    }

    /// Like [`OwnLog::fit`] for the applied state of `peer`, which must also have applied this
    /// log's last committed entry.
    pub fn fit_of(&self, peer: &LogReport) -> Fit {
        let applied = peer.at_commit.filter(|entry| entry.index <= peer.applied().index);
        if applied.is_some_and(|entry| self.fit(entry) == Fit::Conflicts) {
            Fit::Conflicts
        } else {
            self.fit(peer.applied())
        }
    }

    /// Whether one of the two logs is provably a prefix of the other. The last entry counts, and
    /// not the commit index, because the stored commit index lags behind the acknowledged writes.
    pub fn shares_history_with(&self, peer: &LogReport) -> bool {
        self.holds(peer.last()) || peer.at_last.is_some_and(|entry| entry.matches(self.last()))
    }
}

/// The number and the intact end of each of these WALs that exists.
fn read_suffixes(
    start: &Startup<'_>,
    numbers: &[u64],
) -> Result<Vec<(u64, Option<Suffix>)>, Fault> {
    let Startup { host, dirs, .. } = *start;
    let depth = if start.peer_urls().is_empty() { SINGLE_MEMBER_DEPTH } else { usize::MAX };
    let mut suffixes = Vec::new();
    for &number in numbers {
        let dir = wal_dir(&dirs.wal, number);
        if Wal::exists(host, &dir)? {
            suffixes.push((number, Wal::intact_suffix(&*host.disk, &dir, &dirs.member, depth)?));
        }
    }
    Ok(suffixes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Index, Term};

    fn entry(term: u64, index: u64) -> EntryDigest {
        EntryDigest { term, index, checksum: Some(7) }
    }

    /// Entries 10 to 13 of term 3, committed up to 12.
    fn log() -> OwnLog {
        let hard_state = HardState { term: Term(3), vote: None, commit: Index(12) };
        let identity = Identity { cluster_id: 1, member_id: 1 };
        OwnLog {
            identity,
            number: 0,
            hard_state,
            entries: (10..=13).map(|index| entry(3, index)).collect(),
        }
    }

    #[test]
    fn state_fits_if_no_committed_entry_is_lost() {
        for (applied, fit) in [
            (entry(3, 9), Fit::TooOld),
            (entry(3, 10), Fit::Continued),
            (EntryDigest { checksum: None, ..entry(3, 13) }, Fit::Continued),
            (entry(4, 13), Fit::Supersedes),
            (entry(3, 99), Fit::Supersedes),
            (entry(4, 12), Fit::Conflicts),
            (entry(2, 99), Fit::Conflicts),
            (EntryDigest { checksum: Some(8), ..entry(3, 13) }, Fit::Conflicts),
        ] {
            assert_eq!(log().fit(applied), fit, "{applied:?}");
        }
        let peer = |applied| LogReport {
            applied: Some(applied),
            at_commit: Some(entry(2, 12)),
            ..LogReport::default()
        };
        assert_eq!(log().fit_of(&peer(entry(5, 99))), Fit::Conflicts);
        assert_eq!(
            log().fit_of(&peer(entry(3, 11))),
            Fit::Continued,
            "the peer has not applied its other entry"
        );
    }

    #[test]
    fn shared_history_needs_proof() {
        let shares = |last, at_last| {
            log().shares_history_with(&LogReport {
                last: Some(last),
                at_last,
                ..LogReport::default()
            })
        };
        assert!(shares(entry(3, 11), None) && shares(entry(5, 99), Some(entry(3, 13))));
        assert!(
            !shares(entry(3, 9), None)
                && !shares(entry(5, 99), None)
                && !shares(entry(5, 99), Some(entry(4, 13)))
        );
    }
}
