//! The process's logger: writes records of the `log` crate to stderr, stdout or files.
//!
//! There are two formats (`format.rs`): etcd's JSON lines, and console lines. Console lines for
//! stderr are written by `simple_logger` (`console.rs`). A log file can be rotated (`rotation.rs`,
//! `backups.rs`). Lines for systemd's journal start with their priority (`journal.rs`).
//!
//! Logging is synchronous: a line has reached the kernel when the macro returns, so an exit or an
//! abort cannot lose it. A line that cannot be written is dropped, because a full disk or a closed
//! terminal must not stop the server.

mod backups;
mod console;
mod format;
mod journal;
mod rotation;

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::sync::{Arc, Mutex, PoisonError};

use log::{LevelFilter, Metadata, Record};

use crate::config::{self, LogRotation, lossless};
use crate::error::{Fault, IoContext as _};
use crate::host;
use console::Console;
use rotation::RotatingFile;

pub use format::timestamp;
pub use journal::fatal_prefix;

/// Log target of the line that reports why the process exits. In JSON its level is `fatal`.
pub const FATAL: &str = "fatal";

/// Installs the global logger. With console format on stderr, this also starts a thread and adds
/// a panic hook for that thread. With `rotation`, it starts a thread that rotates the log file.
///
/// # Errors
/// A log file cannot be opened, a thread cannot be started, or a logger is already installed.
pub fn install(log: &config::Log, rotation: Option<&LogRotation>) -> Result<(), Fault> {
    let logger = Logger::open(log, rotation)?;
    let rotating = logger.outputs.iter().find_map(|output| match output {
        Output::Rotating(file) => Some(file.clone()),
        _ => None,
    });
    log::set_boxed_logger(Box::new(logger))
        .map_err(|e| Fault::new(format!("cannot start logging: {e}")))?;
    log::set_max_level(log.level);
    // The thread logs its failures, so it starts after the logger.
    rotating
        .map_or(Ok(()), RotatingFile::start)
        .map_err(|e| Fault::new(format!("cannot start the log rotation thread: {e}")))
}

struct Logger {
    json: bool,
    level: LevelFilter,
    /// Replaces [`Output::Stderr`] in console format.
    console: Option<Console>,
    outputs: Vec<Output>,
}

enum Output {
    Stderr { is_journal: bool },
    Stdout { is_journal: bool },
    File(Mutex<File>),
    Rotating(Arc<RotatingFile>),
}

impl Logger {
    fn open(log: &config::Log, rotation: Option<&LogRotation>) -> Result<Logger, Fault> {
        // As in etcd, /dev/null among the outputs silences all of them.
        let silent = log.outputs.iter().any(|output| output == "/dev/null");
        let names = log.outputs.iter().filter(|_| !silent);
        let (console, others): (Vec<_>, Vec<_>) =
            names.partition(|name| !log.json && *name == "stderr");
        let outputs = others
            .into_iter()
            .map(|name| Output::open(name, rotation))
            .collect::<Result<_, _>>()?;
        let console = (!console.is_empty()).then(|| Console::start(log.level));
        Ok(Logger { json: log.json, level: log.level, console, outputs })
    }
}

impl Output {
    fn open(name: &str, rotation: Option<&LogRotation>) -> Result<Output, Fault> {
        match name {
            "stderr" => Ok(Output::Stderr { is_journal: journal::is_journal(io::stderr()) }),
            "stdout" => Ok(Output::Stdout { is_journal: journal::is_journal(io::stdout()) }),
            path => {
                let path = lossless::path(path);
                let output = match rotation.filter(|_| RotatingFile::is_suitable(&path)) {
                    Some(rotation) => RotatingFile::open(&path, rotation)
                        .map(|file| Output::Rotating(Arc::new(file))),
                    None => OpenOptions::new()
                        .create(true)
                        .append(true)
                        .open(&path)
                        .map(|file| Output::File(Mutex::new(file))),
                };
                output.at("open the log file", &path)
            }
        }
    }

    /// Writes the line with one system call, so that lines of several processes do not interleave.
    fn write(&self, record: &Record<'_>, line: &[u8]) {
        let is_journal = matches!(
            self,
            Output::Stderr { is_journal: true } | Output::Stdout { is_journal: true }
        );
        let prefixed = is_journal.then(|| [journal::prefix(record).as_bytes(), line].concat());
        let line = prefixed.as_deref().unwrap_or(line);
        // There is nowhere to report a failure.
        _ = match self {
            Output::Stderr { .. } => io::stderr().lock().write_all(line),
            Output::Stdout { .. } => io::stdout().lock().write_all(line),
            Output::File(file) => {
                file.lock().unwrap_or_else(PoisonError::into_inner).write_all(line)
            }
            Output::Rotating(file) => file.write(line),
        };
    }
}

impl log::Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= self.level
    }

    fn log(&self, record: &Record<'_>) {
        // The HTTP client of backups logs requests, whose URLs are signed.
        if record.target().starts_with("ureq") {
            return;
        }
        let now = host::system_time();
        if let Some(console) = &self.console {
            console.log(record, now);
        }
        if !self.outputs.is_empty() && self.enabled(record.metadata()) {
            let line = if self.json {
                format::json_line(record, now)
            } else {
                format::console_line(record, now)
            };
            for output in &self.outputs {
                output.write(record, line.as_bytes());
            }
        }
    }

    fn flush(&self) {
        _ = io::stdout().lock().flush();
    }
}

#[cfg(test)]
mod rotation_tests;
#[cfg(test)]
mod tests;
