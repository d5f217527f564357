//! Memory budgets, backpressure and keepalive.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_lite::{AsyncReadExt, AsyncWriteExt};
use futures_util::future::join_all;
use h2::Ping;
use http::Request;

use super::rig::*;
use crate::grpc::Code;
use crate::memory::Budget;
use crate::rpc::conn::Settings;
use crate::rpc::service::Services;
use crate::rpc::stream::ResponseQueue;

#[test]
fn responses_are_batched_into_few_writes() {
    let rig = Rig::new();
    let (pipe, writes) = rig.dial_counted(rig.services_for_listener());
    let client = rig.client_of(pipe);
    let before = writes.count();
    // Large enough that, without batching, each response would get its own write.
    let message = vec![0; 2000];
    let outcomes =
        rig.run(async move { join_all((0..30).map(|_| client.call("Echo", &message))).await });
    assert!(
        outcomes
            .iter()
            .all(|outcome| outcome.status() == ("0", "") && outcome.messages()[0].len() == 2000)
    );
    // A few writes are needed, because the pipe holds 64 KiB and windows are updated.
    let writes = writes.count() - before;
    assert!(writes < 10, "{writes} writes");
}

#[test]
fn stuck_handler_blocks_neither_pings_nor_calls() {
    let rig = Rig::new();
    let client = rig.client();
    let stuck = client.clone();
    let stuck = rig.executor.spawn(async move { stuck.call("Stuck", b"").await });
    rig.settle();
    let outcome = rig.run(async move {
        let mut pings = client.pings.lock().unwrap().take().unwrap();
        pings.ping(Ping::opaque()).await.unwrap();
        client.call("Echo", b"alive").await
    });
    assert_eq!(outcome.messages(), ["alive"]);
    assert!(!stuck.is_finished());
}

#[test]
fn connection_survives_many_cancellations() {
    let rig = Rig::new();
    let mut client = RawClient::new(&rig);
    for _ in 0..10 {
        let mut storm = Vec::new();
        for _ in 0..300 {
            let stream = client.next;
            storm.extend(client.request("server", "Stuck", b""));
            storm.extend(frame(3, 0, stream, &[0, 0, 0, 8]));
        }
        client.write(&rig, storm);
    }
    client.call(&rig, "Echo", b"still here");
    // Every call but the last has been dropped.
    let started = rig.services.started.load(Ordering::SeqCst);
    assert!(started > 0, "the connection was closed");
    assert_eq!(started - 1, rig.services.dropped.load(Ordering::SeqCst));
    assert_eq!(rig.services.handled.lock().unwrap().last(), Some(&(ECHO, Code::Ok)));
}

/// Each field takes one byte on the wire, and together they exceed the capacity of a `HeaderMap`.
#[test]
fn too_many_header_fields_get_431() {
    let rig = Rig::new();
    let mut client = RawClient::new(&rig);
    // `GET`, `http`, `/` and an empty `via`, by static table index (RFC 7541, Appendix A).
    let block = [&[0x82, 0x86, 0x84][..], &[0xbc; 24_577]].concat();
    let mut request = frame(1, 1, client.next, &block[..16_384]);
    request.extend(frame(9, 4, client.next, &block[16_384..]));
    client.write(&rig, request);
    let mut output = [0; 1024];
    let count = smol::block_on(client.pipe.read(&mut output)).unwrap();
    assert!(output[..count].windows(3).any(|status| status == b"431"), "{:?}", &output[..count]);
    client.next += 2;
    client.call(&rig, "Echo", b"still here");
    assert_eq!(rig.services.started.load(Ordering::SeqCst), 1);
}

/// A client that writes raw HTTP/2 frames and reads only on demand. Its windows are at the maximum.
pub struct RawClient {
    pipe: Pipe,
    pub next: u32,
}

