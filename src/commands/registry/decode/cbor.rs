//! Decodes the CBOR (RFC 8949) that Kubernetes writes: JSON's data model, with definite lengths and
//! with strings as byte strings. That subset takes less code than the adapter for a library would.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value};

use super::{
    Decoder, MEMBER_BYTES, OBJECT_BYTES, Result, Undecodable, deeper, float, malformed, text,
};

/// The tag of a byte string whose JSON form is base64 (section 3.4.5.2).
const BASE64_TAG: u64 = 22;

fn invalid() -> Undecodable {
    malformed("invalid or unsupported CBOR")
}

impl Decoder {
    pub(super) fn cbor(&mut self, mut input: &[u8], depth: usize) -> Result<Value> {
        let value = self.cbor_item(&mut input, depth)?;
        if input.is_empty() { Ok(value) } else { Err(invalid()) }
    }

    fn cbor_item(&mut self, input: &mut &[u8], depth: usize) -> Result<Value> {
        self.reserve(MEMBER_BYTES)?;
        let mut is_base64 = false;
        let (initial, argument) = loop {
            match take_head(input).ok_or_else(invalid)? {
                (0xc0..=0xdf, tag) => is_base64 = tag == BASE64_TAG,
                head => break head,
            }
        };
        Ok(match initial {
            0x00..=0x1f => argument.into(),
            0x20..=0x3f => (!i64::try_from(argument).map_err(|_| invalid())?).into(),
            0x40..=0x7f => {
                let bytes = usize::try_from(argument)
                    .ok()
                    .and_then(|length| input.split_off(..length))
                    .ok_or_else(invalid)?;
                Value::String(if is_base64 { BASE64_STANDARD.encode(bytes) } else { text(bytes) })
            }
            0x80..=0x9f => {
                let depth = deeper(depth)?;
                let mut items = Vec::new();
                for _ in 0..argument {
                    items.push(self.cbor_item(input, depth)?);
                }
                Value::Array(items)
            }
            0xa0..=0xbf => {
                self.reserve(if argument == 0 { 0 } else { OBJECT_BYTES })?;
                let depth = deeper(depth)?;
                let mut members = Map::new();
                for _ in 0..argument {
                    let Value::String(name) = self.cbor_item(input, depth)? else {
                        return Err(invalid());
                    };
                    members.insert(name, self.cbor_item(input, depth)?);
                }
                Value::Object(members)
            }
            0xf4 | 0xf5 => Value::Bool(initial == 0xf5),
            0xf6 => Value::Null,
            0xf9 => float(half_precision(argument))?,
            0xfa => float(f32::from_bits(argument as u32).into())?,
            0xfb => float(f64::from_bits(argument))?,
            _ => return Err(invalid()),
        })
    }
}

/// Removes the head of an item from `input`, and returns its initial byte and its argument (section
/// 3).
fn take_head(input: &mut &[u8]) -> Option<(u8, u64)> {
    let initial = *input.split_off_first()?;
    let argument = match initial & 31 {
        small @ 0..24 => small.into(),
        size @ 24..28 => input
            .split_off(..1 << (size - 24))?
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
        _ => return None,
    };
    Some((initial, argument))
}

/// Converts an IEEE 754 binary16 number (appendix D).
fn half_precision(bits: u64) -> f64 {
    let exponent = bits >> 10 & 31;
    let fraction = bits & 1023;
    let magnitude = match exponent {
        0 => fraction as f64,
        31 => f64::INFINITY,
        _ => ((1024 + fraction) << (exponent - 1)) as f64,
    };
    magnitude / f64::from(if bits >> 15 == 0 { 1 << 24 } else { -1 << 24 })
}
