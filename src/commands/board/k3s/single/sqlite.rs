//! kine's database: creates one from a store, and takes one out of use.

use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::backup::Backup;
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::migrate::KineExport;
use bramble_core::pending_file::{parent, sync_dir};
use bramble_core::plural::counted;
use rusqlite::{Connection, OpenFlags};

use crate::board::machine::folder;
use crate::board::machine::store::move_files_aside;
use crate::board::model::k3s::datastore::{is_tombstone, place_tombstone};
use crate::board::model::k3s::installation::has_open;
use crate::board::model::service::Unit;
use crate::terminal::progress::with_progress;
use crate::terminal::{Result, warn};

/// The suffixes of a database's files.
const SUFFIXES: [&str; 4] = ["", "-wal", "-shm", "-journal"];

/// The total size of the files of `database`, in bytes.
pub fn size(database: &Path) -> u64 {
    files(&resolve(database))
        .iter()
        .filter_map(|file| file.metadata().ok())
        .map(|file| file.len())
        .sum()
}

/// The newest revision in `database`, which may be in use.
pub fn revision(database: &Path) -> Option<i64> {
    let connection =
        Connection::open_with_flags(database, OpenFlags::SQLITE_OPEN_READ_ONLY).ok()?;
    connection.query_row("SELECT MAX(id) FROM kine", [], |row| row.get(0)).ok()
}

/// Puts a verified database with the current state of `store` at `database`, and moves an existing
/// one aside. k3s must not be set to use it, because an interruption can leave it missing.
pub fn replace(database: &Path, store: &Backup) -> Result<()> {
    let database = &resolve(database);
    let export = with_progress(|progress| KineExport::new(store, progress))?;
    let staging = database.with_added_extension("partial");
    let remove_staging = || fs::remove_dir_all(&staging);
    // Only an interrupted run has left one.
    _ = remove_staging();
    folder::create_dir(&staging, 0o700)?;
    let staged = staging.join("state.db");
    let built = with_progress(|progress| export.write_database(&staged, progress));
    built.inspect_err(|_| _ = remove_staging())?;
    if !is_tombstone(database) {
        move_aside(database)?;
    }
    fs::rename(&staged, database).at("rename", &staged)?;
    _ = remove_staging();
    sync_dir(parent(database))?;
    warn(&export.warnings());
    println_escaped!(
        "Wrote {} to {}, and compared them with the store.",
        counted(export.keys(), "key"),
        database.display()
    );
    Ok(())
}

/// Moves `database` aside, and leaves a tombstone in its place. k3s must not be set to use it.
pub fn retire(database: &Path) -> Result<()> {
    let database = &resolve(database);
    move_aside(database)?;
    Ok(place_tombstone(database)?)
}

/// The name of a process outside the control group of `k3s` that has `database` open, such as a
/// replicator.
pub fn other_reader(database: &Path, k3s: Option<&Unit>) -> Option<String> {
    let group = |process: &Path| fs::read(process.join("cgroup")).ok();
    let own = group(&k3s?.process())?;
    let mut processes = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
    let reader = processes.find(|process| {
        group(process).is_some_and(|group| group != own) && has_open(process, database)
    })?;
    Some(bramble_core::escape::bytes(fs::read(reader.join("comm")).ok()?.trim_ascii()))
}

fn move_aside(database: &Path) -> Result<(), Fault> {
    if let Some(kept) = move_files_aside(&files(database), database)? {
        println_escaped!("Moved the old database to {}.", kept.display());
    }
    Ok(())
}

/// SQLite keeps its other files beside the target of a link.
fn resolve(database: &Path) -> PathBuf {
    fs::read_link(database)
        .map_or_else(|_| database.to_owned(), |target| parent(database).join(target))
}

fn files(database: &Path) -> [PathBuf; 4] {
    SUFFIXES.map(|suffix| {
        let mut file = database.to_owned();
        file.as_mut_os_string().push(suffix);
        file
    })
}
