//! Limits and memory budgets for connections.
//!
//! The server accepts as many connections as the file descriptor limit (at most 65,536) minus 128.
//! Up to 256 of these are for peers, and 32 for metrics. Further clients wait in the accept queue;
//! a peer or metrics listener instead closes its oldest connection that is not a member's.

use std::sync::Arc;
use std::time::Duration;

use event_listener::{Event, EventListener};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::Config;
use crate::memory::{Budget, BudgetKind, Reservation};
use crate::net::timers::Timers;
use crate::rpc::intake::{Intake, RequestQueue};

/// Bytes by which a message may exceed `--max-request-bytes`, to allow for gRPC's overhead.
pub(crate) const GRPC_OVERHEAD: usize = 512 * 1024;
/// Bytes of each budget that a connection may use even while the process-wide budget is exhausted.
pub(super) const FLOOR: usize = 32 * 1024;
/// Bytes of a request that a client may send before it has seen the server's SETTINGS
/// (RFC 9113 §6.9.2). The floor for waiting requests has to cover them.
const INITIAL_WINDOW: usize = 64 * 1024;
/// Bytes of [`BudgetKind::Connections`] per client connection: its buffers and TLS state.
const CONNECTION_MEMORY: usize = 32 * 1024;
/// Per-connection budget, in bytes, for memory that responses retain besides their chunks: lists of
/// rows still to send, and transaction responses.
const CONNECTION_RETAINED: usize = 8 * 1024 * 1024;
/// Per-connection budget for unsent unary responses, in bytes. New calls wait while it is full.
const CONNECTION_RESPONSES: usize = 1024 * 1024;
/// Per-connection budget for unsent stream responses, in bytes. Over a hundred streams must stall
/// before the others on the connection have to wait.
const CONNECTION_STREAMED: usize = 8 * 1024 * 1024;

/// The limits of a [`super::ConnectionServer`].
#[derive(Clone, Debug)]
pub struct Settings {
    /// `--max-request-bytes`
    pub max_request_bytes: usize,
    /// `--max-concurrent-streams`, per connection.
    pub max_concurrent_streams: u32,
    /// `--grpc-keepalive-min-time`
    pub keepalive_min_time: Duration,
    /// `--grpc-keepalive-interval`; zero disables keepalive PINGs.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`
    pub keepalive_timeout: Duration,
    /// Most open connections. Further ones wait in the listen backlog.
    pub max_connections: usize,
    /// Whether, at `max_connections`, the oldest unidentified connection is evicted for a new one.
    pub makes_room: bool,
}

impl Settings {
    /// The settings for client listeners.
    pub fn of(config: &Config) -> Settings {
        let limit = config.memory_limit;
        Settings {
            max_request_bytes: config.max_request_bytes,
            max_concurrent_streams: config.max_concurrent_streams,
            keepalive_min_time: config.keepalive_min_time,
            keepalive_interval: config.keepalive_interval,
            keepalive_timeout: config.keepalive_timeout,
            max_connections: ConnectionLimits::get()
                .clients
                .min(BudgetKind::Connections.bytes(limit) / CONNECTION_MEMORY),
            makes_room: false,
        }
    }

    /// The settings for peer listeners. They have their own connection limit and evict unidentified
    /// connections, so that neither clients nor other hosts can lock members out.
    pub(crate) fn for_peers(config: &Config) -> Settings {
        Settings {
            max_connections: ConnectionLimits::get().members,
            makes_room: true,
            ..Settings::of(config)
        }
    }

    /// The largest request message, in bytes.
    pub(crate) fn message_limit(&self) -> usize {
        self.max_request_bytes.saturating_add(GRPC_OVERHEAD)
    }
}

/// The process-wide budgets for memory that clients make the server hold.
#[derive(Clone)]
pub struct ProcessBudgets {
    calls: Arc<Budget>,
    requests: Arc<Budget>,
    replies: Arc<Budget>,
    lists: Arc<Budget>,
    queue: Arc<RequestQueue>,
    /// Notified when memory becomes scarce.
    on_scarce: Arc<Event>,
}

/// One connection's children of the [`ProcessBudgets`].
#[derive(Clone)]
pub struct ConnectionBudgets {
    /// For open calls.
    pub calls: Arc<Budget>,
    /// For small requests being read or handled.
    pub requests: Arc<Budget>,
    /// For request bytes that no handler has read. It has its own floor, because exceeding it
    /// closes the connection.
    pub unread: Arc<Budget>,
    /// For unsent unary responses.
    pub replies: Arc<Budget>,
    /// For unsent stream responses.
    pub streamed: Arc<Budget>,
    /// For memory that unary responses retain besides their chunks.
    pub lists: Arc<Budget>,
    /// Like `lists`, for streams. It is separate so that stalled streams block no unary call.
    pub streamed_lists: Arc<Budget>,
}

