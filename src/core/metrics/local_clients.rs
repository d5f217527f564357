//! Notices a client on this machine that keeps failing its TLS handshake, as Kubernetes does with
//! outdated settings.

use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Fewest rejections that are reported. A mistyped command causes fewer, or gives up before
/// [`MIN_SPAN`].
const MIN_REJECTIONS: u64 = 5;
/// The least time over which they are spread, and the least silence that ends the report.
const MIN_SPAN: Duration = Duration::from_secs(10);
/// Longest pause of a client that still retries. gRPC backs off to 120 s, plus a fifth.
const MAX_PAUSE: Duration = Duration::from_secs(150);

pub(crate) static LOCAL_CLIENTS: LocalClients = LocalClients(Mutex::new(None));

/// The latest series of rejections.
pub(crate) struct LocalClients(Mutex<Option<RejectedClient>>);

/// A series of failed handshakes.
#[derive(Clone, Debug)]
pub(crate) struct RejectedClient {
    pub count: u64,
    /// The error of the last one.
    pub error: String,
    first: Instant,
    last: Instant,
    longest_pause: Duration,
}

impl LocalClients {
    pub fn on_rejected(&self, error: String, now: Instant) {
        let mut series = self.0.lock().expect("a panic aborts the process");
        *series = Some(match series.take().filter(|series| now - series.last < MAX_PAUSE) {
            Some(RejectedClient { count, first, last, longest_pause, .. }) => RejectedClient {
                count: count + 1,
                error,
                first,
                last: now,
                longest_pause: longest_pause.max(now - last),
            },
            None => RejectedClient {
                count: 1,
                error,
                first: now,
                last: now,
                longest_pause: Duration::ZERO,
            },
        });
    }

    /// The series, if it has lasted and the client's next attempt is not overdue.
    pub fn rejected(&self, now: Instant) -> Option<RejectedClient> {
        let series = self.0.lock().expect("a panic aborts the process").clone()?;
        let has_lasted = series.count >= MIN_REJECTIONS && series.last - series.first >= MIN_SPAN;
        (has_lasted && now - series.last < (3 * series.longest_pause).clamp(MIN_SPAN, MAX_PAUSE))
            .then_some(series)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_keeps_trying_is_reported() {
        let start = Instant::now();
        for (attempts, now, expected) in [
            (&[0, 1, 2, 3, 4, 5][..], 5, false),
            (&[0, 20, 40], 40, false),
            (&[0, 200, 400, 600, 800], 800, false),
            (&[0, 2, 4, 6, 8, 10], 19, true),
            (&[0, 2, 4, 6, 8, 10], 20, false),
            (&[0, 30, 80, 160, 280], 424, true),
            (&[0, 30, 80, 160, 280], 430, false),
        ] {
            let clients = LocalClients(Mutex::default());
            attempts.iter().for_each(|second| {
                clients.on_rejected(String::new(), start + Duration::from_secs(*second))
            });
            assert_eq!(
                clients.rejected(start + Duration::from_secs(now)).is_some(),
                expected,
                "{attempts:?} at {now}"
            );
        }
    }
}
