//! Finds the stores and the backups from which a board could continue, and ranks them for `disk`,
//! `restore` and the status.
//!
//! The highest revision wins, including those in the backups' logs. Backups of every name count,
//! because the board may have been renamed. A state whose revision is unknown may be the furthest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::backup::{
    BackupFile, Destination, SUBDIRECTORY, has_moved_backups, is_missing, run_until_hung,
};
use bramble_core::error::Fault;
use bramble_core::escape::{shell_argument, shell_word};
use bramble_core::pending_file::parent;

use super::backups::moved;
use crate::board::machine::disks::{self, SEARCH_TIMEOUT, STORE_SUBDIRECTORY};
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::machine::store::Store;
use crate::terminal::{Result, failure};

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
    /// The path or URL of backups, and a member that has written them.
    Backups { location: String, member: String },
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
        let Place::Backups { location, member } = &self else { return self };
        let dir = Path::new(location);
        if dir.ends_with(SUBDIRECTORY) && has_moved_backups(parent(dir)) {
            Place::Backups { location: parent(dir).display().to_string(), member: member.clone() }
        } else {
            self
        }
    }
}

/// The state that loses the fewest writes. The first of equal ones wins.
pub fn furthest(states: Vec<SavedState>) -> Option<SavedState> {
    states.into_iter().rev().max_by_key(|state| *state.revision.as_ref().unwrap_or(&i64::MAX))
}

/// Fails if one of the `others` may have writes beyond the `chosen` revision. `anyway` is the
/// command that overrules this.
pub fn check_is_furthest(chosen: i64, others: Vec<SavedState>, anyway: &str) -> Result<()> {
    let Some(SavedState { place, revision }) = furthest(others) else { return Ok(()) };
    let other = match &place {
        Place::Store(point) => format!("the store on {}", point.display()),
        Place::Backups { location, .. } => format!("the backups in {location}"),
    };
    let (cause, verb) = match revision {
        Ok(revision) if revision <= chosen => return Ok(()),
        Ok(revision) => (format!("revision {revision} is saved in {other}"), "Run"),
        Err(why) => (format!("{other} may be later ({why})"), "Correct that, and run"),
    };
    Err(failure(format!("the chosen state ends at revision {chosen}, and {cause}")).remedy(
        format!(
            "{verb} `{}`. If that state is lost or another cluster's, run `{anyway}`",
            place.command()
        ),
    ))
}

/// The intact stores of single members on the disks, apart from that in `data_dir`. A cluster's
/// member gets the later writes from the others.
pub fn read_stores(data_dir: &Path) -> Result<Vec<SavedState>> {
    let mut states = Vec::new();
    for point in disks::with_stores() {
        let dir = point.join(STORE_SUBDIRECTORY);
        if fs::canonicalize(data_dir).is_ok_and(|own| own == dir) {
            continue;
        }
        let (store, _lock) = Store::lock(&dir, None)?;
        if let Some(store) = store.intact().filter(|store| store.is_alone()) {
            states.push(SavedState { place: Place::Store(point), revision: Ok(store.revision) });
        }
    }
    Ok(states)
}

/// The backups on the mounted disks, and those of their later destinations that this board can read.
pub fn backups_on_disks() -> Result<Vec<SavedState>> {
    let mut states = Vec::new();
    for (dir, backup) in BTreeMap::from_iter(disks::backups()?) {
        let mut found = follow_moves(dir.display().to_string(), &backup.member).into_iter();
        states.extend(found.next());
        states.extend(found.filter(|state| state.revision.is_ok()));
    }
    Ok(states)
}

/// The backups in the destinations that have followed `dir`, where `last` ends their history.
pub fn backups_after(dir: &Path, last: &BackupFile) -> Result<Vec<SavedState>> {
    Ok(moved::read(dir, last)?.map_or_default(|location| follow_moves(location, &last.member)))
}

