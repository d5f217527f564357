//! A well-behaved client that runs during an attack. It writes a key, reads it back and watches it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::requests::{Watch, key, put, watch};
use crate::support::{Client, Server};

/// The bystander's connection, watch and latency samples.
pub struct Bystander {
    client: Client,
    watching: Watch,
    rounds: usize,
    puts: Vec<Duration>,
    gets: Vec<Duration>,
}

impl Bystander {
    /// Connects to `server` and creates the watch.
    pub fn of(server: &Server) -> Bystander {
        let client = server.client();
        let mut watching = Watch::open(&client);
        watching.create(watch("bystander"));
        Bystander { client, watching, rounds: 0, puts: Vec::new(), gets: Vec::new() }
    }

    /// Performs one put, one read and one watch receive, and verifies each.
    pub fn round(&mut self) {
        let value = format!("{}", self.rounds);
        let started = Instant::now();
        self.client.call(&put("bystander", &value));
        self.puts.push(started.elapsed());
        let started = Instant::now();
        let read = self.client.call(&key("bystander"));
        self.gets.push(started.elapsed());
        assert_eq!(read.kvs[0].value, value, "the read returns the value just written");
        let seen = self.watching.events();
        assert_eq!(seen.events.len(), 1, "one put is one event: {seen:?}");
        assert_eq!(
            seen.events[0].kv.as_ref().unwrap().value,
            value,
            "the event has the value just written"
        );
        self.rounds += 1;
    }

    /// Runs rounds until `stop` is set, counting them in `rounds`.
    pub fn until(&mut self, stop: &AtomicBool, rounds: &AtomicUsize) {
        while !stop.load(Ordering::Relaxed) {
            self.round();
            rounds.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Prints the count, p50 and p99 latency of the puts and gets since the last report.
    pub fn print_latencies(&mut self, when: &str) {
        for (what, mut times) in
            [("puts", std::mem::take(&mut self.puts)), ("gets", std::mem::take(&mut self.gets))]
        {
            times.sort();
            let at = |share: f64| {
                times[((times.len() as f64 * share) as usize).min(times.len() - 1)].as_secs_f64()
                    * 1e3
            };
            println!(
                "  bystander {what} {when}: {}, p50 {:.1} ms, p99 {:.1} ms",
                times.len(),
                at(0.5),
                at(0.99)
            );
        }
    }
}
