//! Clients that randomly create, stall, cancel and resume watches, and record every response.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bramble::pb::etcdserverpb::watch_create_request::FilterType;
use bramble::pb::etcdserverpb::watch_request::RequestUnion;
use bramble::pb::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};

use crate::support::random::Random;
use crate::support::requests::{WATCH, prefix_end, watch, watch_prefix};
use crate::support::wait::DEADLINE;
use crate::support::{Client, grpc};

use super::clients::RunState;
use super::history::Time;
use super::keys::{self, GROUPS, KEYS};
use super::value;

/// Idle time after which a watcher sends a progress request.
const IDLE_TIMEOUT: Duration = Duration::from_millis(40);
/// A receive window that a few large values fill.
const SMALL_WINDOW: u32 = 1 << 17;

/// A watch and the responses it received.
#[derive(Debug)]
pub struct Watch {
    /// Index of the watcher's connection that carried this watch.
    pub session: usize,
    /// The server that served it; see [`Operation::source`](super::history::Operation::source).
    pub source: usize,
    /// Whether it belongs to the watcher's last connection, which runs to the final revision.
    pub is_last: bool,
    /// The create request.
    pub request: WatchCreateRequest,
    /// Time at which the create request was sent.
    pub requested_at: Time,
    /// Time at which a cancel request was sent, if any.
    pub cancelled: Option<Time>,
    /// Its responses, including progress responses for the whole stream (watch id -1). Values are
    /// folded.
    pub received: Vec<(Time, WatchResponse)>,
}

impl Watch {
    /// The revision from which to resume this watch without missing an event.
    fn next_revision(&self) -> i64 {
        let mut next = self.request.start_revision;
        for (_, response) in &self.received {
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            let last = response
                .events
                .last()
                .and_then(|event| event.kv.as_ref())
                .map(|kv| kv.mod_revision);
            match last {
                // The rest of the revision may be in the next fragment.
                Some(last) if response.fragment => next = next.max(last),
                Some(last) => next = next.max(last + 1),
                None if response.created && self.request.start_revision > 0 => {}
                None => next = next.max(revision + 1),
            }
        }
        next
    }

    fn has_ended(&self) -> bool {
        self.cancelled.is_some()
            || self.received.last().is_some_and(|(_, response)| response.canceled)
    }
}

/// A client that watches.
pub struct Watcher<'a> {
    id: usize,
    random: Random,
    shared: &'a RunState,
    /// Whether this is the recorder, which has a single watch on all keys.
    is_recorder: bool,
    /// Number of connections so far.
    sessions: usize,
    /// The watches of all connections. A watch's id is its index plus 1.
    pub watches: Vec<Watch>,
}

/// One watch stream of a [`Watcher`].
struct Session<'s, 'a> {
    watcher: &'s mut Watcher<'a>,
    stream: grpc::Stream<WatchRequest, WatchResponse>,
    source: usize,
    live: BTreeMap<i64, usize>,
}

/// The revision at which watchers stop.
pub struct TargetRevision(AtomicI64);

impl TargetRevision {
    /// No target yet: watchers run until their stream ends.
    pub fn none() -> TargetRevision {
        TargetRevision(AtomicI64::new(i64::MAX))
    }

    /// Makes each watcher stop once all its watches have reached `revision`.
    pub fn set(&self, revision: i64) {
        self.0.store(revision, Ordering::Release);
    }

    /// Makes watchers stop early because the test has already failed.
    pub fn abort(&self) {
        self.set(0);
    }

    /// Whether [`TargetRevision::abort`] was called.
    pub fn is_aborted(&self) -> bool {
        self.get() == Some(0)
    }

    fn get(&self) -> Option<i64> {
        Some(self.0.load(Ordering::Acquire)).filter(|goal| *goal != i64::MAX)
    }
}

