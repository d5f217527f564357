//! Charges the memory of incoming WebSocket frames to the request budget.
//!
//! tungstenite allocates a frame's declared length as soon as it has the header, and its read
//! buffer never shrinks. So the largest message is charged from its headers, until the connection
//! closes. tungstenite gets the end of a large frame's header only once the message has an
//! [`Admission`].

use std::io::{self, Cursor};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use async_tungstenite::tungstenite::protocol::frame::FrameHeader;
use async_tungstenite::tungstenite::protocol::frame::coding::OpCode;
use bytes::{Buf as _, Bytes};
use futures_lite::{AsyncRead, AsyncWrite};

use crate::grpc::Status;
use crate::memory::Reservation;
use crate::metrics::Rejection;
use crate::net::stream::Stream;
use crate::rpc::intake::{Admission, Intake, STREAM_WINDOW, reject};
use crate::rpc::service::{BUFFER_GROWTH, ExchangeResources};

/// The memory of a large message in multiples of its length: tungstenite's buffer, and the encoded
/// request.
const LARGE_COPIES: usize = BUFFER_GROWTH + 1;

/// A connection that carries a WebSocket. A read fails with `OutOfMemory` if a message is rejected.
pub struct ChargedStream {
    stream: Stream,
    meter: FrameMeter,
    /// Covers small messages.
    held: Reservation,
    /// Covers messages of up to `covered` bytes.
    large: Option<Box<Admission>>,
    covered: usize,
    /// The message that `large` was requested for is incomplete.
    is_arriving: bool,
    /// The end of the last read, while `large` waits for admission.
    withheld: Bytes,
    intake: Arc<Intake>,
}

impl ChargedStream {
    /// `frame_limit` is the length, in bytes, above which tungstenite rejects a frame without
    /// allocating.
    pub fn new(stream: Stream, frame_limit: usize, resources: &ExchangeResources) -> ChargedStream {
        let meter = FrameMeter { frame_limit, ..FrameMeter::default() };
        let held = resources.requests.charge(0);
        let intake = resources.intake.clone();
        ChargedStream {
            stream,
            meter,
            held,
            large: None,
            covered: 0,
            is_arriving: false,
            withheld: Bytes::new(),
            intake,
        }
    }

    /// Charges the messages that `bytes` begin or continue.
    fn charge(&mut self, bytes: &[u8]) -> Result<(), Status> {
        let before = self.meter.largest;
        self.meter.observe(bytes);
        let FrameMeter { frame_limit, largest, fragments, .. } = self.meter;
        if largest <= STREAM_WINDOW {
            let more = (BUFFER_GROWTH * largest).saturating_sub(self.held.bytes());
            return if more == 0 || self.held.grow(more) {
                Ok(())
            } else {
                Err(reject(Rejection::RequestMemory))
            };
        }
        if largest > self.covered && self.covered < frame_limit {
            // Waiting while holding a reservation could deadlock, so the length of a fragmented
            // message is not reserved step by step.
            self.large = None;
            self.held.shrink_to(0);
            self.is_arriving = true;
            self.covered = if fragments > 0 { frame_limit } else { largest };
            self.large =
                Some(self.intake.enqueue(self.covered.saturating_mul(LARGE_COPIES), before)?);
        }
        let Some(large) = &mut self.large else { return Ok(()) };
        large.receive(bytes.len())?;
        if self.is_arriving && !self.meter.is_in_message() {
            (self.covered, self.is_arriving) = (largest, false);
            large.shrink_to(largest.saturating_mul(LARGE_COPIES));
        }
        Ok(())
    }
}

