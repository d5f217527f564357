//! Undoes a switch on which k3s does not come up.
//!
//! A rollback returns to the original files if the store's key history since the revision of the
//! conversion has only deletions of leased keys. Otherwise it exports the store. For etcd, it
//! copies the member directory, and writes a database with Bramble's keys and leases whose
//! consistent index is the WAL's last entry, so etcd applies no entry again.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::data_dir::DataDir;
use bramble_core::error::IoContext as _;
use bramble_core::migrate::{self, EtcdMember};
use bramble_core::pending_file::{parent, sync_dir};

use super::facts::Node;
use super::release;
use crate::board::machine::folder;
use crate::board::machine::store::{self, open_stopped};
use crate::board::model::journal::Original;
use crate::board::model::journal::SwitchRecord;
use crate::board::model::k3s::StoreKind;
use crate::board::model::service::k3s;
use crate::board::model::service::tuning::Tuning;
use crate::board::steps::store::inspect_store;
use crate::terminal::progress::with_elapsed;
use crate::terminal::{CommandError, Result};

/// Returns a k3s that ran on Bramble, and the service, to the settings that they had. Returns a
/// sentence about the result.
pub fn restore_settings(node: &Node, journal: SwitchRecord, previous: &Tuning) -> Result<String> {
    let changes_service = Tuning::read()? != *previous;
    k3s::stop()?;
    let restore = || {
        if changes_service {
            node.service.stop()?;
            previous.write()?;
        }
        node.k3s.drop_in.write(&node.k3s.drop_in.texts)
    };
    restore().and(node.service.start_in_background()).and(k3s::start())?;
    journal.remove()?;
    Ok("The previous settings are back in force".into())
}

/// Returns k3s to the datastore that it had, with any writes since then. Returns a sentence about
/// the result.
pub fn roll_back(node: &Node, journal: SwitchRecord, timeout: Duration) -> Result<String> {
    // Since an interrupted run, the store may have been restored, or may have gained members.
    let is_copy =
        StoreKind::of(&node.service, &inspect_store(&node.service.config)?, Some(&journal))
            == StoreKind::Copy;
    let source =
        if is_copy && node.facts.obstacle.is_none() { journal.source.clone() } else { None };
    let Some(source) = source else {
        journal.remove()?;
        return Ok("k3s stays set to use Bramble, which has all of its data".into());
    };
    println_lossy!("k3s has not come up. Going back to its own datastore.");
    if let Err(error) = release::stop_both(node).and_then(|()| give_back(node, &source)) {
        return Err(release::recover(node, journal, error));
    }
    release::finish(node, journal)?;
    let state = if k3s::wait_until(timeout, &|| true) { "runs" } else { "is starting" };
    Ok(format!("k3s {state} on its own datastore again, which has every write"))
}

/// Makes the stopped k3s select the datastore `source`, after bringing that up to date.
fn give_back(node: &Node, source: &Original) -> Result<()> {
    let mut store = open_stopped(&node.service.config)?;
    let has_writes = with_elapsed("Reading the store", || {
        migrate::has_writes_after(&mut store.verify()?, source.revision)
    })?;
    drop(store);
    let Some(kept) = &source.etcd_member else {
        // Since an interrupted run, the old database may have been deleted.
        if has_writes || !node.k3s.has_sqlite_data() {
            release::export_to_sqlite(node)?;
        }
        return release::select_sqlite(node);
    };
    let member = if has_writes { update_etcd(node, kept)? } else { kept.clone() };
    // Otherwise Bramble would take etcd's ports after a reboot.
    node.service.disable()?;
    rename(&member, &DataDir::at(parent(kept)).member)
}

/// Copies etcd's member directory `kept`, with the stopped service's data in place of its own.
/// Returns the copy.
fn update_etcd(node: &Node, kept: &Path) -> Result<PathBuf> {
    let copy = kept.with_extension("partial");
    // Only an interrupted run has left one.
    _ = fs::remove_dir_all(&copy);
    let fill = || {
        let original = EtcdMember::open(kept, None, &node.service.config)?;
        folder::create_dir(&copy, 0o700)?;
        let copied = store::copy_tree(kept, &copy)
            .and_then(|()| Ok(rustix::fs::syncfs(fs::File::open(&copy)?)?));
        copied.at("copy etcd's files to", &copy)?;
        Ok(original.write_updated(&release::read_store(node)?, &DataDir::of_member(&copy).db)?)
    };
    fill().inspect_err(|_: &CommandError| _ = fs::remove_dir_all(&copy))?;
    Ok(copy)
}

/// Renames a directory durably.
pub fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).at("rename", from)?;
    Ok(sync_dir(parent(to))?)
}
