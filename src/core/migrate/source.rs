//! Detects the kind of a migration's source, and dispatches to its reader.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use super::kine::{History, Kine};
use super::survey::Survey;
use super::{Summary, etcd, sqlite};
use crate::backup::{
    Backup, BackupOrSqlite, HashCheck, Identities, OpenError, Progress, ReadOptions, is_checkpoint,
    open_unpacked,
};
use crate::config::Config;
use crate::data_dir::{DataDir, MEMBER, k3s_db_dirs};
use crate::error::{Fault, FaultKind};
use crate::server::offline::check_stopped;

/// The kind of a source, and its path.
pub(super) enum Location {
    /// A data directory, or a `member` directory that was renamed.
    EtcdDirectory(PathBuf),
    /// A snapshot, or an SQLite database that is compressed or encrypted.
    Backup(PathBuf),
    Sqlite(PathBuf),
}

impl Location {
    /// Identifies a file by its contents, and a directory by the files in it.
    pub fn detect(path: &Path) -> Result<Location, Fault> {
        let unreadable = |error: std::io::Error| Fault::new(error.to_string());
        let path = path.canonicalize().map_err(unreadable)?;
        let metadata = fs::metadata(&path).map_err(unreadable)?;
        if metadata.is_dir() {
            // Otherwise a missing permission would look like a missing file.
            fs::read_dir(&path).map_err(unreadable)?;
            return Location::in_directory(&path);
        }
        if !metadata.is_file() {
            return Err(Fault::new("it is neither a regular file nor a directory"));
        }
        let mut head = Vec::new();
        File::open(&path)
            .and_then(|file| file.take(sqlite::MAGIC.len() as u64).read_to_end(&mut head))
            .map_err(unreadable)?;
        Ok(if head == sqlite::MAGIC { Location::Sqlite(path) } else { Location::Backup(path) })
    }

    fn in_directory(dir: &Path) -> Result<Location, Fault> {
        let is_etcd = |dir: &Path| DataDir::at(dir).snap.is_dir();
        if let Some(dir) = [Some(dir), dir.parent().filter(|_| dir.ends_with(MEMBER))]
            .into_iter()
            .flatten()
            .find(|d| is_etcd(d))
        {
            return Ok(Location::EtcdDirectory(dir.to_owned()));
        }
        if DataDir::find(dir).member == dir {
            return Ok(Location::EtcdDirectory(dir.to_owned()));
        }
        for k3s in k3s_db_dirs(dir) {
            let sqlite = k3s.join("state.db");
            let etcd = k3s.join("etcd");
            match (sqlite.exists(), is_etcd(&etcd)) {
                (true, true) => {
                    return Err(Fault::new(format!(
                        "it holds both {etcd:?} and {sqlite:?}. Name one of them; k3s uses the first while it exists"
                    )));
                }
                (true, false) => return Ok(Location::Sqlite(sqlite)),
                (false, true) => return Ok(Location::EtcdDirectory(etcd)),
                (false, false) => {}
            }
        }
        Err(Fault::new("the directory holds neither etcd's member/snap nor k3s's state.db"))
    }

    pub fn path(&self) -> &Path {
        match self {
            Location::EtcdDirectory(path) | Location::Backup(path) | Location::Sqlite(path) => path,
        }
    }
}

/// An unreadable database is left for etcd's reader to report.
fn check_not_bramble(member: &Path) -> Result<(), Fault> {
    let mut head = [0; 32];
    if File::open(DataDir::of_member(member).db)
        .and_then(|mut file| file.read_exact(&mut head))
        .is_ok()
        && is_checkpoint(&head)
    {
        return Err(Fault::new(
            "it already is a store of Bramble. Start the server on it, or give it to `bramble snapshot restore`",
        ));
    }
    Ok(())
}

/// Options for reading a source.
#[derive(Clone, Copy)]
pub(super) struct Reading<'a> {
    /// etcd's `--wal-dir`.
    pub wal_dir: Option<&'a Path>,
    pub identities: &'a Identities,
    pub history: History,
    /// The directory for temporary files.
    pub scratch: &'a Path,
}

