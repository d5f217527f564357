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

use crate::backup::{Destination, Recipient, check_recipients, request_backup};
use crate::board::service::Service;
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
        let service = open_running()?;
        if self.off || self.has_new_settings() {
            return self.change(&service);
        }
        current_destination(&service)?;
        if settings::are_installed() && !Carried::find()?.is_loaded() {
            println_lossy!("Kubernetes's files have changed since the service started.");
            return self.change(&service);
        }
        back_up(&service)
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

    fn change(&self, service: &Service) -> Result<(), Exit> {
        if service.variable("ETCD_CONFIG_FILE").is_some() {
            return Err(Exit::error(
                "bramble.service sets ETCD_CONFIG_FILE, so it ignores variables: set the backups in that file",
            ));
        }
        if service.local_status().is_ok_and(|status| status.leader == 0) {
            return Err(Exit::error(
                "the cluster has no leader, so a restarted member would not serve: start the other boards first",
            ));
        }
        // Encryption ends only on request, so it also outlasts --off.
        let recipients = match &self.recipient[..] {
            [] if !self.no_encryption => service.variable("ETCD_BACKUP_RECIPIENT").unwrap_or_default().to_owned(),
            given => given.join(","),
        };
        let mut settings = Settings::new(&recipients, carried::other_includes(service.variable("ETCD_BACKUP_INCLUDE")));
        if self.off {
            settings.apply(service, &|| Ok(()))?;
            println_lossy!("Scheduled backups are off. To turn them on again: sudo bramble backup {DEFAULT_DIR}");
            return Ok(());
        }
        let carried = Carried::find()?;
        let destination = self.prepare_destination(service)?;
        settings.send_to(&destination)?;
        settings.carry(&carried);
        settings.apply(service, &|| back_up(service))?;
        report(service, &destination, &carried, !recipients.is_empty());
        Ok(())
    }

    fn prepare_destination(&self, service: &Service) -> Result<Destination, Exit> {
        let Some(text) = self.destination.first() else { return current_destination(service) };
        Ok(match Destination::parse(text, &environment(service))? {
            Destination::Directory(dir) => Destination::Directory(directory::prepare(&dir, &service.config)?),
            // The listing finds a wrong URL or key without a restart.
            bucket => bucket.backups().map(|_| bucket)?,
        })
    }
}

/// The destination of the service's backups, unless they are off.
pub fn installed_destination(service: &Service) -> Option<Destination> {
    service.config.backups.as_ref().map(Destination::of)
}

/// The variables for a URL on the command line: the caller's, and the service's if the caller has no keys.
pub fn environment(service: &Service) -> Vec<(String, String)> {
    let as_text = |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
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

/// Opens the running service, after ending the trial of an interrupted run.
fn open_running() -> Result<Service, Exit> {
    let service = Service::open_to_reconfigure("backup")?;
    if settings::is_on_trial() {
        println_lossy!("Discarding the trial settings of an interrupted run.");
        settings::revert(&service)?;
    } else if !service.found.is_running() {
        return Err(Exit::error("bramble.service takes the backups, and it is not running: run `sudo systemctl start bramble`"));
    }
    drop(service);
    Service::open("backup")
}

fn current_destination(service: &Service) -> Result<Destination, Exit> {
    let how = format!("sudo bramble backup DIR|URL, or for the default, sudo bramble backup {DEFAULT_DIR}");
    installed_destination(service).ok_or_else(|| Exit::error(format!("backups are off. To turn them on: {how}")))
}

fn back_up(service: &Service) -> Result<(), Exit> {
    let result = request_backup(&service.config.data_dir).map_err(|fault| Exit::error(format!("the backup failed: {fault}")))?;
    println_escaped!("Backup: {result}");
    Ok(())
}

fn report(service: &Service, destination: &Destination, carried: &Carried, is_encrypted: bool) {
    println_escaped!("Scheduled backups now go to {destination}.");
    carried.report();
    match is_encrypted {
        true => println_lossy!("They are encrypted. Keep the secret key off this board: no restore works without it."),
        false => println_lossy!("They are not encrypted, and hold every Secret. To encrypt them, add --recipient."),
    }
    if matches!(destination, Destination::Directory(dir) if directory::is_on_same_device(dir, &service.config.data_dir)) {
        println_lossy!("Warning: they are on the same device as the store, and would be lost with it.");
    }
}
