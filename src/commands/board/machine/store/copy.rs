//! Copies the files of a running member, so that they can be inspected without its certificates or
//! a login.

use std::path::Path;
use std::{fs, io};

use bramble_core::config::Config;
use bramble_core::data_dir::DataDir;
use tempfile::TempDir;

use crate::terminal::{Result, failure};

/// Returns a data directory below `scratch`. A checkpoint that the member writes meanwhile can tear
/// the copy.
pub fn of_running(config: &Config, scratch: &Path) -> Result<TempDir> {
    let member = config.dirs().member;
    let copy = || {
        let dir = TempDir::with_prefix_in("bramble-copy-", scratch)?;
        // The server retains the WAL that a copy of its checkpoint needs, but only for a copy in
        // this order.
        copy_tree(&member, &DataDir::at(dir.path()).member)?;
        config.wal_dir.iter().try_for_each(|wal| copy_tree(wal, &DataDir::at(dir.path()).wal))?;
        Ok(dir)
    };
    let dir = copy().map_err(|error: io::Error| {
        failure(format!(
            "cannot copy the running member's store to {} to inspect it: {error}",
            scratch.display()
        ))
        .remedy("Run `sudo systemctl stop bramble` and try again")
    })?;
    // A running member has had no power cut, but in a container its boot id can differ from this
    // process's. If the marker stays, the copy merely reports too high a revision.
    _ = fs::remove_file(DataDir::at(dir.path()).boot_marker());
    Ok(dir)
}

/// Copies regular files and directories in the order of their names, so `snap` precedes `wal`.
/// Files may vanish meanwhile.
pub fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    let mut entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let target = to.join(entry.file_name());
        let copied = entry.file_type().and_then(|kind| match kind {
            _ if kind.is_dir() => copy_tree(&entry.path(), &target),
            _ if kind.is_file() => fs::copy(entry.path(), &target).map(drop),
            _ => Ok(()),
        });
        copied.or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
        })?;
    }
    Ok(())
}
