//! Measures an owner's tasks at kube-apiserver, with each of k3s's stores on a simulated SD card.
//!
//! It needs root, and takes about 50 minutes. A real kube-apiserver uses each store with k3s's
//! settings (`wear/switch/mod.rs`), and Bramble with those of a default switch. No
//! controller runs. Each load has a new store. `LOADS` selects among:
//!
//! - `create`: one client creates Deployments for 10 s, and then 16 do, each over its own
//!   connection. The store is idle for 7 s before each task.
//! - `card-limit`: the same, with only Bramble's WAL on the card, and 20 spare segments prepared
//!   beforehand. The checkpoint is in memory.
//! - `limit`: the same, with all of Bramble's data in memory.
//! - `long`: 16 clients create Deployments for 60 s.
//! - `pull`: one client creates Deployments for 30 s, while files of 20 MB are written and synced
//!   on the card, as in an image pull.
//! - `start`: the store gets 30 MB of random Secrets of 100 kB, and then 300 MB. Each time, both
//!   programs are killed, and the store's files leave the page cache. The time runs from the
//!   store's start until kube-apiserver is ready. Bramble takes a backup before it is killed, and
//!   then finds a new boot id. kine runs its default `VACUUM` on SQLite, and etcd is defragmented,
//!   as k3s does at each start.
//!
//! # Gates
//!
//! Bramble must reach 90% of the card's limit with one client. That client's request takes a flush
//! plus kube-apiserver's own time, so no store that syncs each write can exceed the limit.
//!
//! 16 clients do not reach 90% over their 10 s in every round. Their gate covers only the first
//! 4,000 Deployments, so it catches regressions, and is not a result to publish. That is about the
//! size of a burst for which Bramble puts a checkpoint off, whereas the size of the whole task
//! depends on the processor.
//!
//! After that, checkpoints and new WAL segments share the card with the syncs. Writing them in
//! steps of 32 KiB instead of 256, pauses between the steps, and syncs without the group commit's
//! delay do not raise the rate of `long`.

mod clients;

use std::path::Path;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::DefragmentRequest;
use bramble_core::wal;

use crate::Missed;
use crate::backup_log::back_up;
use crate::samples::{Generator, Sample, Samples, rounds};
use crate::sd_card::Card;
use crate::store::Store;
use crate::support::Server;
use crate::support::corruption::change_boot_id;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::measure::{Figures, wanted};
use crate::support::wait::until;
use crate::targets::{self, at_least, at_most, ratio};
use crate::wear::switch::Setup;

/// The benchmark's name.
pub const NAME: &str = "apiserver";
/// The load that creates Deployments on the card.
pub const CREATE: &str = "create";
/// The same with Bramble's data in memory, so that kube-apiserver is the limit.
pub const LIMIT: &str = "limit";
/// The same with only Bramble's WAL on the card, and enough spares for it, so that a request waits
/// only for its own sync.
pub const CARD_LIMIT: &str = "card-limit";
/// The load that creates Deployments on the card for [`LONG_TIME`].
pub const LONG: &str = "long";
/// The load that creates Deployments during an image pull.
pub const PULL: &str = "pull";
/// The load that starts after a power cut.
pub const START: &str = "start";

/// Bramble has the settings of a default switch.
pub const SETUPS: [Setup; 4] = [Setup::Durable, Setup::Before, Setup::Etcd, Setup::T4];
const CLIENTS: usize = 16;
const WARM_UP: Duration = Duration::from_secs(2);
const TASK_TIME: Duration = Duration::from_secs(10);
const LONG_TIME: Duration = Duration::from_secs(60);
/// The idle time before each task, in which a store may finish its background work.
const REST: Duration = Duration::from_secs(7);
/// More WAL segments than the tasks fill.
const PREPARED_SPARES: u64 = 20;
/// One request can wait for seconds during a pull.
const PULL_TIME: Duration = Duration::from_secs(30);
const STORED_MEGABYTES: [usize; 2] = [30, 300];

/// Runs the `apiserver` benchmark.
pub fn run() -> Missed {
    let mut samples = Samples::create(NAME);
    for round in 0..rounds() {
        let mut measure = |load: &str, setup: Setup, task: fn(Setup) -> Figures| {
            let server = setup.store();
            if wanted(&format!("{load}-{server:?}")) {
                samples.add(Sample {
                    load: load.into(),
                    by: Generator::Kube,
                    server,
                    round,
                    figures: task(setup),
                });
            }
        };
        measure(LIMIT, Setup::Durable, create_in_memory);
        measure(CARD_LIMIT, Setup::Durable, create_at_card_limit);
        for setup in SETUPS.into_iter().cycle().skip(round).take(SETUPS.len()) {
            measure(CREATE, setup, create_on_card);
            measure(LONG, setup, create_for_long);
            measure(PULL, setup, create_during_pull);
            measure(START, setup, start_after_power_cut);
        }
    }
    samples.save(NAME);
    missed_targets(&samples)
}

