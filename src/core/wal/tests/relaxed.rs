//! Relaxed durability: which frames a power cut may lose, and which it may not.

use std::assert_matches;

use super::*;
use crate::host::Disk;
use crate::host::sim::SimRandom;

/// The limit on unsynced entries.
const MAX_UNSYNCED: u32 = 20;
const RELAXED: Options =
    Options { segment_bytes: 40 * SECTOR as u64, max_unsynced: MAX_UNSYNCED, ..SMALL };

fn reopen(disk: &SimDisk) -> Result<(Wal, Recovered), Fault> {
    Wal::open(&next_host(disk, 2), dir(), Some(IDENTITY), Index(0), RELAXED)
}

fn relaxed(wal: &mut Wal, index: u64, len: usize) {
    wal.append_relaxed(Some(state(1, 1, index)), &[entry(1, index, len)]).unwrap();
    assert!(!wal.is_synced());
}

fn strict(wal: &mut Wal, index: u64, len: usize) {
    wal.append(Some(state(1, 1, index)), &[entry(1, index, len)]).unwrap();
    assert!(wal.is_synced());
}

/// The indexes of the recovered entries.
fn indexes(recovered: &Recovered) -> Vec<u64> {
    recovered.entries.iter().map(|entry| entry.id.index.0).collect()
}

fn sequence(last: u64) -> Vec<u64> {
    (1..=last).collect()
}

#[test]
fn relaxed_frames_share_sectors_and_sync() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, RELAXED);
    strict(&mut wal, 1, 10);
    let before = disk.counts();
    let start = wal.current.end;
    assert_eq!(start, 2 * SECTOR as u64);
    for index in 2..=11 {
        relaxed(&mut wal, index, 100);
    }
    assert_eq!((disk.counts().writes - before.writes, disk.counts().syncs - before.syncs), (10, 0));
    // Frame header, run record, hard state and entry. The first frame has no run record.
    assert_eq!(
        wal.current.end - start,
        (24 + 25 + 21 + 100_u64).next_multiple_of(8)
            + 9 * (24 + 9 + 25 + 21 + 100_u64).next_multiple_of(8)
    );
    wal.sync().unwrap();
    assert!(wal.is_synced());
    assert_eq!(wal.current.end, start + 4 * SECTOR as u64, "the next run starts in a new sector");
    wal.sync().unwrap();
    assert_eq!(disk.counts().syncs - before.syncs, 1, "nothing new, nothing synced");
    disk.power_cut();
    assert_eq!(indexes(&reopen(&disk).unwrap().1), sequence(11));
}

#[test]
fn strict_frame_syncs_earlier_frames() {
    for seed in 0..200 {
        let (host, disk) = sim::host(seed);
        let mut wal = create(&host, RELAXED);
        strict(&mut wal, 1, 10);
        (2..=5).for_each(|index| relaxed(&mut wal, index, 300));
        let before = disk.counts();
        strict(&mut wal, 6, 600);
        assert_eq!(disk.counts().syncs - before.syncs, 1);
        relaxed(&mut wal, 7, 50);
        disk.power_cut();
        let found = indexes(&reopen(&disk).unwrap().1);
        assert!(found == sequence(6) || found == sequence(7), "seed {seed}: {found:?}");
    }
}

/// If the run ends at a sector boundary, a direct write would be possible, and would make only
/// itself durable.
#[test]
fn direct_write_does_not_overtake_run() {
    for seed in 0..50 {
        let (host, disk) = sim::host(seed);
        disk.set_direct(true);
        let mut wal = create(&host, RELAXED);
        strict(&mut wal, 1, 10);
        relaxed(&mut wal, 2, 2 * SECTOR - 24 - 25 - 21);
        assert!(wal.current.end.is_multiple_of(SECTOR as u64));
        strict(&mut wal, 3, 100);
        disk.power_cut();
        assert_eq!(indexes(&reopen(&disk).unwrap().1), sequence(3), "seed {seed}");
    }
}