impl<'a> Watcher<'a> {
    /// Creates the recorder, which watches all keys.
    pub fn recorder(shared: &'a RunState) -> Watcher<'a> {
        Watcher { is_recorder: true, ..Watcher::new(usize::MAX, Random::from_seed(0), shared) }
    }

    /// Creates a watcher that opens random watches.
    pub fn new(id: usize, random: Random, shared: &'a RunState) -> Watcher<'a> {
        Watcher { id, random, shared, is_recorder: false, sessions: 0, watches: Vec::new() }
    }

    /// The HTTP/2 receive window to connect with. Every third watcher uses a small one, so that its
    /// response queue in the server fills up.
    pub fn window(&self) -> Option<u32> {
        self.id.is_multiple_of(3).then_some(SMALL_WINDOW)
    }

    /// Watches until `goal` is reached (returns true) or the stream fails (returns false).
    pub fn watch(&mut self, client: &Client, source: usize, goal: &TargetRevision) -> bool {
        let Ok(stream) = client.try_open(WATCH, &[]) else { return false };
        let requests = self.first_requests();
        self.sessions += 1;
        let mut session = Session { watcher: self, stream, source, live: BTreeMap::new() };
        for request in requests {
            session.create(request);
        }
        session.run(goal)
    }

    /// Consumes the watcher and returns its watches, with those of the last connection marked.
    pub fn into_watches(mut self) -> Vec<Watch> {
        for watch in &mut self.watches {
            watch.is_last = watch.session + 1 == self.sessions;
        }
        self.watches
    }

    /// The watches to create on a new connection: the live ones resumed, plus a few new ones.
    fn first_requests(&mut self) -> Vec<WatchCreateRequest> {
        let resumed = |watch: &Watch| WatchCreateRequest {
            start_revision: watch.next_revision(),
            ..watch.request.clone()
        };
        let before = self
            .watches
            .iter()
            .filter(|watch| watch.session + 1 == self.sessions && !watch.has_ended());
        let mut requests: Vec<WatchCreateRequest> = before.map(resumed).collect();
        if self.is_recorder {
            if requests.is_empty() {
                let start_revision = self.shared.recorded.load(Ordering::Relaxed) + 1;
                requests.push(WatchCreateRequest {
                    start_revision,
                    range_end: vec![0].into(),
                    ..watch([0])
                });
            }
        } else {
            requests.truncate(8);
            let more = 1 + self.random.below(3) as usize;
            requests.extend((0..more).map(|_| self.request()));
        }
        requests
    }

    fn request(&mut self) -> WatchCreateRequest {
        let group = self.random.below(GROUPS as u64) as usize;
        let range = match self.random.below(6) {
            0..2 => WatchCreateRequest { range_end: vec![0].into(), ..watch([0]) },
            2..4 => watch_prefix(keys::prefix(group)),
            4 => watch(keys::key(group, self.random.below(KEYS))),
            _ => {
                let range_end = prefix_end(keys::prefix(self.random.below(GROUPS as u64) as usize));
                WatchCreateRequest { range_end, ..watch(keys::key(0, self.random.below(KEYS))) }
            }
        };
        let filters = match self.random.below(6) {
            0 => vec![FilterType::Noput.into()],
            1 => vec![FilterType::Nodelete.into()],
            _ => Vec::new(),
        };
        let recorded = self.shared.recorded.load(Ordering::Relaxed);
        let start_revision = match self.random.below(5) {
            0..2 => 0,
            2 => recorded + self.random.below(20) as i64,
            _ => (recorded - self.random.below(600) as i64).max(1),
        };
        let prev_kv = self.coin();
        let fragment = self.coin();
        let progress_notify = self.coin();
        WatchCreateRequest { start_revision, filters, prev_kv, fragment, progress_notify, ..range }
    }

    fn coin(&mut self) -> bool {
        self.random.below(2) == 0
    }
}

impl Session<'_, '_> {
    fn create(&mut self, mut request: WatchCreateRequest) {
        request.watch_id = self.watcher.watches.len() as i64 + 1;
        let session = self.watcher.sessions - 1;
        let source = self.source;
        self.live.insert(request.watch_id, self.watcher.watches.len());
        let requested_at = self.watcher.shared.clock.now();
        self.send(RequestUnion::CreateRequest(request.clone()));
        self.watcher.watches.push(Watch {
            session,
            source,
            is_last: false,
            request,
            requested_at,
            cancelled: None,
            received: Vec::new(),
        });
    }

    /// Ignores errors, since the next receive reports the end of the stream.
    fn send(&mut self, request: RequestUnion) {
        let _ = self.stream.try_send(&WatchRequest { request_union: Some(request) });
    }

    fn run(mut self, goal: &TargetRevision) -> bool {
        let mut goal_set_at = None;
        loop {
            if let Some(goal) = goal.get() {
                self.cancel_beyond(goal);
                // A stream without watches gets no progress responses.
                if self.live.is_empty() {
                    return true;
                }
            }
            match self.stream.recv_within(IDLE_TIMEOUT) {
                Some(Ok(response)) => {
                    let is_at_goal = goal.get().is_some_and(|goal| is_progress_to(&response, goal));
                    self.record(response);
                    if is_at_goal {
                        return true;
                    }
                    if goal.get().is_none() {
                        self.random_action();
                    }
                }
                Some(Err(_)) => return false,
                None => self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})),
            }
            if goal.get().is_some()
                && goal_set_at.get_or_insert_with(std::time::Instant::now).elapsed() > DEADLINE * 2
            {
                // The watch checker reports the missing revisions.
                return true;
            }
        }
    }

    fn cancel(&mut self, watch_id: i64, index: usize) {
        let watch = &mut self.watcher.watches[index];
        if watch.cancelled.is_none() {
            watch.cancelled = Some(self.watcher.shared.clock.now());
            self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    /// Cancels watches that start after `goal`. They would block progress responses on the stream.
    fn cancel_beyond(&mut self, goal: i64) {
        let begins_later =
            |index: &usize| self.watcher.watches[*index].request.start_revision > goal;
        let unstarted: Vec<(i64, usize)> = self
            .live
            .iter()
            .filter(|(_, index)| begins_later(index))
            .map(|(id, index)| (*id, *index))
            .collect();
        for (watch_id, index) in unstarted {
            self.cancel(watch_id, index);
        }
    }

    fn record(&mut self, mut response: WatchResponse) {
        response.events.iter_mut().for_each(value::fold_event);
        let now = self.watcher.shared.clock.now();
        if self.watcher.is_recorder
            && let Some(kv) = response.events.last().and_then(|event| event.kv.as_ref())
        {
            self.watcher.shared.recorded.store(kv.mod_revision, Ordering::Relaxed);
        }
        if response.watch_id == -1 {
            for index in self.live.values() {
                let received = &mut self.watcher.watches[*index].received;
                // Stream progress applies only to watches whose creation is confirmed.
                if !received.is_empty() {
                    received.push((now, response.clone()));
                }
            }
            return;
        }
        // Responses to a cancelled watch are recorded too, so that the checker sees any that follow
        // the cancel response.
        let index = response.watch_id as usize - 1;
        let is_compacted = response.compact_revision > 0;
        if response.canceled {
            self.live.remove(&response.watch_id);
        }
        let watch_id = response.watch_id;
        self.watcher.watches[index].received.push((now, response));
        if is_compacted {
            // etcd's clients do the same. Until then the stream gets no progress responses.
            self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    /// Occasionally cancels or creates a watch, requests progress, or stalls.
    fn random_action(&mut self) {
        if self.watcher.is_recorder {
            return;
        }
        let random = &mut self.watcher.random;
        match random.below(400) {
            0..4 if self.live.len() > 1 => {
                let nth = random.below(self.live.len() as u64) as usize;
                let (id, index) = self
                    .live
                    .iter()
                    .nth(nth)
                    .map(|(id, index)| (*id, *index))
                    .expect("the index is in range");
                self.cancel(id, index);
            }
            4..8 if self.live.len() < 8 => {
                let request = self.watcher.request();
                self.create(request);
            }
            8..20 => self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})),
            // Simulate a slow reader.
            20..22 => std::thread::sleep(Duration::from_millis(random.below(300))),
            _ => {}
        }
    }
}

fn is_progress_to(response: &WatchResponse, goal: i64) -> bool {
    response.watch_id == -1
        && response.header.as_ref().is_some_and(|header| header.revision >= goal)
}
