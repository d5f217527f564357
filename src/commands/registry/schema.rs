//! The field names and types of Kubernetes' built-in kinds.
//!
//! `tests/oracle/kube/schema` generates `schema.gz` from the Kubernetes authors' `k8s.io` Go
//! modules (Apache-2.0). The table is inflated on first use, so the server never loads it. It is
//! text:
//!
//! ```text
//! kubernetes-schema 1          the format and its version
//! apps/v1 Deployment 57        one line per kind: API version, kind, index of its message
//!                              an empty line
//! 1,name,?s 2,ports,?[58       one line per message, from index 0; each field is NUMBER,NAME,TYPE
//! ```
//!
//! A TYPE is an optional `?` ([`Field::omit_empty`]), an optional [`Shape`] and a [`Type`]. Message
//! 0 describes any other kind: it has only `metadata`.

use std::collections::HashMap;
use std::io::Read;
use std::sync::LazyLock;

use flate2::bufread::MultiGzDecoder;

const HEADER: &str = "kubernetes-schema 1\n";

static TEXT: LazyLock<String> = LazyLock::new(|| {
    let mut text = String::new();
    let compressed: &[u8] = include_bytes!("schema.gz");
    MultiGzDecoder::new(compressed)
        .read_to_string(&mut text)
        .expect("the embedded table is intact");
    text
});
static TABLE: LazyLock<Table> =
    LazyLock::new(|| Table::parse(&TEXT).expect("the embedded table is well-formed"));

struct Table {
    /// The index of each kind's message, by its API version and its name.
    kinds: HashMap<(&'static str, &'static str), usize>,
    messages: Vec<Vec<Field>>,
}

/// A field of a protobuf message, and its JSON encoding.
pub struct Field {
    /// The protobuf field number.
    pub number: u32,
    /// The JSON name; empty if the field is a struct whose fields are inlined in its parent.
    pub name: &'static str,
    /// Whether JSON leaves the field out when it has Go's zero value (`omitempty` or `omitzero`).
    pub omit_empty: bool,
    /// How many values the field holds.
    pub shape: Shape,
    /// The type of each value.
    pub item: Type,
}

/// The number of values in a field. Each variant gives its code in the table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// No code: one value, which is zero if the field is absent.
    Single,
    /// `*`: one value, or null if the field is absent.
    Pointer,
    /// `[`: a list.
    List,
    /// `{`: a map with string keys.
    Map,
}

/// The type of a value. Each variant gives its code in the table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Type {
    /// `s`
    String,
    /// `y`: base64 in JSON.
    Bytes,
    /// `b`
    Bool,
    /// `i`: 32 or 64 bits, signed.
    Integer,
    /// `f`
    Double,
    /// `t`: `metav1.Time`.
    Time,
    /// `u`: `metav1.MicroTime`.
    MicroTime,
    /// `q`: `resource.Quantity`.
    Quantity,
    /// `o`: `intstr.IntOrString`.
    IntOrString,
    /// `j`: a message around JSON or CBOR, such as `RawExtension` and `FieldsV1`.
    Document,
    /// `l`: a message around a list of strings, such as `ExtraValue`.
    Strings,
    /// `|INDEX`: a message of two fields, such as `JSONSchemaPropsOrBool`. Its JSON is that of
    /// field 2 if that is present, and otherwise that of field 1.
    Union(usize),
    /// `INDEX`
    Message(usize),
}

/// Returns the fields of a kind. `None` if the table lacks it.
pub fn kind(api_version: &str, kind: &str) -> Option<&'static [Field]> {
    let kinds: &HashMap<(&str, &str), usize> = &TABLE.kinds;
    kinds.get(&(api_version, kind)).copied().map(message)
}

/// Returns the fields that all stored kinds share: only `metadata`.
pub fn any_kind() -> &'static [Field] {
    message(0)
}

/// Returns the fields of the message that a [`Type`] refers to.
pub fn message(index: usize) -> &'static [Field] {
    &TABLE.messages[index]
}

impl Table {
    fn parse(text: &'static str) -> Option<Table> {
        let (kinds, lines) = text.strip_prefix(HEADER)?.split_once("\n\n")?;
        let parse_message = |line: &'static str| {
            line.split_terminator(' ').map(Field::parse).collect::<Option<Vec<_>>>()
        };
        let messages = lines.split_terminator('\n').map(parse_message).collect::<Option<_>>()?;
        let parse_kind = |line: &'static str| {
            let (names, index) = line.rsplit_once(' ')?;
            Some((names.split_once(' ')?, index.parse().ok()?))
        };
        Some(Table { kinds: kinds.lines().map(parse_kind).collect::<Option<_>>()?, messages })
    }
}

impl Field {
    fn parse(text: &'static str) -> Option<Field> {
        let (number, rest) = text.split_once(',')?;
        let (name, code) = rest.split_once(',')?;
        let (omit_empty, code) = code.strip_prefix('?').map_or((false, code), |code| (true, code));
        let (shape, code) = match code.split_at_checked(1)? {
            ("*", code) => (Shape::Pointer, code),
            ("[", code) => (Shape::List, code),
            ("{", code) => (Shape::Map, code),
            _ => (Shape::Single, code),
        };
        let item = match code.as_bytes().first()? {
            b's' => Type::String,
            b'y' => Type::Bytes,
            b'b' => Type::Bool,
            b'i' => Type::Integer,
            b'f' => Type::Double,
            b't' => Type::Time,
            b'u' => Type::MicroTime,
            b'q' => Type::Quantity,
            b'o' => Type::IntOrString,
            b'j' => Type::Document,
            b'l' => Type::Strings,
            b'|' => Type::Union(code[1..].parse().ok()?),
            _ => Type::Message(code.parse().ok()?),
        };
        Some(Field { number: number.parse().ok()?, name, omit_empty, shape, item })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reference_in_the_table_resolves() {
        for (api_version, name) in TABLE.kinds.keys() {
            assert!(
                kind(api_version, name).is_some_and(|fields| fields[0].name == "metadata"),
                "{api_version} {name}"
            );
        }
        for field in TABLE.messages.iter().flatten() {
            match field.item {
                Type::Message(index) => assert!(index < TABLE.messages.len()),
                Type::Union(index) => assert!(matches!(
                    message(index),
                    [Field { number: 1, .. }, Field { number: 2, .. }]
                )),
                _ => assert!(!field.name.is_empty(), "only a struct can be inlined"),
            }
        }
    }
}
