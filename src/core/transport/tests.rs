//! Several members' transports in one process, over pipes and with a manual clock.

mod sockets;

use std::assert_matches;
use std::collections::HashMap;
use std::io::Cursor;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_lite::AsyncReadExt;
use futures_lite::future::poll_once;

use super::*;
use crate::net::stream::Stream;
use crate::net::testing::{TestTimers, pipe};
use crate::raft::{Body, ConfState, Entry, EntryKind, Index, LogId, Term};

const CLUSTER: u64 = 0xc1;

/// A [`PeerHandler`] that records its calls.
#[derive(Default)]
struct Recorder {
    messages: Mutex<Vec<Message>>,
    removed_by: Mutex<Vec<MemberId>>,
    gone: Mutex<Vec<MemberId>>,
    snapshots: Arc<Mutex<Vec<Vec<u8>>>>,
    /// The number of discarded snapshots.
    dropped: Arc<AtomicUsize>,
    /// Reject snapshots with this reason.
    reject_snapshots: Option<&'static str>,
    /// Never respond to requests.
    silent: bool,
}

impl PeerHandler for Recorder {
    fn receive(&self, message: Message) {
        self.messages.lock().unwrap().push(message);
    }

    fn question(&self, from: MemberId, request: Bytes) -> BoxFuture<Bytes> {
        let response = [format!("{from}:").as_bytes(), &request].concat().into();
        let silent = self.silent;
        Box::pin(
            async move { if silent { futures_lite::future::pending().await } else { response } },
        )
    }

    fn copy(&self, announced: Message) -> Result<Box<dyn SnapshotSink>, String> {
        assert_matches!(announced.body, Body::Snapshot { .. });
        match self.reject_snapshots {
            Some(why) => Err(why.into()),
            None => Ok(Box::new(Sink {
                bytes: Vec::new(),
                snapshots: self.snapshots.clone(),
                dropped: self.dropped.clone(),
            })),
        }
    }

    fn removed(&self, by: MemberId) {
        self.removed_by.lock().unwrap().push(by);
    }

    fn gone(&self, member: MemberId) {
        self.gone.lock().unwrap().push(member);
    }
}

struct Sink {
    bytes: Vec<u8>,
    snapshots: Arc<Mutex<Vec<Vec<u8>>>>,
    dropped: Arc<AtomicUsize>,
}

impl SnapshotSink for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> io::Result<()> {
        self.snapshots.lock().unwrap().push(std::mem::take(&mut self.bytes));
        Ok(())
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.dropped.fetch_add(usize::from(!self.bytes.is_empty()), Ordering::Relaxed);
    }
}

/// A fake network. A URL leads to a member, or to the test itself if it is `manual`.
#[derive(Default)]
struct FakeNetwork {
    members: Mutex<HashMap<String, Links>>,
    /// Connections to `manual`, for the test to serve.
    dialled: Mutex<Vec<Stream>>,
    /// The number of connections admitted as coming from a member.
    known: Arc<AtomicUsize>,
    dials: Mutex<Vec<String>>,
}

impl Dial for FakeNetwork {
    fn dial(self: Arc<Self>, url: String) -> BoxFuture<Result<Stream, String>> {
        self.dials.lock().unwrap().push(url.clone());
        let (near, far) = pipe();
        let links = self.members.lock().unwrap().get(&url).cloned();
        match links {
            Some(links) => {
                let known = self.known.clone();
                let on_admitted = move || {
                    known.fetch_add(1, Ordering::Relaxed);
                };
                links
                    .executor()
                    .spawn(links.serve_connection(Stream::new(far), "a pipe".into(), on_admitted))
                    .detach();
            }
            None if url == "manual" => self.dialled.lock().unwrap().push(Stream::new(far)),
            None => {
                return Box::pin(async {
                    // As on a real network, every lane starts to dial before the first one fails.
                    smol::future::yield_now().await;
                    Err("connection refused".into())
                });
            }
        }
        Box::pin(async { Ok(Stream::new(near)) })
    }
}

#[derive(Default)]
struct World {
    executor: Arc<Executor<'static>>,
    timers: TestTimers,
    network: Arc<FakeNetwork>,
}

impl World {
    fn context(&self) -> TransportContext {
        let timers = Arc::new(self.timers.clone());
        let dial = self.network.clone();
        TransportContext {
            executor: self.executor.clone(),
            timers,
            dial,
            frame_limit: 1 << 20,
            is_new: Arc::default(),
        }
    }

