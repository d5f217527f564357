//! Notifications for a systemd service of `Type=notify` (sd_notify(3)): readiness, shutdown and the
//! watchdog. Without systemd they do nothing.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io, thread};

use async_io::Timer;
use futures_lite::{StreamExt as _, future};
use sd_notify::NotifyState;
use smol::Executor;

use crate::error::Fault;
use crate::escape;
use crate::metrics::ConnectionWait;
use crate::server::{Handle, WaitStatus, progress};
use crate::unit_status::{COMMAND_SEPARATOR, FAILED_STATUS, SHOW_LOG, STARTING_STATUS};

const SERVING: &str = "serving clients";
/// `bramble status` cannot connect then, and shows this text instead.
const AT_CONNECTION_LIMIT: &str = "new clients wait, because too many connections are open";
/// systemd drops a message of more than 4096 bytes.
const MAX_STATUS_BYTES: usize = 3000;
/// For how many seconds a waiting member delays the units that are ordered after it.
const MAX_WAIT_SECS: usize = 10;

/// Sets the text shown by `systemctl status`.
pub(super) fn status(text: &str) {
    notify(&[NotifyState::Status(&one_line(text))]);
}

/// A newline would start another assignment.
fn one_line(text: &str) -> String {
    let text = escape::text(text);
    text[..text.floor_char_boundary(MAX_STATUS_BYTES)].to_owned()
}

/// Reports why the process is about to exit. systemd keeps the text until the next start, and shows
/// it to every user, so `bramble status` needs no journal. `command` is the one to run next.
pub fn failed(cause: &str, command: &str) {
    notify(&[NotifyState::Status(&format!(
        "{FAILED_STATUS}{}{COMMAND_SEPARATOR}{command}",
        one_line(cause)
    ))]);
}

/// Like [`failed`], with the command that suits `fault`.
pub fn failed_with(fault: &Fault) {
    let command = match fault.errno() {
        Some(libc::EADDRINUSE) => "sudo ss -ltnp",
        _ if fault.is_no_space() => "df -h",
        _ if fault.is_corruption() => "sudo bramble restore",
        _ => SHOW_LOG,
    };
    failed(&fault.to_string(), command);
}

/// Reports that clients are served, so that units ordered after this one may start.
pub(super) fn ready() {
    notify(&[NotifyState::Ready, NotifyState::Status(SERVING)]);
}

/// Completes the unit's start job once the member has waited for some time, and feeds the watchdog
/// from then on. Never resolves.
///
/// The wait may last until an operator comes. Meanwhile k3s on this board could use the other
/// members, but it starts only after this unit, and `systemctl start` and package upgrades would
/// hang.
pub(super) async fn release_dependents_while_waiting<T>(waiting: &WaitStatus) -> T {
    let mut seconds = Timer::interval(Duration::from_secs(1));
    (&mut seconds).filter(|_| waiting.report().is_some()).nth(MAX_WAIT_SECS).await;
    progress::observe(|phase| status(&format!("{STARTING_STATUS}{phase}")));
    notify(&[NotifyState::Ready]);
    loop {
        notify(&[NotifyState::Watchdog]);
        seconds.next().await;
    }
}

/// Reports that shutdown has begun.
pub(super) fn stopping() {
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

fn notify(states: &[NotifyState<'_>]) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else {
        return;
    };
    // A failed notification is no reason to stop serving.
    if let Err(error) = send(&socket, states) {
        log::warn!(socket:% = socket.display(), error:% = error; "cannot notify systemd");
    }
}

/// Sends to a path, or to the abstract socket that follows an `@`, which `sd_notify::notify`
/// cannot.
fn send(socket: &OsStr, states: &[NotifyState<'_>]) -> io::Result<()> {
    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let message: String = states.iter().map(|state| state.to_string() + "\n").collect();
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}

/// Starts the watchdog thread if the unit sets `WatchdogSec=`.
///
/// The thread pings systemd as long as the event loop and all executors respond. Otherwise it logs
/// which one stalls, and systemd restarts the process.
///
/// # Errors
/// The thread cannot be started.
pub(super) fn start_watchdog(
    handle: Handle,
    executors: Vec<Arc<Executor<'static>>>,
) -> Result<(), Fault> {
    let Some(period) = sd_notify::watchdog_enabled() else { return Ok(()) };
    let watch = move || {
        // `None` after a stall.
        let mut shown = Some(SERVING);
        loop {
            // With a timeout of a third of the period, two checks can fail before systemd acts.
            let stalled =
                find_stalled_thread(&handle, &executors, period / 3).filter(|_| !waits_for_disk());
            if let Some(thread) = stalled {
                log::error!(
                    "{thread} is not responding: systemd will restart the server if this persists"
                );
                status(&format!("stalled: {thread} is not responding"));
                shown = None;
                continue;
            }
            let is_at_limit = ConnectionWait::last().is_some_and(ConnectionWait::is_current);
            let state = if is_at_limit { AT_CONNECTION_LIMIT } else { SERVING };
            if shown.replace(state) == Some(state) {
                notify(&[NotifyState::Watchdog]);
            } else {
                notify(&[NotifyState::Watchdog, NotifyState::Status(state)]);
            }
            thread::sleep(period / 3);
        }
    };
    let spawned = thread::Builder::new().name("watchdog".into()).spawn(watch);
    spawned.map(drop).map_err(|e| Fault::new(format!("cannot start the watchdog thread: {e}")))
}

/// Describes the first thread that does not respond within `timeout`, if any.
fn find_stalled_thread(
    handle: &Handle,
    executors: &[Arc<Executor<'static>>],
    timeout: Duration,
) -> Option<&'static str> {
    future::block_on(async {
        if !completes_within(timeout, handle.ping()).await {
            return Some("the event loop");
        }
        for executor in executors {
            if !completes_within(timeout, executor.spawn(async {})).await {
                return Some("a network thread");
            }
        }
        None
    })
}

async fn completes_within(timeout: Duration, probe: impl Future<Output = ()>) -> bool {
    let completes = async {
        probe.await;
        true
    };
    let timed_out = async {
        Timer::after(timeout).await;
        false
    };
    future::or(completes, timed_out).await
}

/// Whether a thread of this process is blocked on disk I/O or a page fault (state `D`). A restart
/// does not cure a stalled SD card, and any thread may block on reading from one.
fn waits_for_disk() -> bool {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    // No request waits for the backup directory, so a hung backup mount must not disable the
    // watchdog.
    let is_blocked =
        |stat: String| state(&stat) == Some('D') && !stat.contains(crate::backup::WORKER_THREAD);
    tasks.into_iter().any(|task| fs::read_to_string(task.path().join("stat")).is_ok_and(is_blocked))
}

/// Parses the state from a thread's `stat` (proc_pid_stat(5)). The thread name before it, in
/// parentheses, may contain any character.
fn state(stat: &str) -> Option<char> {
    stat.rsplit_once(") ")?.1.chars().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_parsed_after_any_thread_name() {
        assert_eq!(state("4711 (loop) S 1 4711 4711 0 -1"), Some('S'));
        assert_eq!(state("4711 (a) D (b) D 1 4711 4711 0 -1"), Some('D'));
        assert_eq!(state(""), None);
    }

    #[test]
    fn running_thread_is_not_in_disk_wait() {
        assert!(
            fs::read_to_string("/proc/thread-self/stat")
                .is_ok_and(|stat| state(&stat) == Some('R'))
        );
    }
}
