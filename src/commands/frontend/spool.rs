//! Queues and sorts records in compressed memory.
//!
//! Kubernetes' keys repeat most of their neighbours, so a record shrinks to about 20 bytes.
//! External sorters need temporary files, but these commands must work on a board whose disk is
//! full.

use std::collections::{BTreeMap, VecDeque};
use std::io::Read;
use std::marker::PhantomData;

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};
use prost::Message;

/// The size at which a block is compressed. A merge holds one uncompressed block of each run.
const BLOCK_BYTES: usize = 32 * 1024;
/// The number of records that are sorted uncompressed.
const RUN_RECORDS: usize = 16 * 1024;

/// Records in the order of their insertion.
#[derive(Default)]
pub struct Spool<T> {
    blocks: VecDeque<Box<[u8]>>,
    /// The encoded records after the last block.
    tail: Vec<u8>,
    record: PhantomData<T>,
}

impl<T: Message + Default> Spool<T> {
    pub fn push(&mut self, record: &T) {
        record.encode_length_delimited(&mut self.tail).expect("a Vec grows as needed");
        if self.tail.len() >= BLOCK_BYTES {
            self.compress_tail();
        }
    }

    fn compress_tail(&mut self) {
        let tail = std::mem::take(&mut self.tail);
        self.blocks
            .push_back(read_all(DeflateEncoder::new(&tail[..], Compression::fast()))[..].into());
    }

    /// Yields the records, and frees each block as it is read.
    pub fn into_records(mut self) -> impl Iterator<Item = T> {
        self.compress_tail();
        self.blocks.into_iter().flat_map(|block| {
            let mut rest =
                Bytes::from(read_all(DeflateDecoder::new(&block[..])).into_boxed_slice());
            std::iter::from_fn(move || {
                (!rest.is_empty())
                    .then(|| T::decode_length_delimited(&mut rest).expect("encoded by push"))
            })
        })
    }
}

fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).expect("a block in memory is readable");
    bytes
}

/// A stable merge sort whose runs are [`Spool`]s.
pub struct Sorter<'a, T, K> {
    key: Box<dyn Fn(&T) -> K + 'a>,
    runs: Vec<Box<dyn Iterator<Item = T>>>,
    unsorted: Vec<T>,
}

impl<'a, T: Message + Default + 'static, K: Ord> Sorter<'a, T, K> {
    pub fn by_key(key: impl Fn(&T) -> K + 'a) -> Self {
        Sorter { key: Box::new(key), runs: Vec::new(), unsorted: Vec::new() }
    }

    pub fn push(&mut self, record: T) {
        self.unsorted.push(record);
        if self.unsorted.len() == RUN_RECORDS {
            self.finish_run();
        }
    }

    fn finish_run(&mut self) {
        self.unsorted.sort_by_cached_key(&self.key);
        let mut run = Spool::default();
        for record in self.unsorted.drain(..) {
            run.push(&record);
        }
        self.runs.push(Box::new(run.into_records()));
    }

    /// Yields the records with their keys, in key order. Records with equal keys keep the order of
    /// their insertion.
    pub fn into_sorted(mut self) -> impl Iterator<Item = (K, T)> {
        self.finish_run();
        let Sorter { key, mut runs, .. } = self;
        let all = 0..runs.len();
        let mut next_of =
            move |run: usize| runs[run].next().map(|record| ((key(&record), run), record));
        let mut heads: BTreeMap<(K, usize), T> = all.filter_map(&mut next_of).collect();
        std::iter::from_fn(move || {
            let ((key, run), record) = heads.pop_first()?;
            heads.extend(next_of(run));
            Some((key, record))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_is_stable_across_runs() {
        let key = |number: &u64| number * 7919 % 1000;
        for count in [0, 1, RUN_RECORDS, 2 * RUN_RECORDS + 1] {
            let mut numbers: Vec<u64> = (0..count as u64).collect();
            let mut sorter = Sorter::by_key(key);
            numbers.iter().for_each(|number| sorter.push(*number));
            numbers.sort_by_key(key);
            assert!(sorter.into_sorted().map(|(_, number)| number).eq(numbers), "{count} records");
        }
    }

    #[test]
    fn records_may_be_empty_or_exceed_a_block() {
        let records = [String::new(), "x".repeat(3 * BLOCK_BYTES), String::new()];
        let mut spool = Spool::default();
        records.iter().for_each(|record| spool.push(record));
        assert!(spool.into_records().eq(records));
    }
}