impl ProcessBudgets {
    /// The budgets of the table, under a `--memory-limit` of `limit`.
    pub fn for_limit(limit: Option<u64>) -> ProcessBudgets {
        ProcessBudgets::new(|kind| kind.bytes(limit))
    }

    pub(crate) fn new(bytes: impl Fn(BudgetKind) -> usize) -> ProcessBudgets {
        let on_scarce = Arc::new(Event::new());
        let root = |kind| Budget::notifying(bytes(kind), &on_scarce);
        ProcessBudgets {
            calls: root(BudgetKind::Calls),
            requests: root(BudgetKind::SmallRequests),
            replies: root(BudgetKind::Responses),
            lists: root(BudgetKind::RowLists),
            queue: RequestQueue::new(
                bytes(BudgetKind::LargeRequests),
                bytes(BudgetKind::Calls) / 2,
                on_scarce.clone(),
            ),
            on_scarce,
        }
    }

    /// Creates the budgets of a new connection.
    pub fn of_connection(&self) -> ConnectionBudgets {
        ConnectionBudgets {
            calls: self.calls.child(usize::MAX, FLOOR),
            requests: self.requests.child(usize::MAX, FLOOR),
            unread: self.requests.child(usize::MAX, FLOOR),
            replies: self.replies.child(CONNECTION_RESPONSES, FLOOR),
            streamed: self.replies.child(CONNECTION_STREAMED, FLOOR),
            lists: self.lists.child(CONNECTION_RETAINED, FLOOR),
            streamed_lists: self.lists.child(CONNECTION_RETAINED, FLOOR),
        }
    }

    /// Creates a new connection's access to the queue of large requests.
    pub(super) fn intake(&self, timers: &Arc<dyn Timers>) -> Arc<Intake> {
        Intake::new(
            self.queue.clone(),
            self.calls.child(usize::MAX, INITIAL_WINDOW),
            timers.clone(),
        )
    }

    /// Charges a connection's output buffers to the response budget.
    pub(super) fn charge_output(&self, bytes: usize) -> Reservation {
        self.replies.charge(bytes)
    }

    /// Whether stalled connections must be closed: a budget is exhausted, or large requests are
    /// stuck behind others that do not finish.
    pub(super) fn is_scarce(&self) -> bool {
        let roots = [&self.calls, &self.requests, &self.replies, &self.lists];
        roots.iter().any(|root| !root.has_capacity()) || self.queue.is_stuck()
    }

    /// Resolves when [`ProcessBudgets::is_scarce`] next becomes true.
    pub(super) fn listen_for_scarcity(&self) -> EventListener {
        self.on_scarce.listen()
    }
}

/// Raises the soft limit on open files towards the hard limit, as Go's runtime does for etcd.
pub fn raise_file_limit() {
    const MAX_FILES: u64 = 65_536;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(MAX_FILES).min(MAX_FILES);
    if current.is_some_and(|current| current < wanted) {
        // On failure, `ConnectionLimits` allows fewer connections.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
    }
}

/// The most open connections of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// For client listeners.
    pub clients: usize,
    /// For peer listeners.
    pub members: usize,
    /// For `--listen-metrics-urls`.
    pub monitors: usize,
}

impl ConnectionLimits {
    /// Derives the limits from the process's limit on open files.
    pub fn get() -> ConnectionLimits {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(1 << 20);
        ConnectionLimits::for_file_limit(usize::try_from(files).unwrap_or(usize::MAX))
    }

    /// Leaves file descriptors for the store, because failing to open a WAL segment is fatal.
    fn for_file_limit(files: usize) -> ConnectionLimits {
        const RESERVED_FILES: usize = 128;
        let free = files.saturating_sub(RESERVED_FILES).max(32);
        let members = (free / 4).min(256);
        let monitors = (free / 8).min(32);
        ConnectionLimits { clients: free - members - monitors, members, monitors }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_leave_files_for_the_store() {
        assert_eq!(
            ConnectionLimits::for_file_limit(65_536),
            ConnectionLimits { clients: 65_120, members: 256, monitors: 32 }
        );
        for files in [160, 256, 1024, 4096] {
            let ConnectionLimits { clients, members, monitors } =
                ConnectionLimits::for_file_limit(files);
            assert_eq!(clients + members + monitors, files - 128);
            assert!(clients > members && members > monitors && monitors > 0);
        }
    }
}
