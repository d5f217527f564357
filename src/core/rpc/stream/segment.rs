//! Outgoing bytes of a stream, with their gRPC prefix and their memory reservation.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::grpc::frame::PREFIX;
use crate::memory::{Budget, Reservation};

/// Measured memory overhead of a queued segment, in bytes. It dominates when a client leaves many
/// short responses unread.
const SEGMENT_OVERHEAD: usize = 256;

/// Outgoing bytes: a message with its prefix, or any part of one. Prefix and body are never copied
/// together.
pub struct Segment {
    prefix: [u8; PREFIX],
    /// Number of unsent prefix bytes, which are the last ones in `prefix`.
    prefix_left: usize,
    body: Bytes,
    /// Covers these bytes until they are written.
    reservation: Option<Reservation>,
}

impl Segment {
    /// The start of a message of `length` bytes.
    pub fn first(length: u32, body: Bytes) -> Segment {
        let mut prefix = [0; PREFIX];
        prefix[1..].copy_from_slice(&length.to_be_bytes());
        Segment { prefix, prefix_left: PREFIX, body, reservation: None }
    }

    /// A continuation of a message, or bytes that are not gRPC.
    pub fn plain(body: Bytes) -> Segment {
        Segment { prefix: [0; PREFIX], prefix_left: 0, body, reservation: None }
    }

    /// Charges the segment to `budget` until it is dropped.
    pub(crate) fn charged_to(self, budget: &Arc<Budget>) -> Segment {
        let reservation = Some(budget.charge(self.remaining() + SEGMENT_OVERHEAD));
        Segment { reservation, ..self }
    }

    /// Splits off the first `count` bytes. Panics if there are fewer.
    pub fn split_to(&mut self, count: usize) -> Segment {
        let prefix_part = count.min(self.prefix_left);
        let mut first = Segment {
            prefix: self.prefix,
            prefix_left: self.prefix_left,
            body: self.body.split_to(count - prefix_part),
            reservation: self.reservation.as_mut().map(|reservation| reservation.split(count)),
        };
        if prefix_part < self.prefix_left {
            // The first part ends inside the prefix, so move its bytes to the end of the array.
            let begin = PREFIX - self.prefix_left;
            first.prefix.copy_within(begin..begin + prefix_part, PREFIX - prefix_part);
            first.prefix_left = prefix_part;
        }
        self.prefix_left -= prefix_part;
        first
    }

    /// Takes the body and the reservation, leaving only the prefix.
    pub(crate) fn take_body(&mut self) -> (Bytes, Option<Reservation>) {
        (std::mem::take(&mut self.body), self.reservation.take())
    }

    /// The unsent part of the prefix.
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
    fn segment_splits_at_any_offset() {
        let whole = || Segment::first(3, Bytes::from_static(b"abc"));
        let bytes = b"\0\0\0\0\x03abc";
        for first in 0..=8 {
            for second in first..=8 {
                let mut rest = whole();
                let mut one = rest.split_to(first);
                let mut two = rest.split_to(second - first);
                let mut three = rest;
                let parts = [&mut one, &mut two, &mut three]
                    .map(|part| part.copy_to_bytes(part.remaining()));
                assert_eq!(parts[0], bytes[..first]);
                assert_eq!(parts[1], bytes[first..second]);
                assert_eq!(parts[2], bytes[second..]);
            }
        }
    }

    #[test]
    fn segment_separates_prefix_and_body() {
        let mut segment = Segment::first(3, Bytes::from_static(b"abc"));
        segment.advance(2);
        assert_eq!(segment.prefix(), b"\0\0\x03");
        assert_eq!(segment.take_body().0, b"abc"[..]);
    }

    #[test]
    fn split_segments_share_the_reservation() {
        let budget = Budget::new(SEGMENT_OVERHEAD + 10);
        let mut segment = Segment::first(7, Bytes::from_static(b"abcdefg")).charged_to(&budget);
        assert!(!budget.has_capacity());
        let first = segment.split_to(5);
        assert!(!budget.has_capacity());
        drop(first);
        assert!(budget.has_capacity());
        drop(segment);
        assert!(budget.charge(0).grow(SEGMENT_OVERHEAD + 10), "everything was released");
    }
}
