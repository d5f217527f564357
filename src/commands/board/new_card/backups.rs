//! Finds the place in which a card's backups are to continue.

use std::path::{Path, PathBuf};

use bramble_core::backup::{BackupFile, Destination};

use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::model::backups::{installed_destination, settings};
use crate::board::model::saved_states::{self, Place, SavedState};
use crate::board::model::service::Service;
use crate::board::model::service::encryption::KeyPolicy;
use crate::board::steps::backups::change::{self, Change};
use crate::terminal::{CommandError, Result};

/// The backups that a board has had.
#[derive(Clone, Debug, Default)]
pub struct EarlierBackups {
    pub place: BackupPlace,
    /// The member names under which the board has written them.
    pub members: Vec<String>,
}

/// The result of looking for them.
#[derive(Clone, Debug, Default)]
pub enum BackupPlace {
    /// The command leaves the backups as they are.
    #[default]
    Ignored,
    /// The owner has chosen this destination on this card, or has turned backups off.
    Chosen(Option<Destination>),
    Found {
        destination: Destination,
        /// Whether the board's newest backup there is known to be encrypted.
        is_encrypted: bool,
    },
    /// The service cannot use this destination, for this reason.
    Unusable(Destination, CommandError),
    /// Another board's backups go to this directory, and this board has no disk there.
    Unmounted(PathBuf),
    /// A disk that may have them cannot be searched. The text names it, and the cause.
    Unreadable(String),
    Unknown,
}

impl EarlierBackups {
    /// Takes the `place` that a command has named, unless the owner has chosen one on this card.
    pub fn at(place: BackupPlace, service: &Service, members: Vec<String>) -> EarlierBackups {
        let is_chosen = settings::has_chosen_destination(service);
        let chosen = BackupPlace::Chosen(installed_destination(service));
        EarlierBackups { place: if is_chosen { chosen } else { place }, members }
    }

    /// Prefers the bucket of a `peer`, then a disk with backups of the `members`, and then the
    /// peer's directory.
    pub fn search(
        service: &Service,
        members: Vec<String>,
        peer: Option<Destination>,
    ) -> Result<EarlierBackups> {
        if settings::has_chosen_destination(service) {
            return Ok(EarlierBackups::at(BackupPlace::Unknown, service, members));
        }
        let is_own = |backup: &BackupFile| members.iter().any(|name| backup.is_of(name));
        let (own, unlisted): (Vec<_>, Vec<_>) = saved_states::backups_on_disks(&is_own)?
            .into_iter()
            .partition(|state| state.last_backup().is_some());
        let place = match (peer, saved_states::furthest(own)) {
            (None | Some(Destination::Directory(_)), Some(own)) => BackupPlace::of(own),
            (Some(Destination::Directory(dir)), None)
                if Mounts::current()?.disk_holding(&dir).is_none() =>
            {
                BackupPlace::Unmounted(dir)
            }
            (Some(destination), _) => BackupPlace::Found { destination, is_encrypted: false },
            (None, None) => {
                saved_states::furthest(unlisted).map_or(BackupPlace::Unknown, BackupPlace::of)
            }
        };
        Ok(EarlierBackups { place, members })
    }
}

impl BackupPlace {
    fn of(state: SavedState) -> BackupPlace {
        let Place::Backups { location, last } = state.place else { return BackupPlace::Unknown };
        match (last, state.revision) {
            (None, Err(why)) => {
                BackupPlace::Unreadable(format!("{location} cannot be searched ({why})"))
            }
            (last, _) => {
                let destination = Destination::Directory(location.into());
                let is_encrypted = last.is_some_and(|last| last.is_encrypted);
                BackupPlace::Found { destination, is_encrypted }
            }
        }
    }

    /// The destination that may have the earlier backups. The error is a clause with its remedy.
    pub fn destination(&self) -> Result<Option<&Destination>, String> {
        match self {
            BackupPlace::Chosen(destination) => Ok(destination.as_ref()),
            BackupPlace::Found { destination, .. } | BackupPlace::Unusable(destination, _) => {
                Ok(Some(destination))
            }
            BackupPlace::Unmounted(dir) => {
                Err(format!("no disk is mounted for {}. Mount its backup disk", dir.display()))
            }
            BackupPlace::Unreadable(why) => Err(format!("{why}. Repair or unmount that disk")),
            BackupPlace::Ignored | BackupPlace::Unknown => Ok(None),
        }
    }

    /// Resolves a found destination, and checks that the service's settings can name it.
    pub(super) fn checked(self, service: &Service) -> BackupPlace {
        let BackupPlace::Found { destination: found, is_encrypted } = self else { return self };
        let check = |own: Destination| {
            Change::new(service, Some(own.clone()), KeyPolicy::Unset).map(|_| own)
        };
        match change::resolve(service, found.clone()).and_then(check) {
            Ok(Destination::Directory(dir)) if dir == Path::new(DEFAULT_BACKUP_DIR) => {
                BackupPlace::Unknown
            }
            Ok(destination) => BackupPlace::Found { destination, is_encrypted },
            Err(why) => BackupPlace::Unusable(found, why),
        }
    }
}
