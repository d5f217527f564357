//! Checks the leader, and each member's contact, lag, version and clock.

use std::time::Duration;

use super::Severity::{Critical, Warning};
use super::{AT_THE_FOLDERS, Finding, FindingId, client_command, log_command, span};
use crate::error::Verdict;
use crate::host::MAX_CLOCK_SKEW;
use crate::plural::counted;
use crate::server::{Health, MemberHealth, WaitState};

/// A member lags once it has been missing a committed entry for this long.
const MAX_LAG: Duration = Duration::from_secs(5);
/// Writes fail once an entry of the leader has been uncommitted for this long.
const MAX_COMMIT_TIME: Duration = Duration::from_secs(10);
/// A disk is slow if its syncs take this many times as long as any other member's, and at least
/// [`MIN_SLOW_SYNC`].
const SLOW_FACTOR: u32 = 5;
const MIN_SLOW_SYNC: Duration = Duration::from_millis(20);

/// `cluster recover` is never printed: it gives up writes that only the missing members hold.
pub fn leader(health: &Health) -> Vec<Finding> {
    if health.leader.is_some() {
        return Vec::new();
    }
    let voters = health.voters().count();
    let working = health.working_voters();
    let message = if health.figures.moved.is_some() {
        "Writes fail because there is no leader, and the other members cannot reach this one."
            .to_owned()
    } else if voters > 0 && 2 * working <= voters {
        format!(
            "Writes fail because there is no leader, with {working} of {voters} voters working: bring the others back, or see \
             \"Move to other addresses\" in the manual if theirs have changed, or \"Lost quorum\" if they are gone for good."
        )
    } else {
        "Writes fail because there is no leader, which is normal for a few seconds during an election.".to_owned()
    };
    vec![Finding::new(FindingId::NoLeader, message).run(log_command(health))]
}

/// A leader keeps its role while the others respond, even if they can store nothing.
pub fn quorum(health: &Health) -> Vec<Finding> {
    let message = failing_disks(health).or_else(|| stalled_commit(health));
    Vec::from_iter(message.map(|message| {
        Finding::new(FindingId::QuorumFailing, message).run(client_command(health, "status"))
    }))
}

fn stalled_commit(health: &Health) -> Option<String> {
    let leader = health.members.iter().find(|member| Some(member.id) == health.leader)?;
    // An older report may have been overtaken, and `member-down` covers the silence.
    let entry = if leader.contact.is_reachable() {
        leader.contact.uncommitted.as_ref()?
    } else {
        return None;
    };
    let age = Duration::from_millis(entry.age_ms) + leader.contact.silence;
    // The disk of a sole voter has checks of its own.
    if age < MAX_COMMIT_TIME || health.voters().count() == 1 {
        return None;
    }
    let stall = format!(
        "Writes fail because the leader {} has been unable to commit one for {}",
        leader.label(),
        span(age)
    );
    let awaited: Vec<String> = health
        .voters()
        .filter(|voter| entry.awaited.contains(&voter.id))
        .map(MemberHealth::label)
        .collect();
    if awaited.is_empty() {
        return Some(format!("{stall}: see the status on that board."));
    }
    Some(format!(
        "{stall}, with no acknowledgement from {}: see the status there, and check the link and its MTU, which may drop only \
         large packets.",
        awaited.join(" or ")
    ))
}

fn failing_disks(health: &Health) -> Option<String> {
    let failing = health.voters().filter(|voter| {
        voter.id != health.own && voter.contact.is_reachable() && !voter.contact.is_working()
    });
    let names: Vec<String> = failing.map(MemberHealth::label).collect();
    if health.leader.is_none()
        || names.is_empty()
        || 2 * health.working_voters() > health.voters().count()
    {
        return None;
    }
    Some(format!(
        "Writes fail because no majority has a working disk with free space: see the status on {}.",
        names.join(" and ")
    ))
}

pub fn absence(health: &Health) -> Vec<Finding> {
    let Some(absence) = health.absence else { return Vec::new() };
    let consequence = match &health.relay_target {
        Some(target) => format!("relays this host's clients to {target}"),
        None => "leaves its clients to the others".to_owned(),
    };
    let message =
        format!("This member {}, so it {consequence} until it has recovered.", absence.describe());
    vec![Finding::new(FindingId::OutOfService, message)]
}

/// A slow member is only a note, because a slow third board is a sound choice.
pub fn slow_member(health: &Health) -> Vec<Finding> {
    let is_measured = |member: &&MemberHealth| {
        member.contact.is_reachable() && !member.contact.mean_sync.is_zero()
    };
    let mut members: Vec<_> = health.members.iter().filter(is_measured).collect();
    members.sort_by_key(|member| member.contact.mean_sync);
    let [.., next, slowest] = members[..] else { return Vec::new() };
    if slowest.contact.mean_sync < MIN_SLOW_SYNC.max(next.contact.mean_sync * SLOW_FACTOR) {
        return Vec::new();
    }
    let message = format!(
        "The disk of member {} takes {} ms per sync, and the others at most {:.1} ms: unless it has always been slow, replace it \
         before it fails.",
        slowest.label(),
        slowest.contact.mean_sync.as_millis(),
        next.contact.mean_sync.as_secs_f64() * 1000.0
    );
    vec![Finding::new(FindingId::MemberSlow, message)]
}

