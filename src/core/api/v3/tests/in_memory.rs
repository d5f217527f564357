//! Drives streaming methods through in-memory channels, without any HTTP/2 type.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_lite::Stream;
use smol::channel::{Receiver, Sender, unbounded};

use super::*;
use crate::grpc::metadata::Metadata;
use crate::rpc::stream::{ClientGone, Inbound, Outbound};

struct NoMetadata;

impl Metadata for NoMetadata {
    fn get(&self, _: &str) -> Option<&[u8]> {
        None
    }
}

struct RequestChannel(Pin<Box<Receiver<Bytes>>>);

impl Inbound for RequestChannel {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        self.0.as_mut().poll_next(cx).map(|message| message.map(Ok))
    }
}

struct ResponseChannel(Sender<Bytes>);

impl Outbound for ResponseChannel {
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ClientGone>> {
        Poll::Ready(Ok(()))
    }

    fn send(&mut self, parts: Vec<Bytes>) -> Result<(), ClientGone> {
        self.0.try_send(parts.concat().into()).map_err(|_| ClientGone)
    }
}

/// Sends `requests`, half-closes the stream and returns all responses.
fn exchange<M: Message + Default>(
    fixture: &Fixture,
    method: Rpc,
    requests: &[impl Message],
) -> Result<Vec<M>, Status> {
    let (request_tx, request_rx) = unbounded::<Bytes>();
    let (response_tx, response_rx) = unbounded();
    for request in requests {
        request_tx.try_send(request.encode_to_vec().into()).unwrap();
    }
    drop(request_tx);
    let peer = Peer { addr: PeerAddr::Local, tls: false, common_name: None };
    let budget = Budget::new(usize::MAX);
    let ctx = RequestContext {
        peer: &peer,
        metadata: &NoMetadata,
        response_budget: &budget,
        retained_budget: &budget,
        common_name_is_user: true,
        charges_first_chunk: true,
    };
    smol::block_on(fixture.api.call_stream(
        method,
        &ctx,
        RequestChannel(Box::pin(request_rx)),
        ResponseChannel(response_tx),
    ))?;
    Ok(std::iter::from_fn(|| response_rx.try_recv().ok())
        .map(|message| M::decode(message).unwrap())
        .collect())
}

#[test]
fn range_stream_runs_without_http2() {
    let fixture = Fixture::new();
    for number in 0..25 {
        fixture.put(&format!("key-{number:02}"), "value");
    }
    let chunks: Vec<RangeStreamResponse> = exchange(&fixture, Rpc::RangeStream, &[all()]).unwrap();
    let sizes: Vec<usize> =
        chunks.into_iter().map(|chunk| chunk.range_response.unwrap().kvs.len()).collect();
    assert_eq!(sizes, [10, 15]);
}

#[test]
fn server_stream_needs_exactly_one_request() {
    let fixture = Fixture::new();
    for (requests, text) in
        [(vec![], "no request message"), (vec![all(), all()], "multiple request messages")]
    {
        let (code, message) =
            rejected(exchange::<RangeStreamResponse>(&fixture, Rpc::RangeStream, &requests));
        assert!(code == Code::Internal && message.contains(text), "{code:?}: {message}");
    }
}

#[test]
fn keep_alive_runs_without_http2() {
    let fixture = Fixture::new();
    let _: LeaseGrantResponse =
        fixture.request_unary("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 100, id: 7 }).unwrap();
    let requests = [7, 8].map(|id| LeaseKeepAliveRequest { id });
    let responses: Vec<LeaseKeepAliveResponse> =
        exchange(&fixture, Rpc::LeaseKeepAlive, &requests).unwrap();
    assert_eq!(
        responses.iter().map(|response| (response.id, response.ttl)).collect::<Vec<_>>(),
        [(7, 100), (8, 0)]
    );
}

#[test]
fn snapshot_runs_without_http2() {
    let fixture = Fixture::new();
    fixture.put("a", "1");
    let responses: Vec<SnapshotResponse> =
        exchange(&fixture, Rpc::Snapshot, &[SnapshotRequest {}]).unwrap();
    assert!(responses.len() > 1);
    assert_eq!(responses.last().unwrap().blob.len(), 32, "the last response is the SHA-256");
}
