//! Fuzzes the decoding and printing of Kubernetes objects. Input: a stored value.

use bramble_commands::ctl::{decode, render};
use granit_parser::{Event, Parser, ScalarStyle};
use serde_json::{Map, Value, json};

pub fn run(data: &[u8]) {
    match decode::decode(data) {
        Ok(mut object) => {
            assert_round_trips(&object);
            decode::drop_unknown_fields(&mut object);
            assert_eq!(decode::drop_unknown_fields(&mut object), 0);
            decode::hide_secret(&mut object);
        }
        Err(error) => {
            assert_printable(&error.to_string());
            // Most inputs do not decode. They still test the quoting of strings.
            let text = String::from_utf8_lossy(&data[..data.len().min(200)]);
            assert_round_trips(&json!({ &*text: [text] }));
        }
    }
}

fn assert_printable(line: &str) {
    assert!(!line.contains(char::is_control), "a control character in {line:?}");
}

type Render = fn(&Value, &mut dyn FnMut(&str));

fn printed(render: Render, value: &Value) -> String {
    let mut text = String::new();
    render(value, &mut |line| {
        assert_printable(line);
        text.extend([line, "\n"]);
    });
    text
}

/// Asserts that independent parsers read the value back from each format.
fn assert_round_trips(value: &Value) {
    for json in [printed(render::json, value), render::compact(value)] {
        assert!(is_same(value, &serde_json::from_str(&json).expect("valid JSON")), "{json}");
    }
    let yaml = printed(render::yaml, value);
    let mut events = Parser::new_from_str(&yaml)
        .map(|event| event.unwrap_or_else(|error| panic!("{error} in\n{yaml}")).0);
    assert!(
        is_same(value, &read_yaml(&mut events).expect("a document")),
        "{value} was printed as\n{yaml}"
    );
}

/// Compares numbers by value, because a whole float is printed as an integer.
fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) if a.is_f64() => a.as_f64() == b.as_f64(),
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.keys().eq(b.keys()) && a.values().zip(b.values()).all(|(a, b)| is_same(a, b))
        }
        _ => a == b,
    }
}

/// Reads the next node. Returns `None` at the end of a collection.
fn read_yaml(events: &mut dyn Iterator<Item = Event<'_>>) -> Option<Value> {
    match events.next()? {
        Event::StreamStart { .. } | Event::DocumentStart { .. } => read_yaml(events),
        Event::Scalar { value: text, style: ScalarStyle::Plain { .. }, .. } => {
            Some(serde_json::from_str(&text).unwrap_or_else(|_| text.into()))
        }
        Event::Scalar { value: text, .. } => Some(text.into()),
        Event::SequenceStart { .. } => Some(std::iter::from_fn(|| read_yaml(events)).collect()),
        Event::MappingStart { .. } => {
            let mut members = Map::new();
            while let Some(key) = read_yaml(events) {
                members.insert(
                    key.as_str().expect("a key is a string").to_owned(),
                    read_yaml(events).expect("a value"),
                );
            }
            Some(members.into())
        }
        Event::SequenceEnd { .. } | Event::MappingEnd { .. } => None,
        other => panic!("unexpected {other:?}"),
    }
}
