//! Keeps the carried files out of unencrypted backups that leave the board, unless the owner has
//! set `--backup-no-encryption`.
//!
//! The server decides this at each backup, so the rule holds however the destination was set, and
//! whatever is mounted there by then. Any carried file may hold a key, except the service's record.
//!
//! Releases before 0.10.0 sent the files without asking. A destination that already has them keeps
//! getting them, because retention would otherwise remove the last backup from which Kubernetes can
//! start.

use std::path::Path;

use super::attachments::{Attachment, Attachments};
use super::destination::Destination;
use super::encryption::Identities;
use super::names::BackupFile;
use super::timeline::read_headers;
use crate::error::Fault;
use crate::metrics::PlainKeys;

/// The path under which backups carry the record of the service's settings, with the version of its
/// format. The record holds no secret, and no such file exists on a board.
pub const SERVICE_RECORD: &str = "/var/lib/bramble/service-record-1.json";

/// The password of the repository that has the copies of the board's volumes.
pub const VOLUMES_PASSWORD: &str = "/etc/rancher/k3s/restic-password";

/// Whether `files` need a backup although the store is empty, as on a k3s agent that saves its
/// volumes. A server's files are of no use without its store.
pub fn are_worth_a_backup(files: &Attachments) -> bool {
    files.find(Path::new(VOLUMES_PASSWORD)).is_some() && !files.iter().any(identifies_cluster)
}

/// Decides whether the next unencrypted backup to `destination` carries the keys among `files`.
/// `own` are this store's backups there, oldest first, and `all` those of every store. Fails if a
/// backup cannot be downloaded.
pub fn decide(
    files: &Attachments,
    destination: &Destination,
    own: &[&BackupFile],
    all: &[BackupFile],
) -> Result<PlainKeys, Fault> {
    if !files.iter().any(may_hold_key) {
        return Ok(PlainKeys::Absent);
    }
    for backup in own.iter().rev() {
        if backup.is_encrypted {
            return Ok(PlainKeys::Withheld);
        }
        let headers = read_headers(destination, backup, &Identities::default())?;
        if headers.attachments.iter().any(may_hold_key) {
            return Ok(PlainKeys::Sent);
        }
        // A damaged backup has no lineage, and does not tell what it carried.
        if headers.lineage.is_some() {
            break;
        }
    }
    // A new card, or a new member, continues the backups of its cluster.
    let others = all.iter().filter(|backup| !own.contains(backup));
    let Some(newest) = others.max_by_key(|backup| backup.revision) else {
        return Ok(PlainKeys::Withheld);
    };
    let exposed = read_headers(destination, newest, &Identities::default())?.attachments;
    // A restore may have changed the file's mode.
    let is_exposed = |file: &Attachment| {
        exposed.find(file.path()).is_some_and(|old| old.contents() == file.contents())
    };
    let is_same_cluster = files.iter().any(|file| identifies_cluster(file) && is_exposed(file));
    Ok(if is_same_cluster { PlainKeys::Sent } else { PlainKeys::Withheld })
}

/// Those of `files` that hold no key.
pub fn without_keys(files: &Attachments) -> Result<Attachments, Fault> {
    Attachments::new(files.iter().filter(|file| !may_hold_key(file)).cloned())
}

fn may_hold_key(file: &Attachment) -> bool {
    file.path() != Path::new(SERVICE_RECORD)
}

/// Whether `file` is k3s's token or the key of kubeadm's CA.
fn identifies_cluster(file: &Attachment) -> bool {
    file.path().ends_with("server/token") || file.path().ends_with("pki/ca.key")
}
