//! Finds the stores and the backups from which a board could continue, and ranks them for `disk`,
//! the status and every command that opens a backup.
//!
//! The highest revision wins, including those in the backups' logs. Backups of every name count,
//! because the board may have been renamed. A state whose revision is unknown may be the furthest.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bramble_core::backup::{
    At, BackupFile, Choice, Destination, SUBDIRECTORY, has_moved_backups, is_missing,
};
use bramble_core::escape::{shell_argument, shell_word};
use bramble_core::pending_file::parent;

use super::backups::moved;
use crate::board::machine::disks::{self, ListedBackup, Listing, STORE_SUBDIRECTORY};
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::machine::store::Store;
use crate::terminal::{Result, failure};

/// Selects the backups that count.
type Filter<'a> = &'a dyn Fn(&BackupFile) -> bool;

/// A store or a set of backups, with its progress.
#[derive(Debug, PartialEq, Eq)]
pub struct SavedState {
    pub place: Place,
    /// The highest revision, or why that is unknown.
    pub revision: Result<i64, String>,
}

/// Where a state is saved.
#[derive(Debug, PartialEq, Eq)]
pub enum Place {
    /// The mount point of a disk with a store.
    Store(PathBuf),
    /// The path or URL of backups, and the one that reaches furthest, if they can be listed.
    Backups { location: String, last: Option<BackupFile> },
}

impl SavedState {
    /// The backups at `location`, of which nothing is known.
    fn unreadable(location: String, why: String) -> SavedState {
        SavedState { place: Place::Backups { location, last: None }, revision: Err(why) }
    }

    /// The highest revision that the state may have.
    fn rank(&self) -> i64 {
        *self.revision.as_ref().unwrap_or(&i64::MAX)
    }

    /// The backup that reaches furthest, if this is a set of backups that can be listed.
    pub fn last_backup(&self) -> Option<&BackupFile> {
        match &self.place {
            Place::Backups { last, .. } => last.as_ref(),
            Place::Store(_) => None,
        }
    }
}

impl Place {
    /// The command that makes the board continue from here.
    pub fn command(&self) -> String {
        match self {
            Place::Store(point) => format!("sudo bramble disk {}", shell_word(point)),
            Place::Backups { location, .. } => {
                format!("sudo bramble restore {}", shell_argument(location))
            }
        }
    }

    /// This place, or its disk if the backups have moved deeper into that. The restore of the disk
    /// names both directories.
    pub fn or_whole_disk(self) -> Place {
        let Place::Backups { location, last } = &self else { return self };
        let dir = Path::new(location);
        if dir.ends_with(SUBDIRECTORY) && has_moved_backups(parent(dir)) {
            Place::Backups { location: parent(dir).display().to_string(), last: last.clone() }
        } else {
            self
        }
    }
}

/// The state that loses the fewest writes. The first of equal ones wins.
pub fn furthest(states: Vec<SavedState>) -> Option<SavedState> {
    states.into_iter().rev().max_by_key(SavedState::rank)
}

/// Fails if one of the `others` may have writes beyond the `chosen` revision. `instead` tells the
/// owner how to use that one, and `anyway` how to overrule this. Both begin with a verb.
pub fn check_is_furthest(
    chosen: i64,
    others: Vec<SavedState>,
    instead: impl FnOnce(&Place) -> String,
    anyway: &str,
) -> Result<()> {
    let Some(SavedState { place, revision }) = furthest(others) else { return Ok(()) };
    let other = match &place {
        Place::Store(point) => format!("the store on {}", point.display()),
        Place::Backups { location, .. } => format!("the backups in {location}"),
    };
    let (cause, lead) = match revision {
        Ok(revision) if revision <= chosen => return Ok(()),
        Ok(revision) => (format!("revision {revision} is saved in {other}"), "To use that,"),
        Err(why) => (format!("{other} may be later ({why})"), "Correct that, and"),
    };
    let remedy =
        format!("{lead} {}. If that state is lost or another cluster's, {anyway}", instead(&place));
    Err(failure(format!("the chosen state ends at revision {chosen}, and {cause}")).remedy(remedy))
}

/// The intact stores of single members on the disks, apart from that in `data_dir`, and those that
/// cannot be read. A cluster's member gets the later writes from the others.
pub fn read_stores(data_dir: &Path) -> Result<Vec<SavedState>> {
    let mut states = Vec::new();
    for (point, searched) in disks::with_stores(data_dir)? {
        let dir = point.join(STORE_SUBDIRECTORY);
        let read = || Store::lock(&dir, None).map_err(|fault| fault.cause().to_owned());
        let revision = match searched.and_then(|()| read()) {
            Ok((Store::Intact(store), _)) if store.is_alone() => Ok(store.revision),
            Ok(_) => continue,
            Err(why) => Err(why),
        };
        states.push(SavedState { place: Place::Store(point), revision });
    }
    Ok(states)
}

