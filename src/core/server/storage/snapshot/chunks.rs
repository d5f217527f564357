//! Serves a snapshot in chunks, to a member that fetches it with peer requests.

use std::io::Read;

use super::send::SnapshotReader;
use crate::error::Error;
use crate::server::repair_protocol::{Chunk, EntryDigest};

/// The size of a chunk. Each costs a connection, and must arrive within the transport's timeout on a slow link.
const CHUNK_BYTES: usize = 512 << 10;

/// A snapshot stream that can repeat its last chunk, whose response may have been lost.
pub(in crate::server) struct ChunkedSnapshot {
    /// `None` after the end or an error, so that the store can prune its index again.
    reader: Option<SnapshotReader>,
    last: Chunk,
    /// The offset of `last` in the stream.
    offset: u64,
}

impl ChunkedSnapshot {
    pub fn new(reader: SnapshotReader, applied: EntryDigest) -> ChunkedSnapshot {
        ChunkedSnapshot { reader: Some(reader), last: Chunk { applied, ..Chunk::default() }, offset: 0 }
    }

    /// The chunk at `offset`, which must be the next or the last one. Blocks on the disk.
    pub fn read(&mut self, offset: u64) -> Result<Chunk, Error> {
        if let Some(mut reader) = self.reader.take_if(|_| offset == self.offset + self.last.data.len() as u64) {
            let mut data = Vec::with_capacity(CHUNK_BYTES);
            reader.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut data).map_err(|_| Error::Corrupt)?;
            self.reader = (!data.is_empty()).then_some(reader);
            self.last.data = data.into();
            self.offset = offset;
        }
        // A stream is never empty, so this is the state after a failed first read.
        let has_failed = self.offset == 0 && self.last.data.is_empty();
        if offset == self.offset && !has_failed { Ok(self.last.clone()) } else { Err(Error::Compacted) }
    }
}
