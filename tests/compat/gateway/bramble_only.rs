//! Behaviour that etcd lacks or that a comparison cannot show.

use async_tungstenite::tungstenite::Message;
use async_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use serde_json::json;

use super::client::{Call, HANDSHAKE, Transport, WebSocketCall};
use super::{base64, parse};
use crate::support::Server;
use crate::support::http::{Streaming, get, post};
use crate::support::requests::{grant, prefix, put};
use crate::support::wait::until;
use crate::support::wire::{self, Wire};

const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;

/// Waits until `/metrics` has a line that starts with `name`, contains `labels` and has `value`.
fn until_metric(server: &Server, name: &str, labels: &str, value: usize) {
    let is_wanted = |line: &str| {
        line.starts_with(name) && line.contains(labels) && line.ends_with(&format!(" {value}"))
    };
    until(&format!("{name} {labels} to be {value}"), || {
        get(server, "/metrics").body.lines().any(is_wanted).then_some(())
    });
}

#[test]
fn every_transport_is_full_duplex_without_tls() {
    let server = Server::start();
    server.client().call(&grant(600, 5));
    for transport in Transport::ALL {
        let mut keep_alive = transport.open(&server, "/v3/lease/keepalive", &[]);
        for _ in 0..3 {
            keep_alive.send(r#"{"ID":5}"#);
            assert_eq!(parse(&keep_alive.line().unwrap())["result"]["TTL"], "600", "{transport:?}");
        }
    }
}

#[test]
fn a_disconnect_cancels_the_call() {
    let server = Server::start();
    let client = server.client();
    for id in [1, 2] {
        client.call(&grant(600, id));
    }
    assert_eq!(post(&server, "/v3/lock/lock", &[], r#"{"name":"bA==","lease":1}"#).status, 200);
    let until_keys = |count| {
        until(&format!("{count} lock keys"), || {
            (client.call(&prefix("l/")).count == count).then_some(())
        })
    };
    for (before, transport) in Transport::ALL.into_iter().enumerate() {
        let waiter = transport.start(&server, "/v3/lock/lock", &[], r#"{"name":"bA==","lease":2}"#);
        until_keys(2);
        drop(waiter);
        until_keys(1);

        // The request body stays open, and has a malformed rest.
        let mut watch = transport.open(&server, "/v3/watch", &[]);
        watch.send(&format!("{WATCH} stray text"));
        assert!(watch.line().unwrap().contains("created"));
        drop(watch);
        until_metric(&server, "etcd_debugging_mvcc_watcher_total", "", 0);
        until_metric(
            &server,
            "grpc_server_handled_total",
            r#""Canceled",grpc_method="Watch",grpc_service="etcd"#,
            before + 1,
        );
    }
    let timed_out =
        post(&server, "/v3/lock/lock", &[("Grpc-Timeout", "50m")], r#"{"name":"bA==","lease":2}"#);
    assert_eq!((timed_out.status, &parse(&timed_out.body)["code"]), (504, &json!(4)));
    until_keys(1);
}

#[test]
fn calls_count_in_the_grpc_metrics() {
    let server = Server::start();
    for body in [r#"{"key":"YQ=="}"#, r#"{"key":"Yg=="}"#, "{}", "malformed"] {
        post(&server, "/v3/kv/put", &[], body);
    }
    until_metric(&server, "grpc_server_started_total", r#""Put""#, 3);
    until_metric(&server, "grpc_server_msg_received_total", r#""Put""#, 3);
    until_metric(&server, "grpc_server_msg_sent_total", r#""Put""#, 2);
    until_metric(&server, "grpc_server_handled_total", r#""OK",grpc_method="Put""#, 2);
    until_metric(&server, "grpc_server_handled_total", r#""InvalidArgument",grpc_method="Put""#, 1);
}

#[test]
fn a_malformed_first_request_fails_the_stream() {
    let server = Server::start();
    for transport in Transport::ALL {
        let response =
            transport.post(&server, "/v3/watch", &[], r#"{"create_request":{"key":"not base64"}}"#);
        assert_eq!(response.status, if transport == Transport::WebSocket { 101 } else { 400 });
        assert_eq!(parse(&response.body)["error"]["code"], 3, "{transport:?}");
    }
}

#[test]
fn oversized_requests_are_rejected() {
    let server = Server::builder().flag("--max-request-bytes=1000").start();
    let deep =
        format!("{}{{}}{}", r#"{"success":[{"request_txn":"#.repeat(2_000), "}]}".repeat(2_000));
    let many = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(250_000));
    let long = json!({"compare": [{"key": base64(vec![0; 700_000])}]}).to_string();
    let unknown = format!(r#"{{"unknown":{}{}}}"#, "[".repeat(5_000), "]".repeat(5_000));
    for transport in [Transport::Http1, Transport::Http2] {
        for (body, status, text) in [
            (&deep, 400, "recursion limit"),
            (&many, 500, "etcdserver: too many requests"),
            (&long, 429, "--max-request-bytes"),
            (&unknown, 200, "succeeded"),
        ] {
            let response = transport.post(&server, "/v3/kv/txn", &[], body);
            assert!(
                response.status == status && response.body.contains(text),
                "{text}: {response:?}"
            );
        }
    }
}

#[test]
fn websockets_carry_unary_calls_and_control_frames() {
    let server = Server::start();
    server.client().call(&put("a", vec![b'x'; 300_000]));
    let range = Transport::WebSocket.post(&server, "/v3/kv/range", &[], r#"{"key":"YQ=="}"#);
    assert_eq!(parse(&range.body)["kvs"][0]["value"], base64(vec![b'x'; 300_000]));

    let mut watch = WebSocketCall::open(&server, "/v3/watch", &[]);
    watch.socket.send(Message::binary(WATCH)).unwrap();
    assert!(watch.line().unwrap().contains("created"));
    watch.socket.send(Message::Ping("p".into())).unwrap();
    assert_eq!(watch.socket.read().unwrap(), Message::Pong("p".into()));
    watch.socket.close(None).unwrap();
    assert!(watch.socket.read().unwrap().is_close());

    // The header of a masked text frame of 1 GiB.
    let mut huge = WebSocketCall::open(&server, "/v3/watch", &[]);
    huge.socket.get_mut().write_all(&[0x81, 0xff, 0, 0, 0, 0, 0x40, 0, 0, 0, 0, 0, 0, 0]).unwrap();
    assert!(
        matches!(huge.socket.read(), Ok(Message::Close(Some(frame))) if frame.code == CloseCode::Size)
    );
}

#[test]
fn other_origins_can_neither_write_nor_open_a_websocket() {
    let server =
        Server::builder().flag("--cors=http://good.example:80,https://Dash.example").start();
    let own = server.url();
    for (origin, is_allowed) in [
        ("http://good.example:80", true),
        ("http://good.example", true),
        ("https://dash.example", true),
        ("https://dash.example:8443", false),
        ("https://good.example", false),
        (&own, true),
        ("http://bad.example", false),
        ("null", false),
    ] {
        let handshake = [&HANDSHAKE[..], &[("Origin", origin)]].concat();
        assert_eq!(
            Streaming::start(&server, "GET", "/v3/watch", &handshake).head().status,
            if is_allowed { 101 } else { 403 }
        );
        let headers = [("origin", origin), ("content-type", "text/plain")];
        for transport in [Transport::Http1, Transport::Http2] {
            let key = format!("{origin} {transport:?}");
            let response = transport.post(
                &server,
                "/v3/kv/put",
                &headers,
                &json!({"key": base64(&key)}).to_string(),
            );
            assert_eq!(response.status, if is_allowed { 200 } else { 403 }, "{key}");
            assert_eq!(server.client().call(&prefix(&key)).count, i64::from(is_allowed), "{key}");
        }
    }
}

#[test]
fn early_refusal_over_http1_takes_the_whole_body_and_resets_nothing() {
    let server = Server::start();
    let mut call = Streaming::post(&server, "/v3/nonsense", &[]);
    assert_eq!(call.head().status, 404);
    // A reset would fail one of these writes.
    for _ in 0..100 {
        call.send(&" ".repeat(1000));
    }
    call.finish();
    assert_eq!(parse(&call.line().unwrap())["code"], 5);
}

#[test]
fn early_refusal_over_http2_takes_the_whole_body_and_resets_nothing() {
    let server = Server::start();
    let mut wire = Wire::with_preface(&server.target());
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/v3/nonsense"),
        ("content-length", "2"),
    ];
    let head: Vec<u8> = fields
        .into_iter()
        .flat_map(|(name, value)| wire::field(0, name, value.as_bytes()))
        .collect();
    wire.send_patiently(&wire::frame(wire::HEADERS, wire::END_HEADERS, 1, &head));
    // The response to a later request shows that the server has handled the first.
    let later = [(":method", "GET"), (":scheme", "http"), (":path", "/version")];
    let later: Vec<u8> = later
        .into_iter()
        .flat_map(|(name, value)| wire::field(0, name, value.as_bytes()))
        .collect();
    wire.send_patiently(&wire::frame(
        wire::HEADERS,
        wire::END_HEADERS | wire::END_STREAM,
        3,
        &later,
    ));
    assert_eq!(wire.frame_of(wire::HEADERS).unwrap().stream, 3);
    wire.send_patiently(&wire::frame(wire::DATA, wire::END_STREAM, 1, b"{}"));
    assert_eq!(wire.frame_of(wire::HEADERS).unwrap().stream, 1);
}

#[test]
fn shutdown_ends_streams_with_an_error() {
    let mut server = Server::start();
    let mut watches =
        Transport::ALL.map(|transport| transport.start(&server, "/v3/watch", &[], WATCH));
    for watch in &mut watches {
        assert!(watch.line().unwrap().contains("created"));
    }
    std::thread::scope(|scope| {
        scope.spawn(|| server.terminate());
        for mut watch in watches {
            assert_eq!(parse(&watch.line().unwrap())["error"]["code"], 14);
        }
    });
}
