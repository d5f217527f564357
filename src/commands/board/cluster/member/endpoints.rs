//! Changes the endpoints and the key of the Kubernetes server on a board that leaves the cluster.

use std::path::Path;

use super::install_plan::Folder;
use crate::board::follow::follow;
use crate::board::machine::folder::{self, CLIENT_CERT, CLIENT_KEY, INSTALLED};
use crate::board::model::board::Board;
use crate::board::model::k3s::Role;
use crate::board::model::pki::kubernetes::{self, Endpoints};
use crate::board::operation::Operation;
use crate::terminal::progress::omit_details;
use crate::terminal::{Plan, Result, failure};

/// Points the k3s of a removed board at the members that remain. `installed` is the board's last
/// folder, and `new`, in `dir`, has its new client key and the present boards. Only a Kubernetes
/// server takes that key, so that any other card keeps no valid one.
pub fn use_other_members(
    dir: &Path,
    new: &Folder,
    installed: &Folder,
    board: &Board,
    operation: &Operation,
) -> Result<()> {
    let boards = &new.record.roster.boards;
    let remaining: Vec<_> =
        boards.iter().filter(|entry| entry.name != new.board.name).cloned().collect();
    if remaining.is_empty() {
        return Err(failure("no board would remain").unchanged());
    }
    // This prepares a removal, whose own plan has announced k3s's restart.
    let mut plan = Plan::default();
    if operation.consent.dry_run {
        plan.say("Plan: point any k3s server on this board at the other members.");
    }
    let k3s = board.k3s()?;
    let is_enabled =
        k3s.unit.as_ref().is_some_and(|unit| unit.property("UnitFileState") == "enabled");
    let is_server = match k3s.role {
        Role::Server(_) => k3s.role.has_process() || is_enabled,
        Role::Kubeadm | Role::OtherUnit(_) => true,
        Role::Absent | Role::Agent => false,
    };
    if is_server {
        let name = &installed.board.name;
        plan.say(format!("The server on {name} gets a new client key. When it stops for good, run `bramble cluster revoke {name} --ssh`."));
    }
    if k3s.role == Role::Kubeadm {
        plan.say(format!("Copy the other members' endpoints from {INSTALLED}/kubeadm.yaml to the API server's --etcd-servers."));
    }
    omit_details();
    if operation.agree(&plan)?.is_none() {
        return Ok(());
    }
    if is_server {
        for name in [CLIENT_KEY, CLIENT_CERT] {
            folder::write(Path::new(INSTALLED).join(name), &folder::read(dir.join(name))?)?;
        }
    }
    kubernetes::write(Path::new(INSTALLED), INSTALLED, Endpoints::Remote, &remaining)?;
    follow(
        &board.reinspect(),
        &Vec::from_iter(boards.iter().chain(&installed.record.roster.boards)),
        true,
    )
}
