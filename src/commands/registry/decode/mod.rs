//! Decodes a value that kube-apiserver stored into the JSON that the API server returns for it.
//!
//! ```text
//! protobuf.rs     built-in kinds, by the table in schema.rs
//! cbor.rs         custom resources, if the API server stores them as CBOR
//! definition.rs   CustomResourceDefinitions, whose stored version is no longer served
//! wire.rs         protobuf's wire format
//! ```

mod cbor;
mod definition;
mod protobuf;
#[cfg(test)]
mod tests;
pub(super) mod wire;

use std::fmt;

use bramble_core::kube_value::{self, CBOR, PROTOBUF, Unreadable};
use serde::Deserialize;
use serde_json::Value;

/// The deepest nesting of objects and lists. It bounds the recursion of all code that walks a
/// decoded value.
const MAX_DEPTH: usize = 100;
/// The most memory that the structure of one decoded value may take. Two stored bytes can decode to
/// several objects.
const MAX_MEMORY_BYTES: usize = 64 << 20;
/// The estimated memory of a list item, or of an object's member with its name.
const MEMBER_BYTES: usize = 128;
/// The estimated memory of the first B-tree node of an object.
const OBJECT_BYTES: usize = 640;

/// The reason why a value is not shown as an object. It never quotes the value, which may be a
/// Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Undecodable {
    /// The value stays encrypted or compressed.
    Wrapped(Unreadable),
    /// The value is corrupt in the given way.
    Malformed(String),
    /// The value is nested too deeply.
    TooDeep,
    /// The decoded value would take too much memory.
    TooLarge,
    /// The value is in none of Kubernetes' encodings.
    NotAnObject,
}

impl fmt::Display for Undecodable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Undecodable::Wrapped(cause) => cause.fmt(f),
            Undecodable::Malformed(cause) => write!(f, "the value is malformed: {cause}"),
            Undecodable::TooDeep => {
                write!(f, "the value is nested more than {MAX_DEPTH} levels deep")
            }
            Undecodable::TooLarge => write!(
                f,
                "the value needs more than {} MiB of memory to decode",
                MAX_MEMORY_BYTES >> 20
            ),
            Undecodable::NotAnObject => f.write_str("the value is not a Kubernetes object"),
        }
    }
}

impl From<Unreadable> for Undecodable {
    fn from(cause: Unreadable) -> Undecodable {
        Undecodable::Wrapped(cause)
    }
}

type Result<T> = std::result::Result<T, Undecodable>;

fn malformed(cause: &str) -> Undecodable {
    Undecodable::Malformed(cause.to_owned())
}

/// Decodes a stored value without encryption into a JSON object. A protobuf field that the schema
/// lacks is named by its number: `#7`.
///
/// The result has no `metadata.resourceVersion`: the API server takes that from the key's revision.
pub fn decode(value: &[u8]) -> Result<Value> {
    decode_with(value, Decoder::new())
}

/// Like [`decode`], but the result may lack `metadata.managedFields`, which can be half of it.
pub fn decode_briefly(value: &[u8]) -> Result<Value> {
    decode_with(value, Decoder { skips_managed_fields: true, ..Decoder::new() })
}

fn decode_with(value: &[u8], mut decoder: Decoder) -> Result<Value> {
    let value = &*kube_value::unwrap(value, || None)?;
    let mut object = match value.strip_prefix(PROTOBUF) {
        Some(envelope) => decoder.protobuf(envelope)?,
        None if value.starts_with(CBOR) || value.trim_ascii_start().starts_with(b"{") => {
            decoder.document(value, 0)?
        }
        None => Value::Null,
    };
    decoder.upgrade_definition(&mut object)?;
    default_claim_phase(&mut object);
    if object.is_object() { Ok(object) } else { Err(Undecodable::NotAnObject) }
}

/// Decodes a protobuf value that does not fit its schema. Fields outside the metadata are named by
/// their numbers.
pub fn decode_without_schema(value: &[u8]) -> Option<Value> {
    let (_, message) = protobuf::open_envelope(value.strip_prefix(PROTOBUF)?).ok()?;
    Decoder::new().any_kind(message).ok().map(Value::Object)
}

/// Returns the API version and the kind of an unwrapped value that [`decode`] refuses; empty if unknown.
pub fn type_names(value: &[u8]) -> [String; 2] {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct TypeMeta {
        api_version: String,
        kind: String,
    }
    if let Some(envelope) = value.strip_prefix(PROTOBUF) {
        return protobuf::open_envelope(envelope).map(|(names, _)| names).unwrap_or_default();
    }
    let TypeMeta { api_version, kind } = serde_json::from_slice(value).unwrap_or_default();
    [api_version, kind]
}

