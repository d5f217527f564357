//! A change of the backup settings: inspects what it needs, and carries it out.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::backup::{
    Destination, Ledger, Placement, SUBDIRECTORY, check_responds, is_missing, request_backup,
    requests_per_month,
};
use bramble_core::config::server_config::server_config;
use bramble_core::escape::shell_word;
use bramble_core::finding::Finding;
use bramble_core::host::Mount;
use bramble_core::pending_file::parent;

use super::{carried, directory};
use crate::board::machine::access;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::model::backups::plan::{self, Activation, BackupFacts};
use crate::board::model::backups::settings::BackupSettings;
use crate::board::model::backups::{installed_destination, moved};
use crate::board::model::board::Board;
use crate::board::model::description::BackupTarget;
use crate::board::model::lockout;
use crate::board::model::service::encryption::{CHOICES, KeyPolicy};
use crate::board::model::service::{Service, Unit};
use crate::board::steps::restart::quorum_risk;
use crate::terminal::{CommandError, Result, failure};

/// New settings that have been checked, but not written.
pub struct Change {
    /// `None` turns backups off.
    pub destination: Option<Destination>,
    /// The member names whose backups in the directory become the service's. If there are none, the
    /// directory stays as it is.
    pub members: Vec<String>,
    policy: KeyPolicy,
    settings: BackupSettings,
    mounts: Mounts,
}

impl Change {
    /// Takes `destination` as it is.
    pub fn new(
        service: &Service,
        destination: Option<Destination>,
        policy: KeyPolicy,
    ) -> Result<Change> {
        service.check_uses_variables()?;
        let mounts = Mounts::current()?;
        let settings = BackupSettings::new(destination.as_ref(), &policy, &mounts)?;
        Ok(Change { destination, members: Vec::new(), policy, settings, mounts })
    }

    /// Inspects the running member and its cluster.
    pub fn plan(&self, service: &Service) -> Result<Activation> {
        let lacks_user = self.new_dir().is_some_and(|dir| dir != Path::new(DEFAULT_BACKUP_DIR))
            && access::find_user().is_none();
        let is_in_force = !lacks_user && self.settings.are_in_force(service)?;
        let facts = BackupFacts {
            is_in_force,
            has_leader: !service.local_status().is_ok_and(|status| status.leader == 0),
            quorum_risk: if is_in_force { None } else { quorum_risk(service) },
            unmounted: self
                .new_dir()
                .filter(|dir| self.mounts.lacks_disk_for(dir))
                .map(Path::to_owned),
        };
        plan::decide(&facts)
    }

    /// The defects that the backups would have in a new directory, as clauses.
    pub fn defects(&self) -> Result<Vec<String>> {
        let Some(dir) = self.new_dir().filter(|dir| *dir != Path::new(DEFAULT_BACKUP_DIR)) else {
            return Ok(Vec::new());
        };
        Ok(directory::predict_defects(dir, !self.policy.recipients().is_empty(), &self.mounts)?
            .iter()
            .map(ToString::to_string)
            .collect())
    }

    /// Whether plain backups would follow this member's encrypted ones, as after a restore that
    /// could not read their recipients. An unused store takes no backup, and gets the recipients
    /// with its restore.
    pub fn ends_encryption(&self, service: &Service) -> bool {
        if !self.policy.recipients().is_empty()
            || service
                .local_status()
                .is_ok_and(|status| status.header.unwrap_or_default().revision <= 1)
        {
            return false;
        }
        let backups = self
            .destination
            .as_ref()
            .and_then(|destination| destination.backups().ok())
            .unwrap_or_default();
        backups
            .iter()
            .rfind(|backup| backup.is_of(&service.config.name))
            .is_some_and(|backup| backup.is_encrypted)
    }

    /// Carries out `plan`. The settings are kept only if a backup with them succeeds. Returns
    /// the error of a step that has remained undone although they are kept.
    pub fn apply(&self, service: &Service, plan: &Activation) -> Result<Option<CommandError>> {
        let created = self.new_dir().filter(|dir| is_missing(dir));
        let earlier = last_directory(service);
        self.prepare_directory()?;
        carried::refresh_or_warn(
            &service.config.dirs(),
            Some(&BackupTarget::new(self.destination.as_ref(), &self.policy)),
        );
        let advise = |error| match self.new_dir().and_then(directory::ownership_advice) {
            Some(advice) => CommandError::remedy(error, advice),
            None => advise(error, self.destination.as_ref()),
        };
        // While backups are off, only the ledger names the earlier directory, and the first new
        // backup replaces that entry. The pointer therefore precedes it, and `prove` reports a failure.
        let is_off = installed_destination(service).is_none();
        if is_off && let Some(dir) = &earlier {
            _ = self.record_move(dir, service);
        }
        let prove = || {
            self.destination.iter().try_for_each(|_| back_up(service)).map_err(advise)?;
            // Once the settings are kept, a rerun no longer knows the earlier directory.
            Ok(earlier.as_ref().and_then(|dir| self.record_move(dir, service).err()))
        };
        let outcome = if plan.restarts {
            println_detail!("Restarting bramble.service with the new settings.");
            self.settings.apply(service, prove)
        } else {
            prove()
        };
        if outcome.is_ok() {
            self.report(service);
            return outcome;
        }
        if let Some(dir) = created {
            directory::remove_empty(dir);
        }
        if is_off && let Some(dir) = &earlier {
            _ = moved::remove(dir, &Ledger::load(&service.config.dirs().member));
        }
        outcome
    }