impl RawClient {
    pub fn new(rig: &Rig) -> RawClient {
        let mut raw = RawClient { pipe: rig.dial(rig.services_for_listener()), next: 1 };
        let mut hello = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        // INITIAL_WINDOW_SIZE 2^31-1, then the same for the connection.
        hello.extend(frame(4, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]));
        hello.extend(frame(8, 0, 0, &(0x7fff_ffff_u32 - 65535).to_be_bytes()));
        raw.write(rig, hello);
        raw
    }

    pub fn write(&mut self, rig: &Rig, bytes: Vec<u8>) {
        smol::block_on(async {
            // This cannot block: the pipe holds more than a test writes at once.
            self.pipe.write_all(&bytes).await.unwrap();
        });
        rig.settle();
    }

    pub fn call(&mut self, rig: &Rig, method: &str, message: &[u8]) {
        self.call_as(rig, "server", method, message);
    }

    fn call_as(&mut self, rig: &Rig, authority: &str, method: &str, message: &[u8]) {
        let bytes = self.request(authority, method, message);
        self.write(rig, bytes);
    }

    /// The frames of the next call.
    fn request(&mut self, authority: &str, method: &str, message: &[u8]) -> Vec<u8> {
        let data = frame(0, 1, self.next, &framed(message));
        [self.headers(authority, method), data].concat()
    }

    /// The HEADERS frame of the next call.
    pub fn headers(&mut self, authority: &str, method: &str) -> Vec<u8> {
        let mut block = Vec::new();
        let path = format!("/test.Service/{method}");
        for (name, value) in [
            (":method", "POST"),
            (":scheme", "http"),
            (":authority", authority),
            (":path", &*path),
            ("content-type", "application/grpc"),
        ] {
            // A literal header field without indexing (RFC 7541 §6.2.2).
            block.extend([0, name.len() as u8]);
            block.extend(name.as_bytes());
            block.push(value.len() as u8);
            block.extend(value.as_bytes());
        }
        self.next += 2;
        frame(1, 4, self.next - 2, &block)
    }

    /// Reads the available bytes and returns their number.
    pub fn read(&mut self, rig: &Rig) -> usize {
        let mut buffer = vec![0; 64 * 1024];
        let count = smol::block_on(futures_lite::future::or(
            async { self.pipe.read(&mut buffer).await.unwrap() },
            std::future::ready(0),
        ));
        rig.settle();
        count
    }
}

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// If the server closed the socket, further input would make the kernel drop the responses that the
/// client has not read.
#[test]
fn shutdown_lingers_until_the_client_closes() {
    let rig = Rig::new();
    let mut client = RawClient::new(&rig);
    client.call(&rig, "Echo", b"the last word");
    let connections = rig.connections.clone();
    let stopped =
        rig.executor.spawn(async move { connections.shutdown(Duration::from_mins(1)).await });
    rig.settle();
    // Acknowledge the PING that follows the first GOAWAY.
    client.write(&rig, frame(6, 1, 0, b"leaving?"));
    for _ in 0..3 {
        client.write(&rig, frame(8, 0, 0, &[0, 0, 0, 1]));
    }
    assert!(!stopped.is_finished());
    drop(client);
    rig.settle();
    assert!(stopped.is_finished());
}

/// The stream's handler has its own task, and ends after the connection task's last turn.
#[test]
fn draining_connection_closes_with_its_last_stream() {
    let rig = Rig::new();
    let mut client = RawClient::new(&rig);
    client.call(&rig, "Wait", b"");
    let connections = rig.connections.clone();
    let stopped =
        rig.executor.spawn(async move { connections.shutdown(Duration::from_hours(1)).await });
    rig.settle();
    client.write(&rig, frame(6, 1, 0, b"leaving?"));
    rig.advance(Duration::from_mins(1));
    assert!(!stopped.is_finished());
    client.write(&rig, frame(3, 0, 1, &[0, 0, 0, 8]));
    // Let the linger timeout pass.
    rig.advance(Duration::from_mins(1));
    assert!(stopped.is_finished());
}

#[test]
fn chunked_response_has_backpressure() {
    let rig = Rig::new();
    let mut raw = RawClient::new(&rig);
    raw.call(&rig, "Big", &[0; 100]);
    let produced = rig.services.produced.load(Ordering::SeqCst);
    assert!((1..=8).contains(&produced), "{produced} pieces of {CHUNK_BYTES} bytes");
    // The whole response arrives once the client reads.
    let mut received = 0;
    while received < 100 * CHUNK_BYTES {
        let count = raw.read(&rig);
        assert!(count > 0, "the reply stopped after {received} bytes");
        received += count;
    }
    assert_eq!(rig.services.produced.load(Ordering::SeqCst), 100);
}

/// The chunk's first row may have any length.
#[test]
fn shrunken_chunk_is_reserved_in_full() {
    let scarce = Budget::new(1_000_000);
    let services: Arc<dyn Services> = Arc::new(TestServices::default());
    let mut replies = Arc::new(ResponseQueue::new(&scarce)).sender(Arc::new(services), ECHO);
    let (_reservation, target) =
        smol::block_on(crate::rpc::stream::reserve(&mut replies, 1_000_000)).unwrap();
    assert!(target < 100_000 && !scarce.has_capacity());
}

/// Otherwise the client's leases would expire meanwhile.
#[test]
fn requests_are_read_during_a_slow_response() {
    let rig = Rig::new();
    let mut raw = RawClient::new(&rig);
    raw.call(&rig, "Big", &[0; 100]);
    let before = rig.services.received.load(Ordering::SeqCst);
    raw.call(&rig, "Chat", b"I am alive");
    assert_eq!(rig.services.received.load(Ordering::SeqCst), before + 1);
}

