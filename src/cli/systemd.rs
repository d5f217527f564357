//! What systemd is told of a service of `Type=notify` (sd_notify(3)): that it serves, that it stops, and that it is not stuck. Where
//! no systemd listens, nothing is told.

use std::fs;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use async_io::Timer;
use futures_lite::future;
use sd_notify::NotifyState;
use smol::Executor;

use crate::error::Fault;
use crate::server::Handle;

const SERVING: &str = "serving clients";

/// Says what the service does, for `systemctl status`.
pub(super) fn status(text: &str) {
    tell(&[NotifyState::Status(text)]);
}

/// Clients are answered: units that are ordered behind this one may start.
pub(super) fn ready() {
    tell(&[NotifyState::Ready, NotifyState::Status(SERVING)]);
}

/// The end has begun.
pub(super) fn stopping() {
    tell(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

fn tell(states: &[NotifyState<'_>]) {
    // To serve is worth more than to be known to serve.
    if let Err(error) = sd_notify::notify(states) {
        log::warn!("cannot tell systemd how the service is: {error}");
    }
}

/// If the unit has a `WatchdogSec=`: feeds the watchdog as long as those answer without whom nobody is served, and says who does not.
/// systemd then ends the process and starts it again.
///
/// # Errors
/// A fault if there is no thread to be had.
pub(super) fn start_watchdog(handle: Handle, executors: Vec<Arc<Executor<'static>>>) -> Result<(), Fault> {
    let Some(period) = sd_notify::watchdog_enabled() else { return Ok(()) };
    let watch = move || {
        let mut is_well = true;
        loop {
            // Two rounds may fail before the third would be too late.
            let silent = who_is_silent(&handle, &executors, period / 3).filter(|_| !waits_for_disk());
            match silent {
                Some(who) => {
                    log::error!("{who} does not answer: systemd will start the server again if that lasts");
                    status(&format!("stuck: {who} does not answer"));
                }
                None if is_well => tell(&[NotifyState::Watchdog]),
                None => tell(&[NotifyState::Watchdog, NotifyState::Status(SERVING)]),
            }
            is_well = silent.is_none();
            thread::sleep(if is_well { period / 3 } else { Duration::ZERO });
        }
    };
    let spawned = thread::Builder::new().name("watchdog".into()).spawn(watch);
    spawned.map(drop).map_err(|e| Fault::new(format!("cannot start a thread: {e}")))
}

/// Who has not answered after `patience`; none if everybody has.
fn who_is_silent(handle: &Handle, executors: &[Arc<Executor<'static>>], patience: Duration) -> Option<&'static str> {
    future::block_on(async {
        if !comes_within(patience, handle.loop_answers()).await {
            return Some("the loop");
        }
        for executor in executors {
            if !comes_within(patience, executor.spawn(async {})).await {
                return Some("a thread that serves sockets");
            }
        }
        None
    })
}

async fn comes_within(patience: Duration, answer: impl Future<Output = ()>) -> bool {
    let comes = async {
        answer.await;
        true
    };
    let is_late = async {
        Timer::after(patience).await;
        false
    };
    future::or(comes, is_late).await
}

/// Whether a thread of ours waits for a disk, or for memory from one. A card that stands still is no reason to start again, and reads of
/// what it holds may keep anybody waiting.
fn waits_for_disk() -> bool {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    // No request waits for the backup directory, so a hung backup mount must not disable the watchdog.
    let is_blocked = |stat: String| state(&stat) == Some('D') && !stat.contains(crate::backup::WORKER_THREAD);
    tasks.into_iter().any(|task| fs::read_to_string(task.path().join("stat")).is_ok_and(is_blocked))
}

/// The state in a thread's `stat` (proc_pid_stat(5)); its name, in brackets before it, may hold anything.
fn state(stat: &str) -> Option<char> {
    stat.rsplit_once(") ")?.1.chars().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_threads_state_is_found_behind_any_name() {
        assert_eq!(state("4711 (loop) S 1 4711 4711 0 -1"), Some('S'));
        assert_eq!(state("4711 (a) D (b) D 1 4711 4711 0 -1"), Some('D'));
        assert_eq!(state(""), None);
    }

    #[test]
    fn whoever_runs_does_not_wait_for_a_disk() {
        assert!(fs::read_to_string("/proc/thread-self/stat").is_ok_and(|stat| state(&stat) == Some('R')));
    }
}
