//! HTTP: version, health, probes, metrics, status.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use bramble::pb::authpb::permission;
use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{AlarmRequest, AlarmType};

use crate::support::http::{get, get_plain, request};
use crate::support::requests::{add_user_with_prefix, enable_auth, everything, key, put};
use crate::support::server::free_port;
use crate::support::wait::{DEADLINE, until};
use crate::support::{Security, Server, is_etcd};

fn raise(server: &Server, alarm: AlarmType) {
    let client = server.client();
    let member_id = client.call(&everything()).header.unwrap().member_id;
    client.call(&AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id,
        alarm: alarm as i32,
    });
}

#[test]
fn version_is_reported() {
    let server = Server::start();
    let response = get(&server, "/version");
    assert_eq!(response.status, 200);
    assert_eq!(response.headers["content-type"], "application/json");
    let json: serde_json::Value = serde_json::from_str(&response.body).unwrap();
    assert!(json["etcdserver"].as_str().unwrap().starts_with("3.7."), "{}", response.body);
    assert_eq!(
        (json["etcdcluster"].as_str(), json["storage"].as_str()),
        (Some("3.7.0"), Some("3.7.0"))
    );
    assert_eq!(request(&server, "POST", "/version", &[]).status, 405);
}

#[test]
fn health_is_reported() {
    for security in [Security::Plain, Security::Tls, Security::Mutual] {
        let server = Server::builder().security(security).start();
        for path in ["/health", "/health?serializable=true", "/health?serializable=false"] {
            let response = get(&server, path);
            assert_eq!(
                (response.status, response.body.as_str()),
                (200, r#"{"health":"true","reason":""}"#),
                "{path} over {security:?}"
            );
        }
    }
}

#[test]
fn health_rejects_post() {
    let server = Server::start();
    let response = request(&server, "POST", "/health", &[]);
    assert_eq!((response.status, response.headers["allow"].as_str()), (405, "GET"));
}

#[test]
fn alarm_fails_health_unless_excluded() {
    let server = Server::start();
    raise(&server, AlarmType::Nospace);
    let response = get(&server, "/health");
    assert_eq!(
        (response.status, response.body.as_str()),
        (503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n")
    );
    let response = get(&server, "/health?exclude=NOSPACE");
    assert_eq!(
        (response.status, response.body.as_str()),
        (200, r#"{"health":"true","reason":""}"#)
    );
    assert_eq!(get(&server, "/health?exclude=NOSPACE&serializable=true").status, 200);
    for path in ["/livez", "/readyz"] {
        assert_eq!(get(&server, path).status, 200, "{path}: NOSPACE must not fail a probe");
    }
    raise(&server, AlarmType::Corrupt);
    let response = get(&server, "/health?exclude=NOSPACE");
    assert_eq!(
        (response.status, response.body.as_str()),
        (503, "{\"health\":\"false\",\"reason\":\"ALARM CORRUPT\"}\n")
    );
    assert_eq!(get(&server, "/health?exclude=NOSPACE&exclude=CORRUPT").status, 200);
    assert_eq!(get(&server, "/livez").status, 200);
    let response = get(&server, "/readyz");
    assert_eq!(response.status, 503);
    assert!(
        response.body.contains("[-]data_corruption failed: alarm activated: CORRUPT"),
        "{}",
        response.body
    );
    assert_eq!(get(&server, "/readyz?exclude=data_corruption").status, 200);
}

#[test]
fn probes_return_ok() {
    let server = Server::start();
    for path in [
        "/livez",
        "/readyz",
        "/livez/serializable_read",
        "/readyz/data_corruption",
        "/readyz/serializable_read",
        "/readyz/linearizable_read",
        "/readyz/non_learner",
        "/livez?exclude=serializable_read",
        "/readyz?exclude=linearizable_read&exclude=data_corruption",
        "/readyz?exclude=nonsense",
    ] {
        let response = get(&server, path);
        assert_eq!((response.status, response.body.as_str()), (200, "ok\n"), "{path}");
        assert_eq!(response.headers["x-content-type-options"], "nosniff", "{path}");
        assert!(response.headers["content-type"].starts_with("text/plain"), "{path}");
    }
    assert_eq!(get(&server, "/readyz/nonsense").status, 404);
    assert_eq!(get(&server, "/livez/linearizable_read").status, 404);
}

#[test]
fn verbose_probes_list_their_checks() {
    let server = Server::start();
    assert_eq!(get(&server, "/livez?verbose").body, "[+]serializable_read ok\nok\n");
    let ready = get(&server, "/readyz?verbose").body;
    for check in ["data_corruption", "serializable_read", "linearizable_read", "non_learner"] {
        assert!(ready.contains(&format!("[+]{check} ok\n")), "{ready}");
    }
    assert!(ready.ends_with("ok\n"));
    let without = get(&server, "/readyz?verbose&exclude=linearizable_read").body;
    assert!(!without.contains("[+]linearizable_read"), "{without}");
}

#[test]
fn unknown_paths_are_not_found() {
    let server = Server::start();
    for path in ["/", "/nonsense", "/v2/keys"] {
        assert_eq!(get(&server, path).status, 404, "{path}");
    }
}

#[test]
fn etcd_metric_names_are_exported() {
    let server = Server::start();
    let client = server.client();
    client.call(&put("a", "1"));
    client.call(&everything());
    let response = get(&server, "/metrics");
    assert_eq!(response.status, 200);
    assert!(
        response.headers["content-type"].starts_with("text/plain; version=0.0.4"),
        "{:?}",
        response.headers
    );
    let missing: Vec<&str> =
        METRICS.iter().filter(|name| !has_sample(&response.body, name)).copied().collect();
    assert!(missing.is_empty(), "missing metrics: {missing:?}");
}

fn has_sample(text: &str, name: &str) -> bool {
    text.lines()
        .any(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{'])))
}

/// Metric names that dashboards, alerts and etcd's own tests depend on.
const METRICS: &[&str] = &[
    "etcd_cluster_version",
    "etcd_server_version",
    "etcd_server_id",
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_is_learner",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_quota_backend_bytes",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_pending",
    "etcd_server_proposals_failed_total",
    "etcd_server_apply_duration_seconds_bucket",
    "etcd_server_apply_duration_seconds_count",
    "etcd_server_range_duration_seconds_bucket",
    "etcd_server_request_duration_seconds_bucket",
    "etcd_server_slow_apply_total",
    "etcd_server_slow_read_indexes_total",
    "etcd_server_read_indexes_failed_total",
    "etcd_server_client_requests_total",
    "etcd_server_health_success",
    "etcd_server_health_failures",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_sum",
    "etcd_disk_wal_fsync_duration_seconds_count",
    "etcd_disk_wal_write_bytes_total",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_backend_defrag_duration_seconds_bucket",
    "etcd_disk_defrag_inflight",
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_range_total",
    "etcd_mvcc_txn_total",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_mvcc_db_open_read_transactions",
    "etcd_mvcc_hash_duration_seconds_bucket",
    "etcd_mvcc_hash_rev_duration_seconds_bucket",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_debugging_mvcc_events_total",
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_renewed_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_lease_ttl_total_bucket",
    "etcd_debugging_server_lease_expired_total",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "os_fd_used",
    "os_fd_limit",
    "process_resident_memory_bytes",
    "process_virtual_memory_bytes",
    "process_cpu_seconds_total",
    "process_open_fds",
    "process_max_fds",
    "process_start_time_seconds",
];

fn sample(server: &Server, line_start: &str) -> f64 {
    let body = get(server, "/metrics").body;
    let line = body
        .lines()
        .find(|line| line.starts_with(line_start))
        .unwrap_or_else(|| panic!("no {line_start}"));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn metrics_track_requests() {
    let server = Server::start();
    let client = server.client();
    for i in 0..7 {
        client.call(&put(format!("k{i}"), "1"));
    }
    assert_eq!(sample(&server, "etcd_server_has_leader"), 1.0);
    assert_eq!(sample(&server, "etcd_mvcc_put_total"), 7.0);
    assert_eq!(sample(&server, "etcd_debugging_mvcc_current_revision"), 8.0);
    assert_eq!(sample(&server, "etcd_debugging_mvcc_keys_total"), 7.0);
    assert_eq!(sample(&server, "etcd_server_quota_backend_bytes"), 2_147_483_648.0);
    let handled = r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    assert_eq!(sample(&server, handled), 7.0);
    let unused = r#"grpc_server_started_total{grpc_method="Compact",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    assert_eq!(sample(&server, unused), 0.0, "every method is listed from the start");
}

#[test]
fn metrics_port_serves_probes_without_tls() {
    let port = free_port();
    let server = Server::builder()
        .security(Security::Mutual)
        .flag(format!("--listen-metrics-urls=http://127.0.0.1:{port}"))
        .start();
    for (path, status) in
        [("/metrics", 200), ("/health", 200), ("/livez", 200), ("/readyz", 200), ("/version", 404)]
    {
        assert_eq!(get_plain(port, path).status, status, "{path}");
    }
    drop(server);
}

#[test]
fn client_http_port_serves_http() {
    let port = free_port();
    let server = Server::builder()
        .flag(format!("--listen-client-http-urls=http://127.0.0.1:{port}"))
        .start();
    for path in ["/version", "/health", "/metrics", "/readyz"] {
        assert_eq!(get_plain(port, path).status, 200, "{path}");
    }
    server.client().call(&put("a", "1"));
}

#[test]
fn cors_allows_configured_origins() {
    let server = Server::builder().flag("--cors=*").start();
    let response = request(&server, "GET", "/version", &[("Origin", "http://example.com")]);
    assert_eq!(response.headers["access-control-allow-origin"], "*");
    assert_eq!(response.headers["access-control-allow-methods"], "POST, GET, OPTIONS, PUT, DELETE");
    assert_eq!(
        response.headers["access-control-allow-headers"],
        "accept, content-type, authorization"
    );
    assert_eq!(request(&server, "OPTIONS", "/version", &[]).status, 200);
    let strict = Server::builder().flag("--cors=http://good.example:80").start();
    let good = request(&strict, "GET", "/version", &[("Origin", "http://good.example:80")]);
    assert_eq!(good.headers["access-control-allow-origin"], "http://good.example:80");
    let bad = request(&strict, "GET", "/version", &[("Origin", "http://bad.example")]);
    assert!(!bad.headers.contains_key("access-control-allow-origin"));
}

#[test]
fn host_whitelist_rejects_other_hosts() {
    let server = Server::builder().flag("--host-whitelist=good.example");
    let server =
        server.flag("--advertise-client-urls=http://own.example:2379,http://[fd00::1]:2379,https://tls.example:2379").start();
    let from = |host: &str| {
        crate::support::http::get_of_host(server.ports().client, "/version", host).status
    };
    assert_eq!(["bad.example", "tls.example"].map(from), [421; 2]);
    assert_eq!(["good.example", "own.example:2379", "[fd00::1]:2379"].map(from), [200; 3]);
}

/// Sends a request that names the server as `host`, and returns the head and the body of the
/// response, or only the status line if that accepts a WebSocket.
fn send_as(server: &Server, host: &str, line: &str, headers: &str, body: &str) -> String {
    let mut socket = TcpStream::connect(server.addr()).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    let length = body.len();
    write!(
        socket,
        "{line} HTTP/1.1\r\nHost: {host}\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    let mut reader = BufReader::new(socket);
    let mut response = String::new();
    reader.read_line(&mut response).unwrap();
    if headers.contains("Connection: close") {
        reader.read_to_string(&mut response).unwrap();
    }
    response
}

#[test]
fn defaults_refuse_foreign_pages_and_serve_programs_under_any_name() {
    const CLOSE: &str = "Connection: close\r\n";
    const UPGRADE: &str = "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
        Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
    if is_etcd() {
        return;
    }
    let server = Server::builder().flag("--advertise-client-urls=http://own.example:2379").start();
    let machine = rustix::system::uname().nodename().to_str().unwrap().to_owned();
    let mdns = format!("{}.local", machine.split('.').next().unwrap());
    // The statuses of a put and of a WebSocket's handshake.
    let statuses = |host: &str, origin: Option<&str>| {
        let origin = origin.map(|origin| format!("Origin: {origin}\r\n")).unwrap_or_default();
        let put = send_as(
            &server,
            host,
            "POST /v3/kv/put",
            &(origin.clone() + CLOSE),
            r#"{"key":"YQ=="}"#,
        );
        let watch = send_as(&server, host, "GET /v3/watch", &(origin + UPGRADE), "");
        [put, watch].map(|response| response.split(' ').nth(1).unwrap().parse::<u16>().unwrap())
    };
    for origin in ["http://site.example", "http://localhost:8080", "null"] {
        assert_eq!(statuses("localhost:2379", Some(origin)), [403; 2], "{origin}");
    }
    for origin in ["http://site.example:2379", "null"] {
        assert_eq!(statuses("site.example:2379", Some(origin)), [421; 2], "{origin}");
    }
    assert_eq!(server.client().call(&key("a")).count, 0);
    for host in ["localhost", "192.0.2.1:2379", "[::1]:2379", "own.example", &machine, &mdns] {
        assert_eq!(statuses(host, Some(&format!("http://{host}"))), [200, 101], "{host}");
    }
    assert_eq!(statuses("etcd.shop.svc:2379", None), [200, 101]);
    let version = request(&server, "GET", "/version", &[("Origin", "http://site.example")]);
    assert!(!version.headers.contains_key("access-control-allow-origin"));

    // A page's GET has no origin, so it gets what a metrics listener shows.
    write_prefixes(&server, || get(&server, "/status").body);
    let page = |host, line| send_as(&server, host, line, CLOSE, "");
    assert_eq!(shown(&page("own.example", "GET /status")), [true; 3]);
    assert_eq!(shown(&page("site.example", "GET /status")), [true, false, false]);
    assert!(page("site.example", "GET /debug/vars").contains(r#""cmdline":[]"#));
    assert!(page("site.example", "GET /health").starts_with("HTTP/1.1 200"));
}

const PREFIXES: [&str; 3] = ["/registry/pods/", "/sessions/alice/", "/sessions/bob/"];

/// Writes a key under each of [`PREFIXES`], and waits until `status` has counted the last one.
fn write_prefixes(server: &Server, status: impl Fn() -> String) {
    for prefix in PREFIXES.iter().rev() {
        server.client().call(&put(format!("{prefix}key"), "1"));
    }
    until("the writes to be counted", || status().contains(PREFIXES[0]).then_some(()));
}

fn shown(status: &str) -> [bool; 3] {
    PREFIXES.map(|prefix| status.contains(prefix))
}

#[test]
fn status_hides_prefixes_on_ports_without_access_to_keys() {
    if is_etcd() {
        return;
    }
    for gateway in [true, false] {
        let metrics = free_port();
        let http = free_port();
        let server = Server::builder()
            .flag(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"))
            .flag(format!("--listen-client-http-urls=http://127.0.0.1:{http}"))
            .flag(format!("--enable-grpc-gateway={gateway}"))
            .start();
        write_prefixes(&server, || get_plain(metrics, "/status").body);
        let public = get_plain(metrics, "/status").body;
        assert!(
            shown(&public) == [true, false, false] && public.contains("other keys"),
            "{public}"
        );
        assert_eq!(shown(&get_plain(http, "/status").body), [true, gateway, gateway]);
    }
}

#[test]
fn status_shows_the_prefixes_that_the_caller_may_read() {
    if is_etcd() {
        return;
    }
    let server = Server::builder().security(Security::Mutual).flag("--bcrypt-cost=4").start();
    write_prefixes(&server, || get(&server, "/status").body);
    assert_eq!(shown(&get(&server, "/status").body), [true; 3], "auth is off");
    let root = enable_auth(&server.client());
    add_user_with_prefix(&root, "alice", permission::Type::Read, "/sessions/alice/");
    add_user_with_prefix(&root, "bob", permission::Type::Write, "/sessions/bob/");
    let alice = root.login("alice", "alice");
    let bob = root.login("bob", "bob");
    for accept in ["text/plain", "text/html", "application/json"] {
        let with = |token: &str| {
            shown(
                &request(
                    &server,
                    "GET",
                    "/status",
                    &[("Accept", accept), ("Authorization", token)],
                )
                .body,
            )
        };
        assert_eq!(with(root.token().unwrap()), [true; 3]);
        assert_eq!(with(alice.token().unwrap()), [true, true, false]);
        assert_eq!(with(bob.token().unwrap()), [true, false, false]);
        assert_eq!(with("wrong.1"), [true, false, false]);
    }
    assert_eq!(
        shown(&get(&server, "/status").body),
        [true; 3],
        "the common name of the certificate is root"
    );
}
