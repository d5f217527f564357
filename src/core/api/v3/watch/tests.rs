//! Tests the watch driver with in-memory queues and controlled time, disk and randomness. The
//! driver is polled only after a wake-up, so a lost wake-up fails a test.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use prost::Message;

use super::{WatchServer, Work};
use crate::error::Fault;
use crate::grpc::{Code, Status};
use crate::host::Random;
use crate::mvcc::watch::WatchHub;
use crate::mvcc::watch::testing::FakeHistory;
use crate::net::BoxFuture;
use crate::net::timers::Timers;
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::pb::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use crate::rpc::stream::{ClientGone, Inbound, Outbound};

/// The queues between the client and the driver.
#[derive(Default)]
struct Wire {
    requests: VecDeque<Bytes>,
    is_half_closed: bool,
    responses: VecDeque<WatchResponse>,
    /// Number of responses that the client will accept.
    window: usize,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Clone)]
struct Side(Arc<Mutex<Wire>>);

impl Side {
    fn lock(&self) -> MutexGuard<'_, Wire> {
        self.0.lock().unwrap()
    }
}

impl Inbound for Side {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let mut wire = self.lock();
        match wire.requests.pop_front() {
            Some(request) => Poll::Ready(Some(Ok(request))),
            None if wire.is_half_closed => Poll::Ready(None),
            None => {
                wire.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Outbound for Side {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientGone>> {
        let mut wire = self.lock();
        if wire.window > 0 {
            return Poll::Ready(Ok(()));
        }
        wire.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    fn send(&mut self, parts: Vec<Bytes>) -> Result<(), ClientGone> {
        let mut wire = self.lock();
        wire.window = wire.window.checked_sub(1).expect("sent only when ready");
        wire.responses.push_back(WatchResponse::decode(&parts.concat()[..]).unwrap());
        Ok(())
    }
}

/// Timers that fire when the test ends them.
#[derive(Default)]
struct Sleeps(Mutex<Vec<(Duration, oneshot::Sender<()>)>>);

impl Timers for Sleeps {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, time: Duration) -> BoxFuture<()> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().unwrap().push((time, sender));
        Box::pin(async move {
            let _ = receiver.await;
        })
    }
}

struct FixedRandom(u64);

impl Random for FixedRandom {
    fn next_u64(&self) -> u64 {
        self.0
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// One stream with its fake dependencies.
struct Fixture {
    history: Arc<FakeHistory>,
    hub: Arc<WatchHub>,
    wire: Side,
    sleeps: Arc<Sleeps>,
    /// Offloaded work that has not run yet.
    work: Arc<Mutex<Vec<Work>>>,
    driver: Pin<Box<dyn Future<Output = Result<Status, Fault>>>>,
    woken: Arc<Woken>,
}

const MAX_REQUEST_BYTES: usize = 400;

impl Fixture {
    fn new() -> Fixture {
        let history = FakeHistory::new();
        let hub = WatchHub::for_limit(None, history.clone(), 1);
        let wire = Side(Arc::new(Mutex::new(Wire { window: usize::MAX, ..Wire::default() })));
        let sleeps = Arc::new(Sleeps::default());
        let work = Arc::new(Mutex::new(Vec::new()));
        let driver = {
            let header = |revision| ResponseHeader {
                cluster_id: 0xc,
                member_id: 0xb,
                revision,
                raft_term: 4,
            };
            let offload = {
                let work = work.clone();
                move |job: Work| work.lock().unwrap().push(job)
            };
            let interval = Duration::from_secs(10);
            let random = Arc::new(FixedRandom(u64::MAX));
            let server = WatchServer::new(
                header,
                sleeps.clone(),
                random,
                Arc::new(offload),
                interval,
                MAX_REQUEST_BYTES,
            );
            let watches = hub.open_stream();
            let requests = wire.clone();
            let responses = wire.clone();
            Box::pin(async move { server.serve(watches, None, requests, responses).await })
        };
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        Fixture { history, hub, wire, sleeps, work, driver, woken }
    }

    /// Polls the driver while it is woken. Returns its result if it has ended.
    fn run(&mut self) -> Option<Result<Status, Fault>> {
        let waker = Waker::from(self.woken.clone());
        while self.woken.0.swap(false, Ordering::SeqCst) {
            if let Poll::Ready(outcome) =
                self.driver.as_mut().poll(&mut Context::from_waker(&waker))
            {
                return Some(outcome);
            }
        }
        None
    }

    /// Runs the driver and all offloaded work until both are idle.
    fn settle(&mut self) {
        loop {
            assert!(self.run().is_none(), "the stream has ended");
            let work = std::mem::take(&mut *self.work.lock().unwrap());
            if work.is_empty() {
                return;
            }
            work.into_iter().for_each(|job| job());
        }
    }

    fn send_bytes(&mut self, request: &[u8]) {
        let mut wire = self.wire.lock();
        wire.requests.push_back(Bytes::copy_from_slice(request));
        wire.reader.take().into_iter().for_each(Waker::wake);
    }

    fn send_request(&mut self, union: RequestUnion) {
        self.send_bytes(&WatchRequest { request_union: Some(union) }.encode_to_vec());
    }

    fn create(&mut self, create: WatchCreateRequest) {
        self.send_request(RequestUnion::CreateRequest(create));
    }

    fn cancel(&mut self, watch_id: i64) {
        self.send_request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    fn request_progress(&mut self) {
        self.send_request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    fn put(&mut self, key: &str, value: &[u8]) {
        self.history.commit(&self.hub, &[(key, Some(value))]);
    }

    fn delete(&mut self, key: &str) {
        self.history.commit(&self.hub, &[(key, None)]);
    }

    fn open_window(&mut self, responses: usize) {
        let mut wire = self.wire.lock();
        wire.window = responses;
        wire.writer.take().into_iter().for_each(Waker::wake);
    }

    /// Fires the driver's progress timer and returns its duration.
    fn tick(&mut self) -> Duration {
        let (time, sender) = self.sleeps.0.lock().unwrap().pop().expect("the driver sleeps");
        drop(sender);
        time
    }

    /// Takes the responses sent so far.
    fn responses(&mut self) -> Vec<WatchResponse> {
        self.wire.lock().responses.drain(..).collect()
    }

    fn summaries(&mut self) -> Vec<String> {
        self.settle();
        self.responses().iter().map(summarize).collect()
    }
}

/// Summarises a response in one line, and checks the constant fields of its header.
fn summarize(response: &WatchResponse) -> String {
    let header = response.header.as_ref().unwrap();
    assert_eq!((header.cluster_id, header.member_id, header.raft_term), (0xc, 0xb, 4));
    let mut words = vec![format!("{}", response.watch_id)];
    if response.created {
        words.push("created".into());
    }
    if response.canceled {
        words.push("canceled".into());
    }
    if response.compact_revision != 0 {
        words.push(format!("compacted={}", response.compact_revision));
    }
    if !response.cancel_reason.is_empty() {
        words.push(format!("({})", response.cancel_reason));
    }
    if response.fragment {
        words.push("fragment".into());
    }
    for event in &response.events {
        let kv = event.kv.as_ref().unwrap();
        let sign = if event.r#type == 0 { '+' } else { '-' };
        let mut word = format!("{sign}{}@{}", String::from_utf8_lossy(&kv.key), kv.mod_revision);
        if let Some(prev) = &event.prev_kv {
            word +=
                &format!("(was {}@{})", String::from_utf8_lossy(&prev.value), prev.mod_revision);
        }
        words.push(word);
    }
    words.push(format!("rev={}", header.revision));
    words.join(" ")
}

fn on(key: &str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        ..WatchCreateRequest::default()
    }
}

#[test]
fn rules_52_to_56_create_responses_match_etcd() {
    let mut fixture = Fixture::new();
    for _ in 2..=5 {
        fixture.put("a", b"v");
    }
    fixture.history.compact(4);
    fixture.create(on("a"));
    fixture.create(WatchCreateRequest { watch_id: 7, start_revision: 3, ..on("a") });
    fixture.create(WatchCreateRequest { watch_id: 7, ..on("a") });
    fixture.create(WatchCreateRequest { range_end: Bytes::from_static(b"a"), ..on("b") });
    fixture.create(WatchCreateRequest { start_revision: -1, ..on("a") });
    assert_eq!(
        fixture.summaries(),
        [
            "0 created rev=5",
            "7 created rev=5",
            "-1 created canceled (mvcc: duplicate watch ID provided on the WatchStream) rev=5",
            "-1 created canceled (mvcc: watcher range is empty) rev=5",
            "-1 created canceled (etcdserver: mvcc: required revision has been compacted) rev=5",
            "7 canceled compacted=4 rev=0",
        ]
    );
}

#[test]
fn rules_61_and_62_delete_events_and_prev_kv() {
    let mut fixture = Fixture::new();
    fixture.create(WatchCreateRequest { prev_kv: true, ..on("a") });
    fixture.create(on("a"));
    fixture.put("a", b"one");
    fixture.settle();
    fixture.responses();
    fixture.put("a", b"two");
    fixture.delete("a");
    fixture.settle();
    let responses = fixture.responses();
    let summaries: Vec<String> = responses.iter().map(summarize).collect();
    assert_eq!(summaries, ["0 +a@3(was one@2) -a@4(was two@3) rev=4", "1 +a@3 -a@4 rev=4"]);
    let deleted = responses[1].events[1].kv.clone().unwrap();
    assert_eq!(
        (deleted.create_revision, deleted.version, deleted.lease, deleted.value.len()),
        (0, 0, 0, 0)
    );
}

#[test]
fn large_prev_kvs_split_between_transactions() {
    let mut fixture = Fixture::new();
    let keys = ["a", "b", "c", "d", "e"];
    keys.iter().for_each(|key| fixture.put(key, &[7; 100_000]));
    fixture.create(WatchCreateRequest {
        range_end: Bytes::from_static(b"\0"),
        prev_kv: true,
        ..on("a")
    });
    fixture.settle();
    fixture.responses();
    fixture.open_window(0);
    keys.iter().for_each(|key| fixture.delete(key));
    fixture.request_progress();
    fixture.settle();
    fixture.open_window(usize::MAX);
    fixture.settle();
    let responses = fixture.responses();
    assert!(
        responses.iter().flat_map(|response| &response.events).all(|event| event.prev_kv.is_some())
    );
    let events: Vec<usize> = responses.iter().map(|response| response.events.len()).collect();
    assert_eq!(events, [3, 2, 0], "the progress response comes last");
}

#[test]
fn rule_61_a_compacted_prev_kv_is_absent() {
    let mut fixture = Fixture::new();
    for value in ["one", "two", "three"] {
        fixture.put("a", value.as_bytes());
    }
    fixture.history.compact(3);
    fixture.create(WatchCreateRequest { prev_kv: true, start_revision: 3, ..on("a") });
    assert_eq!(fixture.summaries(), ["0 created rev=4", "0 +a@3 +a@4(was two@3) rev=4"]);
}

#[test]
fn rule_63_fragments_have_backpressure() {
    let mut fixture = Fixture::new();
    fixture.create(WatchCreateRequest {
        range_end: Bytes::from_static(b"\0"),
        fragment: true,
        ..on("a")
    });
    fixture.settle();
    fixture.responses();
    fixture.open_window(0);
    let changes = ["a", "b", "c", "d"].map(|key| (key, Some(&[7_u8; 250_000][..])));
    fixture.history.commit(&fixture.hub, &changes);
    fixture.settle();
    for expected in ["0 fragment +a@2 +b@2 rev=2", "0 +c@2 +d@2 rev=2"] {
        fixture.open_window(1);
        assert_eq!(fixture.summaries(), [expected]);
    }
}

#[test]
fn rule_64_cancel_and_half_close() {
    let mut fixture = Fixture::new();
    fixture.create(on("a"));
    fixture.create(on("a"));
    fixture.cancel(0);
    fixture.cancel(0);
    fixture.cancel(12);
    fixture.settle();
    {
        let mut wire = fixture.wire.lock();
        wire.is_half_closed = true;
        wire.reader.take().into_iter().for_each(Waker::wake);
    }
    fixture.settle();
    fixture.put("a", b"v");
    assert_eq!(
        fixture.summaries(),
        ["0 created rev=1", "1 created rev=1", "0 canceled rev=1", "1 +a@2 rev=2"]
    );
}

#[test]
fn rule_65_empty_and_malformed_requests() {
    let mut fixture = Fixture::new();
    fixture.send_bytes(b"");
    fixture.create(on("a"));
    assert_eq!(fixture.summaries(), ["0 created rev=1"]);
    fixture.send_bytes(b"\x0a\xff");
    let text = "grpc: failed to unmarshal the received message: proto: cannot parse invalid wire-format data";
    assert_eq!(fixture.run().unwrap().unwrap(), Status::new(Code::Internal, text));
}

#[test]
fn rule_66_progress_interval_has_jitter() {
    let mut fixture = Fixture::new();
    fixture.create(WatchCreateRequest { progress_notify: true, ..on("a") });
    assert_eq!(fixture.summaries(), ["0 created rev=1"]);
    for _ in 0..2 {
        assert_eq!(fixture.tick(), Duration::from_secs(11));
        assert_eq!(fixture.summaries(), ["0 rev=1"]);
    }
    fixture.put("a", b"v");
    assert_eq!(fixture.summaries(), ["0 +a@2 rev=2"]);
    fixture.tick();
    assert_eq!(fixture.summaries(), [""; 0], "a recent event suppresses the notification");
}

#[test]
fn rule_67_progress_follows_its_events() {
    let mut fixture = Fixture::new();
    fixture.put("a", b"v");
    fixture.request_progress();
    fixture.create(WatchCreateRequest { start_revision: 1, ..on("a") });
    fixture.run();
    fixture.request_progress();
    assert!(fixture.run().is_none());
    assert_eq!(fixture.responses().len(), 1, "no progress response during catch-up");
    assert_eq!(fixture.summaries(), ["0 +a@2 rev=2"]);
    fixture.open_window(0);
    fixture.put("a", b"v");
    fixture.request_progress();
    fixture.settle();
    fixture.open_window(9);
    assert_eq!(fixture.summaries(), ["0 +a@3 rev=3", "-1 rev=3"]);
}

#[test]
fn rule_68_requests_are_read_until_congested() {
    let mut fixture = Fixture::new();
    fixture.create(on("a"));
    fixture.settle();
    fixture.open_window(0);
    fixture.cancel(0);
    fixture.settle();
    assert_eq!(fixture.hub.counters().watchers(), 0, "the cancel request was handled");
    for _ in 0..10_000 {
        fixture.create(on("a"));
    }
    fixture.settle();
    let left = fixture.wire.lock().requests.len();
    assert!((9_000..10_000).contains(&left), "{left} requests wait in the client's window");
    fixture.open_window(usize::MAX);
    assert_eq!(fixture.summaries().len(), 1 + 1 + 10_000);
}

#[test]
fn requests_are_handled_during_catch_up() {
    let mut fixture = Fixture::new();
    fixture.put("a", b"v");
    fixture.create(WatchCreateRequest { start_revision: 2, ..on("a") });
    fixture.run();
    assert_eq!(fixture.work.lock().unwrap().len(), 1);
    fixture.create(WatchCreateRequest { start_revision: 2, ..on("a") });
    fixture.cancel(0);
    assert!(fixture.run().is_none());
    let summaries: Vec<String> = fixture.responses().iter().map(summarize).collect();
    assert_eq!(summaries, ["0 created rev=2", "1 created rev=2", "0 canceled rev=2"]);
    assert_eq!(fixture.summaries(), ["1 +a@2 rev=2"]);
}

#[test]
fn in_memory_prev_kv_is_not_offloaded() {
    let mut fixture = Fixture::new();
    fixture.create(WatchCreateRequest { prev_kv: true, ..on("a") });
    fixture.settle();
    fixture.put("a", b"v");
    assert!(fixture.run().is_none());
    assert!(fixture.work.lock().unwrap().is_empty(), "a new key has no previous row");
    assert_eq!(fixture.summaries(), ["0 created rev=1", "0 +a@2 rev=2"]);
    fixture.put("a", b"v");
    assert!(fixture.run().is_none());
    assert_eq!(fixture.work.lock().unwrap().len(), 1);
}

#[test]
fn unreadable_store_is_a_fault() {
    let mut fixture = Fixture::new();
    fixture.put("a", b"v");
    fixture.history.fail_reads();
    fixture.create(WatchCreateRequest { start_revision: 2, ..on("a") });
    assert!(fixture.run().is_none());
    let work = std::mem::take(&mut *fixture.work.lock().unwrap());
    work.into_iter().for_each(|job| job());
    assert_eq!(fixture.run().unwrap().unwrap_err().to_string(), "broken");
}

#[test]
fn dropped_stream_removes_its_watchers() {
    let mut fixture = Fixture::new();
    fixture.create(on("a"));
    fixture.settle();
    drop(fixture.driver);
    assert_eq!((fixture.hub.counters().streams(), fixture.hub.counters().watchers()), (0, 0));
}
