//! Runs a server through repeated crashes, and keeps the ledger of what its clients observed.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{HashKvRequest, LeaseLeasesRequest};

use super::ledger::{Hash, Ledger, Observations};
use super::load::{self, Load, Progress, Writer};
use crate::support::Server;
use crate::support::random::Random;
use crate::support::wait::until;

/// A server that is killed and restarted repeatedly.
pub struct Campaign {
    /// The server.
    pub server: Server,
    /// The clients' observations.
    pub ledger: Ledger,
    random: Random,
    starts: Vec<Duration>,
}

impl Campaign {
    /// Starts a campaign on a running server with an empty store.
    pub fn new(server: Server, random: Random) -> Campaign {
        Campaign { server, ledger: Ledger::new(), random, starts: Vec::new() }
    }

    /// Runs the load concurrently with `end`, which must stop the server and return its own
    /// observations.
    pub fn run_load(
        &mut self,
        load: Load,
        end: impl FnOnce(&mut Server, &mut Random, &Progress) -> Observations,
    ) {
        let leases = self.ledger.leases.iter().map(|(id, lease)| (*id, lease.ttl)).collect();
        let progress = Progress::new(self.ledger.verified, leases);
        let random = &mut self.random;
        let server = &mut self.server;
        let from = self.ledger.verified + 1;
        let compacted = self.ledger.compacted;
        let logs =
            std::thread::scope(|scope| {
                let watching = server.client();
                let reading = server.client();
                let maintaining = server.client();
                let writer = |_| Writer::new(server.client(), random.fork(), load, &progress);
                let writers: Vec<Writer> = (0..load.writers).map(writer).collect();
                let mut threads: Vec<_> =
                    writers.into_iter().map(|writer| scope.spawn(|| writer.run())).collect();
                let mut read = random.fork();
                let mut maintain = random.fork();
                let progress = &progress;
                threads.push(scope.spawn(move || load::watch(&watching, from, progress)));
                threads.push(scope.spawn(move || load::read(&reading, &mut read)));
                threads.push(scope.spawn(move || {
                    load::maintain(&maintaining, &mut maintain, compacted, progress)
                }));
                let last = catch_unwind(AssertUnwindSafe(|| end(server, random, progress)))
                    .unwrap_or_else(|failed| {
                        // The scope waits for the clients, which stop only when the server does.
                        if !server.has_exited() {
                            server.kill();
                        }
                        resume_unwind(failed)
                    });
                let mut logs: Vec<Observations> =
                    threads.into_iter().map(|thread| thread.join().unwrap()).collect();
                logs.push(last);
                logs
            });
        self.ledger.tally.kills += 1;
        self.ledger.add(logs);
    }

    /// Restarts the server and verifies the store against the ledger.
    pub fn restart(&mut self) {
        let started = Instant::now();
        self.server.restart();
        self.starts.push(started.elapsed());
        self.ledger.verify(&self.server.client(), &mut self.random);
    }

    /// Kills the idle server and checks that the hashes of its history are unchanged.
    pub fn kill_idle(&mut self) {
        let client = self.server.client();
        let between = (self.ledger.verified - self.ledger.compacted).max(1) as u64;
        for _ in 0..10 {
            let revision = self.ledger.compacted + 1 + self.random.below(between) as i64;
            let Ok(response) = client.try_call(&HashKvRequest { revision }) else { continue };
            self.ledger.hashes.push(Hash {
                revision,
                compacted: response.compact_revision,
                hash: response.hash,
            });
        }
        self.server.kill();
        self.ledger.tally.kills += 1;
        self.restart();
    }

    /// Waits for all short leases to expire, and checks that their keys are deleted.
    pub fn await_lease_expiry(&mut self) {
        let client = self.server.client();
        until("leases to expire", || {
            let listed = client.call(&LeaseLeasesRequest {}).leases;
            let can_expire =
                |id: &i64| self.ledger.leases.get(id).is_some_and(|lease| lease.can_expire());
            (!listed.iter().any(|lease| can_expire(&lease.id))).then_some(())
        });
        self.ledger.verify(&client, &mut self.random);
        assert!(
            !self.ledger.leases.values().any(|lease| lease.can_expire()),
            "leases that have expired are left"
        );
    }

    /// Prints the verification counts and the time from restart to the first linearizable read.
    pub fn print_report(&mut self) {
        println!("{:#?}", self.ledger.tally);
        self.starts.sort();
        let at = |share: usize| {
            self.starts[(self.starts.len() * share / 100).min(self.starts.len() - 1)]
        };
        println!(
            "start to first linearizable read: p50 {:?}, p99 {:?}, max {:?}, of {}",
            at(50),
            at(99),
            at(100),
            self.starts.len()
        );
    }
}
