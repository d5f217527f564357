//! `check perf`: writes keys at a fixed rate, then judges the throughput and the latency by
//! etcdctl's thresholds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::lossless;
use bramble_core::go::{quote, quote_bytes};
use bramble_core::pb::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use bytes::Bytes;
use futures_lite::{StreamExt, future};
use futures_util::stream::FuturesUnordered;
use smol::Timer;

use super::lock::signals;
use crate::client::{Client, Failure, block_on};
use crate::frontend::command::{Run, group};
use crate::frontend::flags::CommandLine;
use crate::frontend::prefix::prefix_range;
use crate::frontend::session::Session;
use crate::frontend::values::duration;
use crate::terminal::{CommandError, failure, misuse};

/// The length of a key after the prefix, in bytes.
const KEY_BYTES: usize = 256;
/// The length of a value, in bytes.
const VALUE_BYTES: usize = 1024;
/// The share of the requested rate that the throughput must exceed.
const MIN_THROUGHPUT: f64 = 0.9;
/// The highest acceptable latency, in seconds.
const MAX_LATENCY: f64 = 0.5;
/// The highest acceptable standard deviation of the latency, in seconds.
const MAX_STDDEV: f64 = 0.1;
/// The time limit of each request that cleans up, unless `--command-timeout` is longer.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A value of `--load`.
#[derive(Clone, Copy)]
struct Load {
    writes_per_second: u32,
    connections: usize,
}

impl Load {
    fn parse(name: &str) -> Result<Load, CommandError> {
        let (writes_per_second, connections) = match name {
            "s" | "small" => (150, 50),
            "m" | "medium" => (1000, 200),
            "l" | "large" => (8000, 500),
            "xl" | "xLarge" => (15_000, 1000),
            _ => return Err(CommandError::bad_feature(format!("unknown load option {name}"))),
        };
        Ok(Load { writes_per_second, connections })
    }
}

group! {
    /// Test a cluster under load
    #[argh(subcommand, name = "check")]
    struct CheckArgs {
        Perf(PerfArgs),
    }
}

/// Write keys at a fixed rate, and check the throughput and latency
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "perf")]
struct PerfArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
    /// writes per second: s (150), m (1000), l (8000) or xl (15000) (default: s)
    #[argh(option, arg_name = "TEXT", default = r#""s".into()"#)]
    load: String,
    /// write under this prefix, which must have no keys; it is emptied afterwards (default:
    /// /etcdctl-check-perf/)
    #[argh(option, arg_name = "TEXT", default = r#""/etcdctl-check-perf/".into()"#)]
    prefix: String,
    /// how long to write (default: 60s)
    #[argh(option, arg_name = "TIME", default = "Duration::from_mins(1)", from_str_fn(duration))]
    duration: Duration,
    /// afterwards, discard the history of all keys
    #[argh(switch)]
    auto_compact: bool,
    /// afterwards, defragment each endpoint
    #[argh(switch)]
    auto_defrag: bool,
}

impl Run for PerfArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let load = Load::parse(&self.load)?;
        let prefix = lossless::bytes(&self.prefix);
        if self.duration.is_zero() {
            return Err(misuse("--duration must be positive"));
        }
        let mut session = Session::open(line)?;
        let (key, range_end) = prefix_range::<Bytes>(&prefix);
        let first = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit: 1,
            ..RangeRequest::default()
        };
        if !session.call(&first)?.kvs.is_empty() {
            let remedy =
                format!("Delete with '{} del --prefix {}' first", line.program, self.prefix);
            return Err(CommandError::invalid_input(format!(
                "prefix {} has keys. {remedy}",
                quote_bytes(&prefix)
            )));
        }

        let (samples, elapsed) = measure(&session, load, &prefix, self.duration)?;
        let cleaned =
            clean_up(&self, &mut session, &DeleteRangeRequest { key, range_end, prev_kv: false });
        let (report, has_passed) = samples.judge(load, elapsed);
        session.out.lines(&report);
        session.out.flush()?;
        cleaned?;
        if has_passed { Ok(()) } else { Err(failure("")) }
    }
}

