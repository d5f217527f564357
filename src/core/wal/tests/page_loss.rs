//! A model-based test of power cuts that destroy whole flash pages.

use super::*;
use crate::host::sim::{FlashPages, SimRandom};
use crate::raft::Unsynced;
use crate::wal::{BootMarker, Checkpointed, Layout, MAX_LOST_TERMS, NoObserver, Recovery, Writer};

const MARKER_DIR: &str = "/data";

/// A WAL on a flash card, and what its user has been promised.
struct Card {
    disk: SimDisk,
    random: SimRandom,
    layout: Layout,
    /// Every acknowledged entry that recovery has not reported as possibly lost.
    entries: Vec<Entry>,
    /// The entries that were being appended at the crash.
    in_flight: Vec<Entry>,
    /// The highest term that was acknowledged.
    term: u64,
    /// The index of the last entry that stands for a skip of revisions, which must never be lost.
    skipped_at: usize,
    synced: usize,
    checkpoint: Checkpointed,
    /// Whether the power has failed since the last complete recovery.
    was_cut: bool,
    lossy_cuts: u64,
    restarts: u64,
}

impl Card {
    fn new(seed: u64, page_bytes: u32, max_unsynced: u32) -> Card {
        let disk = SimDisk::new(seed);
        let random = SimRandom::new(seed);
        let size = if page_bytes > 0 {
            page_bytes as usize
        } else {
            [4096, 16384][random.below(2) as usize]
        };
        disk.set_flash_pages(Some(FlashPages {
            size,
            shift: random.below(size as u64 / 4096) as usize * 4096,
        }));
        let options =
            Options { segment_bytes: 128 << 10, buffer_bytes: 8192, max_unsynced, ..SMALL };
        let layout =
            Layout { options, page_bytes, folds: page_bytes > 0 && !seed.is_multiple_of(4) };
        let mut wal =
            Wal::create(&next_host(&disk, seed), dir(), IDENTITY, LogId::default(), layout)
                .unwrap();
        crate::host::Disk::sync_dir(&disk, Path::new("/")).unwrap();
        wal.start_running(BootMarker::new(
            std::sync::Arc::new(disk.clone()),
            Path::new(MARKER_DIR),
            false,
        ))
        .unwrap();
        let checkpoint =
            Checkpointed { identity: Some(IDENTITY), kept: Index(0), applied: LogId::default() };
        let entries = Vec::new();
        let in_flight = Vec::new();
        Card {
            disk,
            random,
            layout,
            entries,
            in_flight,
            term: 0,
            skipped_at: 0,
            synced: 0,
            checkpoint,
            was_cut: false,
            lossy_cuts: 0,
            restarts: 0,
        }
    }

    /// Recovers as a single member does, and appends until the machine crashes.
    fn run(&mut self) -> Result<(), AppendError> {
        let host = next_host(&self.disk, self.random.below(u64::MAX));
        let mut marker = BootMarker::new(host.disk.clone(), Path::new(MARKER_DIR), false);
        let (mut wal, recovery) =
            Wal::recover(&host, dir(), self.checkpoint, self.layout, Some(&mut marker))?;
        self.check(&recovery);
        if recovery.is_tail_suspect {
            let term = wal.hard_state().term.0 + MAX_LOST_TERMS;
            assert!(term > self.term, "term {term} was used before");
            self.append(&mut wal, term, &[10], false)?;
            self.skipped_at = self.entries.len();
        }
        wal.start_running(marker)?;
        self.was_cut = false;
        loop {
            let term = wal.hard_state().term.0
                + [0, 0, 0, 0, 0, 0, 1, 16, 2000][self.random.below(9) as usize];
            let sizes: Vec<_> = (0..=self.random.below(3))
                .map(|_| [0, 30, 30, 200, 900, 900, 20_000][self.random.below(7) as usize])
                .collect();
            let relaxed = self.random.below(4) > 0;
            self.append(&mut wal, term, &sizes, relaxed)?;
            wal.seal()?;
            if self.random.below(if self.layout.folds { 30 } else { 6 }) == 0 && wal.is_synced() {
                let kept = wal
                    .last()
                    .index
                    .0
                    .saturating_sub(self.random.below(8))
                    .max(self.checkpoint.applied.index.0);
                (self.checkpoint.kept, self.checkpoint.applied) = (Index(kept), wal.last());
                wal.release(Index(kept));
            }
            while let Some(job) = wal.next_file_job() {
                wal.finish_file_job(job.run())?;
                if self.disk.has_crashed() {
                    return Ok(());
                }
            }
        }
    }

