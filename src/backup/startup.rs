//! Gives a starting member access to its own scheduled backups.

use std::time::UNIX_EPOCH;

use super::destination::Destination;
use super::encryption::Identities;
use super::input::{HashCheck, OpenError, ReadOptions};
use super::ledger::Ledger;
use super::names::BackupFile;
use super::restore::new_cluster;
use super::roll_forward::{open, roll_forward};
use super::{Progress, gzip};
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::host;
use crate::server::offline::{RollForward, RolledForward};
use crate::server::{BackupError, DatedRevision, StartupBackups, record_restore};

const NO_PROGRESS: Progress<'static> = &|_, _, _| {};

/// The destination of a member's backups, as the source of its state.
pub struct OwnBackups<'a> {
    config: &'a Config,
    dirs: DataDir,
    destination: Destination,
    /// Empty, because the server has only public keys.
    identities: Identities,
}

impl<'a> OwnBackups<'a> {
    /// `None` unless backups are scheduled. It does not touch the destination.
    pub fn of(config: &'a Config) -> Option<OwnBackups<'a>> {
        let destination = Destination::of(config.backups.as_ref()?);
        Some(OwnBackups { config, dirs: config.dirs(), destination, identities: Identities::default() })
    }

    fn options(&self) -> ReadOptions<'_> {
        ReadOptions { identities: &self.identities, scratch: &self.dirs.member, check: HashCheck::Required }
    }

    fn check_is_single_member(&self, file: &BackupFile) -> Result<(), Fault> {
        let location = self.destination.locate(&file.name);
        match gzip::is_of_single_member(self.destination.open(&file.name)?) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Fault::new(format!("{location} is the backup of a cluster, or of a release before 0.4"))),
            Err(error) => Err(Fault::new(format!("cannot read {location}: {error}"))),
        }
    }
}

impl StartupBackups for OwnBackups<'_> {
    fn roll_forward(&self, plan: &RollForward<'_>) -> Result<RolledForward, BackupError> {
        let rolled = roll_forward(plan, &self.destination, self.options(), None, NO_PROGRESS);
        rolled.map_err(|error| match error {
            OpenError::NeedsIdentity(_) => BackupError::Unavailable(Fault::new(format!(
                "{} is encrypted. Run `sudo bramble restore --identity FILE`, or decrypt it to the same name without .age",
                self.destination.locate(&plan.anchor.name)
            ))),
            error => error.into(),
        })
    }

    fn restore_newest(&self) -> Result<(), BackupError> {
        let mut all = self.destination.backups().map_err(BackupError::Unavailable)?;
        all.retain(|file| file.is_of(&self.config.name));
        let unfit = |why| BackupError::Unavailable(Fault::new(format!("in {}, {why}", self.destination)));
        let newest = choose(&all).map_err(unfit)?;
        self.check_is_single_member(newest).map_err(BackupError::Unavailable)?;
        let backup = open(&self.destination, newest, self.options(), NO_PROGRESS)?;
        let state = DatedRevision::new(newest.revision, &[newest.time.and_then(|time| time.duration_since(UNIX_EPOCH).ok())]);
        let revision = state.after_restore(DatedRevision::of_last_restore(&self.dirs.root), host::unix_time());
        let restored = backup.build(&self.dirs, new_cluster(self.config)?, revision.abs_diff(state.revision), NO_PROGRESS)?;
        record_restore(&self.dirs.root, restored.revision);
        // A store in RAM would otherwise leave a history behind at every boot, and never prune it.
        Ledger::inherit(&self.dirs.member, all.iter().filter(|file| file.history() == newest.history()));
        log::warn!(
            path:% = self.destination.locate(&newest.name), keys = restored.keys, revision = restored.revision;
            "restored the newest backup into the empty store: revision bumped and history compacted; watchers must re-list"
        );
        Ok(())
    }
}

impl From<OpenError> for BackupError {
    fn from(error: OpenError) -> BackupError {
        match error {
            OpenError::NeedsIdentity(fault) | OpenError::Unavailable(fault) => BackupError::Unavailable(fault),
            OpenError::Unusable(fault) => BackupError::Failed(fault),
        }
    }
}

/// The newest of a member's backups, which are oldest first, unless the choice is the operator's.
fn choose(all: &[BackupFile]) -> Result<&BackupFile, String> {
    let (newest, older) = all.split_last().ok_or("there is no backup with this member's name")?;
    let first = all.iter().find(|file| file.history() == newest.history()).expect("the newest is in its own history");
    // A history that continues another begins beyond its last revision, unlike one that began empty, and after its last backup,
    // unlike the rehearsal of a restore on another board.
    let competes = |file: &&BackupFile| match file.history() == newest.history() {
        true => file.sequence == newest.sequence || file.revision > newest.revision,
        false => file.revision > first.revision || file.time > first.time,
    };
    match older.iter().rfind(competes) {
        Some(other) => Err(format!("{} does not continue {}: move the unwanted history's backups away", newest.name, other.name)),
        None if newest.is_encrypted => Err(format!("{} is encrypted", newest.name)),
        None => Ok(newest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_backup_is_chosen_only_if_it_continues_all_others() {
        let chosen = |backups: &[(u64, i64)], is_encrypted| {
            let file = |&(sequence, revision)| BackupFile::new("pi", sequence, UNIX_EPOCH, revision, is_encrypted);
            choose(&backups.iter().map(file).collect::<Vec<_>>()).map(|file| file.sequence).ok()
        };
        assert_eq!(chosen(&[(1, 5), (2, 5)], false), Some(2));
        assert_eq!(chosen(&[(1, 5), (2, 90), (10_001, 20_000_005)], false), Some(10_001));
        assert_eq!(chosen(&[(1, 5)], true), None);
        let later = UNIX_EPOCH + std::time::Duration::from_secs(1);
        let rehearsed = [BackupFile::new("pi", 2, later, 9, false), BackupFile::new("pi", 10_001, UNIX_EPOCH, 20_000_005, false)];
        assert!(choose(&rehearsed).is_err());
        for ambiguous in [&[][..], &[(1, 90), (10_001, 2), (10_002, 99)], &[(2, 5), (2, 6)], &[(1, 6), (2, 5)]] {
            assert_eq!(chosen(ambiguous, false), None, "{ambiguous:?}");
        }
    }
}
