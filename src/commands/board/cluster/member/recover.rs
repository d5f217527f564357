//! `cluster recover`: makes this board's member the only one, after its cluster has lost the quorum
//! for good.
//!
//! The command changes no store itself. It leaves a marker in the stopped member's directory. The
//! next start of the server asks the peers again, removes them from its log, skips revisions, and
//! deletes the marker before it serves. So a recovery happens once, and a reboot completes an
//! interrupted one.

use bramble_core::data_dir::Marker;
use bramble_core::pb::etcdserverpb::Member;

use super::arguments::RecoverArgs;
use crate::board::machine::store::{Store, Summary};
use crate::board::model::board::Board;
use crate::board::model::journal::Arguments;
use crate::board::model::remote::probe::{self, Probe, Target};
use crate::board::model::remote::waiting::Waiting;
use crate::board::model::service::{Service, Unit};
use crate::board::operation::{self, Invocation, Kind, Operation};
use crate::board::steps::service::ServiceSteps as _;
use crate::board::steps::store::inspect_store;
use crate::board::{SEE_LOG, follow};
use crate::terminal::{Plan, Question, Result, failure, misuse};

const OTHER_REMEDIES: &str = "Run this on another board, or else run `sudo bramble restore`";

/// Recovers the cluster on this board, and returns when it serves. If the operator has named a
/// board, it must be this one.
pub fn run(args: &RecoverArgs, invocation: &Invocation) -> Result<()> {
    operation::run(
        Kind::Recover,
        Some(Arguments::public("sudo bramble cluster recover")),
        invocation,
        |board, operation| recover(args.board.as_deref(), board, operation),
    )
}

fn recover(named: Option<&str>, board: &Board, operation: &Operation) -> Result<()> {
    let service = board.service()?;
    if let Some(name) = named.filter(|name| *name != service.config.name) {
        let cause = format!(
            "this command recovers the board that it runs on, which is {}",
            service.config.name
        );
        return Err(
            misuse(cause).remedy(format!("To continue with the data of {name}, run it there"))
        );
    }
    service.check_is_not_forced()?;
    service.check_disk_is_mounted()?;
    let unit = &service.settled_unit()?;
    let own = read_own_member(service, unit)?;
    let verdict = service.config.dirs().verdict();
    let is_needed = own.members.len() > 1 || verdict.is_some();
    if own.has_quorum && own.members.len() > 1 {
        if operation.is_resumed {
            println_escaped!(
                "The cluster has a quorum again, so the interrupted recovery is not needed."
            );
            return Ok(());
        }
        return Err(failure("this board's cluster has a quorum, so there is nothing to recover"));
    }
    let waiting = waiting_members(service, &own);
    let mut targets = peers(service, &own);
    targets.retain(|target| waiting.iter().all(|(name, _)| *name != target.name));
    let results = probe::all(&targets, &service.tls);
    if own.members.len() > 1 {
        describe(&own, &results);
        describe_waiting(&own, &waiting, unit);
    }
    if let Some(verdict) = verdict {
        println_escaped!("{} has stopped, because {}.", own.target.name, verdict.reason());
    }
    let others: Vec<Probe> = results.into_iter().flatten().collect();
    check_quorum_is_lost(&own, &others, verdict.is_some())?;
    let alone = Plan::new(format!(
        "{} already is the only member of its cluster, so nothing is forced.",
        own.target.name
    ));
    let mut plan = if is_needed { describe_plan(&own, &others) } else { alone };
    // An interrupted run may have ended before the restart.
    let restarts_k3s = is_needed || operation.is_resumed;
    if restarts_k3s {
        plan.lines.extend(follow::restart_plan(board).lines);
    }
    if operation.agree(&plan)?.is_none() {
        return Ok(());
    }
    if is_needed {
        service.stop()?;
        service.config.dirs().set(Marker::Recover)?;
    }
    service.start()?;
    check_has_recovered(service)?;
    println_escaped!("{} serves alone. Restart any other API servers.", own.target.name);
    service.print_rejoin_step();
    if restarts_k3s { follow::restart_on_new_store(board) } else { Ok(()) }
}

/// Asks the running member, or reads the store of a stopped one.
fn read_own_member(service: &Service, unit: &Unit) -> Result<Probe> {
    let target = service.local_target();
    let stop_first =
        |why: &str| failure(why).remedy("Run `sudo systemctl stop bramble`, and then this again");
    // A member with a verdict serves nothing, and may wait for ever.
    let may_serve = service.config.dirs().verdict().is_none();
    if may_serve && unit.is_starting() {
        return Err(stop_first("this board's member is still starting"));
    }
    if may_serve && unit.is_running() {
        let own = probe::one(&target, &service.tls)
            .map_err(|why| stop_first(&format!("cannot ask this board's member: {why}")))?;
        return if own.members.is_empty() {
            Err(stop_first("this board's member is a learner"))
        } else {
            Ok(own)
        };
    }
    let problem = match inspect_store(&service.config)? {
        Store::Intact(store) if store.members.iter().any(|member| member.id == store.member_id) => {
            let Summary { cluster_id, member_id, revision, last_index: index, members, .. } = store;
            return Ok(Probe {
                target,
                cluster_id,
                member_id,
                revision,
                index,
                members,
                has_quorum: false,
            });
        }
        Store::Intact(_) => {
            "this board's member was removed from its cluster, or has not received its data".into()
        }
        Store::Missing | Store::Unfinished => "this board has no store".into(),
        Store::Unreadable(why) | Store::Corrupt { cause: why, .. } => {
            format!("this board's store cannot be read: {why}")
        }
    };
    Err(failure(problem).remedy(OTHER_REMEDIES))
}

