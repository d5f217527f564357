//! `undo`: writes deleted and terminating objects back to the store as they were, with their UIDs,
//! owners, status and field managers.
//!
//! | Module | Job |
//! |---|---|
//! | [`args`] | Arguments and help |
//! | [`cluster`] | Decode the known objects |
//! | [`deletions`], [`gitops`], [`mistakes`] | Find each deletion and its cause; group them |
//! | [`choice`] | Search for the named mistake, or ask the operator |
//! | [`admission`], [`formats`], [`addresses`], [`rescue`] | Decide whether one object can return, and in which form |
//! | [`files`], [`refill`] | Decide how a deleted volume returns; restore its files |
//! | [`hazards`], [`workloads`] | Find what it could harm; count Pods |
//! | [`mod@plan`], [`order`] | Decide what to write, and when |
//! | [`controllers`] | Decide how to restart the controller manager |
//! | [`report`], [`command_lines`] | Describe that; build the commands to print |
//! | [`execution`], [`election`], [`mod@write`] | Stop the controller manager, and write |
//! | [`probe`], [`outcome`] | Observe and judge the result |
//!
//! `kubectl apply` would lose an object's UID, owners, status and field managers. Writing the
//! stored bytes bypasses the API server, so the command makes its checks itself (`admission.rs`).
//! They follow the source of Kubernetes 1.37.
//!
//! # Known limits
//!
//! - Where undo cannot restart the controller manager, that can still delete an object after the
//!   observation.
//! - Operators keep running. One can finish a finalizer that it has begun, also outside the
//!   cluster, or create a new Secret first, which the command names.
//! - Between the rescue of a namespace or a manager and the exit of the controller manager, a GitOps
//!   controller can create a deleted owner or namespace again. Its old claims are then left out.
//! - An object that was both created and deleted in a gap of the history is unknown, so only the
//!   gap is named.
//! - If a moment is named, a custom resource can return from before a gap with an outdated status,
//!   and its operator may repeat work.
//! - An object that a deleted Namespace or PersistentVolume owns in another namespace does not join
//!   the mistake, if it is collected and also compacted while the command waits for an answer.
//! - If Helm's record cannot be decrypted, its last value but one returns. With delete hooks, that
//!   is still `uninstalling`, and needs `helm rollback`.

mod addresses;
mod admission;
mod args;
mod choice;
mod cluster;
mod command_lines;
mod controllers;
mod deletions;
mod election;
mod execution;
mod files;
mod formats;
mod gitops;
mod hazards;
mod mistakes;
mod order;
mod outcome;
mod plan;
mod probe;
mod refill;
mod report;
mod rescue;
mod workloads;
mod write;

use std::collections::BTreeSet;

use bramble_core::backup::At;
use bramble_core::go::format_bytes;
use bramble_core::pb::etcdserverpb::{MemberListRequest, StatusRequest};

use super::names::{CLAIMS, Name, enumerate};
use super::past::{Past, Scope};
use super::server::Server;
use super::source::KeySource;
use crate::board::k3s::pause;
use crate::board::model::journal::Arguments;
use crate::board::operation::{self, Invocation, Kind};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::output::Format;
use crate::terminal::{self, CommandError, Consent, Plan, Question, Result, failure, print_lines};
pub use args::Undo;
use choice::Choice;
use cluster::Cluster;
use controllers::{ControlPlane, ControllerRestart};
use execution::Execution;
use mistakes::Mistake;
use plan::UndoPlan;
use refill::Refills;

impl Run for Undo {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let mut query = self.query()?;
        let is_direct = query.has_name() || self.consent().yes;
        if is_direct {
            Format::require_simple(line, "undo")?;
        }
        let view = self.view();
        view.identities()?;
        let source = KeySource::Server(Box::new(Server::open(line)?));
        let past = Past::new(&view, Scope::Undo);
        let cluster = Cluster { past };
        let mut command = UndoCommand {
            line,
            consent: self.consent(),
            source,
            cluster,
            refills: Refills::default(),
            shown: Vec::new(),
        };
        // The key history comes first, because the next compaction may take it.
        command.catch_up()?;
        if view.keyring.borrow().is_some() {
            view.locate_carried_keys(line);
        }
        let chosen = if is_direct {
            command.find(&mut query).map(Some)
        } else {
            command.choose(&mut query.since)
        };
        let Ok(Some(Choice { mut mistake, uncovered })) = chosen else {
            // The deletion may no longer be in the history, but k3s must run again.
            if is_noted(query.since) {
                pause::close_interrupted(&command.invocation())?;
            }
            return chosen.map(drop);
        };
        mistake.undone_from = command.cluster.past.versions.end();
        command.undo(&mut mistake, query.since)?;
        uncovered.map_or(Ok(()), Err)
    }
}

