//! Drives unary requests and keepalives, either closed-loop (each client waits for its response) or
//! at a fixed rate.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::connection::{Connection, End, ResponseHandler};
use super::engine::{Driver, Turn};
use super::latency::Histogram;
use super::workload::{Workload, Writer};

/// A logical client, which always uses the same connection.
#[derive(Clone)]
struct Client {
    /// When its current request was sent or, in a rate-limited load, was scheduled.
    started: Instant,
    /// Its long-lived stream, if the workload has one.
    stream: Option<u32>,
    /// Whether the last response contained the requested data.
    has_data: bool,
}

/// The results of the requests.
#[derive(Default)]
pub struct Tally {
    /// Latencies of the successful requests.
    pub latency: Histogram,
    /// Number of failed requests, by cause.
    pub failed: BTreeMap<String, u64>,
    /// Number of scheduled requests that had to wait for an idle client. If nonzero, the load did
    /// not keep its rate.
    pub late: u64,
    /// Time from the first request to the last response.
    pub took: Duration,
    /// Every completed request, if the load is rate-limited.
    pub paced: Vec<Paced>,
}

/// A completed request of a rate-limited load.
#[derive(Clone, Copy, Debug)]
pub struct Paced {
    /// The scheduled send time.
    pub due: Instant,
    /// Time from `due` to the response.
    pub took: Duration,
    pub failed: bool,
}

/// The driver of one load.
pub struct Calls {
    workload: Workload,
    writer: Writer,
    clients: Vec<Client>,
    /// Clients without a request in flight.
    idle: Vec<u32>,
    total: u64,
    started: u64,
    ended: u64,
    /// Requests per second, or `None` for a closed loop.
    rate: Option<f64>,
    /// No new request is sent once this is set.
    stop: Option<Arc<AtomicBool>>,
    /// Whether the next request has already been counted as late.
    is_late: bool,
    /// The epoch of the timestamps in values.
    stamps_from: Option<Instant>,
    first: Instant,
    /// Index of this load's first connection in the slice that the engine passes.
    base: usize,
    connections: usize,
    tally: Tally,
}

impl Calls {
    /// Prepares `total` requests from `clients` clients on the `connections` connections that start
    /// at index `base`.
    pub fn new(
        workload: Workload,
        base: usize,
        connections: usize,
        clients: usize,
        total: u64,
        rate: Option<f64>,
    ) -> Calls {
        let now = Instant::now();
        Calls {
            writer: workload.writer(),
            workload,
            clients: vec![Client { started: now, stream: None, has_data: false }; clients],
            idle: (0..clients as u32).rev().collect(),
            total,
            started: 0,
            ended: 0,
            rate,
            stop: None,
            is_late: false,
            stamps_from: None,
            first: now,
            base,
            connections,
            tally: Tally::default(),
        }
    }

    /// Embeds the time since `from`, in nanoseconds, in every value.
    pub fn stamp(&mut self, from: Instant) {
        self.stamps_from = Some(from);
    }

    /// Makes the load finish its outstanding requests and stop once `stop` is set.
    pub fn stop_on(&mut self, stop: Arc<AtomicBool>) {
        self.stop = Some(stop);
    }

    /// Whether every request has completed.
    pub fn is_done(&self) -> bool {
        self.ended == self.total
    }

    /// Returns the results.
    pub fn tally(self) -> Tally {
        self.tally
    }

    /// Sends a client's next request. `due` is its scheduled time, if it has one.
    fn begin(
        &mut self,
        connection: &mut Connection,
        client: u32,
        due: Option<Instant>,
    ) -> io::Result<()> {
        let now = Instant::now();
        let stamp = self.stamps_from.map(|from| (now - from).as_nanos() as u64);
        let keeps = self.workload.keeps_stream();
        let state = &mut self.clients[client as usize];
        state.started = due.unwrap_or(now);
        state.has_data = false;
        let stream = match state.stream {
            Some(stream) => stream,
            None => connection.begin(client)?,
        };
        state.stream = keeps.then_some(stream);
        connection.send(stream, !keeps, |out| self.writer.write(self.started, stamp, out));
        self.started += 1;
        Ok(())
    }

    /// Records a completed request. `failure` is the cause if it failed.
    fn complete(
        &mut self,
        connection: &mut Connection,
        client: u32,
        failure: Option<String>,
    ) -> io::Result<()> {
        let now = Instant::now();
        self.ended += 1;
        self.tally.took = now - self.first;
        let Client { started, .. } = self.clients[client as usize];
        if self.rate.is_some() {
            self.tally.paced.push(Paced {
                due: started,
                took: now - started,
                failed: failure.is_some(),
            });
        }
        match failure {
            None => self.tally.latency.add(now - started),
            Some(failure) => *self.tally.failed.entry(failure).or_default() += 1,
        }
        if self.rate.is_some() {
            self.idle.push(client);
            return Ok(());
        }
        if self.started < self.total { self.begin(connection, client, None) } else { Ok(()) }
    }

    /// Sends the requests that are due, and returns the time until the next one.
    fn begin_due(&mut self, connections: &mut [Connection], rate: f64) -> io::Result<Turn> {
        if self.stop.as_ref().is_some_and(|stop| stop.load(Ordering::Relaxed)) {
            self.total = self.started;
        }
        while self.started < self.total {
            let due = self.first + Duration::from_secs_f64(self.started as f64 / rate);
            let wait = due.saturating_duration_since(Instant::now());
            if !wait.is_zero() {
                return Ok(Turn::WaitAtMost(wait));
            }
            let Some(client) = self.idle.pop() else {
                self.tally.late += u64::from(!std::mem::replace(&mut self.is_late, true));
                return Ok(Turn::Wait);
            };
            self.is_late = false;
            self.begin(
                &mut connections[self.base + client as usize % self.connections],
                client,
                Some(due),
            )?;
        }
        if self.is_done() { Ok(Turn::Done) } else { Ok(Turn::Wait) }
    }
}

impl ResponseHandler for Calls {
    fn message(
        &mut self,
        from: &mut Connection,
        _: u32,
        client: u32,
        message: &[u8],
    ) -> io::Result<()> {
        let is_complete = message.len() >= self.workload.min_response_len();
        if self.workload.keeps_stream() {
            return self.complete(
                from,
                client,
                (!is_complete).then(|| "incomplete response".to_owned()),
            );
        }
        self.clients[client as usize].has_data = is_complete;
        Ok(())
    }

    fn end(&mut self, from: &mut Connection, client: u32, end: End) -> io::Result<()> {
        if self.workload.keeps_stream() {
            return Err(io::Error::other(format!("a long-lived stream ended: {end:?}")));
        }
        let failure = match end {
            _ if end.is_success() && self.clients[client as usize].has_data => None,
            _ if end.is_success() => Some("incomplete response".to_owned()),
            End { status: Some(status @ 1..), .. } => Some(format!("grpc-status {status}")),
            End { messages, status } => {
                Some(format!("{messages} responses, grpc-status {status:?}"))
            }
        };
        self.complete(from, client, failure)
    }
}

impl Driver for Calls {
    fn turn(&mut self, connections: &mut [Connection]) -> io::Result<Turn> {
        if self.started == 0 {
            self.first = Instant::now();
        }
        if self.is_done() {
            return Ok(Turn::Done);
        }
        if let Some(rate) = self.rate {
            return self.begin_due(connections, rate);
        }
        while self.started < self.total
            && let Some(client) = self.idle.pop()
        {
            self.begin(
                &mut connections[self.base + client as usize % self.connections],
                client,
                None,
            )?;
        }
        Ok(Turn::Wait)
    }
}