/// The backups at `location`, and then those at each destination to which they have moved.
fn follow_moves(location: String, member: &str) -> Vec<SavedState> {
    let mut states = Vec::new();
    let mut seen = BTreeSet::new();
    let mut next = Some(location);
    while let Some(location) = next.take()
        && seen.insert(location.clone())
    {
        let revision = match list_in_time(&location) {
            Ok(None) => break,
            Ok(Some(end)) => {
                next = end.moved_to;
                Ok(end.revision)
            }
            Err(why) => Err(why),
        };
        let place = Place::Backups { location, member: member.to_owned() };
        states.push(SavedState { place, revision });
    }
    states
}

/// The end of the backups in one directory.
struct End {
    revision: i64,
    moved_to: Option<String>,
}

fn list_in_time(location: &str) -> Result<Option<End>, String> {
    if Destination::is_url(location) {
        return Err("a bucket is read only if you name it, with its options and keys".into());
    }
    let dir = PathBuf::from(location);
    match run_until_hung([move || list(&dir)], SEARCH_TIMEOUT).next() {
        Some(Ok(end)) => end.map_err(|fault| fault.to_string()),
        Some(Err(error)) => Err(error.to_string()),
        None => Err("its mount does not respond".into()),
    }
}

/// Returns `None` if `dir` has no backups.
fn list(dir: &Path) -> Result<Option<End>, Fault> {
    // The default directory is lost with its card, and no mount brings it back.
    if dir == Path::new(DEFAULT_BACKUP_DIR) && is_missing(dir) {
        return Ok(None);
    }
    let chains = Destination::Directory(dir.to_owned()).chains()?;
    let Some(last) = chains.iter().max_by_key(|chain| chain.highest_revision()) else {
        return Ok(None);
    };
    Ok(Some(End { revision: last.highest_revision(), moved_to: moved::read(dir, &last.full)? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(revision: Result<i64, String>) -> SavedState {
        SavedState { place: Place::Store("/mnt/ssd".into()), revision }
    }

    fn backups(revision: Result<i64, String>) -> SavedState {
        let place = Place::Backups { location: "/mnt/usb".into(), member: "pi".into() };
        SavedState { place, revision }
    }

    /// Creates `dir` with a backup at `revision`, and returns that backup's path.
    fn write_backup(dir: &Path, revision: i64) -> PathBuf {
        let path = dir.join(format!("pi-000001-20270101T000000Z-rev{revision}.db.gz"));
        fs::create_dir(dir).unwrap();
        fs::write(&path, "").unwrap();
        path
    }

    fn revisions_from(dir: &Path) -> Vec<Option<i64>> {
        let states = follow_moves(dir.display().to_string(), "pi");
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
        let check = |chosen| check_is_furthest(chosen, vec![store(Ok(6)), backups(Ok(7))], "force");
        assert!(check(7).is_ok());
        let refusal = check(5).unwrap_err().to_string();
        assert!(refusal.contains("Run `sudo bramble restore /mnt/usb`"), "{refusal}");
    }

    #[test]
    fn unreadable_log_leaves_the_revision_unknown() {
        let disk = tempfile::tempdir().unwrap();
        let dir = disk.path().join("bramble");
        write_backup(&dir, 2);
        assert_eq!(revisions_from(&dir), [Some(2)]);
        let log = dir.join("pi-000001-20270101T000000Z-rev2.log");
        std::os::unix::fs::symlink(&log, &log).unwrap();
        assert_eq!(revisions_from(&dir), [None]);
    }

    #[test]
    fn moves_are_followed_to_a_missing_directory_and_around_a_circle_once() {
        let disk = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| disk.path().join(name));
        let point = |backup: PathBuf, dir: &Path| {
            let text = format!("bramble-moved 1\n{}\n", dir.display());
            fs::write(backup.with_added_extension("moved"), text).unwrap();
        };
        point(write_backup(&first, 2), &second);
        assert_eq!(revisions_from(&first), [Some(2), None]);
        point(write_backup(&second, 3), &first);
        assert_eq!(revisions_from(&first), [Some(2), Some(3)]);
    }
}
