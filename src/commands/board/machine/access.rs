//! Gives the service access to a directory outside its state directories.
//!
//! There, a dynamic user cannot own files, because its id may change. systemd uses a fixed user
//! named `bramble` instead if there is one, and gives it the state directories at the next start.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use bramble_core::escape::shell_word;
use bramble_core::host::Owner;

use crate::terminal::{CommandError, Result, failure};

const USER: &str = "bramble";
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
pub fn find_user() -> Result<Option<Owner>> {
    let id = |flag| {
        Ok::<_, CommandError>(
            String::from_utf8_lossy(&run("id", &[flag, USER])?.stdout).trim().parse::<u32>().ok(),
        )
    };
    Ok(id("-u")?.zip(id("-g")?).map(|(user, group)| Owner { user, group }))
}

/// The fixed user, which is created if it is missing: with `preferred_id`, if that is free.
pub fn ensure_user(preferred_id: Option<u32>) -> Result<Owner> {
    if let Some(owner) = find_user()? {
        return Ok(owner);
    }
    let flags = [
        "--system",
        "--user-group",
        "--no-create-home",
        "--home-dir=/nonexistent",
        "--shell=/usr/sbin/nologin",
        USER,
    ];
    let preferred = preferred_id
        .map(|id| run("useradd", &[&["--uid", &id.to_string()], &flags[..]].concat()))
        .transpose()?;
    let output = preferred
        .filter(|output| output.status.success())
        .map_or_else(|| run("useradd", &flags), Ok)?;
    if !output.status.success() {
        return Err(failure(format!(
            "cannot create the user {USER}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )));
    }
    println_detail!("Created the system user {USER}, which owns the service's files.");
    find_user()?.ok_or_else(|| failure(format!("cannot find the ids of the user {USER}")))
}

/// Fails unless the service's user can enter `dir` and the directories above it.
pub fn check_can_enter(dir: &Path) -> Result<()> {
    let user = find_user()?.map(|owner| owner.user);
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

fn run(program: &str, args: &[&str]) -> Result<Output> {
    // Without this documented switch of nss-systemd, the running service's dynamic user would count
    // as an existing one.
    let output = Command::new(program)
        .args(args)
        .env("SYSTEMD_NSS_DYNAMIC_BYPASS", "1")
        .stdin(Stdio::null())
        .output();
    output.map_err(|error| failure(format!("cannot run {program}: {error}")))
}
