//! Priority prefixes for lines that go to systemd's journal (sd-daemon(3)). The journal removes
//! them, and would otherwise file every line as `info`.

use std::os::fd::AsFd;
use std::{env, io};

use log::{Level, Record};

use super::FATAL;

const CRITICAL: &str = "<2>";

/// Whether `stream` is connected to the journal. The variable alone does not prove it, because a
/// process may inherit the variable and have its output redirected (systemd.exec(5)).
pub(super) fn is_journal(stream: impl AsFd) -> bool {
    let Ok(expected) = env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(stream)
        .is_ok_and(|stat| expected == format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// The prefix of `record`'s line.
pub(super) fn prefix(record: &Record<'_>) -> &'static str {
    match record.level() {
        _ if record.target() == FATAL => CRITICAL,
        Level::Error => "<3>",
        Level::Warn => "<4>",
        Level::Info => "<6>",
        Level::Debug | Level::Trace => "<7>",
    }
}

/// The prefix of a fatal error that is written to stderr without the logger. It is empty unless
/// stderr is the journal.
pub fn fatal_prefix() -> &'static str {
    if is_journal(io::stderr()) { CRITICAL } else { "" }
}
