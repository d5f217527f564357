//! Clients and watches at all members at once, whatever happens to those, and everything that they were told, to be judged by
//! [`linearizable`](crate::durability::linearizability). Who gets no answer goes on with another member.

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

/// Before the next try to reach anybody.
const PAUSE: Duration = Duration::from_millis(10);

/// How many take part.
#[derive(Clone, Copy, Debug)]
pub struct Crowd {
    /// Clients that ask.
    pub clients: usize,
    /// Clients that watch, beside the one that watches everything.
    pub watchers: usize,
}

/// The load while it goes on.
pub struct Load {
    stage: Stage,
    is_over: AtomicBool,
}

impl Load {
    /// Waits until clients have asked so many times more.
    pub fn wait_for(&self, operations: u64) {
        self.stage.wait_for(operations);
    }

    /// Heals the cluster, which has to come to rest under load; then ends an epoch: clients pause, all members come to the same state,
    /// and what was asked before and not answered has happened by now, or never will.
    pub fn settle(&self, cluster: &mut Cluster) {
        cluster.heal();
        cluster.wait_ready();
        cluster.directory.close();
        self.stage.stop.store(true, Ordering::Relaxed);
        until("clients to pause", || cluster.directory.is_left().then_some(()));
        // What members still had to say to each other is lost, or comes before what they are asked now.
        cluster.tear();
        for member in cluster.running() {
            // A lease leaves no trace in the history of keys.
            let id = i64::MAX - member as i64;
            propose(cluster, member, &grant(600, id), Code::FailedPrecondition);
            propose(cluster, member, &LeaseRevokeRequest { id }, Code::NotFound);
        }
        cluster.agree();
        self.stage.stop.store(self.is_over.load(Ordering::Relaxed), Ordering::Relaxed);
        cluster.directory.begin_epoch();
    }
}

/// Brings trouble to a cluster under load. In the end everybody is well again and has the same state, and all watches have told
/// everything.
pub fn under_load(
    cluster: &mut Cluster,
    crowd: Crowd,
    mut random: Random,
    trouble: impl FnOnce(&mut Cluster, &Load, &mut Random),
) -> Record {
    let begun = Instant::now();
    let load = Load { stage: Stage::of_cluster(), is_over: AtomicBool::new(false) };
    let (stage, goal) = (&load.stage, Goal::none());
    let mut players: Vec<Player> = (0..crowd.clients).map(|id| Player::new(id, random.fork(), stage)).collect();
    let mut watchers: Vec<Watcher> = (0..crowd.watchers).map(|id| Watcher::new(id, random.fork(), stage)).collect();
    let mut recorder = Watcher::recorder(stage);
    let mut closing = Player::new(crowd.clients, random.fork(), stage);
    let directory = cluster.directory.clone();
    let last_revision = thread::scope(|scope| {
        let _everybody = StopOnPanic(stage, &goal);
        for watcher in watchers.iter_mut().chain([&mut recorder]) {
            let (random, directory, goal) = (random.fork(), &directory, &goal);
            scope.spawn(move || watch(watcher, random, directory, goal));
        }
        for player in &mut players {
            let (random, directory, load, goal) = (random.fork(), &directory, &load, &goal);
            scope.spawn(move || play(player, random, directory, load, goal));
        }
        trouble(cluster, &load, &mut random);
        load.is_over.store(true, Ordering::Relaxed);
        load.settle(cluster);
        let Contact { client, epoch, source } = directory.connect(&mut random, None).expect("everybody runs");
        let last_revision = closing.close(&client, epoch, source);
        goal.set(last_revision);
        last_revision
    });
    assert_eq!(cluster.agree(), last_revision, "nobody has written since");
    println!("played in {:.1?}", begun.elapsed());
    players.push(closing);
    Record::new(players, recorder, watchers, cluster.kills, last_revision)
}

/// Asks until it is done; `done_before`: how a member says that an earlier try, whose answer was lost, has done it.
fn propose<R: Unary>(cluster: &Cluster, member: Id, request: &R, done_before: Code) {
    patiently("a member to propose", || match cluster.ask(member, request) {
        Ok(_) => Some(()),
        Err(status) => (status.code == done_before).then_some(()),
    });
}

fn play(player: &mut Player, mut random: Random, directory: &Directory, load: &Load, goal: &Goal) {
    while !load.is_over.load(Ordering::Relaxed) && !goal.is_given_up() {
        let visit = directory.visit(&mut random);
        match &visit {
            Some((Contact { client, epoch, source }, _)) => player.play(client, *epoch, *source),
            None => thread::sleep(PAUSE),
        }
    }
}

fn watch(watcher: &mut Watcher, mut random: Random, directory: &Directory, goal: &Goal) {
    while !goal.is_given_up() {
        match directory.connect(&mut random, watcher.window()) {
            Some(Contact { client, source, .. }) if watcher.watch(&client, source, goal) => return,
            _ => thread::sleep(PAUSE),
        }
    }
}
