//! The set of keys that a request's `key` and `range_end` fields denote.

/// A single key or a half-open interval of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange<'a> {
    /// `range_end` is empty: only `key`.
    One(&'a [u8]),
    /// `range_end` is a single zero byte: all keys from this one on.
    From(&'a [u8]),
    /// `[key, range_end)`; empty if the end is not above the key.
    Between(&'a [u8], &'a [u8]),
}

impl<'a> KeyRange<'a> {
    /// Interprets `key` and `range_end` as etcd does in every request.
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> KeyRange<'a> {
        match range_end {
            [] => KeyRange::One(key),
            [0] => KeyRange::From(key),
            end => KeyRange::Between(key, end),
        }
    }

    /// Whether no key can be in the range.
    pub fn is_empty(&self) -> bool {
        matches!(self, KeyRange::Between(key, end) if end <= key)
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::One(one) => key == *one,
            KeyRange::From(first) => key >= *first,
            KeyRange::Between(first, end) => key >= *first && key < *end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_end_is_interpreted_as_in_etcd() {
        assert_eq!(KeyRange::new(b"a", b""), KeyRange::One(b"a"));
        assert!(
            KeyRange::new(b"a", b"").contains(b"a") && !KeyRange::new(b"a", b"").contains(b"b")
        );
        assert!(KeyRange::new(b"a", b"\0").contains(b"zz"));
        assert!(KeyRange::new(b"\0", b"\0").contains(b"\0"));
        assert!(!KeyRange::new(b"b", b"\0").contains(b"a"));
        assert!(
            KeyRange::new(b"b", b"d").contains(b"c") && !KeyRange::new(b"b", b"d").contains(b"d")
        );
        assert!(KeyRange::new(b"b", b"b").is_empty() && KeyRange::new(b"b", b"a").is_empty());
    }
}
