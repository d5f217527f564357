//! One round: clients and watchers run against one data directory across many server restarts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bramble::pb::etcdserverpb::DefragmentRequest;

use crate::support::random::Random;
use crate::support::{Client, Server};

use super::clients::{LoadClient, RunState};
use super::history::ONE_SERVER;
use super::record::Record;
use super::watchers::{TargetRevision, Watcher};

/// The parameters of a round.
#[derive(Debug)]
pub struct Plan {
    /// Seed for all random choices.
    pub seed: u64,
    clients: usize,
    watchers: usize,
    /// Number of server starts.
    epochs: usize,
    /// Average number of operations per epoch.
    operations: u64,
}

impl Plan {
    /// A round of a few seconds.
    pub fn short(seed: u64) -> Plan {
        Plan { seed, clients: 10, watchers: 6, epochs: 5, operations: 900 }
    }

    /// A round of about a minute.
    pub fn long(seed: u64) -> Plan {
        Plan { seed, clients: 14, watchers: 9, epochs: 30, operations: 1_000 }
    }
}

/// Runs a round and returns its record.
pub fn run(plan: &Plan) -> Record {
    let mut random = Random::from_seed(plan.seed);
    let shared = RunState::new();
    let mut server = server(&mut random);
    let mut clients: Vec<LoadClient> =
        (0..plan.clients).map(|id| LoadClient::new(id, random.fork(), &shared)).collect();
    let mut watchers: Vec<Watcher> =
        (0..plan.watchers).map(|id| Watcher::new(id, random.fork(), &shared)).collect();
    watchers.push(Watcher::recorder(&shared));
    let last_epoch = plan.epochs - 1;
    let mut closing = LoadClient::new(plan.clients, random.fork(), &shared);
    let mut kills = 0;
    let mut last_revision = 0;
    for epoch in 0..plan.epochs {
        let goal = TargetRevision::none();
        std::thread::scope(|scope| {
            let _stop_on_panic = StopOnPanic(&shared, &goal);
            for watcher in &mut watchers {
                let client = connect(&server, watcher.window());
                let goal = &goal;
                scope.spawn(move || watcher.watch(&client, ONE_SERVER, goal));
            }
            let start_client = |load_client| {
                let client = connect(&server, None);
                scope.spawn(move || LoadClient::run(load_client, &client, epoch, ONE_SERVER))
            };
            let threads: Vec<_> = clients.iter_mut().map(start_client).collect();
            let load = plan.operations / 2 + random.below(plan.operations);
            shared.wait_for(load / 2);
            if random.below(2) == 0 {
                // Defragmentation copies the database concurrently with the load and possibly the
                // kill.
                let client = connect(&server, None);
                scope.spawn(move || drop(client.try_call(&DefragmentRequest {})));
            }
            shared.wait_for(load / 2);
            if epoch < last_epoch {
                kills += usize::from(stop_server(&mut server, &mut random));
                return;
            }
            shared.stop.store(true, Ordering::Relaxed);
            threads.into_iter().for_each(|threads| threads.join().unwrap());
            last_revision = closing.finish(&connect(&server, None), epoch, ONE_SERVER);
            goal.set(last_revision);
        });
        if epoch < last_epoch {
            kills += restart(&mut server, &mut random);
        }
    }
    let recorder = watchers.pop().expect("the recorder was pushed last");
    clients.push(closing);
    Record::new(clients, recorder, watchers, kills, last_revision)
}

/// Stops the clients and watchers on a panic, so that the thread scope can exit.
pub struct StopOnPanic<'a>(pub &'a RunState, pub &'a TargetRevision);

impl Drop for StopOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.stop.store(true, Ordering::Relaxed);
            self.1.abort();
        }
    }
}

/// Starts a server with a random checkpoint frequency.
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

/// Stops the server, usually with SIGKILL and otherwise with SIGTERM. Returns true for SIGKILL.
fn stop_server(server: &mut Server, random: &mut Random) -> bool {
    let is_kill = random.below(8) > 0;
    if is_kill {
        server.kill();
    } else {
        server.terminate();
    }
    is_kill
}

/// Restarts the server, first killing it up to twice during startup. Returns the number of kills.
fn restart(server: &mut Server, random: &mut Random) -> usize {
    let startup_kills = random.below(4).saturating_sub(1) as usize;
    for _ in 0..startup_kills {
        server.spawn();
        std::thread::sleep(Duration::from_micros(random.below(40_000)));
        server.kill();
    }
    server.restart();
    startup_kills
}

fn connect(server: &Server, window: Option<u32>) -> Client {
    match window {
        Some(window) => Client::connect_with_window(&server.target(), window)
            .expect("the server accepts a connection"),
        None => server.client(),
    }
}
