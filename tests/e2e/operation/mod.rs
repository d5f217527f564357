//! The rules that all commands that change a board share: their target, their record, and what may
//! follow an interruption.

mod access;
mod advice;
mod closed_store;
mod dead_hardware;
mod destination;
mod encryption;
mod etcd_snapshots;
mod first_minutes;
mod interrupted;
mod login;
mod lost_store;
mod new_card;
mod off_board;
mod purge;
// LMDB's layout depends on the word size, and the fixtures are from a 64-bit binary.
#[cfg(target_pointer_width = "64")]
mod released;
mod remaining;
mod servers;
mod site;
mod slips;
mod start;
mod table;
mod target;
mod undo;
mod unfinished_restore;
mod volume_copies;
mod volume_rounds;
mod volumes;

#[test]
#[ignore = "takes many minutes"]
fn soak_status_leads_on_from_every_kill_point() {
    for row in table::NOT_SIMULATED {
        interrupted::kill_at_every_call(row);
    }
}
