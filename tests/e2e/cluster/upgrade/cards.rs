//! The cards of k3s servers as release 9bfe48e7 has left them. A fixture holds a board's `/etc` and
//! `/var/lib`.

mod closed;
mod handover;

use serde_json::Value;

use crate::e2e::cluster::setup::boards::{Boards, ERASE_CARD};
use crate::support::fixtures;

const K3S: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/operation/k3s.sh");
const SERVER_DIR: &str = "/var/lib/rancher/k3s/server";
/// The key of k3s's bootstrap data, as a shell word. It is named after the token's password.
const BOOTSTRAP_KEY: &str = "/bootstrap/$(printf throwaway | sha256sum | cut -c-12)";
/// Prints the objects with their revisions.
const LIST_PODS: &str = "bramble get /registry/pods/ --prefix -w fields | grep -E \"^.(Key|CreateRevision|ModRevision)\"; \
                         bramble get /registry/pods/ --prefix | sha256sum";

/// Gives a board the stand-in for k3s's program, without a unit or data.
fn add_k3s(boards: &Boards, number: u8) {
    boards.sh(&format!("enter pi{number} 'cat >k3s; chmod +x k3s' <'{K3S}'")).success();
}

fn pack(boards: &Boards, number: u8, fixture: &str) {
    let pack = "systemctl stop bramble; tar --sparse --hole-detection=raw --numeric-owner -czC / etc var/lib";
    boards
        .sh(&format!("enter pi{number} '{pack}' >'{}.tar.gz'", fixtures::path(fixture).display()))
        .success();
}

/// Replaces a board's card with a fixture. Both services stay down.
fn unpack(boards: &Boards, number: u8, fixture: &str) {
    let unpack = format!("{ERASE_CARD}; tar -xzC /; systemctl daemon-reload");
    boards
        .sh(&format!("enter pi{number} '{unpack}' <'{}.tar.gz'", fixtures::path(fixture).display()))
        .success();
    add_k3s(boards, number);
}

/// The output of `k3s status`, which must exit with `code`.
#[track_caller]
fn k3s_status(boards: &Boards, number: u8, code: i32) -> Value {
    let output = boards.on(number, "bramble k3s status -w json");
    assert_eq!(output.code, Some(code), "{output:?}");
    serde_json::from_str(&output.text()).unwrap()
}
