//! The contents of a simulated file: as processes see them, and as the disk holds them.

use crate::support::random::Random;

/// The unit in bytes that the disk writes atomically.
pub const SECTOR: usize = 512;

/// Which unsynced writes a power cut loses.
#[derive(Clone, Copy, Debug)]
pub enum Loss {
    /// All writes survive.
    Nothing,
    /// All writes are lost.
    Everything,
    /// The writes after some moment are lost.
    Tail,
    /// Each sector keeps any of its versions since the last sync.
    Scattered,
}

impl Loss {
    /// Picks a kind of loss at random.
    pub fn random(random: &mut Random) -> Loss {
        match random.below(8) {
            0 => Loss::Nothing,
            1 => Loss::Everything,
            2..4 => Loss::Tail,
            _ => Loss::Scattered,
        }
    }
}

/// A file's bytes.
#[derive(Clone, Debug, Default)]
pub struct Content {
    visible: Image,
    durable: Image,
    /// Unsynced changes, in order.
    pending: Vec<Change>,
}

/// File contents in whole sectors. The last sector is padded with zeros.
#[derive(Clone, Debug, Default)]
struct Image {
    sectors: Vec<u8>,
    len: usize,
}

#[derive(Clone, Debug)]
enum Change {
    /// The affected sectors after a write, and the file handle that wrote them.
    Write {
        at: usize,
        sectors: Vec<u8>,
        handle: u64,
    },
    Length(usize),
}

impl Image {
    fn set_len(&mut self, len: usize) {
        self.sectors.resize(len.next_multiple_of(SECTOR), 0);
        if len < self.sectors.len() {
            self.sectors[len..].fill(0);
        }
        self.len = len;
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Write { at, sectors, .. } => self.put(*at, sectors),
            Change::Length(len) => self.set_len(*len),
        }
    }

    /// Stores whole sectors, even beyond the end of the file. Does not change the length.
    fn put(&mut self, at: usize, sectors: &[u8]) {
        let end = at + sectors.len();
        if self.sectors.len() < end {
            self.sectors.resize(end, 0);
        }
        self.sectors[at..end].copy_from_slice(sectors);
    }
}

impl Content {
    /// The visible length in bytes.
    pub fn len(&self) -> usize {
        self.visible.len
    }

    /// Reads up to `count` visible bytes.
    pub fn read(&self, at: usize, count: usize) -> &[u8] {
        let at = at.min(self.visible.len);
        &self.visible.sectors[at..self.visible.len.min(at + count)]
    }

    /// Writes `data` through the file handle `handle`.
    pub fn write(&mut self, at: usize, data: &[u8], handle: u64) {
        let end = at + data.len();
        if end > self.visible.len {
            self.set_len(end);
        }
        self.visible.sectors[at..end].copy_from_slice(data);
        let first = at / SECTOR * SECTOR;
        let last = end.next_multiple_of(SECTOR);
        self.pending.push(Change::Write {
            at: first,
            sectors: self.visible.sectors[first..last].to_vec(),
            handle,
        });
    }

    /// Truncates or extends the file.
    pub fn set_len(&mut self, len: usize) {
        self.visible.set_len(len);
        self.pending.push(Change::Length(len));
    }

    /// Makes all changes durable.
    pub fn sync(&mut self) {
        for change in self.pending.drain(..) {
            self.durable.apply(&change);
        }
    }

    /// Makes only the writes of handle `by` durable, along with all length changes.
    pub fn sync_handle(&mut self, by: u64) {
        for change in &self.pending {
            match change {
                Change::Write { handle, .. } if *handle != by => {}
                change => self.durable.apply(change),
            }
        }
        self.pending
            .retain(|change| matches!(change, Change::Write { handle, .. } if *handle != by));
    }

    /// Simulates a failed sync. Some sectors reach the disk; the rest stay visible and are marked
    /// clean, but never will.
    pub fn fail_sync(&mut self, random: &mut Random) {
        self.keep_some(Loss::Scattered, random, &[]);
    }

    /// Simulates the eviction of clean pages: reads now see the disk's contents plus the dirty
    /// pages.
    pub fn evict_clean(&mut self) {
        let mut seen = self.durable.clone();
        for change in &self.pending {
            seen.apply(change);
        }
        self.visible = seen;
    }

    /// Simulates a power cut. Newly allocated sectors that were not written may hold bytes from
    /// `junk`.
    pub fn cut(&mut self, loss: Loss, random: &mut Random, junk: &[u8]) {
        self.keep_some(loss, random, junk);
        self.visible = self.durable.clone();
    }

    fn keep_some(&mut self, loss: Loss, random: &mut Random, junk: &[u8]) {
        let pending = std::mem::take(&mut self.pending);
        let kept = random.below(pending.len() as u64 + 1) as usize;
        for (at, change) in pending.iter().enumerate() {
            match (loss, change) {
                (Loss::Everything, _) => {}
                (Loss::Tail, _) if at > kept => {}
                // This write was in progress.
                (Loss::Tail, Change::Write { at: from, sectors, .. }) if at == kept => {
                    self.scatter(*from, sectors, random, junk);
                }
                (Loss::Scattered, Change::Write { at: from, sectors, .. }) => {
                    self.scatter(*from, sectors, random, junk)
                }
                (Loss::Scattered, Change::Length(_)) if random.below(2) == 0 => {}
                (_, change) => self.durable.apply(change),
            }
        }
        let len = self.durable.len;
        self.durable.set_len(len);
    }

    /// Keeps a random subset of a write's sectors. A lost sector that is new to the file may hold
    /// junk.
    fn scatter(&mut self, at: usize, sectors: &[u8], random: &mut Random, junk: &[u8]) {
        let old = self.durable.sectors.len();
        for (n, sector) in sectors.chunks(SECTOR).enumerate() {
            let at = at + n * SECTOR;
            match random.below(4) {
                0 | 1 => self.durable.put(at, sector),
                2 if at >= old && junk.len() >= SECTOR => {
                    let from = random.below((junk.len() / SECTOR) as u64) as usize * SECTOR;
                    self.durable.put(at, &junk[from..from + SECTOR]);
                }
                _ => {}
            }
        }
    }

    /// All visible bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.visible.sectors[..self.visible.len]
    }
}
