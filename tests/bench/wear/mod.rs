//! Measures the steady-state flash wear of Bramble and etcd under an idle Kubernetes: a real
//! control plane, or a simulated one ([`idle`]).
//!
//! Each server has its own ext4 file system on its own loop device, which counts bytes, flushes,
//! and the flash pages that are written between two flushes. The load is light, so all cases run at
//! once. The rounds take turns, because together they can starve a small machine until leases
//! expire.
//!
//! The counters are read while the load runs, after a lead-in, and nothing is synced for them. Work
//! that a store defers for longer is measured by a clean shutdown, and counted once an hour: the
//! interval of an idle Bramble's checkpoints. A backup is measured likewise, and counted twice a
//! day.
//!
//! With `--wal-page-size=16384`, and with relaxed durability, Bramble's WAL can still be growing to
//! its final number of segments during the count. A member pays for those files once, so the size
//! by which they have grown is subtracted from the bytes and the pages, and is recorded as
//! `wal_growth_kb`. A file that replaces a removed one still counts.
//!
//! # Loads
//!
//! The simulated load makes about 102 writes a minute. A long-running member reuses its WAL
//! segments, so they are created first. The count starts after five minutes of the load.
//!
//! The loads named `real` use kube-apiserver, kube-controller-manager and kube-scheduler instead,
//! without nodes. Bramble then has the package's settings, with backups to the same device.
//!
//! The loads named `member` run on three members, of which the one with the clients is measured.
//! They add three nodes and k3s's two further elections to the simulated load. Bramble has the
//! generated election timings. The leases of the other two API servers are not simulated.
//!
//! # Biases
//!
//! - A `sync` by any program on the machine adds a journal commit to every row, so run nothing that
//!   calls it. Other jobs may run, because no speed is measured.
//! - Only `lazytime` depends on the kernel. With `noatime` alone or with `commit=30`, Linux 6.12
//!   writes what Linux 7.3 does.
//! - Each server's binary and database are locked in the page cache, because an eviction would
//!   lower the RSS. The kernel also maps the cached neighbours of each page in use, so the lock
//!   raises the RSS of a large binary most. On Linux 7.3, Bramble's RSS is also up to 2.7 MB higher
//!   if its binary has been copied or read from the disk, which caches it in larger pieces than the
//!   linker does. Neither affects anonymous memory.
//!
//! With relaxed durability, equal runs can differ by 0.04 GB a day. Linux divides its allowance of
//! unwritten data among the disks, by how much each has written lately. Where several disks
//! compete, an idle one's share can round to zero. The kernel then writes the WAL's unsynced page
//! back every 5 s, instead of leaving it to the sync every 30 s. That adds bytes, but no flushes.
//! Of 16 equal stores with `commit=30` under Debian's Linux 6.12 for x86-64, eight had a guaranteed
//! share (`/sys/block/DISK/bdi/min_ratio` was 1), and wrote 0.070 to 0.076 GB a day. The other
//! eight wrote 0.106 to 0.111.

pub mod idle;
mod locked;
mod periodic;
pub mod switch;
mod writeback;

use std::time::{Duration, Instant};
use std::{fs, io};

use bramble::pb::etcdserverpb::DefragmentRequest;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::locked::LockedFile;
use super::Missed;
use super::backup_log::back_up;
use super::flash::{PAGED, minutes, per_day, warm_up};
use super::samples::{Generator, Sample, Samples, rounds};
use super::store::Store;
use super::targets::{self, at_most};
use crate::support::Server;
use crate::support::corruption::db_path;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::measure::slow_volume::{FLASH_PAGE_BYTES, SlowVolume};
use crate::support::measure::{Figures, env_number, wanted};
use crate::support::process::Memory;
use crate::support::server::Builder;
use crate::support::wait::until;

/// The benchmark's name.
pub const NAME: &str = "wear";

/// The time until the first compaction, and until Bramble may reuse the WAL segments of its
/// warm-up.
const LEAD_IN: Duration = Duration::from_secs(300);

/// The variables of low wear.
const LOW_WEAR_ENV: &str = include_str!("../../../src/commands/board/model/service/low_wear.env");

/// The number of backups with the default `--backup-interval`.
const BACKUPS_PER_DAY: f64 = 2.0;
const MEMBERS: usize = 3;

/// A store with additional flags.
pub struct Setup {
    pub store: Store,
    /// The start of the load's name in the samples.
    name: &'static str,
    /// Describes the flags. Follows the store's name in the table.
    pub suffix: &'static str,
    flags: &'static [&'static str],
    /// `NAME=VALUE` lines.
    env: &'static str,
    load: Load,
}

