//! Sparse segments are folded without loss.

use std::assert_matches;

use super::*;
use crate::host::Disk;
use crate::host::sim::FlashPages;
use crate::wal::fold::open_either;
use crate::wal::record::{self, Record};
use crate::wal::tail::Window;
use crate::wal::{Checkpointed, Layout, Pin, Recovery, Unopened, scrub};

/// Each segment holds six runs.
fn layout() -> Layout {
    Layout::folding(Options { segment_bytes: 128 << 10, ..SMALL })
}

fn folded(sequence: u64) -> PathBuf {
    Name::Folded(sequence).path(dir())
}

fn entries(last: u64) -> Vec<Entry> {
    (1..=last).map(|index| entry(1, index, 700)).collect()
}

/// Appends entries up to `last`, one per run, and runs the file jobs.
fn append_up_to(wal: &mut Wal, disk: &SimDisk, last: u64) -> Result<(), AppendError> {
    for entry in &entries(last)[wal.last().index.0 as usize..] {
        wal.append(Some(state(1, 1, entry.id.index.0 - 1)), std::slice::from_ref(entry))?;
        wal.seal()?;
        while let Some(job) = wal.next_file_job().filter(|_| !disk.has_crashed()) {
            wal.finish_file_job(job.run())?;
        }
    }
    Ok(())
}

fn sample(seed: u64, last: u64) -> (Wal, SimDisk) {
    let (host, disk) = sim::host(seed);
    let mut wal = Wal::create(&host, dir(), IDENTITY, LogId::default(), layout()).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    append_up_to(&mut wal, &disk, last).unwrap();
    (wal, disk)
}

fn recover(disk: &SimDisk, layout: Layout, applied: LogId) -> Result<(Wal, Recovery), Fault> {
    let host = next_host(disk, 1000 + disk.counts().changes);
    let checkpoint = Checkpointed { identity: Some(IDENTITY), kept: Index(0), applied };
    Unopened::read(&host, dir(), checkpoint, layout, None, true)?.open(None)
}

#[test]
fn wal_stays_small_without_a_checkpoint() {
    let (_, disk) = sample(1, 300);
    let bytes: usize = disk.files(dir()).values().map(Vec::len).sum();
    assert!(bytes < 3 * (128 << 10), "{bytes} bytes instead of 50 segments");
    scrub(&disk, dir(), Index(0), &mut |_| true).unwrap();
    let (mut wal, recovery) = recover(&disk, layout(), LogId::default()).unwrap();
    assert!(recovery.log.entries == entries(300));
    wal.release(Index(300));
    run_file_jobs(&mut wal);
    assert!(disk.list(dir()).unwrap().iter().all(|name| !name.ends_with(".fold")));
}

#[test]
fn format_1_stays_readable() {
    let disk = SimDisk::new(0);
    disk.set_bytes(
        &folded(1),
        include_bytes!("../../../../tests/compat/fixtures/wal-fold1.fold").to_vec(),
    );
    let (_, file) = open_either(&disk, segment(1)).unwrap();
    let mut sector = [0; SECTOR];
    file.read_at(&mut sector, 0).unwrap();
    let header = Header::decode(&sector).unwrap();
    let mut window = Window::new(&*file, &header);
    let mut position = (SECTOR as u64, header.chain());
    for Entry { id, kind, data } in entries(6) {
        let (_, frame) = window.following(position.0, position.1).unwrap().unwrap();
        assert_eq!(
            record::decode(frame.payload).last(),
            Some(Ok(Record::Entry { id, kind, data: &data }))
        );
        position = (frame.end, frame.crc);
    }
    assert!(window.is_trailer_sealed().unwrap());
}

#[test]
fn crash_at_any_step_of_a_fold_loses_nothing() {
    for step in 0..240 {
        let (mut wal, disk) = sample(step, 19);
        disk.set_flash_pages(Some(FlashPages { size: 16384, shift: step as usize % 4 * 4096 }));
        disk.crash_after(step / 6);
        assert!(append_up_to(&mut wal, &disk, 99).is_err());
        if step % 3 == 0 {
            disk.kill();
            drop(recover(&disk, layout(), LogId::default()).unwrap());
        }
        disk.power_cut();
        let (mut recovered, recovery) = recover(&disk, layout(), LogId::default()).unwrap();
        assert!(recovery.log.last >= wal.last() && recovery.repaired.is_none(), "step {step}");
        append_up_to(&mut recovered, &disk, 60).unwrap();
        assert!(
            recover(&disk, layout(), LogId::default()).unwrap().1.log.entries == entries(60),
            "step {step}"
        );
    }
}

#[test]
fn corrupt_folded_segment_is_found_and_skipped_only_if_covered() {
    let (_, disk) = sample(1, 40);
    for at in (0..disk.bytes(&folded(2)).len()).step_by(41) {
        let disk = disk.fork();
        disk.flip(&folded(2), at * 8);
        assert!(scrub(&disk, dir(), Index(0), &mut |_| true).unwrap_err().is_corruption());
        assert!(recover(&disk, layout(), id(1, 11)).err().unwrap().is_corruption());
        assert!(recover(&disk, layout(), id(1, 12)).unwrap().1.log.entries == entries(40)[12..]);
    }
}

#[test]
fn corrupt_segment_is_not_folded() {
    let (mut wal, disk) = sample(1, 8);
    disk.flip(&segment(1), (2 * 16384 + 100) * 8);
    append_up_to(&mut wal, &disk, 40).unwrap();
    assert!(
        disk.open(&folded(1)).is_err()
            && disk.open(&segment(1)).is_ok()
            && disk.open(&folded(2)).is_ok()
    );
}

