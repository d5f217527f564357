//! Runs clients and watchers against all members while faults are injected, and records every
//! response for [`crate::durability::linearizability`]. A client that gets no response moves on to
//! another member, unless the cluster gives each client one endpoint.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::LeaseRevokeRequest;

use crate::durability::linearizability::clients::{LoadClient, RunState};
use crate::durability::linearizability::record::Record;
use crate::durability::linearizability::round::StopOnPanic;
use crate::durability::linearizability::watchers::{TargetRevision, Watcher};
use crate::support::Code;
use crate::support::cluster::directory::{Directory, MemberConnection};
use crate::support::cluster::members::{Cluster, name, until_slowly};
use crate::support::cluster::net::Id;
use crate::support::random::Random;
use crate::support::requests::{Unary, grant};
use crate::support::wait::until;

/// Delay before the next connection attempt.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The number of concurrent clients, by kind.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// Clients that send requests.
    pub clients: usize,
    /// Clients that watch, in addition to the recorder, which watches all keys.
    pub watchers: usize,
}

/// A handle to the running load.
pub struct Load {
    stage: RunState,
    is_over: AtomicBool,
}

impl Load {
    /// Waits until the clients have issued `operations` more operations.
    pub fn wait_for(&self, operations: u64) {
        self.stage.wait_for(operations);
    }

    /// Heals the cluster, waits until it is ready under load, and ends the current epoch.
    ///
    /// Clients pause and all members converge. Afterwards, every request that got no response has
    /// either taken effect or never will.
    pub fn settle(&self, cluster: &mut Cluster) {
        cluster.heal();
        cluster.wait_ready();
        cluster.directory.close();
        self.stage.stop.store(true, Ordering::Relaxed);
        until("clients to pause", || cluster.directory.is_drained().then_some(()));
        // Peer messages in flight are now either lost or ordered before the proposals below.
        cluster.reset_connections();
        for member in cluster.running() {
            // A lease without keys leaves no trace in the key history.
            let id = i64::MAX - member as i64;
            propose(cluster, member, &grant(600, id), Code::FailedPrecondition);
            propose(cluster, member, &LeaseRevokeRequest { id }, Code::NotFound);
        }
        cluster.wait_converged();
        self.stage.stop.store(self.is_over.load(Ordering::Relaxed), Ordering::Relaxed);
        cluster.directory.start_epoch();
    }
}

/// Runs `inject_faults` while the cluster is under load, and returns the recorded history.
///
/// On return, all members are healthy and have the same state, and every watcher has received all
/// of its events.
pub fn under_load(
    cluster: &mut Cluster,
    workload: Workload,
    mut random: Random,
    inject_faults: impl FnOnce(&mut Cluster, &Load, &mut Random),
) -> Record {
    let started = Instant::now();
    let load = Load { stage: RunState::for_cluster(), is_over: AtomicBool::new(false) };
    let stage = &load.stage;
    let goal = TargetRevision::none();
    let mut players: Vec<LoadClient> =
        (0..workload.clients).map(|id| LoadClient::new(id, random.fork(), stage)).collect();
    let mut watchers: Vec<Watcher> =
        (0..workload.watchers).map(|id| Watcher::new(id, random.fork(), stage)).collect();
    let mut recorder = Watcher::recorder(stage);
    let mut closing = LoadClient::new(workload.clients, random.fork(), stage);
    let directory = cluster.directory.clone();
    let last_revision = thread::scope(|scope| {
        let _stop_on_panic = StopOnPanic(stage, &goal);
        for (number, watcher) in watchers.iter_mut().chain([&mut recorder]).enumerate() {
            let random = random.fork();
            let directory = &directory;
            let goal = &goal;
            scope.spawn(move || run_watcher(number, watcher, random, directory, goal));
        }
        for (number, player) in players.iter_mut().enumerate() {
            let random = random.fork();
            let directory = &directory;
            let load = &load;
            let goal = &goal;
            scope.spawn(move || run_client(number, player, random, directory, load, goal));
        }
        inject_faults(cluster, &load, &mut random);
        load.is_over.store(true, Ordering::Relaxed);
        load.settle(cluster);
        let MemberConnection { client, epoch, source } =
            directory.connect(&mut random, None).expect("all members are running");
        let last_revision = closing.finish(&client, epoch, source);
        goal.set(last_revision);
        last_revision
    });
    assert_eq!(
        cluster.wait_converged(),
        last_revision,
        "the revision changed after the load stopped"
    );
    println!("load ran for {:.1?}", started.elapsed());
    players.push(closing);
    Record::new(players, recorder, watchers, cluster.kills, last_revision)
}

/// Retries `request` at `member` until it is applied. `already_applied` is the status code which
/// shows that an earlier attempt succeeded and its response was lost.
fn propose<R: Unary>(cluster: &Cluster, member: Id, request: &R, already_applied: Code) {
    let mut last_error = String::new();
    until_slowly(&format!("{} to apply {}", name(member), R::PATH), || {
        match cluster.try_call(member, request) {
            Ok(_) => Some(()),
            Err(status) if status.code == already_applied => Some(()),
            Err(status) => {
                let error = format!("{status:?}");
                if error != last_error {
                    println!("{} fails {}: {error}", name(member), R::PATH);
                }
                last_error = error;
                None
            }
        }
    });
}

fn run_client(
    number: usize,
    player: &mut LoadClient,
    mut random: Random,
    directory: &Directory,
    load: &Load,
    goal: &TargetRevision,
) {
    while !load.is_over.load(Ordering::Relaxed) && !goal.is_aborted() {
        let visit = directory.connect_with_permit(number, &mut random);
        match &visit {
            Some((MemberConnection { client, epoch, source }, _)) => {
                player.run(client, *epoch, *source)
            }
            None => thread::sleep(RETRY_DELAY),
        }
    }
}

fn run_watcher(
    number: usize,
    watcher: &mut Watcher,
    mut random: Random,
    directory: &Directory,
    goal: &TargetRevision,
) {
    while !goal.is_aborted() {
        match directory.connect_as(number, &mut random, watcher.window()) {
            Some(MemberConnection { client, source, .. })
                if watcher.watch(&client, source, goal) =>
            {
                return;
            }
            _ => thread::sleep(RETRY_DELAY),
        }
    }
}
