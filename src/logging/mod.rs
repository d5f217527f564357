//! The process's logger: writes records of the `log` crate to stderr, stdout or files.
//!
//! There are two formats (`format.rs`): etcd's JSON lines, and console lines. Console lines for
//! stderr are written by `simple_logger` (`console.rs`).
//!
//! Logging is synchronous: a line has reached the kernel when the macro returns, so an exit or an
//! abort cannot lose it. A line that cannot be written is dropped, because a full disk or a closed
//! terminal must not stop the server.

mod console;
mod format;

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use log::{LevelFilter, Metadata, Record};

use crate::config;
use crate::error::Fault;
use console::Console;

pub use format::{json_string, timestamp};

/// Log target of the line that reports why the process exits. In JSON its level is `fatal`.
pub const FATAL: &str = "fatal";

/// Installs the global logger. With console format on stderr, this also starts a thread and adds
/// a panic hook for that thread.
///
/// # Errors
/// A log file cannot be opened, or a logger is already installed.
pub fn install(log: &config::Log) -> Result<(), Fault> {
    let logger = Logger::open(log)?;
    log::set_boxed_logger(Box::new(logger)).map_err(|e| Fault::new(format!("cannot start logging: {e}")))?;
    log::set_max_level(log.level);
    Ok(())
}

struct Logger {
    json: bool,
    level: LevelFilter,
    /// Replaces [`Output::Stderr`] in console format.
    console: Option<Console>,
    outputs: Vec<Output>,
}

enum Output {
    Stderr,
    Stdout,
    File(Mutex<File>),
}

impl Logger {
    fn open(log: &config::Log) -> Result<Logger, Fault> {
        // As in etcd, /dev/null among the outputs silences all of them.
        let silent = log.outputs.iter().any(|output| output == "/dev/null");
        let names = log.outputs.iter().filter(|_| !silent);
        let (console, others): (Vec<_>, Vec<_>) = names.partition(|name| !log.json && *name == "stderr");
        let outputs = others.into_iter().map(|name| Output::open(name)).collect::<Result<_, _>>()?;
        let console = (!console.is_empty()).then(|| Console::start(log.level));
        Ok(Logger { json: log.json, level: log.level, console, outputs })
    }
}

impl Output {
    fn open(name: &str) -> Result<Output, Fault> {
        match name {
            "stderr" => Ok(Output::Stderr),
            "stdout" => Ok(Output::Stdout),
            path => {
                let file = OpenOptions::new().create(true).append(true).open(path);
                file.map(|file| Output::File(Mutex::new(file))).map_err(|e| Fault::io("open the log file", Path::new(path), &e))
            }
        }
    }

    /// Writes the line with one system call, so that lines of several processes do not interleave.
    fn write(&self, line: &[u8]) {
        // There is nowhere to report a failure.
        _ = match self {
            Output::Stderr => io::stderr().lock().write_all(line),
            Output::Stdout => io::stdout().lock().write_all(line),
            Output::File(file) => file.lock().unwrap_or_else(PoisonError::into_inner).write_all(line),
        };
    }
}

impl log::Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= self.level
    }

    fn log(&self, record: &Record<'_>) {
        let now = SystemTime::now();
        if let Some(console) = &self.console {
            console.log(record, now);
        }
        if !self.outputs.is_empty() && self.enabled(record.metadata()) {
            let line = if self.json { format::json_line(record, now) } else { format::console_line(record, now) };
            self.outputs.iter().for_each(|output| output.write(line.as_bytes()));
        }
    }

    fn flush(&self) {
        _ = io::stdout().lock().flush();
    }
}

#[cfg(test)]
mod tests;
