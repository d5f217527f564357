//! Decodes kube-apiserver's values without the Kubernetes schemas. Protobuf metadata is shown by
//! field name and the rest by field number; JSON is pretty-printed. The contents of Secrets are
//! hidden unless requested.

use std::time::{Duration, UNIX_EPOCH};

use bramble_core::go::quote_bytes;
use bramble_core::logging::timestamp;
use serde::Deserialize;

use super::decode::wire::{Wire, is_text, take_field};
use super::decode::{CBOR, PROTOBUF, encryption_provider};

/// The maximum nesting depth of decoded protobuf messages.
const MAX_DEPTH: usize = 24;
/// The maximum nesting depth of indented JSON.
const MAX_JSON_DEPTH: usize = 128;
/// The maximum indentation of all lines of a JSON value together.
const MAX_INDENTATION_BYTES: usize = 16 << 20;
/// Binary fields longer than this are shown only by their size.
const MAX_BINARY_BYTES: usize = 32;

/// A decoded Kubernetes object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Object {
    /// The API version, such as `v1`; empty if unknown.
    pub api_version: String,
    /// The kind, such as `Pod`; empty if unknown.
    pub kind: String,
    /// The contents, one field per line.
    pub lines: Vec<String>,
    /// Whether the contents were hidden because the object is a Secret.
    pub is_hidden: bool,
}

/// A field of a protobuf message.
struct Field<'m> {
    number: u32,
    value: Wire<'m>,
}

/// How a field of the metadata is shown.
#[derive(Clone, Copy)]
enum Shape {
    Plain,
    Time,
    Map,
    Fields(&'static [(u32, &'static str, Shape)]),
}

const OWNER: &[(u32, &str, Shape)] = &[
    (1, "kind", Shape::Plain),
    (3, "name", Shape::Plain),
    (4, "uid", Shape::Plain),
    (5, "apiVersion", Shape::Plain),
    (6, "controller", Shape::Plain),
    (7, "blockOwnerDeletion", Shape::Plain),
];
/// `ManagedFieldsEntry`, without its bulky `fieldsV1`.
const MANAGER: &[(u32, &str, Shape)] = &[
    (1, "manager", Shape::Plain),
    (2, "operation", Shape::Plain),
    (4, "time", Shape::Time),
    (8, "subresource", Shape::Plain),
];
/// `ObjectMeta` (k8s.io/apimachinery): field 1 of every object.
const METADATA: &[(u32, &str, Shape)] = &[
    (1, "name", Shape::Plain),
    (2, "generateName", Shape::Plain),
    (3, "namespace", Shape::Plain),
    (5, "uid", Shape::Plain),
    (7, "generation", Shape::Plain),
    (8, "creationTimestamp", Shape::Time),
    (9, "deletionTimestamp", Shape::Time),
    (10, "deletionGracePeriodSeconds", Shape::Plain),
    (11, "labels", Shape::Map),
    (12, "annotations", Shape::Map),
    (13, "ownerReferences", Shape::Fields(OWNER)),
    (14, "finalizers", Shape::Plain),
    (17, "managedFields", Shape::Fields(MANAGER)),
];

impl Object {
    /// Decodes a value. `may_be_secret` is set if the key belongs to a Secret.
    pub fn read(value: &[u8], may_be_secret: bool, show_secrets: bool) -> Object {
        if let Some(rest) = value.strip_prefix(PROTOBUF) {
            return Object::protobuf(rest, may_be_secret, show_secrets)
                .unwrap_or_else(|| Object::bytes("corrupt protobuf", value));
        }
        if let Some(provider) = encryption_provider(value) {
            return Object::bytes(&format!("encrypted by {provider}"), value);
        }
        match std::str::from_utf8(value) {
            _ if value.starts_with(CBOR) => Object::bytes("CBOR", value),
            Ok(text) if text.starts_with('{') => Object::json(text, may_be_secret, show_secrets),
            Ok(_) if may_be_secret && !show_secrets => {
                Object { is_hidden: true, ..Object::bytes("hidden", value) }
            }
            Ok(text) => {
                Object { lines: text.lines().map(str::to_owned).collect(), ..Object::default() }
            }
            Err(_) => Object::bytes("unknown", value),
        }
    }

