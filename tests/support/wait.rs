//! Waits for conditions instead of sleeping. A deadline only turns a hang into a failure that names
//! the condition.

use std::future::Future;
use std::time::{Duration, Instant};

/// A wait longer than this counts as a hang. It is generous because test machines are shared.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Polls `condition` until it returns a value. `what` describes the condition in the failure
/// message.
///
/// # Panics
/// If it returns none within [`DEADLINE`].
#[track_caller]
pub fn until<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    until_within(what, DEADLINE, Duration::from_millis(3), condition)
}

/// Like [`until`], with the given timeout and polling interval.
///
/// # Panics
/// If `condition` returns no value within `timeout`.
#[track_caller]
pub fn until_within<T>(
    what: &str,
    timeout: Duration,
    interval: Duration,
    mut condition: impl FnMut() -> Option<T>,
) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(start.elapsed() < timeout, "timed out after {timeout:?} waiting for {what}");
        std::thread::sleep(interval);
    }
}

/// Runs a future to completion.
///
/// # Panics
/// If it does not complete within [`DEADLINE`].
#[track_caller]
pub fn block_on<T>(what: &str, future: impl Future<Output = T>) -> T {
    let deadline = async {
        smol::Timer::after(DEADLINE).await;
        None
    };
    match smol::block_on(smol::future::or(async { Some(future.await) }, deadline)) {
        Some(value) => value,
        None => panic!("timed out after {DEADLINE:?} waiting for {what}"),
    }
}
