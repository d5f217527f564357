//! Keeps the packaged service from serving an empty store beside its backups of a Kubernetes. The
//! control plane would fill that store, and its kubelets would stop every pod.
//!
//! The service then leaves the state of an interrupted restore: `member.restoring` without `member`.
//! The status and every command know how to continue from there. It also sets
//! [`Marker::MayStartEmpty`], so removing `member.restoring` allows a start with an empty store. A
//! command that moves a store aside sets the same marker.
//!
//! Only a start without a store reads the destination, for at most [`LISTING_TIMEOUT`]. The backups
//! of every name count, because the board may have been renamed. If the listing fails or is empty,
//! or backups are off, the default directory and the carried files decide. A member with peers gets
//! its data from them, and is not checked.

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use super::attachments::Attachments;
use super::destination::Destination;
use super::encryption::Identities;
use super::names::BackupFile;
use super::timeline::read_headers;
use super::watchdog::run_until_hung;
use crate::config::{Backups, Config, PACKAGED_BACKUP_DIR};
use crate::data_dir::{DataDir, Marker};
use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, OsDisk};
use crate::pending_file::sync_dir;
use crate::server::Setup;

/// How long a start without a store waits for the destination.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

/// Call this before the server opens its data directory.
///
/// # Errors
/// If the service has no store, and must wait for a restore.
pub fn check_empty_start(config: &Config) -> Result<(), Fault> {
    let dirs = config.dirs();
    let has_peers =
        config.join_existing || config.initial_cluster.len() > 1 || config.member_source.is_some();
    let has_store = match fs::read_dir(&dirs.member) {
        Ok(mut entries) => entries.next().is_some(),
        // The start reports any other error.
        Err(error) => error.kind() != ErrorKind::NotFound,
    };
    if has_store || has_peers || !Setup::of(config).is_service {
        return Ok(());
    }
    if !dirs.staging().exists() {
        let is_settled = config.restore_if_empty || dirs.has(Marker::MayStartEmpty);
        if is_settled || !has_lost_kubernetes(config) {
            return Ok(());
        }
    }
    await_restore(&dirs)?;
    Err(Fault::new(format!(
        "{} has no store, and the service waits for its data. Run `sudo bramble restore`, or repeat an interrupted `bramble \
         migrate`. To start with an empty store instead, run `sudo bramble k3s switch --fresh`, or delete {}",
        dirs.root.display(),
        dirs.staging().display()
    )))
}

/// Leaves `dirs` as an interrupted restore does.
fn await_restore(dirs: &DataDir) -> Result<(), Fault> {
    let staging = dirs.staging();
    if !staging.exists() {
        OsDisk.create_dir(&staging).at("create", &staging)?;
        // A power cut must not keep the marker and lose this directory.
        sync_dir(&dirs.root)?;
    }
    // This removes only an empty directory, which the commands would take for a store.
    _ = fs::remove_dir(&dirs.member);
    if dirs.has(Marker::MayStartEmpty) { Ok(()) } else { dirs.set(Marker::MayStartEmpty) }
}

/// Whether the member is known to have held a Kubernetes.
fn has_lost_kubernetes(config: &Config) -> bool {
    if let Some(is_found) = config.backups.as_ref().and_then(ask_destination) {
        return is_found;
    }
    let default_dir = Destination::Directory(PACKAGED_BACKUP_DIR.into());
    Attachments::load(&config.dirs().carried_files()).is_ok_and(|files| has_credentials(&files))
        || matches!(holds_kubernetes(&default_dir), Ok(Some(true)))
}

/// The answer of [`holds_kubernetes`] for the configured destination, if it comes in time.
fn ask_destination(settings: &Backups) -> Option<bool> {
    let destination = Destination::of(settings);
    let listing = move || holds_kubernetes(&destination);
    run_until_hung([listing], LISTING_TIMEOUT).next()?.ok()?.ok()?
}

/// Whether the newest history of any member may be that of a Kubernetes, or `None` without any
/// backup. The server cannot read an encrypted backup, so that counts too.
fn holds_kubernetes(destination: &Destination) -> Result<Option<bool>, Fault> {
    let backups = destination.backups()?;
    if backups.is_empty() {
        return Ok(None);
    }
    for backup in backups.chunk_by(|a, b| a.member == b.member).flat_map(newest_history) {
        if backup.is_encrypted {
            return Ok(Some(true));
        }
        let headers = read_headers(destination, backup, &Identities::default())?;
        if headers.lineage.is_some_and(|lineage| lineage.kubernetes.is_some())
            || has_credentials(&headers.attachments)
        {
            return Ok(Some(true));
        }
    }
    Ok(Some(false))
}

/// The backups of one member's last history, newest first.
fn newest_history(backups: &[BackupFile]) -> impl Iterator<Item = &BackupFile> {
    let newest = backups.last().map(BackupFile::history);
    backups.iter().rev().take_while(move |backup| Some(backup.history()) == newest)
}

/// Whether `files` have k3s's token or kubeadm's CA.
fn has_credentials(files: &Attachments) -> bool {
    files
        .iter()
        .any(|file| file.path().ends_with("server/token") || file.path().ends_with("pki/ca.key"))
}
