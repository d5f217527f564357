//! After `cluster init` and `cluster add`, prepares the boards without k3s to become further servers.

use super::invitation::Invitation;
use super::protocol::AgentRequest;
use super::session::Session;
use crate::board::cluster::coordinator::Surveyed;
use crate::board::remote::ssh::Ssh;
use crate::terminal::CommandError;

/// Copies a server's token to those of the boards `names` that have no k3s, and prints the installer's line. A failure is only a warning.
pub fn invite(boards: &Surveyed, names: &[&str], ssh: &Ssh) {
    let guests = Vec::from_iter(boards.others.iter().filter(|board| names.contains(&board.name.as_str())));
    let (Some(server), Some(_)) = (boards.k3s_servers.first(), guests.first()) else { return };
    let warn = |error: CommandError| println_escaped!("Warning: cannot pass k3s's token on: {error}.");
    let invitation: Invitation = match Session::open(ssh, server).and_then(|mut session| session.call(&AgentRequest::Invite)) {
        Ok(invitation) => invitation,
        Err(error) => return warn(error),
    };
    let mut ready = Vec::new();
    for board in guests {
        match Session::open(ssh, board).and_then(|mut session| session.call(&AgentRequest::Accept(invitation.clone()))) {
            Ok(true) => ready.push(board.name.as_str()),
            Ok(false) => {}
            Err(error) => warn(error),
        }
    }
    if !ready.is_empty() {
        println_lossy!("k3s's token is in place on {}. To make such a board a further server, run there:", ready.join(", "));
        println_escaped!("  {}", invitation.installer_line);
    }
}
