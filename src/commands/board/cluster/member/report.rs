//! Tells the operator the plan of `install`, and the state of the cluster after it or `rejoin`.

use bramble_core::config::Tls;
use bramble_core::pb::etcdserverpb::Member;
use bramble_core::plural::counted;

use super::install_plan::{Action, Decision, Doubt};
use crate::board::model::pki::roster::{Roster, RosterEntry};
use crate::board::model::remote::probe::{self, Target};
use crate::terminal::Plan;

/// Reports that `this` board is a voter. Returns the names of the boards that are none.
pub fn voters<'r>(
    members: &[Member],
    roster: &'r Roster,
    this: &RosterEntry,
    tls: &Tls,
) -> Vec<&'r str> {
    let voters: Vec<&Member> = members.iter().filter(|member| !member.is_learner).collect();
    let targets: Vec<Target> = voters
        .iter()
        .filter(|voter| voter.name != this.name)
        .map(|voter| Target::of_member(voter, roster))
        .collect();
    let down = probe::all(&targets, tls).iter().filter(|probe| probe.is_err()).count();
    let tolerance = ((voters.len() - 1) / 2).saturating_sub(down);
    let state = if down == 0 {
        format!("{tolerance} may fail")
    } else {
        format!("{down} cannot be reached, and {tolerance} more may fail")
    };
    println_lossy!("{} is a voting member. Voters: {}, of which {state}.", this.name, voters.len());
    let others =
        roster.boards.iter().map(|board| board.name.as_str()).filter(|name| *name != this.name);
    others.filter(|name| voters.iter().all(|voter| voter.name != *name)).collect()
}

/// Says what `install` is going to do on the board `name`, and explains its question.
pub fn plan((action, question): &Decision, name: &str, remove: &[String]) -> Plan {
    let text = match action {
        Action::Update => {
            "update the running member, and restart it only if it needs that and the cluster can spare it"
        }
        Action::Rejoin => "move the store of the removed member aside, and join the cluster again",
        Action::Keep => "start the member on this board's store",
        Action::Join(_) => "move any store aside, and join the cluster",
        Action::Found => "move any store aside, and found a new, EMPTY cluster",
    };
    let mut plan = Plan::new(format!("Plan for {name}: {text}."));
    for member in remove {
        plan.say(format!("Also remove any member named {member}."));
    }
    let instead = format!(
        "If the cluster already exists, start its other boards instead, and run `bramble cluster replace {name} --ssh`."
    );
    match question {
        Some(Doubt::FoundEmpty) => plan.say(format!(
            "No board in this folder runs a cluster, and this one has no keys. If you have a backup, first run `sudo bramble \
             restore`. {instead}"
        )),
        Some(Doubt::FoundWithData(keys)) => {
            plan.say(format!("No board in this folder runs a cluster, so this one would found it with its {}. {instead}", counted(keys, "key")))
        }
        Some(Doubt::GiveUp(problem)) => plan.say(format!(
            "This board's store {problem}. To make that the cluster's data instead, run `sudo systemctl stop bramble` on the other \
             boards, install here again, and run `sudo bramble cluster rejoin {name}` on those."
        )),
        None => {}
}
    plan
}
