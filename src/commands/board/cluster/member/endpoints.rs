//! Changes the endpoints of the Kubernetes server on a board that leaves the cluster.

use std::path::Path;

use super::install_plan::Folder;
use crate::board::follow::follow;
use crate::board::machine::folder::INSTALLED;
use crate::board::model::k3s::{Installation, Role};
use crate::board::model::pki::kubernetes::{self, Endpoints};
use crate::board::operation::Operation;
use crate::terminal::progress::omit_details;
use crate::terminal::{Plan, Result, failure};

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