/// One run of `undo`.
struct UndoCommand<'a> {
    line: &'a CommandLine,
    consent: Consent,
    source: KeySource,
    cluster: Cluster<'a>,
    refills: Refills,
    /// The lines that need not be printed again.
    shown: Vec<String>,
}

/// A plan, as the operator sees it.
struct UndoProposal {
    description: Plan,
    objects: BTreeSet<Name>,
    /// `None` if the mistake needs no restart.
    restart: Option<ControllerRestart>,
}

impl UndoCommand<'_> {
    /// Reads the API server's keys, and the server's new writes.
    fn catch_up(&mut self) -> Result<()> {
        self.cluster.past.view.load_keyring(&server(&mut self.source).session.endpoints());
        self.cluster.past.read_server(&mut self.source)?;
        Ok(())
    }

    /// It has no endpoints, because the survey of the control plane has shown whether the store is
    /// this board's.
    fn invocation(&self) -> Invocation {
        Invocation { consent: self.consent, endpoints: Vec::new() }
    }

    fn undo(&mut self, mistake: &mut Mistake, since: Option<At>) -> Result<()> {
        let view = self.cluster.past.view;
        mistake.wants_last_values = since.is_none() && has_rival_values(&self.cluster, mistake);
        let mut plane = ControlPlane::survey(&mut self.source, view)?;
        if is_noted(since) || is_noted(Some(At::Revision(mistake.intact_at))) {
            plane.is_interrupted = true;
            if plane.restart() != ControllerRestart::K3s {
                pause::close_interrupted(&self.invocation())?;
            }
        }
        self.ask_about_volumes(mistake)?;
        self.examine_files(mistake)?;
        if self.consent.can_ask() && !self.consent.dry_run {
            self.refills.ask_about_agents(&mut mistake.files)?;
        }
        let Some(UndoProposal { description, objects, restart }) =
            self.propose(mistake, since, &plane)?
        else {
            return Ok(());
        };
        let invocation = self.invocation();
        let arguments = command_lines::arguments(mistake, view);
        let execution = Execution::new(self, mistake, objects);
        let execute_if =
            |is_agreed| if is_agreed { execution.run(&plane, restart) } else { Ok(()) };
        if restart == Some(ControllerRestart::K3s) {
            operation::run(Kind::Undo, Some(arguments), &invocation, |_, operation| {
                execute_if(operation.agree(&description)?.is_some())
            })
        } else {
            execute_if(invocation.consent.agree(&description)?)
        }
    }

    /// Lets an operator give up the released volumes for whose sake the workloads would be
    /// withheld.
    fn ask_about_volumes(&mut self, mistake: &mut Mistake) -> Result<()> {
        if !self.consent.can_ask() || self.consent.dry_run {
            return Ok(());
        }
        let plan = plan(&self.cluster, mistake)?;
        if plan.spared.is_empty() {
            return Ok(());
        }
        print_lines("", report::endangered_volumes(&self.cluster, &plan));
        println_escaped!(
            "The provisioner may be among the deleted workloads. If you answer no, they return only once no such volume is left."
        );
        if terminal::is_confirmed("Give up these files?")? {
            mistake.abandoned_volumes = plan.spared.into_iter().cloned().collect();
        }
        // The operator may have retained the volumes meanwhile.
        self.catch_up()
    }

    /// Examines the directories of the returning claims' volumes, once each. Returns all those volumes.
    fn examine_files(&mut self, mistake: &mut Mistake) -> Result<Vec<Name>> {
        // A plan is expensive, and most undos involve no deleted claim.
        let versions = &self.cluster.past.versions;
        let mut claims = versions.names_from(Name::cluster_wide(CLAIMS, ""));
        if claims.all(|name| self.cluster.exists(name)) {
            return Ok(Vec::new());
        }
        let reclaimed = plan(&self.cluster, mistake)?.reclaimed;
        let new = Vec::from_iter(
            reclaimed.iter().copied().filter(|name| !mistake.files.contains_key(name)),
        );
        if !new.is_empty() {
            // The user may lack the permission for this request.
            let list = server(&mut self.source).session.call(&MemberListRequest::default());
            let members = Vec::from_iter(
                list.iter().flat_map(|list| &list.members).map(|member| member.name.to_lowercase()),
            );
            let command = command_lines::repeat_command(mistake, self.cluster.past.view);
            self.refills.examine(&self.cluster, &new, &members, &command, &mut mistake.files);
        }
        Ok(reclaimed.into_iter().cloned().collect())
    }

    /// Describes the plan. If there is nothing to do, it prints that, and returns `None`.
    fn propose(
        &mut self,
        mistake: &Mistake,
        since: Option<At>,
        plane: &ControlPlane,
    ) -> Result<Option<UndoProposal>> {
        let cluster = &self.cluster;
        let plan = plan(cluster, mistake)?;
        let has_work = plan.has_work() || plane.is_interrupted;
        let restart =
            (has_work && plan.needs_restart || plane.is_interrupted).then(|| plane.restart());
        let survivors =
            plan.changed_survivors(cluster, first_revision(&cluster.past, mistake, since));
        let mut lines = vec![format!("Deleted: {}", report::headline(cluster, mistake))];
        lines.extend(report::summary(cluster, mistake, &plan, &survivors));
        lines.extend(self.refills.describe(&plan.reclaimed));
        lines.extend(restart.map(report::restart));
        self.shown = report::warnings(cluster, &plan);
        lines.extend(self.shown.iter().cloned());
        // Otherwise they end the output.
        if !has_work || !self.consent.yes || self.consent.dry_run {
            lines.extend(report::omissions(cluster, &plan));
        }
        if !has_work {
            print_lines("", lines);
            if let missing @ [_, ..] = &Vec::from_iter(plan.missing())[..] {
                let cause = format!("not everything is back: {}", enumerate(missing));
                return Err(failure(cause)
                    .unchanged()
                    .remedy("Take any steps above. To see what remains, run: sudo bramble undo"));
            }
            println_escaped!(
                "Nothing is left to undo of this deletion. To list the others, run: sudo bramble undo"
            );
            return Ok(None);
        }
        check_store(server(&mut self.source), &plan)?;
        Ok(Some(UndoProposal {
            description: Plan {
                lines,
                risks: Vec::new(),
                question: Question::Always("Undo it?".into()),
            },
            objects: plan.rescues.iter().chain(&plan.steps).map(|step| step.name.clone()).collect(),
            restart,
        }))
    }
}

