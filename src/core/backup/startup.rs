//! Gives a starting member access to its own scheduled backups.

use super::changes::{Chain, Stop, open_full};
use super::destination::Destination;
use super::encryption::Identities;
use super::input::{Backup, HashCheck, OpenError, ReadOptions};
use super::ledger::Ledger;
use super::names::BackupFile;
use super::restore::new_cluster;
use super::roll_forward::roll_forward;
use super::timeline::{Answer, Requester, Selection, Timeline};
use super::{Progress, gzip};
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::host;
use crate::server::offline::RolledForward;
use crate::server::{Anchor, BackupError, DatedRevision, StartupBackups, record_restore};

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
        Some(OwnBackups {
            config,
            dirs: config.dirs(),
            destination,
            identities: Identities::default(),
        })
    }

    fn options(&self) -> ReadOptions<'_> {
        ReadOptions {
            identities: &self.identities,
            scratch: &self.dirs.member,
            check: HashCheck::Required,
        }
    }

    /// Replays `chain`, which must reach the revision `highest`.
    fn replay(&self, chain: &Chain, highest: i64) -> Result<(Backup, DatedRevision), BackupError> {
        self.check_is_single_member(&chain.full).map_err(BackupError::Unavailable)?;
        let full = open_full(&self.destination, &chain.full, self.options(), NO_PROGRESS)?;
        let end = chain.replay(&self.destination, full, Stop::End, self.options(), NO_PROGRESS)?;
        let why = match end.shortfall {
            Some(shortfall) => shortfall,
            None if end.revision < highest => {
                format!("the backups lack changes from revision {} to {highest}", end.revision)
            }
            None if end.members > Some(1) => {
                format!("the log of {} ends as the backup of a cluster", chain.full.name)
            }
            None => {
                let time = end.time.and_then(host::since_epoch);
                return Ok((end.backup, DatedRevision::new(end.revision, &[time])));
            }
        };
        Err(Fault::new(why).into())
    }

    fn check_is_single_member(&self, file: &BackupFile) -> Result<(), Fault> {
        let location = self.destination.locate(&file.name);
        match gzip::is_of_single_member(self.destination.open(&file.name)?) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Fault::new(format!(
                "{location} is the backup of a cluster, or of a release before 0.4"
            ))),
            Err(error) => {
                Err(Fault::new(format!("{location} is truncated or unreadable: {error}")))
            }
        }
    }
}

impl StartupBackups for OwnBackups<'_> {
    fn roll_forward(&self, anchor: &Anchor) -> Result<RolledForward, BackupError> {
        let rolled =
            roll_forward(&self.dirs, anchor, &self.destination, self.options(), None, NO_PROGRESS);
        rolled.map_err(|error| match error {
            OpenError::NeedsIdentity(_) => BackupError::Unavailable(Fault::new(format!(
                "{} is encrypted. Run `sudo bramble restore --identity FILE`, or decrypt it to the same name without .age",
                self.destination.locate(&anchor.name)
            ))),
            error => error.into(),
        })
    }

    fn restore_newest(&self) -> Result<(), BackupError> {
        let name = &self.config.name;
        let timeline = Timeline::list(&self.destination, None, &self.identities)
            .map_err(BackupError::Unavailable)?;
        let unfit =
            |why| BackupError::Unavailable(Fault::new(format!("in {}, {why}", self.destination)));
        let choice = match timeline.choose(
            &Selection { member: Some(name.clone()), ..Selection::default() },
            &Requester::default(),
        ) {
            Answer::Chosen(choice) => choice,
            Answer::Ambiguous(options) => {
                let newest = options[0].end().name;
                return Err(unfit(format!(
                    "{newest} does not continue the others: move the unwanted history's backups away"
                )));
            }
            Answer::None(_) => {
                return Err(unfit("there is no backup with this member's name".to_owned()));
            }
        };
        if let Some(later) = timeline.related_histories().last_successor(choice.history) {
            let newer = later.end().name;
            return Err(unfit(format!(
                "{newer} continues this member's backups: restore it, or move that history's backups away"
            )));
        }
        let (chain, _) = choice.replays[0];
        let newest = &chain.full;
        if newest.is_encrypted {
            return Err(unfit(format!("{} is encrypted", newest.name)));
        }
        let (backup, state) = self.replay(chain, choice.history.highest_revision())?;
        let revision =
            state.after_restore(DatedRevision::of_last_restore(&self.dirs.root), host::unix_time());
        let restored = backup.build(
            &self.dirs,
            new_cluster(self.config)?,
            revision.abs_diff(state.revision),
            NO_PROGRESS,
        )?;
        record_restore(&self.dirs.root, restored.revision);
        // A store in RAM would otherwise leave a history behind at every boot, and never prune it.
        let mut ledger = Ledger::load(&self.dirs.member);
        for chain in choice.history.0 {
            ledger.inherit(&chain.full.name, chain.lineage.clone());
        }
        ledger.save();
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
            OpenError::NeedsIdentity(fault) | OpenError::Unavailable(fault) => {
                BackupError::Unavailable(fault)
            }
            OpenError::Unusable(fault) => BackupError::Failed(fault),
        }
    }
}
