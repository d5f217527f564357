//! Records the responses on a watch stream and checks their invariants.
//!
//! The order across watches, the batching of events and the timing of progress notifications are
//! unspecified. The outcome therefore groups responses by watch, lists single events and omits
//! progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::watch_request::RequestUnion;
use bramble::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use prost::Message;

use crate::support::Client;
use crate::support::requests::{Revision, Watch, put, watch};
use crate::support::wait::DEADLINE;

/// The id of a watch whose start revision is never reached. It is cancelled before the stream
/// settles.
pub const FAR_FUTURE_WATCH: i64 = 77;

const MARKER: &str = "~marker";

/// etcd's default `--max-request-bytes` plus its margin for gRPC overhead.
const MAX_FRAGMENT_BYTES: usize = 2 << 20;

/// The interval for repeating a progress request. A server with lagging watches ignores it.
const PROGRESS_RETRY: Duration = Duration::from_millis(20);

/// A watch stream and the responses received on it.
pub struct Watches {
    /// The stream.
    pub stream: Watch,
    received: Vec<WatchResponse>,
    live: BTreeSet<i64>,
    /// The live watches that the server cancelled because their start revision is compacted.
    compacted_ids: BTreeSet<i64>,
    /// The watches that requested fragmentation.
    fragmented: BTreeSet<i64>,
    /// The highest start revision of any watch. The stream reports no progress before it.
    max_start_revision: i64,
}

impl Watches {
    /// Opens a stream with no watches.
    pub fn open(client: &Client) -> Watches {
        Watches {
            stream: Watch::open(client),
            received: Vec::new(),
            live: BTreeSet::new(),
            compacted_ids: BTreeSet::new(),
            fragmented: BTreeSet::new(),
            max_start_revision: 0,
        }
    }

