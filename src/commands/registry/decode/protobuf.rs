//! Converts the protobuf of a built-in kind to JSON, as Go does by way of the kind's struct.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bramble_core::time_text::format_utc;
use jiff::SignedDuration;
use prost::encoding::decode_varint;
use serde_json::{Map, Value};

use super::super::schema::{self, Field, Shape, Type};
use super::wire::{Wire, first_fields, is_text, take_field};
use super::{
    Decoder, MAX_DEPTH, MEMBER_BYTES, OBJECT_BYTES, Result, Undecodable, deeper, float, malformed,
    text,
};

/// Go's zero time, January 1 of the year 1, in seconds since 1970. Its JSON is null.
const ZERO_TIME: i64 = -62_135_596_800;

/// The only field of a [`Type::Strings`] message.
const STRINGS: Field =
    Field { number: 1, name: "items", omit_empty: false, shape: Shape::List, item: Type::String };

/// The contents of a field, or `None` if the field is absent.
type Contents<'m> = Option<Wire<'m>>;

fn invalid() -> Undecodable {
    malformed("invalid protobuf")
}

fn wrong_type() -> Undecodable {
    malformed("a protobuf field has the wrong type")
}

fn bytes(contents: Contents<'_>) -> Result<&[u8]> {
    match contents {
        None => Ok(&[]),
        Some(Wire::Bytes(bytes)) => Ok(bytes),
        Some(Wire::Number(_)) => Err(wrong_type()),
    }
}

fn integer(contents: Contents<'_>) -> Result<i64> {
    match contents {
        None => Ok(0),
        Some(Wire::Number(number)) => Ok(number.cast_signed()),
        Some(Wire::Bytes(_)) => Err(wrong_type()),
    }
}

/// Returns the fields 1 to 3 of a message.
fn parts(contents: Contents<'_>) -> Result<[Contents<'_>; 3]> {
    first_fields(bytes(contents)?).ok_or_else(invalid)
}

/// Splits a `runtime.Unknown`: field 1 is the type {1 apiVersion, 2 kind}, and field 2 the object.
pub(super) fn open_envelope(envelope: &[u8]) -> Result<([String; 2], &[u8])> {
    let [type_meta @ Some(_), object @ Some(_), _] = parts(Some(Wire::Bytes(envelope)))? else {
        return Err(invalid());
    };
    let [api_version, kind, _] = parts(type_meta)?;
    Ok(([text(bytes(api_version)?), text(bytes(kind)?)], bytes(object)?))
}

impl Decoder {
    /// Decodes a `runtime.Unknown`.
    pub(super) fn protobuf(&mut self, envelope: &[u8]) -> Result<Value> {
        let ([api_version, kind], message) = open_envelope(envelope)?;
        let mut object = match schema::kind(&api_version, &kind) {
            Some(fields) => self.object(fields, message, 0)?,
            None => self.any_kind(message)?,
        };
        object.insert("apiVersion".to_owned(), api_version.into());
        object.insert("kind".to_owned(), kind.into());
        Ok(Value::Object(object))
    }

    /// Decodes an object without the schema of its kind. Only its metadata has names.
    pub(super) fn any_kind(&mut self, message: &[u8]) -> Result<Map<String, Value>> {
        self.object(schema::any_kind(), message, 0).or_else(|_| self.object(&[], message, 0))
    }

    /// Decodes a message into a JSON object.
    fn object(
        &mut self,
        fields: &[Field],
        message: &[u8],
        depth: usize,
    ) -> Result<Map<String, Value>> {
        let depth = deeper(depth)?;
        let mut object = Map::new();
        for (field, value) in
            fields.iter().zip(self.present_fields(fields, message, &mut object, depth)?)
        {
            let value = match value {
                // The API server writes every field that is not a pointer, even if it is zero.
                Some(value)
                    if field.omit_empty
                        && field.shape == Shape::Single
                        && self.is_zero(field.item, &value) =>
                {
                    continue;
                }
                Some(value) => value,
                None if field.omit_empty => continue,
                None => self.absent(field, depth)?,
            };
            match value {
                Value::Object(inlined) if field.name.is_empty() => object.extend(inlined),
                _ if field.name.is_empty() => {}
                value => self.insert(&mut object, field.name.to_owned(), value)?,
            }
        }
        Ok(object)
    }

