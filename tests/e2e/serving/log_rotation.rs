//! `--enable-log-rotation`. These tests also pass against etcd.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

use flate2::read::GzDecoder;

use crate::support::Server;
use crate::support::wait::until;

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn full_log_is_rotated_compressed_and_pruned() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("server.log");
    let earlier = "earlier\n".repeat(150_000);
    fs::write(&log, &earlier).unwrap();
    for old in [
        "server-2001-01-01T00-00-00.000.log",
        "server-2002-01-01T00-00-00.000.log.gz",
        "server-notes.log",
    ] {
        fs::write(dir.path().join(old), "").unwrap();
    }
    let _server = Server::builder()
        .flag(format!("--log-outputs=stderr,{}", log.display()))
        .flag("--enable-log-rotation")
        .flag(r#"--log-rotation-config-json={"MaxSize": 1, "maxbackups": 2, "compress": true}"#)
        .start();
    let names = until("the clean-up", || {
        Some(names(dir.path())).filter(|names| names.len() == 4 && names[1].ends_with(".gz"))
    });
    assert_eq!(
        [&names[0], &names[2], &names[3]],
        ["server-2002-01-01T00-00-00.000.log.gz", "server-notes.log", "server.log"]
    );
    assert_eq!(names[1].len(), names[0].len());
    let mut backup = String::new();
    GzDecoder::new(File::open(dir.path().join(&names[1])).unwrap())
        .read_to_string(&mut backup)
        .unwrap();
    assert!(backup == earlier);
    until("the new log", || {
        fs::read_to_string(&log).unwrap().contains("ready to serve client requests").then_some(())
    });
}

#[test]
fn rotated_log_may_be_named_by_the_local_time() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("server.log");
    fs::write(&log, "earlier\n".repeat(150_000)).unwrap();
    let zone = jiff::tz::Offset::constant(-9);
    let name_now = || {
        let now = zone.to_datetime(jiff::Timestamp::now());
        format!("server-{now:.3}.log").replace(':', "-")
    };
    let before = name_now();
    let _server = Server::builder()
        .env("TZ", "WEST9")
        .flag(format!("--log-outputs=stderr,{}", log.display()))
        .flag("--enable-log-rotation")
        .flag(r#"--log-rotation-config-json={"maxsize": 1, "localtime": true}"#)
        .start();
    let names = until("the rotation", || Some(names(dir.path())).filter(|names| names.len() == 2));
    assert!((before..=name_now()).contains(&names[0]), "{names:?}");
}