    fn append(
        &mut self,
        wal: &mut Wal,
        term: u64,
        sizes: &[usize],
        relaxed: bool,
    ) -> Result<(), AppendError> {
        let last = self.entries.len() as u64;
        self.in_flight =
            (last + 1..).zip(sizes).map(|(index, len)| entry(term, index, *len)).collect();
        let hard_state = Some(state(term, 1, last));
        if relaxed {
            wal.append_relaxed(hard_state, &self.in_flight)
        } else {
            wal.append(hard_state, &self.in_flight)
        }?;
        self.entries.append(&mut self.in_flight);
        self.term = term;
        if wal.is_synced() {
            self.synced = self.entries.len();
        }
        Ok(())
    }

    /// Checks that only a suffix is lost, and only where the format allows it and recovery says so.
    fn check(&mut self, Recovery { log, base, is_tail_suspect, .. }: &Recovery) {
        let last = log.last.index.0 as usize;
        let acknowledged = self.entries.len();
        assert!(self.was_cut || !is_tail_suspect, "a kill makes the tail suspect");
        assert!(last >= acknowledged || *is_tail_suspect, "entries after {last} are lost silently");
        assert!(
            last >= self.skipped_at && log.last.index >= self.checkpoint.applied.index,
            "{last} is too early"
        );
        if self.layout.page_bytes > 0 {
            assert!(last >= self.synced, "synced entries after {last} are lost");
            assert!(self.layout.options.max_unsynced > 0 || !is_tail_suspect);
        }
        self.entries.append(&mut self.in_flight);
        let first = base.map_or(self.checkpoint.kept, |base| base.index).0 as usize;
        assert!(
            log.entries == self.entries[first..last],
            "the entries from {first} to {last} differ"
        );
        self.lossy_cuts += u64::from(last < self.synced);
        self.restarts += u64::from(base.is_some());
        self.entries.truncate(last);
        self.synced = self.synced.min(last);
    }

    /// Crashes the machine many times, often during recovery.
    fn crash_repeatedly(&mut self) {
        for _ in 0..25 {
            self.disk.crash_after(self.random.below([8, 20, 150][self.random.below(3) as usize]));
            let result = self.run();
            assert!(self.disk.has_crashed(), "{result:?}");
            if self.random.below(4) == 0 {
                self.disk.kill();
            } else {
                self.disk.power_cut();
                self.was_cut = true;
            }
        }
    }
}

/// Returns how often synced entries were lost, and how often the WAL restarted at the checkpoint.
fn crash_cards(page_bytes: u32, max_unsynced: u32) -> (u64, u64) {
    let seeds = std::env::var("PAGE_LOSS_SEEDS").map_or(12, |text| text.parse().unwrap());
    (0..seeds).fold((0, 0), |(lossy_cuts, restarts), seed| {
        println!("seed {seed}");
        let mut card = Card::new(seed, page_bytes, max_unsynced);
        card.crash_repeatedly();
        (lossy_cuts + card.lossy_cuts, restarts + card.restarts)
    })
}

#[test]
fn destroyed_page_is_never_a_silent_loss() {
    for max_unsynced in [0, 12] {
        let (lossy_cuts, restarts) = crash_cards(0, max_unsynced);
        assert!(
            lossy_cuts > 5 && restarts > 0,
            "the fault is too weak: {lossy_cuts} losses, {restarts} restarts"
        );
    }
}

#[test]
fn isolated_pages_lose_nothing_synced() {
    for (page_bytes, max_unsynced) in [(4096, 0), (16384, 0), (16384, 12)] {
        assert_eq!(crash_cards(page_bytes, max_unsynced), (0, 0));
    }
}

/// A failed sync leaves the frame in the page cache only, and format 3 must not build on it.
#[test]
fn isolated_pages_survive_a_failed_sync() {
    for seed in 0..16 {
        let (host, disk) = sim::host(seed);
        let layout = Layout {
            options: Options { segment_bytes: 64 << 10, ..SMALL },
            page_bytes: 4096,
            folds: false,
        };
        let mut wal = Wal::create(&host, dir(), IDENTITY, LogId::default(), layout).unwrap();
        crate::host::Disk::sync_dir(&disk, Path::new("/")).unwrap();
        disk.fail_syncs_after(0);
        assert!(wal.append(None, &[entry(1, 1, 900)]).is_err());
        disk.kill();
        let checkpoint = Checkpointed { identity: None, kept: Index(0), applied: LogId::default() };
        let (mut wal, _) = Wal::recover(&host, dir(), checkpoint, layout, None).unwrap();
        let next = entry(1, wal.last().index.0 + 1, 10);
        wal.append(None, std::slice::from_ref(&next)).unwrap();
        disk.power_cut();
        assert_eq!(open(&host, 0).unwrap().1.entries.last(), Some(&next));
    }
}