    /// Sends a request and waits for its response, if one is expected.
    pub fn send(&mut self, request: WatchRequest, compacted: i64) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create, compacted),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.stream.request_progress(),
            None => self.stream.stream.send(&request),
        }
    }

    /// Creates a watch. If it starts before `compacted`, also waits for its cancellation.
    fn create(&mut self, request: WatchCreateRequest, compacted: i64) {
        let start = request.start_revision;
        let fragment = request.fragment;
        self.stream.send_create(request);
        let created = self.recv_until(|response| response.created);
        let id = created.watch_id;
        if created.canceled {
            return;
        }
        self.live.insert(id);
        match fragment {
            true => self.fragmented.insert(id),
            false => self.fragmented.remove(&id),
        };
        if id != FAR_FUTURE_WATCH {
            self.max_start_revision = self.max_start_revision.max(start);
        }
        if start != 0 && start < compacted {
            self.recv_until(|response| response.canceled && response.watch_id == id);
            self.compacted_ids.insert(id);
        }
    }

    /// Cancels a watch. The server does not respond for an unknown id.
    fn cancel(&mut self, id: i64) {
        self.stream.cancel(id);
        if self.live.contains(&id) {
            self.recv_until(|response| response.canceled && response.watch_id == id);
        }
    }

    /// Waits until all watches have caught up, and returns the revision that they reached. `client`
    /// must be permitted to put keys.
    pub fn settle(&mut self, client: &Client) -> i64 {
        // A watch that the server cancelled keeps its id and blocks progress notifications until
        // the client cancels it too.
        for id in self.compacted_ids.clone().into_iter().chain([FAR_FUTURE_WATCH]) {
            if self.live.contains(&id) {
                self.cancel(id);
            }
        }
        let mut revision = client.call(&put(MARKER, "")).revision();
        while revision < self.max_start_revision {
            revision = client.call(&put(MARKER, "")).revision();
        }
        if self.live.is_empty() {
            // A stream without watches sends no progress notifications.
            self.create(watch(MARKER), 0);
        }
        if self.live.is_empty() {
            // The stream's user may not watch the marker, so there is nothing to wait for.
            return revision;
        }
        let start = Instant::now();
        loop {
            assert!(
                start.elapsed() < DEADLINE,
                "watches {:?} did not reach revision {revision}: {:#?}",
                self.live,
                self.received
            );
            self.stream.request_progress();
            while let Some(response) = self.stream.stream.recv_within(PROGRESS_RETRY) {
                let response = response.expect("the stream stays open");
                let caught_up = is_progress(&response) && response.revision() >= revision;
                self.record(response);
                if caught_up {
                    return revision;
                }
            }
        }
    }

    fn recv_until(&mut self, mut enough: impl FnMut(&WatchResponse) -> bool) -> WatchResponse {
        loop {
            let response = self.stream.recv();
            self.record(response.clone());
            if enough(&response) {
                return response;
            }
        }
    }

    fn record(&mut self, response: WatchResponse) {
        let length = response.encoded_len();
        let is_whole = !self.fragmented.contains(&response.watch_id) || response.events.len() < 2;
        assert!(
            is_whole || length <= MAX_FRAGMENT_BYTES,
            "a fragment of {length} bytes and {} events",
            response.events.len()
        );
        assert!(
            !response.fragment || self.fragmented.contains(&response.watch_id),
            "a fragment for a watch without fragmentation"
        );
        if response.canceled && !response.created && response.compact_revision == 0 {
            self.live.remove(&response.watch_id);
            self.compacted_ids.remove(&response.watch_id);
        }
        self.received.push(response);
    }

    /// Checks the recorded responses. Returns them as text grouped by watch, and the number of
    /// events.
    pub fn end(self) -> (String, u64) {
        self.assert_progress_is_accurate();
        let last_events: BTreeMap<_, _> = self
            .received
            .iter()
            .filter(|response| !response.events.is_empty())
            .map(|response| (response.watch_id, response.fragment))
            .collect();
        assert!(
            !last_events.values().any(|fragment| *fragment),
            "a fragmented response is incomplete: {last_events:?}"
        );
        let headers = || self.received.iter().map(|response| response.header.unwrap_or_default());
        let senders: BTreeSet<_> =
            headers().map(|header| (header.cluster_id, header.member_id)).collect();
        let summary = format!(
            "from {senders:?}, raft_term: {}\n",
            headers().map(|header| header.raft_term).min().unwrap_or(0)
        );
        // Rejected creations carry id -1, which a client may also choose for a watch.
        let mut by_watch: BTreeMap<(i64, bool), String> = BTreeMap::new();
        let mut last_revision: BTreeMap<i64, i64> = BTreeMap::new();
        let mut events = 0;
        for response in self.received {
            if is_progress(&response) {
                continue;
            }
            let header = response.revision();
            let lines = by_watch
                .entry((response.watch_id, response.created && response.canceled))
                .or_default();
            if response.events.is_empty() {
                // Another watch may follow under the same id.
                if !(response.created && response.canceled) {
                    last_revision.remove(&response.watch_id);
                }
                *lines += &format!("{response:?}\n");
                continue;
            }
            let first = revision_of(&response, 0);
            let last = revision_of(&response, response.events.len() - 1);
            let before = last_revision.remove(&response.watch_id);
            assert!(
                before.is_none_or(|before| before < first),
                "one revision is split across responses: {response:?}"
            );
            // Only a fragment may end in the middle of a revision.
            last_revision
                .insert(response.watch_id, if response.fragment { last - 1 } else { last });
            assert!(header >= last, "an event is newer than the header: {response:?}");
            assert!(
                !response.created && !response.canceled && response.compact_revision == 0,
                "events in a control response: {response:?}"
            );
            events += response.events.len() as u64;
            for event in response.events {
                *lines += &format!("{event:?}\n");
            }
        }
        (
            summary
                + &by_watch
                    .iter()
                    .map(|((id, _), lines)| format!("watch {id}\n{lines}"))
                    .collect::<String>(),
            events,
        )
    }

    /// Asserts that no watch receives an event at or below a revision already reported as its
    /// progress.
    fn assert_progress_is_accurate(&self) {
        let mut progress: BTreeMap<i64, i64> = BTreeMap::new();
        for response in &self.received {
            if response.created && !response.canceled {
                progress.insert(response.watch_id, 0);
            } else if is_progress(response) && response.watch_id == ALL {
                progress.values_mut().for_each(|revision| *revision = response.revision());
            } else if is_progress(response) {
                progress.insert(response.watch_id, response.revision());
            } else if !response.events.is_empty() {
                let progress = progress.get(&response.watch_id).copied().unwrap_or(0);
                assert!(
                    revision_of(response, 0) > progress,
                    "an event after progress up to {progress}: {response:?}"
                );
            }
        }
    }
}

/// The watch id of a progress notification for all watches. If a client gives a watch this id, that
/// watch's progress is taken to apply to all.
const ALL: i64 = -1;

fn revision_of(response: &WatchResponse, at: usize) -> i64 {
    response.events[at].kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn is_progress(response: &WatchResponse) -> bool {
    response.events.is_empty() && !response.created && !response.canceled
}