pub fn members(health: &Health) -> Vec<Finding> {
    let check = |member: &MemberHealth| match member.contact.is_reachable() {
        true => failing_disk(health, member).or_else(|| lag(health, member)),
        false => waiting(health, member).or_else(|| Some(unreachable(health, member))),
    };
    health.members.iter().filter_map(check).collect()
}

/// A member with a second history is critical, because clients may miss writes that it has
/// acknowledged.
fn waiting(health: &Health, member: &MemberHealth) -> Option<Finding> {
    let report = member.contact.waiting?;
    let is_fork = matches!(report.state, WaitState::Verdict(Verdict::Rival | Verdict::Conflict));
    let message = format!("Member {} {report}: see the status on that board.", member.label());
    Some(
        Finding::new(FindingId::MemberWaiting, message)
            .with_severity(if is_fork { Critical } else { Warning })
            .run(client_command(health, "status")),
    )
}

fn unreachable(health: &Health, member: &MemberHealth) -> Finding {
    let name = member.label();
    let remove = client_command(health, &format!("member remove {:x}", member.id));
    // A membership change needs a quorum.
    let may_change =
        health.leader.is_some() && 2 * health.working_voters() > health.voters().count();
    if member.name.is_empty() {
        let message = format!(
            "Member {name} was added but has not started: start it, or remove it if it is not coming."
        );
        return Finding::new(FindingId::MemberNotStarted, message)
            .run(may_change.then_some(remove));
    }
    let at_least = if member.contact.has_answered { "" } else { "at least " };
    let silence = format!(
        "Member {name} has been unreachable for {at_least}{}",
        span(member.contact.silence)
    );
    let check = "check its power, network, address and service";
    if !may_change {
        return Finding::new(FindingId::MemberDown, format!("{silence}: {check}."));
    }
    let (verb, command) = match health.setup.is_managed && is_board_name(&name) {
        true => (AT_THE_FOLDERS, format!("bramble cluster replace {name} --ssh")),
        false => ("remove it", remove),
    };
    let message =
        format!("{silence}{}: {check}. Only if its board or card is dead, {verb}.", margin(health));
    Finding::new(FindingId::MemberDown, message).run(command)
}

/// This member's own disk has checks of its own.
fn failing_disk(health: &Health, member: &MemberHealth) -> Option<Finding> {
    let problem = match &member.contact {
        _ if member.id == health.own => return None,
        contact if contact.is_disk_stalled => "hangs",
        contact if contact.is_disk_full => "is full",
        _ => return None,
    };
    let message = format!(
        "The disk of member {} {problem}{}: see the status on that board.",
        member.label(),
        margin(health)
    );
    Some(Finding::new(FindingId::MemberFailing, message).run(client_command(health, "status")))
}

fn lag(health: &Health, member: &MemberHealth) -> Option<Finding> {
    if member.contact.lag_time < MAX_LAG || !member.contact.is_working() {
        return None;
    }
    let entries = member.contact.lag_entries?;
    let message = format!(
        "Member {} is {} and {} behind: unless it is catching up, check its network, and its card with the \
         status on that board.",
        member.label(),
        span(member.contact.lag_time),
        counted(entries, "write")
    );
    Some(Finding::new(FindingId::MemberLagging, message).run(client_command(health, "status")))
}

pub fn versions(health: &Health) -> Vec<Finding> {
    let answering = || {
        health
            .members
            .iter()
            .filter(|member| member.contact.has_answered && member.contact.is_reachable())
    };
    if answering().zip(answering().skip(1)).all(|(a, b)| a.contact.version == b.contact.version) {
        return Vec::new();
    }
    let describe = |member: &MemberHealth| {
        format!("{} runs {}", member.label(), member.contact.version.as_deref().unwrap_or_default())
    };
    let versions = answering().map(describe).collect::<Vec<_>>().join(", ");
    let message = format!(
        "The members have mixed versions ({versions}): install the newest package on one board at a time."
    );
    vec![Finding::new(FindingId::MixedVersions, message)]
}

pub fn clocks(health: &Health) -> Vec<Finding> {
    let check = |member: &MemberHealth| {
        let (least, most) = member.contact.unix_time?;
        let most = most.saturating_add(member.contact.silence.as_secs());
        let skew = Duration::from_secs(health.now.abs_diff(health.now.clamp(least, most)));
        let message = format!(
            "The clock of member {} is {} {} this one's, which misleads undo and restore: check both with `timedatectl`.",
            member.label(),
            span(skew),
            if least > health.now { "ahead of" } else { "behind" }
        );
        (skew > MAX_CLOCK_SKEW).then(|| Finding::new(FindingId::ClockSkew, message))
    };
    let others = health.members.iter().filter(|member| member.id != health.own);
    others.filter(|member| member.contact.is_reachable()).filter_map(check).collect()
}

pub fn size(health: &Health) -> Vec<Finding> {
    if health.voters().count() != 2 {
        return Vec::new();
    }
    let message = "A cluster of two voters stops when either fails: add a third member.";
    vec![Finding::new(FindingId::NoFaultTolerance, message)]
}

/// A clause about the failures that the cluster can still survive.
fn margin(health: &Health) -> String {
    match health.failure_tolerance() {
        0 if 2 * health.working_voters() <= health.voters().count() => String::new(),
        0 => ", and no other member may fail".to_owned(),
        count => format!(", and {count} more may fail"),
    }
}

/// Whether `name` is one plain argument, both to a shell and to `cluster replace`.
fn is_board_name(name: &str) -> bool {
    !name.starts_with('-')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}
