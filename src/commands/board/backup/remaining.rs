//! Names the boards and the files that a change of this board's encryption has not reached.

use bramble_core::backup::{Destination, K3S_COPIES, log_name};

use crate::board::model::board::Board;
use crate::board::model::service::Service;
use crate::board::model::service::encryption::Encryption;
use crate::board::steps::backups::k3s_copy;

/// Prints the command for the other boards, unless they are known to have the same `recipients`.
pub fn print_boards(service: &Service, recipients: &str) {
    let wanted = Some(Encryption::of(recipients));
    let others = service.encryption_of_others().into_iter();
    let names = Vec::from_iter(others.filter(|(_, found)| *found != wanted).map(|(name, _)| name))
        .join(" and ");
    if names.is_empty() {
        return;
    }
    let flags = match recipients {
        "" => "--no-encryption".to_owned(),
        list => format!("--recipient {}", list.replace(',', " --recipient ")),
    };
    println_escaped!(
        "Each board writes its own backups. Next, on {names}, one at a time: sudo bramble backup {flags}"
    );
}

/// Lists the unencrypted backups of all members. Those of an earlier history never expire.
pub fn print_plain_files(destination: &Destination) {
    let plain = match destination.backups() {
        Ok(backups) => Vec::from_iter(backups.into_iter().filter(|backup| !backup.is_encrypted)),
        Err(fault) => {
            return println_escaped!("Warning: cannot look for unencrypted backups: {fault}");
        }
    };
    let Some(first) = plain.first() else { return };
    println_escaped!(
        "Warning: {destination} still has these unencrypted backups. Once you have tried the key, delete them and any logs of the \
         same names, such as {}:",
        log_name(first)
    );
    for backup in &plain {
        println_escaped!("  {}", backup.name);
    }
}

/// Lists the unencrypted snapshots that were set aside in k3s's `server/db`, which the owner's job
/// goes on copying.
pub fn print_plain_k3s_copies(board: &Board) {
    let [plain, _] = K3S_COPIES;
    for file in k3s_copy::set_aside_dirs(board).iter().map(|dir| dir.join(plain)) {
        if file.is_file() {
            println_escaped!("Warning: {} is an unencrypted backup too.", file.display());
        }
    }
}
