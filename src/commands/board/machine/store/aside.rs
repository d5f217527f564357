//! Moves a store out of the service's way, and deletes none of it.
//!
//! | Directory | Goes to | If it is a mount point, which a rename cannot leave |
//! |---|---|---|
//! | `DATA/member` | `DATA.old-N/member` | `DATA/member.old-N/member` |
//! | The files in a separate `WAL` | `WAL.old-N` | `WAL/member.old-N` |
//!
//! `member` goes first, in one rename. The server refuses to start on the WAL that an interruption
//! then leaves behind.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use bramble_core::backup::Staging;
use bramble_core::config::Config;
use bramble_core::data_dir::{DataDir, Marker};
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::pending_file::{parent, sync_dir};

use crate::board::machine::folder;
use crate::terminal::Result;

/// The extension of the directory that collects several files before it gets its number.
const PARTIAL: &str = "old-partial";

/// Whether a store that is moved aside has been used. An unused one is named `unused-N` instead of
/// `old-N`.
#[derive(Clone, Copy)]
pub enum Aside {
    Old,
    Unused,
}

/// A part of a store that has its own directory.
#[derive(Clone, Copy)]
pub enum Part {
    Member,
    Wal,
}

/// Moves the store, or what an interrupted call has left of it. Returns the data directory that now
/// holds `member`. `report` gets the new place of each part as soon as that has moved.
pub fn move_aside(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    kind: Aside,
    report: &dyn Fn(Part, &Path),
) -> Result<Option<PathBuf>, Fault> {
    let label = match kind {
        Aside::Old => "old",
        Aside::Unused => "unused",
    };
    let moved = if DataDir::at(data_dir).member.exists() {
        Some(move_member(data_dir, label)?)
    } else {
        None
    };
    if let Some(target) = &moved {
        report(Part::Member, target);
        // The old store needs its token, if there is one. A link takes no space, and the original
        // is only ever replaced.
        _ = fs::hard_link(
            DataDir::at(data_dir).carried_files(),
            DataDir::at(target).carried_files(),
        );
    }
    if let Some(target) =
        wal_dir.filter(|dir| dir.exists()).map(|dir| move_wal(dir, label)).transpose()?.flatten()
    {
        report(Part::Wal, &target);
    }
    // This marker described the old store, and would keep an empty member from starting.
    DataDir::at(data_dir).clear(Marker::Restored)?;
    Ok(moved)
}

/// Creates the staging directory, so that a reboot does not start an empty store once the old one
/// is gone.
pub fn block_empty_start(data_dir: &Path) -> Result<(), Fault> {
    let dir = behind_link(data_dir);
    let staging = DataDir::at(&dir).staging();
    DirBuilder::new().recursive(true).mode(0o700).create(&staging).at("create", &staging)?;
    sync_dir(&dir)?;
    sync_dir(parent(&dir))
}

/// Records that the owner has given the store up, so that the service starts empty although it has
/// backups. A staging directory still keeps it from starting.
pub fn allow_empty_start(data_dir: &Path) -> Result<(), Fault> {
    let dir = behind_link(data_dir);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    created.at("create", &dir)?;
    DataDir::at(&dir).set(Marker::MayStartEmpty)
}

/// The real place of `data_dir`. systemd's link remains if the directory behind it was deleted.
fn behind_link(data_dir: &Path) -> PathBuf {
    fs::read_link(data_dir)
        .map_or_else(|_| data_dir.to_owned(), |target| parent(data_dir).join(target))
}

/// Removes the files of an interrupted conversion or restore. The server would refuse to start on
/// their empty directory too.
pub fn discard_staging(config: &Config) -> Result<()> {
    let staging = config.dirs().staging();
    if staging.exists() && !config.dirs().member.exists() {
        drop(Staging::create(&config.data_dir, config.wal_dir.as_deref())?);
        fs::remove_dir(&staging).at("remove", &staging)?;
    }
    Ok(())
}

fn move_member(data_dir: &Path, label: &str) -> Result<PathBuf, Fault> {
    beside_or_inside(data_dir, &|dir, prefix| {
        let target = first_unused(prefix, label);
        move_into(&[DataDir::at(dir).member], &target).map(|()| target)
    })
}

