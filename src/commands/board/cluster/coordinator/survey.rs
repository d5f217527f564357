//! Inspects the boards through ssh. It reads only public files and the status page, so it asks for
//! no password, and sends no key.

use std::collections::{BTreeMap, VecDeque};

use bramble_core::config::{CLUSTER_RECORD_FILES, Scheme, Url};
use bramble_core::plural::counted;
use bramble_core::server::K3sReport;
use serde::Deserialize;

use super::facts::{Card, Directory, Machine, MemberView, Survey};
use super::plan::Command;
use crate::board::machine::folder::{CA_CERT, CLIENT_CERT, INSTALLED, MEMBER_CERT};
use crate::board::machine::paths::{
    BACKUP_DROP_IN, CLUSTER_DROP_IN, HANDOVER_JOURNAL, OWNERS_VARIABLES, TUNING_DROP_IN,
};
use crate::board::model::k3s::Handover;
use crate::board::model::pki::certificates::certified_key;
use crate::board::model::pki::record::Record;
use crate::board::model::pki::roster::{Board, parse_address};
use crate::board::model::remote::ssh::Ssh;
use crate::board::model::remote::version;
use crate::board::model::service::Unit;
use crate::board::model::service::k3s::UNIT_DIRS;
use crate::board::model::service::tuning::{LOW_WEAR_DIRECTIVE, REQUEST_LIMIT, TLS_DIRECTIVE};

/// Precedes the name of each part of the script's output. Login scripts may print other lines.
const PART: &str = "\nbramble-part ";
/// Why a board's state is unknown.
const NO_SYSTEMCTL: &str = "its member does not respond, and systemctl fails for this user, as it does without D-Bus: install dbus \
    there, or add --ssh-user root";
/// The most addresses that one command inspects.
const MAX_ADDRESSES: usize = 100;

/// The fields of a status page that a plan needs.
#[derive(Default, Deserialize)]
struct StatusPage {
    keys: Option<u64>,
    members: Vec<MemberView>,
}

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
        let (machine, found) = inspect(ssh, address, board);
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

/// The facts about k3s and the service's settings on a machine.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools)] // independent facts
pub struct Traits {
    pub is_server: bool,
    pub is_agent: bool,
    /// Whether its release cannot share a cluster with this one.
    pub is_too_old: bool,
    /// Whether its service has variables from the owner or from a switch.
    pub has_settings: bool,
    /// Whether `backup` has been given a destination there.
    pub has_destination: bool,
    /// Whether it is in no cluster, and `k3s switch` has given it low wear.
    pub has_low_wear: bool,
    /// Whether its status knows volumes, on any board.
    pub knows_volumes: bool,
    /// The warning if its k3s would drop the elections' timings.
    pub discarded_timings: Option<String>,
    /// The record of an unfinished change of several servers.
    pub handover: Option<Handover>,
}

/// Inspects one address, which may be that of a known `board`.
fn inspect(ssh: &Ssh, address: &str, board: Option<&Board>) -> (Machine, Traits) {
    let output = &match ssh.output_of(address, &script()) {
        Ok(output) => output,
        Err(_) if board.is_some_and(|board| ssh.try_name(board)) => {
            return inspect(ssh, address, None);
        }
        Err(why) => return (Machine::Unreachable(why), Traits::default()),
    };
    let handover = Handover::parse(part(output, "handover")).ok();
    let report: K3sReport = serde_json::from_str(part(output, "report")).unwrap_or_default();
    let traits = Traits {
        knows_volumes: report.volumes.is_some(),
        discarded_timings: report.discarded_timings,
        is_server: has_part(output, "k3s"),
        is_agent: has_part(output, "agent"),
        is_too_old: part(output, "version")
            .strip_prefix("bramble ")
            .is_some_and(version::is_too_old),
        has_settings: has_part(output, "settings"),
        has_destination: has_part(output, "destination"),
        has_low_wear: has_part(output, "low-wear"),
        handover,
    };
    (parse(output), traits)
}