/// Adds the phase of a new PersistentVolumeClaim. The API server stores the other defaults, but
/// adds this one as it reads.
fn default_claim_phase(object: &mut Value) {
    let is_claim = object["apiVersion"] == "v1" && object["kind"] == "PersistentVolumeClaim";
    if is_claim
        && let Some(Value::Object(status)) =
            object.get_mut("status").filter(|status| status["phase"].is_null())
    {
        status.insert("phase".to_owned(), "Pending".into());
    }
}

/// Returns whether an unwrapped value is protobuf. In other encodings, `#7` is an ordinary name.
pub fn is_protobuf(value: &[u8]) -> bool {
    value.starts_with(PROTOBUF)
}

/// Removes the fields that [`decode`] named by number, and returns how many there were.
pub fn drop_unknown_fields(value: &mut Value) -> usize {
    match value {
        Value::Array(items) => items.iter_mut().map(drop_unknown_fields).sum(),
        Value::Object(members) => {
            let before = members.len();
            members.retain(|name, _| !is_unknown_field(name));
            before - members.len() + members.values_mut().map(drop_unknown_fields).sum::<usize>()
        }
        _ => 0,
    }
}

fn is_unknown_field(name: &str) -> bool {
    name.strip_prefix('#').is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Replaces the contents of a Secret by their sizes. The keys, the type and the metadata stay,
/// except for the annotations: `kubectl apply` repeats the contents in one.
pub fn hide_secret(secret: &mut Value) {
    for (name, value) in secret.as_object_mut().into_iter().flatten() {
        match name.as_str() {
            "apiVersion" | "kind" | "type" | "immutable" => {}
            "metadata" => {
                if let Some(value) = value.get_mut("annotations") {
                    hide_members(value, false);
                }
            }
            name => hide_members(value, name == "data"),
        }
    }
}

fn hide_members(value: &mut Value, is_base64: bool) {
    let hide = |value: &mut Value| {
        let size = match value.as_str() {
            Some(text) if is_base64 => text.trim_end_matches('=').len() * 3 / 4,
            Some(text) => text.len(),
            None => super::render::compact(value).len(),
        };
        *value = format!("(hidden, {size} bytes)").into();
    };
    match value {
        Value::Object(members) => members.values_mut().for_each(hide),
        other => hide(other),
    }
}

/// Decodes one value within the limits. In its methods, `depth` is the number of enclosing objects
/// and lists.
struct Decoder {
    memory_left: usize,
    skips_managed_fields: bool,
}

impl Decoder {
    fn new() -> Decoder {
        Decoder { memory_left: MAX_MEMORY_BYTES, skips_managed_fields: false }
    }

    fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.memory_left = self.memory_left.checked_sub(bytes).ok_or(Undecodable::TooLarge)?;
        Ok(())
    }

    /// Decodes JSON or CBOR.
    fn document(&mut self, bytes: &[u8], depth: usize) -> Result<Value> {
        if bytes.starts_with(CBOR) {
            return self.cbor(bytes, depth);
        }
        self.reserve_for_json(bytes, depth)?;
        // A syntax error gives a position and no contents.
        serde_json::from_slice(bytes)
            .map_err(|error| Undecodable::Malformed(format!("invalid JSON: {error}")))
    }

    /// Applies the limits to JSON before the parser allocates anything.
    fn reserve_for_json(&mut self, json: &[u8], mut depth: usize) -> Result<()> {
        let mut is_string = false;
        let mut at = 0;
        while let Some(byte) = json.get(at) {
            at += 1;
            match byte {
                b'"' => is_string = !is_string,
                b'\\' => at += 1,
                _ if is_string => {}
                b'{' | b'[' => {
                    depth = deeper(depth)?;
                    if !matches!(json.get(at), Some(b'}' | b']')) {
                        self.reserve(if *byte == b'{' {
                            OBJECT_BYTES + MEMBER_BYTES
                        } else {
                            MEMBER_BYTES
                        })?;
                    }
                }
                b'}' | b']' => depth = depth.saturating_sub(1),
                b',' => self.reserve(MEMBER_BYTES)?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the depth inside an object or a list at `depth`.
fn deeper(depth: usize) -> Result<usize> {
    if depth < MAX_DEPTH { Ok(depth + 1) } else { Err(Undecodable::TooDeep) }
}

/// Converts a float. Go prints a whole number without a fraction, so clients read it as an integer.
fn float(number: f64) -> Result<Value> {
    if !number.is_finite() {
        return Err(malformed("a number is not finite"));
    }
    Ok(number.to_string().parse::<i64>().map_or(number.into(), Value::from))
}

fn text(bytes: &[u8]) -> String {
    // The strict check is several times faster.
    str::from_utf8(bytes)
        .map_or_else(|_| String::from_utf8_lossy(bytes).into_owned(), str::to_owned)
}
