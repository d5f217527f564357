//! All that was asked and told, by whomever it was served, and whether it keeps every promise.

use std::fmt::Write;
use std::path::PathBuf;
use std::time::Instant;

use bramble::pb::etcdserverpb::WatchResponse;

use super::clients::Player;
use super::compactions::{self, Mark};
use super::expiries;
use super::group::{self, Group};
use super::history::{EXPIRY, Millis, Operation, Reply};
use super::judge::{Call, Object, Verdict, judge};
use super::keys::GROUPS;
use super::order;
use super::promises::{self, Compactions};
use super::timeline::Timeline;
use super::violation::Violation;
use super::watchers::{Watch, Watcher};

/// Steps after which the judge gives up. A round takes a few for each operation.
const MAX_STEPS: u64 = 20_000_000;

/// All that was asked and told.
pub struct Record {
    /// By the time of the call.
    history: Vec<Operation>,
    /// The watch of everything, in its parts.
    recorded: Vec<Watch>,
    watches: Vec<Watch>,
    kills: usize,
    /// What everybody was told of in the end.
    last_revision: i64,
}

impl Record {
    /// Of clients and watches that are done. `recorder` has watched everything.
    pub fn new(players: Vec<Player>, recorder: Watcher, watchers: Vec<Watcher>, kills: usize, last_revision: i64) -> Record {
        let mut history: Vec<Operation> = players.into_iter().flat_map(|player| player.history).collect();
        history.extend(expiries::of(&history));
        history.sort_by_key(|operation| operation.call);
        let watches = watchers.into_iter().flat_map(Watcher::into_watches).collect();
        Record { history, recorded: recorder.into_watches(), watches, kills, last_revision }
    }

    /// Judges it.
    ///
    /// # Panics
    /// If a promise was not kept; with what shows it, and the file that has all.
    pub fn prove(&self, name: &str) {
        self.prove_within(name, MAX_STEPS, true);
    }

    /// The same of a time in which so many operations had no answer that a search for their order may have no end. Then it says so, and the order
    /// of revisions is what is proved.
    ///
    /// # Panics
    /// As [`Record::prove`].
    pub fn prove_if_it_ends(&self, name: &str) {
        self.prove_within(name, MAX_STEPS / 20, false);
    }

    fn prove_within(&self, name: &str, steps: u64, must_end: bool) {
        let start = Instant::now();
        // What breaks a promise often takes a search without end, and shows in the revisions at once.
        let violations = self.judge_by_revisions().err().unwrap_or_else(|| self.judge_by_search(steps, must_end));
        println!("{name}: {}, judged in {:.1?}", self.figures(), start.elapsed());
        if violations.is_empty() {
            return;
        }
        let file = self.write(name);
        for violation in &violations {
            println!("{violation}");
        }
        let count = violations.len();
        panic!("{name}: {count} promises were not kept; all that was asked and answered is in {}", file.display());
    }

    /// Without any trust in revisions.
    fn judge_by_search(&self, steps: u64, must_end: bool) -> Vec<Violation> {
        let writes = group::writes(&self.history);
        let operation = |act: &group::Act| act.operation().to_string();
        let of_group =
            |number| decide(&Group::default(), &group::calls(&self.history, number, &writes), steps, must_end, operation);
        let of_mark =
            decide(&Mark::default(), &compactions::calls(&self.history), steps, must_end, |operation| operation.to_string());
        (0..GROUPS).filter_map(of_group).chain(of_mark).collect()
    }