#[test]
fn chunked_responses_share_one_budget() {
    let rig = Rig::new();
    let mut raw = RawClient::new(&rig);
    let together: Vec<u8> = (0..50).flat_map(|_| raw.request("server", "Big", &[0; 4])).collect();
    raw.write(&rig, together);
    let produced = rig.services.produced.load(Ordering::SeqCst);
    assert!((1..=8).contains(&produced), "{produced} pieces of {CHUNK_BYTES} bytes");
    while raw.read(&rig) > 0 {}
    assert_eq!(rig.services.produced.load(Ordering::SeqCst), 200);
}

#[test]
fn streams_have_backpressure() {
    let rig = Rig::new();
    let mut raw = RawClient::new(&rig);
    for _ in 0..10 {
        raw.call(&rig, "Flood", b"");
    }
    let produced = rig.services.produced.load(Ordering::SeqCst);
    assert!((1..=1024).contains(&produced), "{produced} messages of 16 KiB on 10 streams");
    raw.read(&rig);
    while raw.read(&rig) > 0 && rig.services.produced.load(Ordering::SeqCst) < 2 * produced {}
    assert!(
        rig.services.produced.load(Ordering::SeqCst) >= 2 * produced,
        "the streams did not go on"
    );
}

#[test]
fn unread_responses_delay_new_calls() {
    let rig = Rig::new();
    let mut raw = RawClient::new(&rig);
    for _ in 0..500 {
        raw.call(&rig, "Long", b"");
    }
    let started = rig.services.started.load(Ordering::SeqCst);
    assert!((1..=30).contains(&started), "{started} calls with 100 KiB of reply");
    while raw.read(&rig) > 0 {}
    assert_eq!(rig.services.started.load(Ordering::SeqCst), 500);
    assert!(rig.services.handled.lock().unwrap().iter().all(|(_, code)| *code == Code::Ok));
}

#[test]
fn slow_stream_does_not_block_other_calls() {
    let rig = Rig::new();
    let client = rig.client();
    let (outcome, response) = rig.run(async move {
        // The responses are never read, so the stream's window closes.
        let (response, mut stream) = client.begin(post("/test.Service/Flood")).await;
        send(&mut stream, framed(b""), true).await;
        let response = response.await.unwrap();
        (client.call("Echo", b"me too").await, response)
    });
    assert_eq!(outcome.messages(), ["me too"]);
    assert!(rig.services.produced.load(Ordering::SeqCst) < 100);
    drop(response);
}

/// An unfinished response keeps compacted rows in the store.
#[test]
fn stalled_response_is_reset() {
    let rig = Rig::new();
    let client = rig.client();
    let response = rig.run(async move {
        let (response, mut stream) = client.begin(post("/test.Service/Big")).await;
        send(&mut stream, framed(&[0; 40]), true).await;
        response.await.unwrap()
    });
    rig.advance(Duration::from_secs(299));
    assert_eq!(rig.services.handled.lock().unwrap().len(), 0);
    rig.advance(Duration::from_secs(2));
    assert_eq!(rig.services.handled.lock().unwrap().len(), 1);
    drop(response);
}

/// A small request has arrived in full before it could be slowed.
#[test]
fn small_requests_over_budget_are_rejected() {
    let rig = Rig::with_memory(Memory { requests: 100_000, ..MEMORY });
    let client = rig.client();
    let stuck = client.clone();
    let stuck = rig
        .executor
        .spawn(async move { join_all((0..6).map(|_| stuck.call("Stuck", &[0; 15_000]))).await });
    rig.settle();
    let call_once = || {
        let client = client.clone();
        rig.run(async move { client.call("Echo", &[0; 15_000]).await })
    };
    assert_eq!(call_once().status(), ("2", "etcdserver: too many requests"));
    // Cancelling the calls releases their reservations.
    drop(stuck);
    rig.settle();
    assert_eq!(call_once().status(), ("0", ""));
}

