//! Decodes varints and records (sections 1.6 and 2.1 of SQLite's file format).

/// The value of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    Null,
    Integer(i64),
    /// A floating-point number, which no caller needs.
    Real,
    /// Text or a blob.
    Bytes(&'a [u8]),
}

/// Consumes a varint: up to eight bytes of seven bits, most significant first, and then one of
/// eight bits.
pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for _ in 0..8 {
        let byte = *bytes.split_off_first()?;
        number = number << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(number);
        }
    }
    Some(number << 8 | u64::from(*bytes.split_off_first()?))
}

/// The first `N` columns of a record. Returns `None` if it has fewer, or if the columns do not fill
/// it exactly.
pub(super) fn decode<const N: usize>(record: &[u8]) -> Option<[Value<'_>; N]> {
    let mut rest = record;
    let header_bytes = usize::try_from(varint(&mut rest)?).ok()?;
    let mut types = record.get(record.len() - rest.len()..header_bytes)?;
    let mut body = &record[header_bytes..];
    let mut columns = [Value::Null; N];
    for column in &mut columns {
        *column = value(varint(&mut types)?, &mut body)?;
    }
    while !types.is_empty() {
        value(varint(&mut types)?, &mut body)?;
    }
    body.is_empty().then_some(columns)
}

fn value<'a>(serial_type: u64, body: &mut &'a [u8]) -> Option<Value<'a>> {
    let mut take = |length: u64| body.split_off(..usize::try_from(length).ok()?);
    Some(match serial_type {
        0 => Value::Null,
        1..=4 => Value::Integer(signed(take(serial_type)?)),
        5 => Value::Integer(signed(take(6)?)),
        6 => Value::Integer(signed(take(8)?)),
        7 => take(8).map(|_| Value::Real)?,
        8 => Value::Integer(0),
        9 => Value::Integer(1),
        10 | 11 => return None,
        12.. => Value::Bytes(take((serial_type - 12) / 2)?),
    })
}

/// A big-endian two's-complement integer of one to eight bytes.
fn signed(bytes: &[u8]) -> i64 {
    bytes[1..]
        .iter()
        .fold(bytes[0].cast_signed().into(), |number: i64, byte| number << 8 | i64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_have_up_to_nine_bytes() {
        assert_eq!(varint(&mut &[0x81, 0x00][..]), Some(128));
        assert_eq!(varint(&mut &[0xff; 9][..]), Some(u64::MAX));
        assert_eq!(varint(&mut &[0xff; 8][..]), None);
    }

    #[test]
    fn columns_must_fill_the_record() {
        let record = [6, 0, 2, 9, 5, 17, 0xff, 0xfe, 1, 0, 0, 0, 0, 0, b'h', b'i'];
        let columns = [
            Value::Null,
            Value::Integer(-2),
            Value::Integer(1),
            Value::Integer(1 << 40),
            Value::Bytes(b"hi"),
        ];
        assert_eq!(decode(&record), Some(columns));
        assert_eq!(decode(&record), Some([Value::Null]));
        assert_eq!(decode::<6>(&record), None);
        assert_eq!(decode::<1>(&record[..15]), None);
        assert_eq!(decode::<1>(&[&record[..], &[0]].concat()), None);
        assert_eq!(decode::<1>(&[0]), None);
    }
}
