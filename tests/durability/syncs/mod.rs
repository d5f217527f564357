//! Checks the order of the real server's syncs, renames and removals.
//!
//! An `LD_PRELOAD` library (`record.c`) records the calls, so these tests use the dynamically
//! linked binary that cargo builds.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bramble::pb::etcdserverpb::DefragmentRequest;

use crate::support::requests::put;
use crate::support::wait::until;
use crate::support::{Client, Server};

/// One recorded system call.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Sync(PathBuf),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

struct Recorded {
    server: Server,
    record: PathBuf,
    _dir: tempfile::TempDir,
}

impl Recorded {
    fn start() -> Recorded {
        let dir = tempfile::tempdir().unwrap();
        let library = dir.path().join("record.so");
        let record = dir.path().join("record");
        let program = dir.path().join("bramble");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("durability/syncs/record.c");
        let mut compile = std::process::Command::new("cc");
        compile.args(["-std=c23", "-shared", "-fPIC", "-o"]).arg(&library).arg(source);
        assert!(compile.status().unwrap().success());
        // The harness starts servers with an empty environment, so a wrapper script sets the
        // variables.
        let script = format!(
            "#!/bin/sh\nLD_PRELOAD={} SYNCS={} exec {} \"$@\"\n",
            library.display(),
            record.display(),
            env!("CARGO_BIN_EXE_bramble-under-test")
        );
        std::fs::write(&program, script).unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o700)).unwrap();
        Recorded { server: Server::builder().binary(program).start(), record, _dir: dir }
    }

    fn steps(&self) -> Vec<Step> {
        let text = std::fs::read_to_string(&self.record).unwrap_or_default();
        let step = |line: &str| {
            let mut words = line.split(' ');
            let what = words.next().unwrap();
            let path = PathBuf::from(words.next().unwrap());
            match what {
                "sync" => Step::Sync(path),
                "rename" => Step::Rename(path, words.next().unwrap().into()),
                "remove" => Step::Remove(path),
                other => panic!("{other}"),
            }
        };
        text.lines().map(step).collect()
    }

    fn snap(&self) -> PathBuf {
        self.server.data_dir().join("member/snap")
    }
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|kind| kind == "wal")
}

fn put_mebibyte(client: &Client, n: usize) {
    client.call(&put(format!("key{n}"), "x".repeat(1 << 20)));
}

#[test]
fn response_follows_wal_sync() {
    let recorded = Recorded::start();
    let client = recorded.server.client();
    let syncs = || {
        recorded
            .steps()
            .iter()
            .filter(|step| matches!(step, Step::Sync(path) if is_segment(path)))
            .count()
    };
    for n in 0..20 {
        let before = syncs();
        client.call(&put("key", n.to_string()));
        assert!(syncs() > before, "put {n} was acknowledged without a WAL sync");
    }
}

#[test]
fn file_is_synced_before_rename_and_directory_after() {
    let recorded = Recorded::start();
    let client = recorded.server.client();
    for n in 0..6 {
        put_mebibyte(&client, n);
    }
    client.call(&DefragmentRequest {});
    let steps = recorded.steps();
    let mut named = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        let Step::Rename(from, to) = step else { continue };
        if is_segment(from) {
            continue; // a segment recycled into a spare: its contents are irrelevant
        }
        assert!(
            steps[..at].contains(&Step::Sync(from.clone())),
            "{} was renamed before it was synced: {steps:?}",
            to.display()
        );
        if is_segment(to) || to.ends_with("db") {
            let dir = to.parent().unwrap().to_owned();
            assert!(
                steps[at..].contains(&Step::Sync(dir)),
                "the name of {} was never synced: {steps:?}",
                to.display()
            );
            named.push(to.file_name().unwrap().to_str().unwrap());
        }
    }
    named.sort_unstable();
    let segments = ["0000000000000001.wal", "0000000000000002.wal"];
    assert_eq!(
        named,
        [&segments[..], &["db", "db"]].concat(),
        "two segments, the first checkpoint and the defragmented one"
    );
}

#[test]
fn wal_is_released_after_checkpoint_sync() {
    let recorded = Recorded::start();
    let client = recorded.server.client();
    let start = recorded.steps().len();
    let is_gone = |step: &Step| matches!(step, Step::Rename(path, _) | Step::Remove(path) if is_segment(path));
    let mut written = 0;
    until("a WAL segment to be released", || {
        put_mebibyte(&client, written);
        written += 1;
        recorded.steps()[start..].iter().any(is_gone).then_some(())
    });
    let steps = recorded.steps();
    let gone = start + steps[start..].iter().position(is_gone).unwrap();
    let before = &steps[start..gone];
    let db = recorded.snap().join("db");
    assert!(
        before.contains(&Step::Sync(db.clone())),
        "after {written} MiB without a checkpoint on disk: {before:?}"
    );
    let named = steps[..gone]
        .iter()
        .rposition(|step| matches!(step, Step::Rename(_, to) if *to == db))
        .unwrap();
    let since = &steps[named..gone];
    assert!(
        since.contains(&Step::Sync(recorded.snap())),
        "the checkpoint's name is not on disk: {since:?}"
    );
}

/// A killed process may have left its checkpoint in the page cache only.
#[test]
fn startup_syncs_checkpoint_before_wal() {
    let mut recorded = Recorded::start();
    put_mebibyte(&recorded.server.client(), 0);
    recorded.server.terminate();
    let start = recorded.steps().len();
    recorded.server.restart();
    let steps = &recorded.steps()[start..];
    let touches_wal = |step: &Step| match step {
        Step::Sync(path) | Step::Rename(path, _) | Step::Remove(path) => is_segment(path),
    };
    let touched = steps.iter().position(touches_wal).expect("startup syncs the WAL");
    for wanted in [recorded.snap().join("db"), recorded.snap()] {
        assert!(
            steps[..touched].contains(&Step::Sync(wanted.clone())),
            "{} is not synced first: {steps:?}",
            wanted.display()
        );
    }
}