/// One line about a machine, which follows its address.
fn describe(machine: &Machine) -> String {
    match machine {
        Machine::Unreachable(why) => why.clone(),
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
fn address_of(member: &MemberView) -> Option<String> {
    let url = Url::parse(member.client_urls.first()?).ok()?;
    if url.scheme == Scheme::Https { parse_address(url.hostname()).ok() } else { None }
}

fn script() -> String {
    let files = CLUSTER_RECORD_FILES.join(" ");
    let unit_dirs = UNIT_DIRS.join(" ");
    let report = K3sReport::PATH;
    // Every switch sets it.
    let request_limit = REQUEST_LIMIT.0;
    format!(
        r#"part() {{ printf '{PART}%s\n' "$1"; }}
{{
url=http://127.0.0.1:2379
if [ -e {CLUSTER_DROP_IN} ] || grep -q '^{TLS_DIRECTIVE}' {TUNING_DROP_IN}; then
    url=$(sed -n 's/^ETCD_LISTEN_METRICS_URLS=[^a-z]*\(http:[^,]*[0-9]\).*/\1/p' /etc/default/bramble | tail -n 1)
fi
if [ -e {CLUSTER_DROP_IN} ]; then
    for file in {files} {CA_CERT} {MEMBER_CERT} {CLIENT_CERT}; do part $file; cat {INSTALLED}/$file; done
fi
show="systemctl show bramble --property=LoadState,SubState,StatusText"
unit=$($show || sudo -n $show)
part unit; printf '%s\n' "$unit"
part status
case $unit in *SubState=running* | '') bramble status -w json --endpoints="${{url:-http://127.0.0.1:2381}}" ;; esac
for dir in {unit_dirs}; do [ ! -e $dir/k3s.service ] || part k3s; [ ! -e $dir/k3s-agent.service ] || part agent; done
if [ ! -e {CLUSTER_DROP_IN} ] && grep -qx {LOW_WEAR_DIRECTIVE} {TUNING_DROP_IN}; then part low-wear; fi
if grep -q {request_limit} {TUNING_DROP_IN} || grep -q ^ETCD_ {OWNERS_VARIABLES}; then part settings; fi
if grep -q 'LOG_INTERVAL=[1-9]' {BACKUP_DROP_IN}; then part destination; fi
part version; bramble --version
part report; cat {report}
part handover; cat {HANDOVER_JOURNAL}
part end
}} </dev/null 2>/dev/null
"#
    )
}

fn parse(output: &str) -> Machine {
    let part = |name: &str| part(output, name);
    let unit = Unit::parse(part("unit").to_owned());
    if unit.property("LoadState") == "not-found" {
        return Machine::Unreachable("Bramble's package is not installed".into());
    }
    let StatusPage { keys, members } = serde_json::from_str(part("status")).unwrap_or_default();
    // Without D-Bus, only root can use systemctl. A member that responds runs nevertheless.
    let is_unknown = unit.property("LoadState").is_empty();
    if is_unknown && members.is_empty() {
        return Machine::Unreachable(NO_SYSTEMCTL.into());
    }
    // An install replaces damaged files.
    let (Ok((record, Some(this))), Some(ca)) =
        (Record::parse(&|name| part(name).to_owned()), certified_key(part(CA_CERT)))
    else {
        return Machine::Standalone { keys: if members.len() == 1 { keys } else { None } };
    };
    Machine::Installed(Box::new(Card {
        name: this.name,
        ca,
        keys: [MEMBER_CERT, CLIENT_CERT]
            .into_iter()
            .filter_map(|name| certified_key(part(name)))
            .collect(),
        record,
        is_running: is_unknown || unit.is_running(),
        members,
    }))
}

fn has_part(output: &str, name: &str) -> bool {
    output.contains(&format!("{PART}{name}\n"))
}

fn part<'a>(output: &'a str, name: &str) -> &'a str {
    output
        .split(PART)
        .skip(1)
        .find_map(|part| part.strip_prefix(name)?.strip_prefix('\n'))
        .unwrap_or_default()
}