/// Writes keys until `duration` is over or a signal arrives. Returns the results and the time that
/// it took, once no request is in flight.
fn measure(
    session: &Session,
    load: Load,
    prefix: &[u8],
    duration: Duration,
) -> Result<(Samples, Duration), CommandError> {
    // The largest load needs more descriptors than the usual soft limit allows.
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    _ = rustix::process::setrlimit(
        rustix::process::Resource::Nofile,
        rustix::process::Rlimit { current: limit.maximum, ..limit },
    );

    let mut clients: Vec<Client> =
        (0..load.connections).map(|index| session.client.sibling(index)).collect();
    for client in &mut clients {
        block_on(client.connection(Some(Instant::now() + session.timeout)))?;
    }
    let mut signals = signals()?;
    let start = Instant::now();
    let writer = Writer {
        prefix,
        timeout: session.timeout,
        interval: Duration::from_secs(1) / load.writes_per_second,
        next: Cell::new(start),
        end: Cell::new(start + duration),
        samples: RefCell::default(),
    };
    let writers: FuturesUnordered<_> =
        clients.iter_mut().map(|client| writer.run(client)).collect();
    let stop_on_signal = async {
        signals.next().await;
        writer.end.set(Instant::now());
        future::pending().await
    };
    block_on(future::or(
        writers.for_each(drop),
        future::or(stop_on_signal, show_progress(start, duration)),
    ));
    if stderr().is_terminal() {
        eprintln_lossy!();
    }
    Ok((writer.samples.take(), start.elapsed()))
}

/// Updates a progress line every second, if stderr is a terminal. It never returns.
async fn show_progress(start: Instant, duration: Duration) {
    while stderr().is_terminal() {
        _ = write!(
            stderr(),
            "\rWriting: {} of {} s",
            start.elapsed().as_secs(),
            duration.as_secs()
        );
        Timer::after(Duration::from_secs(1)).await;
    }
    future::pending().await
}

/// The schedule and the results that all connections share.
struct Writer<'a> {
    prefix: &'a [u8],
    /// The time limit of a request.
    timeout: Duration,
    /// The time between two requests.
    interval: Duration,
    /// When the next request is due.
    next: Cell<Instant>,
    /// When the last request may start.
    end: Cell<Instant>,
    samples: RefCell<Samples>,
}

impl Writer<'_> {
    /// Sends the requests of one connection, one at a time.
    async fn run(&self, client: &mut Client) {
        let random = RandomState::new();
        loop {
            // Time lost to a slow server is not made up with a burst.
            let due = self.next.get().max(Instant::now());
            self.next.set(due + self.interval);
            if due >= self.end.get() {
                return;
            }
            Timer::at(due).await;
            let mut key = [self.prefix, &random.hash_one(due).to_be_bytes()].concat();
            key.resize(self.prefix.len() + KEY_BYTES, 0);
            let put = PutRequest {
                key: key.into(),
                value: Bytes::from_static(&[0; VALUE_BYTES]),
                ..PutRequest::default()
            };
            let sent = Instant::now();
            let result = client.call(&put, Some(self.timeout)).await;
            self.samples.borrow_mut().record(result.map(|_| sent.elapsed()));
        }
    }
}

/// Statistics of the requests. Latencies are in seconds and cover the successful requests.
#[derive(Default)]
struct Samples {
    count: u32,
    sum: f64,
    sum_of_squares: f64,
    slowest: f64,
    /// The number of failed requests, by error text.
    errors: BTreeMap<String, u64>,
}

impl Samples {
    fn record(&mut self, result: Result<Duration, Failure>) {
        match result.map(|latency| latency.as_secs_f64()) {
            Ok(latency) => {
                self.count = self.count.saturating_add(1);
                self.sum += latency;
                self.sum_of_squares += latency * latency;
                self.slowest = self.slowest.max(latency);
            }
            Err(failure) => *self.errors.entry(failure.to_string()).or_default() += 1,
        }
    }

    fn stddev(&self) -> f64 {
        let count = f64::from(self.count.max(1));
        (self.sum_of_squares / count - (self.sum / count).powi(2)).max(0.0).sqrt()
    }

