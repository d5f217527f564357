//! `status`, `registry` and the metrics listener while the server is stopped, starting, failing or
//! without a quorum.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{AlarmRequest, AlarmType};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use tempfile::TempDir;

use super::systemd::Manager;
use crate::support::cluster::members::{Cluster, until_slowly};
use crate::support::command::{self, Output, Running};
use crate::support::requests::put;
use crate::support::server::{Ports, free_port};
use crate::support::{Security, Server, http, skipped, under_test};

/// A machine whose `PATH` has only the programs that a test puts there.
struct Machine(TempDir);

impl Machine {
    fn without_systemd() -> Machine {
        Machine(tempfile::tempdir().unwrap())
    }

    /// Installs a program that prints `output`.
    fn install(&self, name: &str, output: &str) {
        let path = self.0.path().join(name);
        fs::write(path.with_extension("out"), output).unwrap();
        // A script that this process wrote could be busy in another test's child process.
        let create = "printf '#!/bin/sh\\nexec /bin/cat \"$0.out\"\\n' >\"$1\"; chmod +x \"$1\"";
        command::run(Path::new("sh"), &["-c", create, "sh", path.to_str().unwrap()]).success();
    }

    /// Makes systemd report these properties of a service that has the client URL `url`.
    fn set_service(&self, url: &str, properties: &str) {
        let environment = format!(
            "ETCD_LISTEN_CLIENT_URLS={url} ETCD_ADVERTISE_CLIENT_URLS={url} ETCD_TRUSTED_CA_FILE=/ca"
        );
        self.install(
            "systemctl",
            &format!("LoadState=loaded\nEnvironment={environment}\n{properties}\n"),
        );
    }

    fn run(&self, mut command: Command, args: &str) -> Output {
        command.args(args.split(' ')).env_clear().env("PATH", self.0.path());
        Running::start(command, "").finish()
    }

    fn bramble(&self, args: &str) -> Output {
        self.run(Command::new(under_test()), args)
    }
}

#[test]
fn check_prints_only_problems() {
    let machine = Machine::without_systemd();
    let mut server = Server::start();
    let check = format!("status --check --command-timeout=20s --endpoints={}", server.url());
    let client = server.client();
    let alarm = |action: AlarmAction| AlarmRequest {
        action: action as i32,
        member_id: 7,
        alarm: AlarmType::Nospace as i32,
    };
    // The test's directory may be on a file system that is a finding itself.
    let before = machine.bramble(&check);
    assert_eq!(
        (before.code == Some(0), before.stderr.as_str()),
        (before.stdout.is_empty(), ""),
        "{}",
        before.text()
    );
    assert!(
        !before.text().contains("critical") || before.text().contains("reboot"),
        "{}",
        before.text()
    );
    client.call(&alarm(AlarmAction::Activate));
    let alarmed = machine.bramble(&check);
    assert!(
        alarmed.code == Some(1)
            && alarmed.text().starts_with("critical  ")
            && alarmed.text().contains("NOSPACE"),
        "{alarmed:?}"
    );
    let json: serde_json::Value =
        serde_json::from_slice(&machine.bramble(&format!("{check} -w json")).stdout).unwrap();
    assert_eq!(json["findings"][0]["severity"], "critical");
    machine.bramble(&check.replace("--check ", "")).success();
    let remedy = format!("alarm disarm --endpoints={}", server.url());
    assert!(alarmed.text().contains(&format!("run: bramble {remedy}\n")), "{alarmed:?}");
    machine.bramble(&remedy).success();
    assert_eq!(machine.bramble(&check), before);
    server.kill();
    let down = machine.bramble(&check.replace("20s", "200ms"));
    assert!(
        down.code == Some(1) && down.text().starts_with("critical  cannot get the status of"),
        "{down:?}"
    );
}

#[test]
fn starting_member_reports_its_progress() {
    let machine = Machine::without_systemd();
    let ports = Ports::free();
    let cluster = format!(
        "--initial-cluster=m1=http://127.0.0.1:{},m2=http://127.0.0.1:{}",
        ports.peer,
        free_port()
    );
    let metrics_url = format!("http://127.0.0.1:{}", ports.metrics);
    let server = Server::builder()
        .ports(ports)
        .flag(cluster)
        .flag(format!("--listen-metrics-urls={metrics_url}"));
    let (manager, server) = Manager::of(server, machine.0.path());
    let mut server = server.prepare();
    server.spawn();
    let phase = manager.status_starting_with("waiting for other members: ");
    let probes =
        ["/livez", "/health?serializable=true", "/health", "/readyz", "/status", "/version"];
    assert_eq!(
        probes.map(|path| http::get_plain(ports.metrics, path).status),
        [200, 200, 503, 503, 503, 404]
    );
    assert!(
        http::get_plain(ports.metrics, "/metrics").body.contains("\netcd_server_has_leader 0\n")
    );
    machine
        .bramble(&format!("status --endpoints={metrics_url}"))
        .failure(1, "the server is starting: waiting for other members\n");

    let status = format!("status --endpoints={}", server.url());
    machine.set_service(&server.url(), &format!("SubState=start\nNRestarts=2\nStatusText={phase}"));
    machine.install("journalctl", "an earlier failure\n");
    let output = machine.bramble(&status);
    output.failure(
        1,
        &format!(
            "bramble.service is starting: {phase}. It has exited before (automatic restarts: 2)"
        ),
    );
    output.failure(1, "an earlier failure");
}

