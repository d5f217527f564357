//! Chooses the state to restore. This module does no I/O.
//!
//! States are ordered by revision and never by time, because a board's clock may be wrong. A revision only grows, and each
//! restore raises it above all earlier ones. The exception is a reinstalled board, whose store starts again from 1. That store can
//! overtake the lost one, for example by the revisions that it skips after a power cut, so it is recognised by its few keys.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::backup::{BackupFile, Contents, RESTORE_MARGIN, is_far_behind};

/// The least gap in revisions that indicates a restore. It is below the margin, because a recovered member may have lagged.
const RESTORE_GAP: i64 = RESTORE_MARGIN as i64 / 10 * 9;
/// A state counts as nearly empty if an earlier one has more than this many times its keys.
const NEARLY_EMPTY_RATIO: usize = 4;

/// A state that can be restored.
#[derive(Debug, PartialEq, Eq)]
pub enum Choice<'f, B> {
    /// The present store, or its salvage.
    Store,
    /// A listed backup, and its opened form.
    Backup(&'f BackupFile, B),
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

/// Chooses between the present `store` and `files`, as ordered by [`relevant`]. `open` returns `None` for a damaged backup.
pub fn newest<'f, B, E>(
    store: Option<Contents>,
    files: &[&'f BackupFile],
    mut open: impl FnMut(&BackupFile) -> Result<Option<(B, Contents)>, E>,
) -> Result<Option<Choice<'f, B>>, E> {
    let mut candidates: Vec<(i64, Option<&BackupFile>)> = files.iter().map(|file| (file.revision, Some(*file))).collect();
    candidates.extend(store.map(|store| (store.revision, None)));
    candidates.sort_by_key(|(revision, file)| (Reverse(*revision), file.is_some()));
    let mut best: Option<(Choice<'f, B>, Contents)> = None;
    let mut seen_histories = BTreeSet::new();
    for (revision, file) in candidates {
        // Such a gap indicates a restore, and a restored store is the successor of the others, however small it is.
        if best.as_ref().is_some_and(|(_, best)| best.revision - RESTORE_GAP > revision) {
            break;
        }
        let candidate = match file {
            None => store.map(|contents| (Choice::Store, contents)),
            Some(file) if seen_histories.contains(&(&file.member, file.history())) => None,
            Some(file) => open(file)?.map(|(opened, contents)| (Choice::Backup(file, opened), contents)),
        };
        let Some((choice, contents)) = candidate else { continue };
        seen_histories.extend(file.map(|file| (&file.member, file.history())));
        if best.as_ref().is_none_or(|(_, best)| best.keys * NEARLY_EMPTY_RATIO < contents.keys) {
            best = Some((choice, contents));
        }
    }
    Ok(best.map(|(choice, _)| choice))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    const DAMAGED: u64 = u64::MAX;

    /// The size stands for the number of keys.
    fn file(member: &str, sequence: u64, day: u64, revision: i64, keys: u64) -> BackupFile {
        let time = Some(UNIX_EPOCH + Duration::from_secs(day * 86_400));
        let name = format!("{member}-{sequence}");
        BackupFile { name, member: member.into(), sequence, time, revision, bytes: keys, is_encrypted: false }
    }

    fn choose(store: Option<(i64, usize)>, listed: &[BackupFile]) -> &str {
        let Some(files) = relevant(listed, |file| file.member.starts_with("pi")) else { return "ambiguous" };
        let open = |file: &BackupFile| {
            let contents = Contents { revision: file.revision, keys: file.bytes as usize };
            Ok::<_, ()>((file.bytes != DAMAGED).then_some(((), contents)))
        };
        match newest(store.map(|(revision, keys)| Contents { revision, keys }), &files, open).unwrap() {
            Some(Choice::Backup(file, ())) => &file.name,
            Some(Choice::Store) => "store",
            None => "nothing",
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
        for (revision, keys) in [(2, 1), (400, 900), (1_000_001, 0), (1_000_400, 200), (15_000_000, 0)] {
            let files = [file("pi1", 5, 10, 80_000, 1000), file("pi1", 10_001, 11, revision, keys as u64)];
            assert_eq!(choose(Some((revision, keys)), &files), "pi1-5", "{revision}");
        }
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
