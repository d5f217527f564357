//! Measures Kubernetes' updates where the disk is the limit, as an SD card is. Each member has its own card: ext4 on a loop device.

use std::path::PathBuf;
use std::time::Duration;

use super::Missed;
use super::kube_client::{self, Load, VALUE_BYTES};
use super::samples::{Generator, Sample, Samples, rounds};
use super::store::{Store, interleaved};
use crate::support::Server;
use crate::support::cgroup::{self, Cgroup};
use crate::support::cluster::members::{Address, Cluster};
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::measure::{Figures, as_installed, wanted};
use crate::support::random::Random;
use crate::support::requests::put;
use crate::support::volume::{Volume, Written};

/// The benchmark's name.
pub const NAME: &str = "card";

/// A small card. Its image is sparse.
const CARD_BYTES: u64 = 8_000_000_000;
const SYNCS_PER_SECOND: u32 = 100;
/// A sync takes a write and a flush.
const REQUESTS_PER_SECOND: u32 = 2 * SYNCS_PER_SECOND;
const BYTES_PER_SECOND: u64 = 10_000_000;

/// The warm-up runs without the card's limits, until a WAL that is not pinned reuses its segments.
pub const BUSY: Load = Load { writers: 32, objects: 5_000, warm_up: 30_000, updates: 10_000, lists: 0 };
/// Long enough for new WAL segments and a checkpoint.
const LONE: Load = Load { writers: 1, objects: 100, warm_up: 0, updates: 1_200, lists: 0 };

/// Without compaction, it takes the store from 40 to 250 MB.
const BURST: Load = Load { writers: 32, objects: 1_000, warm_up: 0, updates: 96_000, lists: 0 };
/// The number of values that the store has before that burst.
const STORED_VALUES: usize = 19_000;

/// How a card is slowed down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// A cgroup limits the write requests and bytes per second.
    Throttled,
    /// Every flush takes 10 ms, and bandwidth is not limited.
    SlowSync,
}

/// A load on a number of members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// 32 writers, over mutual TLS.
    OneMember,
    /// 32 writers at the leader, without TLS.
    ThreeMembers,
    /// One writer on a new store, over mutual TLS.
    LoneWriter,
    /// 32 writers on a store that has its first backup, over mutual TLS.
    Burst,
}

impl Scenario {
    /// The name of the load in the samples.
    pub fn name(self, profile: Profile) -> String {
        let profile = match profile {
            Profile::Throttled => "throttled",
            Profile::SlowSync => "slow-sync",
        };
        let scenario = match self {
            Scenario::OneMember => "one",
            Scenario::ThreeMembers => "three",
            Scenario::LoneWriter => "lone",
            Scenario::Burst => "burst",
        };
        format!("{profile}-{scenario}")
    }

    /// The stores that it runs on. kine is not replicated.
    pub fn stores(self, profile: Profile) -> &'static [Store] {
        match (self, profile) {
            (Scenario::OneMember, _) => &[Store::Bramble, Store::NoBackups, Store::Etcd, Store::Kine, Store::KineFull, Store::T4],
            (Scenario::ThreeMembers, _) => &[Store::Bramble, Store::Etcd],
            (Scenario::LoneWriter, _) => &[Store::Bramble, Store::Etcd, Store::Kine, Store::KineFull, Store::T4],
            (Scenario::Burst, Profile::Throttled) => &[Store::Bramble, Store::NoBackups],
            (Scenario::Burst, Profile::SlowSync) => &[],
        }
    }

    /// The most updates per second that the card allows. Each needs a sync, which all writers may share, and its value is
    /// written twice: to a log and to a database.
    pub fn limit(self, profile: Profile) -> f64 {
        let by_syncs = self.load(Store::Bramble).writers * u64::from(SYNCS_PER_SECOND);
        match profile {
            Profile::Throttled => by_syncs.min(BYTES_PER_SECOND / (2 * VALUE_BYTES)) as f64,
            Profile::SlowSync => by_syncs as f64,
        }
    }

    fn load(self, store: Store) -> Load {
        let load = match self {
            Scenario::OneMember | Scenario::ThreeMembers => BUSY,
            Scenario::LoneWriter => LONE,
            Scenario::Burst => BURST,
        };
        match store {
            // Sized to take about as long as etcd's run.
            Store::Kine | Store::KineFull if self != Scenario::LoneWriter => {
                Load { objects: load.objects / 8, warm_up: load.warm_up / 8, updates: load.updates / 8, ..load }
            }
            _ => load,
        }
    }
}

/// One card per member. Declare it before the servers, so that it is dropped after them.
pub enum Cards {
    Throttled(Cgroup, Vec<Volume>),
    SlowSync(Vec<SlowVolume>),
}

