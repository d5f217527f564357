//! The rows of the JSON gateway. The benchmark is the client, so they count only the server.

use std::io::Read;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use ureq::Agent;

use super::Row;
use super::fixture::Fixture;
use super::input::LAST_KEY;
use super::meter::{TAIL_BYTES, serve};
use crate::support::Server;
use crate::support::measure::{Figures, Side};
use crate::support::wait::DEADLINE;

pub const ROWS: &[Row] = &[
    Row::new("Gateway put", "etcd", put_objects),
    Row::new("Gateway range", "etcd", range_all),
    Row::new("Gateway watch", "etcd", catch_up),
];

const PUTS: usize = 500;

fn agent() -> Agent {
    Agent::config_builder().proxy(None).timeout_global(Some(DEADLINE)).build().into()
}

/// Returns the body of a successful response.
fn post(agent: &Agent, server: &Server, path: &str, request: &Value) -> impl Read + use<> {
    let response = agent.post(format!("{}/v3/{path}", server.url())).send(request.to_string());
    response.unwrap().into_body().into_reader()
}

/// Writes objects again, one at a time on one connection.
fn put_objects(fixture: &Fixture, side: Side) -> Figures {
    let server = fixture.writable(side);
    let before = fixture.assert_is_complete(server);
    let agent = agent();
    let figures = serve(server, || {
        for put in &fixture.input.puts[..PUTS] {
            let [key, value] = [&put.key, &put.value].map(|bytes| BASE64_STANDARD.encode(bytes));
            let mut body = post(&agent, server, "kv/put", &json!({"key": key, "value": value}));
            body.read_to_end(&mut Vec::new()).unwrap();
        }
    });
    assert_eq!(fixture.assert_is_complete(server), before + PUTS as i64);
    figures
}

fn all_keys() -> Value {
    json!({"key": BASE64_STANDARD.encode("/"), "range_end": BASE64_STANDARD.encode("0")})
}

fn range_all(fixture: &Fixture, side: Side) -> Figures {
    read_input(fixture, side, "kv/range", &all_keys())
}

fn catch_up(fixture: &Fixture, side: Side) -> Figures {
    let mut request = all_keys();
    request["start_revision"] = 1.into();
    read_input(fixture, side, "watch", &json!({"create_request": request}))
}

/// Reads the response to `request` up to the last key. It must have the size of the input in base64.
fn read_input(fixture: &Fixture, side: Side, path: &str, request: &Value) -> Figures {
    let server = fixture.loaded(side);
    let last_key = BASE64_STANDARD.encode(LAST_KEY);
    serve(server, || {
        let mut body = post(&agent(), server, path, request);
        let mut buffer = vec![0; 1 << 20];
        let mut tail = Vec::new();
        let mut total = 0;
        while !String::from_utf8_lossy(&tail).contains(&last_key) {
            let length = body.read(&mut buffer).unwrap();
            assert!(length > 0, "the response ends with {}", String::from_utf8_lossy(&tail));
            total += length;
            tail.extend_from_slice(&buffer[length.saturating_sub(TAIL_BYTES)..length]);
            tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        }
        assert!(total > fixture.input.bytes * 4 / 3, "the response has only {total} bytes");
    })
}
