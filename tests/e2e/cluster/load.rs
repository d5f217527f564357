//! Runs clients and watchers against all members while faults are injected, and records every
//! response for [`crate::durability::linearizability`]. A client that gets no response moves on to
//! another member.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::LeaseRevokeRequest;

use crate::durability::linearizability::clients::{Player, Stage};
use crate::durability::linearizability::record::Record;
use crate::durability::linearizability::round::StopOnPanic;
use crate::durability::linearizability::watchers::{Goal, Watcher};
use crate::support::Code;
use crate::support::cluster::directory::{Contact, Directory};
use crate::support::cluster::members::{Cluster, patiently};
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
    stage: Stage,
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
        until("clients to pause", || cluster.directory.is_left().then_some(()));
        // Peer messages in flight are now either lost or ordered before the proposals below.
        cluster.tear();
        for member in cluster.running() {
            // A lease without keys leaves no trace in the key history.
            let id = i64::MAX - member as i64;
            propose(cluster, member, &grant(600, id), Code::FailedPrecondition);
            propose(cluster, member, &LeaseRevokeRequest { id }, Code::NotFound);
        }
        cluster.agree();
        self.stage.stop.store(self.is_over.load(Ordering::Relaxed), Ordering::Relaxed);
        cluster.directory.begin_epoch();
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
    let load = Load { stage: Stage::of_cluster(), is_over: AtomicBool::new(false) };
    let (stage, goal) = (&load.stage, Goal::none());
    let mut players: Vec<Player> = (0..workload.clients).map(|id| Player::new(id, random.fork(), stage)).collect();
    let mut watchers: Vec<Watcher> = (0..workload.watchers).map(|id| Watcher::new(id, random.fork(), stage)).collect();
    let mut recorder = Watcher::recorder(stage);
    let mut closing = Player::new(workload.clients, random.fork(), stage);
    let directory = cluster.directory.clone();
    let last_revision = thread::scope(|scope| {
        let _stop_on_panic = StopOnPanic(stage, &goal);
        for watcher in watchers.iter_mut().chain([&mut recorder]) {
            let (random, directory, goal) = (random.fork(), &directory, &goal);
            scope.spawn(move || run_watcher(watcher, random, directory, goal));
        }
        for player in &mut players {
            let (random, directory, load, goal) = (random.fork(), &directory, &load, &goal);
            scope.spawn(move || run_client(player, random, directory, load, goal));
        }
        inject_faults(cluster, &load, &mut random);
        load.is_over.store(true, Ordering::Relaxed);
        load.settle(cluster);
        let Contact { client, epoch, source } = directory.connect(&mut random, None).expect("all members are running");
        let last_revision = closing.close(&client, epoch, source);
        goal.set(last_revision);
        last_revision
    });
    assert_eq!(cluster.agree(), last_revision, "the revision changed after the load stopped");
    println!("load ran for {:.1?}", started.elapsed());
    players.push(closing);
    Record::new(players, recorder, watchers, cluster.kills, last_revision)
}

/// Retries `request` at `member` until it is applied. `already_applied` is the status code which
/// shows that an earlier attempt succeeded and its response was lost.
fn propose<R: Unary>(cluster: &Cluster, member: Id, request: &R, already_applied: Code) {
    patiently("a member to propose", || match cluster.ask(member, request) {
        Ok(_) => Some(()),
        Err(status) => (status.code == already_applied).then_some(()),
    });
}

fn run_client(player: &mut Player, mut random: Random, directory: &Directory, load: &Load, goal: &Goal) {
    while !load.is_over.load(Ordering::Relaxed) && !goal.is_given_up() {
        let visit = directory.visit(&mut random);
        match &visit {
            Some((Contact { client, epoch, source }, _)) => player.play(client, *epoch, *source),
            None => thread::sleep(RETRY_DELAY),
        }
    }
}

fn run_watcher(watcher: &mut Watcher, mut random: Random, directory: &Directory, goal: &Goal) {
    while !goal.is_given_up() {
        match directory.connect(&mut random, watcher.window()) {
            Some(Contact { client, source, .. }) if watcher.watch(&client, source, goal) => return,
            _ => thread::sleep(RETRY_DELAY),
        }
    }
}
