//! `backup`: has the installed service take a backup, or changes where its backups go.
//!
//! ```text
//! carried.rs    the Kubernetes files that backups carry
//! directory.rs  makes a directory writable for the service
//! settings.rs   the service's backup settings, which are tried before they are kept
//! ```
//!
//! The service takes every backup itself, so a success also proves its user, its sandbox and its credentials.

mod carried;
mod directory;
mod settings;

use std::ffi::OsString;
use std::path::Path;

use super::installed::Installed;
use super::service::Service;
use crate::backup::{Destination, Recipient, check_recipients, request_backup};
use crate::terminal::Exit;
use carried::Carried;
use settings::Settings;

pub use carried::{K3S_TOKEN, KEPT_EXTENSION, KUBEADM_PKI};
pub use directory::SUBDIRECTORY;
pub use settings::DEFAULT_DIR;

/// The arguments of the command.
pub struct Request {
    pub destination: Vec<String>,
    pub recipient: Vec<String>,
    pub no_encryption: bool,
    pub off: bool,
}

impl Request {
    /// Runs the command.
    pub fn run(&self) -> Result<(), Exit> {
        self.check_arguments()?;
        let installed = open_running()?;
        if self.off || self.has_new_settings() {
            return self.change(&installed);
        }
        current_destination(&installed)?;
        if settings::are_installed() && !Carried::find()?.is_loaded() {
            println_lossy!("Kubernetes's files have changed since the service started.");
            return self.change(&installed);
        }
        back_up(&installed)
    }

    fn has_new_settings(&self) -> bool {
        self.no_encryption || !self.destination.is_empty() || !self.recipient.is_empty()
    }

    fn check_arguments(&self) -> Result<(), Exit> {
        if self.destination.len() > 1 || self.destination.iter().any(String::is_empty) {
            return Err(Exit::bad_args("backup takes one DIR or URL"));
        }
        if self.off && self.has_new_settings() {
            return Err(Exit::bad_args("--off takes no destination and no other flag"));
        }
        if self.no_encryption && !self.recipient.is_empty() {
            return Err(Exit::bad_args("--recipient and --no-encryption exclude each other"));
        }
        let recipients: Result<Vec<Recipient>, String> = self.recipient.iter().map(|text| text.parse()).collect();
        recipients
            .and_then(|recipients| check_recipients(&recipients))
            .map_err(|why| Exit::bad_args(format!("--recipient: {why}")))
    }

    fn change(&self, installed: &Installed) -> Result<(), Exit> {
        if variable(installed, "ETCD_CONFIG_FILE").is_some() {
            return Err(Exit::error(
                "bramble.service sets ETCD_CONFIG_FILE, so it ignores variables: set the backups in that file",
            ));
        }
        if installed.local_status().is_ok_and(|status| status.leader == 0) {
            return Err(Exit::error(
                "the cluster has no leader, so a restarted member would not serve: start the other boards first",
            ));
        }
        // Encryption ends only on request, so it also outlasts --off.
        let recipients = match &self.recipient[..] {
            [] if !self.no_encryption => variable(installed, "ETCD_BACKUP_RECIPIENT").unwrap_or_default().to_owned(),
            given => given.join(","),
        };
        let mut settings = Settings::new(&recipients, carried::other_includes(variable(installed, "ETCD_BACKUP_INCLUDE")));
        if self.off {
            settings.apply(&|| Ok(()))?;
            println_lossy!("Scheduled backups are off. To turn them on again: sudo bramble backup {DEFAULT_DIR}");
            return Ok(());
        }
        let carried = Carried::find()?;
        let destination = self.prepare_destination(installed)?;
        settings.send_to(&destination)?;
        settings.carry(&carried);
        settings.apply(&|| back_up(installed))?;
        report(installed, &destination, &carried, !recipients.is_empty());
        Ok(())
    }

    fn prepare_destination(&self, installed: &Installed) -> Result<Destination, Exit> {
        let Some(text) = self.destination.first() else { return current_destination(installed) };
        Ok(match Destination::parse(text, &environment(installed))? {
            Destination::Directory(dir) => Destination::Directory(directory::prepare(&dir, &installed.config)?),
            // The listing finds a wrong URL or key without a restart.
            bucket => bucket.backups().map(|_| bucket)?,
        })
    }
}

/// The destination of the service's backups, unless they are off.
pub fn installed_destination(installed: &Installed) -> Option<Destination> {
    installed.config.backups.as_ref().map(Destination::of)
}

/// The variables for a URL on the command line: the caller's, and the service's if the caller has no keys.
pub fn environment(installed: &Installed) -> Vec<(String, String)> {
    let as_text = |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
    let mut variables: Vec<(String, String)> = std::env::vars_os().filter_map(as_text).collect();
    let has_keys = variables.iter().any(|(name, value)| match name.as_str() {
        "AWS_ACCESS_KEY_ID" | "AWS_SHARED_CREDENTIALS_FILE" => !value.is_empty(),
        "HOME" => Path::new(value).join(".aws/credentials").exists(),
        _ => false,
    });
    if !has_keys {
        variables.extend_from_slice(&installed.environment);
    }
    variables
}

/// Opens the running service, after ending the trial of an interrupted run.
fn open_running() -> Result<Installed, Exit> {
    let (service, lock) = Service::lock("backup")?;
    if settings::is_on_trial() {
        println_lossy!("Discarding the trial settings of an interrupted run.");
        settings::revert()?;
    } else if !service.is_running() {
        return Err(Exit::error("bramble.service takes the backups, and it is not running: run `sudo systemctl start bramble`"));
    }
    drop(lock);
    Installed::open("backup")
}

fn current_destination(installed: &Installed) -> Result<Destination, Exit> {
    let how = format!("sudo bramble backup DIR|URL, or for the default, sudo bramble backup {DEFAULT_DIR}");
    installed_destination(installed).ok_or_else(|| Exit::error(format!("backups are off. To turn them on: {how}")))
}

fn variable<'i>(installed: &'i Installed, name: &str) -> Option<&'i str> {
    installed.environment.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
}

fn back_up(installed: &Installed) -> Result<(), Exit> {
    let result =
        request_backup(&installed.config.data_dir).map_err(|fault| Exit::error(format!("the backup failed: {fault}")))?;
    println_escaped!("Backup: {result}");
    Ok(())
}

fn report(installed: &Installed, destination: &Destination, carried: &Carried, is_encrypted: bool) {
    println_escaped!("Scheduled backups now go to {destination}.");
    carried.report();
    match is_encrypted {
        true => println_lossy!("They are encrypted. Keep the secret key off this board: no restore works without it."),
        false => println_lossy!("They are not encrypted, and hold every Secret. To encrypt them, add --recipient."),
    }
    if matches!(destination, Destination::Directory(dir) if directory::is_on_same_device(dir, &installed.config.data_dir)) {
        println_lossy!("Warning: they are on the same device as the store, and would be lost with it.");
    }
}
