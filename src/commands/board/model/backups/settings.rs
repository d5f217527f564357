//! The service's backup settings: a drop-in, and a file of variables that only root can read.
//!
//! New settings are first written below `/run`, where they override the old ones until they are
//! proven. A failure, a rerun after an interruption and a reboot all return to the old ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bramble_core::backup::Destination;
use bramble_core::host::crc32c::crc32c;
use bramble_core::pending_file::parent;

use super::plan::{log_interval, mount_holder, writable_path};
use crate::board::machine::access::{check_value, unit_text};
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::{
    BACKUP_DROP_IN, BACKUP_VARIABLES, DEFAULT_BACKUP_DIR, TRIAL_DROP_IN, TRIAL_VARIABLES,
};
use crate::board::machine::{environment, folder};
use crate::board::model::service::encryption::{KeyPolicy, NO_ENCRYPTION, RECIPIENTS};
use crate::board::model::service::{Service, reload_units};
use crate::terminal::{CommandError, Result, failure};

/// The paths of one copy of the settings.
struct SettingsFiles {
    drop_in: &'static str,
    variables: &'static str,
}

const KEPT: SettingsFiles = SettingsFiles { drop_in: BACKUP_DROP_IN, variables: BACKUP_VARIABLES };
const TRIAL: SettingsFiles = SettingsFiles { drop_in: TRIAL_DROP_IN, variables: TRIAL_VARIABLES };

const NOTICE: &str = "# Written by `bramble backup`, which overwrites changes.";
/// The drop-in gives this variable a value exactly if the destination is not the default directory.
const LOG_INTERVAL: &str = "ETCD_BACKUP_LOG_INTERVAL";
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
pub struct BackupSettings {
    variables: BTreeMap<&'static str, String>,
    /// Lines of the drop-in.
    directives: String,
    /// The path and the text of the service's copy of a bucket's CA.
    ca: Option<(PathBuf, String)>,
}

impl BackupSettings {
    /// Without a destination, the settings turn backups off.
    pub fn new(
        destination: Option<&Destination>,
        policy: &KeyPolicy,
        mounts: &Mounts,
    ) -> Result<BackupSettings> {
        let mut variables = BTreeMap::from(CLEARED.map(|name| (name, String::new())));
        variables.insert(RECIPIENTS, policy.recipients().to_owned());
        if *policy == KeyPolicy::SendPlain {
            variables.insert(NO_ENCRYPTION, "true".into());
        }
        variables.extend(destination.map(Destination::variables).transpose()?.unwrap_or_default());
        let ca = variables
            .get("AWS_CA_BUNDLE")
            .filter(|file| !file.is_empty())
            .map(|file| read_ca(Path::new(file)))
            .transpose()?;
        variables
            .extend(ca.as_ref().map(|(copy, _)| ("AWS_CA_BUNDLE", copy.display().to_string())));
        variables.iter().try_for_each(|(name, value)| check_value(value, name))?;
        // An empty value selects the server's own interval for the default directory.
        let interval = match destination {
            Some(Destination::Directory(dir)) if dir == Path::new(DEFAULT_BACKUP_DIR) => {
                String::new()
            }
            Some(other) => format!("{}s", log_interval(other).as_secs()),
            None => String::new(),
        };
        // Unlike the variables, this yields to /etc/default/bramble.
        let mut directives = format!("Environment={LOG_INTERVAL}={interval}\n");
        if let Some(Destination::Directory(dir)) = destination
            && let Some(path) = writable_path(dir, mounts).map_err(failure)?
        {
            directives += &format!("ReadWritePaths=\"-{}\"\n", unit_text(&path));
        }
        if let Some(Destination::Directory(dir)) = destination
            && !interval.is_empty()
        {
            // While the disk is missing, this guess keeps the settings unchanged.
            let point = mounts.holding(dir).map_or(parent(dir), |mount| &mount.point);
            directives.extend(mount_holder(point).map(|unit| format!("[Unit]\nWants={unit}\n")));
        }
        Ok(BackupSettings { variables, directives, ca })
    }

