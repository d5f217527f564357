//! Edge cases: unusual sizes and directories, file jobs, and the statistics of an append.

use super::*;

#[test]
fn segment_length_is_rounded_up() {
    for (requested, expected_sectors) in
        [(0, 4), (1, 4), (3 * SECTOR as u64 + 1, 4), (6 * SECTOR as u64 + 1, 7)]
    {
        let (host, disk) = sim::host(1);
        create(&host, Options { segment_bytes: requested, ..SMALL });
        assert_eq!(
            disk.bytes(&segment(1)).len(),
            expected_sectors * SECTOR,
            "{requested} bytes requested"
        );
    }
}

#[test]
fn unlistable_directory_is_an_error() {
    let refused = Wal::exists(&Host::real(), Path::new("/dev/null")).unwrap_err().to_string();
    assert!(refused.contains("cannot list /dev/null"), "{refused}");
    assert!(!Wal::exists(&Host::real(), Path::new("/dev/shm/there is no such directory")).unwrap());
}

#[test]
fn wal_shorter_than_buffer_opens() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    wal.append(None, &[sectors(1, 6)]).unwrap();
    disk.power_cut();
    let large = Options { buffer_bytes: 1 << 20, ..SMALL };
    let (_, recovered) = Wal::open(&host, dir(), None, Index(0), large).unwrap();
    assert_eq!(recovered.last, id(1, 1));
}

#[test]
fn append_reports_bytes_and_failing_segment() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    for index in 1..=4 {
        run_file_jobs(&mut wal);
        let before = disk.counts().bytes;
        let appended = wal.append(None, &[entry(1, index, 2500)]).unwrap();
        assert_eq!(appended.bytes, disk.counts().bytes - before, "entry {index}");
        assert_eq!(
            appended.bytes,
            2560 + if index == 1 { 0 } else { SECTOR as u64 },
            "a new segment has a header"
        );
    }
    disk.fail_syncs_after(0);
    let AppendError::Fault(fault) = wal.append(None, &[entry(1, 5, 1)]).unwrap_err() else {
        panic!("a failed sync is a fault")
    };
    assert!(fault.to_string().contains("0000000000000004.wal"), "{fault}");
}

/// An entry whose frame takes exactly `count` sectors.
fn sectors(index: u64, count: usize) -> Entry {
    entry(1, index, count * SECTOR - 24 - 21)
}

#[test]
fn append_awaits_file_job_only_without_spare() {
    let (host, _) = sim::host(1);
    let mut wal = create(&host, SMALL);
    wal.append(None, &[sectors(1, 4)]).unwrap();
    let awaits = |wal: &Wal, count| wal.awaits_file_job(None, &[sectors(9, count)]);
    assert!(!awaits(&wal, 6), "no file job is outstanding");
    let preparing = wal.next_file_job().unwrap();
    assert!(!awaits(&wal, 2), "the frame fits in the current segment");
    assert!(awaits(&wal, 3));
    wal.finish_file_job(preparing.run()).unwrap();
    assert!(!awaits(&wal, 3));
    wal.append(None, &[sectors(2, 6)]).unwrap();
    run_file_jobs(&mut wal);
    wal.release(Index(1));
    let recycling = wal.next_file_job().unwrap();
    assert!(!awaits(&wal, 6), "a spare is there");
    assert!(awaits(&wal, 7), "but with header and seal it would not fit");
    wal.finish_file_job(recycling.run()).unwrap();
}

/// Renames are not synced, so a power cut may keep only the second of two.
#[test]
fn stale_name_of_recycled_segment_is_removed() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    for index in 1..=20 {
        wal.append(None, &[entry(1, index, 300)]).unwrap();
    }
    let newest = wal.current.header.sequence;
    disk.power_cut();
    disk.set_bytes(&segment(0), disk.bytes(&segment(newest)));
    let (mut wal, recovered) = open(&next_host(&disk, 2), 19).unwrap();
    assert_eq!(recovered.last, id(1, 20));
    assert!(
        !host
            .disk
            .list(dir())
            .unwrap()
            .contains(&Name::Segment(0).path(Path::new("")).display().to_string())
    );
    run_file_jobs(&mut wal);
}

/// Nothing depends on a spare yet: a rotation that needs one creates it synchronously.
#[test]
fn failed_preallocation_is_not_fatal() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    wal.append(None, &[sectors(1, 4)]).unwrap();
    disk.fail_change_after(0);
    let done = wal.next_file_job().unwrap().run();
    wal.finish_file_job(done).unwrap();
    assert!(wal.next_file_job().is_none(), "not again at once");
    wal.append(None, &[sectors(2, 6)]).unwrap();
}

#[test]
fn no_preallocation_without_disk_space() {
    for (missing, is_started) in [(1, false), (0, true)] {
        let (host, disk) = sim::host(1);
        let mut wal = create(&host, SMALL);
        wal.append(None, &[sectors(1, 4)]).unwrap();
        disk.set_capacity(Some(1 << 30));
        let used = (1 << 30) - host.disk.free_bytes(dir()).unwrap();
        disk.set_capacity(Some(used + SMALL.segment_bytes - missing));
        assert_eq!(wal.next_file_job().is_some(), is_started);
    }
}

/// The power may fail between a rotation and the sealing of the previous segment.
#[test]
fn recovery_writes_missing_seal() {
    let (host, disk) = sim::host(1);
    let mut wal = create(&host, SMALL);
    wal.append(None, &[sectors(1, 6)]).unwrap();
    wal.append(None, &[sectors(2, 6)]).unwrap();
    disk.power_cut();
    let (mut wal, _) = open(&next_host(&disk, 2), 0).unwrap();
    wal.seal().unwrap();
    disk.power_cut();
    let host = next_host(&disk, 3);
    host.disk.remove(&segment(2)).unwrap();
    let refusal = open(&host, 0).err().expect("an acknowledged entry is lost").to_string();
    assert!(refusal.contains("0000000000000001.wal"), "{refusal}");
}
