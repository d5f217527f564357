//! The steps of `bramble migrate`: read the source, check the space, convert, compare, and commit
//! with one rename.
//!
//! The staging directory is created before the source is read. From then until the rename, the
//! server refuses to start on the target, and a second run starts over.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::Summary;
use super::kine::History;
use super::source::{Location, Reading, SourceReader};
use super::space::Space;
use super::target::Target;
use crate::backup::{Identities, Ledger, Progress, Staging, new_cluster, scratch_dir};
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::error::{Fault, IoContext as _};
use crate::pending_file::sync_dir;
use crate::server::offline::{LoadedCheckpoint, StoppedMember, check_stopped};
use crate::wal::Identity;

/// Options of [`migrate`].
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// etcd's data directory, a snapshot, or k3s's `state.db` or a directory that holds it.
    pub from: PathBuf,
    /// etcd's `--wal-dir`, if it had one.
    pub from_wal_dir: Option<PathBuf>,
    /// Reads the source and checks the target, but writes nothing.
    pub dry_run: bool,
}

/// The result of [`migrate`].
#[derive(Clone, Debug)]
pub struct Report {
    /// The file or directory that was read.
    pub path: PathBuf,
    /// The source's contents.
    pub source: Summary,
    /// The effect on the target directory.
    pub outcome: Outcome,
}

/// The change that [`migrate`] made to the data directory.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// Nothing, because this was a dry run.
    Checked,
    /// Nothing, because an earlier run had migrated the same source into it.
    AlreadyMigrated,
    /// It now holds a verified member.
    Migrated {
        /// The ids of the member and its cluster.
        identity: Identity,
        /// The store's revision.
        revision: i64,
        /// Number of live keys.
        keys: usize,
        /// Number of leases.
        leases: usize,
    },
}

/// Creates the directories of `config` from another store's data. A source without members founds
/// the cluster that `config` describes. `identities` open an encrypted source, and only kine's
/// SQLite file can be imported without its `history`.
///
/// # Errors
/// If the source is in use, corrupt or unknown, if the target holds data or lacks space, or if the
/// disk fails. Neither the source nor existing data is ever changed.
pub fn migrate(
    options: &Options,
    identities: &Identities,
    history: History,
    config: &Config,
    progress: Progress<'_>,
) -> Result<Report, Fault> {
    run(options, identities, history, config, progress).map_err(|fault| {
        Fault::new(format!("cannot migrate {:?}: {}", options.from, fault.cause()))
    })
}

fn run(
    options: &Options,
    identities: &Identities,
    history: History,
    config: &Config,
    progress: Progress<'_>,
) -> Result<Report, Fault> {
    let location = Location::detect(&options.from)?;
    check_stopped(&config.data_dir)?;
    check_flags(&location, config)?;
    let earlier_origin = fs::read(config.dirs().migration_origin()).ok();
    let staging = match (&earlier_origin, options.dry_run) {
        (Some(_), _) => None,
        (None, true) => {
            Staging::check_target(&config.data_dir, config.wal_dir.as_deref()).map(|()| None)?
        }
        (None, false) => Some(Staging::create(&config.data_dir, config.wal_dir.as_deref())?),
    };
    let scratch = staging
        .as_ref()
        .map_or_else(|| scratch_dir(location.path()), |staging| staging.member.clone());
    let reading = Reading {
        wal_dir: options.from_wal_dir.as_deref(),
        identities,
        history,
        scratch: &scratch,
    };
    let mut source = SourceReader::open(&location, reading, config, progress)?;
    let space = Space::measure(&config.data_dir, config.quota_backend_bytes)?;
    let path = location.path().to_owned();
    if let Some(staging) = staging {
        let target = Target { config, staging: &staging, space: &space, progress };
        let (summary, checkpoint) = target.fill(&mut source)?;
        let origin = describe_origin(&path, &source, &summary, history);
        let outcome = verify_and_commit(checkpoint, staging, &origin)?;
        return Ok(Report { path, source: summary, outcome });
    }
    let survey = source.survey(progress)?;
    let summary = source.summary(&survey);
    let outcome = match earlier_origin {
        Some(earlier) => {
            let origin = describe_origin(&path, &source, &summary, history);
            confirm_earlier_run(&config.data_dir, earlier == origin)?
        }
        None => {
            space.check(summary.store_bytes, survey.current_bytes).map(|()| Outcome::Checked)?
        }
    };
    Ok(Report { path, source: summary, outcome })
}

/// Finds mistakes in the flags before the source is read, which may take minutes.
fn check_flags(location: &Location, config: &Config) -> Result<(), Fault> {
    match location {
        Location::EtcdDirectory(dir)
            if config.data_dir.canonicalize().is_ok_and(|target| target == *dir) =>
        {
            Err(Fault::new(
                "--data-dir is the source itself. Name a new directory, or start the server on this one, which converts it in place",
            ))
        }
        Location::EtcdDirectory(_) => Ok(()),
        Location::Backup(_) | Location::Sqlite(_) => new_cluster(config).map(drop),
    }
}

/// The contents of [`DataDir::migration_origin`].
fn describe_origin(
    path: &Path,
    source: &SourceReader,
    summary: &Summary,
    history: History,
) -> Vec<u8> {
    // The summary omits the WAL's tail, and changes to leases, users and members.
    let detail = match source {
        SourceReader::Etcd(etcd) => format!(", last entry {}", etcd.last_entry()),
        SourceReader::Kine(..) if history == History::Drop => ", without history".to_owned(),
        SourceReader::Snapshot(..) | SourceReader::Kine(..) => String::new(),
    };
    let figures = format!("\nrevision {}, {} keys{detail}\n", summary.revision, summary.keys);
    [path.as_os_str().as_bytes(), figures.as_bytes()].concat()
}

fn confirm_earlier_run(data_dir: &Path, is_same_source: bool) -> Result<Outcome, Fault> {
    if !is_same_source {
        return Err(Fault::new(format!(
            "{data_dir:?} holds an earlier migration of another source, or of other revisions of this one. Move its `member` \
             away, or choose another directory"
        )));
    }
    // That run may have been killed between its rename and its last sync.
    sync_dir(data_dir)?;
    Ok(Outcome::AlreadyMigrated)
}

fn verify_and_commit(
    checkpoint: LoadedCheckpoint,
    staging: Staging,
    origin: &[u8],
) -> Result<Outcome, Fault> {
    let outcome = {
        let member = StoppedMember::staged(&staging.member, &staging.wal);
        let converted = member.verify_wal(checkpoint)?;
        let identity = converted.identity;
        let stats = converted.stats;
        Ledger::load(&staging.member).update(|ledger| ledger.converted_at = Some(stats.current));
        Outcome::Migrated {
            identity,
            revision: stats.current,
            keys: stats.keys,
            leases: converted.view.leases.len(),
        }
    };
    let path = DataDir::of_member(&staging.member).migration_origin();
    let written = File::create(&path)
        .and_then(|mut file| file.write_all(origin).and_then(|()| file.sync_all()));
    written.at("write", &path)?;
    staging.commit()?;
    Ok(outcome)
}
