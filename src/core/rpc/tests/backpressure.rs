//! Large requests wait for memory, and stalled clients lose theirs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use h2::SendStream;
use h2::client::ResponseFuture;
use smol::Task;

use super::calls::gzip;
use super::limits::{RawClient, frame};
use super::rig::*;
use crate::rpc::intake::{CONNECTION_WINDOW, STREAM_WINDOW};

/// The budget of [`tight`] has room for one message of this size, and not for two.
const LARGE: usize = 1_200_000;
/// A little more than the memory that is charged for one call of these tests.
const CALL_BYTES: usize = 5_800;
const OK: (&str, &str) = ("0", "");
const OVERLOADED: (&str, &str) = ("2", "etcdserver: too many requests");

fn tight() -> Rig {
    Rig::with_memory(Memory { requests: 2_000_000, ..MEMORY })
}

/// Starts a call with a message of `length` bytes, and runs all tasks until they are idle.
fn start(rig: &Rig, client: &Client, method: &'static str, length: usize) -> Task<Outcome> {
    let client = client.clone();
    let call = rig.executor.spawn(async move { client.call(method, &vec![7; length]).await });
    rig.settle();
    call
}

/// Starts a call and sends the first `sent` bytes of a [`LARGE`] message, which must fit the
/// window.
fn start_partial(rig: &Rig, client: &Client, sent: usize) -> (ResponseFuture, SendStream<Bytes>) {
    let client = client.clone();
    rig.run(async move {
        let (response, mut stream) = client.begin(post("/test.Service/Echo")).await;
        send(&mut stream, framed(&vec![7; LARGE]).split_to(sent), false).await;
        (response, stream)
    })
}

#[track_caller]
fn assert_ends(call: Task<Outcome>, status: (&str, &str)) {
    assert!(call.is_finished(), "the call is still waiting");
    assert_eq!(smol::block_on(call).status(), status);
}

fn pass_seconds(rig: &Rig, seconds: u32) {
    (0..seconds).for_each(|_| rig.advance(Duration::from_secs(1)));
}

#[test]
fn burst_is_slowed_on_one_connection_and_on_many() {
    for connections in [1, 20] {
        let rig = Rig::with_memory(Memory { requests: 200_000, ..MEMORY });
        let clients: Vec<Client> = (0..connections).map(|_| rig.client()).collect();
        let outcomes = rig.run(async move {
            let call = async |n: usize| {
                clients[n % connections].call("Echo", &vec![n as u8; 40_000 + 1000 * n]).await
            };
            join_all((0..60).map(call)).await
        });
        for (n, outcome) in outcomes.iter().enumerate() {
            assert_eq!(outcome.status(), OK, "call {n} on {connections} connections");
            assert!(outcome.messages() == [vec![n as u8; 40_000 + 1000 * n]]);
        }
    }
}

/// Together, the waiting streams have sent more than the connection's window.
#[test]
fn waiting_requests_block_nothing_on_their_connection() {
    let rig = tight();
    let client = rig.client();
    let holder = start(&rig, &client, "Stuck", LARGE);
    let first = start(&rig, &client, "Echo", LARGE);
    let _others: Vec<_> = (0..300).map(|_| start(&rig, &client, "Stuck", 100_000)).collect();
    assert_eq!(rig.services.started.load(Ordering::SeqCst), 1, "requests are admitted in order");
    assert_ends(start(&rig, &client, "Echo", 10), OK);
    assert_ends(start(&rig, &client, "Chat", STREAM_WINDOW), OK);
    drop(holder);
    rig.settle();
    assert_ends(first, OK);
}

/// The bytes that the client may send on a new stream before the server has read any.
fn initial_window(rig: &Rig, client: &Client) -> usize {
    let client = client.clone();
    let (_response, mut stream) =
        rig.run(async move { client.begin(post("/test.Service/Echo")).await });
    stream.reserve_capacity(LARGE);
    rig.settle();
    stream.capacity()
}