/// Returns `None` if there was nothing to move.
fn move_wal(wal_dir: &Path, label: &str) -> Result<Option<PathBuf>, Fault> {
    let is_kept = |name: &str| name == "lost+found" || name.starts_with("member.");
    let list = |dir: &Path| -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
        Ok(entries
            .iter()
            .filter(|entry| !is_kept(&entry.file_name().to_string_lossy()))
            .map(|entry| entry.path())
            .collect())
    };
    if list(wal_dir).at("list", wal_dir)?.is_empty() {
        return Ok(None);
    }
    beside_or_inside(wal_dir, &|dir, prefix| move_together(&list(dir)?, prefix, label)).map(Some)
}

/// Moves those of `files` that exist into the directory `PREFIX.old-N` beside them, and returns
/// that, if there were any.
pub fn move_files_aside(files: &[PathBuf], prefix: &Path) -> Result<Option<PathBuf>, Fault> {
    let files: Vec<PathBuf> = files.iter().filter(|file| file.exists()).cloned().collect();
    if files.is_empty() && !prefix.with_added_extension(PARTIAL).exists() {
        return Ok(None);
    }
    let target = move_together(&files, prefix, "old").at("move aside", prefix)?;
    [&target, parent(&target)].into_iter().try_for_each(sync_dir)?;
    Ok(Some(target))
}

/// Moves `files` into the first unused `PREFIX.LABEL-N`.
fn move_together(files: &[PathBuf], prefix: &Path, label: &str) -> io::Result<PathBuf> {
    // The fixed name keeps the files together if this is interrupted and repeated.
    let partial = prefix.with_added_extension(PARTIAL);
    move_into(files, &partial)?;
    let target = first_unused(prefix, label);
    fs::rename(&partial, &target).map(|()| target)
}

/// Calls `move_to` with the resolved `dir` and a prefix for the target: one beside `dir`, and if
/// that fails, one inside it.
fn beside_or_inside(
    dir: &Path,
    move_to: &dyn Fn(&Path, &Path) -> io::Result<PathBuf>,
) -> Result<PathBuf, Fault> {
    let dir = fs::canonicalize(dir).at("resolve", dir)?;
    let target = move_to(&dir, &dir).or_else(|_| move_to(&dir, &DataDir::at(&dir).member));
    let target = target.at("move the store out of", &dir)?;
    [&target, parent(&target), &dir].into_iter().try_for_each(sync_dir)?;
    Ok(target)
}

/// The first `PREFIX.LABEL-N` that is missing or empty.
pub fn first_unused(prefix: &Path, label: &str) -> PathBuf {
    let is_unused = |path: &PathBuf| !path.exists() || folder::is_empty(path);
    let mut names =
        (1_u32..).map(|number| prefix.with_added_extension(format!("{label}-{number}")));
    names.find(is_unused).expect("a directory has fewer entries")
}

/// Renames `paths` into the directory `target`, which it creates.
fn move_into(paths: &[PathBuf], target: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(target)?;
    // The service's user may own the parent, and root must not follow a link that this user has put
    // there.
    if !fs::symlink_metadata(target)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    // A power cut must not keep the renames and lose their target.
    fs::File::open(parent(target))?.sync_all()?;
    let moved = paths.iter().try_for_each(|path| {
        fs::rename(path, target.join(path.file_name().expect("a directory entry")))
    });
    // This removes only an empty directory.
    moved.inspect_err(|_| _ = fs::remove_dir(target))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_store_is_overwritten_and_an_interrupted_move_continues() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().canonicalize().unwrap().join(name);
        let write = |name: &str| {
            fs::create_dir_all(parent(&path(name))).unwrap();
            fs::write(path(name), name).unwrap();
        };
        let move_store =
            || move_aside(&path("data"), Some(&path("wal")), Aside::Old, &|_, _| {}).unwrap();
        for number in 1..=2 {
            ["data/member/db", "data/restored", "wal/a.wal"].into_iter().for_each(write);
            assert_eq!(move_store(), Some(path(&format!("data.old-{number}"))));
        }
        ["wal.old-partial/a.wal", "wal/b.wal"].into_iter().for_each(write);
        assert_eq!([move_store(), move_store()], [None, None]);
        for name in [
            "data.old-1/member/db",
            "data.old-2/member/db",
            "wal.old-2/a.wal",
            "wal.old-3/a.wal",
            "wal.old-3/b.wal",
        ] {
            assert!(path(name).exists(), "{name}");
        }
        assert!(
            ["data", "wal"].iter().all(|dir| fs::read_dir(path(dir)).unwrap().next().is_none())
        );
    }
}
