//! HPACK's Huffman code (RFC 7541, Appendix B). It is canonical, so the code lengths determine the
//! codes.

/// The code length in bits of each byte value, and of EOS (256).
const LENGTHS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26, 30,
];
const MIN_BITS: usize = 5;
const MAX_BITS: usize = 30;

/// Decoding tables, indexed by code length. Codes of the same length are consecutive.
struct Codes {
    first: [u32; MAX_BITS + 1],
    count: [u32; MAX_BITS + 1],
    /// The offset in `symbols` of the first symbol with this length.
    start: [usize; MAX_BITS + 1],
    /// All symbols, sorted by code length and then by value.
    symbols: [u16; 257],
}

static CODES: Codes = codes();

const fn codes() -> Codes {
    let mut codes = Codes {
        first: [0; MAX_BITS + 1],
        count: [0; MAX_BITS + 1],
        start: [0; MAX_BITS + 1],
        symbols: [0; 257],
    };
    let mut length = MIN_BITS;
    let mut next = 0;
    let mut placed = 0;
    while length <= MAX_BITS {
        codes.first[length] = next;
        codes.start[length] = placed;
        let mut symbol = 0;
        while symbol < 257 {
            if LENGTHS[symbol] as usize == length {
                codes.symbols[placed] = symbol as u16;
                codes.count[length] += 1;
                placed += 1;
            }
            symbol += 1;
        }
        next = (next + codes.count[length]) << 1;
        length += 1;
    }
    codes
}

/// Decodes a string; `None` if the encoding is invalid. The result has no spare capacity, because
/// it may stay in the dynamic table for a long time.
pub fn decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(bytes.len() * 8 / MIN_BITS);
    let mut code = 0u32;
    let mut length = 0;
    for byte in bytes {
        for bit in (0..8).rev() {
            code = code << 1 | u32::from(byte >> bit & 1);
            length += 1;
            let offset = code.wrapping_sub(CODES.first[length]);
            if offset < CODES.count[length] {
                let symbol = CODES.symbols[CODES.start[length] + offset as usize];
                text.push(u8::try_from(symbol).ok()?);
                (code, length) = (0, 0);
            }
        }
    }
    text.shrink_to_fit();
    // Padding must be a prefix of EOS: all ones, and fewer than eight bits (RFC 7541 §5.2).
    (length < 8 && code == (1 << length) - 1).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A simple reference encoder.
    fn encode(text: &[u8]) -> Vec<u8> {
        let mut bits = Vec::new();
        for byte in text {
            let length = usize::from(LENGTHS[usize::from(*byte)]);
            let offset = CODES.symbols[CODES.start[length]..]
                .iter()
                .position(|symbol| *symbol == u16::from(*byte))
                .unwrap();
            let code = CODES.first[length] + offset as u32;
            bits.extend((0..length).rev().map(|bit| code >> bit & 1 == 1));
        }
        bits.resize(bits.len().next_multiple_of(8), true);
        bits.chunks(8)
            .map(|bits| bits.iter().fold(0, |byte, bit| byte << 1 | u8::from(*bit)))
            .collect()
    }

    #[test]
    fn rfc_examples_decode() {
        // RFC 7541, C.4 and C.6.
        let examples: [(&[u8], &str); 4] = [
            (
                &[0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff],
                "www.example.com",
            ),
            (&[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf], "no-cache"),
            (&[0x25, 0xa8, 0x49, 0xe9, 0x5b, 0xb8, 0xe8, 0xb4, 0xbf], "custom-value"),
            (&[0x64, 0x02], "302"),
        ];
        for (bytes, text) in examples {
            assert_eq!(decode(bytes).as_deref(), Some(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn every_byte_decodes_to_itself() {
        let all: Vec<u8> = (0..=255).collect();
        let decoded = decode(&encode(&all)).unwrap();
        assert_eq!((&decoded, decoded.capacity()), (&all, all.len()));
        for byte in all {
            assert_eq!(decode(&encode(&[byte])), Some(vec![byte]));
        }
    }

    #[test]
    fn invalid_encoding_is_rejected() {
        assert_eq!(decode(&[0xff, 0xff, 0xff, 0xff]), None, "EOS");
        assert_eq!(decode(&[0xff]), None, "eight bits of padding");
        assert_eq!(decode(&[0x00]), None, "zeros as padding");
        assert_eq!(decode(&[0x07]), Some(b"0".to_vec()));
    }

    #[test]
    fn code_is_complete() {
        assert_eq!(CODES.first[MAX_BITS] + CODES.count[MAX_BITS], 1 << MAX_BITS);
        assert_eq!(CODES.symbols[256], 256, "EOS has the last code");
    }
}
