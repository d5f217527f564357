//! Probes a switch's effects other than wear: access to Secrets, elections, and the size limit.
//!
//! - Secrets: etcdctl asks the store for a Secret as the user `nobody`, without a client
//!   certificate. As a control, root must succeed.
//! - Elections: the Leases in `kube-system`, except the apiserver's identity.
//! - Pause: the store gets SIGSTOP, and SIGCONT 60 s later. No component may exit, every leader
//!   must renew its Lease, and the controller manager must give a new namespace its service
//!   account. Requests can fail during the pause with every store.
//! - Largest object: a binary search for the largest payload of a ControllerRevision that can be
//!   created and then labelled.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{Board, POLL_INTERVAL, node, wait_for_controller_manager};
use crate::support::command::Running;
use crate::support::kubernetes::api::Api;
use crate::support::kubernetes::kubectl::{items, name};
use crate::support::measure::Figures;
use crate::support::oracle;
use crate::support::wait::until_within;

/// How long the store is paused.
const PAUSE: Duration = Duration::from_secs(60);
/// The time after the pause within which every leader has renewed its Lease or exited.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// The user and group id of `nobody`.
const NOBODY: u32 = 65534;

/// Runs all probes. A figure of 1 means yes, and 0 means no.
pub fn run(mut board: Board) -> Figures {
    let api = board.plane.api();
    [
        ("elections", election_leases(&api).unwrap().len() as f64),
        ("exposes_secrets", f64::from(exposes_secrets(&board))),
        ("largest_object_kib", largest_object_kib(&api) as f64),
        ("survives_pause", f64::from(survives_pause(&mut board))),
    ]
    .map(|(name, figure)| (name.to_owned(), figure))
    .into()
}

fn election_leases(api: &Api) -> Result<Vec<Value>, String> {
    let path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases?labelSelector=!apiserver.kubernetes.io/identity";
    Ok(items(&api.get(path)?).to_vec())
}

/// Whether an unprivileged user without a client certificate can read a Secret from the store.
fn exposes_secrets(board: &Board) -> bool {
    const PASSWORD: &str = "the benchmark's password";
    let secret = json!({"metadata": {"name": "probe"}, "stringData": {"password": PASSWORD}});
    board.plane.api().create("/api/v1/namespaces/default/secrets", &secret).unwrap();

    // The checkout may be in a directory that the user cannot enter.
    let public = tempfile::tempdir().unwrap();
    fs::set_permissions(&public, Permissions::from_mode(0o755)).unwrap();
    let etcdctl = public.path().join("etcdctl");
    // A copy by this process could leave the file open in another thread's child, and so fail the
    // start with ETXTBSY.
    assert!(
        Command::new("install").arg(oracle("etcdctl")).arg(&etcdctl).status().unwrap().success()
    );

    let server = &board.instance.server;
    let can_read = |user: u32| {
        let mut command = Command::new(&etcdctl);
        command.env_clear().uid(user).gid(user).arg("--endpoints").arg(board.setup.url(server));
        if let Some(certs) = server.certs().filter(|_| !board.setup.uses_kine()) {
            if user == NOBODY {
                command.arg("--insecure-skip-tls-verify");
            } else {
                let (cert, key) = certs.pair("client");
                command
                    .arg("--cacert")
                    .arg(certs.ca())
                    .arg("--cert")
                    .arg(cert)
                    .arg("--key")
                    .arg(key);
            }
        }
        command.args(["get", "/registry/secrets/default/probe"]);
        Running::start(command, "").finish().text().contains(PASSWORD)
    };
    assert!(can_read(0), "root cannot read the Secret, so a refusal would prove nothing");
    can_read(NOBODY)
}

/// The largest payload of an object that can be created and then labelled.
fn largest_object_kib(api: &Api) -> usize {
    // Unlike a ConfigMap, a ControllerRevision has no size limit of its own.
    const PATH: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
    /// The apiserver's limit on a request body.
    const MAX_KIB: usize = 3 << 10;
    let fits = |kib: &usize| {
        let object = json!({"metadata": {"generateName": "large-"}, "revision": 1, "data": {"payload": "x".repeat(kib << 10)}});
        let label = json!({"metadata": {"labels": {"updated": "true"}}});
        let result = api
            .create(PATH, &object)
            .and_then(|created| api.patch(&format!("{PATH}/{}", name(&created)), &label));
        if let Err(error) = &result {
            assert!(
                error.contains("too large") || error.contains("larger than max"),
                "cannot write {kib} KiB: {error}"
            );
        }
        result.is_ok()
    };
    (1..MAX_KIB).collect::<Vec<_>>().partition_point(fits)
}

/// Whether every component still runs, leads and works after a pause of the store. In k3s, one
/// component's exit ends all.
fn survives_pause(board: &mut Board) -> bool {
    board.plane.assert_running();
    let store = Pid::from_raw(board.instance.server.pid() as i32).unwrap();
    kill_process(store, Signal::STOP).unwrap();
    std::thread::sleep(PAUSE);
    kill_process(store, Signal::CONT).unwrap();

    let api = board.plane.api();
    let resumed = node::now();
    let is_renewed = |lease: &Value| {
        lease["spec"]["renewTime"].as_str().is_some_and(|time| time > resumed.as_str())
    };
    until_within(
        "every leader to renew its Lease or exit",
        RECOVERY_TIMEOUT,
        POLL_INTERVAL,
        || {
            (!board.plane.exited().is_empty() || election_leases(&api).ok()?.iter().all(is_renewed))
                .then_some(())
        },
    );
    let exited = board.plane.exited();
    if exited.is_empty() {
        wait_for_controller_manager(&api);
        board.plane.assert_running();
    } else {
        println!("{}: the pause ended {}", board.setup.load(), exited.join(", "));
    }
    exited.is_empty()
}
