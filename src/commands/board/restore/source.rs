//! Resolves the argument of `restore`, and opens backups.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bramble_core::backup::{
    Backup, BackupFile, Choice, Contents, Destination, HashCheck, Identities, OpenError, Opened,
    Progress, ReadOptions, Replayed, Source, Timeline, access_path, is_checkpoint_file,
    salvage_with_backup,
};
use bramble_core::config::lossless;
use bramble_core::data_dir::DataDir;
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::pending_file::parent;
use bramble_core::server::offline::Salvage;

use crate::board::model::backups::{environment, readable_destination};
use crate::board::model::service::Service;
use crate::terminal::progress::with_progress;
use crate::terminal::{Result, failure, print_lines};

/// Classifies the command's argument. Without one, the source is the service's backup destination.
/// The service's own store is named as its configuration names it.
pub fn resolve(argument: Option<&str>, service: &Service) -> Result<Source> {
    let Some(text) = argument else { return Ok(Source::Scheduled(readable_destination(service))) };
    if Destination::is_url(text) {
        return Ok(Source::resolve(text, &environment(service))?);
    }
    let given = lossless::path(text);
    let data_dir = &service.config.data_dir;
    let path = access_path(&given, Path::canonicalize).at("open", &given)?;
    let is_own =
        fs::canonicalize(data_dir).is_ok_and(|own| path == own || path == DataDir::at(&own).member);
    Ok(if is_own { Source::Store(data_dir.clone()) } else { Source::at(&path)? })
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
    /// Checks the file `name`, which may be a copy of a member's checkpoint.
    pub fn open(&self, destination: &Destination, name: &str) -> Result<Checked> {
        let is_checkpoint =
            destination.local_path(name).is_some_and(|path| is_checkpoint_file(&path));
        let mut options = self.options();
        if is_checkpoint {
            // It has a checksum in each row instead.
            options.check = HashCheck::IfPresent;
        }
        let checked = with_progress(|progress| {
            Ok(Checked::new(destination.open_backup(name, options, progress)?, progress)?)
        });
        checked.map_err(|error| {
            let verb = if matches!(error, OpenError::Unusable(_)) { "restore" } else { "read" };
            failure(format!(
                "cannot {verb} {}: {}",
                destination.locate(name),
                error.into_fault().cause()
            ))
        })
    }

    /// Replays and checks `choice`, and returns the state with its full backup. Returns `None` if
    /// all its backups are damaged.
    pub fn replay(
        &self,
        timeline: &Timeline,
        choice: &Choice<'_>,
    ) -> Result<Option<(BackupFile, Checked)>> {
        let opened = with_progress(|progress| timeline.open(choice, self.options(), progress));
        let Opened { state, damaged } = opened.map_err(OpenError::into_fault)?;
        print_lines("Skipping the damaged backup: ", damaged.iter().map(|fault| fault.cause()));
        let Some((chain, Replayed { backup, time, pieces, .. })) = state else { return Ok(None) };
        Ok(Some((
            chain.full.clone(),
            Checked { time, pieces, ..with_progress(|progress| Checked::new(backup, progress))? },
        )))
    }

    /// How every backup is read.
    pub fn options(&self) -> ReadOptions<'_> {
        ReadOptions {
            identities: &self.identities,
            scratch: &self.scratch,
            check: HashCheck::Required,
        }
    }

    /// Replays the WAL of the member in `dirs` onto its last backup, if `source` may have that.
    pub fn roll_forward(
        &self,
        source: &Source,
        dirs: &DataDir,
    ) -> Result<Option<Salvage>, OpenError> {
        let Source::Scheduled(destination) = source else { return Ok(None) };
        with_progress(|progress| salvage_with_backup(dirs, destination, self.options(), progress))
    }

    /// Checks the file at `path`.
    pub fn open_file(&self, path: &Path) -> Result<Checked> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        self.open(&Destination::Directory(parent(path).to_owned()), &name)
    }
}
