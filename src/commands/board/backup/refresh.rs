//! The job of `bramble-files.service`, which follows the changes to Kubernetes's files.
//!
//! After a change, `bramble-files.path` has the board's description written to `member.files` in
//! the data directory, and the service takes a backup. A file in a directory that the unit does not
//! watch is noticed at k3s's next start, or within five minutes. The same can hold for a file that
//! is replaced beside a watched path that does not exist, because systemd 252 then misses the
//! event. systemd does not watch at all while `bramble-files.service` runs, so that service watches
//! the same paths itself, until just before it exits. `sudo bramble backup` updates the copy too.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bramble_core::backup::Requests;
use bramble_core::data_dir::DataDir;

use super::watcher::{Watcher, unit_paths};
use crate::board::model::board::Board;
use crate::board::model::k3s::datastore::place_tombstone;
use crate::board::model::k3s::installation::Activity;
use crate::board::model::k3s::{K3sFacts, Role};
use crate::board::model::service::{Unit, k3s};
use crate::board::model::volumes::timer;
use crate::board::operation::pending;
use crate::board::report::{self, Assessment};
use crate::board::steps::backups::carried::refresh;
use crate::board::steps::backups::k3s_copy;
use crate::terminal::Result;

/// systemd sets this variable only for the commands that follow the end of a service.
const STOP_VARIABLE: &str = "SERVICE_RESULT";
/// How long the files must stay unchanged. An installation writes many, and a backup for each would
/// push the older ones out.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long an unsettled k3s is awaited. After that, the timer takes over.
const K3S_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a start that has not failed. After an upgrade, a small board may need minutes.
const K3S_START_TIMEOUT: Duration = Duration::from_secs(600);
/// How often events alone repeat the inspection. Files that no backup carries cause them too, and
/// may never stop changing.
const MAX_REPEATS: usize = 3;

/// Updates the snapshot in k3s's `server/db`, the carried files and the reports for the status, and
/// asks for a backup if one is due. It does not take the commands' lock, because it runs whenever
/// another command starts the service.
///
/// As `ExecStopPost=` of `k3s.service`, it updates only the snapshot, because k3s's stop waits for it.
pub fn follow_change() -> Result<()> {
    let Some(data_dir) = Unit::query()?.variable("ETCD_DATA_DIR")? else { return Ok(()) };
    let dirs = DataDir::at(Path::new(&data_dir));
    if !dirs.member.exists() {
        return Ok(());
    }
    if std::env::var_os(STOP_VARIABLE).is_some() {
        let board = Board::inspect();
        board.service()?;
        k3s_copy::refresh_after_exit(&board);
        return Ok(());
    }
    pending::publish();
    if let Err(error) = timer::resume_run() {
        println_escaped!("Warning: cannot repeat the interrupted backup of the volumes: {error}");
    }
    // This comes first, because only the loop below notices the changes that happen meanwhile.
    let board = Board::inspect();
    if board.service().is_ok_and(|service| service.found.is_running()) {
        k3s_copy::refresh_or_warn(&board);
    }
    let start = Instant::now();
    let mut is_due = false;
    let mut repeats = 0;
    loop {
        // systemd does not watch while this runs, and a file may change after it was read.
        let watcher = Watcher::start(unit_paths());
        let is_unsettled = start.elapsed() < time_to_settle();
        protect_new_server(&board.reinspect());
        let report = report::publish();
        let has_changed = refresh(&dirs, None)?;
        if is_due && !has_changed {
            println_lossy!("The server's files or settings have changed. Asking for a backup.");
            Requests::new(&dirs.member).submit()?;
        } else if has_changed || is_unsettled {
            sleep(SETTLE_TIME);
        } else if report::publish() == report {
            if repeats == MAX_REPEATS || !watcher.as_ref().is_some_and(Watcher::has_events) {
                return Ok(());
            }
            repeats += 1;
            sleep(SETTLE_TIME);
        }
        is_due = has_changed;
    }
}

/// Completes a switch that has preceded k3s's installation.
fn protect_new_server(board: &Board) {
    let (Ok(k3s), Ok(service)) = (board.k3s(), board.service()) else { return };
    let database = k3s.sqlite_path();
    let is_switched = |facts: K3sFacts| {
        facts.runs_on_store() && facts.has_server_settings && facts.unfinished.is_none()
    };
    if database.symlink_metadata().is_err()
        && is_switched(K3sFacts::ask(k3s, service))
        && let Err(fault) = place_tombstone(&database)
    {
        println_escaped!("Warning: {fault}");
    }
}

/// How long k3s's state may take to change without a change of its files: it becomes ready after it
/// has written its token, and a rotation writes the token before the store.
fn time_to_settle() -> Duration {
    let Some(facts) = Assessment::take().ok().and_then(|assessment| assessment.facts) else {
        return Duration::ZERO;
    };
    let is_starting = facts.is_installed() && k3s::query().is_some_and(|unit| unit.is_starting());
    if is_starting && facts.role == Role::Server(Activity::Starting) {
        K3S_START_TIMEOUT
    } else if is_starting || facts.runs_on_store() && !facts.carries_token() {
        K3S_TIMEOUT
    } else {
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn path_unit_watches_every_place() {
        assert!(
            crate::board::steps::backups::carried::PLACES
                .into_iter()
                .all(|place| super::unit_paths().any(|path| path.as_os_str() == place))
        );
    }
}
