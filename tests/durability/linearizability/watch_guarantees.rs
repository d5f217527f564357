//! Checks etcd's watch guarantees against the [`Timeline`]: ordered, unique, reliable, atomic,
//! resumable and bookmarkable. Also checks filters, previous values, and that a compaction cancels
//! a watch only if the watch needs a compacted revision.
//!
//! The events that a watch receives must be a prefix of the events in its range from its start
//! revision. That single check covers ordering, uniqueness and reliability. A resumed watch is
//! checked in the same way from its own start revision.

use std::iter::Peekable;

use bramble::pb::etcdserverpb::WatchResponse;
use bramble::pb::etcdserverpb::watch_create_request::FilterType;
use bramble::pb::mvccpb::Event;
use bramble::pb::mvccpb::event::EventType;

use super::history::{Millis, ONE_SERVER, Operation, Reply, Request, Time};
use super::order::WatchObservation;
use super::timeline::{Timeline, in_range};
use super::violation::Violation;
use super::watchers::Watch;
use crate::support::is_etcd;

/// Call time, return time and revision of each compaction that may have taken effect.
pub struct Compactions(Vec<(Time, Option<Time>, i64)>);

impl Compactions {
    /// Collects the compactions of `history`.
    pub fn of(history: &[Operation]) -> Compactions {
        let compaction = |operation: &Operation| match (&operation.request, operation.reply()) {
            (Request::Compact(compaction), None | Some(Reply::Compact(_))) => {
                Some((operation.call, operation.returned(), compaction.revision))
            }
            _ => None,
        };
        Compactions(history.iter().filter_map(compaction).collect())
    }

    /// The highest revision that may have been compacted by `time`.
    fn possible(&self, time: Time) -> i64 {
        self.0
            .iter()
            .filter(|(call, ..)| *call <= time)
            .map(|(.., revision)| *revision)
            .max()
            .unwrap_or(0)
    }

    /// The highest revision that must have been compacted by `time`.
    fn certain(&self, time: Time) -> i64 {
        let is_done = |returned: &Option<Time>| returned.is_some_and(|returned| returned < time);
        self.0
            .iter()
            .filter(|(_, returned, _)| is_done(returned))
            .map(|(.., revision)| *revision)
            .max()
            .unwrap_or(0)
    }
}

/// Lists the revisions that `watches` observed, with their times.
pub fn watch_observations(watches: &[Watch]) -> Vec<WatchObservation> {
    let mut seen = Vec::new();
    for (watch, Watch { source, received, .. }) in watches.iter().enumerate() {
        for (time, response) in received {
            let events = response
                .events
                .last()
                .and_then(|event| event.kv.as_ref())
                .map_or(0, |kv| kv.mod_revision);
            let header = response.header.as_ref().map_or(0, |header| header.revision);
            seen.push(WatchObservation {
                time: *time,
                revision: events.max(header),
                watch,
                source: *source,
            });
        }
    }
    seen
}

/// Checks one watch. `goal` is the revision that it must have reached, or `None` if it was
/// cancelled or its stream was interrupted.
///
/// # Errors
/// Returns the first violated guarantee.
pub fn check(
    watch: &Watch,
    timeline: &Timeline,
    compactions: &Compactions,
    goal: Option<i64>,
) -> Result<(), Violation> {
    let mut checker = WatchChecker::new(watch, timeline, compactions);
    for (index, (time, response)) in watch.received.iter().enumerate() {
        checker.on_response(*time, response).map_err(|claim| {
            let from = index.saturating_sub(2);
            let before = watch.received[from..index]
                .iter()
                .map(|received| line("earlier response", received));
            let about = format!(
                "the watch: {:?}, requested at {} ms, session {}",
                watch.request,
                Millis(watch.requested_at),
                watch.session
            );
            let shown = [about]
                .into_iter()
                .chain(before)
                .chain([line("offending response", &watch.received[index])]);
            Violation::new(claim, shown.chain(checker.next_due()))
        })?;
    }
    match goal {
        Some(goal) if checker.delivered < goal && !checker.has_ended => Err(Violation::new(
            format!("a watch never reached the final revision {goal}"),
            [
                format!("the watch: {:?}", watch.request),
                format!("it reached {}", checker.delivered),
            ]
            .into_iter()
            .chain(checker.next_due()),
        )),
        _ => Ok(()),
    }
}

