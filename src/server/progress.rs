//! The phase of this process's startup, for the service manager and the metrics listener.

use std::sync::{Mutex, MutexGuard};

use crate::escape;

static PROGRESS: Mutex<Progress> = Mutex::new(Progress { phase: String::new(), observer: None });

struct Progress {
    phase: String,
    observer: Option<fn(&str)>,
}

/// Passes the current phase and each new one to `observer`, until [`finish`].
pub(crate) fn observe(observer: fn(&str)) {
    let mut progress = lock();
    observer(&progress.phase);
    progress.observer = Some(observer);
}

/// Sets the phase, such as "replaying the WAL". It may quote a peer's error.
pub(crate) fn report(phase: &str) {
    let phase = escape::text(phase);
    let mut progress = lock();
    if progress.phase != phase {
        // The call is under the lock, so that none follows `finish`.
        progress.observer.inspect(|observer| observer(&phase));
        progress.phase = phase;
    }
}

/// The last phase that was reported.
pub(crate) fn current() -> String {
    lock().phase.clone()
}

/// Stops calling the observer.
pub(crate) fn finish() {
    lock().observer = None;
}

fn lock() -> MutexGuard<'static, Progress> {
    PROGRESS.lock().expect("a panic aborts the process")
}
