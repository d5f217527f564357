//! Resolves the argument of a command that reads backups, and opens the state that it names.
//!
//! For a backup directory called `bramble`, its parent works as a source too. So does a copy of
//! k3s's `server/db`. Every command that reads or creates a data directory refuses that of a running
//! member.

use std::fmt;
use std::path::{Path, PathBuf};

use super::Progress;
use super::destination::Destination;
use super::directory::check_responds;
use super::input::{Backup, OpenError, ReadOptions};
use super::names::{BackupFile, describe_state};
use super::target::STANDARD_STREAM;
use super::timeline::{Opened, Requester, Selection, Timeline};
use crate::config::{Env, lossless};
use crate::data_dir::{DataDir, k3s_db_dirs};
use crate::error::Fault;
use crate::host::retry_as_owner;
use crate::pending_file::parent;
use crate::plural::counted;

/// The names of the snapshot that the package keeps in k3s's `server/db`: plain, and encrypted.
pub const K3S_COPIES: [&str; 2] = ["bramble-backup.db.gz", "bramble-backup.db.gz.age"];
/// The text file beside that snapshot. One of its lines is `File: NAME`.
pub const K3S_NOTE: &str = "bramble-backup.txt";

/// Where a state comes from.
pub enum Source {
    /// A directory or bucket with scheduled backups.
    Scheduled(Destination),
    /// One file in a directory or bucket.
    File(Destination, String),
    /// A data directory or a `member` directory. It stands for that member, even if it also holds
    /// backups.
    Store(PathBuf),
    /// Standard input, or another path that names no entry of a directory in UTF-8.
    Stream(PathBuf),
}

impl Source {
    /// Classifies a path or a URL. `env` has the `AWS_*` variables.
    pub fn resolve(text: &str, env: &Env) -> Result<Source, Fault> {
        if !Destination::is_url(text) {
            return Source::at(&lossless::path(text));
        }
        let destination = Destination::parse(text, env)?;
        Ok(destination
            .split_file()
            .map_or(Source::Scheduled(destination), |(within, name)| Source::File(within, name)))
    }

    /// Classifies a path. One that does not exist is a file, which fails when it is opened.
    pub fn at(path: &Path) -> Result<Source, Fault> {
        if path == Path::new(STANDARD_STREAM) || path.is_empty() {
            return Ok(Source::Stream(path.to_owned()));
        }
        check_responds(path)?;
        if DataDir::at(path).member.is_dir() || DataDir::of_member(path).snap.is_dir() {
            return Ok(Source::Store(path.to_owned()));
        }
        if retry_as_owner(path, || path.metadata()).is_ok_and(|metadata| metadata.is_dir()) {
            let destination = Destination::Directory(path.to_owned()).or_nested()?;
            return Ok(match Source::k3s_copy_in(path) {
                Some(copy) if destination.backups()?.is_empty() => copy,
                _ => Source::Scheduled(destination),
            });
        }
        Ok(match path.file_name().and_then(|name| name.to_str()) {
            Some(name) => {
                Source::File(Destination::Directory(parent(path).to_owned()), name.to_owned())
            }
            None => Source::Stream(path.to_owned()),
        })
    }

    /// The snapshot in a copy of k3s's directory. A job that deletes nothing can have collected both
    /// kinds, and the note names the current one. That of a release before 0.11.0 does not, so the
    /// later file counts.
    pub fn k3s_copy_in(copy: &Path) -> Option<Source> {
        let mut found = Vec::new();
        for dir in k3s_db_dirs(copy) {
            let note = std::fs::read_to_string(dir.join(K3S_NOTE)).unwrap_or_default();
            for name in K3S_COPIES {
                let is_named = note.lines().any(|line| line.strip_prefix("File: ") == Some(name));
                if let Ok(time) = dir.join(name).metadata().and_then(|file| file.modified()) {
                    found.push((is_named, time, dir.clone(), name));
                }
            }
        }
        let (.., dir, name) = found.into_iter().max()?;
        Some(Source::File(Destination::Directory(dir), name.to_owned()))
    }

    /// The directory or bucket, if the source is one or is in one.
    pub fn destination(&self) -> Option<&Destination> {
        match self {
            Source::Scheduled(destination) | Source::File(destination, _) => Some(destination),
            Source::Store(_) | Source::Stream(_) => None,
        }
    }

    /// Fails, with the text for the operator, if the source has nothing for `selection` to choose
    /// from.
    pub fn check(&self, selection: &Selection) -> Result<(), String> {
        let flag = match self {
            Source::Scheduled(_) => return Ok(()),
            _ if selection.member.is_some() => "member",
            _ if selection.history.is_some() => "history",
            Source::File(_, name) if BackupFile::parse(name, 0).is_some() => return Ok(()),
            _ if selection.at.is_some() => "at",
            _ => return Ok(()),
        };
        Err(format!("--{flag} needs scheduled backups: name their directory or bucket"))
    }

    /// Opens the selected state. Also returns the lines that describe it, if there was a choice.
    pub fn open(
        &self,
        selection: &Selection,
        requester: &Requester,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<(Backup, Vec<String>), Fault> {
        let single = |opened: Result<Backup, OpenError>| {
            Ok((opened.map_err(OpenError::into_fault)?, Vec::new()))
        };
        let list = |destination| {
            Timeline::list(destination, selection.member.as_deref(), options.identities)
        };
        let timeline = match self {
            Source::Scheduled(destination) => list(destination)?,
            Source::File(destination, name) if selection.at.is_some() => list(destination)?
                .only(name)
                .ok_or_else(|| Fault::new("there is no such scheduled backup"))?,
            Source::File(destination, name) => {
                return single(destination.open_backup(name, options, progress));
            }
            Source::Store(path) | Source::Stream(path) => {
                return single(Backup::open(path, options, progress));
            }
        };
        if timeline.chains.is_empty() && !timeline.destination.is_remote() {
            return Err(Fault::new(
                "it has no scheduled backups, and is not a readable data directory",
            ));
        }
        let choice = timeline.choose_or_refuse(selection, requester)?;
        let Opened { state, damaged } =
            timeline.open(&choice, options, progress).map_err(OpenError::into_fault)?;
        let problems: Vec<String> = damaged.iter().map(Fault::to_string).collect();
        let (chain, mut state) = state
            .ok_or_else(|| Fault::new(format!("no backup is usable: {}", problems.join("; "))))?;
        state.backup.is_partial = state.shortfall.is_some()
            || state.revision < choice.end().revision
            || !damaged.is_empty();
        state.backup.warnings.extend(problems);
        let location = timeline.destination.locate(&chain.full.name);
        let mut lines = Vec::from_iter(selection.at.and_then(|at| at.describe_miss(state.time)));
        lines.push(format!(
            "Using {}, from {location} and {} of its log",
            describe_state(state.revision, state.time),
            counted(state.pieces, "piece")
        ));
        Ok((state.backup, lines))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Source::Scheduled(destination) => destination.to_string(),
            Source::File(destination, name) => destination.locate(name),
            Source::Store(path) | Source::Stream(path) => path.display().to_string(),
        };
        formatter.write_str(&crate::escape::text(text.trim_prefix("./")))
    }
}