#[test]
fn recovery_syncs_run_after_process_crash() {
    for seed in 0..50 {
        let (host, disk) = sim::host(seed);
        let mut wal = create(&host, RELAXED);
        strict(&mut wal, 1, 10);
        (2..=7).for_each(|index| relaxed(&mut wal, index, 40 * index as usize));
        if seed % 2 == 0 {
            disk.fail_syncs_after(0);
            wal.sync().unwrap_err();
            wal.sync().unwrap_err();
        }
        disk.kill();
        assert_eq!(indexes(&reopen(&disk).unwrap().1), sequence(7));
        disk.power_cut();
        assert_eq!(indexes(&reopen(&disk).unwrap().1), sequence(7), "seed {seed}");
    }
}

/// Two strict frames followed by an unsynced run of six.
struct Unsynced {
    disk: SimDisk,
    /// The segment's bytes without the run. `whole` includes it.
    synced: Vec<u8>,
    whole: Vec<u8>,
    /// Where each frame of the run begins, and where the last ends.
    frames: Vec<usize>,
}

fn unsynced(fill: u8) -> Unsynced {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, RELAXED);
    strict(&mut wal, 1, 10);
    strict(&mut wal, 2, 700);
    let mut synced = disk.bytes(&segment(1));
    synced[wal.current.end as usize..].fill(fill);
    let mut frames = vec![wal.current.end as usize];
    for (index, len) in (3..).zip([150, 900, 20, 5, 1300, 60]) {
        relaxed(&mut wal, index, len);
        frames.push(wal.current.end as usize);
    }
    Unsynced { whole: disk.bytes(&segment(1)), disk, synced, frames }
}

/// Recovers from `torn`, appends new frames, and recovers again. Checks that the run's intact
/// prefix and the new frames survive, and that no truncated frame reappears.
fn assert_truncated_at_tear(sample: &Unsynced, torn: Vec<u8>, case: &str) {
    let Unsynced { disk, whole, frames, .. } = sample;
    let disk = disk.fork();
    let kept = frames
        .array_windows()
        .take_while(|&&[start, end]| torn[start..end] == whole[start..end])
        .count() as u64;
    disk.set_bytes(&segment(1), torn);
    let (mut wal, recovered) = reopen(&disk).unwrap_or_else(|fault| panic!("{fault}: {case}"));
    assert_eq!(indexes(&recovered), sequence(2 + kept), "{case}");
    assert_eq!(recovered.may_have_lost, MAX_UNSYNCED);
    let left = disk.bytes(&segment(1));
    let is_left = |&[start, end]: &[usize; 2]| left[start..end] == whole[start..end];
    assert!(
        !frames.array_windows().skip(kept as usize).any(is_left),
        "{case}: a truncated frame was not zeroed"
    );
    // A new frame with the length of a truncated one ends where that one ended.
    let lens = [[150, 900, 20], [60, 60, 1300], [0, 1, 2000]][case.len() % 3];
    let mut index = 2 + kept;
    for len in lens {
        index += 1;
        wal.append_relaxed(Some(state(2, 1, index)), &[entry(2, index, len)]).unwrap();
    }
    wal.sync().unwrap();
    let (_, again) = reopen(&disk).unwrap_or_else(|fault| panic!("{fault}: {case}, and more"));
    assert_eq!(indexes(&again), sequence(index), "{case}, and more");
    assert!(
        again.entries[2 + kept as usize..].iter().all(|entry| entry.id.term == Term(2)),
        "{case}: a truncated frame reappeared"
    );
}

#[test]
fn run_is_truncated_at_first_lost_sector() {
    for fill in [0, 0xa5] {
        let sample = unsynced(fill);
        let from = sample.frames[0] / SECTOR;
        let to = sample.frames.last().unwrap().div_ceil(SECTOR);
        assert_eq!(to - from, 6);
        for kept in 0..1_u32 << (to - from) {
            let mut torn = sample.synced.clone();
            for sector in (from..to).filter(|sector| kept & 1 << (sector - from) != 0) {
                let bytes = sector * SECTOR..(sector + 1) * SECTOR;
                torn[bytes.clone()].copy_from_slice(&sample.whole[bytes]);
            }
            assert_truncated_at_tear(&sample, torn, &format!("{fill:x} {kept:b}"));
        }
    }
}