    fn judge_by_revisions(&self) -> Result<(), Vec<Violation>> {
        let events = self.recorded.iter().flat_map(|watch| &watch.told).flat_map(|(_, response)| response.events.iter().cloned());
        let timeline = Timeline::new(events).map_err(|violation| vec![violation])?;
        let mut violations = Vec::new();
        if timeline.last() != self.last_revision {
            let text = format!("the watch of everything ends at {}, the store at {}", timeline.last(), self.last_revision);
            violations.push(Violation::new(text, []));
        }
        let mut sightings = promises::sightings(&self.watches);
        sightings.extend(promises::sightings(&self.recorded));
        violations.extend(order::check(&self.history, &timeline, &sightings).err());
        let compactions = Compactions::of(&self.history);
        for watch in self.recorded.iter().chain(&self.watches) {
            let goal = (watch.is_last && watch.cancelled.is_none()).then_some(self.last_revision);
            violations.extend(promises::check(watch, &timeline, &compactions, goal).err());
        }
        if violations.is_empty() { Ok(()) } else { Err(violations) }
    }

    /// All that the clients' watches were told.
    fn told(&self) -> impl Iterator<Item = &WatchResponse> {
        self.watches.iter().flat_map(|watch| &watch.told).map(|(_, response)| response)
    }

    fn bookmarks(&self) -> usize {
        self.told().filter(|response| !response.created && !response.canceled && response.events.is_empty()).count()
    }

    /// A promise that was never put to the test is not proved.
    ///
    /// # Panics
    /// If there was no kill, compaction, bookmark or fragment.
    pub fn assert_has_met_everything(&self) {
        let has_met = self.kills > 0
            && self.history.iter().any(|operation| matches!(operation.reply(), Some(Reply::Compact(_))))
            && self.bookmarks() > 0
            && self.told().any(|response| response.fragment);
        assert!(has_met, "something has never happened: {}", self.figures());
    }

    /// One line: how much there was to judge.
    fn figures(&self) -> String {
        let count = |is: fn(&Operation) -> bool| self.history.iter().filter(|operation| is(operation)).count();
        format!(
            "{} operations ({} without an answer), {} kills, {} revisions, {} compactions, {} watches with {} events, {} bookmarks, {} fragments, ended by compaction: {}",
            count(|operation| operation.client != EXPIRY),
            count(|operation| operation.client != EXPIRY && operation.end.is_none()),
            self.kills,
            self.last_revision,
            count(|operation| matches!(operation.reply(), Some(Reply::Compact(_)))),
            self.watches.len(),
            self.told().map(|response| response.events.len()).sum::<usize>(),
            self.bookmarks(),
            self.told().filter(|response| response.fragment).count(),
            self.told().filter(|response| response.compact_revision > 0).count(),
        )
    }

    /// Writes everything to a file.
    fn write(&self, name: &str) -> PathBuf {
        let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.txt"));
        let mut text = String::new();
        for operation in &self.history {
            let _ = writeln!(text, "{operation}");
        }
        for (kind, watches) in [("of everything", &self.recorded), ("watch", &self.watches)] {
            for (index, watch) in watches.iter().enumerate() {
                let _ =
                    writeln!(text, "{kind} {index}: session {} {:?} at {} ms", watch.session, watch.request, Millis(watch.asked));
                for (time, response) in &watch.told {
                    let _ = writeln!(text, "    {} ms {response:?}", Millis(*time));
                }
            }
        }
        std::fs::write(&path, text).unwrap();
        path
    }
}

/// Looks for an order of one object's operations.
fn decide<A, O: Object<A>>(
    initial: &O,
    calls: &[Call<A>],
    steps: u64,
    must_end: bool,
    told: impl Fn(&A) -> String,
) -> Option<Violation> {
    match judge(initial, calls, steps) {
        Verdict::Linearizable => None,
        Verdict::Undecided(steps) if !must_end => {
            println!("no verdict of the search after {steps} steps: too many operations had no answer");
            None
        }
        Verdict::Undecided(steps) => Some(Violation::new(format!("no verdict after {steps} steps: a round is too large"), [])),
        Verdict::Impossible { state, stuck } => {
            let stuck = stuck.iter().take(12).map(|index| format!("none of these can be next: {}", told(&calls[*index].act)));
            let state = format!("the farthest that an order comes is {state:?}");
            Some(Violation::new("no order of the operations explains the answers", [state].into_iter().chain(stuck)))
        }
    }
}
