//! kine's database: creates one with the `sqlite3` program, and takes one out of use.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use bramble_core::backup::Backup;
use bramble_core::error::Fault;
use bramble_core::migrate::KineExport;
use bramble_core::pending_file::{parent, sync_dir};
use bramble_core::plural::counted;

use crate::board::machine::folder;
use crate::board::machine::store::move_files_aside;
use crate::board::model::k3s::datastore::{is_tombstone, place_tombstone};
use crate::board::model::k3s::installation::has_open;
use crate::board::model::service::Unit;
use crate::terminal::progress::with_progress;
use crate::terminal::{Result, failure, warn};

/// The advice for a board without the program.
pub const INSTALL: &str = "run `sudo apt install sqlite3` first";
/// The suffixes of a database's files.
const SUFFIXES: [&str; 4] = ["", "-wal", "-shm", "-journal"];

/// Whether the program can be run.
pub fn is_installed() -> bool {
    program().arg("-version").output().is_ok_and(|output| output.status.success())
}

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
    let output =
        program().arg("-readonly").arg(database).arg("SELECT MAX(id) FROM kine").output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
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
    let built = build(&staged, &export)
        .and_then(|()| Ok(with_progress(|progress| export.compare(&staged, progress))?));
    built.inspect_err(|_| _ = remove_staging())?;
    if !is_tombstone(database) {
        move_aside(database)?;
    }
    fs::rename(&staged, database).map_err(|error| Fault::io("rename", &staged, &error))?;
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

/// SQLite syncs the file when it commits.
fn build(path: &Path, export: &KineExport<'_>) -> Result<()> {
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(|error| Fault::io("create", path, &error))?;
    let cannot_run =
        |error: io::Error| failure(format!("cannot run sqlite3: {error}")).hint(INSTALL);
    let mut child = program()
        .arg(path)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(cannot_run)?;
    let mut input = BufWriter::new(child.stdin.take().expect("standard input is piped"));
    let written = with_progress(|progress| export.write_sql(&mut input, progress));
    drop(input);
    let output = child.wait_with_output().map_err(cannot_run)?;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(failure(format!(
            "sqlite3 cannot write {} ({}): {}",
            path.display(),
            output.status,
            cause.trim()
        )));
    }
    Ok(written?)
}

/// The program, without the settings in root's `.sqliterc`.
fn program() -> Command {
    let mut command = Command::new("sqlite3");
    command.args(["-batch", "-init", "/dev/null"]).stdin(Stdio::null());
    command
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
