//! Measures the undo of a large namespace, from the server's key history and from the backups.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::json;

use super::Missed;
use super::report::Report;
use crate::support::process::peak_rss;
use crate::support::random::Random;
use crate::support::requests::*;
use crate::support::wait::until_within;
use crate::support::{Server, http, under_test};

const OBJECTS: usize = 20_000;
const DATA_BYTES: usize = 5000;
const OBJECTS_PER_REVISION: usize = 100;
const ROUNDS: usize = 3;
const NAMESPACE: &str = "/registry/namespaces/shop";
const CONFIG_MAPS: &str = "/registry/configmaps/shop/";
const TIMEOUT: Duration = Duration::from_secs(600);

fn config_map(number: usize, random: &mut Random) -> String {
    let data =
        String::from_iter((0..DATA_BYTES.div_ceil(16)).map(|_| format!("{:016x}", random.next())));
    let metadata = json!({"name": format!("settings-{number}"), "namespace": "shop", "uid": format!("{number:036}")});
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"file": data}})
        .to_string()
}

/// Returns the command's seconds and its peak RSS in MB.
fn measure(is_compacted: bool) -> [f64; 2] {
    let backups = tempfile::tempdir().unwrap();
    let server = Server::builder()
        .packaged()
        .flag(format!("--backup-dir={}", backups.path().display()))
        .flag("--backup-log-interval=10s")
        .start();
    let client = server.client().with_timeout(TIMEOUT);
    let mut random = Random::from_seed(1);
    client.call(&put(NAMESPACE, r#"{"metadata":{"name":"shop"}}"#));
    for numbers in Vec::from_iter(0..OBJECTS).chunks(OBJECTS_PER_REVISION) {
        let puts = numbers.iter().map(|number| {
            put(format!("{CONFIG_MAPS}settings-{number}"), config_map(*number, &mut random)).op()
        });
        client.call(&then(puts.collect()));
    }
    client.call(&put(
        NAMESPACE,
        r#"{"metadata":{"name":"shop","deletionTimestamp":"2027-01-15T08:00:00Z"}}"#,
    ));
    client.call(&delete_range(CONFIG_MAPS, prefix_end(CONFIG_MAPS)));
    let revision = client.call(&delete(NAMESPACE)).revision();
    until_within("the backups", TIMEOUT, Duration::from_millis(200), || {
        http::get(&server, "/metrics").body.contains("_unsaved_revisions 0\n").then_some(())
    });
    if is_compacted {
        client.call(&compact(revision));
    }
    let mut command = Command::new(under_test());
    command
        .args(["undo", "-nshop", "--yes", "--endpoints", &server.url(), "--backup"])
        .arg(backups.path())
        .stdout(Stdio::null());
    let started = Instant::now();
    let peak = peak_rss(&mut command, TIMEOUT);
    let seconds = started.elapsed().as_secs_f64();
    let mut count = prefix(CONFIG_MAPS);
    count.count_only = true;
    assert_eq!(client.call(&count).count, OBJECTS as i64);
    [seconds, peak as f64 / 1e6]
}

pub fn run() -> Missed {
    let mut report = Report::new("undo", "shared by the store, its backups and the command");
    for (source, is_compacted) in [("key history", false), ("backups", true)] {
        let rounds = [(); ROUNDS].map(|()| measure(is_compacted));
        let worst = |column: usize| rounds.iter().map(|round| round[column]).fold(0.0, f64::max);
        report.own_row(&format!("undo from the {source}, s"), worst(0), Some(30.0));
        report.own_row("  peak RSS of the command, MB", worst(1), Some(64.0));
    }
    report.note(&format!("{OBJECTS} ConfigMaps of 5 kB as JSON, without an API server."));
    report.note(&format!("The package's settings, with a backup log. Worst of {ROUNDS} rounds."));
    report.finish()
}
