//! Compares the log entries that members name in their repair requests and responses.

use crate::host::crc32c::crc32c;
use crate::pb::peerpb::{Chunk, EntryDigest, LogReport};
use crate::raft::{Entry, Index, LogId, Term};

impl Chunk {
    pub(crate) fn applied(&self) -> EntryDigest {
        self.applied.unwrap_or_default()
    }
}

impl LogReport {
    pub(crate) fn last(&self) -> EntryDigest {
        self.last.unwrap_or_default()
    }

    pub(crate) fn applied(&self) -> EntryDigest {
        self.applied.unwrap_or_default()
    }

    /// Whether a member may have such a log.
    pub(crate) fn is_in_range(&self) -> bool {
        Term(self.term).is_in_range()
            && self.last().id().is_in_range()
            && self.applied().id().is_in_range()
    }
}

impl EntryDigest {
    pub(crate) fn of(entry: &Entry) -> EntryDigest {
        EntryDigest { checksum: Some(crc32c(&entry.data)), ..EntryDigest::compacted(entry.id) }
    }

    pub(crate) fn compacted(id: LogId) -> EntryDigest {
        EntryDigest { term: id.term.0, index: id.index.0, checksum: None }
    }

    pub(crate) fn id(self) -> LogId {
        LogId { term: Term(self.term), index: Index(self.index) }
    }

    pub(crate) fn matches(self, other: EntryDigest) -> bool {
        self.id() == other.id()
            && self.checksum.zip(other.checksum).is_none_or(|(own, other)| own == other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_with_a_counter_near_its_end_is_out_of_range() {
        let valid = LogReport { term: 8, ..LogReport::default() };
        assert!(valid.is_in_range());
        assert!(!LogReport { term: u64::MAX, ..valid }.is_in_range());
        for (term, index) in [(u64::MAX, 1), (1, u64::MAX)] {
            let entry = EntryDigest { term, index, checksum: None };
            assert!(!LogReport { last: Some(entry), ..valid }.is_in_range());
            assert!(!LogReport { applied: Some(entry), ..valid }.is_in_range());
        }
    }
}
