//! Large and numerous objects, and full or stalled disks. The server must stay correct, keep its
//! memory bounded, and continue to serve other clients.
//!
//! Each test prints its measurements (see them with `--nocapture`). Times are not asserted, except
//! to detect a hang. The long tests are ignored and named `soak_*`; run them one at a time, on the
//! release binary.

mod bursts;
mod disk;
mod leases;
mod sizes;
mod watches;

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::RangeRequest;

use crate::support::process::Memory;
use crate::support::requests::{key, put};
use crate::support::{Client, Server};

/// Formats a byte count in kB or MB.
fn size(bytes: u64) -> String {
    match bytes {
        0..1_000_000 => format!("{:.1} kB", bytes as f64 / 1e3),
        _ => format!("{:.1} MB", bytes as f64 / 1e6),
    }
}

/// Prints one row of measurements.
fn report(label: impl Display, figure: impl Display) {
    println!("| {label:<68} | {figure:<44} |");
}

fn report_memory(server: &Server, when: &str) {
    let Memory { resident, anonymous: own, peak } = Memory::of(server);
    report(
        format!("memory {when}"),
        format!("RSS {}, anonymous {}, peak {}", size(resident), size(own), size(peak)),
    );
}

/// The durations of calls.
#[derive(Default)]
struct Latencies(Vec<Duration>);

impl Latencies {
    fn time<T>(&mut self, call: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = call();
        self.0.push(started.elapsed());
        result
    }

    /// Prints the count, median, 99th percentile and maximum.
    fn report(mut self, label: impl Display) {
        self.0.sort();
        let at = |quantile: f64| {
            self.0.get(
                ((self.0.len() as f64 * quantile) as usize).min(self.0.len().saturating_sub(1)),
            )
        };
        let show = |time: Option<&Duration>| {
            time.map_or("-".to_owned(), |time| format!("{:.1} ms", time.as_secs_f64() * 1e3))
        };
        let p50 = show(at(0.5));
        let p99 = show(at(0.99));
        let max = show(self.0.last());
        report(label, format!("{} calls, p50 {p50}, p99 {p99}, max {max}", self.0.len()));
    }
}

/// Runs `work` while another client puts and reads back a key, which must succeed throughout.
/// Prints that client's latencies.
fn with_concurrent_client<T>(server: &Server, label: &str, work: impl FnOnce() -> T) -> T {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let client = server.client();
        let stop = &stop;
        let other = scope.spawn(move || {
            let mut puts = Latencies::default();
            let mut gets = Latencies::default();
            for n in 0.. {
                puts.time(|| client.call(&put("beside", format!("{n}"))));
                let read = gets.time(|| client.call(&key("beside")));
                assert_eq!(read.kvs[0].value, format!("{n}"));
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                std::thread::sleep(Duration::from_millis(5));
            }
            (puts, gets)
        });
        let stop_on_drop = Stop(stop);
        let result = work();
        drop(stop_on_drop);
        let (puts, gets) = other.join().unwrap();
        puts.report(format!("concurrent puts {label}"));
        gets.report(format!("concurrent gets {label}"));
        result
    })
}

fn revision_of(client: &Client) -> i64 {
    use crate::support::requests::Revision;
    client.call(&RangeRequest { limit: 1, ..key("beside") }).revision()
}
