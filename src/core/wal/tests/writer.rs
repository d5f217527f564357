//! The WAL thread: batching, reports, and its behaviour on a full or failing disk.

use std::assert_matches;
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::*;
use crate::host::Disk;
use crate::raft::Unsynced;
use crate::wal::writer::Synced;
use crate::wal::{NoObserver, Observer, Report, Writer};

fn start(wal: Wal) -> (Writer, Receiver<Report>) {
    let (sender, reports) = mpsc::channel();
    let writer = Writer::start(
        wal,
        Arc::new(NoObserver),
        Box::new(move |report| sender.send(report).unwrap_or(())),
    )
    .unwrap();
    (writer, reports)
}

fn batch(entries: Vec<Entry>) -> Unsynced {
    Unsynced { hard_state: None, entries }
}

/// Waits for the next sync.
fn synced(reports: &Receiver<Report>) -> Synced {
    match reports.recv().unwrap() {
        Report::Synced(synced) => synced,
        other => panic!("{other:?}"),
    }
}

/// Waits until every batch up to this sequence number is durable.
fn durable(reports: &Receiver<Report>, ticket: u64) -> Synced {
    std::iter::repeat_with(|| synced(reports)).find(|synced| synced.ticket >= ticket).unwrap()
}

/// Closes the writer and returns its reports.
fn all_synced(writer: Writer, reports: &Receiver<Report>) -> Vec<Synced> {
    writer.close();
    let synced =
        |report| if let Report::Synced(synced) = report { synced } else { panic!("{report:?}") };
    reports.iter().map(synced).collect()
}

#[test]
fn batch_is_reported_when_durable() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, SMALL));
    disk.hold_syncs();
    let ticket =
        writer.submit(Unsynced { hard_state: Some(state(1, 1, 0)), entries: vec![entry(1, 1, 9)] });
    disk.await_held_sync();
    assert!(reports.try_recv().is_err(), "nothing is reported before the sync ends");
    disk.release_syncs();
    assert_eq!(synced(&reports), Synced { ticket, last: id(1, 1), hard_state: state(1, 1, 0) });
    let copy = disk.fork();
    copy.power_cut();
    assert_eq!(open(&next_host(&copy, 2), 0).unwrap().1.entries, [entry(1, 1, 9)]);
}

#[test]
fn queued_batches_share_next_sync() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, Options::default()));
    disk.hold_syncs();
    let before = disk.counts();
    writer.submit(batch(vec![entry(1, 1, 100)]));
    disk.await_held_sync();
    for index in 2..=1000 {
        writer.submit(batch(vec![entry(1, index, 100)]));
    }
    disk.release_syncs();
    assert_eq!(synced(&reports).ticket, 1);
    assert_eq!(
        synced(&reports),
        Synced { ticket: 1000, last: id(1, 1000), hard_state: HardState::default() }
    );
    let after = disk.counts();
    assert_eq!((after.writes - before.writes, after.syncs - before.syncs), (2, 2));
}

#[test]
fn last_queued_hard_state_wins() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, SMALL));
    disk.hold_syncs();
    writer.submit(batch(vec![entry(1, 1, 1)]));
    disk.await_held_sync();
    writer.submit(Unsynced { hard_state: Some(state(2, 1, 0)), entries: Vec::new() });
    writer.submit(Unsynced { hard_state: Some(state(3, 2, 1)), entries: Vec::new() });
    writer.submit(batch(vec![entry(3, 2, 1)]));
    disk.release_syncs();
    assert_eq!(
        durable(&reports, 4),
        Synced { ticket: 4, last: id(3, 2), hard_state: state(3, 2, 1) }
    );
}

#[test]
fn replaced_queued_entry_is_never_written() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, Options::default()));
    disk.hold_syncs();
    writer.submit(batch(vec![entry(1, 1, 1), entry(1, 2, 1)]));
    disk.await_held_sync();
    writer.submit(batch(vec![entry(1, 3, 1 << 20), entry(1, 4, 1)]));
    // The commit index refers to the new entry 3, and must never be on disk with the old one.
    writer.submit(Unsynced {
        hard_state: Some(state(2, 0, 3)),
        entries: vec![entry(2, 2, 1 << 20), entry(2, 3, 1)],
    });
    disk.release_syncs();
    let reported = all_synced(writer, &reports);
    assert_eq!(
        reported.iter().map(|synced| synced.last).collect::<Vec<_>>(),
        [id(1, 2), id(2, 2), id(2, 3)]
    );
    assert_eq!(
        reported.iter().map(|synced| synced.hard_state.commit.0).collect::<Vec<_>>(),
        [0, 2, 3]
    );
    let (_, recovered) =
        Wal::open(&next_host(&disk, 2), dir(), None, Index(0), Options::default()).unwrap();
    assert!(recovered.entries == [entry(1, 1, 1), entry(2, 2, 1 << 20), entry(2, 3, 1)]);
}

