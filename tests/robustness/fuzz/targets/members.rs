//! Fuzzes inbound peer connections. Every message that reaches the server must come from the member
//! named in the handshake and be addressed to this member.
//!
//! Input: the lane, then frames with valid checksums or raw bytes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::config::Tls;
use bramble_core::net::BoxFuture;
use bramble_core::net::stream::Stream;
use bramble_core::net::timers::Timers;
use bramble_core::raft::{Body, MemberId, Message};
use bramble_core::transport::{
    Identity, Links, Network, PREFACE, PeerHandler, SnapshotSink, TransportContext,
};
use bytes::Bytes;
use futures_lite::future::{block_on, pending};
use smol::Executor;

use super::input::Input;
use super::pipe::pipe;

const OWN: Identity = Identity { cluster: 0xc1, member: MemberId(1) };
const OTHER: MemberId = MemberId(2);
const LIMIT: usize = 32 * 1024;

pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let executor = Arc::new(Executor::new());
    let context = TransportContext {
        executor: executor.clone(),
        timers: Arc::new(FrozenTimers),
        dial: Network::new(&Tls::default(), Default::default())
            .expect("the default configuration reads no files"),
        frame_limit: LIMIT,
        is_new: Arc::default(),
    };
    let links = Links::new(OWN, context, Arc::new(CheckingOwner));
    let (client, server_end) = pipe();
    let mut bytes = Vec::new();
    let lane = input.byte() % 8;
    if lane < 7 {
        bytes.extend_from_slice(PREFACE);
        let ids = [OWN.cluster, OTHER.0, OWN.member.0].map(u64::to_le_bytes).concat();
        frame(&mut bytes, 1, &[&[1, 0, 1, 0, lane][..], &ids].concat());
    }
    while !input.is_empty() {
        match input.byte() % 4 {
            0 => bytes.extend_from_slice(input.chunk()),
            _ => frame(&mut bytes, input.byte(), input.chunk()),
        }
    }
    client.write(&bytes);
    client.finish();
    block_on(executor.run(links.serve_connection(
        Stream::new(server_end),
        "the fuzzer".into(),
        || (),
    )));
}

fn frame(bytes: &mut Vec<u8>, kind: u8, body: &[u8]) {
    let start = bytes.len();
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    bytes.push(kind);
    bytes.extend_from_slice(body);
    let crc = crc32c::crc32c(&bytes[start..]);
    bytes.extend_from_slice(&crc.to_le_bytes());
}

/// Stands in for the server and checks everything that the transport delivers.
struct CheckingOwner;

impl PeerHandler for CheckingOwner {
    fn receive(&self, message: Message) {
        assert_eq!((message.from, message.to), (OTHER, OWN.member));
        if let Body::Append { prev, entries, .. } = message.body {
            let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
            assert!(bytes <= LIMIT && entries.iter().all(|entry| entry.id.index > prev.index));
        }
    }

    fn question(&self, from: MemberId, request: Bytes) -> BoxFuture<Bytes> {
        assert!(from == OTHER || from == MemberId(0));
        Box::pin(async move { request })
    }

    fn copy(&self, announced: Message) -> Result<Box<dyn SnapshotSink>, String> {
        assert!(matches!(announced.body, Body::Snapshot { .. }));
        Ok(Box::new(Sink(0)))
    }

    fn removed(&self, _: MemberId) {
        panic!("a removal notice requires an outbound connection");
    }

    fn gone(&self, _: MemberId) {
        panic!("a disconnect notice requires an outbound connection");
    }
}

struct Sink(usize);

impl SnapshotSink for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0 += bytes.len();
        Ok(())
    }

    fn finish(self: Box<Self>) -> io::Result<()> {
        Ok(())
    }
}

/// Timers that never fire.
struct FrozenTimers;

impl Timers for FrozenTimers {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, _: Duration) -> BoxFuture<()> {
        Box::pin(pending())
    }
}