    fn member(&self, id: u64, recorder: Recorder) -> (Links, Arc<Recorder>) {
        self.member_of(CLUSTER, id, &format!("url-{id}"), recorder)
    }

    fn member_of(
        &self,
        cluster: u64,
        id: u64,
        url: &str,
        recorder: Recorder,
    ) -> (Links, Arc<Recorder>) {
        let recorder = Arc::new(recorder);
        let links = Links::new(
            Identity { cluster, member: MemberId(id) },
            self.context(),
            recorder.clone(),
        );
        self.network.members.lock().unwrap().insert(url.to_owned(), links.clone());
        (links, recorder)
    }

    /// Two connected members.
    fn pair(&self) -> [(Links, Arc<Recorder>); 2] {
        let pair = [self.member(1, Recorder::default()), self.member(2, Recorder::default())];
        pair.iter().for_each(|(links, _)| links.set_members(&[known(1), known(2)], &[]));
        self.settle();
        pair
    }

    fn settle(&self) {
        while self.executor.try_tick() {}
    }

    /// Advances the clock in small steps.
    fn advance(&self, time: Duration) {
        const STEP: Duration = Duration::from_millis(50);
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.timers.advance(STEP);
            self.settle();
        }
    }

    /// Runs the connections until `future` completes. It may wait for other threads.
    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        smol::block_on(self.executor.run(future))
    }
}

fn known(id: u64) -> (MemberId, Vec<String>) {
    (MemberId(id), vec![format!("url-{id}")])
}

fn message(from: u64, to: u64, body: Body) -> Message {
    Message { from: MemberId(from), to: MemberId(to), term: Term(1), body }
}

fn heartbeat(from: u64, to: u64, round: u64) -> Message {
    message(from, to, Body::Heartbeat { commit: Index(0), round })
}

fn append(from: u64, to: u64, index: u64, bytes: usize) -> Message {
    let id = |index| LogId { term: Term(1), index: Index(index) };
    let entry = Entry { id: id(index), kind: EntryKind::Normal, data: vec![7; bytes].into() };
    message(from, to, Body::Append { prev: id(index - 1), entries: vec![entry], commit: Index(0) })
}

fn snapshot(from: u64, to: u64) -> Message {
    message(from, to, Body::Snapshot { last: LogId::default(), conf: ConfState::default() })
}

fn messages(recorder: &Recorder) -> Vec<Message> {
    std::mem::take(&mut recorder.messages.lock().unwrap())
}

#[test]
fn messages_arrive_in_order() {
    let world = World::default();
    let [(one, one_recorder), (two, two_recorder)] = world.pair();
    let entries: Vec<Message> = (1..20).map(|index| append(1, 2, index, 10_000)).collect();
    one.send(entries.clone());
    two.send(vec![heartbeat(2, 1, 4)]);
    world.settle();
    assert_eq!(messages(&two_recorder), entries);
    assert_eq!(messages(&one_recorder), [heartbeat(2, 1, 4)]);
}

#[test]
fn heartbeat_is_not_blocked_by_entries() {
    let world = World::default();
    let (one, _) = world.member(1, Recorder::default());
    one.set_members(&[(MemberId(2), vec!["manual".into()])], &[]);
    world.settle();
    // The peer accepts every connection, then reads only the urgent lane.
    let mut urgent = None;
    for mut stream in std::mem::take(&mut *world.network.dialled.lock().unwrap()) {
        let lane = world.run(acceptor::accept_any_handshake(&mut stream));
        if lane == handshake::Lane::Urgent {
            urgent = Some(stream)
        } else {
            std::mem::forget(stream)
        }
    }
    world.settle();
    one.send((1..20).map(|index| append(1, 2, index, 100_000)).collect());
    world.settle();
    one.send(vec![heartbeat(1, 2, 9)]);
    world.settle();
    let mut bytes = [0; 4096];
    let count =
        smol::block_on(poll_once(urgent.unwrap().read(&mut bytes))).expect("it is there").unwrap();
    let mut rest = &bytes[..count];
    let mut decoder = frame::Decoder::new(1000);
    let mut seen = Vec::new();
    while let Some(frame) = decoder.next(&mut rest).unwrap() {
        seen.push(frame);
    }
    let last = seen.last().unwrap();
    assert_eq!(
        (last.kind, message::read(last.body.clone())),
        (outbox::kind::MESSAGE, Ok(heartbeat(1, 2, 9)))
    );
}

