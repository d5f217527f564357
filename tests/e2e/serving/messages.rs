//! The messages that the manual quotes, and the errors for values with units.

use std::fs;

use super::failed_startup;
use crate::support::{Server, under_test};

const PAGE: &str = include_str!("../../../docs/troubleshooting.md");

/// The quotes that come from systemd and kube-apiserver.
const FOREIGN_MESSAGES: [&str; 2] = ["Dependency failed", "strconv.Atoi: ... value out of range"];

/// The quotes in the first column of a page's tables.
fn quotes(page: &str) -> impl Iterator<Item = &str> {
    let cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2))
}

/// With `BRAMBLE_BIN`, this checks the static binary. In a quote, `...` stands for a part that
/// varies.
#[test]
fn quoted_messages_are_in_the_binary() {
    let binary = fs::read(under_test()).unwrap();
    let strings =
        binary.split(|byte| !(b' '..=b'~').contains(byte)).filter(|string| string.contains(&b' '));
    let strings = String::from_utf8(strings.collect::<Vec<_>>().join(&b'\n')).unwrap();
    let quotes: Vec<&str> = quotes(PAGE).collect();
    assert!(quotes.len() > 50, "{quotes:?}");
    let is_own = |quote: &&str| !FOREIGN_MESSAGES.contains(quote);
    let is_missing = |quote: &&str| !quote.split("...").all(|part| strings.contains(part.trim()));
    assert_eq!(quotes.into_iter().filter(is_own).filter(is_missing).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn own_flags_take_units_and_name_them() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::builder()
        .flag(format!("--backup-dir={}", dir.path().display()))
        .flag("--backup-interval=1d");
    let server = server
        .env("ETCD_MEMORY_LIMIT", "256M")
        .flag("--wal-page-size=16KiB")
        .flag("--scrub-interval=1w")
        .start();
    let metrics = || crate::support::http::get(&server, "/metrics").body;
    crate::support::wait::until("the interval", || {
        metrics().contains("bramble_backup_interval_seconds 86400\n").then_some(())
    });
    fs::write(dir.path().join("config.yaml"), "backup-interval: 1d\nmemory-limit: 1.5MiB\n")
        .unwrap();
    for (flag, expected) in [
        ("--config-file=config.yaml", "--memory-limit must be at least 67108864 (set to 1572864)"),
        ("--backup-interval=daily", "the units are ms, s, m, h, d and w"),
        ("--relaxed-interval=10", "such as 90s"),
        ("--memory-limit=256X", "such as 268435456, 256M or 1.5GiB"),
        ("--wal-page-size=-1", "must be 0 or a power of two"),
        ("--quota-backend-bytes=2G", "for flag -quota-backend-bytes: parse error"),
        ("--corrupt-check-time=1d", "for flag -corrupt-check-time: parse error"),
    ] {
        let (_, log) = failed_startup(dir.path(), &[flag]);
        assert!(log.iter().any(|line| line.contains(expected)), "{flag}: {log:#?}");
    }
}
