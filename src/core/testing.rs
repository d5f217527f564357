//! Reports tests that cannot run on this machine. Shared by the unit and the black-box tests.

use std::io::Write;

/// Reports that a test, or a part of one, lacks a prerequisite.
///
/// Under CI this fails the test. Elsewhere it prints the reason, and appends it to the file that
/// `SKIP_LOG` names, from which the Makefile counts skips.
pub fn skipped(reason: &str) {
    assert!(
        std::env::var_os("CI").is_none_or(|ci| ci.is_empty()),
        "a test may not be skipped in CI: {reason}"
    );
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    // The test runner hides `eprintln!` output of passing tests.
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(path) = std::env::var_os("SKIP_LOG") {
        let mut log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)
            .expect("open SKIP_LOG");
        log.write_all(line.as_bytes()).expect("append to SKIP_LOG");
    }
}
