//! Inspects the boards through their agents. It asks for no password, and sends no key.

use std::collections::{BTreeMap, VecDeque};

use bramble_core::config::{Scheme, Url};
use bramble_core::plural::counted;
use bramble_core::status;

use super::facts::{Card, Directory, Machine, Survey};
use super::plan::Command;
use crate::board::cluster::agent::ClusterRequest;
use crate::board::cluster::agent::inspection::{Inspection, ServiceState, StatusPage, Traits};
use crate::board::machine::folder::{CA_CERT, CLIENT_CERT, MEMBER_CERT};
use crate::board::model::pki::certificates::certified_key;
use crate::board::model::pki::record::Record;
use crate::board::model::pki::roster::{RosterEntry, parse_address};
use crate::board::steps::remote::link::{AgentLink, LinkError, NOT_INSTALLED, Privilege};
use crate::board::steps::remote::ssh::Ssh;

/// Why a board's state is unknown.
const NO_SYSTEMCTL: &str = "its member does not respond, and systemctl fails for this user, as it does without D-Bus: install dbus \
    there, or add --ssh-user root";
/// The most addresses that one command inspects.
const MAX_ADDRESSES: usize = 100;

/// The [`Traits`] of the machine at each inspected address.
pub type TraitsByAddress = BTreeMap<String, Traits>;

/// Inspects the boards that `command` concerns, and prints a line about each. Without `--ssh`, the
/// results are empty.
pub fn take(command: &Command, directory: &Directory, ssh: &Ssh) -> (Survey, TraitsByAddress) {
    let mut traits = TraitsByAddress::new();
    if !ssh.is_enabled {
        return (Survey::new(), traits);
    }
    let boards = command.boards(directory);
    let is_removal = matches!(command, Command::Remove(_));
    let survey = explore(command.addresses(directory), directory, &mut |address| {
        let board = boards.iter().copied().rfind(|board| board.addresses[0] == address);
        let (machine, found) = match inspect(ssh, address, board) {
            Ok(inspection) => (classify(&inspection), inspection.traits),
            Err(LinkError::OtherRelease(release)) => {
                (Machine::OtherRelease(release), Traits::default())
            }
            Err(error) => (Machine::Unreachable(error.to_string()), Traits::default()),
        };
        traits.insert(address.to_owned(), found);
        if !is_removal || !machine.card().is_some_and(|card| card.is_running) {
            println_escaped!("{address}: {}", describe(&machine));
        }
        machine
    });
    (survey, traits)
}

/// Inspects `addresses`, and those of all boards that the cluster's cards know. One at a time,
/// because ssh may prompt.
pub fn explore(
    addresses: Vec<String>,
    directory: &Directory,
    inspect: &mut dyn FnMut(&str) -> Machine,
) -> Survey {
    let mut survey = Survey::new();
    let mut pending = VecDeque::from(addresses);
    while let Some(address) = pending.pop_front() {
        if survey.contains_key(&address) || survey.len() == MAX_ADDRESSES {
            continue;
        }
        let machine = inspect(&address);
        let is_trusted = |card: &&Card| {
            (directory.ca.is_none() || directory.owns(card))
                && !card.is_revoked_by(&directory.record)
        };
        if let Some(card) = machine.card().filter(is_trusted) {
            // An older card's roster has only addresses that the boards have left.
            if !directory.record.covers(&card.record) {
                pending.extend(
                    card.record.roster.boards.iter().map(|board| board.addresses[0].clone()),
                );
            }
            let unlisted = card
                .members
                .iter()
                .filter(|member| directory.record.roster.get(&member.name).is_none());
            pending.extend(unlisted.filter_map(address_of));
        }
        survey.insert(address, machine);
    }
    survey
}

/// Inspects one address, which may be that of a known `board`.
fn inspect(ssh: &Ssh, address: &str, board: Option<&RosterEntry>) -> Result<Inspection, LinkError> {
    let ask = |mut link: AgentLink| {
        link.call::<Inspection>(&ClusterRequest::Inspect)
            .map_err(|error| LinkError::NoAgent(error.to_string()))
    };
    let inspection = ask(match board {
        Some(board) => AgentLink::search(ssh, board, Privilege::User)?,
        None => AgentLink::connect(ssh, address, Privilege::User)?,
    })?;
    if inspection.service != ServiceState::Unknown {
        return Ok(inspection);
    }
    // Root can ask systemd without D-Bus.
    let as_root = AgentLink::connect(ssh, address, Privilege::RootWithoutPassword);
    Ok(as_root.and_then(ask).unwrap_or(inspection))
}

/// The machine that `inspection` describes. The files of its folder are not trusted to be valid.
fn classify(inspection: &Inspection) -> Machine {
    let is_running = match inspection.service {
        ServiceState::Unknown => return Machine::Unreachable(NO_SYSTEMCTL.into()),
        ServiceState::Missing => return Machine::Unreachable(NOT_INSTALLED.into()),
        ServiceState::Down => false,
        ServiceState::Running => true,
    };
    let StatusPage { keys, members } = &inspection.page;
    let text_of = |name: &str| inspection.folder.get(name).cloned().unwrap_or_default();
    let key_in = |name: &str| certified_key(&text_of(name));
    // An install replaces damaged files.
    let (Ok((record, Some(this))), Some(ca)) = (Record::parse(&text_of), key_in(CA_CERT)) else {
        return Machine::Standalone { keys: (members.len() == 1).then_some(*keys) };
    };
    Machine::Installed(Box::new(Card {
        name: this.name,
        ca,
        keys: [MEMBER_CERT, CLIENT_CERT].into_iter().filter_map(key_in).collect(),
        record,
        is_running,
        members: members.clone(),
    }))
}

/// One line about a machine, which follows its address.
fn describe(machine: &Machine) -> String {
    match machine {
        Machine::Unreachable(why) => why.clone(),
        Machine::OtherRelease(release) => format!("has Bramble {release}"),
        Machine::Standalone { keys: Some(keys) } => {
            format!("in no cluster, with {}", counted(keys, "key"))
        }
        Machine::Standalone { keys: None } => {
            "in no cluster; its server does not tell whether it has data".into()
        }
        Machine::Installed(card) => {
            format!("{}, {}", card.name, if card.is_running { "running" } else { "not running" })
        }
    }
}

/// The host of a member's client URL, if it is a valid address of a board.
fn address_of(member: &status::Member) -> Option<String> {
    let url = Url::parse(member.client_urls.first()?).ok()?;
    if url.scheme == Scheme::Https { parse_address(url.hostname()).ok() } else { None }
}
