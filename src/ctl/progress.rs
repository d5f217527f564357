//! A progress line on stderr, shown only on a terminal.

use std::cell::Cell;
use std::io::{IsTerminal, Write, stderr};

use crate::backup::Progress;
use crate::config::value::format_bytes;

/// Returns to the start of the line and erases it.
const ERASE_LINE: &str = "\r\x1b[K";

/// Runs `work` with a progress callback, and erases the line afterwards.
pub fn with_progress<T>(work: impl FnOnce(Progress<'_>) -> T) -> T {
    if !stderr().is_terminal() {
        return work(&|_, _, _| {});
    }
    let shown = Cell::new(None);
    let result = work(&|step, done, total| {
        let percent = (done.saturating_mul(100) / total.max(1)).min(100);
        if shown.replace(Some((step, percent))) != Some((step, percent)) {
            _ = write!(stderr(), "{ERASE_LINE}{step} {}: {percent}%", format_bytes(total));
        }
    });
    _ = write!(stderr(), "{ERASE_LINE}");
    result
}
