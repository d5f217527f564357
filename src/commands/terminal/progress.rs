//! Progress on stderr.

use std::cell::Cell;
use std::io::{IsTerminal, Write, stderr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use bramble_core::backup::Progress;
use bramble_core::go::format_bytes;

/// Returns to the start of the line and erases it.
const ERASE_LINE: &str = "\r\x1b[K";
/// How often the elapsed time is redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// Like [`with_progress`], but without a terminal it prints a line at the start of each step.
pub fn with_steps<T>(work: impl FnOnce(Progress<'_>) -> T) -> T {
    if stderr().is_terminal() {
        return with_progress(work);
    }
    let shown = Cell::new(None);
    work(&|step, _, total| {
        if shown.replace(Some(step)) != Some(step) {
            eprintln_lossy!("{step} {}", format_bytes(total));
        }
    })
}

/// Runs `work` with a callback that updates one line on a terminal, and erases the line afterwards.
pub fn with_progress<T>(work: impl FnOnce(Progress<'_>) -> T) -> T {
    if !stderr().is_terminal() {
        return work(&|_, _, _| {});
    }
    let shown = Cell::new(None);
    with_line("Preparing", |show| {
        work(&|step, done, total| {
            let percent = (done.saturating_mul(100) / total.max(1)).min(100);
            if shown.replace(Some((step, percent))) != Some((step, percent)) {
                show(format!("{step} {}: {percent}%", format_bytes(total)));
            }
        })
    })
}

/// Runs `work`, which reports no progress. A terminal shows `step` and the elapsed time meanwhile.
pub fn with_elapsed<T>(step: &str, work: impl FnOnce() -> T) -> T {
    if stderr().is_terminal() { with_line(step, |_| work()) } else { work() }
}

static SHOWS_DETAILS: AtomicBool = AtomicBool::new(true);

/// Leaves the routine steps out from now on. This process is a part of another machine's command,
/// which reports the progress.
pub fn omit_details() {
    SHOWS_DETAILS.store(false, Ordering::Relaxed);
}

/// Whether `println_detail!` prints.
pub fn shows_details() -> bool {
    SHOWS_DETAILS.load(Ordering::Relaxed)
}

/// The progress of a loop that polls, and prints other lines meanwhile.
#[derive(Default)]
pub struct StatusLine {
    /// The last text, and the time at which it first appeared.
    shown: Option<(String, Instant)>,
}

impl StatusLine {
    /// Shows `text` and its age on a terminal. Elsewhere, it prints each new text as a line.
    pub fn show(&mut self, text: &str) {
        self.shown.take_if(|(shown, _)| shown != text);
        let is_new = self.shown.is_none();
        let (_, since) = self.shown.get_or_insert_with(|| (text.to_owned(), Instant::now()));
        if stderr().is_terminal() {
            draw(text, *since);
        } else if is_new {
            eprintln_lossy!("{text}.");
        }
    }

    /// Erases the line, so that another can be printed.
    pub fn clear(&self) {
        if stderr().is_terminal() {
            _ = write!(stderr(), "{ERASE_LINE}");
        }
    }
}

fn draw(text: &str, started: Instant) {
    _ = stderr()
        .write_all(format!("{ERASE_LINE}{text} ({} s)", started.elapsed().as_secs()).as_bytes());
}

/// Shows `text` and the elapsed time until `work` returns. Its callback replaces the text.
fn with_line<T>(text: &str, work: impl FnOnce(&dyn Fn(String)) -> T) -> T {
    let (sender, updates) = mpsc::channel();
    let drawer = spawn_drawer(text.to_owned(), updates);
    let result = work(&move |text| _ = sender.send(text));
    // The callback has dropped the sender, which ends the thread. If it could not start, only the
    // progress was lost.
    _ = drawer.map(thread::JoinHandle::join);
    result
}

fn spawn_drawer(
    mut text: String,
    updates: mpsc::Receiver<String>,
) -> std::io::Result<thread::JoinHandle<()>> {
    let started = Instant::now();
    thread::Builder::new().name("progress".into()).spawn(move || {
        loop {
            draw(&text, started);
            match updates.recv_timeout(REDRAW_INTERVAL) {
                Ok(update) => text = update,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        _ = write!(stderr(), "{ERASE_LINE}");
    })
}
