//! Patroni, a client of the JSON gateway, fails over between two PostgreSQL servers. It uses keys,
//! transactions, a lease for each server and a watch.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::json;
use tempfile::TempDir;

use super::{TIMEOUT, installed, python, start_cluster};
use crate::support::Client;
use crate::support::cluster::members::Cluster;
use crate::support::command::{Output, Running, run};
use crate::support::requests::prefix;
use crate::support::server::free_port;
use crate::support::wait::until_within;

/// The user and group `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// The programs of the newest PostgreSQL that Debian's packages have installed.
fn postgres_bin() -> PathBuf {
    let versions =
        fs::read_dir("/usr/lib/postgresql").expect("install the Debian package postgresql");
    versions
        .map(|version| version.unwrap().path().join("bin"))
        .filter(|bin| bin.join("postgres").exists())
        .max()
        .unwrap()
}

/// A directory with a copy of Patroni, since `nobody` may be unable to reach the original.
fn home() -> TempDir {
    let home = tempfile::tempdir().unwrap();
    let from = installed("python");
    let to = home.path().join("python");
    run(Path::new("cp"), &["-r", from.to_str().unwrap(), to.to_str().unwrap()]).success();
    if geteuid().is_root() {
        chown(home.path(), Some(NOBODY), Some(NOBODY)).unwrap();
    }
    home
}

/// A Patroni process and its PostgreSQL server. Both are killed when it is dropped.
struct Node<'a> {
    home: &'a Path,
    name: &'static str,
    port: u16,
    patroni: Option<Running>,
}

impl<'a> Node<'a> {
    /// Writes the configuration of a node that keeps its keys under `namespace`.
    fn configure(
        home: &'a Path,
        name: &'static str,
        namespace: &str,
        cluster: &Cluster,
    ) -> Node<'a> {
        let node = Node { home, name, port: free_port(), patroni: None };
        let address = format!("127.0.0.1:{}", node.port);
        let api = format!("127.0.0.1:{}", free_port());
        let hosts: Vec<String> =
            (0..cluster.size()).map(|member| cluster.server(member).addr().to_string()).collect();
        let config = json!({
            "scope": "db",
            "namespace": namespace,
            "name": name,
            "etcd3": { "hosts": hosts, "username": "app", "password": "app" },
            "restapi": { "listen": api, "connect_address": api },
            "watchdog": { "mode": "off" },
            "bootstrap": {
                // 20 seconds is the shortest TTL that Patroni accepts.
                "dcs": { "ttl": 20, "loop_wait": 1, "retry_timeout": 9, "synchronous_mode": true, "postgresql": { "use_pg_rewind": true } },
                "initdb": ["data-checksums", "no-sync"],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": postgres_bin(),
                "data_dir": home.join(name),
                "pgpass": home.join(format!("{name}.pgpass")),
                "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replicator" } },
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "parameters": { "unix_socket_directories": home, "shared_buffers": "16MB" },
                "basebackup": [{ "checkpoint": "fast" }],
            },
        });
        fs::write(node.config(), config.to_string()).unwrap();
        node
    }

    /// The configuration file. JSON is valid YAML.
    fn config(&self) -> String {
        format!("{}/{}.yaml", self.home.display(), self.name)
    }

    /// Starts one of Patroni's programs, as `nobody` if the test runs as root.
    fn spawn(&self, program: &str, args: &[&str]) -> Running {
        let mut command = python();
        command.arg(self.home.join("python/bin").join(program)).args(args).current_dir(self.home);
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", self.home)
            .env("PYTHONPATH", self.home.join("python"));
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        Running::start(command, "")
    }

    fn start(&mut self) {
        self.patroni = Some(self.spawn("patroni", &[&self.config()]));
    }

    /// Runs `patronictl list`.
    fn list(&self) -> Output {
        self.spawn("patronictl", &["--config-file", &self.config(), "list"]).finish()
    }

    fn log(&self) -> String {
        self.patroni.as_ref().map(|patroni| patroni.output_so_far().stderr).unwrap_or_default()
    }

    /// Stops the node as a power cut would: Patroni does not give up its leader key.
    fn crash(&mut self) {
        self.patroni = None;
        let pid_file = fs::read_to_string(self.home.join(self.name).join("postmaster.pid"))
            .unwrap_or_default();
        if let Some(pid) = pid_file.lines().next().and_then(|pid| Pid::from_raw(pid.parse().ok()?))
        {
            // PostgreSQL's immediate shutdown, which also ends the server's child processes.
            _ = kill_process(pid, Signal::QUIT);
        }
    }

    fn sql(&self, statement: &str) -> Output {
        let target = format!("host=127.0.0.1 port={} user=postgres", self.port);
        run(
            &postgres_bin().join("psql"),
            &["--no-psqlrc", "--tuples-only", "--no-align", "--command", statement, &target],
        )
    }

    #[track_caller]
    fn wait_for(&self, query: &str, expected: &str) {
        poll(&format!("{query:?} to return {expected:?} on {}", self.name), || {
            self.sql(query).text().trim() == expected
        });
    }
}

impl Drop for Node<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- the log of {}\n{}", self.name, self.log());
        }
        self.crash();
    }
}

#[track_caller]
fn poll(what: &str, mut condition: impl FnMut() -> bool) {
    until_within(what, TIMEOUT, Duration::from_millis(250), || condition().then_some(()));
}

/// The value of one of Patroni's keys, or the empty string.
fn value(root: &Client, name: &str) -> String {
    let found = root
        .try_call(&prefix(format!("/app/db/{name}")))
        .map(|response| response.kvs)
        .unwrap_or_default();
    found.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).unwrap_or_default()
}

#[test]
#[ignore = "soak test: make soak SUITE=clients"]
fn soak_patroni_fails_over_and_keeps_committed_rows() {
    const IS_STANDBY: &str = "select pg_is_in_recovery()";
    const ROWS: &str = "select count(*), sum(n) from numbers";
    let (mut cluster, root) = start_cluster();
    let home = home();
    let [mut first, mut second] =
        ["first", "second"].map(|name| Node::configure(home.path(), name, "/app/", &cluster));

    first.start();
    poll("the first node to lead", || value(&root, "leader") == "first");
    second.start();
    poll("the second node to be the synchronous standby", || {
        value(&root, "sync").contains("second")
    });
    first.sql("create table numbers as select generate_series(1, 1000) as n").success();
    let listed = second.list().success();
    assert!(listed.contains("Leader") && listed.contains("Sync Standby"), "{listed}");
    // Patroni falls back to polling if its watch fails, and only logs that.
    for log in [first.log(), second.log()] {
        assert!(!log.contains("watchprefix failed"), "{log}");
    }

    let denied = Node::configure(home.path(), "outsider", "/other/", &cluster).list();
    assert!(
        denied.code != Some(0) && denied.stderr.contains("permission denied"),
        "{}{}",
        denied.text(),
        denied.stderr
    );

    // The new Raft leader must expire a lease that the old one granted.
    cluster.kill(0);
    first.crash();
    second.wait_for(IS_STANDBY, "f");
    assert_eq!(value(&root, "leader"), "second");
    assert_eq!(second.sql(ROWS).success(), "1000|500500\n");

    first.start();
    second.sql("insert into numbers select generate_series(1001, 2000)").success();
    first.wait_for(ROWS, "2000|2001000");
    assert_eq!(first.sql(IS_STANDBY).success(), "t\n");
}
