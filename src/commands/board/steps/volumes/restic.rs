//! Runs restic. Every call works with restic 0.14 and later, and its messages reach stderr. Its exit
//! codes and its JSON decide, because its wording changes between versions.

use std::io::{self, BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::board::model::service::Service;
use crate::board::model::volumes::PASSWORD;
use crate::board::model::volumes::program::version;
use crate::board::model::volumes::repository::{
    READ_CAPABILITIES, RESTORE_CAPABILITIES, Repository, as_user, callers_password,
};
use crate::board::model::volumes::settings::{PASSWORD_VARIABLES, REPOSITORY_FILE};
use crate::terminal::{CommandError, Result, failure};

/// The length of the id of a blob or a file, which is a SHA-256 hash in hexadecimal.
pub const ID_DIGITS: usize = 64;
/// The exit code if another process has a lock, and the first version that has it.
const LOCKED: i32 = 11;
const MIN_RESTIC_FOR_LOCKED: (u32, u32) = (0, 17);
/// How often an earlier version's failure is blamed on a lock that has ended before anyone looked.
const MAX_UNSEEN_LOCKS: usize = 3;
/// restic's variable for its cache. The unit names a directory in memory.
pub const CACHE: &str = "RESTIC_CACHE_DIR";
/// restic's variable for the host name. Since 0.17, it would hide the copies, which have their own.
const HOST: &str = "RESTIC_HOST";
/// How long another board's lock is waited for. Its first backup may take hours.
const LOCK_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// The bounds of the pause between two looks at the locks, each of which derives the key again.
const MIN_LOCK_PAUSE: Duration = Duration::from_secs(2);
const MAX_LOCK_PAUSE: Duration = Duration::from_secs(300);
/// How often a caller is asked whether restic must stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most lines of one command's messages that are kept.
const MAX_MESSAGES: usize = 100_000;

/// The installed program, with a repository and the file of its password.
#[derive(Clone)]
pub struct Restic {
    pub repository: Repository,
    pub password: PathBuf,
    /// The first two numbers of the version.
    pub version: (u32, u32),
}

/// The end of one of restic's commands.
pub struct Finished {
    /// `None` after a signal.
    pub code: Option<i32>,
    pub output: String,
    /// The lines on stderr.
    pub messages: Vec<String>,
    /// The files for which it has reported an error in JSON.
    pub failed_files: Vec<PathBuf>,
    /// Whether the caller has interrupted it.
    pub was_stopped: bool,
}

/// An entry of `restic find --json`, or a line of `restic ls --json`. The first such line has no path.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub path: PathBuf,
    #[serde(rename = "type")]
    pub kind: String,
    pub uid: u32,
    pub gid: u32,
    /// The permissions are its lowest nine bits.
    pub mode: u32,
    /// RFC 3339.
    pub mtime: String,
}

impl Restic {
    /// Fails if the program is missing or too old.
    pub fn new(repository: Repository) -> Result<Restic> {
        Ok(Restic { repository, password: PASSWORD.into(), version: version()? })
    }

    /// The program for a restore, which may read another board's repository with that one's
    /// password. The `rehearsed` one applies if the service leads to none. `None` if no password is known.
    pub fn for_restore(service: &Service, rehearsed: Option<Repository>) -> Result<Option<Restic>> {
        let password = match callers_password() {
            Some(path) => path.into(),
            None if Path::new(PASSWORD).exists() => PASSWORD.into(),
            None => return Ok(None),
        };
        let repository = Repository::of(service).or_else(|error| rehearsed.ok_or(error))?;
        Ok(Some(Restic { password, ..Restic::new(repository)? }))
    }

    /// One of restic's commands, with its first `arguments`.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let Repository { variables, flags, .. } = &self.repository;
        let capabilities =
            if arguments[0] == "restore" { RESTORE_CAPABILITIES } else { READ_CAPABILITIES };
        let wrapper = self.repository.owner().map(|owner| as_user(owner, capabilities));
        let words = Vec::from_iter(wrapper.into_iter().flatten().chain(["restic".to_owned()]));
        let mut command = Command::new(&words[0]);
        for name in PASSWORD_VARIABLES.into_iter().chain([REPOSITORY_FILE]) {
            command.env_remove(name);
        }
        command
            .args(&words[1..])
            .envs(variables)
            .env_remove(HOST)
            .args(flags)
            .arg("--password-file")
            .arg(&self.password);
        // The default cache would wear the card. Only a remote repository gains by one.
        let has_cache = variables.contains_key(CACHE) || std::env::var_os(CACHE).is_some();
        if !has_cache || self.repository.dir().is_some() {
            command.arg("--no-cache");
        }
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Returns the output of one of restic's commands, if that succeeds.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        execute(&mut self.command(arguments), &|_| false)?.into_output(arguments[0])
    }

    /// Whether the repository can be opened.
    pub fn is_reachable(&self) -> bool {
        !self.repository.is_missing() && self.run(&["cat", "config", "--no-lock"]).is_ok()
    }

    /// The entries of the snapshot `id` that are at one of `paths`, or directly below one.
    pub fn list(&self, id: &str, paths: &[PathBuf]) -> Result<Vec<Entry>> {
        let mut command = self.command(&["ls", "--json", "--no-lock", id]);
        let output = execute(command.args(paths), &|_| false)?.into_output("ls")?;
        output.lines().map(parse).collect()
    }

    /// The ids of the repository's files of one `kind`, such as `keys`.
    pub fn ids(&self, kind: &str) -> Result<Vec<String>> {
        Ok(self.run(&["list", kind, "--no-lock", "--quiet"])?.lines().map(str::to_owned).collect())
    }

    /// Removes the locks of processes that have died, as in a power cut. Returns whether another
    /// process still holds one.
    pub fn is_locked(&self) -> Result<bool> {
        self.run(&["unlock"])?;
        Ok(!self.ids("locks")?.is_empty())
    }

    /// Runs a command that takes a lock, as soon as it gets that.
    pub fn run_locking(&self, arguments: &[&str]) -> Result<Finished> {
        self.despite_locks(&mut || execute(&mut self.command(arguments), &|_| false))
    }

    /// Repeats an `attempt` for as long as another process's lock may be what fails it.
    pub fn despite_locks(&self, attempt: &mut dyn FnMut() -> Result<Finished>) -> Result<Finished> {
        let start = Instant::now();
        let lock_code = if self.version < MIN_RESTIC_FOR_LOCKED { 1 } else { LOCKED };
        let mut unseen = 0;
        loop {
            let finished = attempt()?;
            let may_be_locked = finished.code == Some(lock_code) && !finished.was_stopped;
            if !may_be_locked || start.elapsed() > LOCK_TIMEOUT {
                return Ok(finished);
            }
            let Ok(is_locked) = self.is_locked() else { return Ok(finished) };
            if is_locked {
                println_lossy!("Waiting for another process's lock on the repository.");
                sleep((start.elapsed() / 4).clamp(MIN_LOCK_PAUSE, MAX_LOCK_PAUSE));
            } else if lock_code != LOCKED {
                if unseen == MAX_UNSEEN_LOCKS {
                    return Ok(finished);
                }
                unseen += 1;
            }
        }
    }
}