/// Whether this board's journal has an interrupted undo that goes back to `since`, or that names
/// no moment either.
fn is_noted(since: Option<At>) -> bool {
    let Some(noted) = Arguments::read(Kind::Undo.name()) else { return false };
    match since {
        Some(At::Revision(revision)) => noted.since == Some(revision),
        Some(At::Time(_)) => false,
        None => noted.since.is_none(),
    }
}

/// Whether an object of `mistake` may have had a later value, in a gap or as another object of the
/// same name.
fn has_rival_values(cluster: &Cluster<'_>, mistake: &Mistake) -> bool {
    let versions = &cluster.past.versions;
    let was_recreated = |name: &Name| versions.generations(name).nth(1).is_some();
    // Finding the deletions is expensive, and most histories have neither.
    if versions.gaps().next().is_none() && !versions.names().any(was_recreated) {
        return false;
    }
    let deletions = deletions::find(cluster);
    let members = mistake.members(&deletions);
    members.iter().any(|member| member.may_be_outdated(cluster))
        || members.array_windows().any(|[old, new]| old.name == new.name && old.uid != new.uid)
}

fn server(source: &mut KeySource) -> &mut Server {
    source.server().expect("an undo has a server")
}

fn plan<'c>(cluster: &'c Cluster<'c>, mistake: &Mistake) -> Result<UndoPlan<'c>> {
    let plan = UndoPlan::new(cluster, &deletions::find(cluster), mistake);
    cluster.past.values.check()?;
    Ok(plan)
}

/// The revision to which the operator wants to return.
fn first_revision(past: &Past<'_>, mistake: &Mistake, at: Option<At>) -> i64 {
    at.map_or(i64::MAX, |at| past.clock.last_before(at)).min(mistake.intact_at)
}

/// Fails unless the store can take the plan. At its quota, it would refuse Kubernetes's writes too.
fn check_store(server: &mut Server, plan: &UndoPlan<'_>) -> Result<()> {
    if server.may_be_stale {
        return Err(failure("this member cannot write")
            .unchanged()
            .remedy("Run: sudo bramble status"));
    }
    // The user may lack the permission for this request.
    let Ok(status) = server.session.call(&StatusRequest {}) else { return Ok(()) };
    // Pages can be half empty.
    let needed = 2 * plan.steps.iter().map(|step| i64::from(step.candidate.bytes())).sum::<i64>();
    if status.db_size_quota > 0 && status.db_size_in_use + needed > status.db_size_quota {
        let cause = format!(
            "the objects need up to {}, which would exceed the store's quota",
            format_bytes(needed.unsigned_abs())
        );
        return Err(failure(cause).unchanged().remedy("Raise the quota, or undo fewer objects"));
    }
    Ok(())
}
