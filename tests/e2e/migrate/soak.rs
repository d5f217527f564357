//! Comparisons with a running kine: `make soak SUITE=migrate`. `N` sets the number of rounds.

use std::time::{Duration, Instant};

use super::history::{assert_same, dump, populate};
use super::interrupted::{kill, start_until};
use super::{assert_refused, migrate, migrated};
use crate::support::Server;
use crate::support::kubernetes::kine::Kine;
use crate::support::measure::env_number;
use crate::support::random::Random;
use crate::support::requests::*;
use crate::support::wait::until;

/// Each round continues the database of the last one, so kine has also recovered and vacuumed it.
#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_every_revision_equals_kine() {
    let mut random = Random::from_env();
    let mut kine = Kine::start();
    for round in 0..env_number::<u64>("N").unwrap_or(6) {
        populate(&kine.client(), &mut random, 600, 20 << (round % 3));
        let expected = dump(&kine.client());
        assert_refused(&kine.database(), &[], "in use by process");
        if round.is_multiple_of(2) {
            kine.kill()
        } else {
            kine.terminate()
        }
        assert_same(&dump(&migrated(kine.dir()).client()), &expected);
        kine.restart();
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_kine_killed_under_load_loses_nothing() {
    let mut random = Random::from_env();
    let mut kine = Kine::start();
    for round in 0..env_number::<u64>("N").unwrap_or(6) {
        let writer = kine.client();
        let reader = kine.client();
        let enough = reader.call(&key("a")).revision() + 50 + random.below(400).cast_signed();
        let acknowledged = std::thread::scope(|scope| {
            let write = move |n: usize| {
                writer
                    .try_call(&put(format!("/registry/{round}/{n}"), "x".repeat(n * 37 % 9000)))
                    .ok()
            };
            let writes = scope.spawn(move || (0..).map_while(write).count());
            until("more writes", || (reader.call(&key("a")).revision() >= enough).then_some(()));
            kine.kill();
            writes.join().unwrap()
        });
        let ours = migrated(&kine.database()).client().call(&prefix(format!("/registry/{round}/")));
        kine.restart();
        let theirs = kine.client().call(&prefix(format!("/registry/{round}/")));
        assert!(ours.kvs.len() >= acknowledged && ours.kvs.len() == theirs.kvs.len());
        for (ours, theirs) in ours.kvs.iter().zip(&theirs.kvs) {
            assert!(
                (&ours.key, ours.mod_revision, &ours.value)
                    == (&theirs.key, theirs.mod_revision, &theirs.value)
            );
        }
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_migration_killed_at_random_moments() {
    let mut random = Random::from_env();
    let mut kine = Kine::start();
    populate(&kine.client(), &mut random, 600, 50);
    kine.kill();
    let started = Instant::now();
    let expected = migrated(&kine.database()).client().call(&everything());
    let duration = started.elapsed().as_micros() as u64;
    let rounds = env_number::<u64>("N").unwrap_or(6) * 5;
    let mut interrupted = 0;
    for _ in 0..rounds {
        let mut server = Server::builder().prepare();
        let migration = start_until("Converting", &kine.database(), &server);
        std::thread::sleep(Duration::from_micros(random.below(duration)));
        interrupted += u64::from(!kill(migration, &mut server));
        migrate(&kine.database(), &server, &[]).success();
        server.restart();
        assert!(server.client().call(&everything()).kvs == expected.kvs);
    }
    println!("{interrupted} of {rounds} kills came before the commit");
}
