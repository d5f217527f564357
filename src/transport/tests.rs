//! Links of several members in one process, over pipes and on a clock that is moved by hand.

mod sockets;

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

/// A member, as far as the links see one: what it was told.
#[derive(Default)]
struct Told {
    messages: Mutex<Vec<Message>>,
    removed_by: Mutex<Vec<MemberId>>,
    gone: Mutex<Vec<MemberId>>,
    copies: Arc<Mutex<Vec<Vec<u8>>>>,
    /// Copies that were thrown away.
    dropped: Arc<AtomicUsize>,
    /// What is said against copies.
    no_copies: Option<&'static str>,
    /// Never answers.
    silent: bool,
}

impl Owner for Told {
    fn receive(&self, message: Message) {
        self.messages.lock().unwrap().push(message);
    }

    fn question(&self, from: MemberId, question: Bytes) -> BoxFuture<Bytes> {
        let answer = [format!("{from}:").as_bytes(), &question].concat().into();
        let silent = self.silent;
        Box::pin(async move { if silent { futures_lite::future::pending().await } else { answer } })
    }

    fn copy(&self, announced: Message) -> Result<Box<dyn CopySink>, String> {
        assert!(matches!(announced.body, Body::Snapshot { .. }));
        match self.no_copies {
            Some(why) => Err(why.into()),
            None => Ok(Box::new(Sink { bytes: Vec::new(), copies: self.copies.clone(), dropped: self.dropped.clone() })),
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
    copies: Arc<Mutex<Vec<Vec<u8>>>>,
    dropped: Arc<AtomicUsize>,
}

impl CopySink for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> io::Result<()> {
        self.copies.lock().unwrap().push(std::mem::take(&mut self.bytes));
        Ok(())
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.dropped.fetch_add(usize::from(!self.bytes.is_empty()), Ordering::Relaxed);
    }
}

/// The network: URLs that lead to members, and those that a test serves itself.
#[derive(Default)]
struct Wires {
    members: Mutex<HashMap<String, Links>>,
    /// Connections to `manual`, for the test.
    dialled: Mutex<Vec<Stream>>,
    /// Connections that were a member's.
    known: Arc<AtomicUsize>,
    dials: Mutex<Vec<String>>,
}

impl Dial for Wires {
    fn dial(self: Arc<Self>, url: String) -> BoxFuture<Result<Stream, String>> {
        self.dials.lock().unwrap().push(url.clone());
        let (near, far) = pipe();
        let links = self.members.lock().unwrap().get(&url).cloned();
        match links {
            Some(links) => {
                let known = self.known.clone();
                let is_known = move || {
                    known.fetch_add(1, Ordering::Relaxed);
                };
                links.executor().spawn(links.welcome(Stream::new(far), "a pipe".into(), is_known)).detach();
            }
            None if url == "manual" => self.dialled.lock().unwrap().push(Stream::new(far)),
            None => {
                return Box::pin(async {
                    // As on any network, all lanes have tried before the first knows.
                    smol::future::yield_now().await;
                    Err("nobody is there".into())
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
    wires: Arc<Wires>,
}

impl World {
    fn around(&self) -> Surroundings {
        let (timers, dial) = (Arc::new(self.timers.clone()), self.wires.clone());
        Surroundings { executor: self.executor.clone(), timers, dial, frame_limit: 1 << 20, is_new: Arc::default() }
    }

    fn member(&self, id: u64, told: Told) -> (Links, Arc<Told>) {
        self.member_of(CLUSTER, id, &format!("url-{id}"), told)
    }

    fn member_of(&self, cluster: u64, id: u64, url: &str, told: Told) -> (Links, Arc<Told>) {
        let told = Arc::new(told);
        let links = Links::new(Identity { cluster, member: MemberId(id) }, self.around(), told.clone());
        self.wires.members.lock().unwrap().insert(url.to_owned(), links.clone());
        (links, told)
    }

    /// Two members that know each other, and are connected.
    fn pair(&self) -> [(Links, Arc<Told>); 2] {
        let pair = [self.member(1, Told::default()), self.member(2, Told::default())];
        pair.iter().for_each(|(links, _)| links.set_members(&[known(1), known(2)], &[]));
        self.settle();
        pair
    }

    fn settle(&self) {
        while self.executor.try_tick() {}
    }

    /// Lets time pass in small steps, as it does.
    fn pass(&self, time: Duration) {
        const STEP: Duration = Duration::from_millis(50);
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.timers.advance(STEP);
            self.settle();
        }
    }

    /// Runs a future that waits for threads, beside all connections.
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

fn messages(told: &Told) -> Vec<Message> {
    std::mem::take(&mut told.messages.lock().unwrap())
}

#[test]
fn messages_arrive_as_they_were_sent() {
    let world = World::default();
    let [(one, one_told), (two, two_told)] = world.pair();
    let entries: Vec<Message> = (1..20).map(|index| append(1, 2, index, 10_000)).collect();
    one.send(entries.clone());
    two.send(vec![heartbeat(2, 1, 4)]);
    world.settle();
    assert_eq!(messages(&two_told), entries);
    assert_eq!(messages(&one_told), [heartbeat(2, 1, 4)]);
}

#[test]
fn a_heartbeat_does_not_wait_behind_entries() {
    let world = World::default();
    let (one, _) = world.member(1, Told::default());
    one.set_members(&[(MemberId(2), vec!["manual".into()])], &[]);
    world.settle();
    // The other side says hello to each connection, and then reads only what is urgent.
    let mut urgent = None;
    for mut stream in std::mem::take(&mut *world.wires.dialled.lock().unwrap()) {
        let lane = world.run(door::greet_by_hand(&mut stream));
        if lane == hello::Lane::Urgent { urgent = Some(stream) } else { std::mem::forget(stream) }
    }
    world.settle();
    one.send((1..20).map(|index| append(1, 2, index, 100_000)).collect());
    world.settle();
    one.send(vec![heartbeat(1, 2, 9)]);
    world.settle();
    let mut bytes = [0; 4096];
    let count = smol::block_on(poll_once(urgent.unwrap().read(&mut bytes))).expect("it is there").unwrap();
    let (mut rest, mut assembler, mut seen) = (&bytes[..count], frame::Assembler::new(1000), Vec::new());
    while let Some(frame) = assembler.next(&mut rest).unwrap() {
        seen.push(frame);
    }
    let last = seen.last().unwrap();
    assert_eq!((last.kind, message::read(last.body.clone())), (outbox::kind::MESSAGE, Ok(heartbeat(1, 2, 9))));
}

#[test]
fn who_is_unknown_is_answered_the_way_it_came() {
    let world = World::default();
    let (new, new_told) = world.member(1, Told::default());
    let (old, old_told) = world.member(2, Told::default());
    new.set_members(&[known(2)], &[]);
    world.settle();
    new.send(vec![heartbeat(1, 2, 1)]);
    world.settle();
    assert_eq!(messages(&old_told), [heartbeat(1, 2, 1)]);
    old.send(vec![heartbeat(2, 1, 2)]);
    world.settle();
    assert_eq!(messages(&new_told), [heartbeat(2, 1, 2)]);
}

/// Only a cluster that works can mend them.
#[test]
fn a_member_whose_urls_are_wrong_is_spoken_to_the_way_it_came() {
    let world = World::default();
    let [(one, _), (two, told)] = world.pair();
    one.set_members(&[known(1), (MemberId(2), vec!["gone".into()])], &[]);
    world.pass(Duration::from_secs(10));
    let entries = [append(1, 2, 1, 10), append(1, 2, 2, 10)];
    one.send(entries.to_vec());
    one.send(vec![heartbeat(1, 2, 9)]);
    world.settle();
    assert_eq!(messages(&told), [&entries[..], &[heartbeat(1, 2, 9)]].concat());
    // Nobody could ask it for anything if it led: it gets no vote, unless that goes on without a leader.
    let vote = message(1, 2, Body::PreVoteResponse { granted: true, commit: LogId::default() });
    let said = |count: u32| {
        (0..count).for_each(|_| one.send(vec![vote.clone()]));
        world.settle();
        messages(&told).len()
    };
    assert_eq!(said(HELD_BACK), 0);
    assert_eq!(said(2), 2);
    one.send(vec![heartbeat(1, 3, 1)]);
    assert_eq!(said(HELD_BACK), 0);
    // It comes no more: what was said last waits for a connection.
    two.set_members(&[], &[]);
    world.settle();
    one.send(vec![heartbeat(1, 2, 10)]);
    one.set_members(&[known(1), known(2)], &[]);
    one.send(vec![heartbeat(1, 2, 11)]);
    world.pass(Duration::from_secs(2));
    assert_eq!(messages(&told).last(), Some(&heartbeat(1, 2, 11)));
}

#[test]
fn strangers_get_no_word_in() {
    let world = World::default();
    let (_, told) = world.member(1, Told::default());
    let (stranger, _) = world.member_of(0xbad, 2, "stranger", Told::default());
    let (twin, _) = world.member_of(CLUSTER, 1, "twin", Told::default());
    let (lost, _) = world.member_of(CLUSTER, 3, "lost", Told::default());
    stranger.set_members(&[known(1)], &[]);
    twin.set_members(&[(MemberId(4), vec!["url-1".into()])], &[]);
    lost.set_members(&[(MemberId(4), vec!["url-1".into()])], &[]);
    stranger.send(vec![heartbeat(2, 1, 1)]);
    twin.send(vec![heartbeat(1, 4, 1)]);
    lost.send(vec![heartbeat(3, 4, 1)]);
    world.pass(Duration::from_secs(3));
    assert_eq!(messages(&told), []);
}

#[test]
fn nobody_speaks_for_another() {
    let world = World::default();
    let [(one, _), (_, two_told)] = world.pair();
    one.send(vec![heartbeat(3, 2, 1)]);
    world.settle();
    assert_eq!(messages(&two_told), []);
}

#[test]
fn a_removed_member_is_told_and_not_heard() {
    let world = World::default();
    let [(one, one_told), (two, two_told)] = world.pair();
    one.set_members(&[known(1)], &[MemberId(2)]);
    two.send(vec![heartbeat(2, 1, 1)]);
    world.pass(Duration::from_secs(2));
    assert_eq!(messages(&one_told), []);
    assert_eq!(two_told.removed_by.lock().unwrap().first(), Some(&MemberId(1)));
}

#[test]
fn a_removed_member_counts_as_connected_no_longer() {
    let world = World::default();
    // Members of this number are in no other test: counts are the process's.
    let (one, _) = world.member(1, Told::default());
    let _other = world.member(77, Told::default());
    one.set_members(&[known(1), known(77)], &[]);
    world.settle();
    let counts = crate::metrics::peer(1, 77);
    assert_eq!(counts.active.get(), 1);
    one.set_members(&[known(1)], &[MemberId(77)]);
    world.settle();
    assert_eq!(counts.active.get(), 0);
}

#[test]
fn every_url_of_a_member_is_tried_and_one_that_comes_up_is_found() {
    let world = World::default();
    let (one, _) = world.member(1, Told::default());
    one.set_members(&[(MemberId(2), vec!["gone".into(), "url-2".into()])], &[]);
    world.pass(Duration::from_secs(10));
    // The pause grows up to a second.
    let dials = std::mem::take(&mut *world.wires.dials.lock().unwrap());
    assert!((16..40).contains(&dials.len()) && dials.contains(&"gone".into()) && dials.contains(&"url-2".into()), "{dials:?}");

    // What was urgent last is said when there is someone to hear it.
    one.send(vec![heartbeat(1, 2, 5)]);
    let (_, told) = world.member(2, Told::default());
    world.pass(Duration::from_secs(2));
    assert_eq!(messages(&told), [heartbeat(1, 2, 5)]);
}

#[test]
fn a_member_that_knocks_is_called_at_once() {
    let world = World::default();
    let (one, _) = world.member(1, Told::default());
    one.set_members(&[known(2)], &[]);
    world.pass(Duration::from_secs(10));
    let (two, told) = world.member(2, Told::default());
    two.set_members(&[known(1)], &[]);
    one.send(vec![heartbeat(1, 2, 5)]);
    // No time passes.
    world.settle();
    assert_eq!(messages(&told), [heartbeat(1, 2, 5)]);
}

#[test]
fn the_end_of_a_process_is_told_and_silence_is_not() {
    let world = World::default();
    let (one, told) = world.member(1, Told::default());
    one.set_members(&[(MemberId(2), vec!["manual".into()])], &[]);
    let connect = || {
        world.pass(Duration::from_secs(2));
        let mut connections = std::mem::take(&mut *world.wires.dialled.lock().unwrap());
        connections.iter_mut().for_each(|stream| _ = world.run(door::greet_by_hand(stream)));
        connections
    };
    let silent = connect();
    world.pass(Duration::from_secs(8));
    assert_eq!(*told.gone.lock().unwrap(), []);
    drop(silent);
    world.wires.dialled.lock().unwrap().clear();
    drop(connect());
    world.settle();
    assert_eq!(*told.gone.lock().unwrap(), [MemberId(2)]);
}

#[test]
fn a_silent_member_is_given_up_and_called_again() {
    let world = World::default();
    let (one, _) = world.member(1, Told::default());
    one.set_members(&[(MemberId(2), vec!["manual".into()])], &[]);
    world.settle();
    let mut held: Vec<Stream> = std::mem::take(&mut *world.wires.dialled.lock().unwrap());
    for stream in &mut held {
        world.run(door::greet_by_hand(stream));
    }
    world.pass(Duration::from_secs(5));
    assert_eq!(world.wires.dialled.lock().unwrap().len(), 0);
    world.pass(Duration::from_secs(3));
    assert!(!world.wires.dialled.lock().unwrap().is_empty());
    // Two that speak keep their connections for hours.
    let [_, _] = world.pair();
    world.wires.dials.lock().unwrap().retain(|_| false);
    one.stop();
    world.pass(Duration::from_secs(300));
    assert_eq!(world.wires.dials.lock().unwrap().len(), 0);
}

#[test]
fn questions_are_answered_or_their_fate_is_told() {
    let world = World::default();
    let [(one, _), (two, _)] = world.pair();
    let answer = one.ask(MemberId(2), "what?".into());
    assert_eq!(world.run(answer), Ok("1:what?".into()));
    assert_eq!(world.run(one.ask(MemberId(7), "what?".into())), Err(Unreachable::NotSent));

    // Nobody is there.
    one.set_members(&[(MemberId(3), vec!["gone".into()])], &[]);
    assert_eq!(world.run(one.ask(MemberId(3), "what?".into())), Err(Unreachable::NotSent));

    // It was heard, and then the link went.
    let (_, _) = world.member(4, Told { silent: true, ..Told::default() });
    two.set_members(&[known(4)], &[]);
    let mut answer = Box::pin(two.ask(MemberId(4), "what?".into()));
    world.settle();
    assert_eq!(smol::block_on(poll_once(&mut answer)), None);
    two.set_members(&[], &[]);
    world.settle();
    assert_eq!(world.run(answer), Err(Unreachable::Lost));

    // It was sent, and then the connection broke.
    one.set_members(&[(MemberId(2), vec!["manual".into()])], &[]);
    let answer = one.ask(MemberId(2), "what?".into());
    world.settle();
    let mut connections = std::mem::take(&mut *world.wires.dialled.lock().unwrap());
    connections.iter_mut().for_each(|stream| _ = world.run(door::greet_by_hand(stream)));
    world.settle();
    drop(connections);
    assert_eq!(world.run(answer), Err(Unreachable::Lost));
}

#[test]
fn one_who_wants_to_join_asks_all_until_one_suffices() {
    let world = World::default();
    let (_, _) = world.member(1, Told::default());
    let around = world.around();
    let ask = |urls: &[&str], suffices: bool| {
        let urls: Vec<String> = urls.iter().map(|url| url.to_string()).collect();
        world.run(ask_cluster(&around.dial, &*around.timers, &urls, "who?".into(), 1000, |_| suffices))
    };
    let (answers, silence) = ask(&["gone", "url-1", "url-1"], false);
    assert_eq!((answers, silence), (vec!["0:who?".into(); 2], "gone: nobody is there".to_owned().into()));
    assert_eq!(ask(&["url-1", "url-1"], true).0.len(), 1);
    let (answers, silence) = ask(&["gone", "lost"], false);
    assert_eq!((answers, silence), (Vec::new(), "gone: nobody is there; lost: nobody is there".to_owned().into()));
}

/// It may have just lost the others, and not have noticed.
#[test]
fn a_member_that_takes_its_time_to_tell_of_the_cluster_is_asked_again() {
    let world = World::default();
    let (_, _) = world.member(1, Told { silent: true, ..Told::default() });
    let (around, urls) = (world.around(), ["url-1".to_owned()]);
    let mut asked = Box::pin(ask_cluster(&around.dial, &*around.timers, &urls, "who?".into(), 1000, |_| true));
    let (answers, silence) = loop {
        if let Some(told) = smol::block_on(poll_once(&mut asked)) {
            break told;
        }
        world.pass(Duration::from_secs(1));
    };
    assert!(answers.is_empty() && silence.may_know && silence.why.contains("no answer in"), "{silence:?}");
}

#[test]
fn a_copy_arrives_whole_or_not_at_all() {
    let world = World::default();
    let [(one, _), (_, two_told)] = world.pair();
    let state: Vec<u8> = (0..1_000_000u32).map(|at| (at ^ (at >> 8)) as u8).collect();
    world.run(one.send_copy(snapshot(1, 2), Box::new(Cursor::new(state.clone())))).unwrap();
    assert!(*two_told.copies.lock().unwrap() == [state]);

    /// Ends with an error.
    struct Broken(usize);
    impl Read for Broken {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0 = self.0.checked_sub(1).ok_or(io::Error::other("the disk is gone"))?;
            Ok(buffer.len())
        }
    }
    let why = world.run(one.send_copy(snapshot(1, 2), Box::new(Broken(100)))).unwrap_err();
    assert!(why.contains("the disk is gone"), "{why}");
    while two_told.dropped.load(Ordering::Relaxed) == 0 {
        world.run(smol::future::yield_now());
    }
    assert_eq!(two_told.copies.lock().unwrap().len(), 1);

    let (_, _) = world.member(2, Told { no_copies: Some("no room"), ..Told::default() });
    let why = world.run(one.send_copy(snapshot(1, 2), Box::new(Cursor::new(vec![1; 10])))).unwrap_err();
    assert!(why.contains("no room"), "{why}");
}

#[test]
fn hostile_bytes_end_their_own_connection_only() {
    let world = World::default();
    let [(one, one_told), (two, _)] = world.pair();
    for bytes in [&b"BRAMBLE MEMBER\r\n\r\n\xff\xff\xff\xff\x01"[..], b"GET / HTTP/1.1\r\n\r\n        ", &[0; 100]] {
        let (mut near, far) = pipe();
        let is_known = move || panic!("{bytes:?} is no member");
        let served = world.executor.spawn(one.welcome(Stream::new(far), "a pipe".into(), is_known));
        world.run(futures_lite::AsyncWriteExt::write_all(&mut near, bytes)).unwrap();
        world.settle();
        assert!(served.is_finished());
    }
    two.send(vec![heartbeat(2, 1, 1)]);
    world.settle();
    assert_eq!(messages(&one_told), [heartbeat(2, 1, 1)]);
    assert!(world.wires.known.load(Ordering::Relaxed) > 0, "members are");
}
