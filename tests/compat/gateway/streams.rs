//! Streaming routes over each transport.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use super::client::{Call, HANDSHAKE, Transport};
use super::{Pair, base64, normalise, observe, parse};
use crate::support::Security;
use crate::support::http::{post, request};
use crate::support::requests::{delete, enable_auth, grant, put};

/// Waits for the next line of a stream.
fn next(call: &mut dyn Call) -> String {
    call.line().map_or("the end".to_owned(), |line| normalise(&line))
}

#[test]
fn watches_match() {
    Pair::start(Security::Tls, &[]).compare(|server| {
        let client = server.client();
        let mut seen = Vec::new();
        for transport in Transport::ALL {
            let create = json!({"create_request": {"key": base64("a"), "prev_kv": true}});
            let mut watch = transport.start(server, "/v3/watch", &[], &format!("{create}\nstray text"));
            seen.extend([next(&mut *watch), observe(&watch.head())]);
            for value in [vec![b'1'], vec![b'2'; 100_000], vec![b'3']] {
                client.call(&put("a", value));
                seen.push(next(&mut *watch));
            }
            client.call(&delete("a"));
            seen.push(next(&mut *watch));

            let filtered = r#"{"createRequest":{"key":"YQ==","startRevision":1,"filters":["NOPUT"],"watch_id":"7"}}"#;
            let mut history = transport.start(server, "/v3beta/watch", &[], filtered);
            seen.extend([next(&mut *history), next(&mut *history)]);

            let two = r#"{"create_request":{"key":"Yg==","range_end":"YQ=="}} {"create_request":{"key":"Yg=="}}"#;
            let mut both = transport.start(server, "/v3/watch", &[], two);
            seen.extend([next(&mut *both), next(&mut *both)]);
        }
        seen
    });
}

/// etcd reads an HTTP/1.1 body to its end before it responds, so that transport is not compared.
#[test]
fn requests_and_responses_interleave() {
    Pair::start(Security::Tls, &[]).compare(|server| {
        server.client().call(&grant(600, 5));
        let mut seen = Vec::new();
        for transport in [Transport::Http2, Transport::WebSocket] {
            let mut watch = transport.open(server, "/v3/watch", &[]);
            for request in [
                r#"{"create_request":{"key":"YQ=="}}"#,
                r#"{"progress_request":{}}"#,
                r#"{"cancel_request":{}}"#,
            ] {
                watch.send(request);
                seen.push(next(&mut *watch));
            }
            let mut keep_alive = transport.open(server, "/v3/lease/keepalive", &[]);
            for id in ["5", "6", "\"5\""] {
                keep_alive.send(r#"{"ID":"#);
                keep_alive.send(&format!("{id}}}"));
                seen.push(next(&mut *keep_alive));
            }
        }
        seen
    });
}

#[test]
fn finite_streams_match() {
    Pair::start(Security::Tls, &[]).compare(|server| {
        server.client().call(&grant(600, 5));
        server.client().call(&put("a", vec![b'x'; 100_000]));
        let mut seen = Vec::new();
        for transport in [Transport::Http1, Transport::Http2] {
            let mut keep_alive =
                transport.start(server, "/v3/lease/keepalive", &[], "{\"ID\":5}\n{\"ID\":6}{}");
            seen.extend([(); 4].map(|()| next(&mut *keep_alive)));
            seen.push(observe(&keep_alive.head()));

            let snapshot = transport.post(server, "/v3/maintenance/snapshot", &[], "{}");
            let blob = |line| {
                BASE64_STANDARD.decode(parse(line)["result"]["blob"].as_str().unwrap()).unwrap()
            };
            let file: Vec<u8> = snapshot.body.lines().flat_map(blob).collect();
            let (database, checksum) = file.split_at(file.len() - 32);
            assert_eq!(ring::digest::digest(&ring::digest::SHA256, database).as_ref(), checksum);
            seen.push(format!("{} {}", snapshot.status, database.len() > 100_000));
            seen.push(observe(&transport.post(server, "/v3/maintenance/snapshot", &[], "{")));
        }
        seen
    });
}

#[test]
fn observing_an_election_matches() {
    Pair::start(Security::Tls, &[]).compare(|server| {
        server.client().call(&grant(600, 5));
        let campaign = post(
            server,
            "/v3/election/campaign",
            &[],
            r#"{"name":"ZQ==","lease":5,"value":"MQ=="}"#,
        );
        let leader = parse(&campaign.body)["leader"].clone();
        let mut seen = Vec::new();
        for transport in [Transport::Http1, Transport::Http2] {
            let mut observer =
                transport.start(server, "/v3/election/observe", &[], r#"{"name":"ZQ=="}"#);
            seen.extend([next(&mut *observer), observe(&observer.head())]);
            post(
                server,
                "/v3/election/proclaim",
                &[],
                &json!({"leader": leader, "value": "Mg=="}).to_string(),
            );
            seen.push(next(&mut *observer));
        }
        seen
    });
}

#[test]
fn websocket_handshakes_match() {
    Pair::start(Security::Plain, &[]).compare(|server| {
        let [connection, upgrade, version, key] = HANDSHAKE;
        let connection = (connection.0, "close, upgrade");
        let mut seen = vec![
            observe(&request(server, "POST", "/v3/watch", &[connection, upgrade, version, key])),
            observe(&request(server, "GET", "/v3/watch", &[connection, upgrade, version])),
            observe(&request(
                server,
                "GET",
                "/v3/watch",
                &[connection, upgrade, version, (key.0, "c2hvcnQ=")],
            )),
            observe(&request(
                server,
                "GET",
                "/v3/watch",
                &[connection, upgrade, (version.0, "8"), key],
            )),
            observe(&request(server, "GET", "/v3/watch", &[upgrade, version, key])),
        ];
        let mut unknown = Transport::WebSocket.open(
            server,
            "/v3/nonsense",
            &[("Sec-WebSocket-Protocol", "chat")],
        );
        seen.extend([observe(&unknown.head()), next(&mut *unknown), next(&mut *unknown)]);
        seen
    });
}

#[test]
fn streams_take_tokens() {
    let seen = Pair::start(Security::Tls, &["--bcrypt-cost=4"]).compare(|server| {
        let root = enable_auth(&server.client());
        let token = root.token().unwrap();
        let bearer = format!("Bearer {token}");
        let protocol = format!("Bearer, {token}");
        let cookie = format!("a=b; token={token}");
        let mut seen = Vec::new();
        for (transport, header) in [
            (Transport::Http1, ("Authorization", token)),
            (Transport::Http2, ("Authorization", &bearer)),
            (Transport::Http1, ("Grpc-Metadata-Token", token)),
            (Transport::WebSocket, ("Sec-WebSocket-Protocol", &protocol)),
            (Transport::WebSocket, ("Cookie", &cookie)),
            (Transport::Http1, ("Cookie", &cookie)),
            (Transport::Http1, ("Authorization", "wrong.1")),
            (Transport::WebSocket, ("Sec-WebSocket-Protocol", "Bearer, wrong.1")),
        ] {
            let mut watch = transport.start(
                server,
                "/v3/watch",
                &[header],
                r#"{"create_request":{"key":"YQ=="}}"#,
            );
            seen.push(format!("{} {}", next(&mut *watch), observe(&watch.head())));
        }
        seen.push(observe(&post(server, "/v3/maintenance/snapshot", &[], "")));
        assert!(!server.log().contains(token));
        seen
    });
    let canceled: Vec<bool> = seen[..8].iter().map(|line| line.contains("canceled")).collect();
    assert_eq!(canceled, [false, false, false, false, false, true, true, true], "{seen:#?}");
}
