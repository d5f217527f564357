//! Captures the product's log output for the trace of a failing run.

use std::cell::RefCell;

use log::kv::{self, Key, Value, VisitSource};
use log::{LevelFilter, Log, Metadata, Record};

thread_local! {
    static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

struct Capture;

impl Log for Capture {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let mut line = Line(format!("{}: {}", record.level(), record.args()));
        record.key_values().visit(&mut line).expect("formatting a field cannot fail");
        LINES.with_borrow_mut(|lines| lines.push(line.0));
    }

    fn flush(&self) {}
}

/// A log line, to which the record's fields are appended.
struct Line(String);

impl<'kvs> VisitSource<'kvs> for Line {
    fn visit_pair(&mut self, key: Key<'kvs>, value: Value<'kvs>) -> Result<(), kv::Error> {
        self.0 += &format!(" {key}={value}");
        Ok(())
    }
}

/// Starts capturing.
pub fn listen() {
    // The logger may already be installed.
    let _ = log::set_logger(&Capture);
    log::set_max_level(LevelFilter::Debug);
}

/// The lines that this thread logged since the last call.
pub fn take() -> Vec<String> {
    LINES.take()
}
