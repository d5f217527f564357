//! Words a rollout for the operator, and chooses the question. This module does no I/O.

use super::plan::{Command, Rollout};
use super::steps::Steps;
use super::survey::TraitsByAddress;
use super::workspace::Options;
use crate::board::model::pki::kubernetes::ELECTIONS_NOTICE;
use crate::board::model::service::tuning::LOW_WEAR_ENDS;
use crate::terminal::{Plan, Question};

/// The plan to which the operator must agree before `rollout` starts.
pub fn describe(
    command: &Command,
    rollout: &Rollout,
    traits: &TraitsByAddress,
    options: &Options,
) -> Plan {
    let has_server = traits.values().any(|board| board.is_server);
    let is_dry_run = options.consent.dry_run;
    let mut plan = Plan::default();
    plan.lines.extend(rollout.notes.iter().flat_map(|note| note.lines()).map(str::to_owned));
    if matches!(command, Command::Init(_) | Command::Add(_) | Command::Sync(_)) {
        plan.say(ELECTIONS_NOTICE);
    }
    plan.lines.extend(k3s_warnings(command, traits));
    let may_restart_k3s = has_server || is_dry_run || !options.ssh.is_enabled;
    if may_restart_k3s && !rollout.installs.is_empty() {
        plan.say(
            "A k3s server restarts if its settings or certificates change. Its pods keep running.",
        );
    }
    if is_dry_run {
        Steps { rollout, options }.describe(&mut plan);
    }
    if is_dry_run && options.ssh.is_enabled && sends_invitations(command) {
        plan.say("A board that lacks k3s's keys and settings, or the backups' destination, would get those of another.");
    }
    if traits.values().any(|board| board.has_low_wear) {
        plan.risks.push(LOW_WEAR_ENDS.to_owned());
    }
    // The owner of a running Kubernetes should see which board's data founds the cluster.
    let moves_k3s = has_server && matches!(command, Command::Init(_));
    plan.question = match rollout.question {
        Some(question) => Question::Always(question.into()),
        None if plan.risks.is_empty() && !moves_k3s => Question::IfRisky,
        None => Question::IfAttended,
    };
    plan
}

/// The consequences for local volumes, agents and the elections' timings, one line each.
fn k3s_warnings(command: &Command, traits: &TraitsByAddress) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(names) = departing_names(command)
        && traits.values().any(|board| board.knows_volumes)
    {
        lines.push(format!(
            "Warning: any local volumes on {names} stay bound to that name. To use one on another board, see \"Move a volume\" in the manual."
        ));
    }
    for (address, board) in traits {
        if board.is_agent && matches!(command, Command::Init(_) | Command::Add(_)) {
            lines.push(format!(
                "{address} is a k3s agent, and stays one. It has no API server, so Kubernetes still needs one of the servers."
            ));
        }
        if let Some(warning) = &board.discarded_timings {
            lines.push(format!("Warning: on {address}, {warning}"));
        }
    }
    lines
}

/// The names that no board has after `command`, as a phrase.
fn departing_names(command: &Command) -> Option<String> {
    match command {
        Command::Remove(names) => Some(names.join(" and ")),
        Command::Replace { dead, successor: Some(new) } if new.name != *dead => Some(dead.clone()),
        _ => None,
    }
}

/// Whether `command` passes one board's settings on to the new cards afterwards.
fn sends_invitations(command: &Command) -> bool {
    matches!(
        command,
        Command::Init(_) | Command::Add(_) | Command::Replace { .. } | Command::Sync(_)
    )
}
