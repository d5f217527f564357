//! Counts the instructions of the ARM binaries, beside etcd's for ARM64.
//!
//! Each server runs under qemu-user 7.2, which emulates a Pi 5's Cortex-A76, or a Cortex-A7 for
//! ARMv7. The clients run natively, with mutual TLS. Bramble has the package's settings without
//! backups, and etcd has its own gRPC port. The [`TASKS`] run in order on one store. Each count
//! ends when the server is idle, so it includes the background work that the task has caused.
//!
//! The keys of the puts are like `/registry/configmaps/team-007/settings-0001207`, in 50 namespaces
//! that take turns. `TOTAL` sets their number, and `VALUE_BYTES` the size of their values.
//!
//! The counts omit the kernel, cache misses and the cost of each instruction. ring cannot be told
//! to ignore the AES and SHA instructions, which a Pi 4 lacks, and qemu has no ARM64 processor
//! without them. Only the ARMv7 binary therefore shows ChaCha20, and SHA-256 in software.
//!
//! # Where the ARM64 binary's instructions go
//!
//! In millions:
//!
//! - Updates and lists: AES-GCM 200, copies 50, and CRCs 20. Nothing else takes over 15.
//! - Puts: the key index 140, LMDB's appends about 130, protobuf about 100, the allocator 80, copies
//!   60, and AES-GCM 45.
//! - A read: one descent of LMDB for each row, about 130, and AES-GCM 50.
//! - A restart: building the key index, about 240. Checking the pages and rows takes the rest.
//! - A compaction: hashing the rows since the last one, as etcd does, about 90.
//! - A snapshot: AES-GCM 60, SHA-256 40, and sorting the index entries 35.
//! - A restore: about a restart, because it loads the new store before it installs it. LMDB's
//!   appends take another 130, and SHA-256 40.

mod counter;

use std::path::PathBuf;

use bramble::pb::etcdserverpb::{CompactionRequest, HashKvRequest};

use self::counter::Counter;
use super::Missed;
use super::kube_client::{self, Load};
use super::samples::{Generator, Sample, Samples, rounds};
use super::store::{Store, interleaved};
use super::targets::at_most;
use crate::support::measure::{Figures, env_number, env_var, wanted};
use crate::support::random::Random;
use crate::support::requests::{IntoOp as _, Revision as _, compact, key, put, then};
use crate::support::server::free_port;
use crate::support::snapshot::Snapshot;
use crate::support::{Etcdctl, Security, Server, Version, oracle};

/// The benchmark's name.
pub const NAME: &str = "costs-arm";

const KUBERNETES: Load = Load { writers: 32, objects: 1000, warm_up: 0, updates: 4000, lists: 20 };
const PUTS: usize = 100_000;
const VALUE_BYTES: usize = 100;
const PUTS_PER_TRANSACTION: usize = 100;
const NAMESPACES: usize = 50;

/// The name of each figure, its title, and the most instructions that the ARM64 binary may take, in
/// millions. Those limits only catch regressions.
pub const TASKS: [(&str, &str, f64); 8] = [
    (
        "kubernetes",
        "4,000 guarded updates of 2 kB with a watch, and 20 lists of 1,000 objects",
        600.0,
    ),
    ("put", "100,000 puts of 100 bytes, 100 in each transaction", 1050.0),
    ("read", "Read every key", 310.0),
    ("restart", "Restart", 420.0),
    ("hash", "HashKV", 105.0),
    ("compact", "The first compaction, which removes 4,000 rows", 200.0),
    ("snapshot", "Snapshot, on the server", 285.0),
    ("restore", "`snapshot restore`", 720.0),
];

/// A server on an instruction set.
#[derive(Clone, Copy)]
pub struct Column {
    pub title: &'static str,
    /// The name of the load in the samples.
    load: &'static str,
    store: Store,
    emulator: &'static str,
    /// The server, and the program that restores its snapshots.
    programs: fn() -> [PathBuf; 2],
}

const PI_5: &str = "qemu-aarch64 -cpu cortex-a76";

