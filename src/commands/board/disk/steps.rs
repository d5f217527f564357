//! The steps that change the board. An interruption leaves one of three states, and a rerun
//! continues from each:
//!
//! 1. The present store is in place, and a reboot starts it. The disk may have a copy, or part of
//!    one.
//! 2. The disk has the store. The old data directory has only a staging directory, on which the
//!    server refuses to start. That stays, so that lost settings start neither an empty store nor
//!    an old one.
//! 3. The settings name the disk, and only the start remains.

use std::fs::{self, File};
use std::path::Path;

use bramble_core::backup::{Attachments, Staging};
use bramble_core::data_dir::{DataDir, FIXTURES, Marker};
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::server::{DatedRevision, record_restore};

use super::place::StoreDir;
use super::plan::{DiskAction, holds_data, is_copy};
use crate::board::machine::folder;
use crate::board::machine::store::{self, Aside, Store};
use crate::board::model::service::Service;
use crate::board::steps::store::{inspect_member, move_store};
use crate::terminal::progress::with_elapsed;
use crate::terminal::{Result, failure};

/// Puts the chosen store into `place`, and leaves the `present` one, in `from`, as it is.
pub fn fill(
    place: &StoreDir,
    step: DiskAction,
    from: &DataDir,
    present: &Store,
    disk: &Store,
) -> Result<()> {
    let to = DataDir::at(&place.dir);
    place.create()?;
    folder::remove(to.moved_link())?;
    match step {
        DiskAction::Move => {
            move_aside(&to.root, disk)?;
            copy(from, &to, present)?;
        }
        DiskAction::AwaitRestore => store::block_empty_start(&to.root)?,
        DiskAction::Relocate => {
            store::allow_empty_start(&to.root)?;
            folder::remove_tree(&to.staging())?;
        }
        // The marker makes the next start skip past the recorded revision.
        DiskAction::AdoptInstead if disk.intact().is_some_and(|store| store.is_alone()) => {
            if let Some(store) = present.intact() {
                record_restore(&to.root, store.revision);
            }
            to.set(Marker::Restored)?;
        }
        DiskAction::Adopt | DiskAction::AdoptInstead => {}
    }
    place.give_to_service()
}

/// Takes the `present` store out of service, and points the service at `place`.
pub fn commit(place: &StoreDir, service: &Service, present: &Store) -> Result<()> {
    if service.config.data_dir.exists() {
        store::block_empty_start(&service.config.data_dir)?;
        let link = service.config.dirs().moved_link();
        folder::remove_unsynced(&link)?;
        // The link tells the status and the other commands where the store is. A full disk must not
        // end the move.
        _ = std::os::unix::fs::symlink(&place.dir, link);
        move_aside(&service.config.data_dir, present)?;
    }
    place.configure(service)
}

/// Points the stopped service, which has no store, at `place`. The caller fills that.
pub fn relocate_without_store(place: &StoreDir, service: &Service) -> Result<()> {
    place.create()?;
    store::allow_empty_start(&place.dir)?;
    place.give_to_service()?;
    place.configure(service)?;
    // Lost settings must not start an empty store.
    Ok(store::block_empty_start(&service.config.data_dir)?)
}

fn move_aside(data_dir: &Path, store: &Store) -> Result<(), Fault> {
    move_store(data_dir, None, if holds_data(store) { Aside::Old } else { Aside::Unused }).map(drop)
}

/// The copy gets its name only once it is durable and verified.
fn copy(from: &DataDir, to: &DataDir, original: &Store) -> Result<()> {
    let staging = Staging::create(&to.root, None)?;
    let copied = with_elapsed("Copying the store", || {
        let dir = File::open(&to.root)?;
        store::copy_tree(&from.member, &staging.member)?;
        if from.root.join(FIXTURES).exists() {
            store::copy_tree(&from.root.join(FIXTURES), &to.root.join(FIXTURES))?;
        }
        fs::set_permissions(&staging.member, from.member.metadata()?.permissions())?;
        Ok(rustix::fs::syncfs(dir)?)
    });
    copied.at("copy the store to", &to.root)?;
    let copy = inspect_member(&staging.member)?;
    let last_index = |store: &Store| store.intact().map(|store| store.last_index);
    if !is_copy(original, &copy) || last_index(original) != last_index(&copy) {
        return Err(failure(format!("the copy in {} differs from the store", to.root.display()))
            .hint("check the disk"));
    }
    // The next start replaces a damaged copy.
    Attachments::load(&from.carried_files()).unwrap_or_default().store(&to.carried_files())?;
    if let Some(last) = DatedRevision::of_last_restore(&from.root) {
        record_restore(&to.root, last.revision);
    }
    staging.commit()?;
    Ok(if from.has(Marker::Restored) { to.set(Marker::Restored) } else { Ok(()) }?)
}
