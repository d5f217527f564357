//! The complete record of a run, against a single server or a cluster, and the checks on it.

use std::fmt::Write;
use std::path::PathBuf;
use std::time::Instant;

use bramble::pb::etcdserverpb::WatchResponse;

use super::checker::{Call, Object, Verdict, linearize};
use super::clients::LoadClient;
use super::compactions::{self, CompactedRevision};
use super::expiries;
use super::group::{self, Group};
use super::history::{EXPIRY, Millis, Operation, Reply};
use super::keys::GROUPS;
use super::order;
use super::timeline::Timeline;
use super::violation::Violation;
use super::watch_guarantees::{self, Compactions};
use super::watchers::{Watch, Watcher};

/// Step limit of the linearizability search. A normal round takes a few steps per operation.
const MAX_STEPS: u64 = 20_000_000;

/// All operations and watch responses of a run.
pub struct Record {
    /// Ordered by call time.
    history: Vec<Operation>,
    /// The recorder's watch on all keys, one entry per connection.
    recorded: Vec<Watch>,
    watches: Vec<Watch>,
    kills: usize,
    /// The store's final revision, which every live watch must have reached.
    last_revision: i64,
}

impl Record {
    /// Merges the histories of finished clients and watchers. `recorder` has watched all keys.
    pub fn new(
        clients: Vec<LoadClient>,
        recorder: Watcher,
        watchers: Vec<Watcher>,
        kills: usize,
        last_revision: i64,
    ) -> Record {
        let mut history: Vec<Operation> =
            clients.into_iter().flat_map(|client| client.history).collect();
        history.extend(expiries::of(&history));
        history.sort_by_key(|operation| operation.call);
        let watches = watchers.into_iter().flat_map(Watcher::into_watches).collect();
        Record { history, recorded: recorder.into_watches(), watches, kills, last_revision }
    }

    /// Runs all checks. `name` labels the output and the history file.
    ///
    /// # Panics
    /// If a guarantee was violated or the search reached its step limit. The evidence is printed
    /// and the full history is written to a file.
    pub fn check(&self, name: &str) {
        self.check_within(name, MAX_STEPS, true);
    }

    /// Like [`Record::check`], for runs with so many unknown outcomes that the search may not
    /// finish. Reaching the step limit is then only reported, and the revision order check decides.
    ///
    /// # Panics
    /// If a guarantee was violated.
    pub fn check_best_effort(&self, name: &str) {
        self.check_within(name, MAX_STEPS / 20, false);
    }

    fn check_within(&self, name: &str, steps: u64, must_finish: bool) {
        let start = Instant::now();
        // A violation often makes the search very slow, while the revision check finds it at once.
        let violations = match self.check_by_revisions() {
            Ok(timeline) => self.check_by_search(&timeline, steps, must_finish),
            Err(violations) => violations,
        };
        println!("{name}: {}, checked in {:.1?}", self.summary(), start.elapsed());
        if violations.is_empty() {
            return;
        }
        let file = self.write(name);
        for violation in &violations {
            println!("{violation}");
        }
        let count = violations.len();
        panic!("{name}: {count} violations; the full history is in {}", file.display());
    }

    /// Searches for a linearization of each group and of the compactions, ignoring revisions.
    ///
    /// Each write without a response multiplies the search until it is linearized, so those that
    /// never took effect are left out. That only removes choices, and cannot hide a violation.
    fn check_by_search(
        &self,
        timeline: &Timeline,
        steps: u64,
        must_finish: bool,
    ) -> Vec<Violation> {
        let writes = group::writes(&self.history);
        let operation = |action: &group::Action| action.operation().to_string();
        let of_group = |number| {
            let mut calls = group::calls(&self.history, number, &writes);
            calls.retain(|call| {
                call.returned.is_some() || timeline.may_include(&call.action.operation().request)
            });
            check_object(&Group::default(), &calls, steps, must_finish, operation)
        };
        let of_compactions = check_object(
            &CompactedRevision::default(),
            &compactions::calls(&self.history),
            steps,
            must_finish,
            |operation| operation.to_string(),
        );
        (0..GROUPS).filter_map(of_group).chain(of_compactions).collect()
    }

