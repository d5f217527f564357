//! The service's backup settings: a drop-in, and a file of variables that only root can read.
//!
//! New settings are first written below `/run`, where they override the old ones until they are proven. A failure, a rerun after
//! an interruption and a reboot all return to the old ones.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

use super::carried::Carried;
use crate::backup::{Destination, PendingFile, parent};
use crate::board::folder;
use crate::board::service::{Restart, Service};
use crate::error::Fault;
use crate::host::crc32c::crc32c;
use crate::terminal::Exit;

/// The unit's `ETCD_BACKUP_DEFAULT_DIR`, which systemd creates.
pub const DEFAULT_DIR: &str = "/var/lib/bramble-backups";

/// The paths of one copy of the settings.
struct Place {
    drop_in: &'static str,
    variables: &'static str,
}

const KEPT: Place =
    Place { drop_in: "/etc/systemd/system/bramble.service.d/backup.conf", variables: "/etc/bramble-backup/backup.env" };
/// systemd applies drop-ins in the order of their names, so this one comes second.
const TRIAL: Place =
    Place { drop_in: "/run/systemd/system/bramble.service.d/backup.trial.conf", variables: "/run/bramble-backup.env" };

const NOTICE: &str = "# Written by `bramble backup`, which overwrites changes.";
/// The unit's own `ReadWritePaths`, and its directory for backups.
const WRITABLE: [&str; 4] = ["/mnt", "/media", "/var/backups", DEFAULT_DIR];
/// Variables that are always assigned, so that no value of an earlier destination stays in force.
const CLEARED: [&str; 9] = [
    "ETCD_BACKUP_DEFAULT_DIR",
    "ETCD_BACKUP_DIR",
    "ETCD_BACKUP_URL",
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_CA_BUNDLE",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
];

/// A complete set of backup settings.
pub struct Settings {
    variables: BTreeMap<&'static str, String>,
    /// The entries of `ETCD_BACKUP_INCLUDE`.
    includes: Vec<String>,
    /// Lines of the drop-in.
    directives: Vec<String>,
}

impl Settings {
    /// Settings without a destination, which turn backups off. `recipients` is separated by commas.
    pub fn new(recipients: &str, includes: Vec<String>) -> Settings {
        let mut variables = BTreeMap::from(CLEARED.map(|name| (name, String::new())));
        variables.insert("ETCD_BACKUP_RECIPIENT", recipients.to_owned());
        Settings { variables, includes, directives: Vec::new() }
    }

    /// Sets the destination.
    pub fn send_to(&mut self, destination: &Destination) -> Result<(), Exit> {
        for (name, value) in destination.variables()? {
            let value = if name == "AWS_CA_BUNDLE" && !value.is_empty() { install_ca(Path::new(&value))? } else { value };
            self.variables.insert(name, value);
        }
        if let Destination::Directory(dir) = destination
            && !WRITABLE.iter().any(|writable| dir.starts_with(writable))
        {
            let path = dir.to_string_lossy().replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%");
            self.directives.push(format!("ReadWritePaths=\"-{path}\""));
        }
        Ok(())
    }

    /// Makes backups carry these files.
    pub fn carry(&mut self, carried: &Carried) {
        for (path, name) in carried.credentials() {
            // Without a fallback, deleting the file would keep the service from starting. systemd ignores an empty one.
            self.directives.push(format!("SetCredential={name}:\\n\nLoadCredential={name}:{path}"));
            self.includes.push(format!("{path}={name}"));
        }
    }

    /// Restarts the service with these settings, and keeps them if `prove` succeeds.
    pub fn apply(mut self, service: &Service, prove: &dyn Fn() -> Result<(), Exit>) -> Result<(), Exit> {
        self.variables.insert("ETCD_BACKUP_INCLUDE", self.includes.join(","));
        self.variables.iter().try_for_each(|(name, value)| check_value(value, name))?;
        println_lossy!("Restarting bramble.service with the new settings.");
        let outcome = self.write(&TRIAL).and_then(|()| restart(service)).and_then(|()| prove());
        if let Err(Exit { text, .. }) = outcome {
            return Err(Exit::error(match revert(service) {
                Ok(()) => format!("{text}. The previous settings are back in force"),
                Err(second) => format!("{text}. Returning to the previous settings failed too: {}", second.text),
            }));
        }
        self.write(&KEPT)?;
        folder::remove_unsynced(TRIAL.drop_in)?;
        service.reload()?;
        folder::remove_unsynced(TRIAL.variables).map(drop)
    }

    fn write(&self, place: &Place) -> Result<(), Exit> {
        let drop_in = Path::new(place.drop_in);
        let variables = Path::new(place.variables);
        for dir in [parent(drop_in), parent(variables)].into_iter().filter(|dir| !dir.exists()) {
            folder::create_dir(dir, 0o755)?;
        }
        let assignments: String = self.variables.iter().map(|(name, value)| format!("{name}='{value}'\n")).collect();
        let mut file = PendingFile::create(variables)?;
        let written = write!(file, "{NOTICE} It overrides /etc/default/bramble.\n{assignments}");
        written.map_err(|error| Fault::io("write", variables, &error))?;
        file.commit()?;
        let directives: String = self.directives.iter().map(|line| format!("{line}\n")).collect();
        folder::write(drop_in, &format!("{NOTICE}\n[Service]\nEnvironmentFile=-{}\n{directives}", place.variables))
    }
}

/// Whether `bramble backup` has configured the service.
pub fn are_installed() -> bool {
    Path::new(KEPT.drop_in).exists()
}

/// Whether an interrupted run has left its trial settings.
pub fn is_on_trial() -> bool {
    Path::new(TRIAL.variables).exists()
}

/// Ends a trial, and restarts the service with the kept settings.
pub fn revert(service: &Service) -> Result<(), Exit> {
    folder::remove_unsynced(TRIAL.drop_in)?;
    restart(service)?;
    folder::remove_unsynced(TRIAL.variables).map(drop)
}

/// Fails if `value` cannot stand between single quotes. The error does not quote it, because it may be a secret.
pub fn check_value(value: &str, what: &str) -> Result<(), Exit> {
    match value.contains(|c: char| c == '\'' || c == char::REPLACEMENT_CHARACTER || c.is_control()) {
        true => Err(Exit::error(format!("{what} must be UTF-8 without single quotes and control characters"))),
        false => Ok(()),
    }
}

fn restart(service: &Service) -> Result<(), Exit> {
    service.reload()?;
    service.restart(Restart::Regardless)
}

/// Copies a CA file to where the service can read it. The name depends on the contents, so the old settings keep their copy.
fn install_ca(file: &Path) -> Result<String, Exit> {
    let text = folder::read(file)?;
    if text.contains("PRIVATE KEY") {
        return Err(Exit::error(format!("{} holds a private key: name a file with only the CA's certificate", file.display())));
    }
    let dir = parent(Path::new(KEPT.variables));
    let copy = dir.join(format!("ca-{:08x}.crt", crc32c(text.as_bytes())));
    folder::create_dir(dir, 0o755)?;
    folder::write(&copy, &text)?;
    Ok(copy.display().to_string())
}