    /// Leaves a pointer to the new destination in the `earlier` directory. The change stands even if
    /// that fails, because a failing disk is the usual reason for it.
    fn record_move(&self, earlier: &Path, service: &Service) -> Result<()> {
        let Some(destination) = &self.destination else { return Ok(()) };
        if destination.is_same(&Destination::Directory(earlier.to_owned())) {
            return Ok(());
        }
        let ledger = Ledger::load(&service.config.dirs().member);
        moved::write(earlier, &ledger, destination).map_err(|fault| {
            CommandError::from(fault)
                .within(&format!("cannot mark the backups in {} as outdated:", earlier.display()))
                .outcome(format!("The new ones go to {destination}"))
                .remedy("Unplug or unmount the old disk, because a restore from it would take its last state for the newest")
        })
    }

    /// Writes the settings for the next start, without proving them.
    pub fn write(&self) -> Result<()> {
        self.prepare_directory()?;
        self.settings.keep()
    }

    fn new_dir(&self) -> Option<&Path> {
        match &self.destination {
            Some(Destination::Directory(dir)) if !self.members.is_empty() => Some(dir),
            _ => None,
        }
    }

    fn prepare_directory(&self) -> Result<()> {
        let members: Vec<&str> = self.members.iter().map(String::as_str).collect();
        self.new_dir().map_or(Ok(()), |dir| directory::prepare(dir, &members, &self.mounts))
    }

    fn report(&self, service: &Service) {
        let Some(destination) = &self.destination else {
            return println_escaped!(
                "Scheduled backups are off. To turn them on again: sudo bramble backup {DEFAULT_BACKUP_DIR}"
            );
        };

        let config = Unit::query()
            .and_then(|unit| unit.environment())
            .ok()
            .and_then(|variables| server_config(&[], &variables).ok());
        let log = describe_log(destination, config.and_then(|config| config.backups?.log_interval));
        println_escaped!("Scheduled backups now go to {destination}. {log}");
        if self.policy.is_undecided(destination) {
            return println_escaped!(
                "Next, choose how they carry Kubernetes's keys, which a new card needs. {CHOICES}."
            );
        }
        carried::report(&service.config.dirs());
        match self.policy.recipients().is_empty() {
            false => {
                println_detail!(
                    "This board encrypts them. Keep the secret key off this board: no restore works without it."
                )
            }
            true => println_detail!(
                "They are not encrypted, and hold every Secret. To encrypt them, add --recipient."
            ),
        }
        warn_of_shared_device(destination, &service.config.data_dir);
    }
}

/// The directory to which the service's backups go, or went before they were turned off.
fn last_directory(service: &Service) -> Option<PathBuf> {
    let place = match installed_destination(service) {
        Some(destination) => destination.to_string(),
        None => Ledger::load(&service.config.dirs().member).last?.destination?,
    };
    if Destination::is_url(&place) { None } else { Some(place.into()) }
}

/// The destination that the operator means by `given`.
pub fn resolve(service: &Service, given: Destination) -> Result<Destination> {
    match given {
        Destination::Directory(dir) => {
            check_responds(&dir)?;
            directory::choose(&dir, &service.config, &Mounts::current()?)
                .map(Destination::Directory)
        }
        // The listing finds a wrong URL or key without a restart.
        bucket => Ok(bucket.backups().map(|_| bucket)?),
    }
}

/// Says how often changes go to `destination`, and what a bucket's provider may charge for.
pub fn describe_log(destination: &Destination, interval: Option<Duration>) -> String {
    match (interval, destination) {
        (None, _) => "Changes between two backups are not sent.".into(),
        (Some(interval), Destination::Directory(_)) => {
            format!("Changes are sent every {interval:?}.")
        }
        (Some(interval), Destination::Bucket(_)) => format!(
            "Changes are sent every {interval:?}: at most {} PUT requests per month, and as many DELETE requests.",
            requests_per_month(interval)
        ),
    }
}

/// Warns if one failed disk or card would lose both the backups in `destination` and the store in
/// `data_dir`.
pub fn warn_of_shared_device(destination: &Destination, data_dir: &Path) {
    if let Destination::Directory(dir) = destination
        && Mounts::current().is_ok_and(|mounts| !mounts.holding(dir).is_some_and(Mount::is_remote))
        && Placement::of(dir)
            .zip(Placement::of(data_dir))
            .is_some_and(|(backups, store)| backups.shares_device(&store))
    {
        println_escaped!(
            "Warning: the backups are on the same device as the store, and would be lost with it."
        );
    }
}

/// Adds the remedy for a failed backup, if `destination` is closed or its disk is a new one.
pub fn advise(error: CommandError, destination: Option<&Destination>) -> CommandError {
    if let Some(Finding { message, command: Some(command), .. }) =
        destination.and_then(|place| lockout::of_backups(place, &Board::inspect()))
    {
        return error.remedy(format!("{message} Run: {command}"));
    }
    match (destination, Mounts::current()) {
        // Only the owner can tell a new disk from a wrong one.
        (Some(Destination::Directory(dir)), Ok(mounts))
            if mounts.disk_holding(dir).is_some() && is_missing(dir) =>
        {
            let place = shell_word(if dir.ends_with(SUBDIRECTORY) { parent(dir) } else { dir });
            error.remedy(format!("A disk is mounted there. If it is a new one for the backups, run: sudo bramble backup {place}"))
        }
        _ => error,
    }
}

/// Has the running member take a backup.
pub fn back_up(service: &Service) -> Result<()> {
    let result = request_backup(&service.config.data_dir)
        .map_err(|fault| failure(format!("the backup failed: {fault}")))?;
    println_escaped!("Backup: {result}");
    Ok(())
}