/// The source of a store's requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Simulated,
    /// A real control plane.
    Real,
    /// The simulation with k3s's elections and a node per member, on a cluster of [`MEMBERS`].
    Cluster,
}

/// A store with its default durability.
pub const fn defaults(store: Store) -> Setup {
    Setup { store, name: "default", suffix: "", flags: &[], env: "", load: Load::Simulated }
}

/// A store under a real control plane. Bramble has the package's settings, and so writes backups to
/// the same device.
const fn real(store: Store) -> Setup {
    Setup { store, name: "real", suffix: "", flags: &[], env: "", load: Load::Real }
}

/// One member of a k3s cluster. Bramble has the package's settings.
const fn member(store: Store) -> Setup {
    Setup { store, name: "member", suffix: "", flags: &[], env: "", load: Load::Cluster }
}

const fn bramble(
    name: &'static str,
    suffix: &'static str,
    flags: &'static [&'static str],
) -> Setup {
    Setup { store: Store::Bramble, name, suffix, flags, env: "", load: Load::Simulated }
}

pub const DURABLE: Setup = defaults(Store::Bramble);
const WITH_RELAXED: Setup = Setup { env: LOW_WEAR_ENV, ..bramble("relaxed", ", relaxed", &[]) };
const WITH_PACKED: Setup = bramble("packed", ", `--wal-page-size=0`", &["--wal-page-size=0"]);
const WITH_PAGES: Setup = bramble("paged", ", `--wal-page-size=16384`", &[PAGED]);
const ETCD: Setup = defaults(Store::Etcd);

pub const NOATIME: &str = "noatime";
/// The mount options of low wear on Raspberry Pi OS's Linux 6.12. Their effect does not depend on
/// the kernel.
const LONG_COMMIT: &str = "noatime,commit=30";
/// The mount options of low wear on kernels where `lazytime` works. On others, they give the
/// figures of `noatime` alone.
pub const LAZYTIME: &str = "noatime,lazytime";

/// Mount options, each with the setups that are measured on them.
pub type Cases = &'static [(&'static str, &'static [Setup])];

const REAL_CASES: Cases = &[
    (NOATIME, &[real(Store::Bramble), real(Store::Etcd)]),
    (LONG_COMMIT, &[real(Store::Bramble)]),
    (LAZYTIME, &[real(Store::Bramble)]),
];

pub const CLUSTER_CASES: Cases = &[
    (NOATIME, &[member(Store::Bramble), member(Store::Etcd)]),
    (LONG_COMMIT, &[member(Store::Bramble), member(Store::Etcd)]),
    (LAZYTIME, &[member(Store::Bramble)]),
];

pub const SIMULATED_CASES: Cases = &[
    (NOATIME, &[DURABLE, WITH_RELAXED, WITH_PACKED, WITH_PAGES, ETCD]),
    (LONG_COMMIT, &[DURABLE, WITH_RELAXED, ETCD]),
    (LAZYTIME, &[DURABLE, WITH_RELAXED]),
];

impl Setup {
    /// The name of the load in the samples.
    pub fn load(&self, mount: &str) -> String {
        // `LOADS` is separated by commas.
        format!("{} {}", self.name, mount.replace(',', "+"))
    }
}

/// The assignments in a file of variables.
fn variables(env_file: &str) -> impl Iterator<Item = (&str, &str)> {
    env_file.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='))
}

/// Runs the `wear` benchmark.
pub fn run() -> Missed {
    let length = minutes();
    let nodes = env_number("NODES").unwrap_or(0);
    // Each server has about 70 connections.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .expect("raise the limit on open files");
    let mut samples = Samples::create(NAME);
    let _binaries = [Store::Bramble, Store::Etcd].map(|store| LockedFile::new(&store.binary()));
    for round in 0..rounds() {
        measure_round(round, length, nodes, &mut samples);
    }
    samples.save(NAME);
    missed_targets(&samples)
}

fn measure_round(round: usize, length: Duration, nodes: usize, samples: &mut Samples) {
    let mut cases = Vec::new();
    for (mount, setups) in SIMULATED_CASES.iter().chain(CLUSTER_CASES).chain(REAL_CASES) {
        for setup in setups.iter().filter(|setup| wanted(&setup.load(mount))) {
            cases.push((setup, mount, Case::start(setup, mount, nodes)));
        }
    }
    println!("measuring {} servers for {:.0?}", cases.len(), LEAD_IN.min(length) + length);
    std::thread::scope(|scope| {
        let spawn = |(setup, mount, case): (&'static Setup, &'static &str, Case)| {
            scope.spawn(move || {
                let figures = case.measure(length);
                Sample {
                    load: setup.load(mount),
                    by: Generator::Light,
                    server: setup.store,
                    round,
                    figures,
                }
            })
        };
        let threads: Vec<_> = cases.into_iter().map(spawn).collect();
        threads
            .into_iter()
            .for_each(|thread| samples.add(thread.join().expect("the load has failed")));
    });
}

