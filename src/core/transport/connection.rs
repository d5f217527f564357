//! Drives an established connection: writes its [`Outbox`], dispatches incoming frames, and closes
//! it when keepalives stop arriving.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_lite::io::{ReadHalf, WriteHalf};
use futures_lite::{AsyncWrite, future};

use super::frame::{Decoder, Frame};
use super::outbox::{Outbound, Outbox, kind};
use crate::metrics::PeerCounts;
use crate::net::stream::{Stream, poll_read_scratch};
use crate::net::timers::Timers;
use crate::outgoing::Outgoing;

/// Interval between keepalives.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(1500);
/// The connection is considered dead after this many intervals without input.
const MAX_MISSED: u32 = 4;
/// Maximum bytes per read.
const READ_BYTES: usize = 32 * 1024;
/// Maximum buffers per vectored write.
const SLICES: usize = 16;

/// The error for a frame whose kind is not valid on its lane.
pub const UNEXPECTED_FRAME: &str = "the peer sent an unexpected kind of frame";

/// Why a connection ended.
#[derive(Debug)]
pub enum CloseReason {
    /// The exchange completed.
    Done,
    /// One side refused to continue, for this reason.
    Refused(String),
    /// The peer closed the connection, as happens when its process exits.
    Closed,
    /// An I/O error, a protocol error or a timeout.
    Broken(String),
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CloseReason::Done | CloseReason::Closed => f.write_str("the connection was closed"),
            CloseReason::Refused(why) | CloseReason::Broken(why) => f.write_str(why),
        }
    }
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> CloseReason {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
        match error.kind() {
            BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof => CloseReason::Closed,
            _ => CloseReason::Broken(error.to_string()),
        }
    }
}

impl From<&'static str> for CloseReason {
    fn from(why: &'static str) -> CloseReason {
        CloseReason::Broken(why.to_owned())
    }
}

/// Handles all incoming frames except keepalives.
pub trait FrameHandler: Send {
    /// Handles one frame. The next is not read until this resolves. An `Err` closes the connection.
    fn handle_frame(
        &mut self,
        frame: Frame,
    ) -> impl Future<Output = Result<(), CloseReason>> + Send;
}

/// Parameters of a connection.
#[derive(Clone, Copy)]
pub struct Params<'a> {
    /// The clock and timers.
    pub timers: &'a dyn Timers,
    /// The peer's metrics.
    pub counts: &'a PeerCounts,
    /// The largest accepted frame body, in bytes.
    pub frame_limit: usize,
    /// The keepalive to send, if any: [`kind::PING`], which also measures the round-trip time, or
    /// [`kind::BEAT`]. On a busy lane a pong would queue behind data, so both sides send `BEAT`
    /// there.
    pub keepalive: Option<u8>,
}

/// Drives the connection until it ends.
pub async fn drive(
    stream: Stream,
    outbox: &Outbox,
    params: Params<'_>,
    handler: &mut impl FrameHandler,
) -> CloseReason {
    let (reader, writer) = futures_lite::io::split(stream);
    let liveness = Liveness::default();
    let reading = read_loop(reader, outbox, params, &liveness, handler);
    let writing = write_loop(writer, outbox, params.counts);
    let ended =
        future::or(reading, future::or(writing, keepalive_loop(outbox, params, &liveness))).await;
    ended.unwrap_or_else(|end| end)
}

async fn read_loop(
    mut reader: ReadHalf<Stream>,
    outbox: &Outbox,
    params: Params<'_>,
    liveness: &Liveness,
    handler: &mut impl FrameHandler,
) -> Result<CloseReason, CloseReason> {
    let mut decoder = Decoder::new(params.frame_limit);
    let mut frames = Vec::new();
    loop {
        read(&mut reader, &mut decoder, &mut frames, params.counts).await?;
        // All connections share one thread, so a busy one must yield to the others.
        future::yield_now().await;
        liveness.reads.fetch_add(1, Ordering::Relaxed);
        for frame in frames.drain(..) {
            match frame.kind {
                kind::BEAT => {}
                kind::PING => drop(outbox.push(Outbound::Keepalive(kind::PONG, time_of(&frame)?))),
                kind::PONG => {
                    let took = nanos(params.timers.now()).saturating_sub(time_of(&frame)?);
                    params.counts.round_trip.observe(Duration::from_nanos(took));
                }
                _ => {
                    liveness.busy.store(true, Ordering::Relaxed);
                    handler.handle_frame(frame).await?;
                    liveness.busy.store(false, Ordering::Relaxed);
                }
            }
        }
    }
}