#[test]
fn run_is_truncated_at_first_torn_sector() {
    let random = SimRandom::new(3);
    let sample = unsynced(0x77);
    for case in 0..3000 {
        let mut torn = sample.synced.clone();
        for sector in sample.frames[0] / SECTOR..sample.frames.last().unwrap().div_ceil(SECTOR) {
            let count =
                if random.below(3) == 0 { random.below(SECTOR as u64) as usize } else { SECTOR };
            let bytes = sector * SECTOR..sector * SECTOR + count;
            torn[bytes.clone()].copy_from_slice(&sample.whole[bytes]);
        }
        assert_truncated_at_tear(&sample, torn, &format!("case {case}"));
    }
}

#[test]
fn power_cut_during_recovery_is_safe() {
    for seed in 0..400 {
        let (host, disk) = sim::host(seed);
        let mut wal = create(&host, RELAXED);
        strict(&mut wal, 1, 10);
        (2..=8).for_each(|index| relaxed(&mut wal, index, 90 * index as usize));
        disk.power_cut();
        let mut last = u64::MAX;
        for changes in 0..6 {
            disk.crash_after(changes);
            let found = reopen(&disk).ok().map(|(_, recovered)| recovered.last.index.0);
            disk.power_cut();
            last = found.unwrap_or(last).min(last);
        }
        let (mut wal, recovered) = reopen(&disk).unwrap();
        assert!(
            last == u64::MAX || recovered.last.index.0 == last,
            "seed {seed}: recovered entries were lost later"
        );
        wal.append(Some(state(2, 1, 0)), &[entry(2, recovered.last.index.0 + 1, 100)]).unwrap();
        disk.power_cut();
        assert_eq!(
            reopen(&disk).unwrap().1.last.index.0,
            recovered.last.index.0 + 1,
            "seed {seed}"
        );
    }
}

/// Several synced runs followed by an unsynced one.
struct Runs {
    disk: SimDisk,
    /// Offset at which the last synced run ends. `end` is the end of the WAL.
    synced: usize,
    end: usize,
}

fn runs() -> Runs {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, RELAXED);
    strict(&mut wal, 1, 10);
    (2..=5).for_each(|index| relaxed(&mut wal, index, 200));
    wal.sync().unwrap();
    (6..=7).for_each(|index| relaxed(&mut wal, index, 30));
    strict(&mut wal, 8, 600);
    (9..=10).for_each(|index| relaxed(&mut wal, index, 100));
    wal.sync().unwrap();
    let synced = wal.current.end as usize;
    (11..=14).for_each(|index| relaxed(&mut wal, index, 200));
    Runs { end: wal.current.end as usize, disk, synced }
}

#[test]
fn bit_flip_in_synced_run_is_rejected_or_harmless() {
    let Runs { disk, synced, end } = runs();
    let whole = reopen(&disk.fork()).unwrap().1.entries;
    let mut refused = 0;
    let mut harmless = 0;
    for bit in 0..end * 8 {
        let copy = disk.fork();
        copy.flip(&segment(1), bit);
        match reopen(&copy) {
            Err(fault) => {
                assert!(bit / 8 < synced, "bit {bit} was never synced: {fault}");
                assert!(fault.is_corruption(), "{fault}");
                refused += 1;
            }
            Ok((_, recovered)) if recovered.entries == whole => harmless += 1,
            Ok((_, recovered)) => {
                assert!(bit / 8 >= synced, "bit {bit} caused a silent loss of synced data");
                assert_eq!(recovered.entries[..], whole[..recovered.entries.len()]);
                assert!(recovered.entries.len() >= 10);
            }
        }
    }
    // The only harmless flips are in the padding after each run.
    assert!(
        harmless < 4 * SECTOR * 8 && refused > 4 * SECTOR * 8,
        "{refused} rejected, {harmless} harmless"
    );
}

