//! Restarts the service without costing the cluster its quorum. The server transfers its leadership
//! when it is asked to stop.

use bramble_core::config::Tls;

use crate::board::model::pki::roster::Roster;
use crate::board::model::remote::probe;
use crate::board::model::service::Service;
use crate::terminal::{Result, failure};

/// The condition of a restart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// The cluster must be able to spare the member.
    IfSpare,
    /// The caller has checked that, the operator has accepted a pause, or the member cannot go on
    /// as it is.
    Regardless,
}

/// Restarts the service if the `condition` holds.
pub fn restart_service(service: &Service, condition: Restart) -> Result<()> {
    if condition == Restart::IfSpare {
        check_is_spare(service).map_err(|why| {
                failure(format!("a restart could cost the cluster its quorum ({why})")).remedy(
                    "Start the other boards and run this again, or accept a pause and run `sudo systemctl restart bramble`",
                )
            })?;
    }
    service.restart_regardless()
}

/// The warning for the operator if stopping the member would pause its cluster.
pub fn quorum_risk(service: &Service) -> Option<String> {
    let why = service.found.is_running().then(|| check_is_spare(service).err())??;
    Some(format!("the cluster has no quorum while this member restarts ({why})"))
}

/// Fails if the other voters could keep the quorum while the running member is down, but too
/// few of them serve now.
fn check_is_spare(service: &Service) -> Result<(), String> {
    // The member may still run with a key that is now revoked.
    let own =
        match probe::one(&service.local_target(), &Tls { crl_file: None, ..service.tls.clone() }) {
            Ok(own) => own,
            // A single member may have certificates or users of its own.
            Err(_) if service.boards.is_none() && service.config.initial_cluster.len() <= 1 => {
                return Ok(());
            }
            Err(why) => return Err(format!("this board: {why}")),
        };
    // Either there is no quorum to lose, or it does not include this member.
    if !own.has_quorum {
        return Ok(());
    }
    let voters = own.members.iter().filter(|member| !member.is_learner).count();
    if voters == 2 {
        println_escaped!(
            "With fewer than three voters, the cluster pauses while a member restarts."
        );
    }
    if voters <= 2 {
        return Ok(());
    }
    let no_boards = Roster::default();
    let roster = service.boards.as_ref().map_or(&no_boards, |(roster, _)| roster);
    probe::wait_for_voters(&own.members, own.member_id, voters / 2 + 1, roster, &service.tls)
}
