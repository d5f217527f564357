//! CRC-32C, with the processor's instructions where it has them.
//!
//! On x86-64 the `crc32c` crate is fast for long inputs, but its setup costs more than the checksum
//! of a key. On 64-bit ARM it makes a function call for each word. On 32-bit ARM, for which stable
//! Rust has no CRC intrinsics, the crate's tables are used.

/// The CRC-32C of `data`.
#[inline]
pub fn crc32c(data: &[u8]) -> u32 {
    crc32c_append(0, data)
}

/// Extends `crc`, the CRC-32C of earlier bytes, by `data`.
#[inline]
pub(crate) fn crc32c_append(crc: u32, data: &[u8]) -> u32 {
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("crc") {
        // SAFETY: the processor has the CRC instructions.
        return unsafe { arm::append(crc, data) };
    }
    #[cfg(target_arch = "x86_64")]
    if data.len() < x86::INTERLEAVED_BYTES && is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has the CRC instructions.
        return unsafe { x86::append(crc, data) };
    }
    ::crc32c::crc32c_append(crc, data)
}

/// Passes the longest prefix of whole words to `step`, and returns the result and the other bytes.
/// Runs of fixed lengths need no loop counter, which would double the instructions.
#[cfg(any(target_arch = "aarch64", target_arch = "x86_64"))]
#[inline(always)]
fn fold_words<T>(mut crc: T, data: &[u8], step: impl Fn(T, u64) -> T) -> (T, &[u8]) {
    let fold = |crc, run: &[u8]| {
        run.as_chunks().0.iter().fold(crc, |crc, word| step(crc, u64::from_le_bytes(*word)))
    };
    let (blocks, mut rest) = data.as_chunks::<128>();
    for block in blocks {
        crc = fold(crc, block);
    }
    for length in [64, 32, 16, 8] {
        if let Some((run, after)) = rest.split_at_checked(length) {
            crc = fold(crc, run);
            rest = after;
        }
    }
    (crc, rest)
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u64};

    /// From this length on, the crate is faster, because it interleaves three CRCs.
    pub const INTERLEAVED_BYTES: usize = 768;

    #[target_feature(enable = "sse4.2")]
    pub fn append(crc: u32, data: &[u8]) -> u32 {
        let (crc, rest) =
            super::fold_words(u64::from(!crc), data, |crc, word| _mm_crc32_u64(crc, word));
        !rest.iter().fold(crc as u32, |crc, byte| _mm_crc32_u8(crc, *byte))
    }
}

#[cfg(target_arch = "aarch64")]
mod arm {
    use std::arch::aarch64::{__crc32cb, __crc32cd, __crc32cw};

    #[target_feature(enable = "crc")]
    pub fn append(crc: u32, data: &[u8]) -> u32 {
        let (mut crc, mut rest) = super::fold_words(!crc, data, |crc, word| __crc32cd(crc, word));
        if let Some((half, after)) = rest.split_first_chunk() {
            crc = __crc32cw(crc, u32::from_le_bytes(*half));
            rest = after;
        }
        !rest.iter().fold(crc, |crc, byte| __crc32cb(crc, *byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_crate_at_every_length_and_alignment() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283); // the standard check value
        let data: Vec<u8> = (0..=255).cycle().take(400).collect();
        for start in 0..8 {
            for end in start..data.len() {
                assert_eq!(
                    crc32c_append(7, &data[start..end]),
                    ::crc32c::crc32c_append(7, &data[start..end]),
                    "{start}..{end}"
                );
            }
        }
    }
}
