//! `undo`: writes deleted objects back to the store as they were, with their UIDs, owners, status and field managers.
//!
//! | Module | Job |
//! |---|---|
//! | [`args`] | Arguments and help |
//! | [`cluster`] | Decode the known objects |
//! | [`deletions`], [`mistakes`] | Find each deletion and its cause; group them |
//! | [`admission`], [`formats`], [`addresses`] | Decide whether one object can return |
//! | [`mod@plan`], [`order`] | Decide what to write, and when |
//! | [`report`] | Describe that |
//! | [`mod@write`] | Write it |
//!
//! Only this file and [`mod@write`] talk to the server. `docs/internals/undo.md` gives the reasons for the rules.

mod addresses;
mod admission;
mod args;
mod cluster;
mod deletions;
mod formats;
mod mistakes;
mod order;
mod plan;
mod report;
mod write;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bramble_core::backup::{At, format_time};
use bramble_core::go::format_bytes;
use bramble_core::host::system_time;
use bramble_core::pb::etcdserverpb::StatusRequest;

use super::api_server;
use super::names::{NAMESPACES, Name, enumerate};
use super::past::{Backups, DEFAULT_SPAN, Past, Relation, Scope};
use super::server::Server;
use super::source::Source;
use crate::frontend::flags::CommandLine;
use crate::frontend::format::Listing;
use crate::frontend::native::Run;
use crate::frontend::output::{Format, Output};
use crate::frontend::saved_state::print_warnings;
use crate::terminal::{self, Consent, Exit, Plan, Question, Result, failure, print_lines};
pub use args::Undo;
use cluster::Cluster;
use mistakes::{Mistake, Query};
use plan::UndoPlan;
use write::Writer;

/// A deletion that takes longer is taken to be stuck. Pods have 30 seconds to end.
const MAX_DELETION_TIME: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many plans may be outdated before they have written anything.
const MAX_FRUITLESS_PLANS: usize = 5;
const REPEAT: &str = "Run the same command again";

impl Run for Undo {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        let query = self.query()?;
        if query.has_name() {
            Format::require_simple(line, "undo")?;
        }
        let view = self.view();
        view.identities()?;
        let server = Server::open(line)?;
        let cluster = Cluster {
            past: Past::new(&view, Scope::Objects(|name| name.resource != "nodes"))?,
            keyring: api_server::keyring(&server.session.endpoints()),
        };
        let mut command = Command { line, consent: self.consent(), source: Source::Server(Box::new(server)), cluster };
        // The key history comes first, because the next compaction may take it.
        command.catch_up()?;
        let mistake = if query.has_name() { Some(command.find(&query)?) } else { command.choose(query.at)? };
        let Some(mistake) = mistake else { return Ok(()) };
        command.await_deletion(&mistake)?;
        match command.propose(&mistake, query.at)? {
            Some(agreement) => Ok(command.carry_out(&mistake, agreement)?),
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
}

/// The objects and warnings shown to the operator for confirmation.
struct Agreement {
    objects: BTreeSet<Name>,
    warnings: Vec<String>,
}

impl Command<'_> {
    fn catch_up(&mut self) -> Result<()> {
        Ok(self.cluster.past.read_server(&mut self.source)?)
    }

    /// Returns whether they were readable.
    fn read_backups(&mut self, since: Option<At>) -> Result<bool> {
        let past = &mut self.cluster.past;
        let read = Backups::list(past.view, self.line).and_then(|backups| {
            match past.read_backups(&backups, since, Some(&mut self.source))? {
                Relation::SameStore => Ok(()),
                Relation::OtherStore => Err(Exit::error(format!(
                    "the backups in {} are not those of the running store",
                    backups.timeline.destination
                ))),
            }
        });
        let is_read = read.is_ok();
        past.view.tolerate_missing_backups(read)?;
        Ok(is_read)
    }

    /// Finds the named mistake. The backups take long to read, so the search goes back only as far as necessary.
    fn find(&mut self, query: &Query<'_>) -> Result<Mistake> {
        let select = |cluster: &Cluster<'_>| mistakes::select(cluster, &deletions::find(cluster), query);
        let mut found = select(&self.cluster);
        let steps = if query.at.is_some() { vec![query.at] } else { vec![Some(At::Time(system_time() - DEFAULT_SPAN)), None] };
        let mut searched_from = i64::MAX;
        for since in steps {
            let past = &self.cluster.past;
            let start = past.versions.start();
            let is_whole = |first| start == 1 || first >= searched_from || past.clock.has_pause(start, first);
            if found.as_ref().is_some_and(|mistake| is_whole(first_revision(past, mistake, query.at)))
                || !self.read_backups(since)?
            {
                break;
            }
            searched_from = self.cluster.past.versions.start();
            found = select(&self.cluster);
        }
        let past = &self.cluster.past;
        past.values.check()?;
        print_warnings(&past.describe_unseen(found.as_ref().map_or(0, |mistake| first_revision(past, mistake, query.at))));
        let when = query.at.map_or(String::new(), |at| format!(" of something that existed at {at}"));
        found.ok_or_else(|| {
            failure(format!("found no such deletion{when}")).unchanged().remedy("To list the deletions, run: sudo bramble undo")
        })
    }

