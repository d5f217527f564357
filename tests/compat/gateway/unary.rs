//! Unary routes. Each line of a script in `scripts/` is a path and a request body.

use serde_json::{Value, json};

use super::client::Transport;
use super::{Pair, base64, mask, observe, parse};
use crate::support::http::{Response, post, request};
use crate::support::requests::{enable_auth, put};
use crate::support::server::free_port;
use crate::support::{Security, Server};

/// Runs a script, and returns each line with its response.
///
/// `$SELF` stands for the server's member id, `$MEMBER` for that of the member that was added last,
/// and `$PORT` for an unused port. Requests carry the last token that was issued, or the text after
/// a later `token` line.
fn run_script(server: &Server, transport: Transport, script: &str) -> Vec<String> {
    let own_id =
        parse(&post(server, "/v3/maintenance/status", &[], "").body)["header"]["member_id"].clone();
    let mut member = Value::Null;
    let mut token = String::new();
    let port = free_port().to_string();
    let mut transcript = Vec::new();
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (path, body) = line.split_once(' ').unwrap_or((line, ""));
        if path == "token" {
            token = body.to_owned();
            continue;
        }
        let body = body
            .replace("$SELF", &own_id.to_string())
            .replace("$MEMBER", &member.to_string())
            .replace("$PORT", &port);
        let headers = [("Authorization", token.as_str())];
        let response =
            transport.post(server, path, &headers[..usize::from(!token.is_empty())], &body);
        let json = parse(&response.body);
        if let Some(issued) = json["token"].as_str() {
            token = issued.to_owned();
        }
        if json["member"].is_object() {
            member = json["member"]["ID"].clone();
        }
        transcript.push(format!(
            "{line} => {}",
            observe(&Response { body: mask_for(path, json).to_string(), ..response })
        ));
    }
    transcript
}

/// Masks the fields of a route that depend on the server's storage, its id or the time.
fn mask_for(path: &str, mut json: Value) -> Value {
    if path.ends_with("/status") {
        let variable = [
            "dbSize",
            "dbSizeInUse",
            "leader",
            "raftIndex",
            "raftAppliedIndex",
            "raftTerm",
            "version",
        ];
        mask(&mut json, &variable);
        // etcd detects its storage version some time after it starts.
        json.as_object_mut().unwrap().remove("storageVersion");
    } else if path.ends_with("/timetolive") {
        mask(&mut json, &["TTL"]);
    } else if path.contains("/member/") {
        mask(&mut json, &["ID"]);
        if let Some(members) = json.get_mut("members").and_then(Value::as_array_mut) {
            members.sort_by_key(Value::to_string);
        }
    } else if path.ends_with("/alarm") {
        mask(&mut json, &["memberID"]);
    }
    json
}

fn compare_script(security: Security, transport: Transport, script: &str) {
    let transcript = Pair::start(security, &["--bcrypt-cost=4"])
        .compare(|server| run_script(server, transport, script));
    assert!(
        transcript.iter().any(|line| line.contains(" => 200 "))
            && transcript.iter().any(|line| line.contains(" => 400 "))
    );
}

#[test]
fn keys_leases_and_maintenance_match() {
    compare_script(Security::Plain, Transport::Http1, include_str!("scripts/services.txt"));
}

#[test]
fn keys_leases_and_maintenance_match_over_http2_and_tls() {
    compare_script(Security::Mutual, Transport::Http2, include_str!("scripts/services.txt"));
}

#[test]
fn json_mapping_matches() {
    compare_script(Security::Plain, Transport::Http1, include_str!("scripts/json.txt"));
}

