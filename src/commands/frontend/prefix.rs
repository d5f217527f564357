//! The key range of a prefix.

/// Returns the first key and the range end for all keys with `prefix`. A request cannot have an
/// empty key.
pub fn prefix_range<T: From<Vec<u8>>>(prefix: &[u8]) -> (T, T) {
    let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    (key.into(), prefix_end(prefix).into())
}

/// Returns the range end for all keys with `prefix`. A single zero byte means no upper bound.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let kept = prefix.iter().rposition(|byte| *byte < 0xff);
    kept.map_or(vec![0], |last| prefix[..last].iter().copied().chain([prefix[last] + 1]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_the_next_prefix() {
        for (prefix, end) in [
            (&b"a"[..], &b"b"[..]),
            (b"a/", b"a0"),
            (b"a\xff", b"b"),
            (b"\xff\xff", b"\0"),
            (b"", b"\0"),
        ] {
            assert_eq!(prefix_end(prefix), end, "{prefix:?}");
        }
    }
}
