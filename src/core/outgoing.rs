//! A write queue for one connection. Small writes are copied into one buffer, and large bodies are
//! queued without copying for vectored writes. The queue can also keep guards alive until the bytes
//! before them have been written.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::Bytes;

/// Bodies of at least this many bytes are queued by reference instead of copied.
const ZERO_COPY_THRESHOLD: usize = 8 * 1024;
/// The buffer capacity that an idle connection retains, in bytes.
const IDLE_CAPACITY: usize = 8 * 1024;
/// The number of large bodies, and of guards, for which an idle connection retains capacity.
const IDLE_ENTRIES: usize = 128;

/// A queue of bytes to write. `H` is a guard, such as a memory reservation, that is dropped once
/// the bytes queued before it have been written.
pub struct Outgoing<H> {
    buffer: Vec<u8>,
    /// The number of leading bytes of `buffer` that have been written.
    flushed: usize,
    /// Large bodies, each with the offset in `buffer` before which it is written.
    large_bodies: VecDeque<(usize, Bytes)>,
    /// Total bytes queued and total bytes written since creation.
    queued: u64,
    written: u64,
    /// Non-body bytes in two buckets: those queued before stream position `bucket_boundary`, and
    /// those queued since. The older bucket is dropped once it has been written.
    control_buckets: [usize; 2],
    bucket_boundary: u64,
    held: VecDeque<(u64, H)>,
}

impl<H> Default for Outgoing<H> {
    fn default() -> Outgoing<H> {
        Outgoing::new()
    }
}

impl<H> Outgoing<H> {
    /// Creates an empty queue.
    pub fn new() -> Outgoing<H> {
        Outgoing {
            buffer: Vec::new(),
            flushed: 0,
            large_bodies: VecDeque::new(),
            queued: 0,
            written: 0,
            control_buckets: [0; 2],
            bucket_boundary: 0,
            held: VecDeque::new(),
        }
    }

    /// Whether every queued byte has been written.
    pub fn is_empty(&self) -> bool {
        self.queued == self.written
    }

    /// The total bytes written and the total bytes queued since creation.
    pub fn byte_totals(&self) -> (u64, u64) {
        (self.written, self.queued)
    }

    /// The number of bytes not yet written.
    pub fn len(&self) -> usize {
        usize::try_from(self.queued - self.written).expect("the length of buffered data fits")
    }

    /// The number of unwritten bytes queued with [`Outgoing::put`]. May include some written bytes
    /// while the queue is not empty.
    pub fn control_bytes(&self) -> usize {
        let [before, since] = self.control_buckets;
        if self.written < self.bucket_boundary { before + since } else { since }
    }

    /// Queues a copy of `bytes`, counted as control bytes.
    pub fn put(&mut self, bytes: &[u8]) {
        if self.written >= self.bucket_boundary {
            (self.control_buckets, self.bucket_boundary) =
                ([self.control_buckets[1], 0], self.queued);
        }
        self.control_buckets[1] += bytes.len();
        self.copy_in(bytes);
    }

    fn copy_in(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        self.queued += bytes.len() as u64;
    }

    /// Queues body bytes. Large bodies are not copied.
    pub fn put_body(&mut self, bytes: Bytes) {
        if bytes.len() < ZERO_COPY_THRESHOLD {
            return self.copy_in(&bytes);
        }
        self.queued += bytes.len() as u64;
        self.large_bodies.push_back((self.buffer.len(), bytes));
    }

    /// Keeps `held` alive until everything queued so far has been written.
    pub fn hold(&mut self, held: H) {
        self.held.push_back((self.queued, held));
    }