#[test]
fn failing_service_reports_its_cause_without_the_journal() {
    let machine = Machine::without_systemd();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    for (flag, cause, remedy) in [
        (
            format!("--listen-peer-urls=http://{}", taken.local_addr().unwrap()),
            "in use (os error 98)",
            "sudo ss -ltnp",
        ),
        (
            "--memory-limit=1M".to_owned(),
            "--memory-limit must be at least",
            "sudoedit /etc/default/bramble",
        ),
        ("--data-dir=/dev/null/a\nREADY=1".to_owned(), "a\\nREADY=1", "sudo journalctl -u bramble"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (manager, server) = Manager::of(Server::builder().flag(flag), dir.path());
        let mut server = server.prepare();
        server.spawn();
        let text = manager.status_starting_with("failed: ");
        server.kill();
        machine.set_service(
            &server.url(),
            &format!("SubState=auto-restart\nResult=exit-code\nStatusText={text}"),
        );
        let output = machine.bramble(&format!(
            "status --command-timeout=200ms --endpoints=localhost:{}",
            server.ports().client
        ));
        for expected in ["bramble.service is failing: ", cause, &format!("run: {remedy}")] {
            output.failure(1, expected);
        }
    }
}

#[test]
fn service_is_described_only_for_its_own_endpoint() {
    let machine = Machine::without_systemd();
    let url = format!("http://127.0.0.1:{}", free_port());
    for (properties, expected) in [
        ("SubState=dead\nJob=", "is stopped.\n          run: sudo systemctl start bramble"),
        ("SubState=dead\nJob=17", "is starting: waiting for the network or for its data disk"),
        (
            "SubState=running\nStatusText=still starting: this member waits",
            "is starting: this member waits",
        ),
        ("SubState=dead\nLoadState=masked", "systemctl unmask"),
        ("SubState=stop-sigterm\nStatusText=stopping", "is stopping"),
        (
            "SubState=auto-restart\nResult=oom-kill\nStatusText=serving clients",
            "is failing: the kernel killed it",
        ),
        (
            "SubState=failed\nUnitFileState=enabled\nStatusText=failed: removed",
            "is failing: removed",
        ),
        ("SubState=failed\nUnitFileState=disabled\nStatusText=failed: removed", "is stopped."),
    ] {
        machine.set_service(&url, properties);
        machine
            .bramble(&format!("status --command-timeout=200ms --endpoints={url}"))
            .failure(1, expected);
    }
    let other = machine
        .bramble(&format!("status --command-timeout=200ms --endpoints=127.0.0.1:{}", free_port()));
    assert!(other.code == Some(1) && !other.stderr.contains("bramble.service"), "{other:?}");
}

#[test]
fn system_default_endpoint_is_explained() {
    // SAFETY: a network namespace affects neither memory nor the descriptor table, and only this
    // test's thread moves.
    if let Err(error) = unsafe { unshare_unsafe(UnshareFlags::NEWNET) } {
        return skipped(&format!(
            "cannot create a network namespace: {error}; run with CAP_SYS_ADMIN"
        ));
    }
    command::run(Path::new("ip"), &["link", "set", "lo", "up"]).success();
    let machine = Machine::without_systemd();
    machine.bramble("status").failure(1, "No server runs at the default endpoint");
    machine.set_service("http://127.0.0.1:4000", "SubState=running");
    machine.bramble("status").failure(1, "run: bramble status --endpoints=http://127.0.0.1:4000");

    let server = Server::builder()
        .ports(Ports { client: 2379, ..Ports::free() })
        .security(Security::Mutual)
        .start();
    machine.set_service(&server.url(), "SubState=running");
    let certs = server.certs().unwrap();
    let with_ca = format!("status --cacert={}", certs.ca().display());
    for args in ["status", &with_ca] {
        machine.bramble(args).failure(1, "accepts only clients with a certificate");
    }
    let (cert, key) = certs.pair("client");
    let with_key = format!("{with_ca} --cert={} --key={}", cert.display(), key.display());
    machine.bramble(&with_key).success();
    // Without these capabilities, root is refused a file as any user is.
    fs::set_permissions(&key, fs::Permissions::from_mode(0o000)).unwrap();
    let mut unprivileged = Command::new("/usr/bin/setpriv");
    unprivileged
        .args(["--inh-caps=-all", "--bounding-set=-dac_override,-dac_read_search"])
        .arg(under_test());
    machine.run(unprivileged, &with_key).failure(128, "run: sudo bramble status");
}

#[test]
fn registry_reads_without_a_quorum() {
    let machine = Machine::without_systemd();
    let mut cluster = Cluster::start(2);
    let survivor = cluster.leader();
    cluster.call_with_retry(
        survivor,
        &put("/registry/configmaps/default/kept", r#"{"kind":"ConfigMap","data":"kept"}"#),
    );
    let url = cluster.server(survivor).url();
    let registry = |args: &str| machine.bramble(&format!("registry {args} --endpoints={url}"));
    assert_eq!(registry("ls").stderr, "");
    let assert_is_stale = |args: &str| {
        let output = registry(args);
        assert!(
            output.success().contains("kept") && output.stderr.matches("may be stale").count() == 1,
            "{args}: {output:?}"
        );
    };
    cluster.kill(1 - survivor);
    // The member may still believe that it leads.
    assert_is_stale("ls configmaps --command-timeout=2s");
    until_slowly("the loss of the leader", || {
        (cluster.status(survivor)?.leader == 0).then_some(())
    });
    ["ls configmaps", "history configmap kept", "diff 1", "top"]
        .into_iter()
        .for_each(assert_is_stale);
}
