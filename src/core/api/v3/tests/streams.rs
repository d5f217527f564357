//! Tests the streaming methods over HTTP/2, with the h2 client on a socket pair.

use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use smol::Executor;

use super::*;
use crate::net::stream::Stream;
use crate::net::testing::TestTimers;
use crate::net::timers::SystemTimers;
use crate::net::tls::Protocol;
use crate::rpc::conn::{ConnectionServer, ListenerServices, ProcessBudgets, Settings};
use crate::rpc::tests::rig::Wire;

/// One call of a streaming method.
struct Exchange {
    to: SendStream<Bytes>,
    response: Option<ResponseFuture>,
    from: Option<RecvStream>,
    status: Option<HeaderMap>,
    received: BytesMut,
}

/// Runs `script` against the method at `path`, on a new connection.
fn over_http2<T>(fixture: &Fixture, path: &str, script: impl AsyncFnOnce(&mut Exchange) -> T) -> T {
    let executor = Arc::new(Executor::new());
    smol::block_on(executor.clone().run(async {
        let (ours, theirs) = smol::net::unix::UnixStream::pair().unwrap();
        let settings = Settings {
            max_request_bytes: fixture.api.limits.max_request_bytes,
            max_concurrent_streams: 100,
            max_connections: 10,
            makes_room: false,
            keepalive_min_time: Duration::from_secs(5),
            keepalive_interval: Duration::ZERO,
            keepalive_timeout: Duration::ZERO,
        };
        let server = ConnectionServer::new(
            settings,
            ProcessBudgets::for_limit(None),
            vec![executor.clone()],
            Arc::new(SystemTimers::new(Host::real().clock)),
        );
        let services = ListenerServices {
            services: Some(fixture.api.clone()),
            endpoints: None,
            besides: None,
        };
        let peer = Peer { addr: PeerAddr::Local, tls: false, common_name: None };
        executor
            .spawn(async move { server.serve(theirs, Protocol::Http2, peer, services).await })
            .detach();
        // h2's limit on unread data depends on the window size.
        let builder = h2::client::Builder::new().initial_connection_window_size(1 << 22).clone();
        let (mut requests, connection) = builder.handshake(Wire(Stream::new(ours))).await.unwrap();
        executor.spawn(connection).detach();
        let request = http::Request::post(format!("http://there/{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .unwrap();
        let (response, to) = requests.send_request(request, false).unwrap();
        let mut exchange = Exchange {
            to,
            response: Some(response),
            from: None,
            status: None,
            received: BytesMut::new(),
        };
        script(&mut exchange).await
    }))
}

impl Exchange {
    fn send(&mut self, message: &impl Message) {
        let mut frame = BytesMut::new();
        frame.put_u8(0);
        frame.put_u32(u32::try_from(message.encoded_len()).unwrap());
        message.encode(&mut frame).unwrap();
        self.to.send_data(frame.freeze(), false).unwrap();
    }

    fn finish(&mut self) {
        self.to.send_data(Bytes::new(), true).unwrap();
    }

    /// Returns the next message, or `None` once the call has ended.
    async fn next<M: Message + Default>(&mut self) -> Option<M> {
        if let Some(response) = self.response.take() {
            let (head, body) = response.await.unwrap().into_parts();
            self.status = head.headers.contains_key("grpc-status").then_some(head.headers);
            self.from = Some(body);
        }
        let from = self.from.as_mut().unwrap();
        loop {
            if self.received.len() >= 5 {
                let length = u32::from_be_bytes(self.received[1..5].try_into().unwrap()) as usize;
                if self.received.len() >= 5 + length {
                    self.received.advance(5);
                    return Some(M::decode(self.received.split_to(length)).unwrap());
                }
            }
            let Some(data) = from.data().await else { break };
            let data = data.unwrap();
            from.flow_control().release_capacity(data.len()).unwrap();
            self.received.extend_from_slice(&data);
        }
        if self.status.is_none() {
            self.status = from.trailers().await.unwrap();
        }
        None
    }

    /// All messages up to the end of the call.
    async fn rest<M: Message + Default>(&mut self) -> Vec<M> {
        let mut messages = Vec::new();
        while let Some(message) = self.next().await {
            messages.push(message);
        }
        messages
    }

    fn status(&self) -> &str {
        self.status.as_ref().expect("the call has ended")["grpc-status"].to_str().unwrap()
    }
}

fn stream(fixture: &Fixture, request: &RangeRequest) -> Vec<RangeResponse> {
    over_http2(fixture, "etcdserverpb.KV/RangeStream", async |exchange| {
        exchange.send(request);
        exchange.finish();
        let chunks = exchange.rest::<RangeStreamResponse>().await;
        assert_eq!(exchange.status(), "0");
        chunks
            .into_iter()
            .map(|chunk| chunk.range_response.expect("every chunk has a range response"))
            .collect()
    })
}

#[test]
fn range_stream_chunks_grow() {
    let fixture = Fixture::new();
    for number in 0..100 {
        fixture.put(&format!("key-{number:03}"), "value");
    }
    let whole: RangeResponse = fixture.request_unary("KV/Range", &all()).unwrap();
    let chunks = stream(&fixture, &all());
    assert_eq!(chunks.iter().map(|chunk| chunk.kvs.len()).collect::<Vec<_>>(), [10, 20, 40, 30]);
    let (last, others) = chunks.split_last().unwrap();
    assert!(others.iter().all(|chunk| chunk.header.is_none() && chunk.count == 0 && !chunk.more));
    assert_eq!((last.header, last.count, last.more), (whole.header, 100, false));
    assert_eq!(chunks.into_iter().flat_map(|chunk| chunk.kvs).collect::<Vec<_>>(), whole.kvs);
}

#[test]
fn range_stream_honours_the_limit() {
    let fixture = Fixture::new();
    for number in 0..40 {
        fixture.put(&format!("key-{number:03}"), "value");
    }
    for (limit, sizes) in [
        (5, vec![5]),
        (10, vec![10]),
        (25, vec![10, 15]),
        (40, vec![10, 20, 10]),
        (-1, vec![10, 20, 10]),
    ] {
        let chunks = stream(&fixture, &RangeRequest { limit, ..all() });
        assert_eq!(
            chunks.iter().map(|chunk| chunk.kvs.len()).collect::<Vec<_>>(),
            sizes,
            "limit {limit}"
        );
        let last = chunks.last().unwrap();
        assert_eq!((last.count, last.more), (40, (1..40).contains(&limit)), "limit {limit}");
    }
}

#[test]
fn empty_or_count_only_stream_is_one_message() {
    let fixture = Fixture::new();
    let empty = stream(&fixture, &all());
    assert_eq!((empty.len(), empty[0].header.unwrap().revision, empty[0].count), (1, 1, 0));
    fixture.put("a", "1");
    let count = stream(&fixture, &RangeRequest { count_only: true, ..all() });
    assert_eq!(
        (count.len(), count[0].header.unwrap().revision, count[0].count, count[0].kvs.len()),
        (1, 2, 1, 0)
    );
}

#[test]
fn chunks_of_long_rows_stay_short() {
    let fixture = Fixture::new();
    for number in 0..20 {
        fixture.put(&format!("a-{number:03}"), "short");
        fixture.put(&format!("b-{number:03}"), vec![b'v'; 600_000]);
    }
    let chunks = stream(&fixture, &all());
    assert_eq!(chunks.iter().map(|chunk| chunk.kvs.len()).sum::<usize>(), 40);
    assert!(
        chunks
            .iter()
            .all(|chunk| chunk.encoded_len() < fixture.api.limits.max_request_bytes + 700_000)
    );
}

#[test]
fn rejected_range_stream_has_a_message() {
    let fixture = Fixture::new();
    over_http2(&fixture, "etcdserverpb.KV/RangeStream", async |exchange| {
        exchange.send(&RangeRequest { sort_order: 2, ..all() });
        exchange.finish();
        assert_eq!(exchange.rest::<RangeStreamResponse>().await, []);
        assert_eq!(exchange.status(), "12");
        assert_eq!(
            exchange.status.as_ref().unwrap()["grpc-message"],
            "RangeStream does not support custom sort orders"
        );
    });
}

#[test]
fn keep_alive_responses_keep_request_order() {
    let fixture = Fixture::new();
    for id in 1..=98 {
        let _: LeaseGrantResponse = fixture
            .request_unary("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 100 * id, id })
            .unwrap();
    }
    // The first renewal of these leases waits for the WAL, and the others do not. There are many,
    // because the WAL may be faster than the next request.
    for id in (1..98).step_by(2) {
        smol::block_on(fixture.api.server.checkpoint_lease(id, 50)).unwrap();
    }
    // Before the first tick, every renewal would wait.
    while fixture.api.server.try_renew(2).is_none() {
        std::thread::yield_now();
    }
    over_http2(&fixture, "etcdserverpb.Lease/LeaseKeepAlive", async |exchange| {
        let ids: Vec<i64> = (0..200).map(|n| n % 100).collect();
        for id in &ids {
            exchange.send(&LeaseKeepAliveRequest { id: *id });
        }
        for id in ids {
            let result: LeaseKeepAliveResponse = exchange.next().await.unwrap();
            let ttl = if (1..=98).contains(&id) { 100 * id } else { 0 };
            assert_eq!((result.id, result.ttl, result.header.unwrap().revision), (id, ttl, 1));
        }
        // The stream goes on until the client ends it.
        exchange.send(&LeaseKeepAliveRequest { id: 2 });
        exchange.finish();
        assert_eq!(exchange.rest::<LeaseKeepAliveResponse>().await.len(), 1);
        assert_eq!(exchange.status(), "0");
    });
}

#[test]
fn health_watch_sends_the_status_and_stays_open() {
    let fixture = Fixture::new();
    for (service, expected) in [("", 1), ("etcdserverpb.KV", 3)] {
        over_http2(&fixture, "grpc.health.v1.Health/Watch", async |exchange| {
            exchange.send(&HealthCheckRequest { service: service.to_owned() });
            exchange.finish();
            assert_eq!(exchange.next::<HealthCheckResponse>().await.unwrap().status, expected);
            assert!(exchange.status.is_none());
        });
    }
}

const SNAPSHOT: &str = "etcdserverpb.Maintenance/Snapshot";

/// Requests a snapshot, and advances `timers` until `is_done`.
async fn request_snapshot(
    call: &mut Exchange,
    timers: &TestTimers,
    mut is_done: impl AsyncFnMut(&mut Exchange) -> bool,
) {
    call.send(&SnapshotRequest {});
    call.finish();
    while !is_done(call).await {
        timers.advance(crate::backup::STALL_TIMEOUT);
        smol::Timer::after(Duration::from_millis(1)).await;
    }
}

#[test]
fn stalled_snapshot_download_is_dropped_and_releases_the_store() {
    let timers = Arc::new(TestTimers::default());
    let fixture = Fixture::with_timers(timers.clone());
    (0..4).for_each(|_| drop(fixture.put("key", vec![7; 1 << 20])));
    let _others: Vec<_> = (1..snapshot::MAX_DOWNLOADS)
        .map(|_| fixture.api.downloads.try_acquire().unwrap())
        .collect();
    over_http2(&fixture, SNAPSHOT, async |call| {
        request_snapshot(call, &timers, async |call| {
            if call.response.is_some() {
                call.next::<SnapshotResponse>().await.unwrap();
            }
            fixture.api.downloads.try_acquire().is_some()
        })
        .await;
        // A physical compaction cannot finish while an export holds its view.
        fixture
            .api
            .server
            .compact(CompactionRequest { revision: 5, physical: true })
            .await
            .unwrap();
        assert!(
            call.rest::<SnapshotResponse>()
                .await
                .iter()
                .all(|response| response.remaining_bytes > 0)
        );
        assert_eq!(call.status(), Code::DeadlineExceeded.digits());
    });
}

#[test]
fn snapshot_download_without_a_permit_times_out() {
    let timers = Arc::new(TestTimers::default());
    let fixture = Fixture::with_timers(timers.clone());
    let _others: Vec<_> = (0..snapshot::MAX_DOWNLOADS)
        .map(|_| fixture.api.downloads.try_acquire().unwrap())
        .collect();
    over_http2(&fixture, SNAPSHOT, async |call| {
        request_snapshot(call, &timers, async |call| {
            let response = future::poll_once(call.response.as_mut().unwrap()).await;
            call.status = response.map(|response| response.unwrap().headers().clone());
            call.status.is_some()
        })
        .await;
        assert_eq!(call.status(), Status::from(Error::TooManyRequests).code.digits());
        assert!(timers.now() >= Duration::from_mins(5));
    });
}