    /// Returns the lines of etcdctl's report, and whether the cluster has passed.
    fn judge(&self, load: Load, elapsed: Duration) -> (Vec<String>, bool) {
        let mut lines = Vec::new();
        if !self.errors.is_empty() {
            lines.push("FAIL: too many errors".to_owned());
            lines.extend(
                self.errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}")),
            );
        }
        let rate = f64::from(self.count) / elapsed.as_secs_f64();
        let stddev = self.stddev();
        let is_fast = rate > MIN_THROUGHPUT * f64::from(load.writes_per_second);
        let is_prompt = self.slowest <= MAX_LATENCY;
        let is_steady = stddev <= MAX_STDDEV;
        let has_passed = self.errors.is_empty() && is_fast && is_prompt && is_steady;
        lines.extend([
            format!(
                "{} {} writes/s",
                if is_fast { "PASS: Throughput is" } else { "FAIL: Throughput too low:" },
                rate.ceil()
            ),
            format!(
                "{} {:.6}s",
                if is_prompt {
                    "PASS: Slowest request took"
                } else {
                    "Slowest request took too long:"
                },
                self.slowest
            ),
            format!(
                "{} {stddev:.6}s",
                if is_steady { "PASS: Stddev is" } else { "Stddev too high:" }
            ),
            if has_passed { "PASS" } else { "FAIL" }.to_owned(),
        ]);
        (lines, has_passed)
    }
}

/// Deletes the keys, then compacts and defragments if the flags ask for it.
fn clean_up(
    args: &PerfArgs,
    session: &mut Session,
    delete: &DeleteRangeRequest,
) -> Result<(), CommandError> {
    session.timeout = session.timeout.max(CLEANUP_TIMEOUT);
    let deleted = session.call(delete).map_err(|exit| {
        failure(format!(
            "cannot delete the keys under {}: {}",
            quote_bytes(&lossless::bytes(&args.prefix)),
            exit
        ))
    })?;
    if args.auto_compact {
        let revision = deleted.header.unwrap_or_default().revision;
        println_lossy!("Compacting with revision {revision}");
        session.call(&CompactionRequest { revision, physical: true })?;
        println_lossy!("Compacted with revision {revision}");
    }
    if args.auto_defrag {
        for endpoint in session.endpoints() {
            println_lossy!("Defragmenting {}", quote(&endpoint));
            session.client = session.client_for(std::slice::from_ref(&endpoint));
            session.call(&DefragmentRequest {})?;
            println_lossy!("Defragmented {}", quote(&endpoint));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The report of one second at the small load, with these latencies in milliseconds.
    fn report(
        latencies: impl IntoIterator<Item = u64>,
        failure: Option<Failure>,
    ) -> (String, bool) {
        let mut samples = Samples::default();
        latencies.into_iter().for_each(|millis| samples.record(Ok(Duration::from_millis(millis))));
        failure.into_iter().for_each(|failure| samples.record(Err(failure)));
        let (lines, has_passed) = samples.judge(Load::parse("s").unwrap(), Duration::from_secs(1));
        (lines.join("\n"), has_passed)
    }

    #[test]
    fn report_has_throughput_and_latency() {
        let expected = "PASS: Throughput is 150 writes/s\nPASS: Slowest request took 0.030000s\nPASS: Stddev is 0.010000s\nPASS";
        assert_eq!(report([10, 30].repeat(75), None), (expected.to_owned(), true));
    }

    #[test]
    fn each_threshold_fails_the_check() {
        for (latencies, failure, expected) in [
            (vec![1; 135], None, "FAIL: Throughput too low: 135 writes/s"),
            (vec![501; 150], None, "Slowest request took too long: 0.501000s"),
            ([0, 202].repeat(75), None, "Stddev too high: 0.101000s"),
            (
                vec![1; 150],
                Some(Failure::TimedOut { because: None }),
                "FAIL: ERROR(context deadline exceeded) -> 1",
            ),
            (Vec::new(), None, "PASS: Stddev is 0.000000s"),
        ] {
            let (text, has_passed) = report(latencies, failure);
            assert!(!has_passed && text.contains(expected) && text.ends_with("\nFAIL"), "{text}");
        }
    }
}