fn line(what: &str, (time, response): &(Time, WatchResponse)) -> String {
    format!("{what}: at {} ms {response:?}", Millis(*time))
}

type ExpectedEvents<'a> = Box<dyn Iterator<Item = (i64, Vec<Event>)> + 'a>;

/// Validates the responses of one watch in order.
struct WatchChecker<'a> {
    watch: &'a Watch,
    timeline: &'a Timeline,
    compactions: &'a Compactions,
    /// The events that the watch must receive next, grouped by revision.
    expected_events: Peekable<ExpectedEvents<'a>>,
    /// Events of a fragmented response that is still incomplete.
    fragments: Vec<Event>,
    is_created: bool,
    /// The header revision of the `created` response.
    created_at: i64,
    has_ended: bool,
    /// A compaction cancelled the watch, and the client may still send its own cancel request.
    is_compacted: bool,
    /// The revision up to which the watch is known to be complete.
    delivered: i64,
}

impl<'a> WatchChecker<'a> {
    fn new(
        watch: &'a Watch,
        timeline: &'a Timeline,
        compactions: &'a Compactions,
    ) -> WatchChecker<'a> {
        let expected_events = expected_events(watch, timeline, watch.request.start_revision);
        let delivered = watch.request.start_revision - 1;
        WatchChecker {
            watch,
            timeline,
            compactions,
            expected_events,
            fragments: Vec::new(),
            is_created: false,
            created_at: 0,
            has_ended: false,
            is_compacted: false,
            delivered,
        }
    }

    /// Describes the next expected events, for the failure report.
    fn next_due(&mut self) -> Option<String> {
        self.expected_events
            .peek()
            .map(|(revision, events)| format!("expected next is revision {revision}: {events:?}"))
    }

    fn on_response(&mut self, time: Time, response: &WatchResponse) -> Result<(), String> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if self.is_compacted && response.canceled && response.compact_revision == 0 {
            // This responds to the client's cancellation of an already compacted watch.
            self.is_compacted = false;
            return Ok(());
        }
        if self.has_ended {
            return Err("a watch received a response after it was cancelled".to_owned());
        }
        if response.created == self.is_created {
            return Err("`created` must be set in the first response and in no other".to_owned());
        }
        if !self.fragments.is_empty() && response.events.is_empty() {
            return Err("another response interrupts the fragments of a response".to_owned());
        }
        if response.created {
            return self.create(revision, response);
        }
        if response.canceled {
            self.has_ended = true;
            self.is_compacted = response.compact_revision > 0;
            return self.end(time, response);
        }
        if response.events.is_empty() {
            // In etcd, the `created` response can overtake the response to an earlier progress
            // request.
            let is_overtaken = is_etcd() && response.watch_id == -1 && revision <= self.created_at;
            return if is_overtaken { Ok(()) } else { self.progress(revision) };
        }
        self.events(time, revision, response)
    }

    fn create(&mut self, revision: i64, response: &WatchResponse) -> Result<(), String> {
        self.is_created = true;
        self.created_at = revision;
        if response.canceled || !response.events.is_empty() {
            return Err("the `created` response is a rejection or contains events".to_owned());
        }
        if self.watch.request.start_revision == 0 {
            self.delivered = revision;
            self.expected_events = expected_events(self.watch, self.timeline, revision + 1);
        }
        Ok(())
    }

    fn end(&self, time: Time, response: &WatchResponse) -> Result<(), String> {
        let compacted = response.compact_revision;
        if compacted == 0 {
            return if self.watch.cancelled.is_some() {
                Ok(())
            } else {
                Err("a watch was cancelled without a request".to_owned())
            };
        }
        if compacted > self.compactions.possible(time) {
            return Err(format!(
                "a watch was cancelled by a compaction to {compacted} that no client requested"
            ));
        }
        if compacted <= self.delivered + 1 {
            return Err(format!(
                "a watch was cancelled by a compaction to {compacted}, but needs no older revision"
            ));
        }
        Ok(())
    }

    /// Checks a progress notification: all events up to `revision` must have been delivered.
    fn progress(&mut self, revision: i64) -> Result<(), String> {
        match self.expected_events.peek() {
            Some((next_due, _)) if *next_due <= revision => {
                return Err(format!(
                    "progress to {revision} precedes the events of revision {next_due}"
                ));
            }
            _ if revision < self.delivered => {
                return Err(format!("progress goes back from {} to {revision}", self.delivered));
            }
            _ => {}
        }
        self.delivered = self.delivered.max(revision);
        self.must_not_be_compacted()
    }

    fn events(
        &mut self,
        time: Time,
        revision: i64,
        response: &WatchResponse,
    ) -> Result<(), String> {
        self.fragments.extend(response.events.iter().cloned());
        if response.fragment {
            return if self.watch.request.fragment {
                Ok(())
            } else {
                Err("a watch without `fragment` received a fragment".to_owned())
            };
        }
        let events = std::mem::take(&mut self.fragments);
        for received in events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
            let at = revision_of(&received[0]);
            if revision < at {
                return Err(format!("an event of revision {at} has header revision {revision}"));
            }
            match self.expected_events.next() {
                Some((next_due, expected)) if next_due == at => {
                    self.compare(time, received, &expected)?
                }
                Some((next_due, _)) if next_due < at => {
                    return Err(format!(
                        "revision {next_due} is missing, or was split across responses"
                    ));
                }
                _ => {
                    return Err(format!(
                        "revision {at} is duplicated, out of order, or does not match this watch"
                    ));
                }
            }
            self.delivered = at;
        }
        self.must_not_be_compacted()
    }

    fn compare(&self, time: Time, received: &[Event], expected: &[Event]) -> Result<(), String> {
        let without_prev = |event: &Event| Event { prev_kv: None, ..event.clone() };
        if !received.iter().map(without_prev).eq(expected.iter().cloned()) {
            return Err(format!("the events of a revision should be {expected:?}"));
        }
        for event in received {
            let kv = event.kv.as_ref().expect("it has been compared");
            let before = self
                .timeline
                .at(&kv.key, kv.mod_revision - 1)
                .filter(|_| self.watch.request.prev_kv);
            let is_compacted =
                event.prev_kv.is_none() && self.compactions.possible(time) >= kv.mod_revision;
            // etcd looks up `prev_kv` when it sends the event, and under load it occasionally finds
            // none.
            let is_missed = event.prev_kv.is_none() && self.watch.source != ONE_SERVER && is_etcd();
            if event.prev_kv.as_ref() != before && !is_compacted && !is_missed {
                return Err(format!(
                    "before revision {} the key held {before:?}, not {:?}",
                    kv.mod_revision, event.prev_kv
                ));
            }
        }
        Ok(())
    }

    /// A watch must not be served if its start revision was compacted before it was requested.
    /// Cluster members are exempt, since they may not have applied the compaction yet.
    fn must_not_be_compacted(&self) -> Result<(), String> {
        let start = self.watch.request.start_revision;
        let compacted = self.compactions.certain(self.watch.requested_at);
        if start == 0 || start >= compacted || self.watch.source != ONE_SERVER {
            return Ok(());
        }
        Err(format!(
            "a watch from revision {start} is served although {compacted} was compacted before it was requested"
        ))
    }
}

/// The events that `watch` must receive from revision `start` onwards, grouped by revision.
fn expected_events<'a>(
    watch: &'a Watch,
    timeline: &'a Timeline,
    start: i64,
) -> Peekable<ExpectedEvents<'a>> {
    let request = &watch.request;
    let has = |filter: FilterType| request.filters.contains(&filter.into());
    let no_put = has(FilterType::Noput);
    let no_delete = has(FilterType::Nodelete);
    let wants = move |event: &&Event| {
        let filtered = if event.r#type() == EventType::Put { no_put } else { no_delete };
        !filtered
            && event
                .kv
                .as_ref()
                .is_some_and(|kv| in_range(&kv.key, &request.key, &request.range_end))
    };
    let of_revision = move |(revision, events): (i64, &[Event])| {
        (revision, events.iter().filter(wants).cloned().collect())
    };
    let some = |(_, events): &(i64, Vec<Event>)| !events.is_empty();
    let all: ExpectedEvents<'a> = Box::new(timeline.since(start).map(of_revision).filter(some));
    all.peekable()
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
