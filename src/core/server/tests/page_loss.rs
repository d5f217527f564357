//! A single member on a flash card whose power cuts destroy the whole page being written.

use super::rig::{Rig, get, put, written_at};
use super::stop;
use crate::host::sim::{FlashPages, SimRandom};
use crate::mvcc::watch::{Delivery, NewWatch};
use crate::pb::etcdserverpb::CompactionRequest;
use crate::server::handle::Handle;
use crate::server::startup::Server;

const SKIPPED: i64 = crate::wal::MAX_LOST_ENTRIES as i64;
const PAGED: &str = "--wal-page-size=16384";

fn flash(seed: u64, size: usize) -> Rig {
    let mut rig = Rig::small(seed);
    rig.tuning.wal_segment_bytes = 128 << 10;
    rig.disk.set_flash_pages(Some(FlashPages { size, shift: seed as usize * 4096 % size }));
    rig
}

/// Overwrites one key with a rising counter until the machine crashes. Returns the last
/// acknowledged counter and its revision.
fn write_until_crash(rig: &Rig, server: Server, random: &SimRandom) -> (u64, i64) {
    let handle = server.handle();
    let mut last = (counter(&handle), handle.revision());
    rig.disk.crash_after(random.below(60));
    while let Ok(revision) =
        put(&handle, "counter", &format!("{:1$}", last.0 + 1, random.below(1200) as usize))
    {
        assert_eq!(revision, last.1 + 1);
        last = (last.0 + 1, revision);
    }
    drop(handle);
    assert!(server.wait().is_err());
    last
}

fn counter(handle: &Handle) -> u64 {
    get(handle, "counter").map_or(0, |value| value.trim().parse().unwrap())
}

/// Starts the member, after up to two more power cuts during recovery.
fn recover(rig: &Rig, random: &SimRandom) -> Server {
    for _ in 0..random.below(3) {
        rig.disk.crash_after(random.below(50));
        if let Ok(server) = rig.start() {
            if rig.disk.cancel_crash() {
                return server;
            }
            server.stop();
            drop(server.wait());
        }
        rig.disk.power_cut();
    }
    rig.start().unwrap()
}

fn must_relist(handle: &Handle, start_revision: i64) -> bool {
    let mut stream = handle.open_watch_stream();
    stream.create(&NewWatch { key: "counter".into(), start_revision, ..NewWatch::default() });
    loop {
        if std::iter::from_fn(|| stream.pop())
            .any(|delivery| matches!(delivery, Delivery::Compacted { .. }))
        {
            return true;
        }
        let Some(catch_up) = stream.catch_up() else { return false };
        stream.finish_catch_up(catch_up.read()).unwrap();
    }
}

#[test]
fn power_cut_reuses_no_revision_and_makes_watchers_relist() {
    let mut lossy_cuts = 0;
    for seed in 0..8 {
        let rig = flash(seed, [4096, 16384][seed as usize / 4]);
        let random = SimRandom::new(seed);
        let mut server = rig.start().unwrap();
        for _ in 0..5 {
            let (acknowledged, seen) = write_until_crash(&rig, server, &random);
            rig.disk.power_cut();
            server = recover(&rig, &random);
            let handle = server.handle();
            assert!(
                handle.revision() > seen + SKIPPED / 2,
                "seed {seed}: {} after {seen}",
                handle.revision()
            );
            let is_lost = counter(&handle) < acknowledged;
            assert_eq!(must_relist(&handle, seen + 1), is_lost, "seed {seed}");
            assert_eq!(written_at(&handle, seen).is_err(), is_lost, "seed {seed}");
            assert!(
                !must_relist(&handle, 1) && !must_relist(&handle, handle.revision() + 1),
                "seed {seed}"
            );
            assert!(counter(&handle) <= acknowledged + 1, "seed {seed}");
            lossy_cuts += u64::from(is_lost);
        }
        stop(server);
    }
    assert!(lossy_cuts > 0, "the fault is too weak");
}

#[test]
fn default_loses_nothing_in_a_destroyed_page() {
    for seed in 0..8 {
        let mut rig = flash(seed, 16384);
        let random = SimRandom::new(seed);
        rig.use_default_wal();
        let mut server = rig.start().unwrap();
        for _ in 0..8 {
            let (acknowledged, seen) = write_until_crash(&rig, server, &random);
            rig.disk.power_cut();
            server = recover(&rig, &random);
            assert!(
                counter(&server.handle()) >= acknowledged && server.handle().revision() > seen,
                "seed {seed}"
            );
        }
        stop(server);
    }
}