/// Fails if the history is to be dropped, which only kine's reader can do.
fn check_keeps_history(history: History) -> Result<(), Fault> {
    match history {
        History::Keep => Ok(()),
        History::Drop => Err(Fault::new(
            "--drop-history applies only to kine's SQLite file. For etcd, use `etcdctl compact`",
        )),
    }
}

/// The remedy of `snapshot restore` for a missing hash, to skip the check, would lose writes in a
/// migration.
fn explain_unreadable(error: OpenError) -> Fault {
    let fault = error.into_fault();
    if fault.kind() != FaultKind::MissingHash {
        return fault;
    }
    Fault::new(
        "it lacks a snapshot's SHA-256, so it is truncated or is the db file of an etcd data directory. Name the whole data \
         directory instead: the last acknowledged writes may be only in its WAL",
    )
}

/// An open source, whose rows have yet to be read.
pub(super) enum SourceReader {
    Etcd(Box<etcd::EtcdMember>),
    /// Its SHA-256 is correct. The conversion is that of `snapshot restore`.
    Snapshot(Backup),
    Kine(Box<Kine>),
}

impl SourceReader {
    /// Opens the source, and checks as much as is possible without its rows.
    pub fn open(
        location: &Location,
        reading: Reading<'_>,
        config: &Config,
        progress: Progress<'_>,
    ) -> Result<SourceReader, Fault> {
        match location {
            Location::EtcdDirectory(dir) => {
                check_keeps_history(reading.history)?;
                check_stopped(dir)?;
                check_not_bramble(&DataDir::find(dir).member)?;
                let etcd =
                    etcd::EtcdMember::open(&DataDir::find(dir).member, reading.wal_dir, config)?;
                etcd.check_peers_stopped(config)?;
                Ok(SourceReader::Etcd(Box::new(etcd)))
            }
            _ if reading.wal_dir.is_some() => {
                Err(Fault::new("--from-wal-dir applies only to a data directory of etcd"))
            }
            Location::Backup(path) => SourceReader::open_backup(path, reading, progress),
            Location::Sqlite(path) => {
                SourceReader::open_kine(sqlite::Database::open(path)?, reading.history, progress)
            }
        }
    }

    fn open_backup(
        path: &Path,
        reading: Reading<'_>,
        progress: Progress<'_>,
    ) -> Result<SourceReader, Fault> {
        let options = ReadOptions {
            identities: reading.identities,
            scratch: reading.scratch,
            check: HashCheck::Required,
        };
        match BackupOrSqlite::open(path, options, progress).map_err(explain_unreadable)? {
            BackupOrSqlite::Sqlite(file) => {
                let unpack = |path: &Path| {
                    open_unpacked(path, options, progress).map_err(OpenError::into_fault)
                };
                SourceReader::open_kine(
                    sqlite::Database::open_packed(path, file, &unpack, reading.scratch)?,
                    reading.history,
                    progress,
                )
            }
            BackupOrSqlite::Backup(backup) => {
                check_keeps_history(reading.history)?;
                Ok(SourceReader::Snapshot(backup))
            }
        }
    }

    fn open_kine(
        database: sqlite::Database,
        history: History,
        progress: Progress<'_>,
    ) -> Result<SourceReader, Fault> {
        Ok(SourceReader::Kine(Box::new(Kine::open(database, history, progress)?)))
    }

    /// Reads every row, and writes nothing.
    pub fn survey(&mut self, progress: Progress<'_>) -> Result<Survey, Fault> {
        match self {
            SourceReader::Etcd(etcd) => etcd.survey(progress),
            SourceReader::Snapshot(backup) => Survey::of_etcd(&backup.database, progress),
            SourceReader::Kine(kine) => kine.survey(progress),
        }
    }

    /// The figures and findings for the operator.
    pub fn summary(&self, survey: &Survey) -> Summary {
        match self {
            SourceReader::Etcd(etcd) => etcd.summary(survey),
            SourceReader::Snapshot(backup) => {
                let note = "a snapshot lacks the writes made after it was taken. If clients have seen any, use \
                            `bramble snapshot restore --bump-revision` instead, or they will miss changes";
                let mut notes = vec![note.to_owned()];
                notes.extend(backup.warnings.iter().cloned().chain(backup.describe_attachments()));
                survey.summary("etcd snapshot", notes)
            }
            SourceReader::Kine(kine) => survey.summary("kine SQLite database", kine.notes()),
        }
    }
}