fn missed_targets(samples: &Samples) -> Missed {
    let median =
        |load, store: Store, figure: &str| samples.median(load, Generator::Kube, store, figure);
    let versus = |load, store, figure: &str| {
        ratio(median(load, Store::Bramble, figure), median(load, store, figure))
    };
    let share = |figure| {
        ratio(median(CREATE, Store::Bramble, figure), median(CARD_LIMIT, Store::Bramble, figure))
    };
    let mut missed = vec![
        at_least(
            "regression gate: the first 4,000 Deployments, share of the card's limit",
            share("many_first_rate"),
            targets::SHARE_OF_CARD_LIMIT,
        ),
        at_most(
            "their slowest request, times etcd's",
            versus(CREATE, Store::Etcd, "many_slowest_s"),
            targets::SLOWEST_FACTOR,
        ),
        at_least(
            "one client, share of the card's limit",
            share("one_rate"),
            targets::SHARE_OF_CARD_LIMIT,
        ),
        at_least(
            "one client beside a pull, times etcd's rate",
            versus(PULL, Store::Etcd, "pull_rate"),
            targets::PULL_FACTOR,
        ),
    ];
    for megabytes in STORED_MEGABYTES {
        for (store, factor) in [(Store::Etcd, 1.0), (Store::Kine, targets::START_FACTOR_OF_SQLITE)]
        {
            let title = format!("start with {megabytes} MB, times that of {}", store.name());
            missed.push(at_most(
                &title,
                versus(START, store, &format!("ready_{megabytes}_s")),
                factor,
            ));
        }
    }
    missed.into_iter().flatten().collect()
}

/// Starts a store in `dir`, and an apiserver on it.
fn start(setup: Setup, dir: &Path) -> (Server, ControlPlane) {
    serve(setup, setup.start_server(dir))
}

/// Starts an apiserver on `server`.
fn serve(setup: Setup, server: Server) -> (Server, ControlPlane) {
    let plane = ControlPlane::start_apiserver_only(&setup.endpoint(&server), &[]);
    until("the default namespace", || plane.api().get("/api/v1/namespaces/default").ok());
    // From its first backup on, a member keeps its WAL.
    if setup.store() == Store::Bramble {
        back_up(&server);
    }
    (server, plane)
}

fn create(plane: &ControlPlane) -> Figures {
    let api = plane.api();
    clients::create_deployments(&api, "warm-up", 1, WARM_UP);
    std::thread::sleep(REST);
    let mut figures = clients::create_deployments(&api, "one", 1, TASK_TIME);
    std::thread::sleep(REST);
    figures.extend(clients::create_deployments(&api, "many", CLIENTS, TASK_TIME));
    figures
}

fn create_in_memory(setup: Setup) -> Figures {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let (_server, plane) = start(setup, dir.path());
    create(&plane)
}

fn create_at_card_limit(setup: Setup) -> Figures {
    let card = Card::mount(setup.mount_options());
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let wal_dir = card.path().join("wal");
    let mut server = setup.start_server_with(
        Server::builder().flag(format!("--wal-dir={}", wal_dir.display())),
        dir.path(),
    );
    server.terminate();
    let zeros = vec![0; usize::try_from(wal::Options::default().segment_bytes).unwrap()];
    for number in 1..=PREPARED_SPARES {
        std::fs::write(wal_dir.join(format!("{:016x}.spare", number << 8)), &zeros).unwrap();
    }
    card.empty_caches();
    server.restart();
    let (_server, plane) = serve(setup, server);
    card.at_its_speed(|| create(&plane))
}

fn create_on_card(setup: Setup) -> Figures {
    let card = Card::mount(setup.mount_options());
    let (_server, plane) = start(setup, card.path());
    card.at_its_speed(|| create(&plane))
}

fn create_for_long(setup: Setup) -> Figures {
    let card = Card::mount(setup.mount_options());
    let (_server, plane) = start(setup, card.path());
    let api = plane.api();
    clients::create_deployments(&api, "warm-up", 1, WARM_UP);
    card.at_its_speed(|| clients::create_deployments(&api, "long", CLIENTS, LONG_TIME))
}

/// Uses a new store, because one that defers its writes would still be paying for an earlier task.
fn create_during_pull(setup: Setup) -> Figures {
    let card = Card::mount(setup.mount_options());
    let (_server, plane) = start(setup, card.path());
    let api = plane.api();
    clients::create_deployments(&api, "warm-up", 1, WARM_UP);
    card.at_its_speed(|| {
        card.during_image_pull(|| clients::create_deployments(&api, "pull", 1, PULL_TIME))
    })
}

fn start_after_power_cut(setup: Setup) -> Figures {
    let card = Card::mount(setup.mount_options());
    let (mut server, mut plane) = start(setup, card.path());
    let mut figures = Figures::new();
    let mut stored = 0;
    for megabytes in STORED_MEGABYTES {
        clients::create_secrets(&plane.api(), stored..megabytes);
        stored = megabytes;
        // A store of this size is older than one interval of the backups.
        if setup.store() == Store::Bramble {
            back_up(&server);
        }
        plane.stop_components();
        server.kill();
        if setup.store() == Store::Bramble {
            change_boot_id(server.data_dir());
        }
        card.empty_caches();
        card.at_its_speed(|| {
            let begin = Instant::now();
            setup.restart_server(&mut server);
            figures.insert(format!("store_{megabytes}_s"), begin.elapsed().as_secs_f64());
            // k3s defragments its embedded etcd at each start.
            if setup == Setup::Etcd {
                server.client().call(&DefragmentRequest {});
                figures
                    .insert(format!("defragmented_{megabytes}_s"), begin.elapsed().as_secs_f64());
            }
            plane.start_apiserver(&setup.endpoint(&server), &[]);
            figures.insert(format!("ready_{megabytes}_s"), begin.elapsed().as_secs_f64());
        });
    }
    figures
}