#[test]
fn explicit_page_size_continues_a_wal_with_folded_segments() {
    let (_, disk) = sample(1, 40);
    let unfolding = Layout { folds: false, ..layout() };
    let (mut wal, _) = recover(&disk, unfolding, id(1, 5)).unwrap();
    append_up_to(&mut wal, &disk, 60).unwrap();
    drop(wal);
    let (mut wal, recovery) = recover(&disk, unfolding, LogId::default()).unwrap();
    assert!(recovery.log.entries == entries(60));
    wal.release(Index(60));
    run_file_jobs(&mut wal);
    assert!(disk.list(dir()).unwrap().iter().all(|name| !name.ends_with(".fold")));
}

#[test]
fn nearly_full_disk_is_relieved_by_folding_and_leaves_a_reserve_for_recovery() {
    let (mut wal, disk) = sample(1, 4);
    disk.set_capacity(Some(5 * (64 << 10)));
    append_up_to(&mut wal, &disk, 60).unwrap();

    let (host, disk) = sim::host(1);
    let mut wal =
        Wal::create(&host, dir(), IDENTITY, LogId::default(), Layout::folding(Options::default()))
            .unwrap();
    disk.set_capacity(Some(0));
    assert_matches!(append_up_to(&mut wal, &disk, 300), Err(AppendError::Full));
    (2..6).for_each(|term| assert!(wal.append_in_recovery(state(term, 1, 0), &[]).is_ok()));
}

/// A WAL of 400 entries that is pinned after `after`. Its checkpoints, like a server's, keep the
/// latest entries.
fn checkpointed(after: Option<u64>) -> (Wal, SimDisk, Pin) {
    let (mut wal, disk) = sample(1, 0);
    let pin = Pin::default();
    pin.set(after.map(Index));
    wal.set_pin(&pin);
    for last in (50..=400).step_by(50) {
        append_up_to(&mut wal, &disk, last).unwrap();
        wal.release(Index(last - 30));
    }
    (wal, disk, pin)
}

fn committed_after(disk: &SimDisk, after: LogId) -> Result<Vec<Entry>, Fault> {
    let mut found = Vec::new();
    Wal::for_each_committed(disk, dir(), IDENTITY, after, &mut |entry| {
        found.push(entry);
        Ok(())
    })?;
    Ok(found)
}

#[test]
fn pin_keeps_folded_segments_without_a_write() {
    let (_, unpinned, _) = checkpointed(None);
    assert!(committed_after(&unpinned, id(1, 20)).is_err());
    let (_, disk, pin) = checkpointed(Some(20));
    assert_eq!(disk.counts().bytes, unpinned.counts().bytes);
    disk.power_cut();
    let host = next_host(&disk, 2);
    let checkpoint =
        Checkpointed { identity: Some(IDENTITY), kept: Index(400), applied: id(1, 400) };
    let (mut wal, _) = Unopened::read(&host, dir(), checkpoint, layout(), None, true)
        .unwrap()
        .with_pin(&pin)
        .open(None)
        .unwrap();
    append_up_to(&mut wal, &disk, 450).unwrap();
    for after in [20, 24, 449] {
        assert!(committed_after(&disk, id(1, after)).unwrap() == entries(449)[after as usize..]);
    }
    assert!(
        [id(1, 2), id(2, 20), id(1, 451)]
            .into_iter()
            .all(|other| committed_after(&disk, other).is_err())
    );
}

#[test]
fn pin_yields_to_a_newer_one_to_its_limit_and_to_a_full_disk() {
    let ends: [fn(&mut Wal, &SimDisk, &Pin); 3] = [
        |_, _, pin| pin.set(Some(Index(300))),
        |wal, _, _| {
            (401..420).for_each(|index| _ = wal.append(None, &[entry(1, index, 60_000)]).unwrap())
        },
        |_, disk, _| disk.set_capacity(Some(1 << 20)),
    ];
    for end in ends {
        let (mut wal, disk, pin) = checkpointed(Some(20));
        end(&mut wal, &disk, &pin);
        wal.release(wal.last().index);
        run_file_jobs(&mut wal);
        assert!(committed_after(&disk, id(1, 20)).unwrap_err().cause().contains("is missing"));
    }
}

#[test]
fn pin_counts_the_files_of_a_past_burst_by_their_use() {
    const SEGMENT: u64 = 128 << 10;
    let clock = std::sync::Arc::new(sim::SimClock::default());
    let host = Host { clock: clock.clone(), ..sim::host(1).0 };
    let mut wal = Wal::create(&host, dir(), IDENTITY, LogId::default(), layout()).unwrap();
    let pin = Pin::growing();
    wal.retain_released();
    wal.set_pin(&pin);
    let mut pinned_segments_after = |entries: u64, entry_bytes| {
        let backup = wal.last().index;
        pin.set(Some(backup));
        for index in backup.0 + 1..=backup.0 + entries {
            wal.append(None, &[entry(1, index, entry_bytes)]).unwrap();
            wal.seal().unwrap();
            wal.release(Index(index));
            clock.advance(std::time::Duration::from_mins(1));
            run_file_jobs(&mut wal);
        }
        pin.get().bytes / SEGMENT
    };
    assert_eq!(pinned_segments_after(30, 70_000), 29);
    for _ in 0..3 {
        let segments = pinned_segments_after(120, 700);
        assert!(segments <= 4, "{segments} segments");
    }
}
