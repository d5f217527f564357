//! Console lines on stderr, filtered, formatted and written by `simple_logger`.
//!
//! `simple_logger` prints with `eprintln!`, which panics when the write fails, and this program
//! aborts on panic. A closed terminal would therefore stop the server. Two measures prevent that:
//!
//! 1. The line's timestamp is written first. If that fails, the line is dropped without calling
//!    `simple_logger`.
//! 2. A write can still fail later in the line, so `simple_logger` runs on a thread of its own. A
//!    panic aborts only after the panic hook returns, and on that thread the hook parks forever.
//!    From then on, callers write their lines to stderr themselves, in the same format.
//!
//! Redirecting stderr into a pipe that the process drains would also prevent the panic. But the
//! message of a panic, a stack overflow or the SIGBUS handler would be lost in that pipe.

use std::io::{self, Write as _};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;
use std::{panic, thread};

use log::{Level, LevelFilter, Log as _, Record};
use simple_logger::SimpleLogger;

use super::format::{console_line, console_message, console_prefix};
use super::journal;

/// Stack of the console thread, in bytes. Address space is scarce on 32-bit boards.
const STACK_SIZE: usize = 256 * 1024;

/// The console logger. It has one line in flight at most, and the caller waits for it.
pub(super) struct Console {
    filter: SimpleLogger,
    is_journal: bool,
    /// `None` if the thread could not be started, or has panicked.
    thread: Mutex<Option<ConsoleThread>>,
}

struct ConsoleThread {
    lines: SyncSender<Line>,
    outcomes: Receiver<Outcome>,
}

/// An owned record, with its fields appended to the message: `simple_logger` ignores fields.
struct Line {
    level: Level,
    target: String,
    message: String,
}

#[derive(PartialEq, Eq)]
enum Outcome {
    Written,
    Panicked,
}

impl Console {
    pub(super) fn start(level: LevelFilter) -> Console {
        let logger = || SimpleLogger::new().with_level(level);
        Console {
            filter: logger(),
            is_journal: journal::is_journal(io::stderr()),
            thread: Mutex::new(ConsoleThread::spawn(logger()).ok()),
        }
    }

    pub(super) fn log(&self, record: &Record<'_>, now: SystemTime) {
        if !self.filter.enabled(record.metadata()) {
            return;
        }
        let line = Line {
            level: record.level(),
            target: record.target().to_owned(),
            message: console_message(record),
        };
        let priority = if self.is_journal { journal::prefix(record) } else { "" };
        let mut slot = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(thread) = &*slot else {
            _ = io::stderr()
                .write_all(format!("{priority}{}", console_line(record, now)).as_bytes());
            return;
        };
        let prefix = format!("{priority}{}", console_prefix(now));
        if io::stderr().write_all(prefix.as_bytes()).is_ok()
            && thread.write(line) == Outcome::Panicked
        {
            *slot = None;
        }
    }
}

impl ConsoleThread {
    fn spawn(logger: SimpleLogger) -> io::Result<ConsoleThread> {
        let (lines, pending) = sync_channel::<Line>(1);
        let (report, outcomes) = sync_channel(1);
        let report_panic = report.clone();
        let run = move || {
            for Line { level, target, message } in pending {
                logger.log(
                    &Record::builder()
                        .level(level)
                        .target(&target)
                        .args(format_args!("{message}"))
                        .build(),
                );
                _ = report.send(Outcome::Written);
            }
        };
        let id = thread::Builder::new()
            .name("console".into())
            .stack_size(STACK_SIZE)
            .spawn(run)?
            .thread()
            .id();
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if thread::current().id() != id {
                return previous_hook(info);
            }
            // `eprintln!` releases the stderr lock before it panics, so other threads can still
            // write.
            _ = report_panic.send(Outcome::Panicked);
            loop {
                thread::park();
            }
        }));
        Ok(ConsoleThread { lines, outcomes })
    }

    /// Passes `line` to `simple_logger` and waits for the outcome.
    fn write(&self, line: Line) -> Outcome {
        self.lines
            .send(line)
            .ok()
            .and_then(|()| self.outcomes.recv().ok())
            .unwrap_or(Outcome::Panicked)
    }
}
