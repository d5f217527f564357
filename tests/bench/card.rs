//! Measures Kubernetes' updates at the store, where a simulated SD card is the limit. Each member
//! has its own card.
//!
//! The requests and flags are those of the `kubernetes` benchmark, but the three members use no
//! TLS. 32 writers create 5,000 objects on a new store, warm it up with 30,000 updates without the
//! card's limits, and make 10,000 measured ones. The burst of 200 MB makes 96,000 updates without a
//! warm-up or a compaction, on a store of 40 MB.

use super::Missed;
use super::kube_client::{self, Load, VALUE_BYTES};
use super::samples::{Generator, Sample, Samples, rounds};
use super::sd_card::Card;
use super::store::{Store, interleaved};
use super::wear::NOATIME;
use crate::support::Server;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::measure::{Figures, as_installed, wanted};
use crate::support::random::Random;
use crate::support::requests::put;
use crate::support::volume::Written;

/// The benchmark's name.
pub const NAME: &str = "card";

/// The warm-up runs without the card's limits, until a WAL that is not pinned reuses its segments.
pub const BUSY: Load =
    Load { writers: 32, objects: 5_000, warm_up: 30_000, updates: 10_000, lists: 0 };

/// Without compaction, it takes the store from 40 to 250 MB.
const BURST: Load = Load { writers: 32, objects: 1_000, warm_up: 0, updates: 96_000, lists: 0 };
/// The number of values that the store has before that burst.
const STORED_VALUES: usize = 19_000;

/// A load on a number of members.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scenario {
    /// 32 writers, over mutual TLS.
    OneMember,
    /// 32 writers at the leader, without TLS.
    ThreeMembers,
    /// 32 writers on a store that has its first backup, over mutual TLS.
    Burst,
}

impl Scenario {
    /// The name of the load in the samples.
    fn name(self) -> &'static str {
        match self {
            Scenario::OneMember => "one",
            Scenario::ThreeMembers => "three",
            Scenario::Burst => "burst",
        }
    }

    /// The stores that it runs on. `apiserver` compares k3s's other stores.
    fn stores(self) -> &'static [Store] {
        match self {
            Scenario::OneMember | Scenario::ThreeMembers => &[Store::Bramble, Store::Etcd],
            Scenario::Burst => &[Store::Bramble, Store::NoBackups],
        }
    }
}

/// Runs the `card` benchmark.
pub fn run() -> Missed {
    let mut samples = Samples::create(NAME);
    for scenario in [Scenario::OneMember, Scenario::Burst, Scenario::ThreeMembers] {
        let load = scenario.name();
        let turns = interleaved(scenario.stores(), rounds())
            .filter(|(_, store)| wanted(&format!("{load}-{store:?}")));
        for (round, server) in turns {
            let figures = measure(scenario, server);
            samples.add(Sample { load: load.into(), by: Generator::Kube, server, round, figures });
        }
    }
    samples.save(NAME);
    Missed::new()
}

fn measure(scenario: Scenario, store: Store) -> Figures {
    if scenario == Scenario::ThreeMembers {
        let cards = [NOATIME; 3].map(Card::mount);
        let cluster = Cluster::configured(&[(); 3].map(|()| Address::direct()), |member| {
            as_installed(store.binary()).data_dir(cards[member].data_dir())
        });
        let leader = cluster.leader();
        drive(cluster.server(leader), BUSY, &cards, leader)
    } else {
        let cards = [Card::mount(NOATIME)];
        let server = store.for_kubernetes().data_dir(cards[0].data_dir()).start();
        if scenario == Scenario::Burst {
            store_random_values(&server, STORED_VALUES);
        }
        store.take_first_backup(&server);
        drive(&server, if scenario == Scenario::Burst { BURST } else { BUSY }, &cards, 0)
    }
}

/// Stores `count` Secrets that do not compress.
pub fn store_random_values(server: &Server, count: usize) {
    let mut random = Random::from_seed(1);
    let mut value = || random.bytes(VALUE_BYTES as usize);
    let puts = Vec::from_iter(
        (0..count).map(|n| put(format!("/registry/secrets/default/{n:05}"), value())),
    );
    assert!(server.client().call_all(&puts, 32).iter().all(Result::is_ok));
}

/// Runs the load, and adds to each phase what reached the card of `member`.
pub fn drive(server: &Server, load: Load, cards: &[Card], member: usize) -> Figures {
    let set_limited = |is_limited| {
        for card in cards {
            card.set_limited(is_limited);
        }
    };
    let volume = cards[member].volume();
    let mut before = volume.written_and_synced();
    set_limited(true);
    let figures = kube_client::run(server, load, |phase, figures| {
        set_limited(phase != "create" || load.warm_up == 0);
        let now = volume.written();
        let Written { bytes, flushes, .. } = now - std::mem::replace(&mut before, now);
        let count = figures["count"];
        figures.insert("per_flush".to_owned(), count / flushes.max(1) as f64);
        figures.insert("amplification".to_owned(), bytes as f64 / (count * VALUE_BYTES as f64));
    });
    set_limited(false);
    figures
}