#[test]
fn unknown_member_gets_the_return_route() {
    let world = World::default();
    let (new, new_received) = world.member(1, Recorder::default());
    let (old, old_received) = world.member(2, Recorder::default());
    new.set_members(&[known(2)], &[]);
    world.settle();
    new.send(vec![heartbeat(1, 2, 1)]);
    world.settle();
    assert_eq!(messages(&old_received), [heartbeat(1, 2, 1)]);
    old.send(vec![heartbeat(2, 1, 2)]);
    world.settle();
    assert_eq!(messages(&new_received), [heartbeat(2, 1, 2)]);
}

/// Only a working cluster can correct the URLs.
#[test]
fn member_with_wrong_urls_gets_the_return_route() {
    let world = World::default();
    let [(one, _), (two, recorder)] = world.pair();
    one.set_members(&[known(1), (MemberId(2), vec!["gone".into()])], &[]);
    world.advance(Duration::from_secs(10));
    let entries = [append(1, 2, 1, 10), append(1, 2, 2, 10)];
    one.send(entries.to_vec());
    one.send(vec![heartbeat(1, 2, 9)]);
    world.settle();
    assert_eq!(messages(&recorder), [&entries[..], &[heartbeat(1, 2, 9)]].concat());
    // That member may be the only one with a complete log.
    let vote = message(1, 2, Body::PreVoteResponse { granted: true, commit: LogId::default() });
    one.send(vec![vote.clone()]);
    world.settle();
    assert_eq!(messages(&recorder), [vote]);
    // Without the inbound connection, the latest message waits for an outbound one.
    two.set_members(&[], &[]);
    world.settle();
    one.send(vec![heartbeat(1, 2, 10)]);
    one.set_members(&[known(1), known(2)], &[]);
    one.send(vec![heartbeat(1, 2, 11)]);
    world.advance(Duration::from_secs(2));
    assert_eq!(messages(&recorder).last(), Some(&heartbeat(1, 2, 11)));
}

#[test]
fn mismatched_identities_are_refused() {
    let world = World::default();
    let (_, recorder) = world.member(1, Recorder::default());
    let (stranger, _) = world.member_of(0xbad, 2, "stranger", Recorder::default());
    let (twin, _) = world.member_of(CLUSTER, 1, "twin", Recorder::default());
    let (lost, _) = world.member_of(CLUSTER, 3, "lost", Recorder::default());
    stranger.set_members(&[known(1)], &[]);
    twin.set_members(&[(MemberId(4), vec!["url-1".into()])], &[]);
    lost.set_members(&[(MemberId(4), vec!["url-1".into()])], &[]);
    stranger.send(vec![heartbeat(2, 1, 1)]);
    twin.send(vec![heartbeat(1, 4, 1)]);
    lost.send(vec![heartbeat(3, 4, 1)]);
    world.advance(Duration::from_secs(3));
    assert_eq!(messages(&recorder), []);
}

#[test]
fn forged_sender_is_rejected() {
    let world = World::default();
    let [(one, _), (_, two_recorder)] = world.pair();
    one.send(vec![heartbeat(3, 2, 1)]);
    world.settle();
    assert_eq!(messages(&two_recorder), []);
}

#[test]
fn removed_member_is_refused_and_notified() {
    let world = World::default();
    let [(one, one_recorder), (two, two_recorder)] = world.pair();
    one.set_members(&[known(1)], &[MemberId(2)]);
    two.send(vec![heartbeat(2, 1, 1)]);
    world.advance(Duration::from_secs(2));
    assert_eq!(messages(&one_recorder), []);
    assert_eq!(two_recorder.removed_by.lock().unwrap().first(), Some(&MemberId(1)));
}

#[test]
fn removal_clears_the_active_peer_metric() {
    let world = World::default();
    // Metrics are global, so use an id that no other test uses.
    let (one, _) = world.member(1, Recorder::default());
    let _other = world.member(77, Recorder::default());
    one.set_members(&[known(1), known(77)], &[]);
    world.settle();
    let counts = crate::metrics::peer(1, 77);
    assert_eq!(counts.active.get(), 1);
    one.set_members(&[known(1)], &[MemberId(77)]);
    world.settle();
    assert_eq!(counts.active.get(), 0);
}