#[test]
fn window_is_wide_between_a_large_request_and_a_queue() {
    let rig =
        Rig::with_memory(Memory { requests: 2_000_000, calls: 2 * CONNECTION_WINDOW, ..MEMORY });
    let client = rig.client();
    let other = rig.client();
    assert_ends(start(&rig, &client, "Echo", STREAM_WINDOW), OK);
    assert_eq!(initial_window(&rig, &client), STREAM_WINDOW);
    assert_ends(start(&rig, &client, "Echo", 30_000), OK);
    assert!(initial_window(&rig, &client) > 10 * STREAM_WINDOW);
    assert_ends(start(&rig, &other, "Echo", 30_000), OK);
    assert_eq!(
        initial_window(&rig, &other),
        STREAM_WINDOW,
        "the budget allows one wide connection"
    );

    let holder = start(&rig, &client, "Stuck", LARGE);
    let waiting = start(&rig, &client, "Echo", LARGE);
    assert_eq!(initial_window(&rig, &client), STREAM_WINDOW);
    drop(holder);
    rig.settle();
    assert_ends(waiting, OK);
    assert_ends(start(&rig, &other, "Echo", 30_000), OK);
    assert!(initial_window(&rig, &other) > 10 * STREAM_WINDOW);
}

/// The smaller requests arrive whole, and the larger ones add up to five times the budget for
/// waiting requests.
#[test]
fn burst_is_slowed_on_a_wide_connection() {
    for length in [20_000, 200_000] {
        let rig =
            Rig::with_memory(Memory { requests: 400_000, calls: 3 * CONNECTION_WINDOW, ..MEMORY });
        let client = rig.client();
        assert_ends(start(&rig, &client, "Echo", 30_000), OK);
        assert!(initial_window(&rig, &client) > 10 * STREAM_WINDOW);
        let outcomes = rig.run(async move {
            join_all((0..300).map(async |_| client.call("Echo", &vec![7; length]).await)).await
        });
        assert!(outcomes.iter().all(|outcome| outcome.status() == OK), "{length} bytes");
    }
}

#[test]
fn http_body_gets_no_window_before_the_first_is_used() {
    let rig = Rig::new();
    let mut client = RawClient::new(&rig);
    // `POST`, `http` and `/`, by static table index (RFC 7541, Appendix A).
    client.write(&rig, frame(1, 4, 1, &[0x83, 0x86, 0x84]));
    while client.read(&rig) > 0 {}
    client.write(&rig, frame(0, 0, 1, &[0; STREAM_WINDOW - 1]));
    assert_eq!(client.read(&rig), 0);
    client.write(&rig, frame(0, 0, 1, &[0]));
    assert_eq!(client.read(&rig), frame(8, 0, 1, &[0; 4]).len(), "one WINDOW_UPDATE");
}

#[test]
fn light_client_does_not_queue() {
    let rig = tight();
    let heavy = rig.client();
    let _calls = [start(&rig, &heavy, "Stuck", LARGE), start(&rig, &heavy, "Stuck", LARGE)];
    assert_ends(start(&rig, &rig.client(), "Echo", 60_000), OK);
}

/// A `RangeStream` handler needs its request until the end.
#[test]
fn first_request_of_a_stream_stays_reserved() {
    let rig = tight();
    let client = rig.client();
    let holder = start(&rig, &client, "Ponder", LARGE);
    let waiting = start(&rig, &client, "Echo", LARGE);
    assert!(!waiting.is_finished());
    drop(holder);
    rig.settle();
    assert_ends(waiting, OK);
}

#[test]
fn stream_releases_each_message() {
    let rig = tight();
    let client = rig.client();
    let outcome = rig.run(async move {
        let (response, mut stream) = client.begin(post("/test.Service/Chat")).await;
        let body = [framed(&vec![1; LARGE]), framed(b"small"), framed(&vec![2; LARGE])].concat();
        futures_lite::future::zip(send(&mut stream, body.into(), true), outcome(response)).await.1
    });
    assert_eq!(outcome.messages().iter().map(Bytes::len).collect::<Vec<_>>(), [LARGE, 5, LARGE]);
}

