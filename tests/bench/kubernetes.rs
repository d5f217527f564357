//! Measures kube-apiserver's request pattern over mutual TLS, with etcd's Go client as the load
//! generator (`tests/oracle/etcd/kube-client`).
//!
//! 1. It creates 5,000 objects of 2 KB of random bytes, with keys like
//!    `/registry/pods/team-007/web-7d4b9c8f6d-0001207`.
//! 2. 32 writers make 40,000 updates that are guarded by the mod revision, while a prefix watch
//!    with `prev_kv` checks every event.
//! 3. It lists all objects 40 times in pages of 500.
//!
//! kine on SQLite gets an eighth of the updates and lists. t4 is the same kine with
//! `--endpoint=t4://DIR`: one node, without a bucket.

use super::Missed;
use super::kube_client::{self, Load};
use super::samples::{Generator, Sample, Samples, rounds};
use super::store::{Store, interleaved};
use crate::support::measure::{Figures, env_number};
use crate::support::process::Memory;

/// The benchmark's name, and the name of its only load.
pub const NAME: &str = "kubernetes";

/// The stores that it compares.
pub const STORES: [Store; 6] =
    [Store::Bramble, Store::Etcd, Store::EtcdGrpcOnly, Store::Kine, Store::KineFull, Store::T4];

const OBJECTS: u64 = 5_000;
const UPDATES: u64 = 40_000;
const UPDATES_PER_LIST: u64 = 1_000;
/// kine is given this many times fewer updates and lists, so that its run takes about as long as
/// etcd's.
const KINE_DIVISOR: u64 = 8;

/// Runs the `kubernetes` benchmark.
pub fn run() -> Missed {
    let mut samples = Samples::create(NAME);
    for (round, server) in interleaved(&STORES, rounds()) {
        samples.add(Sample {
            load: NAME.to_owned(),
            by: Generator::Kube,
            server,
            round,
            figures: measure(server),
        });
    }
    samples.save(NAME);
    Missed::new()
}

/// Runs the client against a fresh server. Each figure of a phase has the phase's name as its
/// prefix.
fn measure(store: Store) -> Figures {
    let total = env_number("TOTAL").unwrap_or(UPDATES);
    let updates =
        if matches!(store, Store::Kine | Store::KineFull) { total / KINE_DIVISOR } else { total };
    let server = store.for_kubernetes().start();
    store.take_first_backup(&server);
    let load = Load {
        writers: 32,
        objects: OBJECTS.min(total),
        warm_up: 0,
        updates,
        lists: updates.div_ceil(UPDATES_PER_LIST),
    };
    let mut cpu_us = 0.0;
    let mut all = kube_client::run(&server, load, |_, figures| {
        cpu_us += figures["count"] * figures["server_cpu_us_per_object"]
    });
    all.insert("server_cpu_s".to_owned(), cpu_us / 1e6);
    all.insert("peak_mb".to_owned(), Memory::of(&server).peak as f64 / 1e6);
    all
}
