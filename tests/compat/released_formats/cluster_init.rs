//! Directories from `cluster init` of f171c9a and 3f2e32f. `cluster install` is not run, because it
//! changes the system.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::command::{Output, Running, run};
use crate::support::server::Ports;
use crate::support::wait::until;
use crate::support::{fixtures, under_test};

const FIXTURE: &str = "f171c9a-cluster-init";
/// It has the clients `app` and `lost`. `lost` and `pi2` are revoked, and copies of their old
/// folders are beside the directory.
const REVOKED: &str = "3f2e32f-cluster-revoked";
/// The directory in the archive.
const WORKSPACE: &str = "bramble-cluster";
const BOARDS: [&str; 3] = ["pi1", "pi2=192.0.2.2,pi2.example", "pi3=2001:db8::3"];

fn cluster(workspace: &Path, args: &[&str]) {
    run(&under_test(), &[&["cluster"], args, &["--out", workspace.to_str().unwrap()]].concat())
        .success();
}

/// Starts a single member on loopback ports, with the other settings and the certificates of the
/// board `pi1`.
fn serve(workspace: &Path, data_dir: &Path, ports: Ports) -> Running {
    let folder = workspace.join("pi1");
    let settings = fs::read_to_string(folder.join("bramble.env"))
        .unwrap()
        .replace("/run/credentials/bramble.service/cluster.key", "member.key")
        .replace("/etc/bramble-cluster/", "");
    let client_url = format!("https://127.0.0.1:{}", ports.client);
    let peer_url = format!("https://127.0.0.1:{}", ports.peer);
    let mut command = Command::new(fs::canonicalize(under_test()).unwrap());
    command
        .current_dir(folder)
        .env_clear()
        .envs(settings.lines().filter_map(|line| line.split_once('=')));
    command.envs(
        ["ETCD_LISTEN_CLIENT_URLS", "ETCD_ADVERTISE_CLIENT_URLS"].map(|name| (name, &client_url)),
    );
    command.envs(
        ["ETCD_LISTEN_PEER_URLS", "ETCD_INITIAL_ADVERTISE_PEER_URLS"].map(|name| (name, &peer_url)),
    );
    command
        .env("ETCD_INITIAL_CLUSTER", format!("pi1={peer_url}"))
        .env("ETCD_INITIAL_CLUSTER_STATE", "new");
    command.env("ETCD_DATA_DIR", data_dir).env_remove("ETCD_LISTEN_METRICS_URLS");
    let running = Running::start(command, "");
    until("the server", || {
        running.output_so_far().stderr.contains("ready to serve client requests").then_some(())
    });
    running
}

/// Asserts that the client certificate in a board's folder and the server accept each other.
fn assert_connects(folder: &Path, ports: Ports) {
    assert_eq!(put_from(folder, ports, "50s").success(), "OK\n");
}

fn put_from(folder: &Path, ports: Ports, timeout: &str) -> Output {
    let endpoint = format!("--endpoints=https://127.0.0.1:{}", ports.client);
    let [ca, cert, key] = [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")]
        .map(|(flag, file)| format!("--{flag}={}", folder.join(file).display()));
    let args = [
        &endpoint,
        &ca,
        &cert,
        &key,
        "--dial-timeout",
        timeout,
        "--command-timeout",
        timeout,
        "put",
        "a",
        "b",
    ];
    run(&under_test(), &args)
}

#[test]
fn directory_is_accepted_and_extended() {
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join("old").join(WORKSPACE);
    let new = dir.path().join("new").join(WORKSPACE);
    fixtures::unpack(FIXTURE, old.parent().unwrap());
    fixtures::unpack(FIXTURE, new.parent().unwrap());
    let is_kept =
        |file: &str| fs::read(old.join(file)).unwrap() == fs::read(new.join(file)).unwrap();

    cluster(&new, &[&["init"], &BOARDS[..]].concat());
    cluster(&new, &["add", "pi4"]);
    cluster(&new, &["replace", "pi3", "pi5"]);
    assert!(is_kept("pi1/member.crt") && is_kept("pi2/client.crt"));
    cluster(&new, &["renew"]);
    assert!(!is_kept("pi1/member.crt") && !is_kept("pi2/client.crt"));
    for file in ["ca.crt", "ca.key", "pi1/member.key", "pi2/client.key"] {
        assert!(is_kept(file), "{file} changed");
    }
    let roster = "bramble-cluster 2\ngeneration 1\npi1=pi1 founder\npi2=192.0.2.2,pi2.example\npi4=pi4\npi5=pi5 replaces=pi3\n";
    assert_eq!(fs::read_to_string(new.join("boards.txt")).unwrap(), roster);

    // Boards install their folders one at a time, so old and new certificates must work together.
    for workspace in [&old, &new] {
        let ports = Ports::free();
        let _server = serve(workspace, &workspace.with_file_name("data"), ports);
        for folder in [old.join("pi2"), new.join("pi2"), new.join("pi4"), new.join("pi5")] {
            assert_connects(&folder, ports);
        }
    }
}

#[test]
fn revocations_hold_before_and_after_a_renewal() {
    for is_renewed in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        fixtures::unpack(REVOKED, dir.path());
        let workspace = dir.path().join(WORKSPACE);
        if is_renewed {
            cluster(&workspace, &["renew"]);
        }
        let ports = Ports::free();
        let server = serve(&workspace, &dir.path().join("data"), ports);
        for folder in ["pi2", "pi3", "client_app"] {
            assert_connects(&workspace.join(folder), ports);
        }
        for folder in ["pi2", "client_lost"] {
            assert_ne!(put_from(&dir.path().join(folder), ports, "1s").code, Some(0), "{folder}");
        }
        until("the reason", || server.output_so_far().stderr.contains("revoked").then_some(()));
    }
}