    fn insert(
        &mut self,
        object: &mut Map<String, Value>,
        name: String,
        value: Value,
    ) -> Result<()> {
        self.reserve(if object.is_empty() { OBJECT_BYTES + MEMBER_BYTES } else { MEMBER_BYTES })?;
        object.insert(name, value);
        Ok(())
    }

    fn push(&mut self, list: &mut Vec<Value>, value: Value) -> Result<()> {
        self.reserve(MEMBER_BYTES)?;
        list.push(value);
        Ok(())
    }

    fn is_zero(&mut self, item: Type, value: &Value) -> bool {
        self.item(item, None, 0).is_ok_and(|zero| zero == *value)
    }

    /// Returns the JSON of a field that a message lacks.
    fn absent(&mut self, field: &Field, depth: usize) -> Result<Value> {
        if field.shape == Shape::Single && field.item != Type::Bytes {
            self.item(field.item, None, depth)
        } else {
            Ok(Value::Null)
        }
    }

    /// Returns the value of each of `fields` that a message has. Its other fields go to `unknown`.
    fn present_fields(
        &mut self,
        fields: &[Field],
        mut message: &[u8],
        unknown: &mut Map<String, Value>,
        depth: usize,
    ) -> Result<Vec<Option<Value>>> {
        let mut values = vec![None; fields.len()];
        while !message.is_empty() {
            let (number, contents) = take_field(&mut message).ok_or_else(invalid)?;
            match fields.iter().position(|field| field.number == number) {
                Some(at) if self.skips_managed_fields && fields[at].name == "managedFields" => {}
                Some(at) => self.add_known(&fields[at], contents, &mut values[at], depth)?,
                None => self.add_unknown(number, contents, unknown, depth)?,
            }
        }
        Ok(values)
    }

    /// Adds one occurrence of a field to its value.
    fn add_known(
        &mut self,
        field: &Field,
        contents: Wire<'_>,
        value: &mut Option<Value>,
        depth: usize,
    ) -> Result<()> {
        let value = value.get_or_insert_with(|| match field.shape {
            Shape::Single | Shape::Pointer => Value::Null,
            Shape::List => Value::Array(Vec::new()),
            Shape::Map => Value::Object(Map::new()),
        });
        match (field.shape, value, contents) {
            (Shape::List, Value::Array(list), Wire::Bytes(mut packed))
                if matches!(field.item, Type::Integer | Type::Bool) =>
            {
                while !packed.is_empty() {
                    let number = decode_varint(&mut packed).map_err(|_| invalid())?;
                    let item = self.item(field.item, Some(Wire::Number(number)), deeper(depth)?)?;
                    self.push(list, item)?;
                }
            }
            (Shape::List, Value::Array(list), _) => {
                let item = self.item(field.item, Some(contents), deeper(depth)?)?;
                self.push(list, item)?;
            }
            (Shape::Map, Value::Object(map), _) => {
                let [key, item, _] = parts(Some(contents))?;
                let item = self.item(field.item, item, deeper(depth)?)?;
                self.insert(map, text(bytes(key)?), item)?;
            }
            (_, value, _) => *value = self.item(field.item, Some(contents), depth)?,
        }
        Ok(())
    }

