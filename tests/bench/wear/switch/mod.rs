//! Compares a single k3s server before and after `bramble k3s switch`.
//!
//! Neither k3s nor the command runs. Each [`Setup`] gives their settings to a real store and a real
//! control plane with one Node. It is started once for each [`Load`], and once for the [`probes`],
//! which leave large objects behind and may end the control plane.
//!
//! The benchmark needs root. With `MINUTES=10` it takes about 35 minutes, because all rounds run at
//! once.
//!
//! # Setups
//!
//! - SQLite: kine with its default SQLite settings, on a Unix socket that only root may open, and
//!   no elections. One column has `commit=30`.
//! - etcd: mutual TLS and `--snapshot-count=10000`, and four elections, each renewed every 2 s.
//! - t4: kine with t4's defaults, on the same kind of socket as SQLite, and the same four
//!   elections, which kine asks k3s for.
//! - Bramble (`switch`): the package's settings with `--max-request-bytes=2101248` and mutual TLS,
//!   with backups to the same device. Only k3s's own election remains, with
//!   `src/commands/board/model/k3s/election.env`.
//! - Low wear (`switch --low-wear`): the same, with `commit=30` and
//!   `src/commands/board/model/service/low_wear.env`.
//!
//! Every volume has `noatime`. kine runs as a process of its own, whereas k3s links it in. As in
//! the source of k3s 1.35, the apiserver compacts it every five minutes.
//!
//! An additional kube-scheduler stands in for k3s's own election: it holds a client-go election
//! with the same timings. For etcd and t4, another stands in for that of the cloud controller
//! manager. No kubelet runs. The benchmark updates the Node's Lease every 10 s and its status every
//! five minutes. None of k3s's add-ons runs.
//!
//! # Loads
//!
//! An idle board has no Pods. One that is lived in has these [`workloads`]:
//!
//! - a CronJob that runs a Pod every minute;
//! - an autoscaler that reports every 15 s, and rescales a Deployment every five minutes;
//! - three operators, each of which renews a Lease every 2 s and updates a status every 30 s.
//!
//! # Wear
//!
//! Wear is counted as in the `wear` benchmark, with these differences:
//!
//! - Each store first gets 1000 writes, because kine never compacts the last 1000 revisions. The
//!   count starts ten minutes later, after the first compaction.
//! - With `--low-wear`, a WAL segment lasts longer than the run. The count therefore lacks its
//!   rotation, which takes about six flushes.
//! - kine's shutdown is not counted, because it checkpoints SQLite's WAL after every compaction.
//!   That favours t4, whose deferred writes count only if they fall into the run.

mod node;
mod probes;
mod setup;
mod workloads;

use std::time::Duration;

use bramble::pb::etcdserverpb::DefragmentRequest;
use serde_json::json;

use self::node::Node;
pub use self::setup::Setup;
use self::workloads::Workloads;
use super::idle::HISTORY;
use super::locked::LockedFile;
use super::{Instance, writeback};
use crate::Missed;
use crate::backup_log::back_up;
use crate::flash::minutes;
use crate::samples::{Generator, Sample, Samples, rounds};
use crate::store::{Store, interleaved};
use crate::support::kubernetes::api::Api;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::kubernetes::kubectl::{name, revision};
use crate::support::measure::{Figures, wanted};
use crate::support::wait::{DEADLINE, until_within};
use crate::targets::{self, at_most, ratio};

/// The benchmark's name.
pub const NAME: &str = "k3s-switch";

/// The time until the apiserver's first compaction, which removes far more revisions than later
/// ones.
const LEAD_IN: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The Kubernetes workload during a wear measurement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Load {
    Idle,
    LivedIn,
}

impl Load {
    /// The name of the load in the samples.
    fn name(self, setup: Setup) -> String {
        match self {
            Load::Idle => setup.load().to_owned(),
            Load::LivedIn => format!("lived-in {}", setup.load()),
        }
    }
}

/// Runs the `k3s-switch` benchmark.
pub fn run() -> Missed {
    let length = minutes();
    let cases = [Load::Idle, Load::LivedIn].map(|load| Setup::ALL.map(|setup| (setup, load)));
    let mut cases = cases.as_flattened().to_vec();
    cases.retain(|(setup, load)| wanted(&load.name(*setup)));
    let mut samples = Samples::create(NAME);

    let idle = cases.iter().filter(|(_, load)| *load == Load::Idle);
    let boards = Vec::from_iter(idle.map(|(setup, _)| Board::start(*setup)));
    println!("probing {} control planes", boards.len());
    let probed = in_parallel(boards, probes::run);

    // The loads are light, so all rounds run at once.
    let turns = Vec::from_iter(interleaved(&cases, rounds()));
    let _binaries =
        Vec::from_iter(cases.iter().map(|(setup, _)| LockedFile::new(&setup.store().binary())));
    let start =
        |(_, (setup, load)): &(usize, (Setup, Load))| (Board::start_with_history(*setup), *load);
    let boards = turns.iter().map(start).collect();
    println!("measuring their wear for {:.0?}", LEAD_IN.min(length) + length);
    let worn = in_parallel(boards, |(board, load)| board.measure_wear(load, length));

    // The probes count as part of the first round, which begins with the idle boards.
    let mut probed = probed.into_iter();
    for ((round, (setup, load)), mut figures) in turns.into_iter().zip(worn) {
        figures.extend(probed.next().unwrap_or_default());
        samples.add(Sample {
            load: load.name(setup),
            by: Generator::Light,
            server: setup.store(),
            round,
            figures,
        });
    }
    samples.save(NAME);
    missed_targets(&samples)
}

