//! Counts and logs the requests and connections that the server gives up on under overload.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::kinds::Counter;
use super::text::{Label, Text};

/// Least time between two log lines for one reason.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Why a request got `too many requests`, or why a connection was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    OpenCalls,
    RequestMemory,
    RequestQueue,
    StalledSender,
    WriteBacklog,
    Watches,
    Locks,
    Snapshots,
    UnreadInput,
    StalledConnection,
}

const REQUESTS: [Rejection; 8] = [
    Rejection::OpenCalls,
    Rejection::RequestMemory,
    Rejection::RequestQueue,
    Rejection::StalledSender,
    Rejection::WriteBacklog,
    Rejection::Watches,
    Rejection::Locks,
    Rejection::Snapshots,
];
const CONNECTIONS: [Rejection; 2] = [Rejection::UnreadInput, Rejection::StalledConnection];

struct Tally {
    count: Counter,
    logged: Mutex<Option<Instant>>,
}

static TALLIES: [Tally; REQUESTS.len() + CONNECTIONS.len()] =
    [const { Tally { count: Counter::new(), logged: Mutex::new(None) } }; _];

impl Rejection {
    /// Counts one rejection, and logs it unless one for the same reason was logged recently.
    #[cold]
    pub fn record(self) {
        let Tally { count, logged } = &TALLIES[self as usize];
        count.inc();
        // A thread that holds the lock is about to decide for both.
        let Ok(mut logged) = logged.try_lock() else { return };
        if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged = Some(Instant::now());
            let action = if CONNECTIONS.contains(&self) {
                "closed a client connection"
            } else {
                "rejected a request"
            };
            let (reason, cause) = self.describe();
            log::warn!(reason = reason, total = count.get(); "{action}: {cause}");
        }
    }

    /// The value of the label `reason`, and the cause and remedy for the log.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Rejection::OpenCalls => {
                ("open_calls", "too many calls are open; open fewer, or raise --memory-limit")
            }
            Rejection::RequestMemory => (
                "request_memory",
                "the memory for requests is exhausted; send less at once, or raise --memory-limit",
            ),
            Rejection::RequestQueue => (
                "request_queue",
                "too many large requests are waiting for memory; send fewer at once, or raise --memory-limit",
            ),
            Rejection::StalledSender => (
                "stalled_sender",
                "its client stopped sending it while others waited for memory; check the client's network",
            ),
            Rejection::WriteBacklog => (
                "write_backlog",
                "writes arrive faster than they are stored; check the members' disks",
            ),
            Rejection::Watches => (
                "watches",
                "the memory for watches is exhausted; watch less, or raise --memory-limit",
            ),
            Rejection::Locks => {
                ("locks", "too many Lock and Campaign calls are waiting; start fewer at once")
            }
            Rejection::Snapshots => {
                ("snapshots", "other snapshot downloads are still running; try again later")
            }
            Rejection::UnreadInput => (
                "unread_input",
                "its unfinished headers and unread requests exceed the memory budget; check the client",
            ),
            Rejection::StalledConnection => (
                "stalled",
                "it stopped reading or sending while memory was scarce; check the client, or raise --memory-limit",
            ),
        }
    }
}

/// Writes both families. Every reason has a sample from the start, so that `increase` sees the
/// first rejection.
pub(super) fn families(text: &mut Text) {
    for (name, help, reasons) in [
        (
            "bramble_rejected_requests_total",
            "Requests that failed with \"too many requests\", by reason.",
            &REQUESTS[..],
        ),
        (
            "bramble_evicted_connections_total",
            "Client connections closed to free memory, by reason.",
            &CONNECTIONS[..],
        ),
    ] {
        let samples: Vec<([Label<'_>; 1], f64)> = reasons
            .iter()
            .map(|reason| {
                ([("reason", reason.describe().0)], TALLIES[*reason as usize].count.get() as f64)
            })
            .collect();
        text.counters(name, help, samples.iter().map(|(labels, count)| (&labels[..], *count)));
    }
}
