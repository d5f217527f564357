//! Removes the layers in which kube-apiserver wraps an object that it stores.
//!
//! | Layer, from the outside | Its first bytes | Source, in `k8s.io/apiserver/pkg/storage/value` |
//! |---|---|---|
//! | Encryption, if configured | `k8s:enc:PROVIDER:VERSION:KEY:` | `encrypt` |
//! | A compression frame, if configured; since 1.38 | `\0k8s` | `compression/format.go` (KEP-6264) |
//! | The object, as protobuf, JSON or CBOR | [`PROTOBUF`], `{` or [`CBOR`] | |
//!
//! A frame continues with an algorithm byte, the little-endian CRC-32C of all its other bytes, and
//! the body. The body of algorithm 0 is the object. That of algorithm 1 is the object's length as a
//! varint, and a raw DEFLATE stream.
//!
//! Bramble writes no frames, because every API server reads an object without one.

use std::borrow::Cow;
use std::fmt;

use flate2::{Decompress, FlushDecompress, Status};
use prost::encoding::decode_varint;

use crate::host::crc32c::{crc32c, crc32c_append};

/// The magic prefix of an object in protobuf.
pub const PROTOBUF: &[u8] = b"k8s\0";
/// The self-described CBOR tag (RFC 8949, section 3.4.6).
pub const CBOR: &[u8] = &[0xd9, 0xd9, 0xf7];
/// The prefix of a value that is encrypted at rest.
pub const ENCRYPTED: &[u8] = b"k8s:enc:";
/// The size of the largest object that is inflated. kube-apiserver has the same limit.
pub const MAX_INFLATED_BYTES: usize = 1472 << 10;

const FRAME: &[u8] = b"\0k8s";
const STORED: u8 = 0;
const DEFLATE: u8 = 1;

/// The reason why a value cannot be unwrapped. Its object exists all the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// No known key opens it. It has the prefix of this provider and key, such as `aescbc:v1:key1`.
    Encrypted(String),
    /// Its compression frame is corrupt.
    Corrupt,
    /// Its frame is intact, but is that of a later Kubernetes.
    UnknownAlgorithm(u8),
    /// It inflates to more than [`MAX_INFLATED_BYTES`].
    TooLarge,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unreadable::Encrypted(provider) => {
                write!(f, "the value is encrypted by {}", provider.escape_debug())
            }
            Unreadable::Corrupt => f.write_str("the compressed value is corrupt"),
            Unreadable::UnknownAlgorithm(number) => write!(
                f,
                "the value is compressed with algorithm {number}, which this release does not know"
            ),
            Unreadable::TooLarge => {
                write!(f, "the value inflates to more than {} KiB", MAX_INFLATED_BYTES >> 10)
            }
        }
    }
}

/// Returns the encoded object in a `stored` value. Any value without layers is returned as it is.
///
/// `decrypt` is called only for an encrypted value, and returns its plain text if the caller has
/// the key.
pub fn unwrap(
    stored: &[u8],
    decrypt: impl FnOnce() -> Option<Vec<u8>>,
) -> Result<Cow<'_, [u8]>, Unreadable> {
    let plain = match encryption_provider(stored) {
        Some(provider) => Cow::Owned(decrypt().ok_or(Unreadable::Encrypted(provider))?),
        None => Cow::Borrowed(stored),
    };
    if !is_compressed(&plain) {
        return Ok(plain);
    }
    let object = open_frame(&plain)?;
    // The API server removes each layer only once.
    if is_compressed(&object) || is_encrypted(&object) {
        return Err(Unreadable::Corrupt);
    }
    Ok(object.into())
}

/// Whether a stored value is encrypted at rest.
pub fn is_encrypted(stored: &[u8]) -> bool {
    stored.starts_with(ENCRYPTED)
}

/// Whether a value without encryption is in a compression frame.
pub fn is_compressed(plain: &[u8]) -> bool {
    plain.starts_with(FRAME)
}

/// Whether `plain` begins as a decrypted value does. With a cipher that authenticates nothing, this
/// tells the right key from another.
pub fn is_plain_text(plain: &[u8]) -> bool {
    [FRAME, PROTOBUF, b"{\"", CBOR].iter().any(|start| plain.starts_with(start))
}

/// Returns the provider, its version and the key name of an encrypted value, such as
/// `aescbc:v1:key1`.
///
/// A name may have colons, so only the API server's configuration tells for certain where it ends.
/// k3s ends its names with a time.
pub fn encryption_provider(stored: &[u8]) -> Option<String> {
    let parts = Vec::from_iter(stored.strip_prefix(ENCRYPTED)?.splitn(7, |byte| *byte == b':'));
    let joined =
        |count| Some(String::from_utf8_lossy(&parts.get(..count)?.join(&b':')).into_owned());
    let ends_with_time = |name: &String| {
        name.match_indices('-').any(|(at, _)| name[at + 1..].parse::<jiff::Timestamp>().is_ok())
    };
    [6, 5]
        .into_iter()
        .filter_map(joined)
        .find(ends_with_time)
        .or_else(|| joined(parts.len().min(3)))
}