#[test]
fn large_batch_is_reported_with_last_frame() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, Options::default()));
    let entries: Vec<_> = (1..=5).map(|index| entry(1, index, 700_000)).collect();
    let hard_state = Some(state(1, 0, 5));
    let ticket = writer.submit(Unsynced { hard_state, entries: entries.clone() });
    let reported = all_synced(writer, &reports);
    assert_eq!(reported.iter().map(|synced| synced.ticket).collect::<Vec<_>>(), [0, 0, ticket]);
    assert_eq!(reported.iter().map(|synced| synced.last.index.0).collect::<Vec<_>>(), [2, 4, 5]);
    // The commit index never exceeds the entries written with it, and finally reaches the submitted
    // value.
    assert_eq!(
        reported.iter().map(|synced| synced.hard_state.commit.0).collect::<Vec<_>>(),
        [2, 4, 5]
    );
    let (_, recovered) =
        Wal::open(&next_host(&disk, 2), dir(), None, Index(0), Options::default()).unwrap();
    assert!(recovered.entries == entries);
    assert_eq!(recovered.hard_state, state(1, 0, 5));
}

#[test]
fn close_writes_queue() {
    let (host, disk) = sim::host(1);
    let (writer, _reports) = start(create(&host, SMALL));
    for index in 1..=50 {
        writer.submit(batch(vec![entry(1, index, 300)]));
    }
    writer.close();
    disk.power_cut();
    assert_eq!(open(&host, 0).unwrap().1.last, id(1, 50));
}

#[test]
fn full_disk_stalls_until_release() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, SMALL));
    disk.set_capacity(Some(2 * SMALL.segment_bytes + 1));
    let mut last = 0;
    let stalled = loop {
        last += 1;
        let ticket = writer.submit(batch(vec![entry(1, last, 700)]));
        match reports.recv().unwrap() {
            Report::Synced(synced) => assert_eq!(synced.ticket, ticket),
            other => break other,
        }
    };
    assert_matches!(stalled, Report::Stalled);
    assert!(last > 4);
    writer.submit(batch(vec![entry(1, last + 1, 700)]));
    writer.release(Index(last - 1));
    assert_eq!(durable(&reports, last + 1).last, id(1, last + 1));
    writer.close();
    disk.power_cut();
    let (_, recovered) = open(&host, last - 1).unwrap();
    assert_eq!(recovered.entries, [entry(1, last, 700), entry(1, last + 1, 700)]);
}

/// The checkpoint that would free disk space may be waiting for that sync.
#[test]
fn run_is_synced_before_stalling() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, Options { max_unsynced: 100, ..SMALL }));
    writer.submit(Unsynced { hard_state: Some(state(1, 1, 0)), entries: vec![entry(1, 1, 9)] });
    assert_eq!(synced(&reports).last, id(1, 1));
    let ticket = writer.submit_relaxed(batch(vec![entry(1, 2, 9)]));
    assert_matches!(reports.recv().unwrap(), Report::Written(written) if written == ticket);
    assert!(reports.try_recv().is_err());
    disk.set_capacity(Some(0));
    writer.submit_relaxed(batch(vec![entry(1, 3, 9000)]));
    assert_eq!(synced(&reports).last, id(1, 2));
    assert_matches!(reports.recv().unwrap(), Report::Stalled);
    assert_eq!(writer.close(), Index(2));
    disk.power_cut();
    assert_eq!(open(&next_host(&disk, 2), 0).unwrap().1.last, id(1, 2));
}

#[test]
fn relaxed_batches_sync_on_request_or_with_strict_batch() {
    let (host, disk) = sim::host(1);
    let (writer, reports) =
        start(create(&host, Options { max_unsynced: 100, segment_bytes: 1 << 20, ..SMALL }));
    writer.submit(Unsynced { hard_state: Some(state(1, 1, 0)), entries: vec![entry(1, 1, 9)] });
    assert_eq!(synced(&reports).last, id(1, 1));
    let before = disk.counts().syncs;
    let relaxed = |index| {
        let ticket = writer.submit_relaxed(batch(vec![entry(1, index, 9)]));
        assert_matches!(reports.recv().unwrap(), Report::Written(written) if written == ticket);
    };
    relaxed(2);
    relaxed(3);
    assert_eq!(disk.counts().syncs, before);
    writer.sync();
    assert_eq!(synced(&reports), Synced { ticket: 3, last: id(1, 3), hard_state: state(1, 1, 0) });
    relaxed(4);
    writer.submit(batch(vec![entry(1, 5, 9)]));
    assert_eq!(synced(&reports).last, id(1, 5));
    relaxed(6);
    assert_eq!(disk.counts().syncs - before, 2);
    assert_eq!(writer.close(), Index(6));
    disk.power_cut();
    let (_, recovered) = Wal::open(&next_host(&disk, 2), dir(), None, Index(0), SMALL).unwrap();
    assert_eq!((recovered.last, recovered.may_have_lost), (id(1, 6), 0));
}

