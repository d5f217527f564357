//! Keeps a copy of the board's description in the data directory.
//!
//! Only root can read the originals. The server reads the copy for each backup, so a change needs
//! no restart. On another disk, the copy also outlives the card together with its store.

use bramble_core::backup::Attachments;
use bramble_core::data_dir::DataDir;

use super::capture::capture;
use crate::board::machine::folder;
use crate::board::model::board::Board;
use crate::board::model::description::{BackupTarget, Description, KUBEADM_PKI};
use crate::board::model::k3s::K3sRecord;
use crate::board::model::k3s::files::{CONFIG_DIR, NODE_PASSWORD};
use crate::board::model::k3s::installation::TOKEN;
use crate::terminal::Result;

/// `bramble-files.path` watches the same paths.
pub const PLACES: [&str; 4] = [TOKEN, NODE_PASSWORD, CONFIG_DIR, KUBEADM_PKI];

/// Updates the copy in `dirs` from the board as it is now, and returns whether the change calls for a backup.
/// `target` is the one that the backups are about to get.
pub fn refresh(dirs: &DataDir, target: Option<&BackupTarget>) -> Result<bool> {
    let copy = Attachments::load(&dirs.carried_files()).ok();
    let files = capture(&Board::inspect(), &copy.clone().unwrap_or_default(), target)?;

    // A restore or a switch may have replaced the copy, and the store, meanwhile.
    let _lock = folder::lock_records();
    if copy.as_ref() != Some(&files) && Attachments::load(&dirs.carried_files()).ok() == copy {
        files.store(&dirs.carried_files())?;
    }
    Ok(copy.as_deref().map(Description::essentials) != Some(Description::essentials(&files)))
}

/// Updates the copy before a backup. A failure is no obstacle: a full or failing data disk is when
/// a backup matters most.
pub fn refresh_or_warn(dirs: &DataDir, target: Option<&BackupTarget>) {
    if let Err(error) = refresh(dirs, target) {
        println_escaped!("Warning: backups may lack Kubernetes's current files: {error}");
    }
}

/// Prints what backups carry.
pub fn report(dirs: &DataDir) {
    let copy = Attachments::load(&dirs.carried_files()).unwrap_or_default();
    let places =
        PLACES.into_iter().filter(|place| copy.iter().any(|file| file.path().starts_with(place)));
    match places.collect::<Vec<_>>().join(" and ").as_str() {
        "" => println_escaped!(
            "No k3s token or kubeadm PKI was found, so the backups carry none of Kubernetes's keys."
        ),
        _ if K3sRecord::find(&copy).is_some() => {
            println_detail!("The backups carry k3s's token, keys, version and settings.")
        }
        places => println_detail!("The backups carry {places}."),
    }
}
