//! Chooses the state to restore. This module does no I/O.
//!
//! States are ordered by revision and never by time, because a board's clock may be wrong. A revision only grows, and each
//! restore raises it above all earlier ones. The exception is a reinstalled board, whose store starts again from 1. That store can
//! overtake the lost one, for example by the revisions that it skips after a power cut, so it is recognised by its few keys.
//! Once Kubernetes has filled it, dates and key counts only decide whether the operator is asked.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use crate::backup::{BackupFile, Contents, RESTORE_GAP, is_far_behind};

/// A state counts as nearly empty if an earlier one has more than this many times its keys.
const NEARLY_EMPTY_RATIO: usize = 4;
/// The times in names are rounded: down for a full backup, and up for a piece of its log.
const TIME_TOLERANCE: Duration = Duration::from_secs(2);

/// The newest good state of one history, or the present store.
#[derive(Clone, Copy)]
pub struct Head<'f> {
    /// `None` for the present store, or its salvage.
    pub file: Option<&'f BackupFile>,
    pub contents: Contents,
    /// When the state was backed up.
    pub time: Option<SystemTime>,
    pub author: Author,
}

/// The store that a state comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Author {
    Present,
    /// Another member of this board's cluster, which has had the same writes.
    Peer,
    Unknown,
}

/// A choice among heads, by index.
#[derive(Debug, PartialEq, Eq)]
pub struct Choice {
    pub best: usize,
    /// The heads of other histories that the operator could mean.
    pub rivals: Vec<usize>,
    /// A rival has more keys or a later date, so only the operator can choose.
    pub is_contested: bool,
}

/// Selects the backups to choose from, the highest revision first. `is_own` recognises those of this board's cluster.
///
/// Returns `None` if they could be those of several members, which only the operator can tell apart.
pub fn relevant(listed: &[BackupFile], is_own: impl Fn(&BackupFile) -> bool) -> Option<Vec<&BackupFile>> {
    let (own, foreign): (Vec<&BackupFile>, Vec<&BackupFile>) = listed.iter().partition(|file| is_own(file));
    let members: BTreeSet<&str> = foreign.iter().map(|file| file.member.as_str()).collect();
    let may_be_own = |member: &&str| {
        let files: Vec<&BackupFile> = foreign.iter().copied().filter(|file| file.member == *member).collect();
        may_be_predecessor(&files, &own)
    };
    match own.is_empty() {
        // A reinstalled board may have another host name.
        true if members.len() <= 1 => Some(by_revision(foreign)),
        false if !members.iter().any(may_be_own) => Some(by_revision(own)),
        _ => None,
    }
}

/// Sorts backups, the highest revision first.
pub fn by_revision(mut files: Vec<&BackupFile>) -> Vec<&BackupFile> {
    files.sort_by_key(|file| Reverse((file.revision, file.sequence)));
    files
}

/// Whether `other` could be this board's backups under an earlier name: they are far ahead, and not from the same period.
fn may_be_predecessor(other: &[&BackupFile], own: &[&BackupFile]) -> bool {
    let revision = |files: &[&BackupFile]| files.iter().map(|file| file.revision).max().unwrap_or(0);
    let first = |files: &[&BackupFile]| files.iter().filter_map(|file| file.time).min();
    let last = |files: &[&BackupFile]| files.iter().filter_map(|file| file.time).max();
    is_far_behind(revision(own), revision(other)) && (last(other) < first(own) || last(own) < first(other))
}

