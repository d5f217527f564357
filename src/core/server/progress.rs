//! The phase of this process's startup and the target of its relay, for the service manager and the
//! metrics listener.

use std::sync::{Mutex, MutexGuard};

use crate::escape;

static PROGRESS: Mutex<Progress> =
    Mutex::new(Progress { phase: String::new(), relay_target: None, observer: None });

struct Progress {
    phase: String,
    relay_target: Option<String>,
    observer: Option<fn(&str)>,
}

impl Progress {
    fn describe(&self, phase: &str) -> String {
        match &self.relay_target {
            Some(target) => format!("{phase} (it relays this host's clients to {target})"),
            None => phase.to_owned(),
        }
    }

    /// The caller holds the lock, so that no call follows [`finish`].
    fn notify(&self) {
        if let Some(observer) = self.observer {
            observer(&self.describe(&self.phase));
        }
    }
}

/// Passes the current phase and each new one to `observer`, until [`finish`].
pub(crate) fn observe(observer: fn(&str)) {
    let mut progress = lock();
    progress.observer = Some(observer);
    progress.notify();
}

/// Sets the phase, such as "replaying the WAL". It may quote a peer's error.
pub fn report(phase: &str) {
    let phase = escape::text(phase);
    let mut progress = lock();
    if progress.phase != phase {
        progress.phase = phase;
        progress.notify();
    }
}

/// Sets the name of the member that serves this host's clients in place of this one.
pub(crate) fn set_relay_target(name: Option<&str>) {
    let mut progress = lock();
    progress.relay_target = name.map(escape::text);
    progress.notify();
}

pub(crate) fn relay_target() -> Option<String> {
    lock().relay_target.clone()
}

/// The last phase that was reported.
pub(crate) fn current() -> String {
    let progress = lock();
    progress.describe(&progress.phase)
}

/// The same for a listener that anyone can reach.
pub(crate) fn public() -> String {
    let progress = lock();
    progress.describe(opening_words(&progress.phase))
}

/// The phase up to the first character that could start a cause, a path or a URL.
fn opening_words(phase: &str) -> &str {
    let is_prose = |c: char| c.is_ascii_alphanumeric() || " ,'".contains(c);
    phase.split(|c| !is_prose(c)).next().unwrap_or_default().trim_end()
}

/// Stops calling the observer.
pub(crate) fn finish() {
    lock().observer = None;
}

fn lock() -> MutexGuard<'static, Progress> {
    PROGRESS.lock().expect("a panic aborts the process")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_phase_has_no_cause_or_path() {
        for (phase, public) in [
            ("replaying the WAL", "replaying the WAL"),
            (
                "this member waits, because it has no data. No bucket `b`",
                "this member waits, because it has no data",
            ),
            (
                "this member cannot use its disk: cannot open /srv/a",
                "this member cannot use its disk",
            ),
            ("waiting for /mnt/usb", "waiting for"),
        ] {
            assert_eq!(opening_words(phase), public);
        }
    }
}
