//! `memcmp` and `bcmp` for static binaries. Those of Zig's libc compare byte by byte, which costs a
//! put a sixth of its instructions. They are weak symbols, so these take their place.

use std::cmp::Ordering;

/// Compares two slices of equal length a word at a time. It must not compare slices itself, which
/// would call `memcmp`.
#[inline]
fn compare(left: &[u8], right: &[u8]) -> Ordering {
    const WORD: usize = size_of::<usize>();
    let right = &right[..left.len()];
    let Some(last) = left.len().checked_sub(WORD) else {
        return pack(left).cmp(&pack(right));
    };
    let word = |bytes: &[u8], at: usize| -> [u8; WORD] {
        // SAFETY: `at` is at most `last`, and both slices have `last + WORD` bytes.
        unsafe { bytes.as_ptr().add(at).cast::<[u8; WORD]>().read() }
    };
    let mut at = 0;
    while at < last && usize::from_ne_bytes(word(left, at)) == usize::from_ne_bytes(word(right, at))
    {
        at += WORD;
    }
    // The last word overlaps the one before it, unless the length is a whole number of words.
    let at = at.min(last);
    usize::from_be_bytes(word(left, at)).cmp(&usize::from_be_bytes(word(right, at)))
}

/// A number that orders slices of one length below 8.
#[inline]
fn pack(bytes: &[u8]) -> u64 {
    match (bytes.first_chunk(), bytes.last_chunk()) {
        (Some(first), Some(last)) => {
            u64::from(u32::from_be_bytes(*first)) << 32 | u64::from(u32::from_be_bytes(*last))
        }
        _ => bytes.iter().fold(0, |packed, byte| packed << 8 | u64::from(*byte)),
    }
}

/// C's `memcmp`.
///
/// # Safety
/// Both pointers must be valid for reads of `length` bytes.
#[cfg(target_env = "musl")]
#[unsafe(no_mangle)]
unsafe extern "C" fn memcmp(
    left: *const libc::c_void,
    right: *const libc::c_void,
    length: usize,
) -> libc::c_int {
    // C callers may pass null with a length of 0, which a slice must not have.
    if length == 0 {
        return 0;
    }
    // SAFETY: the caller guarantees `length` readable bytes behind each pointer, so neither is
    // null.
    unsafe {
        compare(
            std::slice::from_raw_parts(left.cast(), length),
            std::slice::from_raw_parts(right.cast(), length),
        ) as libc::c_int
    }
}

/// C's `bcmp`, which the compiler calls to test for equality.
///
/// # Safety
/// As for [`memcmp`].
#[cfg(target_env = "musl")]
#[unsafe(no_mangle)]
unsafe extern "C" fn bcmp(
    left: *const libc::c_void,
    right: *const libc::c_void,
    length: usize,
) -> libc::c_int {
    // SAFETY: the caller's guarantee is the same.
    unsafe { memcmp(left, right, length) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_difference_decides_at_every_position() {
        for length in 0..40 {
            let low = vec![0x7f; length];
            assert_eq!(compare(&low, &low), Ordering::Equal);
            for at in 0..length {
                let mut high = low.clone();
                high[at] = 0x80;
                high[at + 1..].fill(0);
                assert_eq!(
                    (compare(&low, &high), compare(&high, &low)),
                    (Ordering::Less, Ordering::Greater),
                    "{length} {at}"
                );
            }
        }
    }
}
