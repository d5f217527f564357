//! Prints responses in each of etcdctl's output formats. As in etcdctl, an unsupported format is
//! reported only after the request was made.

mod auth;
mod cluster;
mod json;
mod kv;
mod lease;
mod listing;
mod snapshot;

use bramble_core::pb::etcdserverpb::ResponseHeader;
use prost::Message;

pub use auth::{Acknowledged, RoleDetails, UserDetails};
pub use cluster::{
    HashReport, Health, HealthReport, LeaderTransfer, MembershipChange, StatusReport,
};
pub use lease::{Revoked, TimeToLive};
pub use listing::Listing;

use super::output::{Output, Table};

/// A response that can be printed.
pub trait Printable {
    /// Writes the human-readable `simple` format. The default is the rows of the table, as
    /// comma-separated lines.
    fn simple(&self, out: &mut Output) {
        for row in self.table().expect("a response without a table implements `simple`").rows {
            out.line(row.join(", "));
        }
    }

    /// Writes the `fields` format, one line per field. Returns false if it is unsupported.
    fn fields(&self, _out: &mut Output) -> bool {
        false
    }

    /// Writes the `json` format.
    fn json(&self, out: &mut Output);

    /// Returns the `protobuf` format, or `None` if it is unsupported.
    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    /// Returns the `table` format, or `None` if it is unsupported.
    fn table(&self) -> Option<Table> {
        None
    }
}

fn header_lines(header: &Option<ResponseHeader>, out: &mut Output) {
    let header = header.unwrap_or_default();
    out.field("ClusterID", id(header.cluster_id, out.hex));
    out.field("MemberID", id(header.member_id, out.hex));
    if header.revision > 0 {
        out.field("Revision", header.revision);
    }
    out.field("RaftTerm", header.raft_term);
}

fn id(id: u64, hex: bool) -> String {
    if hex { format!("{id:x}") } else { id.to_string() }
}

fn lease(id: i64, hex: bool) -> String {
    if hex { lease_id(id) } else { id.to_string() }
}

/// Formats a lease id like Go's `%016x`: 16 characters, including the sign of a negative id.
pub fn lease_id(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

fn encoded(message: &impl Message) -> Option<Vec<u8>> {
    Some(message.encode_to_vec())
}
