//! `undo`: writes deleted and terminating objects back to the store as they were, with their UIDs, owners, status and field managers.
//!
//! | Module | Job |
//! |---|---|
//! | [`args`] | Arguments and help |
//! | [`cluster`] | Decode the known objects |
//! | [`deletions`], [`mistakes`] | Find each deletion and its cause; group them |
//! | [`choice`] | Search for the named mistake, or ask the operator |
//! | [`admission`], [`formats`], [`addresses`], [`rescue`] | Decide whether one object can return, and in which form |
//! | [`mod@plan`], [`order`] | Decide what to write, and when |
//! | [`report`] | Describe that |
//! | [`mod@write`] | Write it |
//!
//! Only this file, [`choice`] and [`mod@write`] talk to the server. `docs/internals/undo.md` gives the reasons for the rules.

mod addresses;
mod admission;
mod args;
mod choice;
mod cluster;
mod deletions;
mod formats;
mod mistakes;
mod order;
mod plan;
mod report;
mod rescue;
mod write;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bramble_core::backup::At;
use bramble_core::go::format_bytes;
use bramble_core::host::system_time;
use bramble_core::pb::etcdserverpb::StatusRequest;

use super::api_server;
use super::lifecycle::is_terminating;
use super::names::{Name, enumerate};
use super::past::{Past, Scope};
use super::server::Server;
use super::source::Source;
use crate::frontend::flags::CommandLine;
use crate::frontend::native::Run;
use crate::frontend::output::Format;
use crate::terminal::{CommandError, Consent, Exit, Plan, Question, Result, failure, print_lines};
pub use args::Undo;
use cluster::Cluster;
use mistakes::Mistake;
use plan::UndoPlan;
use write::Writer;

/// A deletion that takes longer is taken to be stuck. Pods have 30 seconds to end.
const MAX_DELETION_TIME: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A controller that has deleted nothing for this long has ended its pass.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// How many plans one run may begin to write.
const MAX_ROUNDS: usize = 20;
const REPEAT: &str = "Run the same command again";

impl Run for Undo {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        let query = self.query()?;
        let is_direct = query.has_name() || self.consent().yes;
        if is_direct {
            Format::require_simple(line, "undo")?;
        }
        let view = self.view();
        view.identities()?;
        let server = Server::open(line)?;
        let cluster = Cluster {
            past: Past::new(&view, Scope::Objects(|name| name.resource != "nodes")),
            keyring: api_server::keyring(&server.session.endpoints()),
        };
        let mut command =
            Command { line, consent: self.consent(), source: Source::Server(Box::new(server)), cluster, shown: Vec::new() };
        // The key history comes first, because the next compaction may take it.
        command.catch_up()?;
        let chosen = if is_direct { Some(command.find(&query)?) } else { command.choose(query.since)? };
        let Some(mut mistake) = chosen else { return Ok(()) };
        mistake.undone_from = command.cluster.past.versions.end();
        match command.propose(&mistake, query.since)? {
            Some(agreed) => Ok(command.carry_out(&mistake, &agreed)?),
            None => Ok(()),
        }
    }
}

/// One run of `undo`.
struct Command<'a> {
    line: &'a CommandLine,
    consent: Consent,
    source: Source,
    cluster: Cluster<'a>,
    /// The lines that need not be printed again.
    shown: Vec<String>,
}

