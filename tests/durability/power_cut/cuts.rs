//! Power cuts under load, during restarts, and during the first startup.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::{
    Disk, Fault, KINDS, LOAD, Mounted, Operation, Plan, WRITES, count, mounted, server_on, setup,
    setup_relaxed,
};
use crate::durability::crash::campaign::Campaign;
use crate::durability::crash::ledger::{Ledger, Observations};
use crate::support::Server;
use crate::support::random::Random;
use crate::support::requests::{Revision, everything, key, put};
use crate::support::wait::until;

/// Plans a power cut during a random mutating operation.
fn cut(random: &mut Random) -> Plan {
    let (operation, many) = match random.below(8) {
        0..3 => (Some(Operation::Sync), 80),
        3..5 => (Some(Operation::Name), 12),
        5 => (None, 2_000),
        _ => (Some(Operation::Write), 300),
    };
    let kind = match random.below(2) {
        0 => None,
        _ => Some(KINDS[random.below(KINDS.len() as u64) as usize]),
    };
    // Favour early operations, because some kinds of file are rarely touched.
    let many = if random.below(2) == 0 { many } else { 4 };
    Plan { fault: Fault::PowerCut, operation, kind, after: random.below(many) }
}

/// Runs the load until the power fails or enough was written. Sometimes starts a clean shutdown and
/// cuts the power during it instead.
fn until_cut(campaign: &mut Campaign, disk: &Disk, plan: Plan) {
    campaign.run_load(LOAD, |server, random, progress| {
        let clean_shutdown = random.below(8) == 0;
        let enough = if clean_shutdown { 40 } else { WRITES };
        if !clean_shutdown {
            disk.plan(plan);
        }
        until("the cut or enough load", || {
            let enough = progress.acknowledged.load(Ordering::Relaxed) >= enough;
            (enough || disk.was_injected()).then_some(())
        });
        if clean_shutdown {
            disk.plan(Plan {
                fault: Fault::PowerCut,
                operation: None,
                kind: None,
                after: random.below(12),
            });
            server.terminate();
        } else {
            server.kill();
        }
        Observations::default()
    });
}

/// Starts the server, waits until it is ready or the power fails, and kills it.
fn start(server: &mut Server, disk: &Disk) {
    server.spawn();
    until("the start or the cut", || {
        (disk.was_injected() || server.has_exited() || server.is_serving()).then_some(())
    });
    assert!(
        disk.was_injected() || !server.has_exited(),
        "the server refuses to start after a power cut"
    );
    server.kill();
}

/// A function that sets up a campaign.
type Setup = fn(&mut Random) -> Option<(Disk, Mounted, Campaign)>;

fn power_cuts(count: u64, random: &mut Random, setup: Setup) {
    let Some((disk, mut mounted, mut campaign)) = setup(random) else { return };
    let mut interrupted = BTreeMap::<String, u64>::new();
    let mut cuts = 0;
    while cuts < count {
        until_cut(&mut campaign, &disk, cut(random));
        loop {
            let hit = disk.cancel_plan();
            // After a kill between operations, sometimes restart from the page cache and cut the
            // power later.
            if hit.is_some() || random.below(3) > 0 {
                let what = hit.map_or("between operations".to_owned(), |(what, kind)| {
                    format!("{what:?} {kind:?}")
                });
                *interrupted.entry(what).or_default() += 1;
                cuts += 1;
                mounted.remount(Disk::lose_power);
                campaign.ledger.relaxed.power_failed = true;
            }
            if random.below(3) > 0 {
                break;
            }
            // Cut the power again during startup.
            disk.plan(Plan {
                fault: Fault::PowerCut,
                operation: None,
                kind: None,
                after: random.below(16),
            });
            start(&mut campaign.server, &disk);
        }
        campaign.restart();
    }
    println!("{cuts} power cuts, during: {interrupted:#?}");
    campaign.print_report();
}

#[test]
fn system_serial_acknowledged_writes_survive_power_cuts() {
    power_cuts(14, &mut Random::from_seed(4), setup);
}

#[test]
fn system_serial_power_cuts_lose_only_relaxed_suffix() {
    power_cuts(14, &mut Random::from_seed(5), setup_relaxed);
}

#[test]
#[ignore = "hundreds of power cuts; needs FUSE: make soak SUITE=power-cut"]
fn soak_acknowledged_writes_survive_power_cuts() {
    power_cuts(count(300), &mut Random::from_env(), setup);
}

#[test]
#[ignore = "hundreds of power cuts; needs FUSE: make soak SUITE=power-cut"]
fn soak_power_cuts_lose_only_relaxed_suffix() {
    power_cuts(count(300), &mut Random::from_env(), setup_relaxed);
}

/// Cuts the power at the given operation of the first startup, and again during the second. Checks
/// that the third works. Returns false if the first startup has no such operation.
fn first_start(operation: Operation, after: u64, random: &mut Random) -> bool {
    let Some((disk, mut mounted)) = mounted(random.next()) else { return false };
    let mut server = server_on(&mounted);
    disk.plan(Plan { fault: Fault::PowerCut, operation: Some(operation), kind: None, after });
    start(&mut server, &disk);
    let was_cut = disk.cancel_plan().is_some();
    mounted.remount(Disk::lose_power);
    disk.plan(Plan {
        fault: Fault::PowerCut,
        operation: Some(operation),
        kind: None,
        after: random.below(20),
    });
    start(&mut server, &disk);
    disk.cancel_plan();
    mounted.remount(Disk::lose_power);
    server.restart();
    Ledger::new().verify(&server.client(), random);
    // The first write must be as durable as any other, although all directories on its path are
    // new.
    let revision = server.client().call(&put("first", "")).revision();
    server.kill();
    mounted.remount(Disk::lose_power);
    server.restart();
    let found = server.client().call(&key("first"));
    assert_eq!(
        found.kvs.first().map(|kv| kv.mod_revision),
        Some(revision),
        "the first write is lost"
    );
    was_cut
}

#[test]
fn system_serial_first_startup_survives_power_cut() {
    let mut random = Random::from_seed(1);
    for after in (0..16).step_by(3) {
        first_start(Operation::Name, after, &mut random);
        first_start(Operation::Sync, after, &mut random);
    }
}

#[test]
#[ignore = "cuts at every operation of the first startup; needs FUSE: make soak SUITE=power-cut"]
fn soak_first_startup_survives_power_cut() {
    let mut random = Random::from_env();
    for (operation, step) in [
        (Operation::Name, 1),
        (Operation::Sync, 1),
        (Operation::Write, 40),
        (Operation::Truncate, 1),
    ] {
        let cut = (0..)
            .step_by(step)
            .take_while(|after| first_start(operation, *after, &mut random))
            .count();
        println!("{operation:?}: {cut} first starts cut short");
    }
}

/// The WAL releases the entries in the first checkpoint, so the checkpoint's directory entry must
/// be durable by then.
#[test]
fn system_serial_first_checkpoint_name_is_durable() {
    let mut random = Random::from_seed(6);
    for _ in 0..3 {
        let Some((_disk, mut mounted, mut campaign)) = setup(&mut random) else { return };
        let puts: Vec<_> = (0..40).map(|n| put(format!("{n:02}"), vec![n; 400_000])).collect();
        assert!(campaign.server.client().call_all(&puts, 2).iter().all(Result::is_ok));
        campaign.server.kill();
        mounted.remount(Disk::lose_power);
        campaign.server.restart();
        let found = campaign.server.client().call(&everything());
        assert_eq!(found.count, 40);
        assert!(found.kvs.iter().zip(&puts).all(|(kv, put)| kv.value == put.value));
    }
}