    /// Adds one occurrence of a field that the schema lacks, as `#NUMBER`. A repeated field becomes
    /// a list.
    ///
    /// Bytes are shown as text if they look like text, as a message if they parse as one, and
    /// otherwise as base64.
    fn add_unknown(
        &mut self,
        number: u32,
        contents: Wire<'_>,
        object: &mut Map<String, Value>,
        depth: usize,
    ) -> Result<()> {
        // Each level leaves room for a list.
        let depth = deeper(depth)?;
        let value = match contents {
            Wire::Number(number) => number.cast_signed().into(),
            Wire::Bytes(bytes) if is_text(bytes) => text(bytes).into(),
            Wire::Bytes(bytes) if depth + 2 <= MAX_DEPTH && first_fields(bytes).is_some() => {
                self.object(&[], bytes, depth)?.into()
            }
            Wire::Bytes(bytes) => BASE64_STANDARD.encode(bytes).into(),
        };
        let name = format!("#{number}");
        match object.get_mut(&name) {
            None => self.insert(object, name, value),
            Some(Value::Array(list)) => self.push(list, value),
            Some(first) => {
                *first = Value::Array(vec![first.take(), value]);
                self.reserve(MEMBER_BYTES)
            }
        }
    }

    /// Decodes a single value. Absent contents give the type's zero value.
    fn item(&mut self, item: Type, contents: Contents<'_>, depth: usize) -> Result<Value> {
        Ok(match item {
            Type::String => text(bytes(contents)?).into(),
            Type::Bytes => BASE64_STANDARD.encode(bytes(contents)?).into(),
            Type::Bool => (integer(contents)? != 0).into(),
            Type::Integer => integer(contents)?.into(),
            Type::Double => float(f64::from_bits(integer(contents)?.cast_unsigned()))?,
            Type::Time | Type::MicroTime => time(contents, item == Type::MicroTime)?,
            Type::Quantity => match bytes(parts(contents)?[0])? {
                [] => "0".into(),
                canonical => text(canonical).into(),
            },
            Type::IntOrString => match parts(contents)? {
                [is_string, number, _] if integer(is_string)? == 0 => integer(number)?.into(),
                [.., string] => text(bytes(string)?).into(),
            },
            Type::Document => match bytes(parts(contents)?[0])? {
                [] => Value::Null,
                document => self.document(document, depth)?,
            },
            Type::Strings => {
                self.alternative(&[STRINGS], contents, depth)?.unwrap_or(Value::Array(Vec::new()))
            }
            Type::Union(index) => {
                match self.alternative(schema::message(index), contents, depth)? {
                    Some(value) => value,
                    None => self.absent(&schema::message(index)[0], depth)?,
                }
            }
            Type::Message(index) => {
                self.object(schema::message(index), bytes(contents)?, depth)?.into()
            }
        })
    }

    /// Returns the value of the last of `fields` that a message has.
    fn alternative(
        &mut self,
        fields: &[Field],
        contents: Contents<'_>,
        depth: usize,
    ) -> Result<Option<Value>> {
        Ok(self
            .present_fields(fields, bytes(contents)?, &mut Map::new(), depth)?
            .into_iter()
            .flatten()
            .next_back())
    }
}

/// Converts {1 seconds, 2 nanoseconds} to RFC 3339.
fn time(contents: Contents<'_>, with_microseconds: bool) -> Result<Value> {
    let [seconds, nanoseconds, _] = parts(contents)?;
    let seconds = integer(seconds)?;
    let microseconds = if with_microseconds { integer(nanoseconds)? / 1000 } else { 0 };
    if bytes(contents)?.is_empty() || (seconds, microseconds) == (ZERO_TIME, 0) {
        return Ok(Value::Null);
    }
    let out_of_range = || malformed("a time is out of range");
    if !(0..1_000_000).contains(&microseconds) {
        return Err(out_of_range());
    }
    let since_epoch =
        SignedDuration::from_secs(seconds) + SignedDuration::from_micros(microseconds);
    let digits = if with_microseconds { 6 } else { 0 };
    Ok(format_utc(since_epoch, digits).ok_or_else(out_of_range)?.into())
}