#[test]
fn reconnect_tries_every_url() {
    let world = World::default();
    let (one, _) = world.member(1, Recorder::default());
    one.set_members(&[(MemberId(2), vec!["gone".into(), "url-2".into()])], &[]);
    world.advance(Duration::from_secs(10));
    // The backoff grows to one second.
    let dials = std::mem::take(&mut *world.network.dials.lock().unwrap());
    assert!(
        (16..40).contains(&dials.len())
            && dials.contains(&"gone".into())
            && dials.contains(&"url-2".into()),
        "{dials:?}"
    );

    // The latest urgent message is delivered once the peer is up.
    one.send(vec![heartbeat(1, 2, 5)]);
    let (_, recorder) = world.member(2, Recorder::default());
    world.advance(Duration::from_secs(2));
    assert_eq!(messages(&recorder), [heartbeat(1, 2, 5)]);
}

#[test]
fn inbound_connection_skips_the_backoff() {
    let world = World::default();
    let (one, _) = world.member(1, Recorder::default());
    one.set_members(&[known(2)], &[]);
    world.advance(Duration::from_secs(10));
    let (two, recorder) = world.member(2, Recorder::default());
    two.set_members(&[known(1)], &[]);
    one.send(vec![heartbeat(1, 2, 5)]);
    // No time passes.
    world.settle();
    assert_eq!(messages(&recorder), [heartbeat(1, 2, 5)]);
}

#[test]
fn close_is_reported_but_timeout_is_not() {
    let world = World::default();
    let (one, recorder) = world.member(1, Recorder::default());
    one.set_members(&[(MemberId(2), vec!["manual".into()])], &[]);
    let connect = || {
        world.advance(Duration::from_secs(2));
        let mut connections = std::mem::take(&mut *world.network.dialled.lock().unwrap());
        connections
            .iter_mut()
            .for_each(|stream| _ = world.run(acceptor::accept_any_handshake(stream)));
        connections
    };
    let silent = connect();
    world.advance(Duration::from_secs(8));
    assert_eq!(*recorder.gone.lock().unwrap(), []);
    drop(silent);
    world.network.dialled.lock().unwrap().clear();
    drop(connect());
    world.settle();
    assert_eq!(*recorder.gone.lock().unwrap(), [MemberId(2)]);
}

#[test]
fn keepalive_timeout_reconnects() {
    let world = World::default();
    let (one, _) = world.member(1, Recorder::default());
    one.set_members(&[(MemberId(2), vec!["manual".into()])], &[]);
    world.settle();
    let mut held: Vec<Stream> = std::mem::take(&mut *world.network.dialled.lock().unwrap());
    for stream in &mut held {
        world.run(acceptor::accept_any_handshake(stream));
    }
    world.advance(Duration::from_secs(5));
    assert_eq!(world.network.dialled.lock().unwrap().len(), 0);
    world.advance(Duration::from_secs(3));
    assert!(!world.network.dialled.lock().unwrap().is_empty());
    // Keepalives hold idle connections open.
    let [_, _] = world.pair();
    world.network.dials.lock().unwrap().retain(|_| false);
    one.stop();
    world.advance(Duration::from_mins(5));
    assert_eq!(world.network.dials.lock().unwrap().len(), 0);
}

#[test]
fn requests_report_not_sent_or_lost() {
    let world = World::default();
    let [(one, _), (two, _)] = world.pair();
    let response = one.request(MemberId(2), "what?".into());
    assert_eq!(world.run(response), Ok("1:what?".into()));
    assert_eq!(world.run(one.request(MemberId(7), "what?".into())), Err(Unreachable::NotSent));

    // The peer is down.
    one.set_members(&[(MemberId(3), vec!["gone".into()])], &[]);
    assert_eq!(world.run(one.request(MemberId(3), "what?".into())), Err(Unreachable::NotSent));

    // The peer received the request, and then the link was closed.
    let (_, _) = world.member(4, Recorder { silent: true, ..Recorder::default() });
    two.set_members(&[known(4)], &[]);
    let mut response = Box::pin(two.request(MemberId(4), "what?".into()));
    world.settle();
    assert_eq!(smol::block_on(poll_once(&mut response)), None);
    two.set_members(&[], &[]);
    world.settle();
    assert_eq!(world.run(response), Err(Unreachable::Lost));

    // The request was sent, and then the connection broke.
    one.set_members(&[(MemberId(2), vec!["manual".into()])], &[]);
    let response = one.request(MemberId(2), "what?".into());
    world.settle();
    let mut connections = std::mem::take(&mut *world.network.dialled.lock().unwrap());
    connections.iter_mut().for_each(|stream| _ = world.run(acceptor::accept_any_handshake(stream)));
    world.settle();
    drop(connections);
    assert_eq!(world.run(response), Err(Unreachable::Lost));
}

