//! Answers in each of etcdctl's formats. What an answer does not have a format for, etcdctl refuses after it has asked, and so do we.

mod cluster;
mod kv;
mod lease;
mod listing;
mod snapshot;

use prost::Message;

pub use cluster::{Changed, Checked, Hashes, Health, Moved, States};
pub use lease::{Revoked, TimeToLive};
pub use listing::Listing;

use super::page::{Page, Table};
use crate::json::Json;
use crate::pb::etcdserverpb::ResponseHeader;

/// Something that can be shown.
pub trait Answer {
    /// For people.
    fn simple(&self, page: &mut Page);

    /// A line for each field. False: there is no such format.
    fn fields(&self, page: &mut Page) -> bool;

    /// JSON, with `hex` ids in hexadecimal where etcdctl has them so.
    fn json(&self, hex: bool) -> Json;

    /// The bytes of the wire.
    fn protobuf(&self) -> Option<Vec<u8>>;

    /// A table.
    fn table(&self) -> Option<Table> {
        None
    }
}

/// The header of an answer, which is there whenever it comes from an etcd.
fn header_json(header: &Option<ResponseHeader>) -> Json {
    header.as_ref().map_or(Json::Null, |header| Json::filled(header_fields(header)))
}

fn header_fields(header: &ResponseHeader) -> [(&'static str, Json); 4] {
    [
        ("cluster_id", header.cluster_id.into()),
        ("member_id", header.member_id.into()),
        ("revision", header.revision.into()),
        ("raft_term", header.raft_term.into()),
    ]
}

/// The header's fields beside those of the answer itself, which are all there.
fn beside_header(header: &Option<ResponseHeader>, own: impl IntoIterator<Item = (&'static str, Json)>) -> Json {
    let Json::Map(mut fields) = header_json(header) else { return Json::Map(own.into_iter().collect()) };
    fields.extend(own);
    Json::Map(fields)
}

fn header_lines(header: &Option<ResponseHeader>, page: &mut Page) {
    let header = header.unwrap_or_default();
    page.field("ClusterID", id(header.cluster_id, page.hex));
    page.field("MemberID", id(header.member_id, page.hex));
    if header.revision > 0 {
        page.field("Revision", header.revision);
    }
    page.field("RaftTerm", header.raft_term);
}

fn id(id: u64, hex: bool) -> String {
    if hex { format!("{id:x}") } else { id.to_string() }
}

fn lease(id: i64, hex: bool) -> String {
    if hex { lease_id(id) } else { id.to_string() }
}

/// A lease's id as commands take it: sixteen places, of which a negative one's sign takes the first.
pub fn lease_id(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

fn encoded(message: &impl Message) -> Option<Vec<u8>> {
    Some(message.encode_to_vec())
}
