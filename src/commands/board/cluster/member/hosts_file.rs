//! Warns of boards whose names this one would forget at its next boot.

use bramble_core::net::resolver::{Host, find_in_hosts};
use std::net::IpAddr;

use crate::board::machine::folder;
use crate::board::model::pki::roster::{Roster, RosterEntry};

/// The source of `/etc/hosts` under cloud-init, on Debian and Ubuntu.
const TEMPLATE: &str = "/etc/cloud/templates/hosts.debian.tmpl";

/// A clause, if cloud-init is going to remove a name of another board from `/etc/hosts`.
pub fn warning(roster: &Roster, this: &RosterEntry) -> Option<String> {
    let read = |path: &str| folder::read(path).unwrap_or_default();
    let moves = transient_names(roster, this, &read("/etc/hosts"), &read(TEMPLATE)).join(" ");
    (!moves.is_empty()).then(|| {
        format!(
            "this board finds others through /etc/hosts, which cloud-init rewrites at every boot. Unless DNS knows them too, the \
             cluster will not return after a power cut. Give their addresses with `bramble cluster move {moves} --ssh`"
        )
    })
}

/// `NAME=ADDRESS` for each such board, and then for this one too, so that one command corrects all.
/// The file that cloud-init writes names its setting in a comment.
fn transient_names(
    roster: &Roster,
    this: &RosterEntry,
    hosts: &str,
    template: &str,
) -> Vec<String> {
    if !hosts.contains("manage_etc_hosts") {
        return Vec::new();
    }
    let unpinned =
        roster.boards.iter().filter(|board| look_up(template, &board.addresses[0]).is_none());
    let found = Vec::from_iter(
        unpinned.filter_map(|board| Some((&board.name, look_up(hosts, &board.addresses[0])?))),
    );
    if found.iter().all(|(name, _)| **name == this.name) {
        return Vec::new();
    }
    found.iter().map(|(name, address)| format!("{name}={address}")).collect()
}

fn look_up(hosts: &str, name: &str) -> Option<IpAddr> {
    let found = find_in_hosts(hosts, &Host::parse(name)?);
    found.into_iter().find_map(|host| match host {
        Host::Address(address, _) if !address.is_loopback() => Some(address),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_cloud_init_would_remove_are_reported() {
        let roster = Roster {
            boards: ["pi1", "pi2", "pi3", "pi4=10.0.0.4", "pi5"]
                .map(|text| RosterEntry::parse(text).unwrap())
                .into(),
        };
        let hosts = "127.0.1.1 pi1\n10.0.0.1 pi1\n10.0.0.2 pi2\n10.0.0.3 pi3\n10.0.0.4 pi4\n";
        let find = |hosts: &str| transient_names(&roster, &roster.boards[0], hosts, "10.0.0.3 pi3");
        assert_eq!(find(&format!("# manage_etc_hosts\n{hosts}")), ["pi1=10.0.0.1", "pi2=10.0.0.2"]);
        assert!(find(hosts).is_empty());
    }
}
