//! Replaces the service's store.
//!
//! An interruption leaves one of three states, and a rerun continues from each:
//!
//! 1. The old store is in place, and a reboot starts it.
//! 2. There is no store, but there is a staging directory, on which the server refuses to start. The chosen state is still at its
//!    source or, if it is a salvage, in the journal.
//! 3. The restored store is in place, and the journal says that only its start remains.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;

use super::choice::REVISION_BUMP;
use super::files::Files;
use super::journal::{self, Journal};
use super::plan::Plan;
use super::source::{Checked, Reader, Source};
use crate::backup::{Encoding, RestoreOptions, SnapshotWriter, StoppedMember, Target, clock_revision, parent, save, sync_dir};
use crate::ctl::Exit;
use crate::ctl::cluster::Installed;
use crate::ctl::progress::with_progress;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::host::unix_time;

/// The highest revision that is believed of a file name, a peer or the clock. JavaScript clients cannot represent larger ones.
const MAX_PLAUSIBLE_REVISION: i64 = 1 << 53;

/// Stops the service, carries out `plan` and starts the service.
pub fn replace(
    installed: &Installed,
    source: &Source,
    plan: Plan,
    files: &Files,
    journal: &Journal,
    reader: &Reader,
) -> Result<(), Exit> {
    let was_stopped = installed.is_stopped()?;
    let hints = [plan.highest_listed, journal.revision, installed.highest_peer_revision().unwrap_or(0)];
    installed.stop()?;
    let prepare = || {
        journal::create()?;
        let (state, old_revision) = final_state(installed, plan.backup, reader)?;
        let revision = new_revision(old_revision.max(state.contents.revision), &hints, clock_revision(unix_time()));
        files.put_back()?;
        journal::begin(source, revision)?;
        block_empty_start(&installed.config.data_dir)?;
        Ok((state, revision))
    };
    let (state, revision) = prepare().inspect_err(|_: &Exit| {
        if !was_stopped {
            // The store is unchanged, and the first error is the one to report.
            _ = installed.start();
        }
    })?;
    let old_store = installed.move_store_aside()?;
    let options = RestoreOptions { bump_revision: revision.abs_diff(state.contents.revision), ..RestoreOptions::default() };
    let restored = with_progress(|progress| state.backup.restore(&installed.restore_config(), options, progress));
    let restored = restored.map_err(|fault| {
        let kept = old_store.map(|dir| format!(" The old store is in {}.", dir.display())).unwrap_or_default();
        Exit::error(format!("cannot write the new store: {}.{kept} Remove the cause and run this command again", fault.cause()))
    })?;
    restored.warnings.iter().for_each(|warning| println_escaped!("Warning: {warning}"));
    println_lossy!("Restored {} keys at revision {}.", restored.keys, restored.revision);
    start(installed)
}

/// Starts the service on the restored store, and prints the next steps.
pub fn start(installed: &Installed) -> Result<(), Exit> {
    let member = installed.config.dirs().member;
    let device = || fs::metadata(&member).map(|metadata| metadata.dev()).ok();
    let written_to = device();
    installed.start()?;
    if device() != written_to {
        return Err(Exit::error("starting the service has mounted a disk over the restored store. Run this command again"));
    }
    println_lossy!("bramble.service serves the restored store.");
    installed.print_rejoin_step();
    println_lossy!("Next, on every control plane node: {}", kubernetes_restart());
    if installed.config.backups.as_ref().is_none_or(|backups| backups.is_default_dir) {
        println_lossy!("Next, so that backups outlive this board: sudo bramble backup DIR|URL");
    }
    journal::finish()
}

/// Returns the state to restore, and the revision of the stopped store, which may have had writes since it was inspected.
fn final_state(installed: &Installed, backup: Option<Checked>, reader: &Reader) -> Result<(Checked, i64), Exit> {
    let config = &installed.config;
    let salvage = Path::new(journal::SALVAGE);
    let mut old_revision = 0;
    if config.dirs().member.exists() {
        let mut member = StoppedMember::open(&config.data_dir, config.wal_dir.as_deref(), &reader.scratch)?;
        journal::remove_salvage()?;
        let store = member.salvage(false);
        old_revision = store.as_ref().map_or(0, |store| store.stats.current);
        if backup.is_none() {
            let view = store?.view;
            let writer = SnapshotWriter::new(Target::open(salvage)?, salvage, &Encoding::default())?;
            with_progress(|progress| save(view, writer, progress))?;
        }
    }
    Ok((backup.map_or_else(|| reader.open_file(salvage), Ok)?, old_revision))
}

/// The revision of the restored store. Clients miss changes without an error unless it exceeds every revision that they have seen.
///
/// `known` is the highest revision of the old store and the backup, and `hints` are other traces of later ones. The clock covers
/// the case without any trace: the same file is restored again on a new card.
fn new_revision(known: i64, hints: &[i64], clock: i64) -> i64 {
    let is_plausible = |revision: &i64| *revision <= MAX_PLAUSIBLE_REVISION;
    let highest = hints.iter().copied().filter(is_plausible).fold(known, i64::max);
    highest.saturating_add(REVISION_BUMP).max(Some(clock).filter(is_plausible).unwrap_or(0))
}

/// Creates the staging directory, so that a reboot does not start an empty store once the old one is gone.
fn block_empty_start(data_dir: &Path) -> Result<(), Fault> {
    // systemd's link remains if the directory behind it was deleted.
    let dir = fs::read_link(data_dir).map_or_else(|_| data_dir.to_owned(), |target| parent(data_dir).join(target));
    let staging = DataDir::at(&dir).staging();
    DirBuilder::new().recursive(true).mode(0o700).create(&staging).map_err(|error| Fault::io("create", &staging, &error))?;
    sync_dir(&dir)?;
    sync_dir(parent(&dir))
}

fn kubernetes_restart() -> &'static str {
    if Path::new("/var/lib/rancher/k3s").exists() {
        "sudo systemctl restart k3s, or install k3s on a new card"
    } else {
        "restart kube-apiserver, kube-controller-manager, kube-scheduler and the kubelet, or any other clients"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_exceeds_every_plausible_trace() {
        let now = 1_800_000_000_000_000;
        assert_eq!(new_revision(7, &[9], now), now);
        assert_eq!(new_revision(7, &[now], 61_000_000), now + REVISION_BUMP);
        assert_eq!(new_revision(now + 5, &[], now), now + 5 + REVISION_BUMP);
        assert_eq!(new_revision(7, &[i64::MAX], i64::MAX), 7 + REVISION_BUMP);
    }
}