fn missed_targets(samples: &Samples) -> Missed {
    let limits = [
        (Setup::Durable, Load::Idle, "gb_per_day", targets::SHARE_OF_BYTES),
        (Setup::Durable, Load::LivedIn, "gb_per_day", targets::SHARE_OF_BYTES),
        (Setup::LowWear, Load::Idle, "gb_per_day", targets::LOW_WEAR_SHARE_OF_BYTES),
        (Setup::LowWear, Load::Idle, "flushes_per_minute", targets::LOW_WEAR_SHARE_OF_FLUSHES),
    ];
    let check = |(setup, load, name, max): (Setup, Load, &str, f64)| {
        let of = |setup| figure(samples, setup, load, name);
        let title = format!("{}: {name}, as a share of SQLite's", load.name(setup));
        at_most(&title, ratio(of(setup), of(Setup::Before)), max)
    };
    let exposure = figure(samples, Setup::Durable, Load::Idle, "exposes_secrets");
    let exposed = at_most("Secrets that another user can read", exposure, 0.0);
    limits.into_iter().filter_map(check).chain(exposed).collect()
}

/// A figure of a setup, or `None` if it was not measured.
pub fn figure(samples: &Samples, setup: Setup, load: Load, name: &str) -> Option<f64> {
    samples.median(&load.name(setup), Generator::Light, setup.store(), name)
}

/// The setups that `samples` has.
pub fn measured(samples: &Samples) -> Vec<Setup> {
    Setup::ALL
        .into_iter()
        .filter(|setup| figure(samples, *setup, Load::Idle, "minutes").is_some())
        .collect()
}

fn in_parallel<B: Send>(boards: Vec<B>, measure: impl Fn(B) -> Figures + Sync) -> Vec<Figures> {
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            boards.into_iter().map(|board| scope.spawn(|| measure(board))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a measurement has failed")).collect()
    })
}

/// A running setup. The fields are in drop order.
struct Board {
    setup: Setup,
    node: Node,
    plane: ControlPlane,
    instance: Instance,
}

impl Board {
    fn start(setup: Setup) -> Board {
        let instance = setup.start_store();
        let plane = setup.start_control_plane(&instance.server);
        let node = Node::register(&plane.api());
        wait_for_controller_manager(&plane.api());
        Board { setup, node, plane, instance }
    }

    /// Starts a board that has made enough writes for kine to compact, and for Bramble to reuse its
    /// WAL segments.
    fn start_with_history(setup: Setup) -> Board {
        let board = Board::start(setup);
        let api = board.plane.api();
        api.create(CONFIG_MAPS, &json!({"metadata": {"name": "history"}})).unwrap();
        for n in 0..HISTORY {
            // The padding gives the ConfigMap about the size of a Lease.
            api.patch(
                &format!("{CONFIG_MAPS}/history"),
                &json!({"data": {"n": format!("{n:0250}")}}),
            )
            .unwrap();
        }
        if setup.store() == Store::Bramble {
            // This writes a checkpoint.
            board.instance.server.client().call(&DefragmentRequest {});
            back_up(&board.instance.server);
        }
        board.instance.device.volume.settle();
        board
    }

    fn measure_wear(mut self, load: Load, length: Duration) -> Figures {
        let api = self.plane.api();
        let current_revision = || revision(&api.get(CONFIG_MAPS).unwrap());
        let workloads = (load == Load::LivedIn).then(|| Workloads::start(&api));
        let writeback = writeback::start(&self.instance.device.volume);
        std::thread::sleep(LEAD_IN.min(length));
        let first_revision = current_revision();
        let window = self.instance.count(length);
        let revisions = current_revision() - first_revision;
        self.plane.assert_running();
        self.node.assert_ready();
        if let Some(workloads) = &workloads {
            workloads.assert_working();
        }
        drop((workloads, writeback, self.node, self.plane));

        let mut figures = self.instance.finish(&window);
        figures.insert(
            "revisions_per_minute".to_owned(),
            60.0 * revisions as f64 / window.took.as_secs_f64(),
        );
        figures
    }
}

/// Waits until the controller manager has given a new namespace its service account.
fn wait_for_controller_manager(api: &Api) {
    let namespace =
        until_within("the apiserver to create a namespace", DEADLINE, POLL_INTERVAL, || {
            api.create("/api/v1/namespaces", &json!({"metadata": {"generateName": "probe-"}})).ok()
        });
    let account = format!("/api/v1/namespaces/{}/serviceaccounts/default", name(&namespace));
    until_within(
        "the controller manager to create a service account",
        DEADLINE,
        POLL_INTERVAL,
        || api.get(&account).ok(),
    );
}
