//! The output and the memory use of `registry ls` and `diff` on a store with many keys.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use crate::support::process::peak_rss;
use crate::support::requests::{IntoOp, delete_range, put, then};
use crate::support::snapshot::Snapshot;
use crate::support::{Server, under_test};

const MB: u64 = 1_000_000;
const KEYS_PER_REVISION: u64 = 100;
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs a `registry` command. Returns its output, and its peak RSS in bytes.
fn measure(server: &Server, args: &str) -> (String, u64) {
    let out = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(under_test());
    command
        .args(["--endpoints", &server.url(), "--command-timeout=1m", "registry"])
        .args(args.split(' '))
        .env_clear();
    let peak = peak_rss(command.stdout(File::create(&out).unwrap()), TIMEOUT);
    (fs::read_to_string(&out).unwrap(), peak)
}

/// The namespace and the name of an Event. The orders of writes, keys and names all differ, because
/// `-` sorts before `/`.
fn event(number: u64) -> (&'static str, String) {
    let namespace = ["team", "team-a", "default"][number as usize % 3];
    (
        namespace,
        format!(
            "runaway-controller-7d9c5b8f64.{:016x}",
            number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
        ),
    )
}

/// Writes `count` Events and deletes them in one revision. Each command must list them all within a
/// peak RSS, which `limit` derives from that of a command that streams.
fn check(count: u64, limit: fn(u64) -> u64, formats: &[&str]) {
    let server = Server::start();
    let client = server.client().with_timeout(TIMEOUT);
    let padding = "x".repeat(200);
    let mut events: Vec<_> = (0..count).map(event).collect();
    for batch in events.chunks(KEYS_PER_REVISION as usize) {
        let write = |(namespace, name): &(&str, String)| {
            put(format!("/registry/events/{namespace}/{name}"), format!("{name}{padding}")).op()
        };
        client.call(&then(batch.iter().map(write).collect()));
    }
    let limit = limit(measure(&server, "ls").1);
    let run = |args: &str| {
        let (output, peak) = measure(&server, args);
        println!("{} MB: {args}", peak / MB);
        assert!(peak < limit, "{args} took {peak} bytes");
        output
    };
    let lists = |args: &str, events: &[(&str, String)]| {
        for format in formats {
            let output = run(&format!("{args} -w {format}"));
            let names = output.split([' ', '"', '/']).filter(|word| word.starts_with("runaway"));
            assert!(names.eq(events.iter().map(|(_, name)| name)), "{args} -w {format}");
        }
    };
    let backup = Snapshot::of(&server);
    events.sort_by_cached_key(|(namespace, name)| format!("{namespace}/{name}"));
    lists("ls events", &events);
    lists(&format!("ls events --backup {}", backup.path), &events);
    assert_eq!(run(&format!("ls --backup {}", backup.path)), run("ls"));
    assert!(run("ls").contains(&format!("events    {count} ")));

    let before =
        client.call(&delete_range("/registry/", "/registry0")).header.unwrap().revision - 1;
    events.sort();
    lists(&format!("diff {before}"), &events);
    let deletions: Vec<_> = events
        .iter()
        .map(|(namespace, name)| {
            format!("deleted events/{namespace}/{name}\n  - {name}{padding}\n")
        })
        .collect();
    for from in [&before.to_string(), &backup.path] {
        assert!(
            run(&format!("diff {from} --values")) == deletions.concat(),
            "diff {from} --values"
        );
    }
}

#[test]
fn listings_and_diffs_need_little_memory() {
    // The resident code depends on the build profile.
    check(60_000, |streaming| streaming + 25 * MB, &["simple"]);
}

#[test]
#[ignore = "soak test: make soak SUITE=registry"]
fn soak_half_a_million_keys_fit_in_64_mb() {
    check(500_000, |_| 64 * MB, &["simple", "table", "json", "fields"]);
}
