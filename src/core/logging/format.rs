//! The two line formats, and their timestamps.
//!
//! ```text
//! {"level":"warn","ts":"2026-01-02T15:04:05.123456Z","caller":"wal/mod.rs:12","msg":"slow disk","key":"value"}
//! 2026-01-02T15:04:05.123Z WARN  [bramble_core::wal] slow disk key=value
//! ```

use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::SignedDuration;
use log::kv::{self, Key, Value, VisitSource, VisitValue};
use log::{Level, Record};
use serde::Serializer as _;
use serde_json::Value as Json;

use super::FATAL;
use crate::escape;
use crate::time_text::format_utc;

/// Formats a record as etcd's logger, zap, does. Unlike Go's `encoding/json`, zap does not escape
/// HTML, so this is plain serde_json with the escapes of [`escape::json`].
pub(super) fn json_line(record: &Record<'_>, now: SystemTime) -> String {
    let mut fields = JsonFields(vec![
        (Key::from("level"), level(record).into()),
        (Key::from("ts"), timestamp(now, 6).into()),
        (Key::from("caller"), caller(record).into()),
        (Key::from("msg"), record.args().to_string().into()),
    ]);
    _ = record.key_values().visit(&mut fields);
    let mut line = Vec::with_capacity(160);
    let entries = fields.0.iter().map(|(key, value)| (key.as_str(), value));
    (&mut serde_json::Serializer::new(&mut line))
        .collect_map(entries)
        .expect("the keys are strings");
    escape::json(str::from_utf8(&line).expect("serde_json writes UTF-8")) + "\n"
}

/// Formats a record in `simple_logger`'s layout, for the outputs that it cannot write to.
pub(super) fn console_line(record: &Record<'_>, now: SystemTime) -> String {
    format!(
        "{}{:<5} [{}] {}\n",
        console_prefix(now),
        record.level(),
        record.target(),
        console_message(record)
    )
}

/// The start of a console line: the time in milliseconds, and a space.
pub(super) fn console_prefix(now: SystemTime) -> String {
    timestamp(now, 3) + " "
}

/// The message of a record, followed by its fields as `key=value`.
///
/// Control characters are escaped, so that text from a client can neither forge a line nor send
/// commands to the terminal.
pub(super) fn console_message(record: &Record<'_>) -> String {
    let mut message = escape::text(&record.args().to_string());
    _ = record.key_values().visit(&mut ConsoleFields(&mut message));
    message
}

fn level(record: &Record<'_>) -> &'static str {
    match record.level() {
        _ if record.target() == FATAL => "fatal",
        Level::Error => "error",
        Level::Warn => "warn",
        Level::Info => "info",
        Level::Debug | Level::Trace => "debug",
    }
}

/// The source location as `directory/file:line`.
fn caller(record: &Record<'_>) -> String {
    let file = record.file().unwrap_or("unknown");
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
    format!("{}:{}", &file[start..], record.line().unwrap_or(0))
}

struct JsonFields<'kvs>(Vec<(Key<'kvs>, Json)>);

impl<'kvs> VisitSource<'kvs> for JsonFields<'kvs> {
    fn visit_pair(&mut self, key: Key<'kvs>, value: Value<'kvs>) -> Result<(), kv::Error> {
        let mut json = Json::Null;
        value.visit(JsonValue(&mut json))?;
        self.0.push((key, json));
        Ok(())
    }
}

/// Converts a field's value. Numbers, booleans and null keep their type; the rest become strings.
struct JsonValue<'a>(&'a mut Json);

impl JsonValue<'_> {
    fn set(&mut self, value: impl Into<Json>) -> Result<(), kv::Error> {
        *self.0 = value.into();
        Ok(())
    }
}

impl VisitValue<'_> for JsonValue<'_> {
    fn visit_any(&mut self, value: Value<'_>) -> Result<(), kv::Error> {
        self.set(value.to_string())
    }

    fn visit_null(&mut self) -> Result<(), kv::Error> {
        self.set(Json::Null)
    }

    fn visit_u64(&mut self, value: u64) -> Result<(), kv::Error> {
        self.set(value)
    }

    fn visit_i64(&mut self, value: i64) -> Result<(), kv::Error> {
        self.set(value)
    }

    fn visit_f64(&mut self, value: f64) -> Result<(), kv::Error> {
        if value.is_finite() { self.set(value) } else { self.set(value.to_string()) }
    }

    fn visit_bool(&mut self, value: bool) -> Result<(), kv::Error> {
        self.set(value)
    }

    fn visit_str(&mut self, value: &str) -> Result<(), kv::Error> {
        self.set(value)
    }
}

struct ConsoleFields<'a>(&'a mut String);

impl<'kvs> VisitSource<'kvs> for ConsoleFields<'_> {
    fn visit_pair(&mut self, key: Key<'kvs>, value: Value<'kvs>) -> Result<(), kv::Error> {
        let value = value.to_string();
        _ = if value.is_empty()
            || value.contains(|c: char| c == ' ' || c == '"' || escape::is_unsafe(c))
        {
            write!(self.0, " {key}={value:?}")
        } else {
            write!(self.0, " {key}={value}")
        };
        Ok(())
    }
}

/// Formats `now` in UTC as RFC 3339, with `digits` (at most 9) after the decimal point.
///
/// Times outside the years 1970 to 9999 are clamped to that range.
pub fn timestamp(now: SystemTime, digits: usize) -> String {
    const END_OF_9999: SignedDuration = SignedDuration::new(253_402_300_799, 999_999_999);
    let since = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let since = SignedDuration::try_from(since).unwrap_or(END_OF_9999).min(END_OF_9999);
    format_utc(since, digits).expect("the time is in range")
}
