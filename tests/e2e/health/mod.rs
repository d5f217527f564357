//! Each health check: a real condition causes its finding, and the printed remedy clears it.

mod absence;
mod backups;
mod boards;
mod clients;
mod cluster;
mod disk;
mod figures;
mod revision;
mod space;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::support::command::Running;
use crate::support::requests::put;
use crate::support::wait::{DEADLINE, until_within};
use crate::support::{Server, http, under_test};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub fn status(server: &Server) -> Value {
    serde_json::from_str(
        &http::request(server, "GET", "/status", &[("Accept", "application/json")]).body,
    )
    .unwrap()
}

fn text(server: &Server) -> String {
    http::get(server, "/status").body
}

fn find(server: &Server, id: &str) -> Option<Value> {
    status(server)["findings"]
        .as_array()
        .unwrap()
        .iter()
        .find(|finding| finding["id"] == id)
        .cloned()
}

/// Waits for a finding with this id and severity whose message contains `part`.
#[track_caller]
pub fn expect(server: &Server, id: &str, severity: &str, part: &str) -> Value {
    let matches = |finding: &Value| {
        finding["severity"] == severity && finding["message"].as_str().unwrap().contains(part)
    };
    until_within(&format!("the {severity} {id} with {part:?}"), DEADLINE, POLL_INTERVAL, || {
        find(server, id).filter(matches)
    })
}

#[track_caller]
pub fn expect_cleared(server: &Server, id: &str) {
    until_within(&format!("{id} to clear"), DEADLINE, POLL_INTERVAL, || {
        find(server, id).is_none().then_some(())
    });
}

#[track_caller]
fn expect_healthy(server: &Server) {
    until_within("a healthy verdict", DEADLINE, POLL_INTERVAL, || {
        (status(server)["health"] == "healthy").then_some(())
    });
}

/// Runs a finding's command in a shell, in `dir`, and returns its output.
#[track_caller]
fn run_remedy_in(dir: &Path, server: &Server, finding: &Value) -> String {
    let script = format!(
        "bramble() {{ \"$0\" \"$@\"; }}; sudo() {{ \"$@\"; }}; {}",
        finding["command"].as_str().unwrap()
    );
    let mut command = Command::new("sh");
    command
        .args(["-c", &script])
        .arg(under_test())
        .current_dir(dir)
        .env("ETCDCTL_ENDPOINTS", server.url());
    Running::start(command, "").finish().success()
}

#[track_caller]
fn run_remedy(server: &Server, finding: &Value) -> String {
    run_remedy_in(Path::new("/"), server, finding)
}

/// Makes `count` puts, each with a sync of its own.
fn sync(server: &Server, count: usize) {
    let client = server.client();
    (0..count).for_each(|_| drop(client.call(&put("key", "value"))));
}

#[track_caller]
fn assert_metric(server: &Server, line: &str) {
    let metrics = http::get(server, "/metrics").body;
    assert!(metrics.lines().any(|found| found == line), "{line} is not in {metrics}");
}