/// A lease's id shows the value that the server has read.
#[test]
fn integer_spellings_match() {
    let zeros = "0".repeat(500_000);
    let mut numbers = vec![
        format!("7.{zeros}"),
        format!("8{zeros}e-500000"),
        format!("9e{zeros}1"),
        format!("1.{zeros}1"),
    ];
    let short = "1e3 1.0 1.5e1 1E+2 120e-1 120.0e-1 125e-1 1e-1 1e-9 0.5 0.05e2 -2.5e1 1e-0 9007199254740993.0 9.007199254740995e15 \
        9.223372036854775807e18 9.223372036854775808e18 -9.223372036854775808e18 -9223372036854775809 1e19 1e20 1e400 \
        1.0000000000000000001 0.000000000000000000001e21 1e99999999999999999999 1e-99999999999999999999 1e 1e+ 1. .5e1 01e1 +1e1 \
        1e1.0 1e1e1 --1e1 1e+-1 -";
    numbers.extend(short.split(' ').map(str::to_owned));
    let mut values: Vec<String> =
        numbers.iter().flat_map(|number| [number.clone(), format!("\"{number}\"")]).collect();
    values.extend(
        [r#""\u0032e1""#, r#"" 1e1""#, r#""1e1 ""#, r#"1"1e1""#, r#""1e1"1"#, "[1e1]"]
            .map(str::to_owned),
    );
    let seen = Pair::start(Security::Plain, &[]).compare(|server| {
        let mut seen = Vec::new();
        for value in &values {
            let granted =
                post(server, "/v3/lease/grant", &[], &format!(r#"{{"TTL":6e1,"ID":{value}}}"#));
            let revoked =
                post(server, "/v3/lease/revoke", &[], &format!(r#"{{"\u0049D" : {value} }}"#));
            seen.push(format!(
                "{value:.40} => {} {} {}",
                granted.status,
                parse(&granted.body)["ID"],
                revoked.status
            ));
        }
        seen.extend(run_script(server, Transport::Http1, include_str!("scripts/integers.txt")));
        seen
    });
    assert!(
        seen.iter().any(|line| line == r#"9007199254740993.0 => 200 "9007199254740993" 200"#),
        "{seen:?}"
    );
}

/// The forms on which the two servers differ, with etcd's and Bramble's status.
#[test]
fn non_canonical_json_differs_as_documented() {
    let pair = Pair::start(Security::Plain, &[]);
    for (field, statuses) in [
        (r#""key":"Yg==""#, [400, 200]),
        (r#""limit":"+1""#, [400, 200]),
        (r#""limit":"01""#, [400, 200]),
        (r#""range_end":"Yg=""#, [400, 200]),
        (r#""range_end":"Zm9v\n""#, [200, 400]),
    ] {
        let body = format!(r#"{{"key":"YQ==",{field}}}"#);
        assert_eq!(
            pair.0.each_ref().map(|server| post(server, "/v3/kv/range", &[], &body).status),
            statuses,
            "{field}"
        );
    }
}

#[test]
fn locks_and_elections_match() {
    compare_script(Security::Plain, Transport::Http1, include_str!("scripts/concurrency.txt"));
}

#[test]
fn auth_matches() {
    compare_script(Security::Tls, Transport::Http1, include_str!("scripts/auth.txt"));
}

#[test]
fn methods_paths_and_headers_match() {
    const RANGE: &str = r#"{"key":"YQ=="}"#;
    let pair = Pair::start(
        Security::Plain,
        &["--cors=http://good.example:80", "--host-whitelist=127.0.0.1"],
    );
    pair.compare(|server| {
        let mut seen = Vec::new();
        for method in ["GET", "HEAD", "PUT", "DELETE", "PATCH", "OPTIONS"] {
            for path in [
                "/v3/kv/range",
                "/v3beta/watch",
                "/v3/nonsense",
                "/v3/",
                "/v3",
                "/v3/kv//range?a=1",
            ] {
                seen.push(format!(
                    "{method} {path} => {}",
                    observe(&request(server, method, path, &[]))
                ));
            }
        }
        for path in [
            "/v3beta/kv/range",
            "/v3alpha/kv/range",
            "/v3beta",
            "/v3/kv/range/",
            "/v3/KV/range",
            "/v3/kv/%72ange?limit=x",
        ] {
            seen.push(format!("{path} => {}", observe(&post(server, path, &[], RANGE))));
        }
        for header in [
            ("Origin", "http://good.example:80"),
            ("Content-Type", "application/x-www-form-urlencoded"),
            ("Content-Type", "text/plain"),
            ("Accept", "text/html"),
            ("Authorization", "ignored while auth is off"),
            ("Grpc-Timeout", "1H"),
            ("Grpc-Timeout", "0S"),
            ("Grpc-Timeout", "soon"),
            ("Grpc-Metadata-Hasleader", "true"),
            ("Grpc-Metadata-Client-Api-Version", "é"),
            ("Grpc-Metadata-Trace-Bin", "AAEC"),
        ] {
            seen.push(format!(
                "{header:?} => {}",
                observe(&post(server, "/v3/kv/range", &[header], RANGE))
            ));
        }
        seen.push(
            post(server, "/v3/kv/range", &[("Grpc-Metadata-Trace-Bin", "*")], RANGE)
                .status
                .to_string(),
        );
        seen.push(
            crate::support::http::get_of_host(server.ports().client, "/v3/kv/range", "bad.example")
                .status
                .to_string(),
        );
        seen
    });
}

#[test]
fn the_gateway_can_be_disabled() {
    let pair = Pair::start(Security::Plain, &["--enable-grpc-gateway=false"]);
    let seen = pair.compare(|server| {
        ["/v3/kv/range", "/v3beta/watch", "/v3"]
            .map(|path| observe(&post(server, path, &[], "")))
            .into()
    });
    assert!(seen.iter().all(|response| response.starts_with("404 404 page not found")), "{seen:?}");
}

/// The responses are long enough to be transcoded in chunks, at the top level and nested.
#[test]
fn large_messages_match() {
    let pair = Pair::start(Security::Tls, &["--max-request-bytes=200000"]);
    pair.compare(|server| {
        let client = server.client();
        for batch in 0..10 {
            let size = |n: usize| if n == 7 && batch % 3 == 0 { 100_000 } else { n };
            let puts = (0..100)
                .map(|n| json!({"request_put": {"key": base64(format!("k{batch}-{n}")), "value": base64(vec![0xfb; size(n)])}}));
            assert_eq!(post(server, "/v3/kv/txn", &[], &json!({"success": puts.collect::<Vec<_>>()}).to_string()).status, 200);
        }
        client.call(&put("large", vec![b'x'; 150_000]));
        let all = json!({"key": "AA==", "range_end": "AA=="});
        let nested = json!({"success": [{"request_range": all}, {"request_txn": {"success": [{"request_range": all}]}}]});
        let put_of = |bytes: usize| json!({"key": "YQ==", "value": base64(vec![0; bytes])});
        let mut seen = Vec::new();
        for transport in [Transport::Http1, Transport::Http2] {
            for (path, body) in [
                ("/v3/kv/range", &all),
                ("/v3/kv/range", &json!({"key": base64("large")})),
                ("/v3/kv/txn", &nested),
                ("/v3/kv/put", &put_of(199_000)),
                ("/v3/kv/put", &put_of(201_000)),
                ("/v3/kv/put", &put_of(750_000)),
            ] {
                seen.push(observe(&transport.post(server, path, &[], &body.to_string())));
            }
        }
        let delete = json!({"key": "AA==", "range_end": "AA==", "prev_kv": true});
        seen.push(observe(&post(server, "/v3/kv/deleterange", &[], &delete.to_string())));
        seen
    });
}

#[test]
fn a_certificate_is_not_an_identity() {
    let seen = Pair::start(Security::Mutual, &["--bcrypt-cost=4"]).compare(|server| {
        let range = |headers: &[(&str, &str)]| {
            observe(&post(server, "/v3/kv/range", headers, r#"{"key":"YQ=="}"#))
        };
        let before = range(&[]);
        let root = enable_auth(&server.client());
        let preflight = observe(&request(server, "OPTIONS", "/v3/kv/range", &[]));
        vec![before, range(&[]), range(&[("Authorization", root.token().unwrap())]), preflight]
    });
    assert!(seen[0].starts_with("200") && seen[1].starts_with("400 CommonName"), "{seen:?}");
}

#[test]
fn debug_vars_has_etcds_variables() {
    Pair::start(Security::Plain, &[]).compare(|server| {
        let response = request(server, "GET", "/debug/vars", &[]);
        let vars = parse(&response.body);
        let raft = &vars["raft.status"];
        let is_leader = raft["id"].is_string() && raft["id"] == raft["lead"];
        let are_numbers =
            [&raft["term"], &raft["commit"], &raft["applied"], &vars["file_descriptor_limit"]]
                .map(Value::is_u64);
        vec![
            observe(&Response { body: String::new(), ..response }),
            format!(
                "{} {is_leader} {are_numbers:?} {}",
                raft["raftState"],
                vars["cmdline"][0].is_string()
            ),
            observe(&request(server, "POST", "/debug/vars", &[])),
        ]
    });
}
