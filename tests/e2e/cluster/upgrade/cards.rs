//! The cards of k3s servers as release 9bfe48e7 has left them. A fixture holds a board's `/etc` and
//! `/var/lib`.

mod closed;
mod handover;

use serde_json::Value;

use crate::e2e::cluster::setup::boards::{Boards, ERASE_CARD};
use crate::support::fixtures;

const K3S: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/operation/k3s.sh");
const SERVER_DIR: &str = "/var/lib/rancher/k3s/server";
/// Prints the objects with their revisions.
const LIST_PODS: &str = "bramble get /registry/pods/ --prefix -w fields | grep -E \"^.(Key|CreateRevision|ModRevision)\"; \
                         bramble get /registry/pods/ --prefix | sha256sum";

/// Replaces a board's card with a fixture, and adds the stand-in for k3s's program. Both services
/// stay down.
fn unpack(boards: &Boards, number: u8, fixture: &str) {
    let unpack = format!("{ERASE_CARD}; tar -xzC /; systemctl daemon-reload");
    boards
        .sh(&format!("enter pi{number} '{unpack}' <'{}.tar.gz'", fixtures::path(fixture).display()))
        .success();
    boards.sh(&format!("enter pi{number} 'cat >k3s; chmod +x k3s' <'{K3S}'")).success();
}

/// The output of `k3s status`, which must exit with `code`.
#[track_caller]
fn k3s_status(boards: &Boards, number: u8, code: i32) -> Value {
    let output = boards.on(number, "bramble k3s status -w json");
    assert_eq!(output.code, Some(code), "{output:?}");
    serde_json::from_str(&output.text()).unwrap()
}
