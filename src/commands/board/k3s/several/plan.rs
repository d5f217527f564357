//! Checks the boards' reports, and chooses the next step. This module does no I/O.
//!
//! Each step begins only once every board has finished the one before, which gives these
//! guarantees:
//!
//! - A store is copied only while all its members are stopped for good, and from the member with
//!   the longest log.
//! - k3s starts on one store only once no board can start it on the other.
//!
//! # Stages
//!
//! Each board records its stage in `/var/lib/bramble-handover/journal.json`, format 1. In the
//! stages in brackets, `k3s.service.d/bramble-hold.conf` fails every start of k3s.
//!
//! ```text
//! switch      etcd -> prepared -> [held -> converted -> retired -> installed]
//!                  -> started -> serving -> bramble
//! leave       bramble -> [paused -> drained -> restored] -> releasing -> released -> etcd
//! no writes   prepared ... installed, or drained -> [reverting -> reverted]
//!                  -> releasing -> released -> etcd
//! no servers  bramble -> released -> etcd
//! no restore  [paused, drained or restored -> installed] -> started
//! ```
//!
//! Only the board with the highest last term and index converts or restores, because its log has
//! every acknowledged write. The others join it. k3s can still run outside its unit, so a board
//! verifies its stage before each step. If etcd's log has grown, `held` and `converted` count as
//! `prepared`, and the conversion is repeated. A start on the restored etcd makes `restored` count
//! as `releasing`.
//!
//! At `installed`, each board records the revision of the conversion or, without a coordinator, the
//! revision at which it has joined. A later write makes that stage count as `started`. A running
//! store shows only its new keys, so `revert` first stops it and reads its history, and such boards
//! revert before the others. Once any board is `reverting` or `releasing`, both commands complete
//! the return to etcd.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::protocol::{Report, Step};
use crate::board::model::journal::Direction;
use crate::board::model::k3s::Stage;
use crate::board::model::k3s::handover::IF_LOST;
use crate::terminal::{Result, failure};

/// The number of servers that a switch takes.
pub const SERVERS: RangeInclusive<usize> = 2..=5;

/// A step, and the indexes of the boards that take it at the same time.
pub type Round = (Step, Vec<usize>);

/// Checks that the boards, which have these `names`, are exactly one cluster, and can go to `goal`.
pub fn check(names: &[&str], reports: &[Report], goal: Direction) -> Result<()> {
    let boards = Boards(reports);
    let named = BTreeSet::from_iter(names.iter().copied());
    for (name, Report { record, .. }) in names.iter().zip(reports) {
        let recorded =
            BTreeSet::from_iter(record.boards.iter().filter_map(|board| board.split('=').next()));
        if record.stage != Stage::Etcd && recorded != named {
            return Err(failure(format!(
                "{name} belongs to these boards, so name them all: {}",
                record.boards.join(" ")
            ))
            .remedy(IF_LOST));
        }
    }
    if is_deserted(reports) {
        let remedy = "To continue it, follow `sudo bramble status` on each. To give it up, run `bramble k3s leave --ssh`";
        let refusal = failure("these boards hold a cluster that no k3s server uses").remedy(remedy);
        return if goal == Direction::Leave { Ok(()) } else { Err(refusal) };
    }
    let is_on_etcd =
        |stage: Stage| matches!(stage, Stage::Etcd | Stage::Prepared) || stage.is_returning();
    if let Some(&at) = boards.at(&[Stage::Etcd]).first()
        && !reports.iter().all(|report| is_on_etcd(report.record.stage))
    {
        return Err(failure(format!("{} has no record of the other boards' switch", names[at]))
            .remedy(IF_LOST));
    }
    if boards.any(&[Stage::Bramble])
        && !reports.iter().all(|report| {
            report.record.stage.runs_bramble() || report.record.stage == Stage::Paused
        })
    {
        return Err(failure(
            "some of these boards run a Bramble cluster that the others are not part of",
        ));
    }
    if is_returning(reports) && boards.any(&[Stage::Started, Stage::Serving, Stage::Paused]) {
        return Err(failure("k3s was started by hand, so both etcd and Bramble may have new writes")
            .remedy("To keep etcd's, run `sudo bramble k3s step pause` and then `drain` on the boards that run Bramble"));
    }
    let start = if goal == Direction::Switch { Stage::Etcd } else { Stage::Bramble };
    if let Some((at, obstacle)) =
        boards.at(&[start]).into_iter().find_map(|at| Some((at, reports[at].obstacle.as_ref()?)))
    {
        return if is_returning(reports) {
            Ok(())
        } else {
            Err(obstacle.clone().within(&format!("on {},", names[at])))
        };
    }
    check_servers(names, reports, goal)?;
    if boards.all(&[start]) { check_members(names, reports) } else { Ok(()) }
}

