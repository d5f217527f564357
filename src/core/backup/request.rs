//! Lets a command ask the running member for a backup, so that the member's own user, sandbox and
//! settings are tested.
//!
//! The exchange uses files in `member`, so it needs no client URL, certificate or login:
//!
//! 1. The command creates an empty `backup-request`.
//! 2. The member renames it to `backup-result`, which replaces any earlier result.
//! 3. After the attempt, the member replaces that empty file with the result in JSON, or removes it
//!    if it cannot.
//!
//! `log-request` and `log-result` ask in the same way for the log's next piece.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use crate::data_dir::DataDir;
use crate::error::{Fault, IoContext as _};
use crate::pending_file::PendingFile;
use crate::server::offline::check_stopped;

/// How often the member looks for a request, and the command for the result.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the command waits for the member to accept its request.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESULT_BYTES: u64 = 64 << 10;

/// One sentence about a successful attempt, or its error.
type Outcome = Result<String, String>;

/// The files of the exchange.
pub struct Requests {
    request: PathBuf,
    result: PathBuf,
}

impl Requests {
    pub fn new(member_dir: &Path) -> Requests {
        Requests {
            request: member_dir.join("backup-request"),
            result: member_dir.join("backup-result"),
        }
    }

    /// The requests for the log's next piece.
    pub(super) fn for_log(member_dir: &Path) -> Requests {
        Requests { request: member_dir.join("log-request"), result: member_dir.join("log-result") }
    }

    /// Asks for a backup, without waiting for it.
    pub fn submit(&self) -> Result<(), Fault> {
        match File::options().write(true).create_new(true).mode(0o600).open(&self.request) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                Err(Fault::io("create", &self.request, &error))
            }
            _ => Ok(()),
        }
    }

    /// Accepts the waiting request, if there is one.
    pub fn accept(&self) -> bool {
        // Unlike the rename, the check takes no lock on the directory.
        self.request.exists() && fs::rename(&self.request, &self.result).is_ok()
    }

    /// Answers the request that was accepted last.
    pub(crate) fn answer(&self, outcome: Result<&str, &Fault>) {
        let json = crate::json::to_string(&outcome.map_err(Fault::to_string));
        let write = |mut file: PendingFile| {
            file.write_all(json.as_bytes()).at("write", &self.result)?;
            file.commit()
        };
        if let Err(fault) = PendingFile::create(&self.result).and_then(write) {
            log::warn!(error:% = fault; "cannot answer the request for a backup");
            self.abandon();
        }
    }

    /// Tells a command that its accepted request gets no answer.
    pub fn abandon(&self) {
        let _ = fs::remove_file(&self.result);
    }

    /// Returns `None` while the attempt is in progress.
    fn outcome(&self) -> io::Result<Option<Outcome>> {
        // Root reads this file from a directory that belongs to the service's user.
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(&self.result)?;
        let json = io::read_to_string(file.take(MAX_RESULT_BYTES))?;
        Ok(if json.is_empty() { None } else { Some(serde_json::from_str(&json)?) })
    }
}

/// Asks the member that runs on `data_dir` for a backup, and waits for it. Success means that the
/// member wrote to its destination and read that back. The result is one sentence, which is not
/// escaped for a terminal.
///
/// # Errors
/// The member's own error, or that it is stopped or has no backups configured.
pub fn request_backup(data_dir: &Path) -> Result<String, Fault> {
    exchange(&Requests::new(&DataDir::at(data_dir).member), data_dir)
}

/// Asks the member that runs on `data_dir` to send its backup log's pending changes, and waits for
/// that attempt. Unlike a full backup, this expires no earlier one.
///
/// # Errors
/// If the member is stopped, or has no backups configured.
pub fn request_log_piece(data_dir: &Path) -> Result<(), Fault> {
    exchange(&Requests::for_log(&DataDir::at(data_dir).member), data_dir).map(drop)
}

fn exchange(requests: &Requests, data_dir: &Path) -> Result<String, Fault> {
    let is_running = || check_stopped(data_dir).is_err();
    if !is_running() {
        return Err(Fault::new(format!(
            "no member is running on {}: start it first",
            data_dir.display()
        )));
    }
    requests.submit()?;
    let deadline = Instant::now() + ACCEPT_TIMEOUT;
    loop {
        thread::sleep(POLL_INTERVAL);
        if requests.request.exists() {
            if Instant::now() >= deadline && fs::remove_file(&requests.request).is_ok() {
                return Err(Fault::new(
                    "the member ignores the request for a backup: check that it has backups turned on",
                ));
            }
            continue;
        }
        match requests.outcome() {
            Ok(Some(outcome)) => return outcome.map_err(Fault::new),
            Ok(None) if is_running() => {}
            _ => {
                return Err(Fault::new(
                    "the member stopped during the backup, or cannot report its result: see its log",
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the command while a stand-in for the member, which holds the member's lock, does
    /// `react` with the request.
    fn ask(react: impl FnOnce(&Requests, File) + Send) -> Result<String, String> {
        let dir = tempfile::tempdir().unwrap();
        let member = dir.path().join("member");
        fs::create_dir(&member).unwrap();
        let requests = Requests::new(&member);
        requests.answer(Ok("an earlier result"));
        let lock = File::create(member.join("lock")).unwrap();
        assert!(request_backup(dir.path()).unwrap_err().to_string().contains("start it first"));
        lock.lock().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                while !requests.accept() {
                    thread::sleep(Duration::from_millis(5));
                }
                react(&requests, lock);
            });
            request_backup(dir.path()).map_err(|fault| fault.to_string())
        })
    }

    #[test]
    fn command_gets_the_result_of_its_own_request() {
        assert_eq!(ask(|requests, _lock| requests.answer(Ok("saved"))), Ok("saved".into()));
        assert_eq!(
            ask(|requests, _lock| requests.answer(Err(&Fault::new("full")))),
            Err("full".into())
        );
        assert!(ask(|_, lock| drop(lock)).unwrap_err().contains("stopped during the backup"));
    }
}