/// The other boards of the folder, and the members that it does not list.
fn peers(service: &Service, own: &Probe) -> Vec<Target> {
    let mut targets = service.other_boards();
    for member in own.members.iter().filter(|member| member.id != own.member_id) {
        if targets.iter().all(|target| target.name != member.name)
            && !member.client_ur_ls.is_empty()
        {
            targets.push(Target { name: member.name.clone(), url: member.client_ur_ls[0].clone() });
        }
    }
    targets
}

fn describe(own: &Probe, others: &[Result<Probe, String>]) {
    println_escaped!("{}: revision {} (this board)", own.target.name, own.revision);
    for other in others {
        match other {
            Ok(other) if other.cluster_id != own.cluster_id => {
                println_escaped!("{}: runs another cluster", other.target.name)
            }
            Ok(other) if other.revision > own.revision => {
                println_escaped!(
                    "{}: revision {}, which is NEWER than this board's",
                    other.target.name,
                    other.revision
                );
            }
            Ok(other) => println_escaped!("{}: revision {}", other.target.name, other.revision),
            Err(why) => println_escaped!("{why}"),
        }
    }
}

/// The other members that wait at startup, by name.
fn waiting_members(service: &Service, own: &Probe) -> Vec<(String, Waiting)> {
    let tls = service.peer_tls();
    let ask = |member: &Member| {
        Some((
            member.name.clone(),
            member.peer_ur_ls.iter().find_map(|url| Waiting::at(url, &tls))?,
        ))
    };
    own.members.iter().filter(|member| member.id != own.member_id).filter_map(ask).collect()
}

fn describe_waiting(own: &Probe, waiting: &[(String, Waiting)], unit: &Unit) {
    for (name, report) in waiting {
        println_escaped!("{name}: {}", report.text);
        if report.last_index > own.index {
            println_escaped!(
                "Warning: {name} has NEWER writes, which a recovery gives up. To save them, stop the service there and run \
                 `bramble verify` with --salvage."
            );
        }
    }
    if !waiting.is_empty() && !unit.is_running() {
        println_escaped!(
            "Waiting members may repair themselves from this board, without loss: try `sudo systemctl start bramble`."
        );
    }
}

/// Fails if the others have a quorum, or would have one with this member.
pub fn check_quorum_is_lost(own: &Probe, others: &[Probe], has_verdict: bool) -> Result<()> {
    let completes_quorum =
        own.members.len() > 1 && probe::is_majority(own, others.iter().chain([own]));
    if has_verdict && (completes_quorum || probe::include_quorum(others)) {
        return Err(failure(format!("the cluster still runs on {}", probe::names(others))).remedy(
            "To continue with this board's data, first run `sudo systemctl stop bramble` there. To continue with theirs, run \
             `sudo bramble cluster rejoin`",
        ));
    }
    if probe::include_quorum(others) {
        return Err(failure(format!(
            "a cluster runs with a quorum on {}, so there is nothing to recover",
            probe::names(others)
        ))
        .remedy("If this board is no longer its member, run `sudo bramble cluster rejoin`"));
    }
    if completes_quorum {
        return Err(failure(format!(
            "this board and {} are a majority, so the cluster recovers by itself, without loss",
            probe::names(others)
        ))
        .remedy(format!(
            "Run `sudo systemctl start bramble`, and if no leader appears, {SEE_LOG}"
        )));
    }
    Ok(())
}

fn describe_plan(own: &Probe, others: &[Probe]) -> Plan {
    let mut plan = Plan {
        question: Question::Always("Recover the cluster from this board?".into()),
        ..Plan::default()
    };
    plan.say(format!(
        "{} will remove the other members and continue alone, with its own data.",
        own.target.name
    ));
    plan.say("Writes that only the other members have are lost, even acknowledged ones.");
    plan.say(
        "Clients may have seen those writes, so the revision jumps and all history is compacted.",
    );
    let newest = others
        .iter()
        .filter(|other| other.cluster_id == own.cluster_id)
        .max_by_key(|other| other.revision);
    if let Some(newest) = newest.filter(|newest| newest.revision > own.revision) {
        plan.say(format!(
            "Warning: {} has newer data. Run this command there instead, to keep it.",
            newest.target.name
        ));
    }
    plan
}

/// Fails if the server has refused the recovery and has restarted as an ordinary member, between
/// two looks at the service.
fn check_has_recovered(service: &Service) -> Result<()> {
    match probe::one(&service.local_target(), &service.tls) {
        Ok(own) if own.members.len() > 1 => {
            Err(failure("the other members have come back").hint(SEE_LOG))
        }
        // A board with its own certificates cannot be asked.
        _ => Ok(()),
    }
}
