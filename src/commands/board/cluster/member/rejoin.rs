//! `cluster rejoin`: gives up this board's store, and joins the cluster that another board has
//! recovered or restored.
//!
//! The store moves only after a quorum of the other boards has added this one as a learner. A
//! current member of that cluster keeps its store, so a repeated run continues where an interrupted
//! one has stopped.
//!
//! The outcome depends on the board:
//!
//! - **The board has an outdated or corrupt store, or none:** `rejoin` joins. If the cluster still
//!   lists the board's old member, it removes that first.
//! - **The board is a voter of that cluster, a clone of one, revoked, or the board that the command names:**
//!   `rejoin` refuses.
//! - **The board has a quorum in another cluster, or has writes of its own:** `rejoin` asks first,
//!   because that cluster's writes are given up.
//! - **The board finds no cluster with a quorum:** `rejoin` refuses after 20 seconds.
//! - **The board has a new card, and so no cluster settings:** `rejoin` refuses. Run
//!   `bramble cluster sync --ssh`, which joins in the same way.

use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use bramble_core::error::Verdict;
use bramble_core::escape::shell_argument;
use bramble_core::pb::etcdserverpb::Member;

use super::arguments::RejoinArgs;
use crate::board::machine::folder::{self, INSTALLED};
use crate::board::machine::paths::FOUNDING_SETTINGS;
use crate::board::machine::store::{Aside, Store, Summary};
use crate::board::model::board::Board;
use crate::board::model::journal::Arguments;
use crate::board::model::pki::certificates;
use crate::board::model::pki::roster::{PEER_PORT, Roster, RosterEntry};
use crate::board::model::remote::membership::{self, ClusterView};
use crate::board::model::remote::probe::{self, Probe, Target};
use crate::board::model::remote::version;
use crate::board::model::remote::waiting::{self, Waiting};
use crate::board::model::service::Service;
use crate::board::operation::{self, Invocation, Kind, Operation};
use crate::board::steps::quorum::Quorum;
use crate::board::steps::service::ServiceSteps as _;
use crate::board::steps::store::{inspect_store, lock_store};
use crate::board::{CHANGE_TIMEOUT, RETRY_DELAY, follow};
use crate::terminal::{Plan, Question, Result, failure};

/// One run of the command.
struct Rejoiner<'a> {
    operation: &'a Operation,
    board: &'a Board,
    service: &'a Service,
    roster: &'a Roster,
    entry: &'a RosterEntry,
    /// The boards whose cluster this one may join.
    sources: Vec<Target>,
    /// Whether the operator has agreed to give up data that the cluster may lack.
    is_confirmed: bool,
}

/// The cluster to join.
struct RunningCluster {
    quorum: Quorum,
    /// The board that has responded.
    source: String,
}

/// Joins the cluster of the named board, or of any other board. Returns when this board is a
/// voting member.
pub fn run(args: &RejoinArgs, invocation: &Invocation) -> Result<()> {
    let source = args.board.as_deref();
    let line =
        format!("sudo bramble cluster rejoin {}", source.map(shell_argument).unwrap_or_default());
    operation::run(
        Kind::Rejoin,
        Some(Arguments::public(line.trim_end())),
        invocation,
        |board, operation| {
            check_is_not_revoked(board.service()?)?;
            rejoin(source, board, operation)
        },
    )
}

/// The same, within a command that holds the lock and has checked that the keys are not revoked.
pub fn rejoin(source: Option<&str>, board: &Board, operation: &Operation) -> Result<()> {
    let service = board.service()?;
    service.check_is_not_forced()?;
    service.check_disk_is_mounted()?;
    let Some((roster, entry)) = &service.boards else {
        return Err(failure("this board has no cluster settings")
            .hint("copy its folder here, and run `sudo bramble cluster install`"));
    };
    let sources = sources(service, entry, source)?;
    let mut rejoiner =
        Rejoiner { operation, board, service, roster, entry, sources, is_confirmed: false };
    let unit = service.settled_unit()?;
    let own =
        unit.is_running().then(|| probe::one(&service.local_target(), &service.tls).ok()).flatten();
    if operation.is_resumed && own.as_ref().is_some_and(|own| rejoiner.has_joined(own)) {
        println_lossy!("The interrupted run has already made {} a voting member.", entry.name);
        let agreement = operation.agree(&follow::restart_plan(board))?;
        return agreement.map_or(Ok(()), |_| follow::restart_on_new_store(board));
    }
    if operation.consent.dry_run {
        return rejoiner.describe(own.as_ref(), source.is_some());
    }
    let prepared =
        rejoiner.prepare(own.as_ref(), source.is_some()).inspect_err(|_| service.undo_stop());
    let RunningCluster { mut quorum, source } = prepared?;
    operation.agree(&Plan::default())?;
    let identity = service.start_and_ask(&|| membership::local_identity(&service.tls))?;
    quorum.complete(entry, identity.member_id)?;
    let restarted = follow::restart_on_new_store(board);
    match super::report::voters(&quorum.view.members, roster, entry, &service.tls).first() {
        Some(next) => println_lossy!("Next, on {next}: sudo bramble cluster rejoin {source}"),
        None => println_lossy!("Next: sudo bramble status"),
    }
    restarted
}