    fn bytes(description: &str, value: &[u8]) -> Object {
        Object {
            lines: vec![format!("({description}, {} bytes)", value.len())],
            ..Object::default()
        }
    }

    /// Decodes a `runtime.Unknown`: field 1 is the type {1 apiVersion, 2 kind}, field 2 the object.
    fn protobuf(envelope: &[u8], may_be_secret: bool, show_secrets: bool) -> Option<Object> {
        let envelope = fields(envelope)?;
        let type_meta = fields(bytes_of(&envelope, 1).unwrap_or_default())?;
        let text = |number| {
            String::from_utf8_lossy(bytes_of(&type_meta, number).unwrap_or_default()).into_owned()
        };
        let api_version = text(1);
        let kind = text(2);
        let is_hidden = !show_secrets && (may_be_secret || kind == "Secret");
        let mut object = Object { api_version, kind, is_hidden, ..Object::default() };
        for field in fields(bytes_of(&envelope, 2)?)? {
            match field.value {
                Wire::Bytes(metadata) if field.number == 1 => {
                    for field in fields(metadata)? {
                        // The last-applied-configuration annotation repeats a Secret's data.
                        if !(is_hidden && field.number == 12) {
                            named("metadata", METADATA, &field, &mut object.lines);
                        }
                    }
                }
                Wire::Bytes(entry) if is_hidden => object.lines.push(hidden(field.number, entry)),
                value => {
                    numbered(&format!("#{}", field.number), &value, MAX_DEPTH, &mut object.lines)
                }
            }
        }
        Some(object)
    }

    fn json(text: &str, may_be_secret: bool, show_secrets: bool) -> Object {
        // Malformed JSON is still shown, with an unknown type.
        let TypeMeta { api_version, kind } = serde_json::from_str(text).unwrap_or_default();
        let is_hidden = !show_secrets && (may_be_secret || kind == "Secret");
        let lines = match is_hidden {
            true => vec![format!("(hidden, {} bytes)", text.len())],
            false => indented(text)
                .unwrap_or_else(|| vec![format!("(JSON nested too deeply, {} bytes)", text.len())]),
        };
        Object { api_version, kind, lines, is_hidden }
    }
}

/// Describes a field of a Secret by its size, and by its key if it is a map entry.
fn hidden(number: u32, entry: &[u8]) -> String {
    let entry_fields = fields(entry).unwrap_or_default();
    match (bytes_of(&entry_fields, 1), bytes_of(&entry_fields, 2)) {
        (Some(key), value) if number == 2 || number == 4 => {
            format!(
                "#{number}[{}]: (hidden, {} bytes)",
                String::from_utf8_lossy(key),
                value.map_or(0, <[u8]>::len)
            )
        }
        _ => format!("#{number}: (hidden, {} bytes)", entry.len()),
    }
}

/// Splits a protobuf message into fields. Returns `None` if it is malformed.
fn fields(mut message: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut found = Vec::new();
    while !message.is_empty() {
        let (number, value) = take_field(&mut message)?;
        found.push(Field { number, value });
    }
    Some(found)
}

fn bytes_of<'m>(fields: &[Field<'m>], number: u32) -> Option<&'m [u8]> {
    fields.iter().find_map(|field| match field.value {
        Wire::Bytes(bytes) if field.number == number => Some(bytes),
        _ => None,
    })
}

