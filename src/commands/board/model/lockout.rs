//! Finds the directory that keeps the service from its store or its backups, and the command that
//! opens it for good. It needs root, and changes nothing.

use std::path::Path;

use bramble_core::backup::{Destination, SUBDIRECTORY};
use bramble_core::escape::shell_word;
use bramble_core::finding::{Finding, FindingId};
use bramble_core::host::{Mount, Owner};
use bramble_core::pending_file::parent;
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::k3s::storage;
use crate::board::machine::access::find_user;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::{DEFAULT_BACKUP_DIR, DEFAULT_DATA_DIR};
use crate::board::model::board::Board;

/// The findings for both directories of the service.
pub fn findings(board: &Board) -> Vec<Finding> {
    let Ok(service) = board.service() else { return Vec::new() };
    let destination = service.config.backups.as_ref().map(Destination::of);
    [
        of_store(&service.config.data_dir, board),
        destination.and_then(|place| of_backups(&place, board)),
    ]
    .into_iter()
    .flatten()
    .collect()
}

pub fn of_store(dir: &Path, board: &Board) -> Option<Finding> {
    find(board, dir, "store", &format!("sudo bramble disk {}", shell_word(dir)))
}

pub fn of_backups(destination: &Destination, board: &Board) -> Option<Finding> {
    let Destination::Directory(dir) = destination else { return None };
    let given = if dir.ends_with(SUBDIRECTORY) { parent(dir) } else { dir };
    find(board, dir, "backups", &format!("sudo bramble backup {}", shell_word(given)))
}

/// The line for a plan, if k3s's provisioner would close a directory above `dir`.
pub fn warning(dir: &Path, board: &Board) -> Option<String> {
    let volumes = storage::resolve(&storage::volumes_dir(&board.k3s().ok()?.settings));
    let owner = Owner::of(&volumes).map(|owner| owner.user);
    let is_given = find_user().is_some_and(|user| Some(user.user) == owner);
    let word = shell_word(&volumes);
    (dir.starts_with(&volumes) && !is_given).then(|| format!(
        "Warning: {word} is k3s's default-local-storage-path, which each new claim closes to other users. So that the service \
         keeps its access, afterwards run: sudo chown bramble {word}"
    ))
}

/// `repair` is the command that gives `dir` back to the service.
fn find(board: &Board, dir: &Path, contents: &str, repair: &str) -> Option<Finding> {
    // systemd keeps its own directories usable, and a share may not respond.
    if [DEFAULT_DATA_DIR, DEFAULT_BACKUP_DIR, "/var/lib/private"]
        .iter()
        .any(|own| dir.starts_with(own))
        || Mounts::current().ok()?.above(dir).any(Mount::is_remote)
        || !rustix::process::geteuid().is_root()
    {
        return None;
    }
    let user = find_user()?;
    let denies = |path: &Path, access| {
        user.act(|| accessat(CWD, path, access, AtFlags::EACCESS)) == Err(rustix::io::Errno::ACCESS)
    };
    let closed = dir.ancestors().skip(1).filter(|above| denies(above, Access::EXEC_OK)).last();
    let word = shell_word(closed.unwrap_or(dir));
    let (cause, command) = match closed {
        // The provisioner sets the mode again, but leaves the owner.
        Some(closed)
            if warning(closed, board).is_some() && warning(parent(closed), board).is_none() =>
        {
            (
                "is closed by k3s's provisioner at each new claim",
                format!("sudo chown bramble {word}"),
            )
        }
        Some(_) => ("is closed to the user bramble", format!("sudo chmod o+x {word}")),
        None if denies(dir, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK) => {
            ("has another owner or mode, as after a chown -R of its disk", repair.to_owned())
        }
        None => return None,
    };
    let message = format!("The service cannot write its {contents}, because {word} {cause}.");
    Some(Finding::new(FindingId::AccessLost, message).run(command))
}
