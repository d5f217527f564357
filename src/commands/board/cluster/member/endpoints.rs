//! Chooses the endpoints of the Kubernetes server on this board.

use std::path::Path;

use serde_json::Value;

use super::install_plan::Folder;
use crate::board::follow::follow;
use crate::board::machine::folder::{self, INSTALLED};
use crate::board::model::k3s::{Installation, Role};
use crate::board::model::pki::kubernetes::{self, Endpoints, K3S_SETTINGS};
use crate::board::model::remote::membership::Others;
use crate::board::model::remote::probe;
use crate::board::operation::Operation;
use crate::terminal::progress::omit_details;
use crate::terminal::{Plan, Result, failure};

/// The own member is enough if it can relay. Without a report on the others, an earlier list of all
/// members stays.
pub fn choose(others: &mut Others, own_name: &str) -> Endpoints {
    let page = if let Others::Running(quorum) = others {
        probe::http(&mut quorum.client, "GET", "/status").ok().flatten()
    } else {
        None
    };
    let status = page.and_then(|page| serde_json::from_slice(&page).ok());
    let had_all = || {
        folder::read(Path::new(INSTALLED).join(K3S_SETTINGS))
            .is_ok_and(|text| text.contains(",https://"))
    };
    let needs_all = status.map_or_else(had_all, |status| has_only_old_peers(&status, own_name));
    if needs_all { Endpoints::All } else { Endpoints::OwnMember }
}

/// Whether every other member whose release is known has one before 0.6, which takes no relayed
/// connections.
fn has_only_old_peers(status: &Value, own_name: &str) -> bool {
    let peers = status["members"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|member| member["name"] != own_name);
    let versions: Vec<&str> = peers.filter_map(|member| member["version"].as_str()).collect();
    !versions.is_empty()
        && versions
            .iter()
            .all(|version| ["0.3.", "0.4.", "0.5."].iter().any(|old| version.starts_with(old)))
}

/// Points the k3s of a removed board at the members that remain. `installed` is the board's last
/// folder.
pub fn use_other_members(
    installed: &Folder,
    removed: &[String],
    operation: &Operation,
) -> Result<()> {
    let boards = &installed.record.roster.boards;
    let remaining: Vec<_> =
        boards.iter().filter(|board| !removed.contains(&board.name)).cloned().collect();
    if remaining.is_empty() {
        return Err(failure("no board would remain").unchanged());
    }
    // This prepares a removal, whose own plan has announced k3s's restart.
    let mut plan = Plan::default();
    if operation.consent.dry_run {
        plan.say("Plan: point any k3s server on this board at the other members.");
    }
    if Installation::read().is_ok_and(|k3s| k3s.role == Role::Kubeadm) {
        plan.say(format!("Copy the other members' endpoints from {INSTALLED}/kubeadm.yaml to the API server's --etcd-servers."));
    }
    omit_details();
    if operation.agree(&plan)?.is_none() {
        return Ok(());
    }
    kubernetes::write(Path::new(INSTALLED), INSTALLED, Endpoints::Remote, &remaining)?;
    follow(&Vec::from_iter(boards), true)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn one_peer_that_takes_relays_is_enough() {
        for (versions, expected) in [
            (json!([]), false),
            (json!([null]), false),
            (json!(["0.5.0", null]), true),
            (json!(["0.5.0", "0.4.0"]), true),
            (json!(["0.5.0", "0.6.0"]), false),
            (json!(["0.50.0"]), false),
        ] {
            let mut members = vec![json!({"name": "own", "version": "0.6.0"})];
            members.extend(
                versions
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|version| json!({"name": "peer", "version": version})),
            );
            assert_eq!(
                has_only_old_peers(&json!({ "members": members }), "own"),
                expected,
                "{versions}"
            );
        }
    }
}
