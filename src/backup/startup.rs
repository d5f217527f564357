//! Gives a starting member access to its own scheduled backups.

use std::time::UNIX_EPOCH;

use super::changes::Chain;
use super::changes::open_full;
use super::destination::Destination;
use super::encryption::Identities;
use super::input::{Backup, HashCheck, OpenError, ReadOptions};
use super::ledger::Ledger;
use super::names::BackupFile;
use super::restore::new_cluster;
use super::roll_forward::roll_forward;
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
        Some(OwnBackups { config, dirs: config.dirs(), destination, identities: Identities::default() })
    }

    fn options(&self) -> ReadOptions<'_> {
        ReadOptions { identities: &self.identities, scratch: &self.dirs.member, check: HashCheck::Required }
    }

    /// Replays `chain`, which must reach the revision `highest`.
    fn replay(&self, chain: &Chain, highest: i64) -> Result<(Backup, DatedRevision), BackupError> {
        self.check_is_single_member(&chain.full).map_err(BackupError::Unavailable)?;
        let full = open_full(&self.destination, &chain.full, self.options(), NO_PROGRESS)?;
        let end = chain.replay(&self.destination, full, None, self.options(), NO_PROGRESS)?;
        let why = match end.shortfall {
            Some(shortfall) => shortfall,
            None if end.revision < highest => format!("the backups lack changes from revision {} to {highest}", end.revision),
            None if end.members > Some(1) => format!("the log of {} ends as the backup of a cluster", chain.full.name),
            None => {
                let time = end.time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
                return Ok((end.backup, DatedRevision::new(end.revision, &[time])));
            }
        };
        Err(Fault::new(why).into())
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
    fn roll_forward(&self, anchor: &Anchor) -> Result<RolledForward, BackupError> {
        let rolled = roll_forward(&self.dirs, anchor, &self.destination, self.options(), None, NO_PROGRESS);
        rolled.map_err(|error| match error {
            OpenError::NeedsIdentity(_) => BackupError::Unavailable(Fault::new(format!(
                "{} is encrypted. Run `sudo bramble restore --identity FILE`, or decrypt it to the same name without .age",
                self.destination.locate(&anchor.name)
            ))),
            error => error.into(),
        })
    }

    fn restore_newest(&self) -> Result<(), BackupError> {
        let mut all = self.destination.backups().map_err(BackupError::Unavailable)?;
        all.retain(|file| file.is_of(&self.config.name));
        let unfit = |why| BackupError::Unavailable(Fault::new(format!("in {}, {why}", self.destination)));
        let chains: Result<Vec<Chain>, Fault> = all.iter().map(|file| Chain::list(&self.destination, file)).collect();
        let chains = chains.map_err(BackupError::Unavailable)?;
        let ends: Vec<BackupFile> = chains.iter().map(|chain| chain.end(None)).collect();
        let chain = &chains[choose(&all, &ends).map_err(unfit)?];
        let newest = &chain.full;
        let (backup, state) = self.replay(chain, chains.iter().map(Chain::highest_revision).fold(0, i64::max))?;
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

/// The index of the chain with the newest state, unless the choice is the operator's. `fulls` are a member's backups, oldest
/// first, and `ends` the same with the revisions and times at which their logs end.
fn choose(fulls: &[BackupFile], ends: &[BackupFile]) -> Result<usize, String> {
    let (last, older) = fulls.split_last().ok_or("there is no backup with this member's name")?;
    let start = fulls.partition_point(|file| file.history() < last.history());
    // A history that continues another begins beyond its last revision, unlike one that began empty, and after its last backup,
    // unlike the rehearsal of a restore on another board.
    let rival = ends[..start].iter().rfind(|end| end.revision > fulls[start].revision || end.time > fulls[start].time);
    let twin = older[start..].iter().rfind(|file| file.sequence == last.sequence || file.revision > last.revision);
    if let Some(other) = rival.or(twin) {
        return Err(format!("{} does not continue {}: move the unwanted history's backups away", last.name, other.name));
    }
    // A log continues while the next full backup is written, so an older chain may end later.
    let best = (start..ends.len()).max_by_key(|at| ends[*at].revision).expect("the last backup is in its own history");
    if fulls[best].is_encrypted { Err(format!("{} is encrypted", fulls[best].name)) } else { Ok(best) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_backup_is_chosen_only_if_it_continues_all_others() {
        let chosen = |backups: &[(u64, i64)], is_encrypted| {
            let file = |&(sequence, revision)| BackupFile::new("pi", sequence, UNIX_EPOCH, revision, is_encrypted);
            let all: Vec<_> = backups.iter().map(file).collect();
            choose(&all, &all).map(|best| all[best].sequence).ok()
        };
        assert_eq!(chosen(&[(1, 5), (2, 5)], false), Some(2));
        assert_eq!(chosen(&[(1, 5), (2, 90), (10_001, 20_000_005)], false), Some(10_001));
        assert_eq!(chosen(&[(1, 5)], true), None);
        let later = UNIX_EPOCH + std::time::Duration::from_secs(1);
        let rehearsed = [BackupFile::new("pi", 2, later, 9, false), BackupFile::new("pi", 10_001, UNIX_EPOCH, 20_000_005, false)];
        assert!(choose(&rehearsed, &rehearsed).is_err());
        let at = |sequence, revision| BackupFile::new("pi", sequence, UNIX_EPOCH, revision, false);
        assert_eq!(choose(&[at(1, 5), at(2, 7)], &[at(1, 8), at(2, 7)]), Ok(0));
        assert!(choose(&[at(1, 5), at(10_001, 7)], &[at(1, 8), at(10_001, 9)]).is_err());
        for ambiguous in [&[][..], &[(1, 90), (10_001, 2), (10_002, 99)], &[(2, 5), (2, 6)], &[(1, 6), (2, 5)]] {
            assert_eq!(chosen(ambiguous, false), None, "{ambiguous:?}");
        }
    }
}