fn missed_targets(samples: &Samples) -> Missed {
    let limits = [
        (DURABLE.load(NOATIME), "gb_per_day", targets::IDLE_GB_PER_DAY),
        (DURABLE.load(NOATIME), "page_gb_per_day", targets::IDLE_PAGE_GB_PER_DAY),
        (member(Store::Bramble).load(NOATIME), "gb_per_day", targets::MEMBER_GB_PER_DAY),
        (
            member(Store::Bramble).load(LONG_COMMIT),
            "gb_per_day",
            targets::MEMBER_LONG_COMMIT_GB_PER_DAY,
        ),
        (real(Store::Bramble).load(NOATIME), "rss_mb", targets::IDLE_KUBERNETES_RSS_MB),
    ];
    let check = |(load, figure, max): (String, &str, f64)| {
        at_most(
            &format!("{load}, {figure}"),
            samples.median(&load, Generator::Light, Store::Bramble, figure),
            max,
        )
    };
    limits.into_iter().filter_map(check).collect()
}

/// A running setup. Without a control plane, its load is simulated. The fields are in drop order.
struct Case {
    control_plane: Option<ControlPlane>,
    instance: Instance,
    /// The other members of its cluster.
    peers: Vec<Server>,
    nodes: usize,
}

/// A server on its own device. The fields are in drop order.
struct Instance {
    store: Store,
    has_backups: bool,
    server: Server,
    device: SlowVolume,
}

/// The counters of a device.
#[derive(Clone, Copy)]
struct Counters {
    bytes: u64,
    flushes: u64,
    pages: u64,
}

/// The part of a run during which the device's writes are counted.
struct Window {
    start: Counters,
    end: Counters,
    /// The bytes by which the WAL's preallocated files have grown in between.
    wal_growth: u64,
    /// The intended duration.
    length: Duration,
    took: Duration,
    /// The server's memory at the end.
    memory: Memory,
}

impl Case {
    /// Starts a server that has the objects of a fresh cluster and their recent history on disk.
    fn start(setup: &Setup, mount: &str, nodes: usize) -> Case {
        let device = SlowVolume::mount_with(mount)
            .expect("this benchmark needs root, FUSE and loop devices");
        let mut builder = Server::builder()
            .binary(setup.store.binary())
            .kubeadm()
            .data_dir(device.volume.path().join("data"));
        let has_backups = setup.load != Load::Simulated && setup.store == Store::Bramble;
        if has_backups {
            builder = builder.installed();
        }
        let builder = setup.flags.iter().fold(builder, |builder, flag| builder.flag(*flag));
        let builder =
            variables(setup.env).fold(builder, |builder, (name, value)| builder.env(name, value));
        let nodes = if setup.load == Load::Cluster { MEMBERS } else { nodes };
        let mut peers = if setup.load == Load::Cluster {
            start_cluster(builder, setup.store)
        } else {
            vec![builder.start()]
        };
        let mut server = peers.remove(0);
        let control_plane = (setup.load == Load::Real).then(|| ControlPlane::start(&server));
        if control_plane.is_some() {
            // This writes a checkpoint. A restart would disturb the control plane.
            server.client().call(&DefragmentRequest {});
        } else {
            // The default layout creates its WAL segments during the fill, and would fold none
            // while it had more.
            if !setup.flags.is_empty() || !setup.env.is_empty() {
                warm_up(&server);
            }
            idle::fill(&server, nodes);
            server.terminate();
            server.restart();
        }
        if has_backups {
            back_up(&server);
        }
        device.volume.settle();
        Case {
            control_plane,
            instance: Instance { store: setup.store, has_backups, server, device },
            peers,
            nodes,
        }
    }

    fn measure(mut self, length: Duration) -> Figures {
        let lead_in = LEAD_IN.min(length);
        let has_generated_timings = self.instance.store == Store::Bramble && !self.peers.is_empty();
        let renewal =
            if has_generated_timings { Duration::from_secs(5) } else { idle::DEFAULT_RENEWAL };
        let window = std::thread::scope(|scope| {
            let _database = LockedFile::new(&db_path(self.instance.server.data_dir()));
            let _writeback = writeback::start(&self.instance.device.volume);
            let _elections = (!self.peers.is_empty())
                .then(|| idle::start_k3s_elections(&self.instance.server, renewal));
            if self.control_plane.is_none() {
                scope.spawn(|| {
                    idle::play(&self.instance.server, self.nodes, lead_in + length, renewal)
                });
            }
            std::thread::sleep(lead_in);
            self.instance.count(length)
        });
        if let Some(mut control_plane) = self.control_plane.take() {
            control_plane.assert_running();
        }
        self.instance.finish(&window)
    }
}