/// The wanted backups on the mounted disks, and those of their later destinations that this board can
/// read. The latest date comes first, and so separates equal revisions.
pub fn backups_on_disks(is_wanted: Filter<'_>) -> Result<Vec<SavedState>> {
    let found = disks::backups()?;
    let mut seen = BTreeSet::from_iter(found.keys().cloned());
    let mut states = Vec::new();
    for (dir, listing) in found {
        let Some(End { state, moved_to }) = End::of(&dir, listing, is_wanted) else { continue };
        states.push(state);
        let later = follow_moves(moved_to, &mut seen, is_wanted);
        states.extend(later.into_iter().filter(|state| state.revision.is_ok()));
    }
    states.sort_by_key(|state| Reverse(state.last_backup().map(|last| (last.time, last.sequence))));
    Ok(states)
}

/// The destinations that may have a better answer than `choice`, because the backups have moved there
/// from `destination` before the wanted state.
pub fn backups_after(destination: &Destination, choice: &Choice<'_>) -> Vec<SavedState> {
    let Destination::Directory(dir) = destination else { return Vec::new() };
    let reached = choice.end().revision;
    let wanted = match choice.at {
        None => i64::MAX,
        Some(At::Revision(revision)) => revision,
        // Only the next revision's date can show that it follows the time.
        Some(At::Time(_)) => reached.saturating_add(1),
    };
    // Later chains may exist, if the backups have returned.
    let last = choice.history.0.iter().rfind(|chain| chain.full.revision <= wanted);
    let Some(last) = last.filter(|last| last.highest_revision() < wanted) else {
        return Vec::new();
    };
    let mut states = moves_after(dir, &last.full);
    if choice.at.is_some() {
        // The furthest destination may begin after the moment.
        states.retain(|state| state.rank() > reached);
        states.truncate(1);
    }
    states
}

/// The destinations to which the backups in one of the `states` have moved after the backup with this
/// `name`. A store whose last backup that is has not made the move, so an unreadable one counts too.
pub fn backups_moved_after(name: &str, states: &[SavedState]) -> Vec<SavedState> {
    let moves = |state: &SavedState| match &state.place {
        Place::Backups { location, last: Some(last) } if last.name == name => {
            moves_after(Path::new(location), last)
        }
        _ => Vec::new(),
    };
    states.iter().flat_map(moves).collect()
}

/// Each destination of the backups since `last`, which is in `dir`.
fn moves_after(dir: &Path, last: &BackupFile) -> Vec<SavedState> {
    match moved::read(dir, last) {
        Ok(next) => follow_moves(next, &mut BTreeSet::from([dir.to_owned()]), &|_| true),
        Err(fault) => vec![SavedState::unreadable(dir.display().to_string(), fault.to_string())],
    }
}

/// The backups at `next`, and then those at each destination to which they have moved. It ends at a
/// place that it has `seen`.
fn follow_moves(
    mut next: Option<String>,
    seen: &mut BTreeSet<PathBuf>,
    is_wanted: Filter<'_>,
) -> Vec<SavedState> {
    let mut states = Vec::new();
    while let Some(location) = next
        && seen.insert(location.clone().into())
    {
        let dir = Path::new(&location);
        let listing = if Destination::is_url(&location) {
            Err("a bucket is read only if you name it, with its options and keys".into())
        } else if dir == Path::new(DEFAULT_BACKUP_DIR) && is_missing(dir) {
            // The default directory is lost with its card, and no mount brings it back.
            break;
        } else {
            disks::backups_in(dir)
        };
        let Some(end) = End::of(dir, listing, is_wanted) else { break };
        states.push(end.state);
        next = end.moved_to;
    }
    states
}

/// The end of the backups in one directory.
struct End {
    state: SavedState,
    moved_to: Option<String>,
}

