//! A round: clients and watches against one data directory, from its beginning to its end, over many starts of the server.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bramble::pb::etcdserverpb::DefragmentRequest;

use crate::support::random::Random;
use crate::support::{Client, Server};

use super::clients::{Player, Stage};
use super::history::ONE_SERVER;
use super::record::Record;
use super::watchers::{Goal, Watcher};

/// How a round is played.
#[derive(Debug)]
pub struct Plan {
    /// What chance does.
    pub seed: u64,
    clients: usize,
    watchers: usize,
    /// Starts of the server.
    epochs: usize,
    /// Operations between two starts, about.
    operations: u64,
}

impl Plan {
    /// A few seconds.
    pub fn short(seed: u64) -> Plan {
        Plan { seed, clients: 10, watchers: 6, epochs: 5, operations: 900 }
    }

    /// A minute or so.
    pub fn long(seed: u64) -> Plan {
        Plan { seed, clients: 14, watchers: 9, epochs: 30, operations: 1_000 }
    }
}

/// Plays a round.
pub fn play(plan: &Plan) -> Record {
    let mut random = Random::from_seed(plan.seed);
    let stage = Stage::new();
    let mut server = server(&mut random);
    let mut players: Vec<Player> = (0..plan.clients).map(|id| Player::new(id, random.fork(), &stage)).collect();
    let mut watchers: Vec<Watcher> = (0..plan.watchers).map(|id| Watcher::new(id, random.fork(), &stage)).collect();
    watchers.push(Watcher::recorder(&stage));
    let last_epoch = plan.epochs - 1;
    let mut closing = Player::new(plan.clients, random.fork(), &stage);
    let (mut kills, mut last_revision) = (0, 0);
    for epoch in 0..plan.epochs {
        let goal = Goal::none();
        std::thread::scope(|scope| {
            let _everybody = StopOnPanic(&stage, &goal);
            for watcher in &mut watchers {
                let (client, goal) = (connect(&server, watcher.window()), &goal);
                scope.spawn(move || watcher.watch(&client, ONE_SERVER, goal));
            }
            let play = |player| {
                let client = connect(&server, None);
                scope.spawn(move || Player::play(player, &client, epoch, ONE_SERVER))
            };
            let playing: Vec<_> = players.iter_mut().map(play).collect();
            let load = plan.operations / 2 + random.below(plan.operations);
            stage.wait_for(load / 2);
            if random.below(2) == 0 {
                // Copies the database beside the load, and beside the kill that may come.
                let client = connect(&server, None);
                scope.spawn(move || drop(client.try_call(&DefragmentRequest {})));
            }
            stage.wait_for(load / 2);
            if epoch < last_epoch {
                kills += usize::from(end(&mut server, &mut random));
                return;
            }
            stage.stop.store(true, Ordering::Relaxed);
            playing.into_iter().for_each(|playing| playing.join().unwrap());
            last_revision = closing.close(&connect(&server, None), epoch, ONE_SERVER);
            goal.set(last_revision);
        });
        if epoch < last_epoch {
            kills += restart(&mut server, &mut random);
        }
    }
    let recorder = watchers.pop().expect("it was the last to come");
    players.push(closing);
    Record::new(players, recorder, watchers, kills, last_revision)
}

/// A failure here does not leave the others playing for ever.
pub struct StopOnPanic<'a>(pub &'a Stage, pub &'a Goal);

impl Drop for StopOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.stop.store(true, Ordering::Relaxed);
            self.1.give_up();
        }
    }
}

/// One that checkpoints all the time, or now and then, or hardly ever.
fn server(random: &mut Random) -> Server {
    let snapshot_count = [1, 3, 20, 10_000][random.below(4) as usize];
    Server::builder()
        .flag(format!("--snapshot-count={snapshot_count}"))
        .flag("--heartbeat-interval=100")
        .flag("--election-timeout=1000")
        .flag("--watch-progress-notify-interval=100ms")
        .flag("--max-request-bytes=400000")
        .start()
}

/// Mostly by SIGKILL; says whether it was that.
fn end(server: &mut Server, random: &mut Random) -> bool {
    let is_kill = random.below(8) > 0;
    if is_kill {
        server.kill();
    } else {
        server.terminate();
    }
    is_kill
}

/// Starts it, and sometimes kills it while it is still starting. Gives the number of those kills.
fn restart(server: &mut Server, random: &mut Random) -> usize {
    let stillborn = random.below(4).saturating_sub(1) as usize;
    for _ in 0..stillborn {
        server.spawn();
        std::thread::sleep(Duration::from_micros(random.below(40_000)));
        server.kill();
    }
    server.restart();
    stillborn
}

fn connect(server: &Server, window: Option<u32>) -> Client {
    match window {
        Some(window) => Client::connect_with_window(&server.target(), window).expect("the server accepts a connection"),
        None => server.client(),
    }
}
