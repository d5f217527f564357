//! A request of the v2 API, as etcd 3.4 and 3.5 log it.

use bytes::Bytes;
use prost::Message;

use super::members::{MemberJson, parse_id};
use crate::raft::MemberId;

/// A request of the v2 API, as it is logged.
#[derive(Message)]
pub struct Request {
    #[prost(string, tag = "2")]
    pub method: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    value: Bytes,
    #[prost(bool, tag = "5")]
    pub is_directory: bool,
    #[prost(bytes = "bytes", tag = "6")]
    expected_value: Bytes,
    #[prost(uint64, tag = "7")]
    expected_index: u64,
    #[prost(bool, optional, tag = "8")]
    must_exist: Option<bool>,
    /// The expiry of the written key, in nanoseconds since 1970; 0 for none.
    #[prost(int64, tag = "9")]
    pub expiration: i64,
    #[prost(bool, tag = "12")]
    pub is_recursive: bool,
    /// In a `SYNC`, the time up to which keys expire, in nanoseconds since 1970.
    #[prost(int64, tag = "15")]
    pub time: i64,
    #[prost(bool, tag = "17")]
    is_refresh: bool,
}

impl Request {
    /// Whether `name` is the method of a v2 request.
    pub fn is_method(name: &[u8]) -> bool {
        matches!(name, b"PUT" | b"POST" | b"DELETE" | b"QGET" | b"SYNC")
    }

    /// Whether the request depends on the key's value or index.
    pub fn compares(&self) -> bool {
        !self.expected_value.is_empty() || self.expected_index != 0
    }

    /// Whether a write succeeds if its path does not exist.
    pub fn creates(&self) -> bool {
        self.must_exist != Some(true) && !self.compares() && !self.is_refresh
    }

    /// Whether a write succeeds if its path is a key.
    pub fn replaces(&self) -> bool {
        self.must_exist != Some(false) && !self.compares()
    }

    /// Whether a write succeeds if its path is a directory, whose expiry it then sets.
    pub fn updates_directory(&self) -> bool {
        self.must_exist == Some(true) && !self.compares() && self.value.is_empty()
    }

    /// The name and client URLs that this request publishes for a member, if it does so.
    pub fn member_attributes(&self) -> Option<(MemberId, MemberJson)> {
        let id = str::from_utf8(&self.path).ok()?.strip_circumfix("/0/members/", "/attributes")?;
        parse_id(id).zip(MemberJson::parse(&self.value)).filter(|_| self.method == "PUT")
    }
}