/// Whether `file` can matter, once the `heads` of the files before it in [`by_revision`] are known.
pub fn is_worth_opening(file: &BackupFile, heads: &[Head<'_>]) -> bool {
    // Logs overlap, so an older one may get past a damaged piece.
    let is_reached = |head: &Head<'_>| head.is_in_history_of(file) && head.contents.revision >= file.revision;
    !heads.iter().any(|head| is_reached(head) || head.follows_restore(file.revision) && !head.is_before(file.time))
}

/// Chooses the newest state. Returns `None` if there are no heads. The present store wins a tie, unless it `has_losses`.
pub fn choose(heads: &[Head<'_>], has_losses: bool) -> Option<Choice> {
    let mut order: Vec<usize> = (0..heads.len()).collect();
    order.sort_by_key(|index| (Reverse(heads[*index].contents.revision), heads[*index].file.is_some() != has_losses));
    let best = order.iter().copied().reduce(|best, next| {
        let is_reinstalled =
            heads[best].is_dwarfed_by(&heads[next]) && !heads[best].follows_restore(heads[next].contents.revision);
        if is_reinstalled { next } else { best }
    })?;
    let chosen = &heads[best];
    let rivals: Vec<usize> = order.into_iter().filter(|index| *index != best && chosen.has_rival(&heads[*index])).collect();
    // Replacing the present store is what the operator has asked for, and is confirmed anyway.
    let has_store = heads.iter().any(|head| head.file.is_none());
    let contests = |rival: &Head<'_>| {
        !(has_store && rival.author == Author::Present)
            && (rival.contents.keys > chosen.contents.keys || chosen.is_before(rival.time))
    };
    Some(Choice { best, is_contested: rivals.iter().any(|index| contests(&heads[*index])), rivals })
}

impl Head<'_> {
    /// Whether this state and `file` are from the same history of the same member.
    pub fn is_in_history_of(&self, file: &BackupFile) -> bool {
        self.file.is_some_and(|own| own.member == file.member && own.history() == file.history())
    }

    /// Whether the gap above `revision` indicates a restore. A restored store succeeds the others, however small it is.
    fn follows_restore(&self, revision: i64) -> bool {
        self.contents.revision - RESTORE_GAP > revision
    }

    fn is_before(&self, time: Option<SystemTime>) -> bool {
        self.time.zip(time).is_some_and(|(own, other)| own + TIME_TOLERANCE < other)
    }

    fn is_dwarfed_by(&self, other: &Head<'_>) -> bool {
        self.contents.keys * NEARLY_EMPTY_RATIO < other.contents.keys
    }

    fn has_rival(&self, other: &Head<'_>) -> bool {
        let is_related =
            matches!((self.author, other.author), (Author::Peer, _) | (_, Author::Peer) | (Author::Present, Author::Present));
        // A history that went on after a restore was not replaced by it: the restore was a rehearsal on another board.
        let is_replaced = self.follows_restore(other.contents.revision) && !self.is_before(other.time);
        !is_related && !is_replaced && !other.is_dwarfed_by(self)
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;
    use crate::server::RESTORE_MARGIN;

    const DAMAGED: u64 = u64::MAX;

    /// The size stands for the number of keys.
    fn file(member: &str, sequence: u64, day: u64, revision: i64, keys: u64) -> BackupFile {
        let time = Some(UNIX_EPOCH + Duration::from_secs(day * 86_400));
        let name = format!("{member}-{sequence}");
        BackupFile { name, member: member.into(), sequence, time, revision, bytes: keys, is_encrypted: false }
    }

    /// The present store has written the backups of pi1 with numbers below 5.
    fn choose(store: Option<(i64, usize)>, listed: &[BackupFile]) -> &str {
        let Some(files) = relevant(listed, |file| file.member.starts_with("pi")) else { return "ambiguous" };
        let store = store.map(|(revision, keys)| Contents { revision, keys });
        let mut heads = Vec::from_iter(store.map(|contents| Head { file: None, contents, time: None, author: Author::Present }));
        for file in files {
            if file.bytes != DAMAGED && is_worth_opening(file, &heads) {
                let contents = Contents { revision: file.revision, keys: file.bytes as usize };
                let author = match (file.member.as_str(), file.sequence) {
                    ("pi2", _) => Author::Peer,
                    ("pi1", ..5) if store.is_some() => Author::Present,
                    _ => Author::Unknown,
                };
                heads.push(Head { file: Some(file), contents, time: file.time, author });
            }
        }
        match super::choose(&heads, false) {
            Some(choice) if choice.is_contested => "contested",
            Some(choice) => heads[choice.best].file.map_or("store", |file| &file.name),
            None => "nothing",
        }
    }

    #[test]
    fn operator_chooses_between_filled_histories() {
        let lost = || file("pi1", 5, 10, 80_000, 1002);
        let restored = 80_000 + i64::from(RESTORE_MARGIN);
        for (store, later, expected) in [
            (Some((1_000_400, 402)), None, "contested"),
            (Some((400, 402)), None, "pi1-5"),
            (Some((restored, 402)), None, "store"),
            (None, Some((11, 1_000_400, 402)), "contested"),
            (None, Some((11, 400, 900)), "contested"),
            (None, Some((11, 1_000_400, 2000)), "pi1-10001"),
            (None, Some((9, restored, 1002)), "contested"),
        ] {
            let later = later.map(|(day, revision, keys)| file("pi1", 10_001, day, revision, keys));
            assert_eq!(
                choose(store, &Vec::from_iter(later.clone().into_iter().chain([lost()]))),
                expected,
                "{store:?} {later:?}"
            );
        }
    }

    #[test]
    fn highest_intact_revision_wins_whatever_the_clock() {
        let files = [file("pi1", 1, 900, 10, 500), file("pi1", 2, 0, 20, 9), file("pi1", 3, 1, 30, DAMAGED)];
        for (store, expected) in [(None, "pi1-2"), (Some((19, 9)), "pi1-2"), (Some((20, 9)), "store"), (Some((25, 8)), "store")] {
            assert_eq!(choose(store, &files), expected, "{store:?}");
        }
        assert_eq!(choose(None, &files[2..]), "nothing");
        assert_eq!(choose(None, &[file("pi1", 7, 5, 10, 9), file("pi2", 1, 4, 11, 9)]), "pi2-1");
    }

    #[test]
    fn reinstalled_store_loses_to_the_lost_one() {
        for (revision, keys) in [(2, 1), (400, 200), (1_000_001, 0), (1_000_400, 200), (15_000_000, 0)] {
            let files = [file("pi1", 5, 10, 80_000, 1000), file("pi1", 10_001, 11, revision, keys as u64)];
            assert_eq!(choose(Some((revision, keys)), &files), "pi1-5", "{revision}");
        }
    }

    #[test]
    fn backup_wins_a_tie_with_an_incomplete_salvage() {
        let backup = file("pi1", 1, 1, 20, 9);
        let contents = Contents { revision: 20, keys: 9 };
        let heads = [None, Some(&backup)].map(|file| Head { file, contents, time: None, author: Author::Present });
        assert_eq!([false, true].map(|has_losses| super::choose(&heads, has_losses).unwrap().best), [0, 1]);
    }

    #[test]
    fn restored_store_wins_however_small() {
        let files = [file("pi1", 5, 10, 80_000, 1000), file("pi1", 10_001, 11, i64::from(RESTORE_MARGIN) + 7, 1)];
        assert_eq!(choose(None, &files), "pi1-10001");
    }

    #[test]
    fn other_members_are_not_guessed_between() {
        let own = || file("pi1", 1, 10, 5, 3);
        let other = |sequence, day| file("lab", sequence, day, 80_000, 1000);
        assert_eq!(choose(None, &[other(1, 9)]), "lab-1");
        assert_eq!(choose(None, &[other(1, 9), file("shop", 1, 9, 5, 3)]), "ambiguous");
        assert_eq!(choose(None, &[other(1, 9), other(2, 11), own()]), "pi1-1");
        assert_eq!(choose(None, &[other(1, 9), own()]), "ambiguous");
        assert_eq!(choose(None, &[other(1, 900), own()]), "ambiguous");
    }
}
