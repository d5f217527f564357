//! Snapshot transfer over a dedicated connection. The data is streamed in chunks, so only a few are
//! in memory at once. Each chunk has a checksum, and so does the whole snapshot. The transfer fails
//! if the receiver stalls for too long.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;

use super::connection::{CloseReason, FrameHandler, Params, UNEXPECTED_FRAME, drive};
use super::frame::Frame;
use super::handshake::Lane;
use super::outbox::{Outbound, Outbox, Overflow, kind};
use super::peer::{Peer, open};
use super::{Shared, SnapshotSink, message};
use crate::host::crc32c;
use crate::metrics::{PeerCounts, SnapshotCounts};
use crate::net::stream::Stream;
use crate::net::timers::{Timers, with_timeout};
use crate::raft::{Body, MemberId, Message};

const CHUNK: usize = 128 * 1024;
/// Capacity of the send queue, in bytes.
const QUEUE_BYTES: usize = 4 * CHUNK;
/// The transfer fails if the receiver accepts no chunk for this long. It is generous because disks
/// can stall.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// Length and CRC-32C of the data transferred so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Digest {
    bytes: u64,
    crc: u32,
}

impl Digest {
    fn add(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, chunk);
    }

    fn encode(self) -> Bytes {
        [&self.bytes.to_le_bytes()[..], &self.crc.to_le_bytes()].concat().into()
    }
}

/// Records a transfer in the metrics when dropped: as a failure unless `succeeded` is set.
struct TransferMetrics<'a> {
    counts: &'a SnapshotCounts,
    timers: &'a dyn Timers,
    began: Duration,
    succeeded: bool,
}

impl<'a> TransferMetrics<'a> {
    fn start(counts: &'a SnapshotCounts, timers: &'a dyn Timers) -> TransferMetrics<'a> {
        counts.begun.inc();
        TransferMetrics { counts, timers, began: timers.now(), succeeded: false }
    }
}

impl Drop for TransferMetrics<'_> {
    fn drop(&mut self) {
        if self.succeeded {
            self.counts.took.observe(self.timers.now().saturating_sub(self.began));
        } else {
            self.counts.failures.inc();
        }
    }
}

/// Sends a snapshot to `peer`. The error text is meant for logging.
pub async fn send(
    shared: &Shared,
    peer: &Peer,
    announced: Message,
    source: Box<dyn Read + Send>,
) -> Result<(), String> {
    let timers = &*shared.context.timers;
    let mut metrics = TransferMetrics::start(&peer.counts.copies_sent, timers);
    let stream = open(shared, peer, Lane::Snapshot).await?;
    let outbox = Outbox::new(QUEUE_BYTES, Overflow::Refuse);
    outbox.push(Outbound::Message(announced));
    let params = Params {
        timers,
        counts: &peer.counts,
        frame_limit: shared.context.frame_limit,
        keepalive: Some(kind::BEAT),
    };
    let mut handler = ResultHandler;
    let sending = async { send_chunks(source, &outbox, timers).await.unwrap_or_else(|end| end) };
    match future::or(drive(stream, &outbox, params, &mut handler), sending).await {
        CloseReason::Done => {
            metrics.succeeded = true;
            Ok(())
        }
        end => Err(end.to_string()),
    }
}

/// Queues all of `source`, with backpressure, followed by the end frame. Resolves only on an error.
async fn send_chunks(
    mut source: Box<dyn Read + Send>,
    outbox: &Outbox,
    timers: &dyn Timers,
) -> Result<CloseReason, CloseReason> {
    let mut digest = Digest::default();
    loop {
        let chunk;
        (source, chunk) = smol::unblock(move || {
            let mut chunk = Vec::with_capacity(CHUNK);
            let read = source.by_ref().take(CHUNK as u64).read_to_end(&mut chunk);
            (source, read.map(|_| chunk))
        })
        .await;
        let chunk = chunk
            .map_err(|error| CloseReason::Broken(format!("cannot read the snapshot: {error}")))?;
        if chunk.is_empty() {
            break;
        }
        digest.add(&chunk);
        let ready =
            with_timeout(timers, STALL_TIMEOUT, outbox.wait_for_capacity(chunk.len())).await;
        ready.ok_or_else(|| {
            CloseReason::Broken(format!("the peer accepted no snapshot data for {STALL_TIMEOUT:?}"))
        })?;
        outbox.push(Outbound::Raw(kind::CHUNK, chunk.into()));
    }
    drop(source);
    outbox.wait_for_capacity(0).await;
    outbox.push(Outbound::Raw(kind::END, digest.encode()));
    future::pending().await
}

