//! Measures a burst on stores that have had one before, and so reuse WAL segments. The other
//! benchmarks start with new stores.
//!
//! Each store gets 80 MB, and a single member that has backups takes one. After five minutes, the
//! WAL may reuse its segments. 32 writers then make 10,000 updates of 1,000 objects on the
//! simulated card. On other such stores, 1000 clients make 80,000 puts of 256 bytes, for which
//! Bramble must write no more bytes than etcd.

use std::time::Duration;

use super::Missed;
use super::backup_log::back_up;
use super::card::{self, BUSY};
use super::kube_client::Load;
use super::report::Report;
use super::sd_card::Card;
use super::store::Store;
use super::targets::{SHARE_WITH_BACKUPS, at_least};
use super::wear::NOATIME;
use crate::support::Server;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::load::{Keys, Workload, fill};
use crate::support::measure::usage::Usage;
use crate::support::measure::{Pair, as_installed, start_idle};
use crate::support::requests::put;

/// The benchmark's name.
pub const NAME: &str = "steady-state";

/// The earlier burst has about 80 MB.
const EARLIER_VALUES: usize = 40_000;
/// A little more than the time for which the WAL retains a released segment.
const REST: Duration = Duration::from_secs(305);
const UPDATES: Load = Load { objects: 1_000, warm_up: 0, ..BUSY };
const PUTS: u64 = 80_000;

/// Runs the `steady-state` benchmark.
pub fn run() -> Missed {
    let cards = [NOATIME; 2].map(Card::mount);
    let on_card = |store: Store, card: usize| {
        after_burst(store, store.for_kubernetes().data_dir(cards[card].data_dir()).start())
    };
    let on_cards = [on_card(Store::Bramble, 0), on_card(Store::NoBackups, 1)];
    let singles =
        [Store::Bramble, Store::Etcd].map(|store| after_burst(store, start_idle(store.binary())));
    let clusters = [Store::Bramble, Store::Etcd].map(cluster_after_burst);
    println!("resting for {REST:?}");
    std::thread::sleep(REST);

    let mut report = Report::new(NAME, "shared by all servers");
    let [with, without] =
        [0, 1].map(|card| card::drive(&on_cards[card], UPDATES, &cards, card)["update_rate"]);
    report.own_row("updates/s with backups", with, None);
    report.own_row("updates/s without backups", without, None);
    let [ours, etcd] = singles.map(|server| kilobytes_per_put(&server));
    report.budget("kB per put, one member", Pair { ours, etcd }, etcd);
    let [ours, etcd] = clusters.map(|cluster| kilobytes_per_put(cluster.server(cluster.leader())));
    report.budget("kB per put, leader of three", Pair { ours, etcd }, etcd);

    let mut missed = report.finish();
    missed.extend(at_least(
        "share of the rate without backups",
        Some(with / without),
        SHARE_WITH_BACKUPS,
    ));
    missed
}

fn after_burst(store: Store, server: Server) -> Server {
    store.take_first_backup(&server);
    card::store_random_values(&server, EARLIER_VALUES);
    if store == Store::Bramble {
        back_up(&server);
        // The WAL releases its pinned segments at a later write, which Kubernetes makes within
        // seconds.
        std::thread::sleep(Duration::from_secs(2));
        server.client().call(&put("later", ""));
    }
    server
}

fn cluster_after_burst(store: Store) -> Cluster {
    let cluster =
        Cluster::configured(&[(); 3].map(|()| Address::direct()), |_| as_installed(store.binary()));
    card::store_random_values(cluster.server(cluster.leader()), EARLIER_VALUES);
    cluster
}

/// The server's writes for each put of 256 bytes, from 1000 clients.
fn kilobytes_per_put(server: &Server) -> f64 {
    let before = Usage::of(server.pid()).written;
    fill(server.addr(), &Workload::Put { keys: Keys::in_order(PUTS), value: 256 }, PUTS);
    (Usage::of(server.pid()).written - before) as f64 / 1e3 / PUTS as f64
}