#[test]
fn compressed_request_waits_for_its_full_length() {
    let noise =
        (0..40_000_u32).map(|n| (n.wrapping_mul(n).wrapping_mul(2_654_435_761) >> 24) as u8);
    // The first compresses to less than the window, and the second to more.
    for message in [vec![0; LARGE], noise.chain(vec![0; LARGE - 40_000]).collect()] {
        let rig = tight();
        let call = |method: &str| {
            let client = rig.client();
            let body = flagged(1, &gzip(&message));
            let request = post(&format!("/test.Service/{method}")).header("grpc-encoding", "gzip");
            let call = rig.executor.spawn(async move { client.request(request, body).await });
            rig.settle();
            call
        };
        let holder = call("Stuck");
        let waiting = call("Echo");
        assert_eq!(rig.services.started.load(Ordering::SeqCst), 1);
        drop(holder);
        rig.settle();
        assert!(waiting.is_finished() && smol::block_on(waiting).messages() == [message]);
    }
}

#[test]
fn stalled_sender_fails_only_when_others_wait() {
    let rig = tight();
    let (response, _stream) = start_partial(&rig, &rig.client(), LARGE / 2);
    let stalled = rig.executor.spawn(outcome(response));
    pass_seconds(&rig, 100);
    assert!(!stalled.is_finished());
    let waiting = start(&rig, &rig.client(), "Echo", LARGE);
    pass_seconds(&rig, 1);
    assert_ends(stalled, OVERLOADED);
    assert_ends(waiting, OK);
}

#[test]
fn slow_sender_keeps_its_reservation_for_a_minute() {
    let rig = tight();
    let (response, mut stream) = start_partial(&rig, &rig.client(), 100);
    let slow = rig.executor.spawn(outcome(response));
    let waiting = start(&rig, &rig.client(), "Echo", LARGE);
    for _ in 0..60 {
        assert!(!slow.is_finished());
        stream.send_data(vec![7; STREAM_WINDOW].into(), false).unwrap();
        pass_seconds(&rig, 1);
    }
    assert_ends(slow, OVERLOADED);
    assert_ends(waiting, OK);
}

#[test]
fn stalled_senders_in_the_queue_are_closed_together() {
    let rig = tight();
    let _stalled: Vec<_> = (0..50).map(|_| start_partial(&rig, &rig.client(), 100)).collect();
    let newest = start(&rig, &rig.client(), "Echo", LARGE);
    pass_seconds(&rig, 13);
    assert_ends(newest, OK);
}

#[test]
fn request_in_a_stuck_queue_fails_after_a_minute() {
    let rig = tight();
    let client = rig.client();
    let holder = start(&rig, &client, "Stuck", LARGE);
    let waiting = start(&rig, &client, "Echo", LARGE);
    pass_seconds(&rig, 59);
    assert!(!waiting.is_finished());
    pass_seconds(&rig, 1);
    assert_ends(waiting, OVERLOADED);
    assert!(!holder.is_finished(), "a connection that waits for the server has not stalled");
}

#[test]
fn waiting_requests_are_bounded() {
    let rig = Rig::with_memory(Memory {
        requests: 2_000_000,
        calls: 22 * CALL_BYTES + 20 * STREAM_WINDOW,
        ..MEMORY
    });
    let client = rig.client();
    let _holder = start(&rig, &client, "Stuck", LARGE);
    let mut calls: Vec<_> = (0..21).map(|_| start(&rig, &client, "Echo", 900_000)).collect();
    assert_ends(calls.pop().unwrap(), OVERLOADED);
    assert!(!calls.iter().any(Task::is_finished));
    assert_ends(start(&rig, &client, "Echo", 10), OK);
}

/// Each client leaves 1 MiB unread, so at least 17 are needed to exhaust the budget.
#[test]
fn stalled_readers_are_closed_only_while_memory_is_scarce() {
    for has_window in [true, false] {
        let rig = Rig::with_memory(Memory { replies: 18 << 20, ..MEMORY });
        let stall = |_| {
            let mut client = RawClient::new(&rig);
            if !has_window {
                client.write(&rig, frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]));
            }
            client.call(&rig, "Wait", b"");
            client.call(&rig, "Huge", b"");
            client
        };
        let closed = || rig.services.dropped.load(Ordering::SeqCst);
        let _few: Vec<_> = (0..10).map(stall).collect();
        pass_seconds(&rig, 100);
        assert_eq!(closed(), 0);
        let good = rig.client();
        let mut reader = RawClient::new(&rig);
        reader.call(&rig, "Big", &[0; 10]);
        let _more: Vec<_> = (0..10).map(stall).collect();
        for _ in 0..2 {
            assert_ends(start(&rig, &good, "Echo", 10), OK);
            assert!(reader.read(&rig) > 0);
            pass_seconds(&rig, 3);
        }
        assert!(closed() >= 17, "{} closed, but 17 made memory scarce", closed());
        let rest: usize =
            std::iter::repeat_with(|| reader.read(&rig)).take_while(|count| *count > 0).sum();
        assert!(rest > 9 * CHUNK_BYTES, "the slow reader was closed, with {rest} bytes");
    }
}

