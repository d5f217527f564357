//! Disk errors: failed syncs, writes and reads, and a full disk.

use std::sync::atomic::Ordering;

use bramble::pb::etcdserverpb::DefragmentRequest;

use super::{Disk, Fault, KINDS, Kind, LOAD, Mounted, Operation, Plan, WRITES, count, setup};
use crate::durability::crash::campaign::Campaign;
use crate::durability::crash::ledger::Observations;
use crate::support::Server;
use crate::support::random::Random;
use crate::support::requests::{everything, put};
use crate::support::wait::until;

/// Runs the load until the fault is injected or enough was written. Calls `after` if it was
/// injected, then kills the server.
fn until_fault(campaign: &mut Campaign, disk: &Disk, plan: Plan, after: impl FnOnce(&mut Server)) {
    campaign.run_load(LOAD, |server, _, progress| {
        disk.plan(plan);
        until("the fault or enough load", || {
            let enough = progress.acknowledged.load(Ordering::Relaxed) >= WRITES;
            (enough || disk.was_injected()).then_some(())
        });
        if disk.was_injected() {
            after(server);
        }
        server.kill();
        Observations::default()
    });
}

fn random_kind(random: &mut Random) -> Option<Kind> {
    (random.below(4) > 0).then(|| KINDS[random.below(KINDS.len() as u64) as usize])
}

/// Restarts the server with a warm page cache, a cold one or after a power cut. Then restarts it
/// again after a power cut.
fn start_twice(campaign: &mut Campaign, disk: &Disk, mounted: &mut Mounted, random: &mut Random) {
    disk.cancel_plan();
    match random.below(3) {
        0 => mounted.remount(Disk::evict_clean_pages),
        1 => mounted.remount(Disk::lose_power),
        _ => {}
    }
    campaign.restart();
    campaign.server.kill();
    mounted.remount(Disk::lose_power);
    campaign.restart();
}

/// Counts the logged errors in files that no acknowledged write depends on. The server continues
/// after those.
fn tolerated_failures(server: &Server) -> usize {
    let log = server.log();
    let messages = [
        "cannot write the copy of the checkpoint's first pages",
        "cannot preallocate a WAL segment",
    ];
    messages.iter().map(|message| log.matches(message).count()).sum()
}

fn failed_syncs(count: u64, random: &mut Random) {
    let Some((disk, mut mounted, mut campaign)) = setup(random) else { return };
    let mut failed = 0;
    for _ in 0..count {
        let kind = random_kind(random);
        let plan = Plan {
            fault: Fault::Fails,
            operation: Some(Operation::Sync),
            kind,
            after: random.below(30),
        };
        let tolerated = tolerated_failures(&campaign.server);
        until_fault(&mut campaign, &disk, plan, |server| {
            failed += 1;
            until("the server to exit after a failed sync", || {
                (server.has_exited() || tolerated_failures(server) > tolerated).then_some(())
            });
        });
        start_twice(&mut campaign, &disk, &mut mounted, random);
    }
    println!("{failed} failed syncs");
    assert!(failed > 0, "no sync failure was injected");
    campaign.print_report();
}

#[test]
fn system_serial_failed_sync_is_fatal_and_loses_nothing() {
    failed_syncs(4, &mut Random::from_seed(2));
}

#[test]
#[ignore = "many injected faults; needs FUSE: make soak SUITE=power-cut"]
fn soak_failed_syncs_lose_nothing() {
    failed_syncs(count(300) / 3, &mut Random::from_env());
}

/// On a copy-on-write file system every write allocates, so even LMDB's meta page can find the disk
/// full.
#[test]
fn system_serial_checkpoint_survives_full_disk_at_each_write() {
    let Some((disk, _mounted, mut campaign)) = setup(&mut Random::from_seed(1)) else { return };
    let client = campaign.server.client();
    for after in 0..2 {
        let operation = Some(Operation::Write);
        let kind = Some(Kind::Checkpoint);
        // Puts are rejected until the server sees free space again.
        until("a put", || client.try_call(&put("k", format!("{after}"))).ok());
        disk.plan(Plan { fault: Fault::NoSpace(0), operation, kind, after });
        // Forces a checkpoint, and fails if that finds the disk full.
        let _ = client.try_call(&DefragmentRequest {});
        assert!(
            disk.cancel_plan().is_some(),
            "a checkpoint of one row has more than {after} writes"
        );
        assert!(!campaign.server.has_exited(), "the server exited on a full disk");
        let found = client.call(&everything());
        assert_eq!((found.count, found.kvs[0].value.clone()), (1, format!("{after}").into()));
    }
    until("a checkpoint after space is free again", || client.try_call(&DefragmentRequest {}).ok());
}

fn failed_writes(count: u64, random: &mut Random) {
    let Some((disk, mut mounted, mut campaign)) = setup(random) else { return };
    let mut failed = 0;
    for _ in 0..count {
        let operation =
            [Operation::Write, Operation::Write, Operation::Name][random.below(3) as usize];
        let no_space = operation == Operation::Write && random.below(2) == 0;
        let fault = if no_space { Fault::NoSpace(random.below(3)) } else { Fault::Fails };
        let plan = Plan {
            fault,
            operation: Some(operation),
            kind: random_kind(random),
            after: random.below(40),
        };
        until_fault(&mut campaign, &disk, plan, |server| {
            failed += 1;
            if no_space {
                until("free disk space", || (!disk.is_full() || server.has_exited()).then_some(()));
                assert!(!server.has_exited(), "the server exited on a full disk");
            }
        });
        start_twice(&mut campaign, &disk, &mut mounted, random);
    }
    println!("{failed} failed writes, creations, renames and removals");
    assert!(failed > 0, "no failure was injected");
    campaign.print_report();
}

#[test]
fn system_serial_failed_write_loses_nothing() {
    failed_writes(5, &mut Random::from_seed(5));
}

#[test]
#[ignore = "many injected faults; needs FUSE: make soak SUITE=power-cut"]
fn soak_failed_writes_lose_nothing() {
    failed_writes(count(300) / 3, &mut Random::from_env());
}

/// A read error during startup stops the server, then or later. The next startup recovers
/// everything.
fn failed_reads(count: u64, random: &mut Random) {
    let Some((disk, mut mounted, mut campaign)) = setup(random) else { return };
    let mut failed = 0;
    for _ in 0..count {
        let plan = Plan {
            fault: Fault::PowerCut,
            operation: Some(Operation::Sync),
            kind: None,
            after: random.below(80),
        };
        until_fault(&mut campaign, &disk, plan, |_| {});
        disk.cancel_plan();
        mounted.remount(Disk::lose_power);
        let kind = random_kind(random);
        disk.plan(Plan {
            fault: Fault::Fails,
            operation: Some(Operation::Read),
            kind,
            after: random.below(8),
        });
        campaign.server.spawn();
        until("the server to start or exit", || {
            (campaign.server.has_exited() || campaign.server.is_serving()).then_some(())
        });
        campaign.server.kill();
        failed += u64::from(disk.cancel_plan().is_some());
        mounted.remount(|_| {});
        campaign.restart();
    }
    println!("{failed} failed reads");
    assert!(failed > 0, "no read failure was injected");
    campaign.print_report();
}

#[test]
fn system_serial_failed_read_loses_nothing() {
    failed_reads(4, &mut Random::from_seed(3));
}

#[test]
#[ignore = "many injected faults; needs FUSE: make soak SUITE=power-cut"]
fn soak_failed_reads_lose_nothing() {
    failed_reads(count(300) / 3, &mut Random::from_env());
}
