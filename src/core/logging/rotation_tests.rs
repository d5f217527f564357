use std::fs::{self, File, Permissions};
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flate2::read::GzDecoder;

use super::backups::Backups;
use super::rotation::RotatingFile;
use crate::config::LogRotation;

/// 2026-01-02T15:04:05.123Z
fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(1_767_366_245_123)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

fn read(path: &Path) -> String {
    if path.extension().is_none_or(|extension| extension != "gz") {
        return fs::read_to_string(path).unwrap();
    }
    let mut text = String::new();
    GzDecoder::new(File::open(path).unwrap()).read_to_string(&mut text).unwrap();
    text
}

#[test]
fn backups_have_etcds_names() {
    for (log, backup) in [
        ("/nonexistent/etcd.log", "/nonexistent/etcd-2026-01-02T15-04-05.123.log"),
        ("a.b.c", "./a.b-2026-01-02T15-04-05.123.c"),
        ("a.d/log", "a.d/log-2026-01-02T15-04-05.123"),
    ] {
        assert_eq!(
            Backups::new(Path::new(log), &LogRotation::default()).unused_path(now()),
            Path::new(backup)
        );
    }
}

#[test]
fn old_and_surplus_backups_are_deleted() {
    let names = [
        "a-2025-12-30T15-04-05.122.log.gz",
        "a-2025-12-30T15-04-05.123.log",
        "a-2026-01-01T00-00-00.000.log",
        "a-2026-01-01T00-00-00.000.log.gz",
        "a-b-2020-01-01T00-00-00.000.log",
        "a-yyyy-mm-ddThh-mm-ss.000.log",
        "a.log",
    ];
    for (max_age_days, max_backups, deleted) in
        [(0, 0, 0), (u64::MAX, 3, 0), (3, 0, 1), (0, 2, 1), (3, 1, 2), (1, 9, 4)]
    {
        let dir = tempfile::tempdir().unwrap();
        let paths = names.map(|name| dir.path().join(name));
        paths.iter().for_each(|path| fs::write(path, "").unwrap());
        let settings = LogRotation { max_age_days, max_backups, ..LogRotation::default() };
        Backups::new(&paths[6], &settings).clean_up(now(), &mut || ()).unwrap();
        assert_eq!(files(dir.path()), paths[deleted..], "{settings:?}");
    }
}

#[test]
fn interrupted_compression_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let backups = Backups::new(
        &dir.path().join("a.log"),
        &LogRotation { compress: true, ..LogRotation::default() },
    );
    let plain = backups.unused_path(now());
    let gzip = plain.with_extension("log.gz");
    fs::write(&plain, "line\n").unwrap();
    fs::write(&gzip, "partial").unwrap();
    backups.clean_up(now(), &mut || ()).unwrap();
    assert_eq!((read(&gzip), files(dir.path())), ("line\n".to_owned(), vec![gzip]));
    assert_ne!(backups.unused_path(now()), plain);
}

#[test]
fn rotation_loses_no_line_and_keeps_permissions() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("logs/a.log");
    let settings = LogRotation { max_bytes: 20 << 10, compress: true, ..LogRotation::default() };
    let file = RotatingFile::open(&path, &settings).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    let lines: Vec<String> = (0..9000).map(|n| format!("line {n}\n")).collect();
    for batch in lines.chunks(3000) {
        thread::scope(|scope| {
            let writer =
                scope.spawn(|| batch.iter().for_each(|line| file.write(line.as_bytes()).unwrap()));
            while !writer.is_finished() {
                file.maintain();
            }
        });
        file.maintain();
    }
    let files = files(&dir.path().join("logs"));
    assert!(
        files.len() > 3
            && files
                .iter()
                .all(|file| file.metadata().unwrap().permissions().mode() & 0o777 == 0o640)
    );
    assert!(files.iter().map(|file| read(file)).collect::<String>() == lines.concat());
}

#[test]
fn deleted_log_is_recreated() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.log");
    let file =
        RotatingFile::open(&path, &LogRotation { max_bytes: 1, ..LogRotation::default() }).unwrap();
    fs::remove_file(&path).unwrap();
    file.write(b"first\n").unwrap();
    file.maintain();
    file.write(b"second\n").unwrap();
    assert_eq!(read(&path), "second\n");
}

#[test]
fn devices_are_not_rotated() {
    assert!(
        ["/dev/stdout", "/dev/full", "/proc/self/fd/1"]
            .iter()
            .all(|path| !RotatingFile::is_suitable(Path::new(path)))
    );
}
