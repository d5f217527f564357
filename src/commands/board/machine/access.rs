//! Gives the service access to a directory outside its state directories.
//!
//! There, a dynamic user cannot own files, because its id may change. systemd uses a fixed user
//! named `bramble` instead if there is one, and gives it the state directories at the next start.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use bramble_core::backup::check_responds;
use bramble_core::escape::shell_word;
use bramble_core::host::Owner;

use super::program;
use crate::terminal::{Result, failure};

pub const USER: &str = "bramble";
/// Directories that the unit's sandbox hides, or that a reboot empties.
pub const UNUSABLE: [&str; 7] =
    ["/home", "/root", "/run", "/dev", "/tmp", "/var/tmp", "/var/lib/private"];

/// Fails with `cause` unless this process is root.
pub fn check_is_root(cause: &str) -> Result<()> {
    if rustix::process::geteuid().is_root() {
        Ok(())
    } else {
        Err(failure(cause).hint("run it with sudo"))
    }
}

/// The fixed user, if it exists.
pub fn find_user() -> Option<Owner> {
    let id = |flag| run("id", &[flag, USER]).ok()?.trim().parse().ok();
    id("-u").zip(id("-g")).map(|(user, group)| Owner { user, group })
}

/// Creates the fixed user: with `preferred_id`, if that is free.
pub fn create_user(preferred_id: Option<u32>) -> Result<Owner> {
    let flags =
        "--system --user-group --no-create-home --home-dir=/nonexistent --shell=/usr/sbin/nologin";
    let add =
        |id: &[&str]| run("useradd", &[id, &Vec::from_iter(flags.split(' ')), &[USER]].concat());
    if preferred_id.is_none_or(|id| add(&["--uid", &id.to_string()]).is_err()) {
        add(&[]).map_err(|error| error.within(&format!("cannot create the user {USER}:")))?;
    }
    find_user().ok_or_else(|| failure(format!("cannot find the ids of the user {USER}")))
}

/// Fails unless the service's user can enter `dir` and the directories above it.
pub fn check_can_enter(dir: &Path) -> Result<()> {
    check_responds(dir)?;
    let user = find_user().map(|owner| owner.user);
    let is_closed = |dir: &&Path| {
        dir.metadata().is_ok_and(|dir| dir.mode() & 0o001 == 0 && Some(dir.uid()) != user)
    };
    let Some(closed) = dir.ancestors().find(is_closed).map(shell_word) else { return Ok(()) };
    Err(failure(format!("the service's user cannot enter {closed}"))
        .remedy(format!("To allow that: sudo chmod o+x {closed}")))
}

/// Fails if `value` cannot stand between single quotes. The error does not quote it, because it may
/// be a secret.
pub fn check_value(value: &str, what: &str) -> Result<()> {
    match value.contains(|c: char| c == '\'' || c == char::REPLACEMENT_CHARACTER || c.is_control())
    {
        true => Err(failure(format!(
            "{what} must be UTF-8 without single quotes and control characters"
        ))),
        false => Ok(()),
    }
}

/// Escapes `path` for a place between double quotes in a unit file.
pub fn unit_text(path: &Path) -> String {
    path.to_string_lossy().replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%")
}

fn run(name: &str, args: &[&str]) -> Result<String> {
    // Without this documented switch of nss-systemd, the running service's dynamic user would count
    // as an existing one.
    program::output(Command::new(name).args(args).env("SYSTEMD_NSS_DYNAMIC_BYPASS", "1"))
}
