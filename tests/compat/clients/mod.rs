//! Runs third-party clients against three members with auth on. `install.sh` puts the clients and
//! our programs that use them in `CLIENTS_DIR`. Each program prints the name of each check that it
//! passes.

mod patroni;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use bramble::pb::authpb::permission::Type;

use crate::support::cluster::members::Cluster;
use crate::support::command::Running;
use crate::support::requests::{add_user_with_prefix, enable_auth, grant_permission};
use crate::support::{Client, under_test};

/// A program or a failover that takes longer than this counts as hung.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The path of an installed file.
fn installed(name: &str) -> PathBuf {
    PathBuf::from(
        std::env::var_os("CLIENTS_DIR")
            .expect("CLIENTS_DIR is not set: run make soak SUITE=clients"),
    )
    .join(name)
}

/// The interpreter for which the packages were installed. Patroni's unprivileged user must be able
/// to run it, so the path has no links, which may lead through a home directory.
fn python() -> Command {
    Command::new(installed("python3").canonicalize().unwrap())
}

/// Starts a cluster whose first member leads, and whose user `app` may use the keys under `/app/`.
/// Also returns a client of the last member, logged in as root.
fn start_cluster() -> (Cluster, Client) {
    let cluster = Cluster::of(under_test(), 3, &["--bcrypt-cost=4"]);
    cluster.move_leader(0);
    let root = enable_auth(&cluster.server(2).client());
    add_user_with_prefix(&root, "app", Type::Readwrite, "/app/");
    (cluster, root)
}

/// Runs a program against a follower, which must forward the user's identity to the leader.
/// Returns the checks that passed.
fn run(mut command: Command, cluster: &Cluster) -> String {
    command.arg(cluster.server(2).ports().client.to_string());
    let (output, _) = Running::start(without_proxies(command), "").finish_within(TIMEOUT);
    output.success().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The clients would send their loopback traffic to a configured HTTP proxy.
fn without_proxies(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os()
        .filter(|(name, _)| name.to_string_lossy().to_lowercase().ends_with("_proxy"))
    {
        command.env_remove(name);
    }
    command
}

#[test]
#[ignore = "soak test: make soak SUITE=clients"]
fn soak_etcd3gw() {
    let (cluster, root) = start_cluster();
    // etcd3gw keeps its locks under a fixed prefix.
    root.call(&grant_permission("app", Type::Readwrite, "/locks/", "/locks0"));
    let mut python = python();
    python.arg("-s").arg(installed("use_etcd3gw.py")).env("PYTHONPATH", installed("python"));
    assert_eq!(run(python, &cluster), "keys transactions leases watches locks denials");
}

#[test]
#[ignore = "soak test: make soak SUITE=clients"]
fn soak_jetcd() {
    let (cluster, _) = start_cluster();
    let mut java = Command::new("java");
    java.arg("-classpath").arg(format!("{0}:{0}/*", installed("java").display())).arg("UseJetcd");
    assert_eq!(run(java, &cluster), "keys transactions leases watches locks elections denials");
}

#[test]
#[ignore = "soak test: make soak SUITE=clients"]
fn soak_npm_etcd3() {
    let (cluster, _) = start_cluster();
    let mut node = Command::new("node");
    node.arg(installed("node/use_etcd3.js"));
    assert_eq!(run(node, &cluster), "keys transactions leases watches locks elections denials");
}
