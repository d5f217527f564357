//! Checks the responses of one watch against the model, and maintains the client's cache.
//!
//! A watch must deliver the events of each revision in its span exactly once, in order, in one
//! (possibly fragmented) response and with the correct `prev_kv`. It may report progress only after
//! it has delivered all events up to that revision.

use std::collections::BTreeMap;
use std::time::Instant;

use bramble::pb::etcdserverpb::WatchResponse;
use bramble::pb::mvccpb::Event;
use bramble::pb::mvccpb::event::EventType;
use bytes::Bytes;

use super::history::{Fingerprint, History, Span, Version, Violation};
use super::model::Model;
use super::stats::Stats;
use crate::support::requests::Revision;

/// Maps each key to its `mod_revision` and value fingerprint.
pub type Cache = BTreeMap<Bytes, (i64, Fingerprint)>;

/// The client-side state of a watch with `prev_kv`.
pub struct WatchChecker {
    /// The label under which the write-to-event latency is recorded.
    kind: &'static str,
    span: Span,
    /// All events up to this revision have been delivered.
    reached: i64,
    cache: Cache,
    /// Events of a fragmented response whose last fragment has not arrived.
    fragments: Vec<Event>,
}

impl WatchChecker {
    /// Creates a checker that continues from a list at `revision`.
    pub fn new(kind: &'static str, span: Span, revision: i64, cache: Cache) -> WatchChecker {
        WatchChecker { kind, span, reached: revision, cache, fragments: Vec::new() }
    }

    /// Resets the checker to a new list at `revision`.
    pub fn relist(&mut self, revision: i64, cache: Cache) {
        *self = WatchChecker::new(self.kind, self.span.clone(), revision, cache);
    }

    /// Returns the watched keys.
    pub fn span(&self) -> &Span {
        &self.span
    }

    /// Returns the revision up to which all events have been delivered.
    pub fn reached(&self) -> i64 {
        self.reached
    }

    /// Returns the client's view of the store at [`WatchChecker::reached`].
    pub fn cache(&self) -> &Cache {
        &self.cache
    }

    /// Discards an incomplete response. The next stream delivers its events again.
    pub fn discard_fragments(&mut self) {
        self.fragments.clear();
    }

    /// Checks and applies a response that is neither `created` nor `canceled`.
    ///
    /// # Panics
    /// If the response contradicts the model.
    #[track_caller]
    pub fn on_response(&mut self, response: WatchResponse, model: &Model, stats: &Stats) {
        let received_at = Instant::now();
        let revision = response.revision();
        model.observe_header(response.header());
        self.fragments.extend(response.events);
        if response.fragment {
            stats.count("response fragments");
            return;
        }
        let events = std::mem::take(&mut self.fragments);
        let Some(last) = events.last() else {
            stats.progress();
            return model.check(revision, |history| self.apply_progress(history, revision));
        };
        let last = revision_of(last);
        stats.events(events.len());
        model.check(last, |history| {
            if revision < last {
                return Err(format!(
                    "events of revision {last} in a response with revision {revision}"
                ));
            }
            for events in events.chunk_by(|one, other| revision_of(one) == revision_of(other)) {
                self.apply_revision(history, events, model)?;
                if let Some(sent) = history.sent(self.reached) {
                    stats.latency(self.kind, received_at.saturating_duration_since(sent));
                }
            }
            Ok(())
        });
    }

    fn apply_progress(&mut self, history: &History, revision: i64) -> Result<(), Violation> {
        if let Some(missing) = history.first_change(&self.span, self.reached + 1, revision) {
            return Err(format!(
                "{:?}: progress {revision} before the events of {missing}",
                self.span
            ));
        }
        self.reached = self.reached.max(revision);
        Ok(())
    }

    /// Checks and applies all events of one revision.
    fn apply_revision(
        &mut self,
        history: &History,
        events: &[Event],
        model: &Model,
    ) -> Result<(), Violation> {
        let revision = revision_of(&events[0]);
        let violation = |why: String| {
            format!("a watch of {:?}, at {}: {why}: {events:?}", self.span, self.reached)
        };
        if revision <= self.reached {
            return Err(violation(format!("revision {revision} was delivered twice")));
        }
        if let Some(missing) = history.first_change(&self.span, self.reached + 1, revision - 1) {
            return Err(violation(format!(
                "the events of {missing} are missing before {revision}"
            )));
        }
        let keys = history.changes(&self.span, revision);
        if keys.len() != events.len() {
            return Err(violation(format!(
                "{} events of revision {revision}, not {}",
                events.len(),
                keys.len()
            )));
        }
        for (event, key) in events.iter().zip(keys) {
            let (version, before) =
                history.change(key, revision).expect("a key that the revision changes");
            // The server cannot return a previous value that has been compacted.
            let may_lack_previous = model.compacted().requested > revision - 1;
            check_event(event, key, version, before, may_lack_previous).map_err(violation)?;
        }
        for event in events {
            let kv = event.kv.as_ref().expect("check_event verified the key");
            match event.r#type() {
                EventType::Put => {
                    self.cache.insert(kv.key.clone(), (revision, Fingerprint::of(&kv.value)))
                }
                EventType::Delete => self.cache.remove(&kv.key),
            };
        }
        self.reached = revision;
        Ok(())
    }
}

fn check_event(
    event: &Event,
    key: &Bytes,
    version: &Version,
    before: Option<&Version>,
    may_lack_previous: bool,
) -> Result<(), Violation> {
    let kv = event.kv.as_ref().ok_or("an event without a key")?;
    let is_expected = match version.stored {
        Some(_) => event.r#type() == EventType::Put && version.is(key, kv),
        None => {
            let bare = (kv.create_revision, kv.version, kv.lease, kv.value.len()) == (0, 0, 0, 0);
            event.r#type() == EventType::Delete
                && kv.key == *key
                && kv.mod_revision == version.modified
                && bare
        }
    };
    if !is_expected {
        return Err(format!("the event for {key:?} does not match {version:?}"));
    }
    match (&event.prev_kv, before) {
        (None, None) => Ok(()),
        (None, Some(_)) if may_lack_previous => Ok(()),
        (Some(previous), Some(before)) if before.is(key, previous) => Ok(()),
        (actual, before) => Err(format!("prev_kv is {actual:?}, expected {before:?}")),
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