#[test]
fn unread_requests_are_charged() {
    let rig = Rig::with_memory(Memory { requests: 1_850_000, ..MEMORY });
    let clients = [(); 10].map(|()| {
        let mut client = RawClient::new(&rig);
        let mut frames = client.request("server", "Wait", b"");
        let flags = frames.len() - framed(b"").len() - 5;
        frames[flags] = 0;
        client.write(&rig, frames);
        for _ in 0..20 {
            // The server may have closed the connection.
            let _ = smol::block_on(client.pipe.write_all(&frame(0, 0, 1, &[0; 15_000])));
            rig.settle();
        }
        client
    });
    let dropped = || rig.services.dropped.load(Ordering::SeqCst);
    assert_eq!(dropped(), 4, "six of them fit");
    // Each connection has a floor for unread requests, whatever its calls hold.
    let mut modest = RawClient::new(&rig);
    for _ in 0..4 {
        modest.call(&rig, "Stuck", &[0; 15_000]);
    }
    modest.call(&rig, "Wait", &[0; 15_000]);
    assert_eq!(dropped(), 4);
    drop(modest);
    rig.settle();
    let before = dropped();
    drop(clients);
    rig.settle();
    assert_eq!(dropped() - before, 6);
    // The reservations have been released.
    let mut client = RawClient::new(&rig);
    client.call(&rig, "Echo", &[0; 15_000]);
    assert_eq!(rig.services.handled.lock().unwrap().last(), Some(&(ECHO, Code::Ok)));
}

#[test]
fn unfinished_header_blocks_are_charged() {
    let rig = Rig::with_memory(Memory { requests: 1_000_000, ..MEMORY });
    let chunk = |kind: u8| frame(kind, 0, 1, &[0; 15_000]);
    // Returns whether the server accepted all 300 KB.
    let keep_sending = |client: &mut RawClient| {
        client.write(&rig, chunk(1));
        (1..20).all(|_| {
            let sent = smol::block_on(client.pipe.write_all(&chunk(9)));
            rig.settle();
            sent.is_ok()
        })
    };
    let mut clients = [(); 6].map(|()| RawClient::new(&rig));
    assert_eq!(clients.each_mut().map(keep_sending), [true, true, true, false, false, false]);
    // Closing the connections releases their reservations.
    drop(clients);
    rig.settle();
    assert!(keep_sending(&mut RawClient::new(&rig)));
}

/// Pseudo-headers count too.
#[test]
fn calls_are_charged_for_their_headers() {
    let rig = Rig::with_memory(Memory { calls: 500_000, ..MEMORY });
    let client = rig.client();
    let _calls: Vec<_> = (0..8)
        .map(|_| {
            let client = client.clone();
            let request =
                Request::post(format!("http://{}/test.Service/Stuck", "a".repeat(60_000)));
            let request = request.header("content-type", "application/grpc");
            rig.executor.spawn(async move { client.request(request, framed(b"")).await })
        })
        .collect();
    rig.settle();
    assert_eq!(rig.services.started.load(Ordering::SeqCst), 7);
}

#[test]
fn streams_over_the_limit_are_rejected() {
    let rig = Rig::with(Settings { max_concurrent_streams: 2, ..settings() });
    let mut raw = RawClient::new(&rig);
    for _ in 0..3 {
        raw.call(&rig, "Stuck", b"");
    }
    assert_eq!(rig.services.started.load(Ordering::SeqCst), 2);
}

#[test]
fn keepalive_drops_only_silent_clients() {
    let keepalive = Settings { keepalive_interval: Duration::from_secs(100), ..settings() };
    let rig = Rig::with(keepalive.clone());
    let client = rig.client();
    for _ in 0..10 {
        rig.advance(Duration::from_mins(1));
    }
    assert!(
        client.ended.lock().unwrap().is_none(),
        "a client that acknowledges PINGs stays connected"
    );

    let rig = Rig::with(keepalive);
    let mut raw = RawClient::new(&rig);
    raw.call(&rig, "Stuck", b"");
    rig.advance(Duration::from_secs(100));
    rig.advance(Duration::from_secs(100));
    assert_eq!(rig.services.dropped.load(Ordering::SeqCst), 0);
    rig.advance(Duration::from_secs(20));
    assert_eq!(rig.services.dropped.load(Ordering::SeqCst), 1);
}

#[test]
fn zero_keepalive_timeout_never_drops() {
    let hundred = Duration::from_secs(100);
    let rig = Rig::with(Settings {
        keepalive_interval: hundred,
        keepalive_timeout: Duration::ZERO,
        ..settings()
    });
    let mut raw = RawClient::new(&rig);
    raw.call(&rig, "Stuck", b"");
    (0..10).for_each(|_| rig.advance(hundred));
    assert_eq!(rig.services.dropped.load(Ordering::SeqCst), 0);
}

#[test]
fn etcd_client_authorities_are_accepted() {
    for authority in
        ["server:2379", "#initially=[http://a:2379;http://b:2379]", "/run/etcd.sock", "a b"]
    {
        let rig = Rig::new();
        let mut client = RawClient::new(&rig);
        for _ in 0..3 {
            client.call_as(&rig, authority, "Echo", b"");
        }
        assert_eq!(rig.services.started.load(Ordering::SeqCst), 3, "{authority}");
    }
}