/// Reads once and decodes the frames that are complete.
async fn read(
    reader: &mut ReadHalf<Stream>,
    decoder: &mut Decoder,
    frames: &mut Vec<Frame>,
    counts: &PeerCounts,
) -> Result<(), CloseReason> {
    let mut decoded = Ok(());
    let count = poll_fn(|cx| {
        poll_read_scratch(reader, cx, READ_BYTES, |mut bytes| {
            decoded = (|| {
                while let Some(frame) = decoder.next(&mut bytes)? {
                    frames.push(frame);
                }
                Ok(())
            })();
        })
    })
    .await?;
    counts.received_bytes.add(count as u64);
    if count == 0 {
        return Err(CloseReason::Closed);
    }
    decoded.map_err(|why: &str| CloseReason::Broken(why.to_owned()))
}

fn time_of(frame: &Frame) -> Result<u64, CloseReason> {
    let bytes = frame.body[..]
        .try_into()
        .map_err(|_| CloseReason::from("a keepalive has no valid timestamp"))?;
    Ok(u64::from_le_bytes(bytes))
}

async fn write_loop(
    mut writer: WriteHalf<Stream>,
    outbox: &Outbox,
    counts: &PeerCounts,
) -> Result<CloseReason, CloseReason> {
    let mut out = Outgoing::new();
    loop {
        outbox.wait_nonempty().await;
        outbox.take(&mut out);
        counts.sent_bytes.add(out.len() as u64);
        write_all(&mut writer, &mut out).await?;
    }
}

/// Writes and flushes all of `out`.
pub async fn write_all(
    writer: &mut (impl AsyncWrite + Unpin),
    out: &mut Outgoing<()>,
) -> io::Result<()> {
    while !out.is_empty() {
        let count = poll_fn(|cx| {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let filled = out.slices(&mut slices);
            Pin::new(&mut *writer).poll_write_vectored(cx, &slices[..filled])
        })
        .await?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        out.mark_sent(count);
    }
    // TLS may have buffered the last bytes.
    poll_fn(|cx| Pin::new(&mut *writer).poll_flush(cx)).await
}

/// Evidence that the peer is alive.
#[derive(Default)]
struct Liveness {
    /// The number of successful reads.
    reads: AtomicU64,
    /// A frame is being handled. Reading is paused, so silence proves nothing.
    busy: AtomicBool,
}

/// Sends keepalives, and fails when no input has arrived for too long. It counts intervals rather
/// than elapsed time: after this process was paused, the peer's keepalives may still be waiting in
/// the socket.
async fn keepalive_loop(
    outbox: &Outbox,
    params: Params<'_>,
    liveness: &Liveness,
) -> Result<CloseReason, CloseReason> {
    let mut silent = 0;
    let mut before = 0;
    while silent < MAX_MISSED {
        if let Some(keepalive) = params.keepalive {
            outbox.push(Outbound::Keepalive(keepalive, nanos(params.timers.now())));
        }
        params.timers.sleep(KEEPALIVE_INTERVAL).await;
        let reads = liveness.reads.load(Ordering::Relaxed);
        let alive = reads != before || liveness.busy.load(Ordering::Relaxed);
        silent = if alive { 0 } else { silent + 1 };
        before = reads;
    }
    Err(CloseReason::Broken(format!(
        "nothing received from the peer for {:?}",
        KEEPALIVE_INTERVAL * MAX_MISSED
    )))
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
