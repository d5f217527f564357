//! `backup`: has the installed service take a backup, or changes where its backups go.
//!
//! ```text
//! arguments.rs  the arguments, and the help
//! refresh.rs    keeps the carried files and the status's reports current
//! watcher.rs    notices changes to those files meanwhile
//! remaining.rs  names the boards and files that a change of the encryption has not reached
//! volumes/      the nightly backup of the volumes
//! last.rs       the backup that a purge leaves
//! ```

mod arguments;
mod last;
mod refresh;
mod remaining;
mod volumes;
mod watcher;

use bramble_core::backup::{Destination, Recipient, UNCONFIRMED, check_recipients, check_responds};
use bramble_core::config::lossless;
use bramble_core::escape::shell_argument;

use super::machine::paths::DEFAULT_BACKUP_DIR;
use super::model::backups::settings::{self, is_on_trial};
use super::model::backups::{environment, installed_destination, plan};
use super::model::lockout;
use super::model::service::Service;
use super::model::service::encryption::{CHOICES, Encryption, KeyPolicy};
use super::operation::{self, Invocation, Kind, Operation, location_word};
use crate::board::model::board::Board;
use crate::board::model::journal::Arguments;
use crate::board::steps::backups::change::{self, Change};
use crate::board::steps::backups::{back_up_now, new_key};
use crate::board::steps::restart::quorum_risk;
use crate::terminal::{CommandError, Plan, Result, failure, misuse};

pub use arguments::BackupArgs;
pub use last::save_stopped;
pub use refresh::follow_change;
pub use volumes::back_up_volumes;
use volumes::setup::VolumeSetup;

impl BackupArgs {
    /// Runs the command.
    pub fn run(&self, invocation: &Invocation) -> Result<()> {
        self.check_arguments().map_err(CommandError::unchanged)?;
        let is_change = self.off || self.has_new_settings();
        operation::run(
            Kind::Backup,
            is_change.then(|| self.to_arguments()),
            invocation,
            |board, operation| {
                let board = &with_proven_settings(board, operation)?;
                let service = board.service()?;
                if is_change {
                    let destination = self.destination(service)?;
                    // The owner should know this before creating a key for that place.
                    if destination.as_ref().is_some_and(Destination::is_unconfirmed) {
                        println_escaped!("Warning: {UNCONFIRMED}.");
                    }
                    let policy = self.key_policy(service, destination.as_ref(), operation)?;
                    return self.change(board, destination, policy, operation);
                }
                if let Some(policy) = offer_encryption(service, operation)? {
                    let destination = installed_destination(service);
                    return self.change(board, destination, policy, operation);
                }
                let line = format!("Plan: take a backup in {}.", current_destination(service)?);
                let plan =
                    if operation.consent.dry_run { Plan::new(line) } else { Plan::default() };
                if operation.agree(&plan)?.is_some() {
                    back_up_now(service).map_err(|error| {
                        change::advise(error, installed_destination(service).as_ref())
                    })
                } else {
                    Ok(())
                }
            },
        )
    }

