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

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u64};

    /// From this length on, the crate is faster, because it interleaves three CRCs.
    pub const INTERLEAVED_BYTES: usize = 768;

    #[target_feature(enable = "sse4.2")]
    pub fn append(crc: u32, data: &[u8]) -> u32 {
        let (words, rest) = data.as_chunks::<8>();
        let crc = words
            .iter()
            .fold(u64::from(!crc), |crc, word| _mm_crc32_u64(crc, u64::from_le_bytes(*word)));
        !rest.iter().fold(crc as u32, |crc, byte| _mm_crc32_u8(crc, *byte))
    }
}

#[cfg(target_arch = "aarch64")]
mod arm {
    use std::arch::aarch64::{__crc32cb, __crc32cd};

    #[target_feature(enable = "crc")]
    pub fn append(crc: u32, data: &[u8]) -> u32 {
        let (words, rest) = data.as_chunks::<8>();
        let mut crc = !crc;
        for word in words {
            crc = __crc32cd(crc, u64::from_le_bytes(*word));
        }
        for byte in rest {
            crc = __crc32cb(crc, *byte);
        }
        !crc
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_crate_at_every_length_and_alignment() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283); // the standard check value
        let data: Vec<u8> = (0..=255).collect();
        for start in 0..8 {
            for end in start..64 {
                assert_eq!(
                    crc32c_append(7, &data[start..end]),
                    ::crc32c::crc32c_append(7, &data[start..end]),
                    "{start}..{end}"
                );
            }
        }
    }
}