#[test]
fn default_reuses_no_revision_if_the_disk_drops_synced_writes() {
    let mut rig = Rig::new(0, &[]);
    rig.use_default_wal();
    let server = rig.start().unwrap();
    put(&server.handle(), "counter", "1").unwrap();
    let files = rig.disk.files(&rig.wal_dir());
    let seen =
        (2..7).map(|n| put(&server.handle(), "counter", &n.to_string()).unwrap()).max().unwrap();
    rig.disk.crash_after(0);
    assert!(put(&server.handle(), "counter", "7").is_err() && server.wait().is_err());
    rig.disk.power_cut();
    files.into_iter().for_each(|(path, bytes)| rig.disk.set_bytes(&path, bytes));
    let server = rig.start().unwrap();
    let handle = server.handle();
    assert!(
        counter(&handle) == 1
            && handle.revision() > seen + SKIPPED / 2
            && must_relist(&handle, seen + 1)
    );
    drop(handle);
    stop(server);
}

/// An idle Kubernetes syncs about 6000 times an hour, and compacts every five minutes.
#[test]
fn default_needs_no_checkpoint_in_an_idle_hour() {
    let mut rig = Rig::new(1, &[]);
    rig.use_default_wal();
    let server = rig.start().unwrap();
    let handle = server.handle();
    let checkpoint = std::fs::read(rig.db()).unwrap();
    for n in 1..=6000 {
        let revision = put(&handle, "lease", &format!("{n:600}")).unwrap();
        if n % 500 == 0 {
            smol::block_on(handle.compact(CompactionRequest { revision, physical: false }))
                .unwrap();
        }
    }
    assert!(std::fs::read(rig.db()).unwrap() == checkpoint);
    let bytes: usize = rig.disk.files(&rig.wal_dir()).values().map(Vec::len).sum();
    assert!(bytes < 21 << 20, "the WAL has {bytes} bytes");
    drop(handle);
    stop(server);
}

#[test]
fn kill_and_clean_shutdown_skip_nothing() {
    for seed in 0..4 {
        let rig = flash(seed, 16384);
        let random = SimRandom::new(seed);
        let (acknowledged, seen) = write_until_crash(&rig, rig.start().unwrap(), &random);
        rig.disk.kill();
        let server = rig.start().unwrap();
        let revision = server.handle().revision();
        assert!(
            (seen..=seen + 1).contains(&revision) && counter(&server.handle()) >= acknowledged,
            "seed {seed}"
        );
        stop(server);
        rig.disk.power_cut();
        let server = rig.start().unwrap();
        assert!(
            server.handle().revision() == revision && !must_relist(&server.handle(), 1),
            "seed {seed}"
        );
        stop(server);
    }
}

#[test]
fn cluster_member_that_lost_a_synced_frame_does_not_start() {
    let mut rig =
        Rig::new(0, &["--initial-cluster=default=http://localhost:2380,b=http://localhost:2381"]);
    rig.tuning.ready_wait = std::time::Duration::ZERO;
    stop(rig.start().unwrap());
    let path = rig.wal_dir().join("0000000000000001.wal");
    let last_frame =
        rig.disk.bytes(&path).chunks(512).rposition(|sector| sector.starts_with(b"FRAM")).unwrap();
    rig.disk.flip(&path, last_frame * 512 * 8);
    let before = rig.disk.counts().writes;
    let fault = rig.start().err().unwrap();
    assert!(
        fault.is_corruption() && fault.cause().contains("may have forgotten a vote"),
        "{fault}"
    );
    assert_eq!(rig.disk.counts().writes, before);
    rig.on_corruption = crate::config::OnCorruption::Stop;
    assert!(rig.start().err().unwrap().is_corruption());
    rig.set_flags(&["--force-new-cluster"]);
    stop(rig.start().unwrap());
}

#[test]
fn page_size_loses_nothing_and_can_be_switched() {
    for seed in 0..4 {
        let mut rig = flash(seed, 16384);
        let random = SimRandom::new(seed);
        for paged in [false, true, true, false, true] {
            rig.set_flags(if paged { &[PAGED] } else { &[] });
            let (acknowledged, seen) = write_until_crash(&rig, rig.start().unwrap(), &random);
            rig.disk.power_cut();
            let server = recover(&rig, &random);
            let handle = server.handle();
            if paged {
                assert!(
                    (seen..=seen + 1).contains(&handle.revision())
                        && counter(&handle) >= acknowledged,
                    "seed {seed}"
                );
            } else {
                let is_lost = counter(&handle) < acknowledged;
                assert!(handle.revision() > seen + SKIPPED / 2, "seed {seed}");
                assert_eq!(must_relist(&handle, seen + 1), is_lost, "seed {seed}");
            }
            drop(handle);
            stop(server);
        }
    }
}
