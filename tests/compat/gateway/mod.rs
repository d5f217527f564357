//! The JSON gateway, compared with etcd's.
//!
//! | Module | Covers |
//! |---|---|
//! | [`unary`] | Every unary route, the JSON mapping, routing, headers and large messages |
//! | [`streams`] | Watch, keep-alive, observe and snapshot over HTTP/1.1, HTTP/2 and WebSocket |
//! | [`bramble_only`] | Deliberate differences, cancellation and metrics |

mod bramble_only;
mod client;
mod streams;
mod unary;

use std::fmt::Debug;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::support::http::Response;
use crate::support::{Security, Server, oracle};

/// Fields whose values differ between any two servers. Only their JSON types are compared.
const VARIABLE_FIELDS: &[&str] =
    &["cluster_id", "member_id", "raft_term", "token", "hash", "peerURLs", "clientURLs"];
/// The headers that are compared. The framing of the body may differ.
const HEADERS: &[&str] = &[
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "allow",
    "content-type",
    "grpc-metadata-content-type",
    "location",
    "sec-websocket-accept",
    "sec-websocket-protocol",
    "sec-websocket-version",
    "upgrade",
    "www-authenticate",
];

/// An etcd and a Bramble with the same flags.
struct Pair([Server; 2]);

impl Pair {
    fn start(security: Security, flags: &[&str]) -> Pair {
        // That is etcd's default, but not Bramble's.
        let any_origin =
            flags.iter().all(|flag| !flag.starts_with("--cors")).then_some(&"--cors=*");
        let builder = || {
            flags
                .iter()
                .chain(any_origin)
                .fold(Server::builder().security(security), |builder, flag| builder.flag(*flag))
        };
        Pair([builder().binary(oracle("etcd")).start(), builder().start()])
    }

    /// Runs `scenario` against both servers, and asserts that they record the same observations.
    /// Returns Bramble's.
    #[track_caller]
    fn compare<T: PartialEq + Debug>(&self, scenario: impl Fn(&Server) -> Vec<T>) -> Vec<T> {
        let [etcd, bramble] = self.0.each_ref().map(scenario);
        let shorten = |item: &T| format!("{item:?}").chars().take(900).collect::<String>();
        let different = etcd.iter().zip(&bramble).filter(|(etcd, bramble)| etcd != bramble);
        let report: Vec<_> = different
            .map(|(etcd, bramble)| {
                format!("etcd:    {}\nbramble: {}", shorten(etcd), shorten(bramble))
            })
            .collect();
        assert!(report.is_empty(), "{} differences:\n{}", report.len(), report.join("\n\n"));
        assert_eq!(etcd.len(), bramble.len());
        assert!(!bramble.is_empty());
        bramble
    }
}

/// The comparable part of a response, as JSON text.
fn observe(response: &Response) -> String {
    let headers = response.headers.iter().filter(|(name, _)| HEADERS.contains(&name.as_str()));
    let mut headers: serde_json::Map<_, _> =
        headers.map(|(name, value)| (name.clone(), json!(value))).collect();
    if response.status != 200 {
        // etcd adds this header to errors only with TLS, where another HTTP/2 server runs its gRPC.
        headers.remove("grpc-metadata-content-type");
    }
    format!("{} {} {}", response.status, normalise(&response.body), Value::Object(headers))
}

/// Sorts the fields of a JSON body and masks the variable ones. Other text is unchanged.
fn normalise(body: &str) -> String {
    let Ok(mut json) = serde_json::from_str::<Value>(body) else { return body.to_owned() };
    mask(&mut json, VARIABLE_FIELDS);
    // etcd quotes Go's JSON parser, whose text varies from build to build on purpose.
    if json["code"] == 3
        && json["message"]
            .as_str()
            .is_some_and(|text| !text.starts_with("etcdserver: ") && is_about_json(text))
    {
        json["message"] = json!("malformed JSON");
    }
    json.to_string()
}

fn is_about_json(message: &str) -> bool {
    ["cannot decode the request", "proto:", "invalid character", "invalid escape", "unexpected EOF"]
        .iter()
        .any(|start| message.starts_with(start))
}

/// Replaces the values of the fields `names`, at any depth, by the name of their type.
fn mask(json: &mut Value, names: &[&str]) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(|item| mask(item, names)),
        Value::Object(fields) => {
            for (name, value) in fields {
                match value {
                    _ if !names.contains(&name.as_str()) => mask(value, names),
                    Value::String(_) => *value = json!("a string"),
                    Value::Number(_) => *value = json!("a number"),
                    Value::Array(_) => *value = json!("a list"),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

#[track_caller]
fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}
