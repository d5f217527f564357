//! The scrub finds corruption in a running WAL, and raises no false alarm.

use std::sync::Arc;

use super::*;
use crate::host::Disk;
use crate::host::sim::SimRandom;
use crate::raft::Unsynced;
use crate::wal::{Layout, NoObserver, Writer, scrub};

fn append_next(wal: &mut Wal, len: usize) {
    let index = wal.last().index.0 + 1;
    wal.append_relaxed(None, &[entry(1, index, len)]).unwrap();
    run_file_jobs(wal);
}

fn check(disk: &SimDisk, kept: u64) -> Result<(), Fault> {
    scrub(disk, dir(), Index(kept), &mut |_| true)
}

#[test]
fn every_corrupt_sector_in_use_is_found() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    (0..16).for_each(|_| append_next(&mut wal, 100));
    let changes = disk.counts().changes;
    check(&disk, 0).unwrap();
    assert_eq!(disk.counts().changes, changes);
    for (sequence, sectors) in [(1, 7), (2, 7), (3, 5)] {
        for sector in 0..sectors {
            let disk = disk.fork();
            disk.flip(&segment(sequence), (sector * SECTOR + 60) * 8);
            let fault = check(&disk, 0).unwrap_err();
            assert!(
                fault.is_corruption()
                    && fault.cause().starts_with(segment(sequence).to_str().unwrap()),
                "{fault}"
            );
            assert_eq!(check(&disk, 12).is_ok(), sequence < 3);
            assert!(sector == 0 || scrub(&disk, dir(), Index(0), &mut |_| false).is_ok());
        }
    }
    for sequence in [2, 3] {
        let disk = disk.fork();
        disk.remove(&segment(sequence)).unwrap();
        assert!(check(&disk, 0).unwrap_err().cause().contains(".wal is missing"));
    }
}

#[test]
fn running_writer_causes_no_false_alarm() {
    for seed in 0..90 {
        let (host, disk) = sim::host(seed);
        let random = SimRandom::new(seed);
        let segment_bytes = [4 << 10, 64 << 10, 600 << 10][seed as usize % 3];
        let options =
            Options { segment_bytes, max_unsynced: [0, 3][random.below(2) as usize], ..SMALL };
        let layout =
            Layout { page_bytes: [0, 16384][random.below(2) as usize], ..Layout::folding(options) };
        let create = || Wal::create(&host, dir(), IDENTITY, LogId::default(), layout).unwrap();
        let mut wal = create();
        let mut write = |bytes: usize| {
            assert!(bytes <= 256 << 10);
            match random.below(30) {
                0 => {
                    Wal::remove(&host, dir()).unwrap();
                    wal = create();
                }
                1..=4 => wal.release(wal.last().index),
                _ => {}
            }
            (0..random.below(6)).for_each(|_| {
                append_next(
                    &mut wal,
                    random.below(segment_bytes / [8, 200][seed as usize / 45]) as usize,
                )
            });
            true
        };
        for _ in 0..10 {
            write(0);
            scrub(&disk, dir(), Index(0), &mut write)
                .unwrap_or_else(|fault| panic!("seed {seed}: {fault}"));
        }
    }
}

#[test]
fn rotation_and_a_checkpoint_heal_a_running_wal() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    (0..15).for_each(|_| append_next(&mut wal, 100));
    disk.remove(&segment(1)).unwrap();
    disk.set_bytes(&segment(2), vec![0; 100]);
    disk.flip(&segment(3), 600 * 8);
    let (writer, mut stepped) = Writer::stepped(wal, Arc::new(NoObserver), Box::new(|_| {}));
    writer.rotate();
    writer.submit(Unsynced { hard_state: None, entries: vec![entry(1, 16, 100)] });
    writer.release(Index(15));
    for _ in 0..10 {
        stepped.step();
        stepped.run_file_job();
    }
    check(&disk, 15).unwrap();
    writer.submit(Unsynced { hard_state: None, entries: vec![entry(1, 17, 3000)] });
    stepped.finish();
    assert_eq!(open(&host, 15).unwrap().1.entries, [entry(1, 16, 100), entry(1, 17, 3000)]);
}
