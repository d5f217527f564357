//! Recovery skips corruption that the checkpoint covers, and nothing else.

use super::*;
use crate::host::Disk;
use crate::host::sim::SimRandom;
use crate::wal::{Checkpointed, Layout, Recovery, Unopened, scrub};

const LAST: u64 = 90;

fn layout(page_bytes: u32, max_unsynced: u32) -> Layout {
    Layout {
        options: Options { segment_bytes: 64 << 10, max_unsynced, ..SMALL },
        page_bytes,
        folds: false,
    }
}

/// Writes entries up to [`LAST`] in several segments, one per frame.
fn sample(layout: Layout) -> (SimDisk, Vec<Entry>) {
    let (host, disk) = sim::host(1);
    let mut wal = Wal::create(&host, dir(), IDENTITY, LogId::default(), layout).unwrap();
    let entries: Vec<_> = (1..=LAST).map(|index| entry(1, index, 1900)).collect();
    for entry in &entries {
        wal.append_relaxed(Some(state(1, 1, entry.id.index.0 - 1)), std::slice::from_ref(entry))
            .unwrap();
        run_file_jobs(&mut wal);
    }
    wal.mark_clean_shutdown().unwrap();
    (disk, entries)
}

fn recover(
    disk: &SimDisk,
    layout: Layout,
    applied: u64,
    may_repair: bool,
) -> Result<Recovery, Fault> {
    let host = next_host(disk, disk.counts().changes);
    let checkpoint =
        Checkpointed { identity: Some(IDENTITY), kept: Index(0), applied: id(1, applied) };
    Ok(Unopened::read(&host, dir(), checkpoint, layout, None, may_repair)?.open(None)?.1)
}

/// The segment that holds an entry, and the offset of the entry's record.
fn locate(disk: &SimDisk, index: u64) -> (PathBuf, usize) {
    let record = [&[2][..], &1u64.to_le_bytes(), &index.to_le_bytes()].concat();
    let find = |(path, bytes): (PathBuf, Vec<u8>)| {
        Some((path, bytes.windows(record.len()).position(|bytes| bytes == record)?))
    };
    disk.files(dir()).into_iter().find_map(find).unwrap()
}

/// Checks that the WAL is repaired without loss, and is intact afterwards.
#[track_caller]
fn assert_repairs(disk: &SimDisk, layout: Layout, entries: &[Entry], applied: u64) {
    assert!(recover(disk, layout, applied, false).unwrap_err().is_corruption());
    for is_first in [true, false] {
        let recovery = recover(disk, layout, applied, is_first).unwrap();
        assert_eq!(recovery.repaired.is_some(), is_first);
        assert_eq!(
            (recovery.base, recovery.log.hard_state),
            (Some(id(1, applied)), state(1, 1, LAST - 1))
        );
        assert!(recovery.log.entries == entries[applied as usize..] && !recovery.is_tail_suspect);
        scrub(disk, dir(), Index(0), &mut |_| true).unwrap();
    }
}

#[test]
fn corrupt_entry_is_skipped_only_if_the_checkpoint_covers_it() {
    for layout in [layout(0, 0), layout(0, 5), layout(4096, 0), layout(4096, 5)] {
        let (disk, entries) = sample(layout);
        for index in (2..LAST - 5).step_by(3) {
            let disk = disk.fork();
            let (path, at) = locate(&disk, index);
            disk.flip(&path, (at + 100) * 8);
            let before = disk.files(dir());
            assert!(
                recover(&disk, layout, index - 1, true).unwrap_err().is_corruption(),
                "entry {index}"
            );
            assert!(disk.files(dir()) == before);
            assert_repairs(&disk, layout, &entries, index + index % 2 * 4);
        }
    }
}

#[test]
fn corrupt_header_or_missing_segment_is_skipped() {
    let layout = layout(0, 0);
    let (disk, entries) = sample(layout);
    for index in [40, LAST - 1] {
        let disk = disk.fork();
        disk.flip(&locate(&disk, index).0, 300);
        assert_repairs(&disk, layout, &entries, index);
    }
    disk.remove(&locate(&disk, 40).0).unwrap();
    assert!(recover(&disk, layout, 40, true).is_err());
    assert_repairs(&disk, layout, &entries, 70);
}

/// A follower has acknowledged these entries, although no commit index shows that they existed.
#[test]
fn uncommitted_entry_is_never_skipped() {
    let (host, disk) = sim::host(1);
    let layout = layout(0, 0);
    let mut wal = Wal::create(&host, dir(), IDENTITY, LogId::default(), layout).unwrap();
    for index in 1..=4 {
        wal.append(Some(state(index, 1, 1)), &[entry(1, index, 200)]).unwrap();
    }
    let (path, at) = locate(&disk, 2);
    disk.flip(&path, (at + 100) * 8);
    assert!(recover(&disk, layout, 1, true).unwrap_err().is_corruption());
}

#[test]
fn skipped_vote_is_never_forgotten() {
    let (host, disk) = sim::host(1);
    let layout = layout(0, 0);
    let mut wal = Wal::create(&host, dir(), IDENTITY, LogId::default(), layout).unwrap();
    wal.append(Some(state(1, 7, 0)), &[entry(1, 1, 200)]).unwrap();
    wal.append(None, &[entry(1, 2, 200)]).unwrap();
    disk.flip(&segment(1), (SECTOR + 100) * 8);
    assert!(recover(&disk, layout, 1, true).is_err());
    wal.append(Some(state(1, 7, 2)), &[]).unwrap();
    assert_eq!(recover(&disk, layout, 1, true).unwrap().log.hard_state, state(1, 7, 2));
}

#[test]
fn power_cut_during_the_repair_loses_nothing() {
    let layout = layout(0, 0);
    let (disk, entries) = sample(layout);
    let (path, at) = locate(&disk, 50);
    disk.sync_dir(Path::new("/")).unwrap();
    disk.flip(&path, at * 8);
    let random = SimRandom::new(1);
    for _ in 0..40 {
        let disk = disk.fork();
        disk.crash_after(random.below(130));
        drop(recover(&disk, layout, 60, true));
        disk.power_cut();
        assert!(recover(&disk, layout, 60, true).unwrap().log.entries == entries[60..]);
    }
}