/// A sector does not record how many frames it held, but the next run records the CRC chain at its
/// start.
#[test]
fn lost_synced_frame_before_torn_run_is_rejected() {
    let Runs { disk, synced, .. } = runs();
    let mut bytes = disk.bytes(&segment(1));
    // Corrupt the last run's first frame, which is the only one that chains directly to a synced
    // frame.
    bytes[synced + 100] ^= 1;
    disk.set_bytes(&segment(1), bytes.clone());
    assert_eq!(
        indexes(&reopen(&disk.fork()).unwrap().1),
        sequence(10),
        "a power cut may have done that"
    );
    let last =
        (2..).map(|back| synced - 8 * back).find(|at| bytes[*at..].starts_with(b"FRAM")).unwrap();
    bytes[last..synced].fill(0);
    disk.set_bytes(&segment(1), bytes);
    let fault = reopen(&disk).err().unwrap().to_string();
    assert!(fault.contains("no valid frame is here"), "{fault}");
}

#[test]
fn wrong_run_record_is_rejected() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, RELAXED);
    strict(&mut wal, 1, 10);
    relaxed(&mut wal, 2, 10);
    let earlier = wal.run;
    wal.sync().unwrap();
    relaxed(&mut wal, 3, 10);
    wal.run = earlier;
    relaxed(&mut wal, 4, 10);
    let fault = reopen(&disk).err().unwrap().to_string();
    assert!(fault.contains("a frame's run record does not match its run"), "{fault}");
}

#[test]
fn unsynced_data_is_bounded() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, RELAXED);
    strict(&mut wal, 1, 10);
    let next = u64::from(MAX_UNSYNCED) + 2;
    (2..next).for_each(|index| relaxed(&mut wal, index, 10));
    wal.append_relaxed(None, &[entry(1, next, 10)]).unwrap();
    assert!(wal.is_synced(), "one more than the bound");
    wal.append_relaxed(
        None,
        &(next + 1..=next + 21).map(|index| entry(1, index, 10)).collect::<Vec<_>>(),
    )
    .unwrap();
    assert!(wal.is_synced(), "a batch beyond the bound");
    disk.power_cut();
    assert_eq!(indexes(&reopen(&disk).unwrap().1), sequence(next + 21));
    let large = Options { segment_bytes: 4 << 20, max_unsynced: 1000, ..SMALL };
    let mut wal = create(&sim::host(1).0, large);
    strict(&mut wal, 1, 10);
    (2..=5).for_each(|index| relaxed(&mut wal, index, 250_000));
    wal.append_relaxed(None, &[entry(1, 6, 250_000)]).unwrap();
    assert!(wal.is_synced(), "a mebibyte at the most");
}

#[test]
fn term_vote_and_replacement_are_synced() {
    let (host, _) = sim::host(1);
    let mut wal = create(&host, RELAXED);
    strict(&mut wal, 1, 10);
    relaxed(&mut wal, 2, 10);
    for (hard_state, entry) in [
        (Some(state(2, 1, 2)), entry(2, 3, 1)),
        (Some(state(2, 2, 2)), entry(2, 4, 1)),
        (None, entry(2, 3, 1)),
    ] {
        wal.append_relaxed(hard_state, &[entry]).unwrap();
        assert!(wal.is_synced(), "{hard_state:?}");
    }
}

#[test]
fn strict_wal_syncs_relaxed_appends() {
    let (host, _) = sim::host(1);
    let mut wal = create(&host, SMALL);
    wal.append_relaxed(None, &[entry(1, 1, 10)]).unwrap();
    assert!(wal.is_synced());
    wal.append_relaxed(Some(state(0, 0, 1)), &[]).unwrap();
    assert!(wal.is_synced(), "a hard state alone");
}

#[test]
fn only_newest_segment_is_unsynced() {
    for seed in 0..100 {
        let (host, disk) = sim::host(seed);
        let mut wal = create(&host, Options { segment_bytes: 8 * SECTOR as u64, ..RELAXED });
        let mut durable = 0;
        let mut index = 0;
        // Even seeds cut the power right after a rotation.
        while index < 10 + seed % 30 || (seed % 2 == 0 && !wal.is_synced()) {
            index += 1;
            wal.append_relaxed(None, &[entry(1, index, 300)]).unwrap();
            if wal.is_synced() {
                durable = index;
            } else {
                run_file_jobs(&mut wal);
            }
        }
        assert!(wal.current.header.sequence > 1 && durable > 0);
        disk.power_cut();
        let found = reopen(&disk).unwrap().1.last.index.0;
        assert!(
            (durable..=index).contains(&found),
            "seed {seed}: {found}, but {durable} were synced"
        );
    }
}