/// Formats a field that `names` lists, and skips any other.
fn named(path: &str, names: &[(u32, &str, Shape)], field: &Field<'_>, lines: &mut Vec<String>) {
    let Some((_, name, shape)) = names.iter().find(|(number, ..)| *number == field.number) else {
        return;
    };
    let path = format!("{path}.{name}");
    match (&field.value, shape) {
        (Wire::Number(number), _) => lines.push(format!("{path}: {number}")),
        (Wire::Bytes(bytes), Shape::Plain) => lines.push(format!("{path}: {}", quote_bytes(bytes))),
        (Wire::Bytes(bytes), Shape::Time) => {
            // {1 seconds, 2 nanoseconds}; without seconds it is unset.
            let seconds =
                fields(bytes).unwrap_or_default().iter().find_map(|field| match field.value {
                    Wire::Number(seconds) if field.number == 1 => Some(seconds),
                    _ => None,
                });
            let time = seconds.and_then(|seconds| {
                UNIX_EPOCH.checked_add(Duration::from_secs(seconds.min(i64::MAX as u64 / 2)))
            });
            lines.extend(time.map(|time| format!("{path}: {}", timestamp(time, 0))));
        }
        (Wire::Bytes(bytes), Shape::Map) => {
            let entry = fields(bytes).unwrap_or_default();
            let text = |number| bytes_of(&entry, number).unwrap_or_default();
            lines.push(format!(
                "{path}[{}]: {}",
                String::from_utf8_lossy(text(1)),
                quote_bytes(text(2))
            ));
        }
        (Wire::Bytes(bytes), Shape::Fields(names)) => {
            let mut parts = Vec::new();
            for field in &fields(bytes).unwrap_or_default() {
                named("", names, field, &mut parts);
            }
            let parts: Vec<&str> = parts.iter().map(|part| part.trim_start_matches('.')).collect();
            lines.push(format!("{path}: {}", parts.join(", ")));
        }
    }
}

/// Formats a field without a schema. Bytes are shown as text if they look like text, and otherwise
/// as a nested message if they parse as one.
fn numbered(path: &str, value: &Wire<'_>, depth: usize, lines: &mut Vec<String>) {
    let bytes = match value {
        Wire::Number(number) => return lines.push(format!("{path}: {number}")),
        Wire::Bytes(bytes) => *bytes,
    };
    if bytes.is_empty() || is_text(bytes) {
        return lines.push(format!("{path}: {}", quote_bytes(bytes)));
    }
    match fields(bytes).filter(|_| depth > 0) {
        Some(fields) => {
            for field in fields {
                numbered(&format!("{path}.{}", field.number), &field.value, depth - 1, lines);
            }
        }
        None if bytes.len() > MAX_BINARY_BYTES && std::str::from_utf8(bytes).is_err() => {
            lines.push(format!("{path}: ({} bytes)", bytes.len()));
        }
        None => lines.push(format!("{path}: {}", quote_bytes(bytes))),
    }
}

/// The top-level type fields of a JSON object.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TypeMeta {
    api_version: String,
    kind: String,
}

