//! Finds the volumes' repository, and the user who may write there.
//!
//! The first of these applies: the caller's `RESTIC_REPOSITORY`, that in `restic.env`, the default
//! one at the destination of the store's backups, and the last default one that the job has used.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::backup::{Destination, check_responds, is_missing};
use bramble_core::config::BucketSettings;
use bramble_core::escape::shell_argument;
use bramble_core::host::{Mount, Owner, existing_ancestor};
use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use rustix::fs::{Access, access};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::settings::{self, VARIABLE};
use super::{PASSWORD, RESTORE, SETTINGS};
use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::{VOLUMES_REPOSITORY, VOLUMES_STATE};
use crate::board::model::service::Service;
use crate::terminal::{CommandError, Result, failure};

/// restic's variable for the file with its password.
pub const PASSWORD_FILE: &str = "RESTIC_PASSWORD_FILE";
/// The name of the default repository's directory.
pub const DIR_NAME: &str = "volumes";
/// The directories in a repository.
const PARTS: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];
const BUCKET_KEYS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

/// A repository, which may not exist yet.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    /// The owner's variables, and the repository. They may hold secrets.
    pub variables: BTreeMap<String, String>,
    /// The flags that restic needs to reach it.
    pub flags: Vec<String>,
    /// Whether it is beside the store's backups, because the owner has named no other.
    pub is_default: bool,
}

impl Repository {
    /// The repository for the service's present backups. Fails if its disk or share is missing.
    pub fn of(service: &Service) -> Result<Repository> {
        let backups = chosen_destination(service);
        let repository = Repository::beside(backups.as_ref())?;
        match backups {
            Some(Destination::Directory(dir)) if repository.is_default && is_missing(&dir) => {
                Err(unmounted(&dir))
            }
            _ => Ok(repository),
        }
    }

    /// The same for the status, which must not wait for a share. There, its directory may be wrong.
    pub fn unverified(service: &Service) -> Result<Repository> {
        Repository::locate(chosen_destination(service).as_ref(), &|_| Ok(false))
    }

    /// The repository for the store's `backups`. Fails if its disk is not mounted, or its share does
    /// not respond.
    pub fn beside(backups: Option<&Destination>) -> Result<Repository> {
        Repository::locate(backups, &|dir| {
            check_responds(dir)?;
            Ok(dir.join("config").exists())
        })
    }

    /// `has_repository` tells whether a directory has one. Looking also triggers an automount.
    fn locate(
        backups: Option<&Destination>,
        has_repository: &dyn Fn(&Path) -> Result<bool>,
    ) -> Result<Repository> {
        let password = folder::read(PASSWORD).ok();
        let text = folder::read_if_exists(SETTINGS)?.unwrap_or_default();
        let mut variables =
            settings::parse(&text, password.as_deref().map(str::trim)).map_err(failure)?;
        // The caller reads an earlier repository, which may need other keys.
        if let Some(location) = callers_location() {
            variables.retain(|name, _| std::env::var_os(name).is_none());
            variables.insert(VARIABLE.into(), location);
        }
        if variables.get(VARIABLE).is_some_and(|location| !location.is_empty()) {
            return Repository { variables, ..Repository::default() }.checked(has_repository);
        }
        let default = match backups {
            Some(Destination::Directory(dir)) => Repository::on_disk(dir, has_repository)?,
            Some(Destination::Bucket(bucket)) => {
                Repository::in_bucket(bucket.settings(), bucket.variables()?)
            }
            None => Repository::last_default().ok_or_else(no_disk)?.checked(has_repository)?,
        };
        variables.extend(default.variables);
        Ok(Repository { variables, ..default })
    }

    fn default_at(location: String) -> Repository {
        let variables = [(VARIABLE.to_owned(), location)].into();
        Repository { variables, flags: Vec::new(), is_default: true }
    }

    /// `keys` are the variables with which the store reaches the bucket.
    fn in_bucket(settings: &BucketSettings, keys: Vec<(&str, String)>) -> Repository {
        let BucketSettings { name, prefix, endpoint, region, is_path_style, ca_file, .. } =
            settings;
        let endpoint = endpoint.trim_end_matches('/');
        let mut repository =
            Repository::default_at(format!("s3:{endpoint}/{name}/{prefix}{DIR_NAME}"));
        let keys = keys.into_iter().filter(|(name, _)| name.starts_with("AWS_"));
        repository.variables.extend(keys.map(|(name, value)| (name.to_owned(), value)));
        repository.variables.insert("AWS_DEFAULT_REGION".into(), region.clone());
        let lookup = if *is_path_style { "path" } else { "dns" };
        repository.flags.push(format!("--option=s3.bucket-lookup={lookup}"));
        repository.flags.extend(ca_file.iter().map(|file| format!("--cacert={}", file.display())));
        repository
    }

