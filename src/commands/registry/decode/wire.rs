//! Splits a protobuf message into fields, without a schema.

use prost::encoding::{WireType, decode_key, decode_varint};

/// The contents of a field.
#[derive(Clone, Copy)]
pub enum Wire<'m> {
    /// A varint, or the bits of a fixed-size number.
    Number(u64),
    /// A string, bytes, a message or a packed list.
    Bytes(&'m [u8]),
}

/// Removes the first field from `message`, and returns its number and contents. `None` if it is
/// malformed.
pub fn take_field<'m>(message: &mut &'m [u8]) -> Option<(u32, Wire<'m>)> {
    let (number, wire_type) = decode_key(message).ok()?;
    let contents = match wire_type {
        WireType::Varint => Wire::Number(decode_varint(message).ok()?),
        WireType::SixtyFourBit => {
            Wire::Number(u64::from_le_bytes(message.split_off(..8)?.try_into().ok()?))
        }
        WireType::ThirtyTwoBit => {
            Wire::Number(u32::from_le_bytes(message.split_off(..4)?.try_into().ok()?).into())
        }
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(message).ok()?).ok()?;
            Wire::Bytes(message.split_off(..length)?)
        }
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, contents))
}

/// Returns the last occurrence of each of the fields 1 to 3 of a message. `None` if the message is
/// malformed.
pub fn first_fields(mut message: &[u8]) -> Option<[Option<Wire<'_>>; 3]> {
    let mut found = [None; 3];
    while !message.is_empty() {
        if let (number @ 1..=3, contents) = take_field(&mut message)? {
            found[number as usize - 1] = Some(contents);
        }
    }
    Some(found)
}

/// Returns whether bytes look like text. A message whose first field number is below 4 starts with
/// a control character.
pub fn is_text(bytes: &[u8]) -> bool {
    let text = std::str::from_utf8(bytes).unwrap_or("\0");
    !text.starts_with(char::is_control)
        && !text.contains(|c: char| c.is_control() && !c.is_whitespace())
}
