//! Listen URLs, and the protocols served on each.

use std::fs::{self, Permissions};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use super::serves;
use super::systemd::Manager;
use crate::support::command::Running;
use crate::support::http::{get_at, get_at_socket};
use crate::support::requests::{key, put};
use crate::support::server::{Target, free_port};
use crate::support::wait::until;
use crate::support::{Certs, Client, Server, oracle, under_test};

fn plain(port: u16) -> Target {
    Target { addr: SocketAddr::from(([127, 0, 0, 1], port)), tls: None }
}

fn secure(port: u16, certs: &Certs) -> Target {
    Target { tls: Some(certs.client_config(false, &["h2"])), ..plain(port) }
}

fn with_certificate(certs: &Certs) -> [String; 2] {
    let (cert, key) = certs.pair("server");
    [format!("--cert-file={}", cert.display()), format!("--key-file={}", key.display())]
}

#[test]
fn every_listen_url_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certs::create(&dir.path().join("certs"));
    let [socket, secured] =
        ["etcd.sock", "etcds.sock"].map(|name| dir.path().join(name).display().to_string());
    let other = free_port();
    let server = Server::builder();
    let mut server = with_certificate(&certs)
        .into_iter()
        .fold(server, |server, flag| server.flag(flag))
        .prepare();
    let first = server.ports().client;
    server.add_flag(format!(
        "--listen-client-urls=http://127.0.0.1:{first},https://127.0.0.1:{other},unix://{socket},unixs://{secured}"
    ));
    server.restart();
    server.client().call(&put("a", "1"));
    let held = Client::connect(&secure(other, &certs)).unwrap().call(&key("a"));
    assert_eq!(held.count, 1);
    assert!(
        !serves(&plain(other)) && !serves(&secure(first, &certs)),
        "each address must serve only its URL's scheme"
    );
    for etcdctl in ["etcdctl", "etcdctl34"] {
        let mut command = Command::new(oracle(etcdctl));
        command
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints=unix://{socket}"))
            .args(["get", "a"]);
        assert_eq!(Running::start(command, "").finish().text(), "a\n1\n", "{etcdctl} over unix://");
    }
    let response =
        get_at_socket(Path::new(&secured), &certs.client_config(false, &["http/1.1"]), "/health");
    assert_eq!(
        (response.status, response.body.as_str()),
        (200, r#"{"health":"true","reason":""}"#)
    );
    server.terminate();
    assert!(
        ![&socket, &secured].iter().any(|path| Path::new(path).exists()),
        "the socket files were not removed"
    );
}

#[test]
fn http_and_https_can_share_an_address() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certs::create(dir.path());
    let mut server = with_certificate(&certs)
        .into_iter()
        .fold(Server::builder(), |server, flag| server.flag(flag))
        .prepare();
    let port = server.ports().client;
    server
        .add_flag(format!("--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{port}"));
    server.restart();
    assert!(serves(&plain(port)) && serves(&secure(port, &certs)));
    let http1 = Target { tls: Some(certs.client_config(false, &["http/1.1"])), ..plain(port) };
    for target in [plain(port), http1] {
        assert_eq!(get_at(&target, "/version").status, 200);
    }
    for target in [plain(port), secure(port, &certs)] {
        let (status, kind, body) = Client::connect(&target).unwrap().get("/version");
        assert_eq!((status, kind.as_str()), (200, "application/json"));
        assert!(body.contains("\"etcdserver\":\"3.7."), "{body}");
    }
}

#[test]
fn http_urls_make_client_urls_grpc_only() {
    let http = free_port();
    let server = Server::builder()
        .flag(format!("--listen-client-http-urls=http://127.0.0.1:{http}"))
        .start();
    server.client().call(&put("a", "1"));
    let (status, kind, _) = server.client().get("/version");
    assert_eq!((status, kind.as_str()), (415, "application/grpc"));
    assert_eq!(get_at(&server.target(), "/version").status, 404);
    assert_eq!(get_at(&plain(http), "/version").status, 200);
    assert!(!serves(&plain(http)), "no gRPC there");
}

#[test]
fn connection_limit_is_reported_and_probes_still_work() {
    let dir = tempfile::tempdir().unwrap();
    let few_files = dir.path().join("few-files");
    fs::write(
        &few_files,
        format!("#!/bin/sh\nulimit -n 256\nexec {} \"$@\"\n", under_test().display()),
    )
    .unwrap();
    fs::set_permissions(&few_files, Permissions::from_mode(0o755)).unwrap();
    let port = free_port();
    let builder = Server::builder()
        .binary(few_files)
        .env("WATCHDOG_USEC", "3000000")
        .flag(format!("--listen-metrics-urls=http://127.0.0.1:{port}"));
    let (manager, builder) = Manager::of(builder, dir.path());
    let server = builder.start();
    let _crowd: Vec<TcpStream> =
        (0..256).map(|_| TcpStream::connect(server.addr()).unwrap()).collect();
    for _ in 0..5 {
        assert_eq!(get_at(&plain(port), "/livez").status, 200);
    }
    // `bramble status` cannot connect, and shows this text.
    manager.expect("STATUS=new clients wait, because too many connections are open");
    assert!(get_at(&plain(port), "/metrics").body.contains(r#"id="connection-limit""#));
    until("the warning", || server.log().contains("new clients wait").then_some(()));
    // Idle connections on the metrics port do not block probes either.
    let _others: Vec<TcpStream> =
        (0..64).map(|_| TcpStream::connect(plain(port).addr).unwrap()).collect();
    assert_eq!(get_at(&plain(port), "/livez").status, 200);
}

#[test]
fn file_limit_is_raised_to_the_hard_limit() {
    let dir = tempfile::tempdir().unwrap();
    let low_soft_limit = dir.path().join("careful");
    fs::write(
        &low_soft_limit,
        format!(
            "#!/bin/sh\nulimit -Sn 200\nulimit -Hn 3000\nexec {} \"$@\"\n",
            under_test().display()
        ),
    )
    .unwrap();
    fs::set_permissions(&low_soft_limit, Permissions::from_mode(0o755)).unwrap();
    let server = Server::builder().binary(low_soft_limit).start();
    let metrics = get_at(&server.target(), "/metrics").body;
    assert!(metrics.contains("\nprocess_max_fds 3000\n"));
}

/// Connections and requests, successful or not, must not be logged.
#[test]
fn client_traffic_is_not_logged() {
    let server = Server::builder().flag("--warning-apply-duration=1h").start();
    let before = server.log_once_ready();
    for n in 0..20 {
        let client = server.client();
        client.call(&put(format!("k{n}"), "v"));
        client.fail(&put("", "v"));
        get_at(&server.target(), "/metrics");
        get_at(&server.target(), "/nope");
        get_at(&server.target(), "/livez?exclude=nope");
        drop(std::net::TcpStream::connect(server.addr()).unwrap());
    }
    assert_eq!(server.log(), before);
}
