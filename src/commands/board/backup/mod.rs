//! `backup`: has the installed service take a backup, or changes where its backups go.
//!
//! ```text
//! plan.rs       decides how the settings change
//! change.rs     inspects what a change needs, and carries it out
//! directory.rs  makes a directory writable for the service
//! settings.rs   the service's backup settings, which are tried before they are kept
//! carried.rs    the copy of the description that backups carry
//! remaining.rs  names the boards and files that a change of the encryption has not reached
//! resume.rs     continues the backups of a lost card
//! discard.rs    moves the backups of a discarded store aside
//! restic.rs     the nightly backup of the volumes
//! last.rs       the backup that a purge leaves
//! ```
//!
//! The service takes every backup itself, so a success also proves its user, its sandbox and its
//! credentials.

mod carried;
mod change;
mod directory;
mod discard;
mod last;
mod plan;
mod remaining;
mod restic;
mod resume;
mod settings;
mod watcher;

use std::ffi::OsString;
use std::path::Path;

use bramble_core::backup::{Destination, Recipient, SUBDIRECTORY, check_recipients};
use bramble_core::config::lossless;
use bramble_core::escape::{shell_argument, shell_word};
use bramble_core::ext::ConfigExt as _;
use bramble_core::pending_file::parent;

use super::machine::mounts::Mounts;
use super::machine::paths::DEFAULT_BACKUP_DIR;
use super::machine::service::Service;
use super::operation::pending::is_on_trial;
use super::operation::{self, Invocation, Kind, Operation, location_word};
use crate::terminal::{CommandError, Plan, Result, failure, misuse};
use change::{Change, back_up};

pub use carried::{follow_change, refresh_or_warn};
pub use change::warn_of_shared_device;
pub use discard::move_backups_aside;
pub use last::save_stopped;
pub use restic::back_up_volumes;
pub use resume::{Place, Resumption, resume_on_new_card};

/// The arguments of the command.
pub struct BackupArgs {
    pub destination: Vec<String>,
    pub recipient: Vec<String>,
    pub no_encryption: bool,
    pub off: bool,
    pub invocation: Invocation,
}

impl BackupArgs {
    /// Runs the command.
    pub fn run(&self) -> Result<()> {
        self.check_arguments().map_err(CommandError::unchanged)?;
        let is_change = self.off || self.has_new_settings();
        operation::run(
            Kind::Backup,
            is_change.then(|| self.command()),
            &self.invocation,
            |operation| {
                let service = running_service(operation)?;
                if is_change {
                    return self.change(&service, operation);
                }
                let line = format!("Plan: take a backup in {}.", current_destination(&service)?);
                let plan =
                    if operation.consent.dry_run { Plan::new(line) } else { Plan::default() };
                if operation.agree(&plan)? {
                    back_up_now(&service).map_err(|error| advise_on_new_disk(error, &service))
                } else {
                    Ok(())
                }
            },
        )
    }

    /// The command line, for any working directory.
    fn command(&self) -> String {
        let mut words = vec!["sudo bramble backup".to_owned()];
        words.extend(self.destination.iter().map(|text| location_word(text)));
        words.extend(
            self.recipient.iter().map(|key| format!("--recipient {}", shell_argument(key))),
        );
        words.extend(self.no_encryption.then(|| "--no-encryption".to_owned()));
        words.extend(self.off.then(|| "--off".to_owned()));
        words.join(" ")
    }

    /// Whether the arguments name a destination, or change the encryption.
    pub fn has_new_settings(&self) -> bool {
        self.no_encryption || !self.destination.is_empty() || !self.recipient.is_empty()
    }

    fn check_arguments(&self) -> Result<()> {
        if self.destination.len() > 1 || self.destination.iter().any(String::is_empty) {
            return Err(misuse("backup takes one DIR or URL"));
        }
        if let Some(text) = self.destination.first() {
            plan::check_destination(text, lossless::path(text).is_dir()).map_err(misuse)?;
        }
        if self.off && self.has_new_settings() {
            return Err(misuse("--off takes no destination and no other flag"));
        }
        if self.no_encryption && !self.recipient.is_empty() {
            return Err(misuse("--recipient and --no-encryption exclude each other"));
        }
        let recipients: Result<Vec<Recipient>, String> =
            self.recipient.iter().map(|text| text.parse()).collect();
        recipients
            .and_then(|recipients| check_recipients(&recipients))
            .map_err(|why| misuse(format!("--recipient: {why}")))
    }