    /// Lists the mistakes, and lets an operator choose one.
    fn choose(&mut self, since: Option<At>) -> Result<Option<Mistake>> {
        let mut out = Output::new(self.line)?;
        let since = since.unwrap_or(At::Time(system_time() - DEFAULT_SPAN));
        self.read_backups(Some(since))?;
        let cluster = &self.cluster;
        let after = cluster.past.clock.last_before(since);
        let mut found = mistakes::list(cluster, &deletions::find(cluster), after);
        cluster.past.values.check()?;
        print_warnings(&cluster.past.describe_unseen(after));
        if out.format != Format::Simple {
            let mut listing = Listing::new(&["time", "name", "objects", "revision"]);
            for (mistake, count) in found {
                let time = format_time(report::date(cluster, mistake.begun_by));
                listing.push(vec![time, mistake.title, count.to_string(), mistake.intact_at.to_string()]);
            }
            listing.show(&mut out)?;
            return Ok(None);
        }
        if found.is_empty() {
            println_escaped!("Found nothing to undo since {since}. To look further back, add an age such as --at 7d.");
            return Ok(None);
        }
        for (index, (mistake, count)) in found.iter().enumerate() {
            println_escaped!("{}) {}, {}", terminal::label(index), report::headline(cluster, mistake), report::objects(*count));
        }
        if !self.consent.can_ask() {
            println_lossy!("To undo one, run this on a terminal, or add -n NAMESPACE or KIND NAME.");
            return Ok(None);
        }
        let (chosen, _) = found.swap_remove(terminal::choose(found.len())?);
        self.catch_up()?;
        Ok(Some(chosen))
    }

    /// Waits while Kubernetes is still deleting objects of the mistake, unless it seems stuck.
    fn await_deletion(&mut self, mistake: &Mistake) -> Result<()> {
        let started = Instant::now();
        let mut shown = Vec::new();

        while !self.consent.dry_run && started.elapsed() < MAX_DELETION_TIME {
            let plan = plan(&self.cluster, mistake)?;
            let recent = plan.terminating.iter().filter(|(_, began)| **began > system_time().checked_sub(MAX_DELETION_TIME));
            let awaited = Vec::from_iter(recent.map(|(name, _)| *name));
            if awaited.is_empty() {
                break;
            }
            let mut lines = report::endangered_volumes(&plan);
            if shown.is_empty() {
                lines.push(format!("Waiting for Kubernetes to finish deleting {}.", enumerate(&awaited)));
            }
            print_new(lines, &mut shown);
            std::thread::sleep(POLL_INTERVAL);
            self.catch_up()?;
        }
        Ok(())
    }

    /// Shows the plan. Returns `None` if nothing is to be written.
    fn propose(&mut self, mistake: &Mistake, at: Option<At>) -> Result<Option<Agreement>> {
        let cluster = &self.cluster;
        let plan = plan(cluster, mistake)?;
        if let Some(namespace) = plan.terminating.keys().find(|name| name.resource == NAMESPACES) {
            print_lines("", report::endangered_volumes(&plan));
            let name = &namespace.name;
            return Err(failure(format!("namespace {name} is still being deleted, and would lose its objects again"))
                .unchanged()
                .remedy("`kubectl describe namespace` shows what it waits for. Repeat this when it is gone"));
        }
        let warnings = report::warnings(&plan, cluster.past.view);
        let mut lines = vec![format!("Deleted: {}", report::headline(cluster, mistake))];
        lines.extend(report::summary(
            mistake,
            &plan,
            &plan.changed_survivors(cluster, first_revision(&cluster.past, mistake, at)),
        ));
        lines.extend(warnings.iter().cloned());
        if plan.steps.is_empty() {
            print_lines("", lines);
            if !plan.omitted.is_empty() || !plan.terminating.is_empty() {
                return Err(failure("no further object can return").unchanged());
            }
            println_escaped!("Nothing is left to undo of this deletion. To list the others, run: sudo bramble undo");
            return Ok(None);
        }
        check_store(server(&mut self.source), &plan)?;
        let is_agreed = self.consent.agree(&Plan { lines, risks: Vec::new(), question: Question::Always("Undo it?".into()) })?;
        Ok(is_agreed.then(|| Agreement { objects: plan.steps.iter().map(|step| step.name.clone()).collect(), warnings }))
    }

    fn carry_out(&mut self, mistake: &Mistake, mut agreement: Agreement) -> Result<()> {
        let mut writer = Writer::default();
        let result = self.write(mistake, &mut writer, &mut agreement.warnings);
        let count = report::objects(writer.written.len());
        result.map_err(|error| error.outcome(format!("At least {count} returned")).remedy(REPEAT))?;
        for name in &writer.written {
            agreement.objects.remove(name);
        }
        if !agreement.objects.is_empty() {
            let names = enumerate(&Vec::from_iter(&agreement.objects));
            println_escaped!("Warning: the cluster has changed meanwhile, so these were not written: {names}.");
        }
        println_lossy!("Brought back {count}.");
        Ok(())
    }

    /// Plans again on the latest state, and whenever a comparison fails.
    fn write(&mut self, mistake: &Mistake, writer: &mut Writer, shown: &mut Vec<String>) -> Result<()> {
        let mut fruitless = 0;
        while fruitless < MAX_FRUITLESS_PLANS {
            self.catch_up()?;
            self.cluster.keyring = api_server::keyring(&server(&mut self.source).session.endpoints());
            let plan = plan(&self.cluster, mistake)?;
            print_new(report::warnings(&plan, self.cluster.past.view), shown);
            let before = writer.written.len();
            if writer.write(&mut server(&mut self.source).session, &self.cluster, &plan)? {
                return Ok(());
            }
            fruitless += usize::from(writer.written.len() == before);
        }
        Err(failure("other clients keep changing the objects that this undo depends on"))
    }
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
