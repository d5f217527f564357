//! Takes the backups of a store that the owner has given up out of the next store's way. It deletes
//! none.

use std::path::{Path, PathBuf};

use bramble_core::backup::{BackupFile, Destination, Ledger, log_name};
use bramble_core::error::Fault;

use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::machine::store::move_files_aside;
use crate::board::model::backups::installed_destination;
use crate::board::model::service::Service;

/// Moves the stopped service's backups into a subdirectory. A restore would prefer them, because
/// their revisions are higher.
pub fn move_backups_aside(service: &Service) {
    let Some(destination) = installed_destination(service) else { return };
    match move_within(&destination, service) {
        Ok(Some(dir)) => println_escaped!("Moved its backups to {}.", dir.display()),
        Ok(None) => {}
        Err(fault) => println_escaped!(
            "Warning: the old cluster's backups stay in {destination} ({}). Move them away, or a restore may choose them.",
            fault.cause()
        ),
    }
}

fn move_within(destination: &Destination, service: &Service) -> Result<Option<PathBuf>, Fault> {
    let Destination::Directory(dir) = destination else {
        return Err(Fault::new("a bucket cannot rename them"));
    };
    let backups = destination.backups()?;
    // The board may have had other names. The default directory has no other board's backups.
    let ledger = Ledger::load(&service.config.dirs().member);
    let written = backups.iter().filter(|backup| ledger.has(backup));
    let mut names = Vec::from_iter(written.map(|backup| backup.member.clone()));
    names.push(service.config.name.clone());
    let is_own = |backup: &BackupFile| {
        dir == Path::new(DEFAULT_BACKUP_DIR) || names.iter().any(|name| backup.is_of(name))
    };
    let own = backups.into_iter().filter(is_own);
    let paths: Vec<PathBuf> =
        own.flat_map(|backup| [dir.join(log_name(&backup)), dir.join(backup.name)]).collect();
    move_files_aside(&paths, &dir.join("backups"))
}