pub const COLUMNS: [Column; 3] = [
    Column {
        title: "Bramble",
        load: "arm64",
        store: Store::NoBackups,
        emulator: PI_5,
        programs: || ["ARM64_BIN"; 2].map(named_by),
    },
    Column {
        title: "etcd",
        load: "etcd",
        store: Store::EtcdGrpcOnly,
        emulator: PI_5,
        programs: || ["etcd-arm64", "etcdutl-arm64"].map(oracle),
    },
    Column {
        title: "Bramble on ARMv7",
        load: "armv7",
        store: Store::NoBackups,
        emulator: "qemu-arm -cpu cortex-a7",
        programs: || ["ARMV7_BIN"; 2].map(named_by),
    },
];

fn named_by(variable: &str) -> PathBuf {
    env_var(variable).unwrap_or_else(|| panic!("{variable} must name a binary")).into()
}

/// Runs the `costs-arm` benchmark.
pub fn run() -> Missed {
    let mut samples = Samples::create(NAME);
    let columns = Vec::from_iter(COLUMNS.into_iter().filter(|column| wanted(column.load)));
    for (round, column) in interleaved(&columns, rounds()) {
        samples.add(Sample {
            load: column.load.to_owned(),
            by: Generator::Kube,
            server: column.store,
            round,
            figures: column.measure(),
        });
    }
    let is_stored = samples.save(NAME);
    let check = |(name, title, max)| at_most(title, COLUMNS[0].figure(&samples, name), max);
    if is_stored { TASKS.into_iter().filter_map(check).collect() } else { Missed::new() }
}

impl Column {
    /// The millions of instructions of a task, or `None` if it was not measured.
    pub fn figure(self, samples: &Samples, task: &str) -> Option<f64> {
        samples.median(self.load, Generator::Kube, self.store, task)
    }

    fn measure(self) -> Figures {
        let counter = Counter::new(self.emulator);
        let [server, tool] = (self.programs)();
        let builder = Server::builder().security(Security::Mutual);
        let builder = match self.store {
            Store::EtcdGrpcOnly => builder
                .binary(counter.script("etcd", &server))
                .flag(format!("--listen-client-http-urls=https://127.0.0.1:{}", free_port())),
            _ => builder.binary(counter.script("bramble", &server)).packaged(),
        };
        let mut server = builder.start();
        let count = |task: &dyn Fn()| {
            counter.count_once_idle();
            let before = counter.count();
            task();
            counter.count_once_idle() - before
        };
        let keys = env_number("TOTAL").unwrap_or(PUTS);
        let kubernetes = count(&|| drop(kube_client::run(&server, KUBERNETES, |_, _| {})));
        let put = count(&|| put_keys(&server, keys));
        let read = count(&|| {
            let etcdctl = Etcdctl::new(Version::V37, &server);
            let found = etcdctl.stdout(&["get", "/registry/", "--prefix", "--write-out=json"]);
            assert!(found.contains(&format!("\"count\":{}", keys + KUBERNETES.objects as usize)));
        });
        server.terminate();
        server.restart();
        let restart = counter.count_once_idle();
        let client = server.client();
        let revision = client.call(&key("absent")).revision();
        let hash = count(&|| _ = client.call(&HashKvRequest { revision: 0 }));
        let compaction = CompactionRequest { physical: true, ..compact(revision) };
        let compact = count(&|| _ = client.call(&compaction));
        let before = counter.count();
        let saved = Snapshot::of(&server);
        let snapshot = counter.count_once_idle() - before;
        server.kill();
        saved
            .restore_with(&counter.script("tool", &tool), &Server::builder().prepare(), &[])
            .success();
        let counts = [kubernetes, put, read, restart, hash, compact, snapshot, counter.count()];
        let figure =
            |((name, ..), count): ((&str, _, _), u64)| (name.to_owned(), count as f64 / 1e6);
        TASKS.into_iter().zip(counts).map(figure).collect()
    }
}

fn put_keys(server: &Server, keys: usize) {
    let client = server.client();
    let mut random = Random::from_seed(1);
    let value_bytes = env_number("VALUE_BYTES").unwrap_or(VALUE_BYTES);
    for first in (0..keys).step_by(PUTS_PER_TRANSACTION) {
        let puts = (first..keys.min(first + PUTS_PER_TRANSACTION)).map(|n| {
            let key = format!("/registry/configmaps/team-{:03}/settings-{n:07}", n % NAMESPACES);
            put(key, random.bytes(value_bytes)).op()
        });
        client.call(&then(puts.collect()));
    }
}