#[test]
fn full_disk_is_retried() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, SMALL));
    disk.set_capacity(Some(0));
    writer.submit(batch((1..=9).map(|index| entry(1, index, 700)).collect()));
    assert_matches!(reports.recv().unwrap(), Report::Stalled);
    disk.set_capacity(None);
    assert_eq!(durable(&reports, 1).last, id(1, 9));
}

#[test]
fn close_returns_on_full_disk() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, SMALL));
    disk.set_capacity(Some(0));
    writer.submit(batch((1..=9).map(|index| entry(1, index, 700)).collect()));
    assert_matches!(reports.recv().unwrap(), Report::Stalled);
    writer.close();
    disk.power_cut();
    assert_eq!(open(&host, 0).unwrap().1.last, LogId::default());
}

#[test]
fn failed_sync_is_the_last_report() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, SMALL));
    disk.fail_syncs_after(0);
    writer.submit(batch(vec![entry(1, 1, 1)]));
    let Report::Fault(fault) = reports.recv().unwrap() else { panic!("the sync failed") };
    assert!(fault.to_string().contains("the sync failed"), "{fault}");
    let before = disk.counts();
    writer.submit(batch(vec![entry(1, 2, 1)]));
    assert!(reports.recv().is_err(), "no report follows");
    assert_eq!(disk.counts(), before);
}

#[test]
fn slow_sync_is_observable() {
    let (sim_host, disk) = sim::host(1);
    let clock = Arc::new(sim::SimClock::default());
    let host = Host { clock: clock.clone(), ..sim_host };
    let (writer, reports) = start(create(&host, SMALL));
    clock.advance(Duration::from_secs(100));
    assert_eq!(writer.sync_timer().pending_for(), Duration::ZERO);
    disk.hold_syncs();
    let ticket = writer.submit(batch(vec![entry(1, 1, 1)]));
    disk.await_held_sync();
    clock.advance(Duration::from_secs(5));
    assert_eq!(writer.sync_timer().pending_for(), Duration::from_secs(5));
    disk.release_syncs();
    durable(&reports, ticket);
    assert_eq!(writer.sync_timer().pending_for(), Duration::ZERO);
}

#[test]
fn observer_sees_each_sync() {
    #[derive(Default)]
    struct Seen(Mutex<Vec<u64>>);
    impl Observer for Seen {
        fn synced(&self, bytes: u64, _: Duration) {
            self.0.lock().unwrap().push(bytes);
        }
    }
    let (host, _) = sim::host(1);
    let seen = Arc::new(Seen::default());
    let writer = Writer::start(create(&host, SMALL), seen.clone(), Box::new(|_| ())).unwrap();
    writer.submit(batch(vec![entry(1, 1, 1000)]));
    writer.close();
    assert_eq!(*seen.0.lock().unwrap(), [1536]);
}

#[test]
fn steady_load_recycles_segments() {
    let (host, disk) = sim::host(1);
    let (writer, reports) = start(create(&host, SMALL));
    for index in 1..=400 {
        let ticket = writer.submit(batch(vec![entry(1, index, 700)]));
        durable(&reports, ticket);
        writer.release(Index(index));
    }
    writer.close();
    assert!(disk.counts().creates < 10, "{:?} for 134 segments", disk.counts());
    assert!(disk.list(dir()).unwrap().len() < 10);
}

#[test]
fn works_on_real_disk() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("member").join("wal");
    let host = Host::real();
    let options = Options { segment_bytes: 64 << 10, ..Options::default() };
    let (writer, reports) =
        start(Wal::create(&host, &dir, IDENTITY, LogId::default(), options).unwrap());
    for index in 1..=200 {
        let ticket = writer.submit(batch(vec![entry(1, index, 5000)]));
        durable(&reports, ticket);
        writer.release(Index(index.saturating_sub(20)));
    }
    writer.close();
    let (_, recovered) = Wal::open(&host, &dir, Some(IDENTITY), Index(180), options).unwrap();
    assert_eq!(
        recovered.entries,
        (181..=200).map(|index| entry(1, index, 5000)).collect::<Vec<_>>()
    );
}