impl Cards {
    pub fn new(profile: Profile, count: usize) -> Cards {
        let cards = match profile {
            Profile::Throttled => Cgroup::create(cgroup::IO)
                .zip((0..count).map(|_| Volume::mount(CARD_BYTES)).collect())
                .map(|(cgroup, volumes)| Cards::Throttled(cgroup, volumes)),
            Profile::SlowSync => {
                (0..count).map(|_| SlowVolume::mount_sized(CARD_BYTES, "noatime")).collect::<Option<_>>().map(Cards::SlowSync)
            }
        };
        cards.expect("this benchmark needs root, FUSE, loop devices and cgroups")
    }

    fn volume(&self, member: usize) -> &Volume {
        match self {
            Cards::Throttled(_, volumes) => &volumes[member],
            Cards::SlowSync(volumes) => &volumes[member].volume,
        }
    }

    pub fn data_dir(&self, member: usize) -> PathBuf {
        self.volume(member).path().join("data")
    }

    /// Subjects a server to the limits.
    pub fn attach(&self, server: &Server) {
        if let Cards::Throttled(cgroup, _) = self {
            cgroup.add(server.pid());
        }
    }

    fn set_slow(&self, is_slow: bool) {
        match self {
            Cards::Throttled(cgroup, volumes) => {
                let factor = if is_slow { 1 } else { 10_000 };
                for volume in volumes {
                    cgroup.limit_writes(&volume.device(), REQUESTS_PER_SECOND * factor, BYTES_PER_SECOND * u64::from(factor));
                }
            }
            Cards::SlowSync(volumes) => {
                let time = if is_slow { Duration::from_secs(1) / SYNCS_PER_SECOND } else { Duration::ZERO };
                volumes.iter().for_each(|volume| volume.set_flush_time(time));
            }
        }
    }
}

/// Runs the `card` benchmark.
pub fn run() -> Missed {
    let mut samples = Samples::create(NAME);
    for profile in [Profile::Throttled, Profile::SlowSync] {
        for scenario in [Scenario::OneMember, Scenario::Burst, Scenario::ThreeMembers, Scenario::LoneWriter] {
            let load = scenario.name(profile);
            let turns = interleaved(scenario.stores(profile), rounds()).filter(|(_, store)| wanted(&format!("{load}-{store:?}")));
            for (round, server) in turns {
                let figures = measure(profile, scenario, server);
                samples.add(Sample { load: load.clone(), by: Generator::Kube, server, round, figures });
            }
        }
    }
    samples.save(NAME);
    Missed::new()
}

fn measure(profile: Profile, scenario: Scenario, store: Store) -> Figures {
    let load = scenario.load(store);
    if scenario == Scenario::ThreeMembers {
        let cards = Cards::new(profile, 3);
        let data_dirs = [0, 1, 2].map(|member| cards.data_dir(member));
        let cluster = Cluster::configured(&[(); 3].map(|()| Address::direct()), |member| {
            as_installed(store.binary()).data_dir(data_dirs[member].clone())
        });
        (0..3).for_each(|member| cards.attach(cluster.server(member)));
        let leader = cluster.leader();
        drive(cluster.server(leader), load, &cards, leader)
    } else {
        let cards = Cards::new(profile, 1);
        let server = store.for_kubernetes().data_dir(cards.data_dir(0)).start();
        if scenario == Scenario::Burst {
            store_random_values(&server, STORED_VALUES);
        }
        store.take_first_backup(&server);
        cards.attach(&server);
        drive(&server, load, &cards, 0)
    }
}

/// Stores `count` Secrets that do not compress.
pub fn store_random_values(server: &Server, count: usize) {
    let mut random = Random::from_seed(1);
    let mut value = || Vec::from_iter((0..VALUE_BYTES / 8).flat_map(|_| random.next().to_le_bytes()));
    let puts = Vec::from_iter((0..count).map(|n| put(format!("/registry/secrets/default/{n:05}"), value())));
    assert!(server.client().call_all(&puts, 32).iter().all(Result::is_ok));
}

/// Runs the load, and adds to each phase what reached the card of `member`.
pub fn drive(server: &Server, load: Load, cards: &Cards, member: usize) -> Figures {
    let volume = cards.volume(member);
    let mut before = volume.written_and_synced();
    cards.set_slow(true);
    let figures = kube_client::run(server, load, |phase, figures| {
        cards.set_slow(phase != "create" || load.warm_up == 0);
        let now = volume.written();
        let Written { bytes, flushes, .. } = now - std::mem::replace(&mut before, now);
        let count = figures["count"];
        figures.insert("per_flush".to_owned(), count / flushes.max(1) as f64);
        figures.insert("amplification".to_owned(), bytes as f64 / (count * VALUE_BYTES as f64));
    });
    cards.set_slow(false);
    figures
}
