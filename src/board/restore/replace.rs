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

use super::files::Files;
use super::journal;
use super::plan::Plan;
use super::revision::Traces;
use super::source::{Checked, Reader, Source};
use crate::backup::{
    DatedRevision, Encoding, RestoreOptions, SnapshotWriter, StoppedMember, Target, parent, record_restore, save, sync_dir,
};
use crate::board::service::Service;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::terminal::Exit;
use crate::terminal::progress::{with_elapsed, with_progress};

/// Stops the service, carries out `plan` and starts the service.
pub fn replace(
    service: &Service,
    source: &Source,
    plan: Plan,
    files: &Files,
    traces: &Traces,
    reader: &Reader,
) -> Result<(), Exit> {
    let was_stopped = service.is_stopped()?;
    service.stop()?;
    let prepare = || {
        journal::create()?;
        let planned = plan.backup.is_some().then_some(plan.state);
        let (state, old_revision) = final_state(service, plan.backup, reader)?;
        let dated = planned.unwrap_or_else(|| DatedRevision::new(state.contents.revision, &[state.lease_renewal]));
        let revision = traces.new_revision(dated, old_revision);
        files.put_back()?;
        journal::begin(source, revision)?;
        block_empty_start(&service.config.data_dir)?;
        Ok((state, revision))
    };
    let (state, revision) = prepare().inspect_err(|_: &Exit| {
        if !was_stopped {
            // The store is unchanged, and the first error is the one to report.
            _ = service.start();
        }
    })?;
    let old_store = service.move_store_aside()?;
    let options = RestoreOptions { bump_revision: revision.abs_diff(state.contents.revision), ..RestoreOptions::default() };
    let restored = with_progress(|progress| state.backup.restore(&service.restore_config(), options, progress));
    let restored = restored.map_err(|fault| {
        let kept = old_store.map(|dir| format!(" The old store is in {}.", dir.display())).unwrap_or_default();
        Exit::error(format!("cannot write the new store: {}.{kept} Remove the cause and run this command again", fault.cause()))
    })?;
    record_restore(&service.config.data_dir, revision);
    restored.warnings.iter().for_each(|warning| println_escaped!("Warning: {warning}"));
    println_lossy!("Restored {} keys at revision {}.", restored.keys, restored.revision);
    start(service)
}

/// Starts the service on the restored store, and prints the next steps.
pub fn start(service: &Service) -> Result<(), Exit> {
    let member = service.config.dirs().member;
    let device = || fs::metadata(&member).map(|metadata| metadata.dev()).ok();
    let written_to = device();
    service.start()?;
    if device() != written_to {
        return Err(Exit::error("starting the service has mounted a disk over the restored store. Run this command again"));
    }
    println_lossy!("bramble.service serves the restored store.");
    service.print_rejoin_step();
    println_lossy!("Next, on every control plane node: {}", kubernetes_restart());
    if service.config.backups.as_ref().is_none_or(|backups| backups.is_default_dir) {
        println_lossy!("Next, so that backups outlive this board: sudo bramble backup DIR|URL");
    }
    journal::finish()
}

/// Returns the state to restore, and the revision of the stopped store, which may have had writes since it was inspected.
fn final_state(service: &Service, backup: Option<Checked>, reader: &Reader) -> Result<(Checked, i64), Exit> {
    let config = &service.config;
    let salvage = Path::new(journal::SALVAGE);
    let mut old_revision = 0;
    if config.dirs().member.exists() {
        let mut member = StoppedMember::open(&config.data_dir, config.wal_dir.as_deref(), &reader.scratch)?;
        journal::remove_salvage()?;
        let store = with_elapsed("Reading the store", || member.salvage(false));
        old_revision = store.as_ref().map_or(0, |store| store.stats.current);
        if backup.is_none() {
            let view = store?.view;
            let writer = SnapshotWriter::new(Target::open(salvage)?, salvage, &Encoding::default())?;
            with_progress(|progress| save(view, writer, progress))?;
        }
    }
    Ok((backup.map_or_else(|| reader.open_file(salvage), Ok)?, old_revision))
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
