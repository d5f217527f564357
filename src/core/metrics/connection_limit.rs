//! Notices clients that wait because the connection limit is reached.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::rejections::LOG_INTERVAL;

/// The last report of waiting clients: its time, and the limit.
static LAST_REPORT: Mutex<Option<(Instant, usize)>> = Mutex::new(None);

/// The last time at which clients have waited for a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionWait {
    /// The time since then.
    pub age: Duration,
    /// The number of connections that were open.
    pub limit: usize,
}

impl ConnectionWait {
    /// How often a listener reports a wait that goes on.
    pub const REPORT_INTERVAL: Duration = LOG_INTERVAL;

    /// Records and logs that a client waits, unless that was done recently.
    pub fn report(limit: usize) {
        let mut last = LAST_REPORT.lock().expect("a panic aborts the process");
        if last.is_none_or(|(at, _)| at.elapsed() >= LOG_INTERVAL) {
            *last = Some((Instant::now(), limit));
            log::warn!(limit = limit; "new clients wait: too many connections are open; open fewer, or raise --memory-limit");
        }
    }

    /// `None` if no client has waited since the start.
    pub fn last() -> Option<ConnectionWait> {
        let (at, limit) = (*LAST_REPORT.lock().expect("a panic aborts the process"))?;
        Some(ConnectionWait { age: at.elapsed(), limit })
    }

    /// Whether clients may still be waiting. One report can be left out, because it follows another
    /// too closely.
    pub fn is_current(self) -> bool {
        self.age < 2 * ConnectionWait::REPORT_INTERVAL
    }
}