/// Fails if another board refuses a key of this one. The server of a removed board has a valid
/// client key, with which it could add a learner that can never connect.
fn check_is_not_revoked(service: &Service) -> Result<()> {
    let Some((_, entry)) = &service.boards else { return Ok(()) };
    let keys = certificates::fingerprints(Path::new(INSTALLED))?;
    let records = probe::records(&service.other_boards(), &service.tls);
    if !records.iter().any(|record| keys.iter().any(|key| record.revoked.contains(key))) {
        return Ok(());
    }
    let name = &entry.name;
    Err(failure(format!("the cluster has revoked the keys of {name}'s member")).remedy(format!(
        "Where you keep the CA's directory, finish its removal with `bramble cluster remove {name} --ssh`. To bring it back, then \
         run `bramble cluster add {} --ssh`",
        entry.argument()
    )))
}

fn sources(service: &Service, entry: &RosterEntry, source: Option<&str>) -> Result<Vec<Target>> {
    let mut sources = service.other_boards();
    sources.retain(|target| source.is_none_or(|name| name == target.name));
    let problem = match source {
        _ if !sources.is_empty() => return Ok(sources),
        Some(name) if name == entry.name => {
            format!("this board is {name}, whose data is to stay: run this on the other boards")
        }
        Some(name) => format!(
            "this board's folder has no board named {name}: check the name, or install a newer folder"
        ),
        None => "this board's folder has no other board: install a newer folder".into(),
    };
    Err(failure(problem))
}