fn open_frame(frame: &[u8]) -> Result<Vec<u8>, Unreadable> {
    let (head, rest) = frame.split_at_checked(FRAME.len() + 1).ok_or(Unreadable::Corrupt)?;
    let (checksum, body) = rest.split_first_chunk().ok_or(Unreadable::Corrupt)?;
    if u32::from_le_bytes(*checksum) != crc32c_append(crc32c(head), body) {
        return Err(Unreadable::Corrupt);
    }
    match head[FRAME.len()] {
        STORED => Ok(body.to_vec()),
        DEFLATE => inflate(body),
        other => Err(Unreadable::UnknownAlgorithm(other)),
    }
}

/// The stream must have exactly the declared length, and end with `body`.
fn inflate(mut body: &[u8]) -> Result<Vec<u8>, Unreadable> {
    let declared = decode_varint(&mut body).map_err(|_| Unreadable::Corrupt)?;
    if declared > MAX_INFLATED_BYTES as u64 {
        return Err(Unreadable::TooLarge);
    }
    // The inflater stops at the capacity. The spare byte lets it reach the end of the stream.
    let mut object = Vec::with_capacity(declared as usize + 1);
    let mut inflater = Decompress::new(false);
    let status = inflater.decompress_vec(body, &mut object, FlushDecompress::Finish);
    let is_exact = inflater.total_out() == declared && inflater.total_in() == body.len() as u64;
    match status {
        Ok(Status::StreamEnd) if is_exact => Ok(object),
        _ => Err(Unreadable::Corrupt),
    }
}

#[cfg(test)]
mod tests {
    use prost::encoding::encode_varint;

    use super::*;

    const VOLUME: &[u8] =
        include_bytes!("../../tests/compat/fixtures/kubernetes-1.38-values/volume.plain");
    const COMPRESSED_VOLUME: &[u8] =
        include_bytes!("../../tests/compat/fixtures/kubernetes-1.38-values/volume.compressed");
    const LARGEST: &[u8] =
        include_bytes!("../../tests/compat/fixtures/kubernetes-1.38-values/largest.compressed");
    const TINY: &[u8] =
        include_bytes!("../../tests/compat/fixtures/kubernetes-1.38-values/tiny.compressed");
    const HEADER_BYTES: usize = 9;

    fn without_keys(stored: &[u8]) -> Result<Vec<u8>, Unreadable> {
        unwrap(stored, || None).map(Cow::into_owned)
    }

    fn frame(algorithm: u8, body: &[u8]) -> Vec<u8> {
        let checksum = crc32c(&[FRAME, &[algorithm], body].concat());
        [FRAME, &[algorithm], &checksum.to_le_bytes(), body].concat()
    }

    #[test]
    fn frames_of_kubernetes_give_their_objects() {
        assert_eq!(without_keys(COMPRESSED_VOLUME).unwrap(), VOLUME);
        assert_eq!(without_keys(VOLUME).unwrap(), VOLUME);
        assert_eq!(without_keys(LARGEST).unwrap().len(), MAX_INFLATED_BYTES);
        assert_eq!(TINY, frame(STORED, br#"{"kind":"Cart"}"#));
        assert_eq!(without_keys(TINY).unwrap(), br#"{"kind":"Cart"}"#);
    }

    #[test]
    fn encryption_is_outside_the_frame() {
        let stored = b"k8s:enc:aescbc:v1:one:...";
        assert_eq!(unwrap(stored, || Some(COMPRESSED_VOLUME.to_vec())).unwrap(), VOLUME);
        assert_eq!(without_keys(stored), Err(Unreadable::Encrypted("aescbc:v1:one".into())));
    }

    #[test]
    fn any_changed_or_missing_byte_is_corruption() {
        for at in FRAME.len()..COMPRESSED_VOLUME.len() {
            let mut changed = COMPRESSED_VOLUME.to_vec();
            changed[at] ^= 1;
            assert_eq!(without_keys(&changed), Err(Unreadable::Corrupt));
            assert_eq!(without_keys(&COMPRESSED_VOLUME[..at]), Err(Unreadable::Corrupt));
        }
    }

    #[test]
    fn intact_frame_must_keep_the_format_and_the_limit() {
        let mut stream = &LARGEST[HEADER_BYTES..];
        decode_varint(&mut stream).unwrap();
        let declaring = |length: usize, stream: &[u8]| {
            let mut body = Vec::new();
            encode_varint(length as u64, &mut body);
            frame(DEFLATE, &[&body, stream].concat())
        };
        assert_eq!(declaring(MAX_INFLATED_BYTES, stream), LARGEST);
        for (stored, expected) in [
            (declaring(MAX_INFLATED_BYTES + 1, stream), Unreadable::TooLarge),
            (declaring(usize::MAX, stream), Unreadable::TooLarge),
            (declaring(MAX_INFLATED_BYTES - 1, stream), Unreadable::Corrupt),
            (declaring(10, stream), Unreadable::Corrupt),
            (declaring(MAX_INFLATED_BYTES, &stream[..stream.len() - 1]), Unreadable::Corrupt),
            (declaring(MAX_INFLATED_BYTES, &[stream, b"x"].concat()), Unreadable::Corrupt),
            (frame(DEFLATE, b""), Unreadable::Corrupt),
            (frame(STORED, TINY), Unreadable::Corrupt),
            (frame(2, VOLUME), Unreadable::UnknownAlgorithm(2)),
        ] {
            assert_eq!(without_keys(&stored), Err(expected));
        }
    }
}
