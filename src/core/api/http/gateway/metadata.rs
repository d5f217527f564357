//! The gRPC metadata and timeout of a gateway request, taken from its headers as grpc-gateway does.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, header};

use crate::grpc::metadata::{Metadata, decode_binary, parse_timeout};
use crate::grpc::{Code, Status};

const AUTHORIZATION: &str = "authorization";

/// `Authorization`, `Grpc-Timeout`, and every `Grpc-Metadata-*` header without its prefix.
///
/// It has no `Debug`, because it holds the caller's token.
#[derive(Default)]
pub struct HeaderMetadata {
    /// Values are copies, because a header value would keep the connection's read buffer alive.
    entries: Vec<(Box<str>, Bytes)>,
    pub(super) timeout: Option<Duration>,
}

impl HeaderMetadata {
    /// Reads the headers of an ordinary request. Text values outside printable ASCII are skipped.
    ///
    /// # Errors
    /// The timeout or a binary value is malformed.
    pub fn parse(headers: &HeaderMap) -> Result<HeaderMetadata, Status> {
        let invalid = |text: String| Status::new(Code::InvalidArgument, text);
        let mut metadata = HeaderMetadata::default();
        if let Some(value) = headers.get("grpc-timeout").filter(|value| !value.is_empty()) {
            let text = String::from_utf8_lossy(value.as_bytes());
            let timeout = parse_timeout(&text)
                .map_err(|_| invalid(format!("invalid grpc-timeout: {text}")))?;
            metadata.timeout = (!timeout.is_zero()).then_some(timeout);
        }
        for (name, value) in headers {
            let key = if name == AUTHORIZATION {
                Some(AUTHORIZATION)
            } else {
                name.as_str().strip_prefix("grpc-metadata-")
            };
            let Some(key) = key else { continue };
            if key.ends_with("-bin") && decode_binary(value.as_bytes()).is_none() {
                return Err(invalid(format!("invalid binary header {name}: illegal base64 data")));
            }
            if value.as_bytes().iter().all(|byte| matches!(byte, b' '..=b'~')) {
                metadata.entries.push((key.into(), Bytes::copy_from_slice(value.as_bytes())));
            }
        }
        Ok(metadata)
    }

    /// Reads the headers of a WebSocket handshake. A browser cannot set `Authorization` there, so
    /// the token may be in the cookie `token` or in `Sec-WebSocket-Protocol: Bearer, TOKEN`.
    ///
    /// # Errors
    /// As [`HeaderMetadata::parse`].
    pub(super) fn parse_websocket(headers: &HeaderMap) -> Result<HeaderMetadata, Status> {
        let texts =
            |name| headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
        let mut cookies = texts(header::COOKIE).flat_map(|cookies| cookies.split(';'));
        let in_cookie = cookies
            .find_map(|cookie| Some(cookie.trim().strip_prefix("token=")?.trim_matches('"')));
        let in_protocol = texts(header::SEC_WEBSOCKET_PROTOCOL)
            .find_map(|list| Some(list.split_once("Bearer,")?.1.trim()));
        let mut metadata = HeaderMetadata::parse(headers)?;
        if let Some(token) = in_cookie.or(in_protocol) {
            metadata
                .entries
                .insert(0, (AUTHORIZATION.into(), Bytes::copy_from_slice(token.as_bytes())));
        }
        Ok(metadata)
    }
}

impl Metadata for HeaderMetadata {
    fn get(&self, key: &str) -> Option<&[u8]> {
        self.entries.iter().find(|(name, _)| **name == *key).map(|(_, value)| &**value)
    }
}