    fn check_by_revisions(&self) -> Result<Timeline, Vec<Violation>> {
        let events = self
            .recorded
            .iter()
            .flat_map(|watch| &watch.received)
            .flat_map(|(_, response)| response.events.iter().cloned());
        let timeline = Timeline::new(events).map_err(|violation| vec![violation])?;
        let mut violations = Vec::new();
        if timeline.last() != self.last_revision {
            let text = format!(
                "the watch on all keys ends at revision {}, the store at {}",
                timeline.last(),
                self.last_revision
            );
            violations.push(Violation::new(text, []));
        }
        let mut watch_observations = watch_guarantees::watch_observations(&self.watches);
        watch_observations.extend(watch_guarantees::watch_observations(&self.recorded));
        violations.extend(order::check(&self.history, &timeline, &watch_observations).err());
        let compactions = Compactions::of(&self.history);
        for watch in self.recorded.iter().chain(&self.watches) {
            let goal = (watch.is_last && watch.cancelled.is_none()).then_some(self.last_revision);
            violations.extend(watch_guarantees::check(watch, &timeline, &compactions, goal).err());
        }
        if violations.is_empty() { Ok(timeline) } else { Err(violations) }
    }

    /// All responses to the watchers, excluding the recorder.
    fn received(&self) -> impl Iterator<Item = &WatchResponse> {
        self.watches.iter().flat_map(|watch| &watch.received).map(|(_, response)| response)
    }

    fn bookmarks(&self) -> usize {
        self.received()
            .filter(|response| {
                !response.created && !response.canceled && response.events.is_empty()
            })
            .count()
    }

    /// Asserts that the run exercised the guarantees that are checked.
    ///
    /// # Panics
    /// If there was no kill, compaction, bookmark or fragment.
    pub fn assert_coverage(&self) {
        let is_covered = self.kills > 0
            && self
                .history
                .iter()
                .any(|operation| matches!(operation.reply(), Some(Reply::Compact(_))))
            && self.bookmarks() > 0
            && self.received().any(|response| response.fragment);
        assert!(
            is_covered,
            "the run lacks a kill, compaction, bookmark or fragment: {}",
            self.summary()
        );
    }

    /// One line of statistics about the run.
    fn summary(&self) -> String {
        let count = |is: fn(&Operation) -> bool| {
            self.history.iter().filter(|operation| is(operation)).count()
        };
        format!(
            "{} operations ({} without a response), {} kills, {} revisions, {} compactions, {} watches with {} events, {} bookmarks, {} fragments, cancelled by compaction: {}",
            count(|operation| operation.client != EXPIRY),
            count(|operation| operation.client != EXPIRY && operation.end.is_none()),
            self.kills,
            self.last_revision,
            count(|operation| matches!(operation.reply(), Some(Reply::Compact(_)))),
            self.watches.len(),
            self.received().map(|response| response.events.len()).sum::<usize>(),
            self.bookmarks(),
            self.received().filter(|response| response.fragment).count(),
            self.received().filter(|response| response.compact_revision > 0).count(),
        )
    }

    /// Writes the whole record to a file and returns its path.
    fn write(&self, name: &str) -> PathBuf {
        let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.txt"));
        let mut text = String::new();
        for operation in &self.history {
            let _ = writeln!(text, "{operation}");
        }
        for (kind, watches) in [("recorder", &self.recorded), ("watch", &self.watches)] {
            for (index, watch) in watches.iter().enumerate() {
                let _ = writeln!(
                    text,
                    "{kind} {index}: session {} {:?} at {} ms",
                    watch.session,
                    watch.request,
                    Millis(watch.requested_at)
                );
                for (time, response) in &watch.received {
                    let _ = writeln!(text, "    {} ms {response:?}", Millis(*time));
                }
            }
        }
        std::fs::write(&path, text).unwrap();
        path
    }
}

/// Searches for a linearization of one object's operations and reports a failure as a violation.
fn check_object<A, O: Object<A>>(
    initial: &O,
    calls: &[Call<A>],
    steps: u64,
    must_finish: bool,
    describe: impl Fn(&A) -> String,
) -> Option<Violation> {
    match linearize(initial, calls, steps) {
        Verdict::Linearizable => None,
        Verdict::Undecided(steps) if !must_finish => {
            println!("search abandoned after {steps} steps: too many operations had no response");
            None
        }
        Verdict::Undecided(steps) => Some(Violation::new(
            format!("search abandoned after {steps} steps: the round is too large"),
            [],
        )),
        Verdict::Impossible { state, stuck } => {
            let stuck = stuck
                .iter()
                .take(12)
                .map(|index| format!("cannot be next: {}", describe(&calls[*index].action)));
            let state = format!("the longest linearizable prefix ends in {state:?}");
            Some(Violation::new(
                "the history is not linearizable",
                [state].into_iter().chain(stuck),
            ))
        }
    }
}