#[test]
fn discovery_stops_at_a_sufficient_response() {
    let world = World::default();
    let (_, _) = world.member(1, Recorder::default());
    let context = world.context();
    let query = |urls: &[&str], suffices: bool| {
        let urls: Vec<String> = urls.iter().map(|url| url.to_string()).collect();
        world.run(query_cluster(
            &context.dial,
            &*context.timers,
            &urls,
            "who?".into(),
            1000,
            |_| suffices,
        ))
    };
    let (responses, failure) = query(&["gone", "url-1", "url-1"], false);
    assert_eq!(
        (responses, failure),
        (vec!["0:who?".into(); 2], "gone: connection refused".to_owned().into())
    );
    assert_eq!(query(&["url-1", "url-1"], true).0.len(), 1);
    let (responses, failure) = query(&["gone", "lost"], false);
    assert_eq!(
        (responses, failure),
        (Vec::new(), "gone: connection refused; lost: connection refused".to_owned().into())
    );
}

/// The peer may have just lost its quorum without noticing.
#[test]
fn slow_discovery_peer_may_know_the_cluster() {
    let world = World::default();
    let (_, _) = world.member(1, Recorder { silent: true, ..Recorder::default() });
    let context = world.context();
    let urls = ["url-1".to_owned()];
    let mut query = Box::pin(query_cluster(
        &context.dial,
        &*context.timers,
        &urls,
        "who?".into(),
        1000,
        |_| true,
    ));
    let (responses, failure) = loop {
        if let Some(result) = smol::block_on(poll_once(&mut query)) {
            break result;
        }
        world.advance(Duration::from_secs(1));
    };
    assert!(
        responses.is_empty() && failure.may_know && failure.why.contains("no response in"),
        "{failure:?}"
    );
}

#[test]
fn snapshot_transfer_is_atomic() {
    let world = World::default();
    let [(one, _), (_, two_recorder)] = world.pair();
    let state: Vec<u8> = (0..1_000_000u32).map(|at| (at ^ (at >> 8)) as u8).collect();
    world.run(one.send_snapshot(snapshot(1, 2), Box::new(Cursor::new(state.clone())))).unwrap();
    assert!(*two_recorder.snapshots.lock().unwrap() == [state]);

    /// A source that fails after this many reads.
    struct Broken(usize);
    impl Read for Broken {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0 = self.0.checked_sub(1).ok_or(io::Error::other("the disk is gone"))?;
            Ok(buffer.len())
        }
    }
    let why = world.run(one.send_snapshot(snapshot(1, 2), Box::new(Broken(100)))).unwrap_err();
    assert!(why.contains("the disk is gone"), "{why}");
    while two_recorder.dropped.load(Ordering::Relaxed) == 0 {
        world.run(smol::future::yield_now());
    }
    assert_eq!(two_recorder.snapshots.lock().unwrap().len(), 1);

    let (_, _) =
        world.member(2, Recorder { reject_snapshots: Some("disk full"), ..Recorder::default() });
    let why = world
        .run(one.send_snapshot(snapshot(1, 2), Box::new(Cursor::new(vec![1; 10]))))
        .unwrap_err();
    assert!(why.contains("disk full"), "{why}");
}

#[test]
fn malformed_input_closes_only_its_connection() {
    let world = World::default();
    let [(one, one_recorder), (two, _)] = world.pair();
    for bytes in [
        &b"BRAMBLE MEMBER\r\n\r\n\xff\xff\xff\xff\x01"[..],
        b"GET / HTTP/1.1\r\n\r\n        ",
        &[0; 100],
    ] {
        let (mut near, far) = pipe();
        let on_admitted = move || panic!("{bytes:?} was admitted as a member");
        let served = world.executor.spawn(one.serve_connection(
            Stream::new(far),
            "a pipe".into(),
            on_admitted,
        ));
        world.run(futures_lite::AsyncWriteExt::write_all(&mut near, bytes)).unwrap();
        world.settle();
        assert!(served.is_finished());
    }
    two.send(vec![heartbeat(2, 1, 1)]);
    world.settle();
    assert_eq!(messages(&one_recorder), [heartbeat(2, 1, 1)]);
    assert!(world.network.known.load(Ordering::Relaxed) > 0, "real members are admitted");
}