/// Boards without a record must use the datastore of their stage, and must be able to join each
/// other before they leave Bramble.
fn check_servers(names: &[&str], reports: &[Report], goal: Direction) -> Result<()> {
    let servers = Vec::from_iter(
        names
            .iter()
            .zip(reports)
            .filter_map(|(name, report)| Some((name, report.server.as_ref()?))),
    );
    let end = if goal == Direction::Switch { Stage::Bramble } else { Stage::Etcd };
    let is_leaving = goal == Direction::Leave && Boards(reports).all(&[Stage::Bramble]);
    for (name, server) in &servers {
        if Boards(reports).all(&[end]) && server.has_reached != Some(goal) {
            return Err(failure(format!(
                "k3s on {name} has a datastore that this command does not move"
            ))
            .hint("see `sudo bramble k3s status` there"));
        }
        let (first_name, first) = servers[0];
        if let Some((setting, _)) =
            server.critical.iter().find(|own| is_leaving && !first.critical.contains(own))
        {
            return Err(failure(format!(
                "k3s's setting {setting} differs between {first_name} and {name}, which etcd's servers refuse"
            ))
            .hint("align it"));
        }
    }
    Ok(())
}

/// Each member of the cluster must be one of the boards.
fn check_members(names: &[&str], reports: &[Report]) -> Result<()> {
    let servers = reports.iter().filter(|report| report.server.is_some()).count();
    let views = Vec::from_iter(
        names
            .iter()
            .zip(reports)
            .filter_map(|(name, report)| Some((name, report.membership.as_ref()?))),
    );
    for (name, view) in &views {
        for (other_name, other) in views.iter().filter(|(other, _)| other != name) {
            if other.cluster_id != view.cluster_id || other.own_id == view.own_id {
                return Err(failure(format!(
                    "{name} and {other_name} are not two members of one cluster"
                )));
            }
            if view.keys.zip(other.keys).is_some_and(|(own, other)| own != other) {
                return Err(failure(format!(
                    "k3s has other CAs or keys on {name} than on {other_name}"
                ))
                .hint("finish their rotation, and restart k3s"));
            }
        }
        if let Some((_, missing)) =
            view.members.iter().find(|(id, _)| views.iter().all(|(_, view)| view.own_id != *id))
        {
            return Err(failure(format!("{missing} is a member too"))
                .hint("name it, or remove it from the cluster"));
        }
        if view.api_servers > servers {
            return Err(failure(format!(
                "{} API servers use the datastore, but these boards run only {servers}",
                view.api_servers
            )));
        }
    }
    if servers == 0 { Err(failure("none of these boards runs a k3s server")) } else { Ok(()) }
}

/// Whether all servers have been uninstalled, so that `leave` has no data to move.
pub fn is_deserted(reports: &[Report]) -> bool {
    Boards(reports).any(&[Stage::Bramble])
        && reports.iter().all(|report| report.is_deserted || report.record.stage == Stage::Released)
}

/// Whether a return to etcd has come too far to be turned around.
pub fn is_returning(reports: &[Report]) -> bool {
    reports.iter().any(|report| report.record.stage.is_returning())
}

/// The next round towards `goal`, or `None` at the end. A return to etcd that [`is_returning`] is
/// completed, whatever the goal.
pub fn next(reports: &[Report], goal: Direction) -> Result<Option<Round>, String> {
    let boards = Boards(reports);
    if goal == Direction::Leave || is_returning(reports) {
        boards.towards_etcd()
    } else {
        boards.towards_bramble()
    }
}

#[derive(Clone, Copy)]
struct Boards<'a>(&'a [Report]);

