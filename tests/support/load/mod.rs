//! A load generator that is light enough not to be the bottleneck: one thread, epoll, and a minimal
//! HTTP/2 client.
//!
//! Requests are encoded directly into their connection's buffer, which is flushed once for all
//! responses that arrived in one read. After a connection's first request, the headers take 15
//! bytes. Responses are parsed in the receive buffer. A request succeeds if exactly one message and
//! `grpc-status: 0` arrive; failures are counted by cause.
//!
//! Latency counts from the moment a request is written to the buffer. For a rate-limited load it
//! counts from the scheduled time, which avoids coordinated omission when the server stalls.
//!
//! The generator's overhead is measured: each result includes its CPU time per request, and the
//! throughput benchmark repeats each load against a [`stub`] server.

mod calls;
mod connection;
mod engine;
mod fields;
mod flow;
mod history;
mod latency;
pub mod stub;
#[cfg(test)]
mod tests;
mod watching;
mod workload;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub use calls::Paced;
pub use history::History;
pub use latency::Histogram;
pub use watching::{Puts, Watchers, Watches};
pub use workload::{Keys, Workload, filler};

use calls::{Calls, Tally};
use connection::Connection;

/// A load that runs longer than this is considered hung.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The concurrency, size and rate of a load.
#[derive(Clone, Copy, Debug)]
pub struct LoadSpec {
    pub connections: usize,
    /// Maximum number of requests in flight, spread over the connections.
    pub clients: usize,
    pub total: u64,
    /// Requests per second over all clients. If `None`, each client sends its next request as soon
    /// as it has a response.
    pub rate: Option<f64>,
}

/// The open connections of a load that has not started yet.
pub struct Session {
    connections: Vec<Connection>,
    calls: Calls,
}

/// The result of a load.
pub struct Outcome {
    /// Latencies of the successful requests.
    pub latency: Histogram,
    /// Number of failed requests, by cause.
    pub failed: BTreeMap<String, u64>,
    /// Number of scheduled requests that had to wait for an idle client.
    pub late: u64,
    /// Every request, if the load is rate-limited.
    pub paced: Vec<Paced>,
    /// Time from the first request to the last response.
    pub took: Duration,
    /// CPU time of the generator.
    pub thread_cpu: Duration,
}

impl Session {
    /// Opens the connections.
    pub fn open(to: SocketAddr, workload: &Workload, spec: LoadSpec) -> io::Result<Session> {
        let open = |number| Connection::open(to, workload.path(), number);
        let connections = (0..spec.connections).map(open).collect::<io::Result<Vec<_>>>()?;
        let calls =
            Calls::new(workload.clone(), 0, spec.connections, spec.clients, spec.total, spec.rate);
        Ok(Session { connections, calls })
    }

    /// Sends requests until `stop` is set. Only rate-limited loads check the flag.
    ///
    /// # Errors
    /// As [`Session::run`].
    pub fn run_until(mut self, stop: Arc<AtomicBool>) -> io::Result<Outcome> {
        self.calls.stop_on(stop);
        self.run()
    }

    /// Sends all requests and waits for their responses.
    ///
    /// # Errors
    /// If a connection fails or the load hangs. Failed requests are counted in the outcome.
    pub fn run(mut self) -> io::Result<Outcome> {
        let before = thread_cpu();
        engine::drive(&mut self.connections, &mut self.calls, TIMEOUT)?;
        let thread_cpu = thread_cpu() - before;
        let Tally { latency, failed, late, took, paced } = self.calls.tally();
        Ok(Outcome { latency, failed, late, paced, took, thread_cpu })
    }
}

/// Makes `total` requests, all of which must succeed. Used to store data before a measurement.
pub fn fill(to: SocketAddr, workload: &Workload, total: u64) {
    let spec = LoadSpec { connections: 10, clients: 1000.min(total as usize), total, rate: None };
    let outcome = Session::open(to, workload, spec).and_then(Session::run).expect("run the load");
    assert!(outcome.failed.is_empty(), "{workload:?}: {:?}", outcome.failed);
}

/// Stores the keys or grants the leases that a workload reads.
pub fn fill_for(to: SocketAddr, workload: &Workload) {
    match *workload {
        Workload::Range { keys, value, .. } | Workload::Rows { keys, value, .. } => {
            fill(to, &Workload::Put { keys: Keys { random: false, ..keys }, value }, keys.space)
        }
        Workload::KeepAlive { leases, .. } => fill(to, &Workload::Grant { ttl_secs: 3600 }, leases),
        _ => {}
    }
}

/// CPU time of the calling thread.
pub fn thread_cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