impl AsyncRead for ChargedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let rejected = |_: Status| io::Error::from(io::ErrorKind::OutOfMemory);
        if let Some(large) = &mut this.large {
            ready!(large.poll_admitted(cx)).map_err(rejected)?;
        }
        if !this.withheld.is_empty() {
            let count = this.withheld.len().min(buffer.len());
            this.withheld.copy_to_slice(&mut buffer[..count]);
            return Poll::Ready(Ok(count));
        }
        let read = Pin::new(&mut this.stream).poll_read(cx, buffer)?;
        if let Poll::Ready(count) = read {
            this.charge(&buffer[..count]).map_err(rejected)?;
            if let Some(large) = &mut this.large
                && large.poll_admitted(cx).map_err(rejected)?.is_pending()
            {
                // Earlier messages go on. Without the last byte of its header, the frame allocates
                // nothing.
                let passed = count.saturating_sub(this.meter.payload_seen() + 1);
                this.withheld = Bytes::copy_from_slice(&buffer[passed..count]);
                return if passed == 0 { Poll::Pending } else { Poll::Ready(Ok(passed)) };
            }
        }
        match &mut this.large {
            Some(large) if !this.is_arriving => {
                large.retire(this.covered.saturating_mul(BUFFER_GROWTH), cx).map_err(rejected)?
            }
            Some(large) if read.is_pending() => large.check_arrival(cx).map_err(rejected)?,
            _ => {}
        }
        read.map(Ok)
    }
}

impl AsyncWrite for ChargedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

/// Follows the frame headers in a client's byte stream. All sizes are in bytes.
#[derive(Default)]
struct FrameMeter {
    frame_limit: usize,
    /// The start of the next header.
    header: Vec<u8>,
    /// The length of the current frame's payload.
    payload: usize,
    /// The rest of that payload.
    payload_left: usize,
    /// The earlier fragments of the current message.
    fragments: usize,
    /// The most that a frame and the fragments before it have needed.
    largest: usize,
}

impl FrameMeter {
    fn is_in_message(&self) -> bool {
        self.payload_left > 0 || self.fragments > 0
    }

    fn payload_seen(&self) -> usize {
        self.payload.saturating_sub(self.payload_left)
    }

    fn observe(&mut self, mut bytes: &[u8]) {
        loop {
            let skipped = self.payload_left.min(bytes.len());
            self.payload_left -= skipped;
            let Some((byte, rest)) = bytes[skipped..].split_first() else { return };
            bytes = rest;
            self.header.push(*byte);
            match FrameHeader::parse(&mut Cursor::new(&self.header)) {
                Ok(None) => continue,
                Ok(Some((header, length))) if length <= self.frame_limit as u64 => {
                    self.begin_frame(&header, length as usize)
                }
                // tungstenite fails the connection at this frame.
                Ok(Some(_)) | Err(_) => self.payload_left = usize::MAX,
            }
            self.header.clear();
        }
    }

    fn begin_frame(&mut self, header: &FrameHeader, length: usize) {
        let needed = self.fragments.saturating_add(length);
        (self.payload, self.payload_left, self.largest) =
            (length, length, self.largest.max(needed));
        if matches!(header.opcode, OpCode::Data(_)) {
            self.fragments = if header.is_final { 0 } else { needed };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_message_is_measured_from_its_headers() {
        let frame = |first: u8, length: u8| {
            [&[first, 0x80 | length][..], &vec![0x81; 4 + usize::from(length)]].concat()
        };
        // A text message in two fragments with a ping between them, and a shorter message.
        let bytes = [frame(0x01, 60), frame(0x89, 5), frame(0x80, 40), frame(0x81, 90)].concat();
        for chunk_bytes in [1, 7, bytes.len()] {
            let mut meter = FrameMeter { frame_limit: 1000, ..FrameMeter::default() };
            bytes.chunks(chunk_bytes).for_each(|chunk| meter.observe(chunk));
            assert_eq!(meter.largest, 100);
            meter.observe(&[0x81, 0x80 | 126, 1, 0, 0, 0, 0, 0]);
            assert_eq!(meter.largest, 256, "before any of its payload");
            meter.observe(&[0; 3]);
            assert_eq!(meter.payload_seen(), 3);
        }
    }
}