/// A WAL of format 1 on a disk with 16 KiB pages, and the arguments that recover it.
fn packed_wal(seed: u64) -> (Host, SimDisk, Wal, Checkpointed, Layout) {
    let (host, disk) = sim::host(seed);
    disk.set_flash_pages(Some(FlashPages { size: 16384, shift: 0 }));
    let layout = Layout::from(Options { segment_bytes: 128 << 10, ..SMALL });
    let wal = Wal::create(&host, dir(), IDENTITY, LogId::default(), layout).unwrap();
    crate::host::Disk::sync_dir(&disk, Path::new("/")).unwrap();
    (
        host,
        disk,
        wal,
        Checkpointed { identity: None, kept: Index(0), applied: LogId::default() },
        layout,
    )
}

fn boot_marker(host: &Host) -> BootMarker {
    BootMarker::new(host.disk.clone(), Path::new(MARKER_DIR), false)
}

#[test]
fn configuration_change_survives_a_destroyed_page() {
    for seed in 0..16 {
        let (host, disk, mut wal, checkpoint, layout) = packed_wal(seed);
        wal.start_running(boot_marker(&host)).unwrap();
        let change = Entry { kind: EntryKind::ConfChange, ..entry(1, 1, 20) };
        wal.append(Some(state(1, 1, 0)), std::slice::from_ref(&change)).unwrap();
        disk.crash_after(0);
        assert!(wal.append(None, &[entry(1, 2, 20)]).is_err());
        disk.power_cut();
        let (_, recovery) =
            Wal::recover(&host, dir(), checkpoint, layout, Some(&mut boot_marker(&host))).unwrap();
        assert_eq!(recovery.log.entries.first(), Some(&change), "seed {seed}");
    }
}

/// A snapshot of a stopped member must skip the revisions that its next start would skip with
/// default flags.
#[test]
fn inspection_suspects_the_tail_if_the_boot_marker_is_corrupt() {
    let (host, disk, wal, checkpoint, layout) = packed_wal(0);
    drop(wal);
    let paged = Layout { page_bytes: 16 << 10, ..layout };
    let (mut wal, _) = Wal::recover(&host, dir(), checkpoint, paged, None).unwrap();
    wal.start_running(boot_marker(&host)).unwrap();
    wal.append(Some(state(1, 1, 0)), &[entry(1, 1, 20)]).unwrap();
    disk.power_cut();
    let is_suspect = || {
        Wal::inspect(&disk, dir(), checkpoint, Some(Path::new(MARKER_DIR))).unwrap().is_tail_suspect
    };
    assert!(!is_suspect());
    disk.set_bytes(&Path::new(MARKER_DIR).join("boot"), vec![0x55; 32]);
    assert!(is_suspect());
}

#[test]
fn failing_starts_after_a_power_cut_add_one_segment() {
    let (host, disk, mut wal, checkpoint, layout) = packed_wal(0);
    wal.start_running(boot_marker(&host)).unwrap();
    wal.append(Some(state(1, 1, 0)), &[entry(1, 1, 20)]).unwrap();
    disk.power_cut();
    for _ in 0..3 {
        let (wal, recovery) =
            Wal::recover(&host, dir(), checkpoint, layout, Some(&mut boot_marker(&host))).unwrap();
        assert!(recovery.is_tail_suspect);
        assert_eq!((wal.current.header.sequence, wal.last()), (2, id(1, 1)));
        disk.kill();
    }
}

#[test]
fn boot_marker_is_written_once_a_full_disk_has_space() {
    let (host, disk, mut wal, checkpoint, layout) = packed_wal(0);
    disk.set_capacity(Some(0));
    wal.start_running(boot_marker(&host)).unwrap();
    disk.set_capacity(None);
    let (writer, mut stepped) =
        Writer::stepped(wal, std::sync::Arc::new(NoObserver), Box::new(|_| {}));
    writer.submit(Unsynced { hard_state: Some(state(1, 1, 0)), entries: vec![entry(1, 1, 20)] });
    stepped.step();
    disk.power_cut();
    let (_, recovery) =
        Wal::recover(&host, dir(), checkpoint, layout, Some(&mut boot_marker(&host))).unwrap();
    assert!(recovery.is_tail_suspect);
}
