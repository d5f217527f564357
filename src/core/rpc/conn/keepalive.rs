//! HTTP/2 keepalive in both directions.
//!
//! [`Keepalive`] pings an idle client and detects a dead one (`--grpc-keepalive-interval`,
//! `--grpc-keepalive-timeout`). [`PingPolicy`] detects a client that pings too often, by grpc-go's
//! rule (`--grpc-keepalive-min-time`).

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::http2::Activity;
use crate::net::BoxFuture;
use crate::net::timers::Timers;

/// The keepalive timer of one connection.
pub struct Keepalive {
    timers: Arc<dyn Timers>,
    interval: Duration,
    timeout: Duration,
    /// `None` if keepalive is disabled.
    timer: Option<BoxFuture<()>>,
    ping_pending: bool,
    /// Total bytes received when the timer was set.
    seen: u64,
}

impl Keepalive {
    /// A zero `interval` disables PINGs. With a zero `timeout`, the client is never declared dead.
    pub fn new(timers: Arc<dyn Timers>, interval: Duration, timeout: Duration) -> Keepalive {
        let timer = (!interval.is_zero()).then(|| timers.sleep(interval));
        Keepalive { timers, interval, timeout, timer, ping_pending: false, seen: 0 }
    }

    /// Ready when the client is considered dead. `received` is the total bytes received from it,
    /// and `ping` sends a PING.
    pub fn poll(&mut self, received: u64, ping: impl Fn(), cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let Some(timer) = &mut self.timer else { return Poll::Pending };
            ready!(timer.as_mut().poll(cx));
            let silent = received == self.seen;
            if silent && self.ping_pending {
                return Poll::Ready(());
            }
            self.seen = received;
            self.ping_pending = silent && !self.timeout.is_zero();
            if silent {
                ping();
            }
            self.timer = Some(self.timers.sleep(if self.ping_pending {
                self.timeout
            } else {
                self.interval
            }));
        }
    }
}

/// Number of early PINGs that are tolerated. Each timely PING forgives one.
const MAX_STRIKES: u32 = 2;
/// Minimum time between the PINGs of a client with no open call.
const IDLE_MIN_TIME: Duration = Duration::from_hours(2);
/// The value that grpc-go substitutes for a minimum time of zero.
const DEFAULT_MIN_TIME: Duration = Duration::from_mins(5);

/// The GOAWAY debug data for a client that pings too often. gRPC clients match on it and double
/// their ping interval.
pub const TOO_MANY_PINGS: &[u8] = b"too_many_pings";

/// Limits how often a client may ping.
pub struct PingPolicy {
    min_time: Duration,
    last: Option<Duration>,
    strikes: u32,
    /// Headers or data were sent since the last PING, so the next is not counted. Clients use such
    /// PINGs to estimate bandwidth.
    next_is_free: bool,
}

impl PingPolicy {
    /// `min_time` is the minimum time between the PINGs of a client with open calls.
    pub fn new(min_time: Duration) -> PingPolicy {
        let min_time = if min_time.is_zero() { DEFAULT_MIN_TIME } else { min_time };
        PingPolicy { min_time, last: None, strikes: 0, next_is_free: false }
    }

    /// Records the activity since the last call. Returns false if the client has pinged too often.
    #[must_use]
    pub fn record(&mut self, signs: Activity, has_calls: bool, now: Duration) -> bool {
        for _ in 0..signs.pings {
            self.ping(has_calls, now);
        }
        self.next_is_free |= signs.has_replied;
        self.strikes <= MAX_STRIKES
    }

    fn ping(&mut self, has_calls: bool, now: Duration) {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.next_is_free) {
            self.strikes = 0;
            return;
        }
        let pause = if has_calls { self.min_time } else { IDLE_MIN_TIME };
        if last.is_some_and(|last| last.saturating_add(pause) > now) {
            self.strikes += 1;
        } else {
            // grpc-go keeps its strikes, so that three early PINGs close a quiet connection however
            // far apart.
            self.strikes = self.strikes.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PING: Activity = Activity { pings: 1, has_replied: false };

    fn policy() -> PingPolicy {
        PingPolicy::new(Duration::from_secs(5))
    }

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn third_early_ping_is_rejected() {
        let mut policy = policy();
        let allowed: Vec<bool> = (0..4).map(|at| policy.record(PING, true, secs(at))).collect();
        assert_eq!(allowed, [true, true, true, false]);
        assert!(
            !self::policy().record(Activity { pings: 4, has_replied: false }, true, secs(0)),
            "at once"
        );
    }

    #[test]
    fn occasional_early_pings_do_not_add_up() {
        let mut policy = policy();
        assert!((0..100).all(|n| policy.record(PING, true, secs(60 * n))
            && policy.record(PING, true, secs(60 * n + 1))));
    }

    #[test]
    fn spaced_pings_are_allowed() {
        let mut policy = policy();
        assert!((0..100).all(|n| policy.record(PING, true, secs(5 * n))));
    }

    #[test]
    fn idle_client_may_ping_every_two_hours() {
        let mut policy = policy();
        assert!((0..100).all(|n| policy.record(PING, false, secs(7200 * n))));
        assert!(!(100..104).all(|n| policy.record(PING, false, secs(7200 * 100 + 10 * n))));
    }

    #[test]
    fn ping_after_a_response_is_free() {
        let mut policy = policy();
        assert!((0..100).all(|_| policy.record(
            Activity { pings: 1, has_replied: true },
            true,
            secs(0)
        )));
        assert!(
            policy.record(Activity { pings: 3, has_replied: false }, true, secs(0)),
            "one is free, two are tolerated"
        );
        assert!(!policy.record(PING, true, secs(0)));
    }

    #[test]
    fn zero_min_time_means_five_minutes() {
        let mut policy = PingPolicy::new(Duration::ZERO);
        assert!(!(0..4).all(|n| policy.record(PING, true, secs(299 * n))));
    }
}
