//! After a cluster command, gives the new cards the description of another board.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::invitation::{Accepted, Instructions, Invitation, Terms};
use super::protocol::AgentRequest;
use crate::board::cluster::coordinator::Surveyed;
use crate::board::cluster::coordinator::plan::Command;
use crate::board::steps::remote::link::AgentLink;
use crate::board::steps::remote::ssh::Ssh;
use crate::terminal::{CommandError, Result, print_lines};

/// Invites the boards that `command` has set up, and prints their installers' lines. Fails if
/// a board has not got everything.
pub fn invite(command: &Command, boards: &[Surveyed], terms: &Terms, ssh: &Ssh) -> Result<()> {
    let mut hosts = Vec::from_iter(boards.iter().filter(|found| can_invite(command, found)));
    hosts.sort_by_key(|Surveyed { was_member, traits, .. }| {
        Reverse((*was_member, traits.has_settings, traits.has_destination, traits.is_server))
    });
    let Some(best) = hosts.first() else { return Ok(()) };
    let is_source =
        |found: &Surveyed| found.board == best.board && !lacks_destination(found, &hosts);
    let guests = Vec::from_iter(
        boards.iter().filter(|found| !is_source(found) && is_guest(command, found, &hosts)),
    );
    if guests.is_empty() {
        return Ok(());
    }
    let invitation = gather(&hosts, ssh).map_err(not_passed_on)?;
    let mut ready: BTreeMap<Instructions, Vec<&str>> = BTreeMap::new();
    let mut errors = Vec::new();
    for Surveyed { board, was_member, traits } in guests {
        let mut terms = terms.clone();
        // A working server needs no backup, so it does not see the secret keys.
        if *was_member && traits.is_server && matches!(command, Command::Sync(_)) {
            terms.identities.clear();
        }
        match AgentLink::open(ssh, board)
            .and_then(|mut session| session.call(&AgentRequest::Accept(invitation.clone(), terms)))
        {
            Ok(Accepted { instructions, error }) => {
                if let Some(instructions) = instructions {
                    ready.entry(instructions).or_default().push(&board.name);
                }
                errors.extend(error.map(|error| error.within(&format!("on {},", board.name))));
            }
            Err(error) => errors.push(not_passed_on(error)),
        }
    }
    for (Instructions { line, prerequisites, .. }, names) in &ready {
        println_escaped!(
            "k3s's token is in place on {}. To make such a board a server, continue there.",
            names.join(", ")
        );
        print_lines("", prerequisites);
        println_escaped!("Install k3s: {line}");
    }
    if ready.keys().any(|instructions| instructions.needs_sync) {
        println_lossy!(
            "Then run `bramble cluster sync --ssh` here, which gives the new servers the longer leases."
        );
    }
    CommandError::all(errors)
}

fn can_invite(command: &Command, found: &Surveyed) -> bool {
    let has_something =
        found.traits.is_server || found.traits.has_settings || found.traits.has_destination;
    // Only the dead board may have had a disk for its backups.
    (has_something || matches!(command, Command::Replace { .. })) && !is_named(command, found)
}

/// A command that names boards invites them again when it is repeated. `sync` invites those that
/// may lack what the `hosts` have.
fn is_guest(command: &Command, found: &Surveyed, hosts: &[&Surveyed]) -> bool {
    let is_new = !found.was_member || !found.traits.is_server;
    let lacks_settings =
        hosts.iter().any(|host| host.traits.has_settings) && !found.traits.has_settings;
    match command {
        Command::Init(_) => true,
        Command::Sync(_) => is_new || lacks_settings || lacks_destination(found, hosts),
        _ => is_named(command, found),
    }
}

fn lacks_destination(found: &Surveyed, hosts: &[&Surveyed]) -> bool {
    !found.traits.has_destination && hosts.iter().any(|host| host.traits.has_destination)
}

fn is_named(command: &Command, found: &Surveyed) -> bool {
    match command {
        Command::Add(boards) => boards.iter().any(|board| board.name == found.board.name),
        Command::Replace { dead, successor, .. } => {
            *successor.as_ref().map_or(dead, |board| &board.name) == found.board.name
        }
        _ => false,
    }
}

/// The invitation of the first of `hosts` that describes a k3s server, or else of the first that
/// responds. The destination may be that of another.
fn gather(hosts: &[&Surveyed], ssh: &Ssh) -> Result<Invitation> {
    let ask = |host: &Surveyed| {
        AgentLink::open(ssh, &host.board)?.call::<Invitation>(&AgentRequest::Invite)
    };
    let mut chosen = ask(hosts[0]);
    for host in &hosts[1..] {
        match &mut chosen {
            Err(_) => chosen = ask(host),
            Ok(first) => {
                let adds_k3s = !first.has_k3s && host.traits.is_server;
                let adds_destination = first.destination.is_none() && host.traits.has_destination;
                if (adds_k3s || adds_destination)
                    && let Ok(mut other) = ask(host)
                {
                    if adds_k3s {
                        std::mem::swap(first, &mut other);
                    }
                    first.destination = first.destination.take().or(other.destination);
                }
            }
        }
    }
    chosen
}

fn not_passed_on(error: CommandError) -> CommandError {
    let error = error.within("cannot pass k3s's token and the settings on:");
    error.outcome("The members run").remedy("Correct that, and run this command again")
}