    /// Whether a restart with these settings would change nothing. The sandbox's view of an added
    /// path may be outdated.
    pub fn are_in_force(&self, service: &Service) -> Result<bool> {
        let holds = |path, text| Ok::<_, CommandError>(folder::read_if_exists(path)? == Some(text));
        let are_kept =
            holds(KEPT.variables, self.assignments())? && holds(KEPT.drop_in, self.drop_in(&KEPT))?;
        let running = service.found.process_environment()?;
        let is_backup_setting =
            |name: &&String| name.starts_with("ETCD_BACKUP_") || name.starts_with("AWS_");
        let mut names = running
            .keys()
            .chain(service.environment.iter().map(|(name, _)| name))
            .filter(is_backup_setting);
        let are_loaded = names.all(|name| {
            running.get(name).map_or("", String::as_str) == service.variable(name).unwrap_or("")
        });
        Ok(are_kept && are_loaded && !self.directives.contains("ReadWritePaths"))
    }

    /// Restarts the service with these settings, and keeps them if `prove` succeeds. The caller has
    /// considered the quorum.
    pub fn apply<T>(&self, service: &Service, prove: impl FnOnce() -> Result<T>) -> Result<T> {
        match self.write(&TRIAL).and_then(|()| restart(service)).and_then(|()| prove()) {
            Ok(proof) => self.keep().map(|()| proof),
            Err(error) => Err(error.outcome(match revert(service) {
                Ok(()) => "The previous settings are back in force".to_owned(),
                Err(second) => format!("Returning to the previous settings failed too: {second}"),
            })),
        }
    }

    /// Makes these the settings of every later start.
    pub fn keep(&self) -> Result<()> {
        self.write(&KEPT)?;
        folder::remove_unsynced(TRIAL.drop_in)?;
        reload_units()?;
        folder::remove_unsynced(TRIAL.variables).map(drop)
    }

    fn write(&self, place: &SettingsFiles) -> Result<()> {
        if let Some((copy, text)) = &self.ca {
            folder::write(copy, text)?;
        }
        folder::write_private(place.variables, &self.assignments())?;
        folder::write(place.drop_in, &self.drop_in(place))
    }

    fn assignments(&self) -> String {
        let lines: String =
            self.variables.iter().map(|(name, value)| format!("{name}='{value}'\n")).collect();
        format!("{NOTICE} It overrides /etc/default/bramble.\n{lines}")
    }

    fn drop_in(&self, place: &SettingsFiles) -> String {
        format!("{NOTICE}\n[Service]\nEnvironmentFile=-{}\n{}", place.variables, self.directives)
    }
}

/// Whether an interrupted run has left trial settings for the backups.
pub fn is_on_trial() -> bool {
    Path::new(TRIAL_VARIABLES).exists()
}

/// Whether the owner has chosen a destination, or has turned backups off. The first trial does not
/// count, because it ends with the next reboot.
pub fn has_chosen_destination(service: &Service) -> bool {
    let is_kept =
        || folder::read(KEPT.variables).is_ok_and(|text| text.contains("ETCD_BACKUP_DIR="));
    !service.has_default_backups() && (!is_on_trial() || is_kept())
}

/// Whether the kept settings have a destination other than the default directory. Every user can
/// tell, although only root can read its name.
pub fn has_kept_destination() -> bool {
    let variables = environment::in_unit(&folder::read(KEPT.drop_in).unwrap_or_default());
    // The drop-ins of early releases have `0s` in place of no value.
    variables.iter().any(|(name, value)| name == LOG_INTERVAL && !matches!(&**value, "" | "0s"))
}

/// Ends a trial, and restarts the service with the kept settings.
pub fn revert(service: &Service) -> Result<()> {
    folder::remove_unsynced(TRIAL.drop_in)?;
    restart(service)?;
    folder::remove_unsynced(TRIAL.variables).map(drop)
}

fn restart(service: &Service) -> Result<()> {
    reload_units()?;
    service.restart_regardless()
}

/// Reads a CA file, and names the service's copy. The name depends on the contents, so the old
/// settings keep their copy.
fn read_ca(file: &Path) -> Result<(PathBuf, String)> {
    let text = folder::read(file)?;
    if text.contains("PRIVATE KEY") {
        return Err(failure(format!("{} holds a private key", file.display()))
            .hint("name a file with only the CA's certificate"));
    }
    Ok((
        Path::new(KEPT.variables).with_file_name(format!("ca-{:08x}.crt", crc32c(text.as_bytes()))),
        text,
    ))
}
