//! Resolves the argument of `restore`, and opens backups.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fmt, fs};

use crate::backup::{
    At, Backup, Chain, Contents, Destination, HashCheck, Identities, OpenError, Progress, ReadOptions, Salvage,
    salvage_with_backup,
};
use crate::board::backup::{DEFAULT_DIR, environment, installed_destination};
use crate::board::service::Service;
use crate::config::lossless;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::host::retry_as_owner;
use crate::pending_file::parent;
use crate::terminal::Exit;
use crate::terminal::progress::with_progress;

/// Where the state to restore comes from.
pub enum Source {
    /// The newest good state among the backups in a destination and the present store.
    Newest(Destination),
    /// One file in a destination.
    File(Destination, String),
    /// A data directory or `member` directory other than the service's.
    Store(PathBuf),
    /// The service's own store, without regard to backups.
    Salvage(PathBuf),
}

impl Source {
    /// The directory or bucket, if the source is one or is in one.
    pub fn destination(&self) -> Option<&Destination> {
        match self {
            Source::Newest(destination) | Source::File(destination, _) => Some(destination),
            Source::Store(_) | Source::Salvage(_) => None,
        }
    }

    /// Classifies the command's argument. Without one, the source is the service's backup destination.
    pub fn resolve(argument: Option<&str>, service: &Service) -> Result<Source, Exit> {
        let Some(text) = argument else {
            // Backups may have been turned off after the last one.
            return Ok(Source::Newest(installed_destination(service).unwrap_or_else(|| directory(Path::new(DEFAULT_DIR)))));
        };
        if Destination::is_url(text) {
            let destination = Destination::parse(text, &environment(service))?;
            return Ok(destination.split_file().map_or(Source::Newest(destination), |(within, name)| Source::File(within, name)));
        }
        let given = lossless::path(text);
        let data_dir = &service.config.data_dir;
        let path = retry_as_owner(&given, || fs::canonicalize(&given)).map_err(|error| Fault::io("open", &given, &error))?;
        if fs::canonicalize(data_dir).is_ok_and(|own| path == own || path == DataDir::at(&own).member) {
            return Ok(Source::Salvage(data_dir.clone()));
        }
        if DataDir::at(&path).member.is_dir() || DataDir::of_member(&path).snap.is_dir() {
            return Ok(Source::Store(path));
        }
        if !path.is_dir() {
            let name = path.file_name().and_then(|name| name.to_str());
            let name = name.ok_or_else(|| Exit::error(format!("the name of {path:?} is not UTF-8: rename the file")))?;
            return Ok(Source::File(directory(parent(&path)), name.to_owned()));
        }
        Ok(Source::Newest(directory(&path).or_nested()?))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Source::Newest(destination) => destination.to_string(),
            Source::File(destination, name) => destination.locate(name),
            Source::Store(dir) | Source::Salvage(dir) => dir.display().to_string(),
        };
        formatter.write_str(&crate::escape::text(&text))
    }
}

fn directory(path: &Path) -> Destination {
    Destination::Directory(path.to_owned())
}

/// A backup of which every byte and every row has been checked.
pub struct Checked {
    pub backup: Backup,
    pub contents: Contents,
    /// The Unix time at which Kubernetes last renewed a Lease.
    pub lease_renewal: Option<Duration>,
    /// When the state was backed up, if that is known.
    pub time: Option<SystemTime>,
    /// The number of log pieces that were replayed.
    pub pieces: usize,
}

impl Checked {
    /// Checks the rows of `backup`.
    pub fn new(backup: Backup, progress: Progress<'_>) -> Result<Checked, Fault> {
        let (contents, lease_renewal) = backup.contents(progress)?;
        Ok(Checked { backup, contents, lease_renewal, time: None, pieces: 0 })
    }
}

/// Reads backups.
pub struct Reader {
    pub identities: Identities,
    /// The directory for temporary files.
    pub scratch: PathBuf,
}

impl Reader {
    /// Checks the file `name`. The inner error says that this file is damaged. The outer one says nothing about the file, so it
    /// is no reason to use an older one.
    pub fn open(&self, destination: &Destination, name: &str) -> Result<Result<Checked, Fault>, Exit> {
        self.open_with(destination, name, |backup, progress| Ok(Checked::new(backup, progress)?))
    }

    /// Like [`Reader::open`], and replays the backup's log up to `at`.
    pub fn replay(&self, destination: &Destination, chain: &Chain, at: Option<At>) -> Result<Result<Checked, Fault>, Exit> {
        self.open_with(destination, &chain.full.name, |full, progress| {
            let replayed = chain.replay(destination, full, at, self.options(), progress)?;
            Ok(Checked { time: replayed.time, pieces: replayed.pieces, ..Checked::new(replayed.backup, progress)? })
        })
    }

    /// How every backup is read.
    pub fn options(&self) -> ReadOptions<'_> {
        ReadOptions { identities: &self.identities, scratch: &self.scratch, check: HashCheck::Required }
    }

    fn open_with(
        &self,
        destination: &Destination,
        name: &str,
        check: impl Fn(Backup, Progress<'_>) -> Result<Checked, OpenError>,
    ) -> Result<Result<Checked, Fault>, Exit> {
        let options = self.options();
        let location = destination.locate(name);
        with_progress(|progress| {
            let opened = match destination.local_path(name) {
                Some(path) => Backup::open(&path, options, progress),
                None => Backup::from_reader(&mut destination.open(name)?, options, progress),
            };
            match opened.and_then(|backup| check(backup, progress)) {
                Ok(checked) => Ok(Ok(checked)),
                Err(OpenError::Unusable(fault)) => Ok(Err(fault)),
                Err(other) => Err(Exit::error(format!("cannot read {location}: {}", other.into_fault().cause()))),
            }
        })
    }

    /// Replays the WAL of the member in `dirs` onto its last backup, if `source` may have that.
    pub fn roll_forward(&self, source: &Source, dirs: &DataDir) -> Result<Option<Salvage>, OpenError> {
        let Source::Newest(destination) = source else { return Ok(None) };
        with_progress(|progress| salvage_with_backup(dirs, destination, self.options(), progress))
    }

    /// Checks the file at `path`.
    pub fn open_file(&self, path: &Path) -> Result<Checked, Exit> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let checked = self.open(&directory(parent(path)), &name)?;
        checked.map_err(|fault| Exit::error(format!("cannot read {}: {}", path.display(), fault.cause())))
    }
}