impl Finished {
    /// The output of the command `name`, if that has succeeded.
    pub fn into_output(self, name: &str) -> Result<String> {
        if self.code == Some(0) { Ok(self.output) } else { Err(self.error(name)) }
    }

    /// The error for the command `name`, with restic's cause.
    pub fn error(&self, name: &str) -> CommandError {
        let cause = self.messages.iter().rev().find_map(|line| line.strip_prefix("Fatal: "));
        let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
        failure(format!("`restic {name}` has failed{cause}"))
    }
}

/// Runs one of [`Restic::command`] to its end. It is interrupted once `must_stop`, which gets its
/// process id, returns true.
pub fn execute(command: &mut Command, must_stop: &dyn Fn(u32) -> bool) -> Result<Finished> {
    let failed = |error| failure(format!("cannot run restic: {error}"));
    let mut child = command.spawn().map_err(failed)?;
    let stdout = child.stdout.take();
    let stderr = child.stderr.take().expect("it is piped");
    let (running, ended) = mpsc::channel::<()>();
    let output = thread::spawn(|| stdout.map_or(Ok(String::new()), io::read_to_string));
    let messages = thread::spawn(move || {
        let _running = running;
        relay(stderr)
    });
    let mut was_stopped = false;
    while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if !was_stopped && must_stop(child.id()) {
            interrupt(&child);
            was_stopped = true;
        }
    }
    let (messages, failed_files) = messages.join().expect("a panic aborts the process");
    Ok(Finished {
        code: child.wait().map_err(failed)?.code(),
        output: output.join().expect("a panic aborts the process").map_err(failed)?,
        messages,
        failed_files,
        was_stopped,
    })
}

/// restic then removes its lock. It may have just ended.
fn interrupt(restic: &Child) {
    _ = kill_process(Pid::from_child(restic), Signal::INT);
}

/// Prints the lines of restic's stderr, which may quote the names of files. Returns them, and the
/// files that its errors in JSON name.
fn relay(stderr: impl Read) -> (Vec<String>, Vec<PathBuf>) {
    let mut messages = Vec::new();
    let mut files = Vec::new();
    for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
        let mut line = String::from_utf8_lossy_owned(line);
        let error: Value = serde_json::from_str(&line).unwrap_or_default();
        if let Some(file) = error["item"].as_str() {
            line = format!("error in {file}: {}", error["error"]);
            files.push(file.into());
        } else if let Some(message) = error["message"].as_str() {
            line = message.trim_end().to_owned();
        }
        if !line.trim().is_empty() {
            eprintln_lossy!("{}", bramble_core::escape::text(&line));
            messages.extend((messages.len() < MAX_MESSAGES).then_some(line));
        }
    }
    (messages, files)
}

/// Parses the output of a command with `--json`.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T> {
    serde_json::from_str(text)
        .map_err(|error| failure(format!("cannot read restic's output: {error}")))
}

/// The pattern for `--include` or `--exclude` that matches only `path`.
pub fn pattern(path: &Path) -> String {
    let escape = |text: String, sign| text.replace(sign, &format!("\\{sign}"));
    ['\\', '*', '?', '['].into_iter().fold(path.display().to_string(), escape)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::board::model::volumes::program::OLDEST;
    use crate::board::model::volumes::settings::VARIABLE;

    #[test]
    fn host_name_of_the_owner_does_not_reach_restic() {
        let variables = [(VARIABLE.into(), "rest:nas".into()), (HOST.into(), "pi".into())].into();
        let repository = Repository { variables, ..Repository::default() };
        let restic = Restic { repository, password: PASSWORD.into(), version: OLDEST };
        assert!(
            restic
                .command(&["snapshots"])
                .get_envs()
                .any(|(name, value)| name == HOST && value.is_none())
        );
    }
}
