//! Released segments are retained within bounds of time and space.

use std::time::Duration;

use super::*;
use crate::wal::Pin;

/// Fills `segments` segments, releasing each entry at once, and returns the number of files.
fn fill(wal: &mut Wal, host: &Host, segments: usize) -> usize {
    for _ in 0..6 * segments {
        let index = wal.last().index.0 + 1;
        wal.append(None, &[entry(1, index, 100)]).unwrap();
        wal.release(Index(index));
        run_file_jobs(wal);
    }
    host.disk.list(dir()).unwrap().len()
}

fn retaining(host: &Host) -> Wal {
    let mut wal = create(host, SMALL);
    wal.retain_released();
    wal
}

#[test]
fn at_most_eight_segments_are_retained() {
    let host = sim::host(1).0;
    let mut wal = retaining(&host);
    assert_eq!(fill(&mut wal, &host, 9), 10, "eight retained, the current one and a spare");
    assert!(host.disk.open(&segment(1)).is_ok());
    assert_eq!(fill(&mut wal, &host, 20), 10);
    assert!(host.disk.open(&segment(20)).is_err() && host.disk.open(&segment(21)).is_ok());
}

#[test]
fn expired_segments_are_reused_instead_of_allocating() {
    let clock = std::sync::Arc::new(sim::SimClock::default());
    let host = Host { clock: clock.clone(), ..sim::host(1).0 };
    let mut wal = retaining(&host);
    assert_eq!(fill(&mut wal, &host, 2), 3);
    for _ in 0..10 {
        clock.advance(Duration::from_mins(5));
        assert_eq!(fill(&mut wal, &host, 1), 3);
    }
}

#[test]
fn previous_checkpoint_keeps_its_segments_across_a_restart() {
    let (host, disk) = sim::host(1);
    disk.set_capacity(Some(31 * SMALL.segment_bytes));
    let mut wal = retaining(&host);
    let mut checkpoints = [0, 0];
    for index in 1..=300 {
        wal.append(None, &[entry(1, index, 100)]).unwrap();
        if index % 40 == 0 {
            checkpoints = [checkpoints[1], index];
            wal.release(Index(index));
        }
        if index % 70 == 0 {
            wal = open(&next_host(&disk, index), checkpoints[1]).unwrap().0;
            wal.retain_released();
        }
        run_file_jobs(&mut wal);
        let entries = open(&next_host(&disk.fork(), 0), checkpoints[0]).unwrap().1.entries;
        assert_eq!(entries.len() as u64, index - checkpoints[0]);
    }
    assert!(host.disk.open(&segment(30)).is_err(), "older segments are recycled");
}

#[test]
fn growing_pin_follows_the_free_space_and_is_freed_without_a_checkpoint() {
    for (capacity, files) in [(100, 26), (450, 58), (10_000, 138)] {
        let (host, disk) = sim::host(1);
        disk.set_capacity(Some(capacity * SMALL.segment_bytes));
        let mut wal = retaining(&host);
        let pin = Pin::growing();
        pin.set(Some(Index(0)));
        wal.set_pin(&pin);
        assert!(
            fill(&mut wal, &host, 150).abs_diff(files) <= 1,
            "with {capacity} segments of space"
        );
        pin.set(Some(wal.last().index));
        wal.release(wal.last().index);
        run_file_jobs(&mut wal);
        assert!(host.disk.list(dir()).unwrap().len() <= 10 + SMALL.max_spares);
    }
}

#[test]
fn nothing_is_retained_on_a_nearly_full_disk() {
    let (host, disk) = sim::host(1);
    disk.set_capacity(Some(7 * SMALL.segment_bytes));
    assert_eq!(fill(&mut retaining(&host), &host, 10), 2);
}

#[test]
fn idle_wal_prepares_the_spares_that_a_burst_uses() {
    let host = sim::host(1).0;
    let mut wal = retaining(&host);
    wal.set_idle(true);
    assert_eq!(fill(&mut wal, &host, 0), 1);
    run_file_jobs(&mut wal);
    assert_eq!(fill(&mut wal, &host, 0), 4, "the current segment and three spares");
    wal.set_idle(false);
    assert_eq!(fill(&mut wal, &host, 3), 4, "the burst creates no file");
    wal.set_idle(true);
    run_file_jobs(&mut wal);
    assert_eq!(
        fill(&mut wal, &host, 0),
        7,
        "two spares were used, and the current segment is full"
    );
}

#[test]
fn ready_spares_cause_no_further_allocation() {
    let clock = std::sync::Arc::new(sim::SimClock::default());
    let host = Host { clock: clock.clone(), ..sim::host(1).0 };
    let mut wal = retaining(&host);
    wal.set_idle(true);
    let files = fill(&mut wal, &host, 3);
    for _ in 0..10 {
        clock.advance(Duration::from_mins(5));
        assert_eq!(fill(&mut wal, &host, 1), files);
    }
}

#[test]
fn idle_wal_prepares_nothing_on_a_nearly_full_disk() {
    let (host, disk) = sim::host(1);
    disk.set_capacity(Some(31 * SMALL.segment_bytes));
    let mut wal = retaining(&host);
    wal.set_idle(true);
    assert!(wal.next_file_job().is_none());
}
