//! Finds the volumes' repository, and the user who may write there.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::backup::{Destination, check_responds, is_missing};
use bramble_core::escape::{shell_word, single_quoted};
use bramble_core::host::{Mount, Owner};
use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::{PASSWORD, SETTINGS};
use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::model::service::Service;
use crate::terminal::{CommandError, Result, failure};

/// restic's variable for the repository. Unlike a flag, it keeps a URL's password from `ps`.
pub const VARIABLE: &str = "RESTIC_REPOSITORY";
/// The name of the default repository's directory.
pub const DIR_NAME: &str = "volumes";

/// A repository, which may not exist yet.
#[derive(Clone)]
pub struct Repository {
    /// The owner's variables, and the repository. They may hold secrets.
    pub variables: BTreeMap<String, String>,
    /// Whether it is beside the store's backups, because the owner has named no other.
    pub is_default: bool,
}

impl Repository {
    /// The repository for the service's present backups. Fails if its disk or share is missing.
    pub fn of(service: &Service) -> Result<Repository> {
        let backups = backup_dir(service);
        let repository = Repository::beside(backups.as_deref())?;
        match backups {
            Some(dir) if repository.is_default && is_missing(&dir) => Err(unmounted(&dir)),
            _ => Ok(repository),
        }
    }

    /// The same for the status, which must not wait for a share. There, its directory may be wrong.
    pub fn unverified(service: &Service) -> Result<Repository> {
        Repository::locate(backup_dir(service).as_deref(), &|_| false)
    }

    /// The repository that the owner's settings name, or else the default one for the store's
    /// `backups`. Fails if its disk is not mounted, or its share does not respond.
    pub fn beside(backups: Option<&Path>) -> Result<Repository> {
        let named = Repository::locate(None, &|_| false);
        // This also triggers an automount.
        named.as_ref().map_or(backups, Repository::dir).map_or(Ok(()), check_responds)?;
        Repository::locate(backups, &|dir| dir.join("config").exists())
    }

    /// `has_repository` tells whether a directory on a share has one.
    fn locate(
        backups: Option<&Path>,
        has_repository: &dyn Fn(&Path) -> bool,
    ) -> Result<Repository> {
        let mut variables = parse_settings(&folder::read_if_exists(SETTINGS)?.unwrap_or_default())?;
        let mounts = Mounts::current()?;
        let inherited = std::env::var(VARIABLE).ok();
        let named = variables.remove(VARIABLE).or(inherited).filter(|named| !named.is_empty());
        let is_default = named.is_none();
        let location = match named {
            Some(named) => named,
            None => default_dir(backups.ok_or_else(no_disk)?, &mounts, has_repository)?
                .display()
                .to_string(),
        };
        variables.insert(VARIABLE.into(), location);
        let repository = Repository { variables, is_default };
        match repository.dir() {
            Some(dir) if dir.is_relative() => {
                Err(failure(format!("{VARIABLE} in {SETTINGS} must be an absolute path, or a URL")))
            }
            Some(dir) if mounts.lacks_disk_for(dir) => Err(failure(format!(
                "no disk is mounted for {}, which {SETTINGS} names",
                dir.display()
            ))
            .hint("mount it")),
            _ => Ok(repository),
        }
    }

    /// The repository's directory, unless it is elsewhere.
    pub fn dir(&self) -> Option<&Path> {
        let location = &self.variables[VARIABLE];
        let is_url = !location.starts_with('/') && location.contains(':');
        location.strip_prefix("local:").or((!is_url).then_some(location)).map(Path::new)
    }

    /// Its place, for a message. A URL may have a password.
    pub fn label(&self) -> String {
        self.dir().map_or(format!("the repository in {SETTINGS}"), |dir| dir.display().to_string())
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
        let reached = dir.ancestors().find(|dir| dir.exists())?;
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

    /// The line with which the owner runs restic on this repository. It has no secret.
    pub fn line(&self, arguments: &str) -> String {
        let restic = format!("restic -p {PASSWORD} {arguments}");
        let words = self.owner().map(|owner| as_user(owner, RESTORE_CAPABILITIES).join(" ") + " ");
        match self.dir() {
            Some(dir) => {
                format!("sudo {}{restic} -r {}", words.unwrap_or_default(), shell_word(dir))
            }
            None => format!("sudo sh -ac {}", single_quoted(&format!(". {SETTINGS}; {restic}"))),
        }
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

/// Reads lines of the form `NAME=value`, with or without the `export` of restic's manual. Unlike in
/// systemd's files, a value is literal apart from the quotes around it: it may be the password of
/// an existing repository. An error names only the variable, for the same reason.
fn parse_settings(text: &str) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        let Some((name, value)) = line.split_once('=') else { continue };
        let name = name.trim_end();
        let value = value.trim_start().trim_matches(['"', '\'']);
        let is_literal = line.ends_with('\'');
        let exported = name.strip_prefix("export ").map(str::trim);
        let name = exported.unwrap_or(name);
        // The owner would expect a shell to expand that.
        if exported.is_some() && value.contains(['$', '`']) && !is_literal {
            return Err(failure(format!(
                "{name} in {SETTINGS} has a $ or a `, which only a shell expands"
            ))
            .hint("write the value itself, between single quotes"));
        }
        variables.insert(name.to_owned(), value.to_owned());
    }
    Ok(variables)
}

/// The directory of the service's backups, if the owner has chosen one.
fn backup_dir(service: &Service) -> Option<PathBuf> {
    match service.config.backups.as_ref().map(Destination::of) {
        Some(Destination::Directory(dir)) if service.has_other_destination() => Some(dir),
        _ => None,
    }
}

/// On a share, only the directory of the `backups` is known to be writable. A repository that
/// exists beside it stays in use.
fn default_dir(
    backups: &Path,
    mounts: &Mounts,
    has_repository: &dyn Fn(&Path) -> bool,
) -> Result<PathBuf> {
    let beside =
        mounts.disk_holding(backups).ok_or_else(|| unmounted(backups))?.point.join(DIR_NAME);
    let is_share = mounts.holding(backups).is_some_and(Mount::is_remote);
    Ok(if is_share && !has_repository(&beside) { backups.join(DIR_NAME) } else { beside })
}

fn unmounted(backups: &Path) -> CommandError {
    failure(format!("{} is on no mounted disk", backups.display()))
        .hint("mount it, and run `sudo bramble backup`")
}

fn no_disk() -> CommandError {
    failure("the volumes' backup needs a repository, and Bramble's backups go to no disk")
        .remedy(format!("Run `sudo bramble backup /mnt/usb`, or set {VARIABLE} in {SETTINGS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_may_be_exported_and_an_error_keeps_their_values() {
        let parsed =
            parse_settings("A=a$1\n# export B=no\n  export  C='c $1'\nexport D=\"d=\"\n").unwrap();
        assert_eq!(format!("{parsed:?}"), r#"{"A": "a$1", "C": "c $1", "D": "d="}"#);
        assert_eq!(parse_settings("P=a\\b'c\\\nQ=q").unwrap()["P"], "a\\b'c\\");
        let error = parse_settings("export KEY=$(cat hush)").unwrap_err().to_string();
        assert!(error.contains("KEY") && !error.contains("hush"), "{error}");
    }
}