impl Rejoiner<'_> {
    /// Prints what the command would do.
    fn describe(&mut self, own: Option<&Probe>, is_source_named: bool) -> Result<()> {
        // A board that yields exits first, and waits only after its restart.
        let start = Instant::now();
        while is_source_named
            && start.elapsed() < CHANGE_TIMEOUT
            && !self.source_has_yielded()
            && self.find_once()?.is_err()
        {
            sleep(RETRY_DELAY);
        }
        let source = if is_source_named && self.source_has_yielded() {
            // Its cluster cannot be inspected until it serves again.
            println_escaped!(
                "The named board has yielded to its former cluster, whose later writes would be given up."
            );
            self.sources[0].name.clone()
        } else {
            self.prepare(own, is_source_named)?.source
        };
        println_escaped!(
            "{} would join the cluster of {source}, and move any other store aside.",
            self.entry.name
        );
        self.operation.agree(&follow::restart_plan(self.board)).map(drop)
    }

    /// Whether the running member has a quorum together with a source.
    fn has_joined(&self, own: &Probe) -> bool {
        own.has_quorum
            && probe::all(&self.sources, &self.service.tls)
                .iter()
                .flatten()
                .any(|other| is_same_cluster(own, other))
    }

    /// Reports `fact`, and asks whether to give up `writes` for the data of `source`. One answer
    /// holds for the whole run.
    fn give_up(&mut self, fact: String, writes: &str, source: &str) -> Result<()> {
        let question = Question::Always(format!("Give up {writes} for the data of {source}?"));
        if self.is_confirmed || self.operation.consent.dry_run {
            println_escaped!("{fact}");
        } else {
            self.is_confirmed =
                self.operation.agree(&Plan { question, ..Plan::new(fact) })?.is_some();
        }
        Ok(())
    }

    /// The peer URL of the named source.
    fn source_url(&self) -> String {
        self.roster
            .get(&self.sources[0].name)
            .expect("the sources are from the roster")
            .url(PEER_PORT)
    }

    fn source_has_yielded(&self) -> bool {
        Waiting::at(&self.source_url(), &self.service.peer_tls())
            .is_some_and(|report| report.has_rival())
    }

    /// Makes this board a learner of the cluster, with that learner's store or none. `own` is its
    /// running member.
    fn prepare(&mut self, own: Option<&Probe>, is_source_named: bool) -> Result<RunningCluster> {
        if let Some(own) = own.filter(|own| own.has_quorum) {
            self.leave_quorum(own, is_source_named)?;
        }
        let mut found = self.find(is_source_named)?;
        version::check_member(&mut found.quorum.client)?;
        let cluster = found.quorum.view.clone();
        let running = own.filter(|own| !own.has_quorum);
        if let Some(member) =
            running.and_then(|own| listed(&cluster, self.entry, own.cluster_id, own.member_id))
        {
            return check_is_learner(member).map(|()| found);
        }
        let config = &self.service.config;
        if !self.is_replaced(&inspect_store(config)?, &found)? || self.operation.consent.dry_run {
            return Ok(found);
        }
        self.operation.agree(&follow::restart_plan(self.board))?;
        self.service.stop()?;
        // The member may have written since its inspection.
        let (store, _lock) = lock_store(&config.data_dir, config.wal_dir.as_deref())?;
        if !self.is_replaced(&store, &found)? {
            return Ok(found);
        }
        println_lossy!("Joining the cluster of {}.", found.source);
        folder::remove(FOUNDING_SETTINGS)?;
        found.quorum.admit(
            self.roster,
            &RosterEntry { replaces: vec![self.entry.name.clone()], ..self.entry.clone() },
        )?;
        self.service.move_store_aside(Aside::Old)?;
        // The server refuses to start on the temporary files of an interrupted restore.
        folder::remove_tree(&config.dirs().staging())?;
        Ok(found)
    }

    /// Returns whether the store is to be moved aside, after asking if that gives up writes.
    fn is_replaced(&mut self, store: &Store, found: &RunningCluster) -> Result<bool> {
        let store = store.intact().cloned().unwrap_or_default();
        let fate =
            decide(&store, self.service.config.dirs().verdict(), self.entry, &found.quorum.view)?;
        if fate == Fate::GiveUp && !self.is_confirmed {
            let fact =
                format!("This board has writes of its own, up to revision {}.", store.revision);
            self.give_up(fact, "its writes", &found.source)?;
        }
        Ok(fate != Fate::Keep)
    }

    /// Stops a member that has a quorum, if the operator has named a board of another cluster, or
    /// one that may be waiting for this quorum to end.
    fn leave_quorum(&mut self, own: &Probe, is_source_named: bool) -> Result<()> {
        let name = &self.entry.name;
        if !is_source_named {
            return Err(failure(format!("{name} is a healthy member of a cluster with a quorum")).remedy(
                "To give up its data for that of a recovered or restored board, name that board: `sudo bramble cluster rejoin \
                 BOARD`",
            ));
        }
        let source = &self.sources[0].clone();
        if probe::one(source, &self.service.tls)
            .is_ok_and(|other| !other.has_quorum || is_same_cluster(own, &other))
        {
            return Err(failure(format!(
                "{name} is a healthy member of a cluster with a quorum, and {} has no other to join",
                source.name
            )));
        }
        let fact =
            format!("{name} is a member of a cluster with a quorum, at revision {}.", own.revision);
        self.give_up(
            fact + " Stopping it may end that quorum.",
            "that cluster's writes",
            &source.name,
        )?;
        if self.operation.consent.dry_run { Ok(()) } else { self.service.stop() }
    }

    /// Waits for a source with a quorum.
    fn find(&mut self, is_source_named: bool) -> Result<RunningCluster> {
        let mut start = Instant::now();
        let mut may_choose = is_source_named && !self.operation.consent.dry_run;
        loop {
            if may_choose && self.choose_source()? {
                may_choose = false;
                start = Instant::now();
            }
            let why = match self.find_once()? {
                Ok(found) => return Ok(found),
                Err(why) => why,
            };
            if start.elapsed() > CHANGE_TIMEOUT {
                return Err(failure(format!("found no cluster with a quorum to join ({why})")).remedy(
                    "First run `sudo bramble cluster recover` or `sudo bramble restore` on one board. If you have, see \
                     `journalctl -u bramble` there",
                ));
            }
            sleep(RETRY_DELAY);
        }
    }

    /// Lets the named source serve again, if it has yielded to its former cluster. Returns whether
    /// it has been told so.
    fn choose_source(&mut self) -> Result<bool> {
        let name = &self.sources[0].name.clone();
        if !self.source_has_yielded() {
            return Ok(false);
        }
        let fact = format!(
            "{name} has stopped, because its former cluster has had a quorum since it was recovered or restored."
        );
        self.give_up(fact, "that cluster's writes", name)?;
        Ok(waiting::choose(&self.source_url(), &self.service.peer_tls()))
    }

    /// The inner error says why no source has a quorum now.
    fn find_once(&self) -> Result<Result<RunningCluster, String>> {
        let results = probe::all(&self.sources, &self.service.tls);
        let healthy: Vec<&Probe> =
            results.iter().flatten().filter(|probe| probe.has_quorum).collect();
        let Some(first) = healthy.first() else {
            let describe = |result: Result<Probe, String>| {
                result.map_or_else(|why| why, |one| one.target.name + ": no quorum")
            };
            return Ok(Err(results.into_iter().map(describe).collect::<Vec<_>>().join("; ")));
        };
        if !healthy.iter().all(|other| is_same_cluster(first, other)) {
            return Err(failure(format!("{} run different clusters", probe::names(healthy)))
                .remedy("Name the one to join: `sudo bramble cluster rejoin BOARD`"));
        }
        let quorum = Quorum::at(membership::client(&first.target.url, &self.service.tls));
        Ok(quorum.map(|quorum| RunningCluster { quorum, source: first.target.name.clone() }))
    }
}