impl Command<'_> {
    fn catch_up(&mut self) -> Result<()> {
        Ok(self.cluster.past.read_server(&mut self.source)?)
    }

    /// Shows the plan. Returns the objects that the operator has agreed to, or `None` if nothing is to be written.
    fn propose(&mut self, mistake: &Mistake, since: Option<At>) -> Result<Option<BTreeSet<Name>>> {
        let cluster = &self.cluster;
        let plan = plan(cluster, mistake)?;
        let survivors = plan.changed_survivors(cluster, first_revision(&cluster.past, mistake, since));
        let mut lines = vec![format!("Deleted: {}", report::headline(cluster, mistake))];
        lines.extend(report::summary(cluster, mistake, &plan, &survivors));
        self.shown = report::warnings(cluster, &plan);
        lines.extend(self.shown.iter().cloned());
        let objects = BTreeSet::from_iter(plan.rescues.iter().chain(&plan.steps).map(|step| step.name.clone()));
        let has_work = !objects.is_empty() || !awaited(&plan).is_empty();
        // Otherwise they end the output.
        if !has_work || !self.consent.yes || self.consent.dry_run {
            lines.extend(report::omissions(cluster, &plan));
        }
        if !has_work {
            print_lines("", lines);
            check_is_complete(plan.missing()).map_err(CommandError::unchanged)?;
            println_escaped!("Nothing is left to undo of this deletion. To list the others, run: sudo bramble undo");
            return Ok(None);
        }
        check_store(server(&mut self.source), &plan)?;
        let is_agreed = self.consent.agree(&Plan { lines, risks: Vec::new(), question: Question::Always("Undo it?".into()) })?;
        Ok(is_agreed.then_some(objects))
    }

    /// Writes, and then reports what the store really holds.
    fn carry_out(&mut self, mistake: &Mistake, agreed: &BTreeSet<Name>) -> Result<()> {
        let mut writer = Writer::default();
        let result = self.write(mistake, &mut writer);
        let written = BTreeSet::from_iter(writer.written);
        let count = report::objects(written.len());
        let emptied = result.map_err(|error| error.outcome(format!("At least {count} returned")).remedy(REPEAT))?;
        println_lossy!("Brought back {count}.");
        let skipped = Vec::from_iter(agreed.difference(&written));
        if !skipped.is_empty() {
            println_escaped!("Warning: the cluster has changed meanwhile, so these were not written: {}.", enumerate(&skipped));
        }
        let plan = plan(&self.cluster, mistake)?;
        print_lines("", report::omissions(&self.cluster, &plan));
        let is_lost = |name: &&Name| self.cluster.current(name).is_none_or(|object| is_terminating(&object));
        check_is_complete(written.union(agreed).filter(is_lost).chain(plan.missing()).collect())?;
        if !emptied.is_empty() {
            let cause = format!("the files of {} are missing", enumerate(&Vec::from_iter(&emptied)));
            return Err(
                failure(cause).remedy("Copy them from your own backup into the new volumes, which `kubectl get pv` lists")
            );
        }
        Ok(())
    }

    /// Plans again on the latest state after each step, until nothing is left to write. Returns the claims that have lost their files.
    fn write(&mut self, mistake: &Mistake, writer: &mut Writer) -> Result<BTreeSet<Name>> {
        let started = Instant::now();
        let mut emptied = BTreeSet::new();
        let mut last_loss = 0;
        let mut quiet_since = started;
        let mut has_rescued = false;
        let mut rounds = 0;
        while rounds < MAX_ROUNDS {
            self.catch_up()?;
            self.cluster.keyring = api_server::keyring(&server(&mut self.source).session.endpoints());
            let plan = plan(&self.cluster, mistake)?;
            print_new(report::warnings(&self.cluster, &plan), &mut self.shown);
            if std::mem::replace(&mut last_loss, plan.last_loss) != plan.last_loss {
                quiet_since = Instant::now();
            }
            let session = &mut server(&mut self.source).session;
            let awaited = if started.elapsed() < MAX_DELETION_TIME { awaited(&plan) } else { Vec::new() };
            let is_settling =
                quiet_since.elapsed() < SETTLE_TIME && (plan.may_be_emptying() || has_rescued && plan.rescues.is_empty());
            if is_settling {
                print_new(vec!["Waiting until Kubernetes deletes no further object.".to_owned()], &mut self.shown);
                std::thread::sleep(POLL_INTERVAL);
            } else if !plan.rescues.is_empty() {
                writer.rescue(session, &self.cluster, &plan)?;
                has_rescued = true;
                quiet_since = Instant::now();
                rounds += 1;
            } else if !plan.steps.is_empty() {
                emptied.extend(plan.emptied().into_iter().cloned());
                writer.write(session, &self.cluster, &plan)?;
                quiet_since = Instant::now();
                rounds += 1;
            } else if !awaited.is_empty() {
                print_new(vec![format!("Waiting for Kubernetes to finish deleting {}.", enumerate(&awaited))], &mut self.shown);
                std::thread::sleep(POLL_INTERVAL);
            } else {
                return Ok(emptied);
            }
        }
        Err(failure("other clients keep changing or deleting the objects of this undo"))
    }
}

/// The deletions that must end first, unless they seem stuck.
fn awaited<'c>(plan: &UndoPlan<'c>) -> Vec<&'c Name> {
    let oldest = system_time().checked_sub(MAX_DELETION_TIME);
    plan.awaited.iter().filter(|(_, began)| **began > oldest).map(|(name, _)| *name).collect()
}

fn check_is_complete(missing: BTreeSet<&Name>) -> Result<()> {
    if missing.is_empty() {
        return Ok(());
    }
    let cause = format!("not everything is back: {}", enumerate(&Vec::from_iter(missing)));
    Err(failure(cause).remedy("Take any steps above. To see what remains, run: sudo bramble undo"))
}

fn print_new(mut lines: Vec<String>, shown: &mut Vec<String>) {
    lines.retain(|line| !shown.contains(line));
    print_lines("", &lines);
    shown.extend(lines);
}

fn server(source: &mut Source) -> &mut Server {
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
        return Err(failure("this member cannot write").unchanged().remedy("Run: sudo bramble status"));
    }
    // The user may lack the permission for this request.
    let Ok(status) = server.session.call(&StatusRequest {}) else { return Ok(()) };
    // Pages can be half empty.
    let needed = 2 * plan.steps.iter().map(|step| i64::from(step.candidate.put.value.bytes)).sum::<i64>();
    if status.db_size_quota > 0 && status.db_size_in_use + needed > status.db_size_quota {
        let cause =
            format!("the objects need up to {}, which would exceed the store's quota", format_bytes(needed.unsigned_abs()));
        return Err(failure(cause).unchanged().remedy("Raise the quota, or undo fewer objects"));
    }
    Ok(())
}