    fn change(&self, service: &Service, operation: &Operation) -> Result<()> {
        // Encryption ends only on request, so it also outlasts --off.
        let recipients = match &self.recipient[..] {
            [] if self.off => service.recipients().to_owned(),
            [] if !self.no_encryption => service.encryption().recipients()?.to_owned(),
            given => given.join(","),
        };
        let change = match self.destination.first() {
            Some(text) => {
                let given = Destination::parse(text, &environment(service))?;
                Change::to(service, given, &recipients, vec![service.config.name.clone()])?
            }
            None if self.off => Change::new(service, None, &recipients)?,
            None => Change::new(service, Some(current_destination(service)?), &recipients)?,
        };
        let activation = change.plan(service)?;
        let action = change
            .destination
            .as_ref()
            .map_or("turn backups off".into(), |place| format!("send backups to {place}"));
        let encrypted = if recipients.is_empty() || self.off { "" } else { ", encrypted" };
        let mut plan = Plan::new(format!(
            "Plan: {action}{encrypted}, {} a restart.",
            if activation.restarts { "with" } else { "without" }
        ));
        if operation.consent.dry_run
            && let Some(destination) = &change.destination
        {
            plan.say(change::describe_log(destination, plan::log_interval(destination)));
        }
        plan.risks = [activation.risks.clone(), change.defects()?].concat();
        if !self.no_encryption && change.ends_encryption(service) {
            plan.risks.push(
                "this board's last backup there is encrypted, and the next would not be. Add --recipient, or --no-encryption"
                    .into(),
            );
        }
        if operation.agree(&plan)? {
            change.apply(service, &activation)?;
            if self.no_encryption || !self.recipient.is_empty() {
                remaining::print_boards(service, &recipients);
            }
            if let Some(destination) = &change.destination
                && !recipients.is_empty()
            {
                remaining::print_plain_files(destination);
            }
        }
        Ok(())
    }
}

/// Has the running service take a backup that carries Kubernetes's current files.
pub fn back_up_now(service: &Service) -> Result<()> {
    refresh_or_warn(&service.config.dirs(), None);
    back_up(service)
}

/// Only the owner can tell a new disk from a wrong one, so the backups' directory is never created
/// without a request.
fn advise_on_new_disk(error: CommandError, service: &Service) -> CommandError {
    match (installed_destination(service), Mounts::current()) {
        (Some(Destination::Directory(dir)), Ok(mounts))
            if mounts.disk_holding(&dir).is_some() && !dir.exists() =>
        {
            let place = shell_word(if dir.ends_with(SUBDIRECTORY) { parent(&dir) } else { &dir });
            error.remedy(format!("A disk is mounted there. If it is a new one for the backups, run: sudo bramble backup {place}"))
        }
        _ => error,
    }
}

/// The destination of the service's backups, unless they are off.
pub fn installed_destination(service: &Service) -> Option<Destination> {
    service.config.backups.as_ref().map(Destination::of)
}

/// The destination that readers use by default. Backups may have been turned off after the last
/// one.
pub fn readable_destination(service: &Service) -> Destination {
    installed_destination(service)
        .unwrap_or_else(|| Destination::Directory(DEFAULT_BACKUP_DIR.into()))
}

/// The variables for a URL on the command line: the caller's, and the service's if the caller has
/// no keys.
pub fn environment(service: &Service) -> Vec<(String, String)> {
    let as_text =
        |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
    let mut variables: Vec<(String, String)> = std::env::vars_os().filter_map(as_text).collect();
    let has_keys = variables.iter().any(|(name, value)| match name.as_str() {
        "AWS_ACCESS_KEY_ID" | "AWS_SHARED_CREDENTIALS_FILE" => !value.is_empty(),
        "HOME" => Path::new(value).join(".aws/credentials").exists(),
        _ => false,
    });
    if !has_keys {
        variables.extend_from_slice(&service.environment);
    }
    variables
}

/// Inspects the running service, after ending the trial of an interrupted run.
fn running_service(operation: &Operation) -> Result<Service> {
    // Trial settings may be invalid.
    let service = Service::inspect().or_else(|_| Service::inspect_directories())?;
    if is_on_trial() {
        let risks = Vec::from_iter(service.quorum_risk());
        if operation.agree(&Plan {
            risks,
            ..Plan::new("Discarding the trial settings of an interrupted run.")
        })? {
            settings::revert(&service)?;
        }
    } else if !service.found.is_running() {
        return Err(failure("bramble.service takes the backups, and it is not running")
            .hint("run `sudo systemctl start bramble`"));
    }
    Service::inspect()
}

fn current_destination(service: &Service) -> Result<Destination> {
    let how = format!("name a disk or a bucket, or run `sudo bramble backup {DEFAULT_BACKUP_DIR}`");
    installed_destination(service)
        .ok_or_else(|| failure("backups are off").remedy(format!("To turn them on, {how}")))
}