/// Whether two members share a history. A forced cluster keeps its id, but no longer lists the
/// others.
fn is_same_cluster(one: &Probe, other: &Probe) -> bool {
    let lists = |view: &Probe, listed: &Probe| {
        view.members.iter().any(|member| member.id == listed.member_id)
    };
    one.cluster_id == other.cluster_id && lists(one, other) && lists(other, one)
}

/// The fate of the board's store.
#[derive(Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is that of a learner of the cluster.
    Keep,
    /// It moves aside.
    Replace,
    /// It moves aside if the operator agrees, because it has diverged.
    GiveUp,
}

/// Decides, without I/O, how `board` joins `cluster`. `store` is the default unless it is intact.
pub fn decide(
    store: &Summary,
    verdict: Option<Verdict>,
    entry: &RosterEntry,
    cluster: &ClusterView,
) -> Result<Fate> {
    if verdict == Some(Verdict::Clone) {
        return Err(failure(format!(
            "this board is a copy of {}, which a rejoin would evict",
            entry.name
        )));
    }
    // Only a forced new cluster removes a member that the cluster still has.
    let has_abandoned = cluster.members.iter().any(|member| store.removed.contains(&member.id));
    let is_restored = store.members.iter().any(|own| {
        own.id == store.member_id && !own.name.is_empty() && own.client_ur_ls.is_empty()
    });
    // The ids are not enough: a forced cluster keeps them, and so does a restore with the old
    // token.
    let may_be_member = verdict.is_none() && !store.is_alone() && !has_abandoned && !is_restored;
    if may_be_member && let Some(member) = listed(cluster, entry, store.cluster_id, store.member_id)
    {
        return check_is_learner(member).map(|()| Fate::Keep);
    }
    let has_own_history = store.is_alone() && store.usage.is_some()
        || verdict == Some(Verdict::Conflict)
        || has_abandoned;
    Ok(if has_own_history { Fate::GiveUp } else { Fate::Replace })
}

/// The cluster's member with these ids, if it is at `board`.
fn listed<'c>(
    cluster: &'c ClusterView,
    entry: &RosterEntry,
    cluster_id: u64,
    member_id: u64,
) -> Option<&'c Member> {
    let is_own = |member: &&Member| {
        member.id == member_id && member.peer_ur_ls.contains(&entry.url(PEER_PORT))
    };
    if cluster.id == cluster_id { cluster.members.iter().find(is_own) } else { None }
}

/// A learner is the work of an interrupted run, and only lacks its promotion.
fn check_is_learner(member: &Member) -> Result<()> {
    if member.is_learner {
        return Ok(());
    }
    Err(failure(format!(
        "{} already is a voting member of the running cluster, and has its store",
        member.name
    ))
    .remedy("If it is stopped, run `sudo systemctl start bramble`"))
}
