//! Queries and controls `k3s.service`, which a k3s server has and an agent has not.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bramble_core::text_file;

use super::unit::{Unit, systemctl};
use crate::board::RETRY_DELAY;
use crate::terminal::{Result, failure};

/// The directories in which k3s's installer and distributions' packages put the unit.
pub const UNIT_DIRS: [&str; 3] =
    ["/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system"];

/// Whether the service `name` has a unit file. Every user can tell, also without D-Bus.
pub fn has_unit(name: &str) -> bool {
    UNIT_DIRS.iter().any(|dir| Path::new(dir).join(format!("{name}.service")).exists())
}

/// The unit, if k3s is installed as a server.
pub fn query() -> Option<Unit> {
    if has_unit("k3s") { Unit::query_other("k3s") } else { None }
}

/// The name and the text of each other unit file whose name starts with `k3s`.
pub fn other_units() -> Vec<(String, String)> {
    let entries = UNIT_DIRS.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    let read = |entry: fs::DirEntry| {
        let name = entry
            .file_name()
            .into_string()
            .ok()
            .filter(|name| name.starts_with("k3s-") && name.ends_with(".service"))?;
        Some((name, text_file::read(entry.path()).ok()?))
    };
    entries.filter_map(read).collect()
}

/// Begins a restart.
pub fn restart() -> Result<()> {
    systemctl("restart --no-block k3s").map(drop)
}

/// Begins a start, unless k3s runs.
pub fn start() -> Result<()> {
    // systemd refuses to start a unit that has recently failed too often.
    _ = systemctl("reset-failed k3s");
    systemctl("start --no-block k3s").map(drop)
}

/// Stops k3s, and returns when it has exited. Its pods keep running.
pub fn stop() -> Result<()> {
    systemctl("stop k3s").map(drop)
}

/// Whether systemd is stopping k3s for good, as opposed to a restart or a crash.
pub fn has_stop_job() -> bool {
    // Each line has a job's id, unit, type and state. If that is unknown, a stop is the safer guess.
    let Ok(jobs) = systemctl("list-jobs --no-legend k3s.service") else { return true };
    jobs.split_whitespace().any(|word| word == "stop")
}

/// Waits until k3s is ready and `condition` holds. Returns whether that has happened within
/// `timeout`.
pub fn wait_until(timeout: Duration, condition: &dyn Fn() -> bool) -> bool {
    let start = Instant::now();
    while start.elapsed() < timeout {
        sleep(RETRY_DELAY);
        if query().is_some_and(|unit| unit.is_running() && matches!(unit.property("Job"), "" | "0"))
            && condition()
        {
            return true;
        }
    }
    false
}

/// Like [`wait_until`], with an error that names k3s's `datastore`.
pub fn await_start(datastore: &str, timeout: Duration, condition: &dyn Fn() -> bool) -> Result<()> {
    let late = format!("k3s has not come up on {datastore} within {timeout:?}");
    if wait_until(timeout, condition) {
        Ok(())
    } else {
        Err(failure(late).hint("see `sudo journalctl -u k3s`"))
    }
}

/// A child process that starts k3s when this one ends and so closes its pipe. Unlike a signal
/// handler, that covers SIGKILL.
pub struct DeferredStart(Child);

impl DeferredStart {
    pub fn new() -> Result<DeferredStart> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "trap '' HUP INT TERM; read -r line; systemctl start --no-block k3s"]);
        let child = shell
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        child.map(DeferredStart).map_err(|error| failure(format!("cannot run /bin/sh: {error}")))
    }

    /// Begins the start in this process, which can report its failure.
    pub fn now(mut self) -> Result<()> {
        let result = start();
        // A child that survives only repeats the start.
        _ = self.0.kill().and_then(|()| self.0.wait());
        result
    }
}