/// Starts `first` and its peers, which use the machine's own disk.
fn start_cluster(first: Builder, store: Store) -> Vec<Server> {
    let mut members = vec![first.prepare()];
    let certs = members[0].certs().expect("kubeadm uses TLS").clone();
    members.extend((1..MEMBERS).map(|_| store.for_kubernetes().certs(certs.clone()).prepare()));
    let urls = members
        .iter()
        .enumerate()
        .map(|(n, member)| format!("m{n}=https://127.0.0.1:{}", member.ports().peer));
    let initial = Vec::from_iter(urls).join(",");
    for (n, member) in members.iter_mut().enumerate() {
        member.add_flag(format!("--name=m{n}"));
        member.add_flag(format!("--initial-cluster={initial}"));
        member.spawn();
    }
    for member in &mut members {
        member.wait_ready();
    }
    members
}

impl Instance {
    fn counters(&self) -> Counters {
        let written = self.device.volume.written();
        Counters {
            bytes: written.bytes,
            flushes: written.flushes,
            pages: self.device.flushed_pages(),
        }
    }

    fn synced_counters(&self) -> Counters {
        self.device.volume.written_and_synced();
        self.counters()
    }

    /// The total size of the segments and spares of Bramble's WAL, in bytes. 0 for other stores.
    fn preallocated_wal_bytes(&self) -> u64 {
        if self.store != Store::Bramble {
            return 0;
        }
        let dir = self.server.data_dir().join("member/wal");
        let total = || -> io::Result<u64> {
            let mut bytes = 0;
            for entry in fs::read_dir(&dir)? {
                let path = entry?.path();
                if path.extension().is_some_and(|kind| kind == "wal" || kind == "spare") {
                    bytes += fs::metadata(path)?.len();
                }
            }
            Ok(bytes)
        };
        // The server may rename a file during the listing.
        until("a listing of the WAL", || total().ok())
    }

    /// Counts the device's writes for `length`.
    fn count(&self, length: Duration) -> Window {
        let wal_bytes = self.preallocated_wal_bytes();
        let start = self.counters();
        let started = Instant::now();
        std::thread::sleep(length);
        Window {
            start,
            end: self.counters(),
            wal_growth: self.preallocated_wal_bytes().saturating_sub(wal_bytes),
            length,
            took: started.elapsed(),
            memory: Memory::of(&self.server),
        }
    }

    /// Measures a backup and a clean shutdown, and extrapolates them and `window` to a day. The
    /// load must have ended.
    fn finish(mut self, window: &Window) -> Figures {
        let Window { start, mut end, wal_growth, length, took, memory } = *window;
        end.bytes -= wal_growth;
        end.pages -= wal_growth / FLASH_PAGE_BYTES;
        let before_backup = self.synced_counters();
        if self.has_backups {
            back_up(&self.server);
        }
        let running = self.synced_counters();
        self.server.terminate();
        // kine checkpoints SQLite's WAL after every compaction, so the window includes all its
        // deferred writes. t4 has no hourly checkpoint that a shutdown could stand for.
        let stopped = if matches!(self.store, Store::Kine | Store::T4) {
            running
        } else {
            self.synced_counters()
        };

        let daily = |of: fn(Counters) -> u64| {
            let backups = BACKUPS_PER_DAY * (of(running) - of(before_backup)) as f64;
            per_day(of(end) - of(start), of(stopped) - of(running), took) + backups
        };
        let bytes = daily(|all| all.bytes);
        let flushes = daily(|all| all.flushes);
        let pages = daily(|all| all.pages);
        [
            ("gb_per_day", bytes / 1e9),
            ("flushes_per_minute", flushes / (24.0 * 60.0)),
            ("pages_per_flush", pages / flushes),
            ("page_gb_per_day", pages * FLASH_PAGE_BYTES as f64 / 1e9),
            ("shutdown_kb", (stopped.bytes - running.bytes) as f64 / 1e3),
            ("backup_kb", (running.bytes - before_backup.bytes) as f64 / 1e3),
            ("wal_growth_kb", wal_growth as f64 / 1e3),
            ("rss_mb", memory.resident as f64 / 1e6),
            ("anonymous_mb", memory.anonymous as f64 / 1e6),
            ("minutes", length.as_secs_f64() / 60.0),
        ]
        .map(|(name, figure)| (name.to_owned(), figure))
        .into()
    }
}
