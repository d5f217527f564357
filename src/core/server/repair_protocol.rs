//! The peer requests of a member that waits at startup: it compares logs, and fetches a peer's
//! state.
//!
//! The field numbers are unused in `PeerQuestion` and `PeerAnswer`, so a release before 0.4
//! responds with no fields.

use bytes::Bytes;
use prost::Message;

use crate::host::crc32c::crc32c;
use crate::raft::{Entry, Index, LogId, Term};

#[derive(Clone, PartialEq, Message)]
pub(super) struct RepairRequest {
    #[prost(message, optional, tag = "120")]
    pub log: Option<LogQuery>,
    #[prost(message, optional, tag = "121")]
    pub chunk: Option<ChunkRequest>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RepairResponse {
    #[prost(message, optional, tag = "120")]
    pub log: Option<LogReport>,
    #[prost(message, optional, tag = "121")]
    pub chunk: Option<Chunk>,
}

/// Describes the waiting sender, and asks for a [`LogReport`].
#[derive(Clone, PartialEq, Message)]
pub(super) struct LogQuery {
    /// The name of its [`WaitState`](super::waiting::WaitState).
    #[prost(string, tag = "1")]
    pub state: String,
    #[prost(uint64, tag = "2")]
    pub last_index: u64,
    #[prost(uint64, tag = "3")]
    pub commit_index: u64,
    /// The committed entry after which the sender's WAL begins. Without a leader, the recipient may
    /// hold it unapplied.
    #[prost(message, optional, tag = "4")]
    pub base: Option<EntryDigest>,
}

/// The Raft log of a running member.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct LogReport {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(message, required, tag = "2")]
    pub last: EntryDigest,
    #[prost(message, required, tag = "3")]
    pub applied: EntryDigest,
    /// Its entry at [`LogQuery::last_index`], if it holds one.
    #[prost(message, optional, tag = "4")]
    pub at_last: Option<EntryDigest>,
    /// Its entry at [`LogQuery::commit_index`], if it holds one.
    #[prost(message, optional, tag = "5")]
    pub at_commit: Option<EntryDigest>,
}

impl LogReport {
    /// Whether a member may have such a log.
    pub fn is_in_range(&self) -> bool {
        Term(self.term).is_in_range()
            && self.last.id().is_in_range()
            && self.applied.id().is_in_range()
    }
}

/// Asks for the next part of a snapshot stream, or again for the last part.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct ChunkRequest {
    /// A random number. A new one, with offset 0, starts a transfer.
    #[prost(uint64, tag = "1")]
    pub transfer: u64,
    #[prost(uint64, tag = "2")]
    pub offset: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Chunk {
    /// The last entry that the snapshot covers.
    #[prost(message, required, tag = "1")]
    pub applied: EntryDigest,
    /// Empty at the end of the stream.
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

/// Identifies an entry even across two histories, in which a term and an index can repeat.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct EntryDigest {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The CRC-32C of its data, unless that has been compacted.
    #[prost(fixed32, optional, tag = "3")]
    pub checksum: Option<u32>,
}

impl EntryDigest {
    pub fn of(entry: &Entry) -> EntryDigest {
        EntryDigest { checksum: Some(crc32c(&entry.data)), ..EntryDigest::compacted(entry.id) }
    }

    pub fn compacted(id: LogId) -> EntryDigest {
        EntryDigest { term: id.term.0, index: id.index.0, checksum: None }
    }

    pub fn id(self) -> LogId {
        LogId { term: Term(self.term), index: Index(self.index) }
    }

    pub fn matches(self, other: EntryDigest) -> bool {
        self.id() == other.id()
            && self.checksum.zip(other.checksum).is_none_or(|(own, other)| own == other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::{PeerAnswer, PeerQuestion};

    #[test]
    fn encoding_is_fixed_and_empty_to_an_earlier_release() {
        let entry = EntryDigest { term: 1, index: 2, checksum: Some(3) };
        let log = LogQuery { state: "clone".into(), last_index: 4, commit_index: 5, base: None };
        let request =
            RepairRequest { log: Some(log), chunk: Some(ChunkRequest { transfer: 6, offset: 7 }) }
                .encode_to_vec();
        assert_eq!(
            request,
            b"\xc2\x07\x0b\x0a\x05clone\x10\x04\x18\x05\xca\x07\x04\x08\x06\x10\x07"
        );
        assert_eq!(PeerQuestion::decode(&request[..]), Ok(PeerQuestion::default()));
        let log = LogReport { term: 8, ..LogReport::default() };
        let response = RepairResponse {
            log: Some(log),
            chunk: Some(Chunk { applied: entry, data: "x".into() }),
        }
        .encode_to_vec();
        assert_eq!(response, b"\xc2\x07\x06\x08\x08\x12\0\x1a\0\xca\x07\x0e\x0a\x09\x08\x01\x10\x02\x1d\x03\0\0\0\x12\x01x");
        assert_eq!(PeerAnswer::decode(&response[..]), Ok(PeerAnswer::default()));
    }

    #[test]
    fn report_with_a_counter_near_its_end_is_out_of_range() {
        let valid = LogReport { term: 8, ..LogReport::default() };
        assert!(valid.is_in_range());
        assert!(!LogReport { term: u64::MAX, ..valid }.is_in_range());
        for (term, index) in [(u64::MAX, 1), (1, u64::MAX)] {
            let entry = EntryDigest { term, index, checksum: None };
            assert!(!LogReport { last: entry, ..valid }.is_in_range());
            assert!(!LogReport { applied: entry, ..valid }.is_in_range());
        }
    }
}