    /// On a share, only the directory of the `backups` is known to be writable. A repository that
    /// exists beside it stays in use.
    fn on_disk(
        backups: &Path,
        has_repository: &dyn Fn(&Path) -> Result<bool>,
    ) -> Result<Repository> {
        has_repository(backups)?;
        let mounts = Mounts::current()?;
        let disk = mounts.disk_holding(backups).ok_or_else(|| unmounted(backups))?;
        let beside = disk.point.join(DIR_NAME);
        let is_share = mounts.holding(backups).is_some_and(Mount::is_remote);
        let dir =
            if is_share && !has_repository(&beside)? { backups.join(DIR_NAME) } else { beside };
        Ok(Repository::default_at(dir.display().to_string()))
    }

    /// Fails if its directory would be in an arbitrary place, or on the card instead of a disk.
    fn checked(self, has_repository: &dyn Fn(&Path) -> Result<bool>) -> Result<Repository> {
        let Some(dir) = self.dir() else { return Ok(self) };
        if dir.is_relative() {
            return Err(failure(format!("{VARIABLE} must be an absolute path, or a URL")));
        }
        has_repository(dir)?;
        let mounts = Mounts::current()?;
        if mounts.lacks_disk_for(dir) || self.is_default && mounts.disk_holding(dir).is_none() {
            let cause = format!("no disk is mounted for the repository {}", dir.display());
            return Err(failure(cause).hint("mount it"));
        }
        Ok(self)
    }

    fn last_default() -> Option<Repository> {
        serde_json::from_str(&folder::read(VOLUMES_REPOSITORY).ok()?).ok()
    }

    /// Keeps a default repository in use, should the store's backups be turned off or return to the card.
    pub fn remember(&self) -> Result<()> {
        if !self.is_default || Repository::last_default().as_ref() == Some(self) {
            return Ok(());
        }
        folder::create_dir(VOLUMES_STATE, 0o755)?;
        let _lock = folder::lock_records();
        folder::write_private(VOLUMES_REPOSITORY, &bramble_core::json::to_string(self))
    }

    /// The repository's directory, unless it is elsewhere.
    pub fn dir(&self) -> Option<&Path> {
        let location = &self.variables[VARIABLE];
        let is_url = !location.starts_with('/') && location.contains(':');
        location.strip_prefix("local:").or((!is_url).then_some(location)).map(Path::new)
    }

    /// That directory and those in it, which would pass for volumes if it is k3s's storage directory.
    pub fn own_dirs(&self) -> Vec<PathBuf> {
        let Some(dir) = self.dir() else { return Vec::new() };
        PARTS.iter().map(|part| dir.join(part)).chain([dir.to_owned()]).collect()
    }

    /// Its place, for a message. The owner's URL may have a password.
    pub fn label(&self) -> String {
        match self.dir() {
            Some(dir) => dir.display().to_string(),
            None if self.is_default => self.variables[VARIABLE].clone(),
            None => format!("the repository in {VARIABLE}"),
        }
    }

    /// The command that restores from it, once it is no longer in use. The owner fills in a bucket's keys.
    pub fn restore_command(&self) -> String {
        let keys = if self.dir().is_none() { &BUCKET_KEYS[..] } else { &[] };
        let keys = keys.iter().map(|name| (*name, "...".to_owned()));
        restore_command_with([(VARIABLE, self.label())].into_iter().chain(keys))
    }

    /// A value that differs for another URL or share, and for another repository on a disk. `None`
    /// if the disk has none. It touches no share.
    pub fn identity(&self) -> Option<String> {
        let Some(dir) = self.dir() else {
            return Some(content_id(self.variables[VARIABLE].as_bytes()));
        };
        let mounts = Mounts::current().ok()?;
        let bytes = match mounts.above(dir).find(|mount| mount.is_remote()) {
            Some(share) => format!("{} {}", share.source, share.point.display()).into_bytes(),
            None => fs::read(dir.join("config")).ok()?,
        };
        Some(content_id(&bytes))
    }

    /// Whether its directory is known to hold no repository.
    pub fn is_missing(&self) -> bool {
        self.dir().is_some_and(|dir| is_missing(&dir.join("config")))
    }

    /// The user who can reach the directory, if a share with `root_squash` refuses root.
    pub fn owner(&self) -> Option<Owner> {
        let dir = self.dir()?;
        let reached = existing_ancestor(dir)?;
        let is_refused = access(reached, Access::WRITE_OK | Access::EXEC_OK) == Err(Errno::ACCESS);
        if is_refused { Owner::of(reached).filter(|owner| owner.user != 0) } else { None }
    }

    /// Runs `operation` with the permissions that the repository's files need.
    pub fn access<T>(&self, operation: impl FnOnce() -> T) -> T {
        match self.owner() {
            Some(owner) => owner.act(operation),
            None => operation(),
        }
    }