impl End {
    /// Returns `None` if `dir`, which has this `listing`, has no wanted backup.
    fn of(dir: &Path, listing: Listing, is_wanted: Filter<'_>) -> Option<End> {
        let location = dir.display().to_string();
        let mut backups = match listing {
            Ok(backups) => backups,
            Err(why) => {
                return Some(End { state: SavedState::unreadable(location, why), moved_to: None });
            }
        };
        backups.retain(|backup| is_wanted(&backup.file));
        let known = |backup: &ListedBackup| backup.revision.clone().unwrap_or(backup.file.revision);
        let last = backups.iter().max_by_key(|backup| known(backup))?;
        let moved_to = moved::read(dir, &last.file).map_err(|fault| fault.to_string());
        let mut errors = backups.iter().filter_map(|backup| backup.revision.as_ref().err());
        let error = errors.next().or(moved_to.as_ref().err());
        let revision = error.cloned().map_or(Ok(known(last)), Err);
        let place = Place::Backups { location, last: Some(last.file.clone()) };
        Some(End { state: SavedState { place, revision }, moved_to: moved_to.unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use bramble_core::backup::{Identities, Requester, Selection, Timeline};

    use super::*;

    fn store(revision: Result<i64, String>) -> SavedState {
        SavedState { place: Place::Store("/mnt/ssd".into()), revision }
    }

    fn backups(revision: Result<i64, String>) -> SavedState {
        let place = Place::Backups { location: "/mnt/usb".into(), last: None };
        SavedState { place, revision }
    }

    /// Adds a backup at `revision` to `dir`, and returns its path. It is from that day of October 2026.
    fn write_backup(dir: &Path, revision: i64) -> PathBuf {
        let name = format!("pi-{revision:06}-202610{revision:02}T000000Z-rev{revision}.db.gz");
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join(&name), "").unwrap();
        dir.join(name)
    }

    fn point(backup: PathBuf, dir: &Path) {
        let text = format!("bramble-moved 1\n{}\n", dir.display());
        fs::write(backup.with_added_extension("moved"), text).unwrap();
    }

    fn revisions_from(dir: &Path) -> Vec<Option<i64>> {
        let states = follow_moves(Some(dir.display().to_string()), &mut BTreeSet::new(), &|_| true);
        states.into_iter().map(|state| state.revision.ok()).collect()
    }

    #[test]
    fn highest_or_unknown_revision_wins_and_the_first_wins_a_tie() {
        let unknown = || Err(String::new());
        for (of_store, of_backups, expected) in [
            (Ok(5), Ok(6), backups(Ok(6))),
            (Ok(6), Ok(5), store(Ok(6))),
            (Ok(5), Ok(5), store(Ok(5))),
            (Ok(5), unknown(), backups(unknown())),
            (unknown(), Ok(5), store(unknown())),
            (unknown(), unknown(), store(unknown())),
        ] {
            assert_eq!(furthest(vec![store(of_store), backups(of_backups)]), Some(expected));
        }
    }

    #[test]
    fn refusal_names_the_furthest_state() {
        let others = || vec![store(Ok(6)), backups(Ok(7))];
        let check = |chosen| check_is_furthest(chosen, others(), Place::command, "force");
        assert!(check(7).is_ok());
        let refusal = check(5).unwrap_err().to_string();
        assert!(refusal.contains("To use that, sudo bramble restore /mnt/usb."), "{refusal}");
    }

    #[test]
    fn unreadable_log_leaves_the_revision_unknown() {
        let disk = tempfile::tempdir().unwrap();
        let dir = disk.path().join("bramble");
        let log = write_backup(&dir, 2).with_extension("").with_extension("log");
        assert_eq!(revisions_from(&dir), [Some(2)]);
        std::os::unix::fs::symlink(&log, &log).unwrap();
        assert_eq!(revisions_from(&dir), [None]);
    }

    #[test]
    fn moves_are_followed_to_a_missing_directory_and_around_a_circle_once() {
        let disk = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| disk.path().join(name));
        point(write_backup(&first, 2), &second);
        assert_eq!(revisions_from(&first), [Some(2), None]);
        point(write_backup(&second, 3), &first);
        assert_eq!(revisions_from(&first), [Some(2), Some(3)]);
    }

    #[test]
    fn move_matters_only_for_a_state_that_the_directory_lacks() {
        let disk = tempfile::tempdir().unwrap();
        let [first, second, third] = ["1", "2", "3"].map(|name| disk.path().join(name));
        write_backup(&first, 2);
        point(write_backup(&first, 4), &second);
        point(write_backup(&second, 6), &third);
        write_backup(&third, 8);
        let later = |at: Option<&str>| {
            let destination = Destination::Directory(first.clone());
            let timeline = Timeline::list(&destination, None, &Identities::default()).unwrap();
            let selection =
                Selection { at: at.map(|at| at.parse().unwrap()), ..Selection::default() };
            let choice = timeline.choose_or_refuse(&selection, &Requester::default()).unwrap();
            Vec::from_iter(backups_after(&destination, &choice).iter().map(SavedState::rank))
        };
        assert_eq!(later(None), [6, 8]);
        for has_returned in [false, true] {
            for at in ["3", "4", "2026-10-03T00:00:00Z"] {
                assert_eq!(later(Some(at)), [0; 0], "{at} {has_returned}");
            }
            for at in ["6", "2026-10-07T00:00:00Z"] {
                assert_eq!(later(Some(at)), [6], "{at} {has_returned}");
            }
            write_backup(&first, 10);
        }
        assert_eq!(later(None), [0; 0]);
    }
}