    /// Fills `slices` with the next bytes to write, and returns the number of slices filled.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut at = self.flushed;
        let mut filled = 0;
        let mut add = |bytes: &'a [u8]| {
            if bytes.is_empty() {
                return true;
            }
            let free = slices.get_mut(filled).map(|slice| *slice = IoSlice::new(bytes));
            filled += usize::from(free.is_some());
            free.is_some()
        };
        for (offset, bytes) in &self.large_bodies {
            if !(add(&self.buffer[at..*offset]) && add(bytes)) {
                return filled;
            }
            at = *offset;
        }
        add(&self.buffer[at..]);
        filled
    }

    /// Records that `count` bytes were written, and drops the guards that they release.
    pub fn mark_sent(&mut self, mut count: usize) {
        self.written += count as u64;
        while let Some((offset, bytes)) = self.large_bodies.front_mut() {
            let before = (*offset - self.flushed).min(count);
            self.flushed += before;
            count -= before;
            let from_body = bytes.len().min(count);
            bytes::Buf::advance(bytes, from_body);
            count -= from_body;
            if !bytes.is_empty() {
                break;
            }
            self.large_bodies.pop_front();
        }
        self.flushed += count;
        while self.held.pop_front_if(|(until, _)| *until <= self.written).is_some() {}
        if self.is_empty() {
            (self.flushed, self.control_buckets) = (0, [0; 2]);
            self.buffer.clear();
            if self.buffer.capacity() > IDLE_CAPACITY {
                self.buffer.shrink_to(IDLE_CAPACITY);
                self.large_bodies.shrink_to(IDLE_ENTRIES);
                self.held.shrink_to(IDLE_ENTRIES);
            }
        } else if self.flushed > IDLE_CAPACITY && self.flushed > self.buffer.len() / 2 {
            self.buffer.drain(..self.flushed);
            for (offset, _) in &mut self.large_bodies {
                *offset -= self.flushed;
            }
            self.flushed = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_preserved_at_any_write_size() {
        for step in [1, 7, 1000, ZERO_COPY_THRESHOLD, 100_000] {
            let mut outgoing = Outgoing::new();
            let mut expected = Vec::new();
            let mut seen = Vec::new();
            for round in 0..6u8 {
                for length in [
                    1,
                    ZERO_COPY_THRESHOLD,
                    20,
                    ZERO_COPY_THRESHOLD + 1,
                    ZERO_COPY_THRESHOLD - 1,
                    3 * ZERO_COPY_THRESHOLD,
                ] {
                    let bytes: Vec<u8> = (0..length).map(|at| at as u8 ^ round).collect();
                    expected.extend_from_slice(&bytes);
                    outgoing.put_body(bytes.into());
                }
                for _ in 0..round {
                    take(&mut outgoing, step, &mut seen);
                }
            }
            while !outgoing.is_empty() {
                assert_eq!(outgoing.len(), expected.len() - seen.len());
                take(&mut outgoing, step, &mut seen);
            }
            assert!(seen == expected, "in steps of {step}");
        }
    }

    fn take(outgoing: &mut Outgoing<()>, limit: usize, seen: &mut Vec<u8>) {
        let mut slices = [IoSlice::new(&[]); 3];
        let filled = outgoing.slices(&mut slices);
        let before = seen.len();
        for slice in &slices[..filled] {
            let capacity = limit - (seen.len() - before);
            seen.extend_from_slice(&slice[..slice.len().min(capacity)]);
        }
        outgoing.mark_sent(seen.len() - before);
    }

    #[test]
    fn control_bytes_exclude_bodies() {
        let mut outgoing = Outgoing::<()>::new();
        let mut counts = vec![];
        for round in 0..10 {
            outgoing.put(&[0; 10]);
            outgoing.put_body(vec![0; [100, ZERO_COPY_THRESHOLD][round % 2]].into());
            counts.push(outgoing.control_bytes());
        }
        assert_eq!(
            counts,
            (1..=10).map(|round| 10 * round).collect::<Vec<_>>(),
            "nothing has been written"
        );
        // Written bytes must drop out of the count even if the queue never becomes empty.
        for _ in 0..100 {
            outgoing.mark_sent(outgoing.len() - 1);
            outgoing.put(&[0; 10]);
            assert!(
                (10..=100 + 20).contains(&outgoing.control_bytes()),
                "{}",
                outgoing.control_bytes()
            );
        }
        assert!(outgoing.control_bytes() <= 30);
        outgoing.mark_sent(outgoing.len());
        assert_eq!(outgoing.control_bytes(), 0);
    }

    #[test]
    fn guard_is_dropped_after_preceding_bytes() {
        let held = std::rc::Rc::new(());
        let mut outgoing = Outgoing::new();
        outgoing.put(b"some");
        outgoing.hold(held.clone());
        outgoing.put_body(vec![0; ZERO_COPY_THRESHOLD].into());
        outgoing.hold(held.clone());
        for (count, still) in [(3, 3), (1, 2), (ZERO_COPY_THRESHOLD - 1, 2), (1, 1)] {
            outgoing.mark_sent(count);
            assert_eq!(std::rc::Rc::strong_count(&held), still);
        }
    }
}