#[test]
fn unfinished_input_is_closed_while_memory_is_scarce() {
    let rig = Rig::with_memory(Memory { requests: 4_200_000, ..MEMORY });
    let stall = |n: usize| {
        let mut client = RawClient::new(&rig);
        client.call(&rig, "Wait", b"");
        if n.is_multiple_of(2) {
            client
                .write(&rig, [frame(1, 0, 3, &[0; 15_000]), frame(9, 0, 3, &[0; 15_000])].concat());
        } else {
            for _ in 0..2 {
                let stream = client.next;
                let headers = client.headers("server", "Echo");
                client.write(
                    &rig,
                    [headers, frame(0, 0, stream, &framed(&[0; 16_000])[..15_000])].concat(),
                );
            }
        }
        client
    };
    let _stalled: Vec<_> = (0..150).map(stall).collect();
    assert_ends(start(&rig, &rig.client(), "Echo", 15_000), OK);
    assert_eq!(rig.services.dropped.load(Ordering::SeqCst), 0);
    pass_seconds(&rig, 3);
    let closed = rig.services.dropped.load(Ordering::SeqCst);
    assert!(closed >= 140, "{closed} closed, but 140 made memory scarce");
}

/// Every check finds an unfinished request, but never the same one.
#[test]
fn light_client_is_not_closed_between_headers_and_data() {
    let rig = Rig::with_memory(Memory { requests: 100_000, ..MEMORY });
    let hold = |_| {
        let mut client = RawClient::new(&rig);
        (0..2).for_each(|_| client.call(&rig, "Stuck", &[0; 15_000]));
        client
    };
    let _make_memory_scarce: Vec<_> = (0..150).map(hold).collect();
    let mut client = RawClient::new(&rig);
    for _ in 0..5 {
        let stream = client.next;
        let headers = client.headers("server", "Echo");
        client.write(&rig, headers);
        pass_seconds(&rig, 3);
        client.write(&rig, frame(0, 1, stream, &framed(b"")));
    }
    assert_eq!(rig.services.handled.lock().unwrap().len(), 5);
}

#[test]
fn unused_stream_is_not_closed_while_memory_is_scarce() {
    let rig = Rig::with_memory(Memory { requests: 100_000, ..MEMORY });
    let mut client = RawClient::new(&rig);
    client.call(&rig, "Wait", b"");
    let headers = client.headers("server", "Chat");
    client.write(&rig, headers);
    // `POST /`, whose body may idle too.
    client.write(&rig, frame(1, 4, 5, &[0x83, 0x86, 0x84]));
    let hold = |_| {
        let mut client = RawClient::new(&rig);
        (0..2).for_each(|_| client.call(&rig, "Stuck", &[0; 15_000]));
        client
    };
    let _make_memory_scarce: Vec<_> = (0..150).map(hold).collect();
    pass_seconds(&rig, 15);
    assert_eq!(rig.services.dropped.load(Ordering::SeqCst), 0);
}

#[test]
fn flood_limits_recover() {
    let rig = Rig::new();
    let mut client = RawClient::new(&rig);
    client.call(&rig, "Stuck", b"");
    let headers = client.headers("server", "Wait");
    client.write(&rig, headers);
    let noise = [
        frame(0, 0, 3, &[]),
        frame(4, 0, 0, &[0, 4, 0, 1, 0, 0]),
        frame(4, 0, 0, &[0, 4, 0, 2, 0, 0]),
    ]
    .concat();
    for _ in 0..100 {
        client.write(&rig, noise.repeat(5));
        pass_seconds(&rig, 1);
    }
    assert_eq!(rig.services.dropped.load(Ordering::SeqCst), 0);
    client.write(&rig, noise.repeat(60));
    assert_eq!(rig.services.dropped.load(Ordering::SeqCst), 2);
}