/// Indents JSON, one value per line. It works on the text to preserve key order and number formats.
/// Returns `None` if the indentation exceeds the limits.
fn indented(json: &str) -> Option<Vec<String>> {
    let mut indentation = 0;
    let mut lines = vec![String::new()];
    let mut depth = 0_usize;
    let mut is_string = false;
    let mut is_escaped = false;
    let mut previous = '\0';
    for c in json.chars() {
        if depth > MAX_JSON_DEPTH || indentation > MAX_INDENTATION_BYTES {
            return None;
        }
        let mut new_line = |depth: usize, lines: &mut Vec<String>| {
            indentation += 2 * depth;
            lines.push("  ".repeat(depth));
        };
        if !is_string && c.is_whitespace() {
            continue;
        }
        if !is_string && matches!(previous, '{' | '[') && !matches!(c, '}' | ']')
            || !is_string && previous == ','
        {
            new_line(depth, &mut lines);
        }
        match c {
            '"' if !is_escaped => is_string = !is_string,
            '{' | '[' if !is_string => depth += 1,
            '}' | ']' if !is_string => {
                depth = depth.saturating_sub(1);
                if !matches!(previous, '{' | '[') {
                    new_line(depth, &mut lines);
                }
            }
            _ => {}
        }
        let line = lines.last_mut().expect("lines is never empty");
        line.push(c);
        if c == ':' && !is_string {
            line.push(' ');
        }
        is_escaped = is_string && c == '\\' && !is_escaped;
        previous = if is_string { '"' } else { c };
    }
    Some(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a length-delimited field.
    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        let mut field = vec![number << 3 | 2, bytes.len() as u8];
        field.extend_from_slice(bytes);
        field
    }

    fn stored(kind: &str, object: &[Vec<u8>]) -> Vec<u8> {
        let type_meta = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
        [PROTOBUF.to_vec(), field(1, &type_meta), field(2, &object.concat())].concat()
    }

    fn metadata() -> Vec<u8> {
        let label = field(11, &[field(1, b"app"), field(2, b"web")].concat());
        let created = field(8, &[8, 0x80, 0xa3, 0x05]);
        field(
            1,
            &[field(1, b"web-1"), field(3, b"default"), vec![7 << 3, 5], created, label].concat(),
        )
    }

    #[test]
    fn decodes_protobuf_objects() {
        let spec = field(2, &[field(1, b"nginx"), vec![2 << 3, 7], field(3, b"\xff\xfe")].concat());
        let object = Object::read(&stored("Pod", &[metadata(), spec]), false, false);
        assert_eq!((&*object.api_version, &*object.kind), ("v1", "Pod"));
        let expected = [
            r#"metadata.name: "web-1""#,
            r#"metadata.namespace: "default""#,
            "metadata.generation: 5",
            "metadata.creationTimestamp: 1970-01-02T00:00:00Z",
            r#"metadata.labels[app]: "web""#,
            r##"#2.1: "nginx""##,
            "#2.2: 7",
            r##"#2.3: "\xff\xfe""##,
        ];
        assert_eq!(object.lines, expected);
    }

    #[test]
    fn secrets_are_hidden_by_default() {
        let data = field(2, &[field(1, b"password"), field(2, b"hunter2")].concat());
        let applied =
            field(1, &field(12, &[field(1, b"last-applied"), field(2, b"hunter2")].concat()));
        let value = stored("Secret", &[metadata(), applied, data]);
        let text = Object::read(&value, false, false).lines.join("\n");
        assert!(
            text.contains("#2[password]: (hidden, 7 bytes)") && !text.contains("hunter2"),
            "{text}"
        );
        assert!(Object::read(&value, true, true).lines.join("\n").contains("hunter2"));
        let json = br#"{"kind":"Secret","data":{"password":"hunter2"}}"#;
        assert_eq!(Object::read(json, true, false).lines, ["(hidden, 47 bytes)"]);
        assert_eq!(Object::read(b"hunter2", true, false).lines, ["(hidden, 7 bytes)"]);
    }

    #[test]
    fn json_type_ignores_nested_fields() {
        let json =
            br#"{"metadata":{"ownerReferences":[{"apiVersion":"v1","kind":"Secret"}]},"apiVersion":"x/v1","kind":"Backup"}"#;
        let object = Object::read(json, false, false);
        assert_eq!(
            (&*object.api_version, &*object.kind, object.is_hidden),
            ("x/v1", "Backup", false)
        );
        let secret = br#"{"metadata":{"ownerReferences":[{"kind":"Backup"}]},"kind":"Secret"}"#;
        assert!(Object::read(secret, false, false).is_hidden);
        assert_eq!(Object::read(br#"{"spec":{"kind":"Pod"}}"#, false, false).kind, "");
        assert!(Object::read(br#"{"data":"truncated"#, true, false).is_hidden);
    }

    #[test]
    fn decodes_json_and_opaque_values() {
        let object = Object::read(
            br#"{"kind":"Backup", "apiVersion":"x/v1","spec":{"a":[1,"b, {c\""],"d":{}}}"#,
            false,
            false,
        );
        assert_eq!((&*object.api_version, &*object.kind), ("x/v1", "Backup"));
        let expected = "{\n  \"kind\": \"Backup\",\n  \"apiVersion\": \"x/v1\",\n  \"spec\": {\n    \"a\": [\n      1,\n      \"b, {c\\\"\"\n    ],\n    \"d\": {}\n  }\n}";
        assert_eq!(object.lines.join("\n"), expected);
        let lines = |value: &[u8]| Object::read(value, false, false).lines.join("\n");
        assert_eq!(
            lines(b"k8s:enc:aescbc:v1:key1:\0\0"),
            "(encrypted by aescbc:v1:key1, 25 bytes)"
        );
        assert_eq!(
            lines(format!(r#"{{"a":{}"#, "[".repeat(1000)).as_bytes()),
            "(JSON nested too deeply, 1005 bytes)"
        );
        assert_eq!(lines(b"12345"), "12345");
        assert_eq!(lines(b"k8s\0\xff"), "(corrupt protobuf, 5 bytes)");
        assert_eq!(lines(&[0xd9, 0xd9, 0xf7, 0]), "(CBOR, 4 bytes)");
    }
}