    /// Whether its directory refuses every write, and so a lock.
    pub fn is_read_only(&self) -> bool {
        self.dir()
            .is_some_and(|dir| self.access(|| access(dir, Access::WRITE_OK)) == Err(Errno::ROFS))
    }
}

/// The capabilities with which a user other than root can read every file (capabilities(7)).
pub const READ_CAPABILITIES: &str = "+dac_read_search";
/// The capabilities with which such a user can create files with any owner, mode and type.
pub const RESTORE_CAPABILITIES: &str = "+dac_override,+chown,+fowner,+fsetid,+mknod,+setfcap";

/// The words that run a program as `owner`, with `capabilities`. A share sees only the user.
pub fn as_user(owner: Owner, capabilities: &str) -> [String; 6] {
    [
        "setpriv".into(),
        format!("--reuid={}", owner.user),
        format!("--regid={}", owner.group),
        "--clear-groups".into(),
        format!("--inh-caps={capabilities}"),
        format!("--ambient-caps={capabilities}"),
    ]
}

/// The name that restic gives a file with these contents: their SHA-256 hash, in hexadecimal.
pub fn content_id(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, bytes).as_ref())
}

/// The repository that the caller's environment names.
fn callers_location() -> Option<String> {
    std::env::var(VARIABLE).ok().filter(|text| !text.is_empty())
}

/// The file with the password of that repository, if the environment names one too.
pub fn callers_password() -> Option<String> {
    callers_location().and(std::env::var(PASSWORD_FILE).ok()).filter(|path| !path.is_empty())
}

/// Adds to the `error` of opening the caller's repository how to give its password.
pub fn with_password_remedy(error: CommandError) -> CommandError {
    if callers_location().is_none() {
        return error;
    }
    error
        .remedy(format!("If it has another password, also set {PASSWORD_FILE} to a file with that"))
}

/// The command that restores from the repository that this one reads, with further `arguments`.
/// `member` is the other board whose copies it takes.
pub fn restore_command(arguments: &[&str], member: Option<&str>) -> String {
    // A URL may have a password.
    let is_secret = |location: &str| {
        location.split_once("://").is_some_and(|(_, rest)| {
            rest.split_once('@').is_some_and(|(user, _)| user.contains(':'))
        })
    };
    let location = callers_location()
        .map(|location| if is_secret(&location) { "URL".into() } else { location });
    let variables = [(VARIABLE, location), (PASSWORD_FILE, callers_password())];
    let variables = variables.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let mut words = vec![restore_command_with(variables)];
    words.extend(arguments.iter().map(|word| shell_argument(word)));
    words.extend(member.map(|node| format!("--member {}", shell_argument(node))));
    words.join(" ")
}

/// The command that restores the volumes, with these `variables` in its environment.
fn restore_command_with<'a>(variables: impl Iterator<Item = (&'a str, String)>) -> String {
    let setting = |(name, value)| shell_argument(&format!("{name}={value}"));
    match &Vec::from_iter(variables.map(setting))[..] {
        [] => RESTORE.to_owned(),
        settings => format!("sudo env {} {}", settings.join(" "), RESTORE.trim_prefix("sudo ")),
    }
}

/// The destination of the service's backups, if the owner has chosen one.
pub fn chosen_destination(service: &Service) -> Option<Destination> {
    if service.has_other_destination() {
        service.config.backups.as_ref().map(Destination::of)
    } else {
        None
    }
}

fn unmounted(backups: &Path) -> CommandError {
    failure(format!("{} is on no mounted disk", backups.display()))
        .hint("mount it, and run `sudo bramble backup`")
}

fn no_disk() -> CommandError {
    failure("the volumes' backup needs a repository, and Bramble's backups go to no disk or bucket")
        .remedy(format!("Run `sudo bramble backup /mnt/usb`, or set {VARIABLE} in {SETTINGS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_of_the_backups_gets_a_repository_that_is_remembered_in_format_1() {
        let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "throwaway")];
        let keys = keys.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let parsed = Destination::parse("s3://backups/home?endpoint=https://nas:9000", &keys);
        let Ok(Destination::Bucket(bucket)) = parsed else { panic!("{parsed:?}") };
        let repository = Repository::in_bucket(bucket.settings(), bucket.variables().unwrap());
        assert_eq!(repository.label(), "s3:https://nas:9000/backups/home/volumes");
        assert_eq!(
            repository.restore_command(),
            "sudo env RESTIC_REPOSITORY=s3:https://nas:9000/backups/home/volumes AWS_ACCESS_KEY_ID=... \
             AWS_SECRET_ACCESS_KEY=... bramble restore --volumes"
        );
        let text = include_str!("../../../../../tests/compat/fixtures/volumes-repository-1.json");
        assert_eq!(bramble_core::json::to_string(&repository), text.trim_end());
        assert!(repository == serde_json::from_str(text).unwrap());
    }
}