#[test]
fn clean_shutdown_marker_rules_out_loss() {
    let (host, disk) = sim::host(1);
    let may_have_lost = || reopen(&disk.fork()).unwrap().1.may_have_lost;
    let mut wal = create(&host, RELAXED);
    strict(&mut wal, 1, 10);
    assert_eq!(may_have_lost(), MAX_UNSYNCED, "later frames may have been lost");
    relaxed(&mut wal, 2, 10);
    wal.mark_clean_shutdown().unwrap();
    let bytes = disk.counts().bytes;
    wal.mark_clean_shutdown().unwrap();
    assert_eq!(disk.counts().bytes, bytes, "the marker is written once");
    disk.power_cut();
    let (mut wal, recovered) = reopen(&disk).unwrap();
    assert_eq!((indexes(&recovered), recovered.may_have_lost), (sequence(2), 0));
    assert_eq!(may_have_lost(), 0, "nothing was written since");
    wal.mark_clean_shutdown().unwrap();
    wal.append_relaxed(None, &[entry(1, 3, 10)]).unwrap();
    assert!(wal.is_synced(), "the frame after the marker must be synced");
    relaxed(&mut wal, 4, 10);
    assert_eq!(may_have_lost(), MAX_UNSYNCED);
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    wal.append(None, &[entry(1, 1, 10)]).unwrap();
    wal.mark_clean_shutdown().unwrap();
    assert_eq!(
        open(&next_host(&disk, 2), 0).unwrap().1.may_have_lost,
        0,
        "a WAL without relaxed durability"
    );
}

#[test]
fn format_changes_with_rotation() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    wal.append(None, &[entry(1, 1, 10)]).unwrap();
    drop(wal);
    for (options, index, versions) in [(RELAXED, 2, [1, 2]), (SMALL, 3, [2, 1])] {
        let (mut wal, recovered) =
            Wal::open(&next_host(&disk, index), dir(), None, Index(0), options).unwrap();
        let before = wal.current.header.sequence;
        assert_eq!(recovered.may_have_lost, if index == 3 { MAX_UNSYNCED } else { 0 });
        wal.append_relaxed(None, &[entry(1, index, 10)]).unwrap();
        wal.append_relaxed(None, &[]).unwrap();
        assert_eq!(wal.current.header.sequence, before + 1);
        let version = |sequence| u64::from(disk.bytes(&segment(sequence))[8]);
        assert_eq!([version(before), version(before + 1)], versions);
        wal.sync().unwrap();
    }
    disk.power_cut();
    assert_eq!(indexes(&open(&next_host(&disk, 9), 0).unwrap().1), sequence(3));
}

#[test]
fn full_disk_keeps_current_format() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    wal.append(None, &[entry(1, 1, 10)]).unwrap();
    disk.set_capacity(Some(0));
    let (mut wal, _) = reopen(&disk).unwrap();
    for index in 2..=4 {
        wal.append_relaxed(None, &[entry(1, index, 10)]).unwrap();
        assert!(wal.is_synced() && wal.current.header.sequence == 1);
    }
    disk.power_cut();
    assert_eq!(indexes(&reopen(&disk).unwrap().1), sequence(4));
    assert!(disk.list(dir()).unwrap().len() == 1);
}

#[test]
fn short_write_does_not_hide_later_frames() {
    let (host, disk) = sim::host(1);
    // Use a single write. In a chunked write, the header would be written last.
    let mut wal = create(&host, Options { buffer_bytes: 16 * SECTOR, ..RELAXED });
    strict(&mut wal, 1, 10);
    relaxed(&mut wal, 2, 100);
    disk.set_refuses_writes(true);
    let refused = wal.append_relaxed(Some(state(1, 1, 3)), &[entry(1, 3, 5000)]);
    assert_matches!(refused, Err(AppendError::Full));
    disk.set_refuses_writes(false);
    wal.sync().unwrap();
    (3..8).for_each(|index| strict(&mut wal, index, 100));
    disk.power_cut();
    assert_eq!(indexes(&reopen(&disk).unwrap().1), sequence(7));
}