impl Boards<'_> {
    fn towards_bramble(self) -> Result<Option<Round>, String> {
        // An interrupted run on another machine has had another CA.
        let has_one_ca = self.0.iter().all(|report| report.record.ca == self.0[0].record.ca);
        if self.any(&[Stage::Etcd]) || self.all(&[Stage::Prepared]) && !has_one_ca {
            return Ok(self.round(Step::Prepare(Vec::new())));
        }
        if let Some(round) = self.round(Step::Hold).or_else(|| self.round(Step::Resume)) {
            return Ok(Some(round));
        }
        let source = self.most_advanced();
        let record = &self.0[source].record;
        let join = Step::Install(false, record.converted);
        Ok(match record.stage {
            Stage::Held => Some((Step::Convert, vec![source])),
            _ if self.any(Step::Retire.stages()) => self.round(Step::Retire),
            Stage::Retired if record.converted.is_none() => {
                return Err("the most advanced member was retired, but not converted".into());
            }
            Stage::Retired => Some((Step::Install(true, record.converted), vec![source])),
            // Raft adds one member at a time, and a backup's new destination restarts one.
            _ => self
                .first(join)
                .or_else(|| self.round(Step::Start))
                .or_else(|| self.first(Step::Finish)),
        })
    }

    fn towards_etcd(self) -> Result<Option<Round>, String> {
        if is_deserted(self.0) {
            return Ok(self.round(Step::Abandon));
        }
        if self.any(&[Stage::Releasing, Stage::Released]) && !self.any(&[Stage::Reverting]) {
            return Ok(self.complete_etcd());
        }
        if is_returning(self.0) || self.can_revert() {
            // Bramble's members go first, because they refuse if they find a write, and a board
            // that has reverted cannot turn around.
            let members =
                self.any(&[Stage::Installed]).then(|| (Step::Revert, self.at(&[Stage::Installed])));
            return Ok(members
                .or_else(|| self.round(Step::Revert))
                .or_else(|| self.round(Step::Release)));
        }
        if self.any(&[Stage::Retired]) {
            return Err("k3s has used Bramble before all boards have joined it, so the switch must be completed first".into());
        }
        let converted = self.0.iter().filter_map(|report| report.record.converted).max();
        if let Some(round) = self.round(Step::Pause).or_else(|| self.round(Step::Drain(converted)))
        {
            return Ok(Some(round));
        }
        // Any majority has every acknowledged write.
        if self.0.iter().filter(|report| report.record.log_end.is_some()).count()
            <= self.0.len() / 2
        {
            return Err("too few of Bramble's stores can be read".into());
        }
        // k3s restores more reliably on a server that has joined no other.
        let contents = |at: usize| self.0[at].record.log_end.and_then(|end| end.contents);
        let complete = (0..self.0.len()).filter(|at| {
            contents(*at).is_some() && contents(*at) == contents(self.most_advanced())
        });
        let seed =
            complete.filter_map(|at| Some((self.0[at].server.as_ref()?.has_joined, at))).min();
        let (_, seed) = seed.ok_or("no board with a k3s server has the newest data")?;
        Ok(Some((
            if self.0[seed].record.stage == Stage::Restored {
                Step::Release
            } else {
                Step::Restore
            },
            vec![seed],
        )))
    }

    /// The steps after the first start on etcd, which takes one learner at a time. A server that
    /// fails to join delays only its followers.
    fn complete_etcd(self) -> Option<Round> {
        let starting = self.at(&[Stage::Reverted, Stage::Releasing]);
        let running =
            self.at(&[Stage::Released]).into_iter().find_map(|at| self.0[at].server.as_ref());
        let is_blocked = |at: &usize| {
            let followed =
                self.0[*at].server.as_ref().and_then(|server| self.0.get(server.follows?));
            followed.is_some_and(|report| report.record.stage != Stage::Released)
        };
        let next = self.at(&[Stage::Drained, Stage::Restored]).into_iter().min_by_key(is_blocked);
        match running.zip(next.filter(|at| starting.is_empty() || !is_blocked(at))) {
            Some((server, at)) => Some((Step::Join(server.authority.clone()), vec![at])),
            None if starting.is_empty() => self.round(Step::Clean),
            None => Some((Step::Release, starting)),
        }
    }

    /// Whether the old members of etcd still have every write.
    fn can_revert(self) -> bool {
        let is_unchanged = |Report { record, .. }: &Report| {
            record.etcd_member.is_some() && record.log_end.is_some_and(|end| end.is_unchanged)
        };
        self.0.iter().all(|report| !report.record.has_served)
            || self.all(&[Stage::Drained]) && self.0.iter().all(is_unchanged)
    }

    /// In a tie, a board that has converted stays the choice.
    fn most_advanced(self) -> usize {
        let rank = |at: &usize| {
            (
                self.0[*at].record.log_end.map(|end| (end.term, end.index)),
                self.0[*at].record.converted,
            )
        };
        (0..self.0.len()).rev().max_by_key(rank).expect("there are boards")
    }

    fn at(self, stages: &[Stage]) -> Vec<usize> {
        (0..self.0.len()).filter(|at| stages.contains(&self.0[*at].record.stage)).collect()
    }

    fn any(self, stages: &[Stage]) -> bool {
        !self.at(stages).is_empty()
    }

    fn all(self, stages: &[Stage]) -> bool {
        self.at(stages).len() == self.0.len()
    }

    /// `step` on all boards that accept it, if any does.
    fn round(self, step: Step) -> Option<Round> {
        let boards = self.at(step.stages());
        (!boards.is_empty()).then_some((step, boards))
    }

    fn first(self, step: Step) -> Option<Round> {
        self.round(step).map(|(step, boards)| (step, boards[..1].to_vec()))
    }
}