/// Waits for the receiver to report success or failure.
struct ResultHandler;

impl FrameHandler for ResultHandler {
    async fn handle_frame(&mut self, frame: Frame) -> Result<(), CloseReason> {
        Err(match frame.kind {
            kind::DONE => CloseReason::Done,
            kind::FAILED => CloseReason::Refused(format!(
                "the peer rejected the snapshot: {}",
                String::from_utf8_lossy(&frame.body)
            )),
            _ => UNEXPECTED_FRAME.into(),
        })
    }
}

/// Receives a snapshot from member `from`.
pub async fn receive(
    shared: &Arc<Shared>,
    from: MemberId,
    stream: Stream,
    params: Params<'_>,
) -> CloseReason {
    let outbox = Outbox::new(QUEUE_BYTES, Overflow::Refuse);
    let counts: &PeerCounts = params.counts;
    let metrics = TransferMetrics::start(&counts.copies_received, params.timers);
    let mut receiver = Receiver {
        shared,
        from,
        outbox: &outbox,
        digest: Digest::default(),
        state: State::AwaitingHeader,
        metrics,
    };
    drive(stream, &outbox, params, &mut receiver).await
}

struct Receiver<'a> {
    shared: &'a Arc<Shared>,
    from: MemberId,
    outbox: &'a Outbox,
    digest: Digest,
    state: State,
    metrics: TransferMetrics<'a>,
}

enum State {
    /// Waiting for the [`Body::Snapshot`] message that announces the snapshot.
    AwaitingHeader,
    Streaming(Box<dyn SnapshotSink>),
    /// The result is queued; the sender will close the connection.
    Finished,
}

impl FrameHandler for Receiver<'_> {
    async fn handle_frame(&mut self, frame: Frame) -> Result<(), CloseReason> {
        let next_state = match (std::mem::replace(&mut self.state, State::Finished), frame.kind) {
            (State::AwaitingHeader, kind::MESSAGE) => self.start(frame.body).await,
            (State::Streaming(sink), kind::CHUNK) => self.write(sink, frame.body).await,
            (State::Streaming(sink), kind::END) => self.finish(sink, frame.body).await,
            (State::Finished, _) => Ok(State::Finished),
            _ => return Err(UNEXPECTED_FRAME.into()),
        };
        self.state = next_state.unwrap_or_else(|why| {
            log::warn!(member:% = self.from; "rejected a snapshot: {why}");
            self.outbox.push(Outbound::Raw(kind::FAILED, why.into()));
            State::Finished
        });
        Ok(())
    }
}

impl Receiver<'_> {
    async fn start(&mut self, body: Bytes) -> Result<State, String> {
        let announced = message::read(body)?;
        if announced.from != self.from
            || announced.to != self.shared.own.member
            || !matches!(announced.body, Body::Snapshot { .. })
        {
            return Err(
                "the first message does not announce a snapshot from that peer to this member"
                    .into(),
            );
        }
        let shared = self.shared.clone();
        Ok(State::Streaming(smol::unblock(move || shared.handler.copy(announced)).await?))
    }

    async fn write(
        &mut self,
        mut sink: Box<dyn SnapshotSink>,
        chunk: Bytes,
    ) -> Result<State, String> {
        self.digest.add(&chunk);
        let written = smol::unblock(move || sink.write(&chunk).map(|()| sink)).await;
        written.map(State::Streaming).map_err(write_error)
    }

    async fn finish(
        &mut self,
        sink: Box<dyn SnapshotSink>,
        digest: Bytes,
    ) -> Result<State, String> {
        if digest != self.digest.encode() {
            return Err(format!("length or CRC-32C mismatch after {} bytes", self.digest.bytes));
        }
        smol::unblock(move || sink.finish()).await.map_err(write_error)?;
        self.metrics.succeeded = true;
        self.outbox.push(Outbound::Raw(kind::DONE, Bytes::new()));
        Ok(State::Finished)
    }
}

fn write_error(error: io::Error) -> String {
    format!("cannot write the snapshot: {error}")
}
