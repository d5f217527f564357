//! The contents of a simulated file: as readers see them, and as the disk holds them.

use std::collections::BTreeSet;

use super::SimRandom;
use crate::host::{Random, SECTOR};

#[derive(Clone, Default)]
pub(super) struct Content {
    pub live: Vec<u8>,
    pub durable: Vec<u8>,
    /// Unsynced changes, in order.
    pub dirty: Vec<Dirty>,
    /// The contents at the last rename, which a destroyed flash page may revert to.
    pub stale: Vec<u8>,
    pub note: Option<u128>,
}

/// The geometry of the flash pages under every file.
#[derive(Clone, Copy, Debug)]
pub struct FlashPages {
    /// The page size in bytes.
    pub size: usize,
    /// How far a file starts from the start of a page, in bytes.
    pub shift: usize,
}

#[derive(Clone)]
pub(super) enum Dirty {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

pub(super) fn put(bytes: &mut Vec<u8>, at: usize, data: &[u8]) {
    if bytes.len() < at + data.len() {
        bytes.resize(at + data.len(), 0);
    }
    bytes[at..at + data.len()].copy_from_slice(data);
}

impl Dirty {
    fn apply(self, bytes: &mut Vec<u8>) {
        match self {
            Dirty::Write(at, data) => put(bytes, at, &data),
            Dirty::SetLen(len) => bytes.resize(len, 0),
        }
    }
}

impl Content {
    /// Makes all writes durable.
    pub(super) fn sync(&mut self) {
        for dirty in std::mem::take(&mut self.dirty) {
            dirty.apply(&mut self.durable);
        }
    }

    /// Makes only the last write durable.
    pub(super) fn sync_last(&mut self) {
        if let Some(last) = self.dirty.pop() {
            last.apply(&mut self.durable);
        }
    }

    /// Whether the range overlaps an unsynced write.
    pub(super) fn is_dirty(&self, offset: u64, len: usize) -> bool {
        let overlaps = |dirty: &Dirty| match dirty {
            Dirty::Write(at, data) => {
                (*at as u64) < offset + len as u64 && offset < (at + data.len()) as u64
            }
            Dirty::SetLen(_) => false,
        };
        self.dirty.iter().any(overlaps)
    }

    /// Simulates a failed sync. The pages are marked clean: readers still see them, but they may
    /// never reach the disk.
    pub(super) fn fail_sync(&mut self, random: &SimRandom) {
        let live = self.live.clone();
        self.lose(random);
        self.live = live;
    }

    /// Simulates a power cut that may also destroy each flash page with an unsynced write. The page
    /// then holds noise, zeros, ones or stale contents.
    pub(super) fn lose_pages(
        &mut self,
        FlashPages { size, shift }: FlashPages,
        random: &SimRandom,
    ) {
        let pages = |dirty: &Dirty| match dirty {
            Dirty::Write(at, data) => (at + shift) / size..(at + shift + data.len()).div_ceil(size),
            Dirty::SetLen(_) => 0..0,
        };
        let written: BTreeSet<usize> = self.dirty.iter().flat_map(pages).collect();
        self.lose(random);
        for page in written.into_iter().filter(|_| random.below(3) > 0) {
            let kind = random.below(4);
            for at in (page * size).saturating_sub(shift)
                ..((page + 1) * size - shift).min(self.durable.len())
            {
                self.durable[at] = match kind {
                    0 => random.next_u64().to_le_bytes()[0],
                    1 => 0,
                    2 => 0xff,
                    _ => self.stale.get(at).copied().unwrap_or(0),
                };
            }
        }
        self.live = self.durable.clone();
    }

    /// Simulates a power cut. Each sector of each unsynced write is kept, lost or torn.
    pub(super) fn lose(&mut self, random: &SimRandom) {
        let keep_all = random.below(4) == 0;
        let lose_all = !keep_all && random.below(3) == 0;
        for dirty in std::mem::take(&mut self.dirty) {
            match dirty {
                Dirty::SetLen(len) if keep_all || (!lose_all && random.below(2) == 0) => {
                    self.durable.resize(len, 0)
                }
                Dirty::SetLen(_) => {}
                Dirty::Write(at, data) => {
                    let mut from = 0;
                    while from < data.len() {
                        let to = data.len().min((at + from + 1).next_multiple_of(SECTOR) - at);
                        match random.below(8) {
                            _ if keep_all => put(&mut self.durable, at + from, &data[from..to]),
                            _ if lose_all => {}
                            0..4 => put(&mut self.durable, at + from, &data[from..to]),
                            4 => {
                                let torn = from
                                    + usize::try_from(random.below((to - from) as u64))
                                        .unwrap_or(0);
                                put(&mut self.durable, at + from, &data[from..torn]);
                            }
                            _ => {}
                        }
                        from = to;
                    }
                }
            }
        }
        self.live = self.durable.clone();
    }
}
