//! Collects and validates the header fields of a request (RFC 9113 §8.2, §8.3).

use bytes::Bytes;

use super::hpack::Field;

/// Maximum fields per request. No client needs more, and the `http` crate's `HeaderMap` cannot hold
/// 24,577.
const MAX_FIELDS: usize = 1000;

/// The header fields of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHeaders {
    /// `:method`
    pub method: Bytes,
    /// `:scheme`
    pub scheme: Bytes,
    /// `:authority`. Not validated, because clients send socket paths and other non-authorities.
    pub authority: Option<Bytes>,
    /// `:path`
    pub path: Bytes,
    /// The regular fields, in order. Names are lowercase.
    pub fields: Vec<Field>,
    /// The header list size in bytes, with 32 bytes of overhead per field (RFC 9113 §6.5.2).
    pub size: usize,
    /// The value of `content-length`, if present.
    pub content_length: Option<u64>,
}

impl RequestHeaders {
    /// The first value of a field.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.fields.iter().find(|field| field.name == name.as_bytes()).map(|field| &*field.value)
    }
}

/// The result of validating a request's header block.
#[derive(Debug, PartialEq, Eq)]
pub enum HeadersResult {
    Valid(RequestHeaders),
    /// The header list exceeds the size limit or [`MAX_FIELDS`].
    TooLarge,
    /// The request is malformed (RFC 9113 §8.1.1).
    Malformed,
}

/// Validates fields as they are decoded. Stores no more once the request is too large or malformed.
#[derive(Default)]
pub struct HeadersBuilder {
    headers: RequestHeaders,
    /// Whether `:method`, `:scheme`, `:authority` and `:path` have been seen.
    seen: [bool; 4],
    limit: usize,
    is_too_large: bool,
    is_malformed: bool,
}

impl HeadersBuilder {
    /// Accepts a header list of at most `limit` bytes (SETTINGS_MAX_HEADER_LIST_SIZE).
    pub fn new(limit: usize) -> HeadersBuilder {
        HeadersBuilder { limit, ..HeadersBuilder::default() }
    }

    /// Adds the next field.
    pub fn push(&mut self, field: Field) {
        self.headers.size = self.headers.size.saturating_add(field.size());
        self.is_too_large |= self.headers.size > self.limit;
        self.is_too_large |= self.headers.fields.len() == MAX_FIELDS;
        if self.is_too_large || self.is_malformed {
            return;
        }
        let is_valid = match &*field.name {
            [b':', ..] => self.push_pseudo(&field),
            _ => self.push_regular(field),
        };
        self.is_malformed = !is_valid;
    }

    fn push_pseudo(&mut self, Field { name, value }: &Field) -> bool {
        let headers = &mut self.headers;
        let (at, slot) = match &**name {
            b":method" => (0, &mut headers.method),
            b":scheme" => (1, &mut headers.scheme),
            b":authority" => (2, headers.authority.insert(Bytes::new())),
            b":path" => (3, &mut headers.path),
            _ => return false,
        };
        *slot = value.clone();
        let is_first = !std::mem::replace(&mut self.seen[at], true);
        is_first && headers.fields.is_empty() && is_value(value)
    }

    fn push_regular(&mut self, field: Field) -> bool {
        let Field { name, value } = &field;
        let is_valid = match &**name {
            // Connection-specific fields are forbidden (RFC 9113 §8.2.2).
            b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding"
            | b"upgrade" => false,
            b"te" => value == "trailers",
            b"content-length" => {
                let length = std::str::from_utf8(value)
                    .ok()
                    .filter(|text| text.bytes().all(|digit| digit.is_ascii_digit()));
                let length = length.and_then(|text| text.parse().ok());
                let is_first =
                    self.headers.content_length.is_none() || self.headers.content_length == length;
                self.headers.content_length = length;
                length.is_some() && is_first
            }
            _ => !name.is_empty() && name.iter().all(|byte| is_name(*byte)),
        };
        let is_valid = is_valid && is_value(value);
        self.headers.fields.push(field);
        is_valid
    }

    /// Checks that the required pseudo-headers are present, and returns the result.
    pub fn finish(self) -> HeadersResult {
        let [method, scheme, _, path] = self.seen;
        let is_complete = method && scheme && path && !self.headers.path.is_empty();
        if self.is_too_large {
            HeadersResult::TooLarge
        } else if self.is_malformed || !is_complete {
            HeadersResult::Malformed
        } else {
            HeadersResult::Valid(self.headers)
        }
    }
}

/// Whether `byte` is legal in a field name, a lowercase token (RFC 9110 §5.6.2, RFC 9113 §8.2).
fn is_name(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

/// Whether `value` is a legal field value: no control characters except tab.
fn is_value(value: &[u8]) -> bool {
    value.iter().all(|byte| *byte == b'\t' || !byte.is_ascii_control())
}