    /// The command's entry in the journal.
    fn to_arguments(&self) -> Arguments {
        let is_private = self.destination.iter().any(|text| Destination::is_url(text));
        Arguments { is_private, ..Arguments::public(self.command()) }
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
            check_responds(&lossless::path(text))?;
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

    /// The destination after the change. `None` turns backups off.
    fn destination(&self, service: &Service) -> Result<Option<Destination>> {
        Ok(match self.destination.first() {
            Some(text) => {
                Some(change::resolve(service, Destination::parse(text, &environment(service))?)?)
            }
            None if self.off => None,
            None => Some(current_destination(service)?),
        })
    }

    /// The policy for `destination`. If that needs a choice, this creates a key on a terminal, and
    /// fails otherwise. Only a dry run can return an undecided one.
    fn key_policy(
        &self,
        service: &Service,
        destination: Option<&Destination>,
        operation: &Operation,
    ) -> Result<KeyPolicy> {
        // Encryption ends only on request, so it also outlasts --off.
        let Some(destination) = destination else {
            return Ok(KeyPolicy::new(service.recipients(), false));
        };
        // On a disk, the flag only ends the encryption. A share may be mounted there one day.
        if self.no_encryption {
            return Ok(KeyPolicy::new("", destination.leaves_board()));
        }
        if !self.recipient.is_empty() {
            return Ok(KeyPolicy::Encrypt(self.recipient.join(",")));
        }
        let is_same = installed_destination(service).is_some_and(|own| own.is_same(destination));
        let is_kept_plain = is_same && service.key_policy() == KeyPolicy::SendPlain;
        let policy = KeyPolicy::new(service.encryption().recipients()?, is_kept_plain);
        if !policy.is_undecided(destination) {
            return Ok(policy);
        }
        new_key::check_may_offer(destination)?;
        let can_ask = operation.consent.can_ask();
        if can_ask && operation.consent.dry_run {
            return Ok(policy);
        }
        let place = destination.to_string();
        let recipient = if can_ask { new_key::offer(&place, "stop")? } else { None };
        recipient.map(|key| KeyPolicy::Encrypt(key.to_string())).ok_or_else(|| {
            failure(format!(
                "backups carry Kubernetes's keys, and would reach {place} unencrypted, off this board"
            ))
            .remedy(CHOICES)
        })
    }

    fn change(
        &self,
        board: &Board,
        destination: Option<Destination>,
        policy: KeyPolicy,
        operation: &Operation,
    ) -> Result<()> {
        let service = board.service()?;
        let recipients = policy.recipients().to_owned();
        let needs_key = destination.as_ref().is_some_and(|place| policy.is_undecided(place));
        let is_new_choice = self.no_encryption || recipients != service.recipients();
        let mut change = Change::new(service, destination, policy)?;
        change.members.extend(self.destination.first().map(|_| service.config.name.clone()));
        let activation = change.plan(service)?;
        let action = change
            .destination
            .as_ref()
            .map_or("turn backups off".into(), |place| format!("send backups to {place}"));
        let encrypted = if needs_key {
            ", encrypted with a new key"
        } else if recipients.is_empty() || self.off {
            ""
        } else {
            ", encrypted"
        };
        let mut plan = Plan::new(format!(
            "Plan: {action}{encrypted}, {} a restart.",
            if activation.restarts { "with" } else { "without" }
        ));
        if operation.consent.dry_run
            && let Some(destination) = &change.destination
        {
            plan.say(change::describe_log(destination, Some(plan::log_interval(destination))));
        }
        if let Some(Destination::Directory(dir)) = &change.destination {
            plan.lines.extend(lockout::warning(dir, board));
        }
        let named = change.destination.as_ref().filter(|_| !self.destination.is_empty());
        let volumes = named.and_then(|destination| VolumeSetup::inspect(board, destination));
        if let Some(volumes) = &volumes {
            volumes.check_none_is_awaited(service)?;
            volumes.describe(&mut plan);
        }
        plan.risks = [activation.risks.clone(), change.defects()?].concat();
        if !self.no_encryption && !needs_key && change.ends_encryption(service) {
            plan.risks.push(
                "this board's last backup there is encrypted, and the next would not be. Add --recipient, or --no-encryption"
                    .into(),
            );
        }
        if let Some(agreement) = operation.agree(&plan)? {
            if change.destination.as_ref().is_none_or(plan::is_default_dir) {
                volumes::setup::keep_repository(service);
            }
            if let Some(undone) = change.apply(service, &activation)? {
                agreement.leave_undone(undone);
            }
            if is_new_choice || !self.recipient.is_empty() {
                remaining::print_boards(service, &recipients);
            }
            if let Some(destination) = &change.destination
                && !recipients.is_empty()
            {
                remaining::print_plain_files(destination);
                remaining::print_plain_k3s_copies(board);
            }
            volumes.iter().try_for_each(|volumes| volumes.apply(agreement))?;
        }
        Ok(())
    }
}

/// Offers a key on a terminal, if the present destination needs a choice. The owner may decline,
/// because a backup must not wait for that.
fn offer_encryption(service: &Service, operation: &Operation) -> Result<Option<KeyPolicy>> {
    let Some(destination) = installed_destination(service) else { return Ok(None) };
    let is_attended = operation.consent.can_ask() && !operation.consent.dry_run;
    if !is_attended || !service.key_policy().is_undecided(&destination) {
        return Ok(None);
    }
    // The status prints the command for the key that the other members have.
    if service.encryption() != Encryption::Off || !new_key::may_offer(&destination) {
        return Ok(None);
    }
    let recipient = new_key::offer(&destination.to_string(), "take a backup as before")?;
    Ok(recipient.map(|key| KeyPolicy::Encrypt(key.to_string())))
}

/// The board with its running service, after ending the trial of an interrupted run.
fn with_proven_settings(board: &Board, operation: &Operation) -> Result<Board> {
    // Trial settings may be invalid.
    let service = board.service().or_else(|_| board.directories())?;
    if is_on_trial() {
        let risks = Vec::from_iter(quorum_risk(service));
        let plan =
            Plan { risks, ..Plan::new("Discarding the trial settings of an interrupted run.") };
        if operation.agree(&plan)?.is_some() {
            settings::revert(service)?;
            return Ok(board.reinspect());
        }
    } else if !service.found.is_running() {
        return Err(failure("bramble.service takes the backups, and it is not running")
            .hint("run `sudo systemctl start bramble`"));
    }
    Ok(board.clone())
}

fn current_destination(service: &Service) -> Result<Destination> {
    let how = format!("name a disk or a bucket, or run `sudo bramble backup {DEFAULT_BACKUP_DIR}`");
    installed_destination(service)
        .ok_or_else(|| failure("backups are off").remedy(format!("To turn them on, {how}")))
}
