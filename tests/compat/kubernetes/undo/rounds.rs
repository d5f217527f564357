//! Runs `undo-rounds.sh` beside a controller manager that holds an election. The `switch` suite
//! runs it on a single k3s server.

use std::os::unix::fs::symlink;

use super::*;
use crate::support::{oracle, under_test};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/lab/guest/undo-rounds.sh");

fn run(mode: &str, election_flags: &[&str]) {
    let dir = TempDir::new().unwrap();
    let keys = dir.path().join("encryption.json");
    let backups = dir.path().join("backups");
    std::fs::create_dir(&backups).unwrap();
    // The script derives each key from its name.
    let first =
        json!({"name": "first", "secret": BASE64_STANDARD.encode(format!("{:>32}", "first"))});
    write_keys(&keys, &["aescbc"], &first);
    let server = Server::builder()
        .packaged()
        .flag(format!("--backup-dir={}", backups.display()))
        .flag(format!("--backup-include={}", keys.display()))
        .start();
    let flags = [
        &format!("--encryption-provider-config={}", keys.display()),
        "--encryption-provider-config-automatic-reload",
    ];
    let plane = ControlPlane::start_apiserver_only(&(&server).into(), &flags);
    let cluster = Cluster { plane, server, dir };
    let manager = cluster.plane.supervise_controller_manager(election_flags);
    let home = TempDir::new().unwrap();
    symlink(under_test(), home.path().join("bramble")).unwrap();
    symlink(oracle("kubectl"), home.path().join("kubectl")).unwrap();
    let mut command = Command::new(SCRIPT);
    command.args([mode, r#"kill -KILL "$(cat "$PID_FILE")""#]).env("PID_FILE", &manager.pid_file);
    command
        .env("PATH", format!("{}:{}", home.path().display(), std::env::var("PATH").unwrap()))
        .env("HOME", home.path());
    command
        .env("KUBECONFIG", cluster.plane.kubectl().config())
        .env("ETCDCTL_ENDPOINTS", cluster.server.url());
    command.env("KEYS", keys).env("BACKUPS", backups).env("DATA_DIR", cluster.server.data_dir());
    assert!(command.status().unwrap().success());
}

#[test]
#[ignore = "takes 90 s for each of N=3 rounds, and needs the Kubernetes binaries: make soak SUITE=kube"]
fn random_mistakes_are_undone_at_random_moments() {
    run("random", &[]);
}

/// With the timings of `cluster init`, which leave the least margin.
#[test]
#[ignore = "takes nine minutes, and needs the Kubernetes binaries: make soak SUITE=kube"]
fn killed_undo_frees_the_lease_and_is_finished_by_the_next() {
    run(
        "kills",
        &[
            "--leader-elect-lease-duration=30s",
            "--leader-elect-renew-deadline=24s",
            "--leader-elect-retry-period=5s",
        ],
    );
}
