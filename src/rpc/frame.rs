//! Outgoing bytes of a stream, with their gRPC prefix and their memory reservation.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::allowance::{Allowance, Ticket};
use crate::grpc::Status;
pub use crate::grpc::frame::{Encoding, PREFIX, Reader};

/// Measured memory overhead of a queued segment, in bytes. It dominates when a client leaves many
/// short responses unread.
const SEGMENT: usize = 256;

impl Encoding {
    /// Parses the `grpc-encoding` header.
    pub fn of(head: &crate::http2::Head) -> Result<Encoding, Status> {
        Encoding::parse(head.get("grpc-encoding"))
    }
}

/// A run of bytes on its way out: a message's prefix and its bytes, or a part of them. Nothing is copied together.
pub struct Segment {
    prefix: [u8; PREFIX],
    /// How much of the prefix is still to be sent; it lies at the prefix's end.
    prefix_left: usize,
    body: Bytes,
    /// Counts these bytes until they are written.
    ticket: Option<Ticket>,
}

impl Segment {
    /// The beginning of a message of `length` bytes.
    pub fn first(length: u32, body: Bytes) -> Segment {
        let mut prefix = [0; PREFIX];
        prefix[1..].copy_from_slice(&length.to_be_bytes());
        Segment { prefix, prefix_left: PREFIX, body, ticket: None }
    }

    /// More of a message, or bytes that are no gRPC message.
    pub fn plain(body: Bytes) -> Segment {
        Segment { prefix: [0; PREFIX], prefix_left: 0, body, ticket: None }
    }

    /// The same bytes, counted.
    pub fn ticketed(self, allowance: &Arc<Allowance>) -> Segment {
        let ticket = Some(allowance.ticket(self.remaining() + SEGMENT));
        Segment { ticket, ..self }
    }

    /// Cuts off the first `count` bytes (at most all).
    pub fn split_to(&mut self, count: usize) -> Segment {
        let prefix_part = count.min(self.prefix_left);
        let mut first = Segment {
            prefix: self.prefix,
            prefix_left: self.prefix_left,
            body: self.body.split_to(count - prefix_part),
            ticket: self.ticket.as_mut().map(|ticket| ticket.split(count)),
        };
        if prefix_part < self.prefix_left {
            // The first part ends within the prefix: shift it so that its rest lies at the end again.
            let begin = PREFIX - self.prefix_left;
            first.prefix.copy_within(begin..begin + prefix_part, PREFIX - prefix_part);
            first.prefix_left = prefix_part;
        }
        self.prefix_left -= prefix_part;
        first
    }

    /// Takes what is behind the prefix, and what counts it all.
    pub fn take_body(&mut self) -> (Bytes, Option<Ticket>) {
        (std::mem::take(&mut self.body), self.ticket.take())
    }

    /// What is left of the prefix.
    pub fn prefix(&self) -> &[u8] {
        &self.prefix[PREFIX - self.prefix_left..]
    }
}

impl Buf for Segment {
    fn remaining(&self) -> usize {
        self.prefix_left + self.body.len()
    }

    fn chunk(&self) -> &[u8] {
        if self.prefix_left > 0 { self.prefix() } else { &self.body }
    }

    fn advance(&mut self, count: usize) {
        let prefix_part = count.min(self.prefix_left);
        self.prefix_left -= prefix_part;
        self.body.advance(count - prefix_part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_may_be_cut_anywhere() {
        let whole = || Segment::first(3, Bytes::from_static(b"abc"));
        let bytes = b"\0\0\0\0\x03abc";
        for first in 0..=8 {
            for second in first..=8 {
                let mut rest = whole();
                let (mut one, mut two) = (rest.split_to(first), rest.split_to(second - first));
                let mut three = rest;
                let parts = [&mut one, &mut two, &mut three].map(|part| part.copy_to_bytes(part.remaining()));
                assert_eq!(parts[0], bytes[..first]);
                assert_eq!(parts[1], bytes[first..second]);
                assert_eq!(parts[2], bytes[second..]);
            }
        }
    }

    #[test]
    fn a_segment_comes_apart_into_prefix_and_body() {
        let mut segment = Segment::first(3, Bytes::from_static(b"abc"));
        segment.advance(2);
        assert_eq!(segment.prefix(), b"\0\0\x03");
        assert_eq!(segment.take_body().0, b"abc"[..]);
    }

    #[test]
    fn cut_segments_share_their_ticket() {
        let allowance = Allowance::new(SEGMENT + 10);
        let mut segment = Segment::first(7, Bytes::from_static(b"abcdefg")).ticketed(&allowance);
        assert!(!allowance.has_room());
        let first = segment.split_to(5);
        assert!(!allowance.has_room());
        drop(first);
        assert!(allowance.has_room());
        drop(segment);
        assert!(allowance.ticket(0).grow(SEGMENT + 10), "all was given back");
    }
}
