use std::time::{Duration, SystemTime, UNIX_EPOCH};

use log::Level;
use log::kv::{self, Value};

use super::format::{console_line, json_line};
use super::*;

const NONE: [(&str, Value<'static>); 0] = [];

/// 2026-01-02T15:04:05.123456Z
fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_micros(1_767_366_245_123_456)
}

fn record<'a>(level: Level, target: &'a str, fields: &'a dyn kv::Source) -> log::RecordBuilder<'a> {
    let mut builder = Record::builder();
    builder
        .level(level)
        .target(target)
        .file(Some("/src/bramble/src/server/run.rs"))
        .line(Some(123))
        .key_values(fields);
    builder
}

#[test]
fn json_line_matches_etcd() {
    let fields: [(&str, Value<'_>); 6] = [
        ("took", Value::from("1\"2\\\n\u{1}é")),
        ("count", Value::from(7u64)),
        ("delta", Value::from(-7i64)),
        ("ok", Value::from(true)),
        ("none", Value::null()),
        ("error", Value::from_display(&"went wrong")),
    ];
    let line = json_line(
        &record(Level::Info, "bramble", &&fields[..])
            .args(format_args!("ready to serve client requests"))
            .build(),
        now(),
    );
    assert_eq!(
        line,
        concat!(
            r#"{"level":"info","ts":"2026-01-02T15:04:05.123456Z","caller":"server/run.rs:123","#,
            r#""msg":"ready to serve client requests","took":"1\"2\\\n\u0001é","count":7,"delta":-7,"ok":true,"none":null,"#,
            r#""error":"went wrong"}"#,
            "\n"
        )
    );
    let nan = [("x", Value::from(f64::NAN)), ("y", Value::from(0.5))];
    let line =
        json_line(&record(Level::Warn, FATAL, &&nan[..]).args(format_args!("")).build(), now());
    assert!(
        line.starts_with(r#"{"level":"fatal""#) && line.ends_with("\"x\":\"NaN\",\"y\":0.5}\n"),
        "{line}"
    );
}

#[test]
fn console_line_includes_fields() {
    let fields =
        [("key", Value::from("two words")), ("n", Value::from(7)), ("empty", Value::from(""))];
    let line = console_line(
        &record(Level::Warn, "bramble_core::wal", &&fields[..])
            .args(format_args!("slow disk"))
            .build(),
        now(),
    );
    assert_eq!(
        line,
        "2026-01-02T15:04:05.123Z WARN  [bramble_core::wal] slow disk key=\"two words\" n=7 empty=\"\"\n"
    );
}

#[test]
fn timestamps_handle_leap_years_and_extremes() {
    for (days, date) in [
        (0, "1970-01-01"),
        (11_016, "2000-02-29"),
        (11_017, "2000-03-01"),
        (20_453, "2025-12-31"),
        (20_454, "2026-01-01"),
        (47_540, "2100-02-28"),
        (47_541, "2100-03-01"),
    ] {
        assert_eq!(
            timestamp(UNIX_EPOCH + Duration::from_secs(days * 86_400), 0),
            format!("{date}T00:00:00Z")
        );
    }
    assert_eq!(timestamp(UNIX_EPOCH + Duration::from_secs(1 << 62), 3), "9999-12-31T23:59:59.999Z");
    assert_eq!(timestamp(UNIX_EPOCH - Duration::from_secs(5), 6), "1970-01-01T00:00:00.000000Z");
}

#[test]
fn file_output_appends_and_filters() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log").to_str().unwrap().to_owned();
    std::fs::write(&path, "before\n").unwrap();
    let log = config::Log { json: true, level: LevelFilter::Warn, outputs: vec![path.clone()] };
    let logger = Logger::open(&log, None).unwrap();
    for level in [Level::Debug, Level::Info, Level::Warn, Level::Error] {
        log::Log::log(
            &logger,
            &record(level, "bramble", &&NONE[..]).args(format_args!("said")).build(),
        );
    }
    let text = std::fs::read_to_string(&path).unwrap();
    let levels: Vec<&str> =
        text.lines().skip(1).map(|line| line.split('"').nth(3).unwrap()).collect();
    assert_eq!(levels, ["warn", "error"]);
    assert!(text.starts_with("before\n"));
}

#[test]
fn unwritable_line_is_dropped() {
    let log =
        config::Log { json: false, level: LevelFilter::Info, outputs: vec!["/dev/full".into()] };
    let logger = Logger::open(&log, None).unwrap();
    log::Log::log(
        &logger,
        &record(Level::Error, "bramble", &&NONE[..]).args(format_args!("lost")).build(),
    );
}

#[test]
fn open_error_names_the_log_file() {
    let log = config::Log {
        json: false,
        level: LevelFilter::Info,
        outputs: vec!["/nonexistent/log".into()],
    };
    let fault = Logger::open(&log, None).err().unwrap().to_string();
    assert!(fault.starts_with("cannot open the log file /nonexistent/log: "), "{fault}");
}

#[test]
fn dev_null_silences_all_outputs() {
    let outputs = vec!["/dev/null".into(), "stderr".into()];
    let log = config::Log { json: false, level: LevelFilter::Info, outputs };
    let logger = Logger::open(&log, None).unwrap();
    assert!(logger.outputs.is_empty() && logger.console.is_none());
}

#[test]
fn console_line_escapes_control_characters() {
    let fields = [("key", Value::from("\x1b[2J"))];
    let line = console_line(
        &record(Level::Info, "t", &&fields[..]).args(format_args!("a\nb\x1b \"é\"")).build(),
        now(),
    );
    assert!(line.ends_with(" a\\nb\\u{1b} \"é\" key=\"\\u{1b}[2J\"\n"), "{line}");
}
