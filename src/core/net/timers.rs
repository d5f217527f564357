//! Timers for connections. They wrap smol's (async-io's) timers, for two reasons:
//!
//! - [`Timers`] is a trait, so that tests and the simulator can control time.
//! - Arming an async-io timer wakes its reactor thread with a system call, which is too expensive
//!   to do for every request. The deadlines of a connection's calls therefore share one timer.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::BoxFuture;
use crate::host::Clock;

/// A monotonic clock with timers.
pub trait Timers: Send + Sync + 'static {
    /// Time since some fixed moment, as [`Clock::now`].
    fn now(&self) -> Duration;
    /// Resolves after `time`.
    fn sleep(&self, time: Duration) -> BoxFuture<()>;
}

/// Real time: the host's clock and async-io's timers.
pub struct SystemTimers {
    clock: Arc<dyn Clock>,
}

impl SystemTimers {
    /// Creates timers that read the current time from `clock`.
    pub fn new(clock: Arc<dyn Clock>) -> SystemTimers {
        SystemTimers { clock }
    }
}

impl Timers for SystemTimers {
    fn now(&self) -> Duration {
        self.clock.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<()> {
        // If the deadline overflows `Instant`, the timer never fires, as intended.
        let timer = async_io::Timer::after(time);
        Box::pin(async move {
            timer.await;
        })
    }
}

/// Runs `work` with a timeout. Returns `None` if `limit` elapses first.
pub(crate) async fn with_timeout<T>(
    timers: &dyn Timers,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let timeout = timers.sleep(limit);
    futures_lite::future::or(async { Some(work.await) }, async {
        timeout.await;
        None
    })
    .await
}

/// A queue of deadlines that share one timer. The owning task must keep calling `poll`.
pub struct DeadlineQueue {
    timers: Arc<dyn Timers>,
    set: Mutex<BTreeMap<(Duration, u64), Waker>>,
}

/// The queue's timer, if it is armed, with the time at which it fires.
#[derive(Default)]
pub struct ArmedTimer(Option<(Duration, BoxFuture<()>)>);

impl DeadlineQueue {
    /// Creates an empty queue.
    pub fn new(timers: Arc<dyn Timers>) -> Arc<DeadlineQueue> {
        Arc::new(DeadlineQueue { timers, set: Mutex::new(BTreeMap::new()) })
    }

    /// A future that resolves at time `at`. `id` must be unique within this queue.
    pub fn wait_until(self: &Arc<DeadlineQueue>, at: Duration, id: u64) -> DeadlineFuture {
        DeadlineFuture { queue: self.clone(), key: (at, id), is_queued: false }
    }

    /// Wakes the futures whose deadline has passed, and arms the timer to wake `cx` at the next
    /// one.
    pub fn poll(&self, armed: &mut ArmedTimer, cx: &mut Context<'_>) {
        loop {
            let Some(next) = self.next() else { return };
            if armed.0.as_ref().is_none_or(|(at, _)| next < *at) {
                armed.0 = Some((next, self.timers.sleep(next.saturating_sub(self.timers.now()))));
            }
            let Some((_, timer)) = &mut armed.0 else { return };
            if timer.as_mut().poll(cx).is_pending() {
                return;
            }
            armed.0 = None;
            self.wake_expired();
        }
    }

    fn next(&self) -> Option<Duration> {
        self.set.lock().expect("a panic aborts the process").keys().next().map(|(at, _)| *at)
    }

    fn wake_expired(&self) {
        let now = self.timers.now();
        let mut set = self.set.lock().expect("a panic aborts the process");
        let later = set.split_off(&(now, u64::MAX));
        for waker in std::mem::replace(&mut *set, later).into_values() {
            waker.wake();
        }
    }
}

/// A future that resolves at its deadline. It enters the queue only when first polled.
pub struct DeadlineFuture {
    queue: Arc<DeadlineQueue>,
    key: (Duration, u64),
    is_queued: bool,
}

impl Future for DeadlineFuture {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.key.0 <= self.queue.timers.now() {
            return Poll::Ready(());
        }
        let mut set = self.queue.set.lock().expect("a panic aborts the process");
        set.entry(self.key)
            .and_modify(|waker| waker.clone_from(cx.waker()))
            .or_insert_with(|| cx.waker().clone());
        drop(set);
        self.is_queued = true;
        Poll::Pending
    }
}

impl Drop for DeadlineFuture {
    fn drop(&mut self) {
        if self.is_queued {
            self.queue.set.lock().expect("a panic aborts the process").remove(&self.key);
        }
    }
}
