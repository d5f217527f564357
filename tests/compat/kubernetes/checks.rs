//! Assertions on the logs and metrics of a control plane run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use crate::support::Server;
use crate::support::http::get_plain;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::wait::until_within;

/// Log fragments of Kubernetes components that indicate a misbehaving store.
const STORE_ERRORS: &[&str] = &[
    "panic:",
    "a panic",
    "panicked: true",
    "fatal error",
    "goroutine ",
    "consistency check failed",
    "consistency check error",
    "watch chan error",
    "event received with PrevKv=nil",
    "decode",
    "failed to sync with latest state",
    "failed to propagate object version",
    "failed to prepare current and previous objects",
    "etcd indicated there were more values remaining",
    "completed without a revision",
    "feature-support",
    "Failed to check",
];

/// The error that ends a watch opened during an election. The apiserver reopens the watch.
const NO_LEADER: &str = "etcdserver: no leader";

/// Asserts that no Kubernetes component has logged an error caused by the store.
#[track_caller]
pub fn assert_no_store_errors(plane: &ControlPlane) {
    assert_no_store_errors_except(plane, None);
}

/// Like [`assert_no_store_errors`], but allows the errors that leader elections cause.
#[track_caller]
pub fn assert_no_store_errors_except_no_leader(plane: &ControlPlane) {
    assert_no_store_errors_except(plane, Some(NO_LEADER));
}

#[track_caller]
fn assert_no_store_errors_except(plane: &ControlPlane, allowed: Option<&str>) {
    let logs = plane.logs();
    let is_allowed = |line: &str| allowed.is_some_and(|allowed| line.contains(allowed));
    let is_store_error =
        |line: &&str| STORE_ERRORS.iter().any(|word| line.contains(word)) && !is_allowed(line);
    let found: Vec<String> = logs
        .iter()
        .flat_map(|(name, log)| {
            log.lines().filter(is_store_error).map(move |line| format!("{name}: {line}"))
        })
        .collect();
    assert!(found.is_empty(), "Kubernetes logged store errors:\n{}", found.join("\n"));
}

/// Warnings that etcd also logs at every start with kubeadm's flags.
const EXPECTED_WARNINGS: &[&str] = &[
    "Running http and grpc server on single port.",
    "simple token is not cryptographically signed",
];

/// Asserts that the server has logged only at level `info`, apart from [`EXPECTED_WARNINGS`].
#[track_caller]
pub fn assert_no_warnings(server: &Server) {
    let log = server.log();
    let is_unexpected = |line: &&str| {
        let entry: Value = serde_json::from_str(line).unwrap_or_default();
        let known = entry["msg"]
            .as_str()
            .is_some_and(|text| EXPECTED_WARNINGS.iter().any(|known| text.starts_with(known)));
        entry["level"] != "info" && !known
    };
    let found: Vec<&str> = log.lines().filter(is_unexpected).collect();
    assert!(found.is_empty(), "the server logged:\n{}", found.join("\n"));
}

/// Waits until the apiserver has compared every watch cache with the store and found them equal.
/// Returns the number of caches checked.
///
/// The apiserver runs the check 5 to 7.5 minutes after it creates a cache.
pub fn wait_for_consistency_checks(plane: &mut ControlPlane) -> usize {
    until_within(
        "every cache to be checked",
        Duration::from_secs(540),
        Duration::from_secs(2),
        || {
            plane.assert_running();
            assert_no_store_errors(plane);
            let metrics = plane.kubectl().raw("/metrics");
            let resources = |name: &str, label: &str| -> BTreeSet<(String, String)> {
                samples(&metrics, name)
                    .filter(|(labels, value)| labels.contains(label) && *value > 0.0)
                    .map(|(labels, _)| (label_of(labels, "group"), label_of(labels, "resource")))
                    .collect()
            };
            let caches = resources("apiserver_watch_cache_initializations_total", "");
            assert!(caches.len() > 40, "caches: {caches:?}");
            let checked =
                resources("apiserver_storage_consistency_checks_total", "status=\"success\"");
            (caches.difference(&checked).count() == 0).then_some(checked.len())
        },
    )
}

/// Prints and returns the server's call counts since its start. Asserts that every call succeeded
/// or was cancelled by its client.
#[track_caller]
pub fn assert_no_failed_calls(server: &Server, when: &str) -> BTreeMap<String, u64> {
    let calls = calls(server);
    println!("calls {when}: {calls:#?}");
    let failed: Vec<_> = calls
        .keys()
        .filter(|call| !call.ends_with(" OK") && !call.ends_with(" Canceled"))
        .collect();
    assert!(failed.is_empty(), "calls that failed {when}: {failed:?}");
    calls
}

/// Counts completed calls by `Service/Method Code`.
fn calls(server: &Server) -> BTreeMap<String, u64> {
    let metrics = get_plain(server.ports().metrics, "/metrics").body;
    let call = |labels: &str| {
        let label = |name| label_of(labels, name);
        format!("{}/{} {}", label("grpc_service"), label("grpc_method"), label("grpc_code"))
    };
    let mut calls = BTreeMap::new();
    for (labels, value) in
        samples(&metrics, "grpc_server_handled_total").filter(|(_, value)| *value > 0.0)
    {
        *calls.entry(call(labels)).or_default() += value as u64;
    }
    calls
}

/// Returns the labels and value of each sample of the metric `name`.
pub fn samples<'a>(metrics: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    metrics.lines().filter_map(move |line| {
        let rest = line.strip_prefix(name)?;
        let (labels, value) = rest.rsplit_once(' ')?;
        let labels = match labels {
            "" => "",
            braced => braced.strip_prefix('{')?.strip_suffix('}')?,
        };
        Some((labels, value.parse().ok()?))
    })
}

fn label_of(labels: &str, name: &str) -> String {
    let start = labels.find(&format!("{name}=\"")).map(|at| at + name.len() + 2);
    start.and_then(|start| labels[start..].split('"').next()).unwrap_or_default().to_owned()
}
