//! Serves a snapshot in chunks, to a member that fetches it with peer requests.

use std::io::{self, Read};

use super::send::SnapshotReader;
use crate::error::{Error, Fault};
use crate::pb::peerpb::{Chunk, EntryDigest};

/// The size of a chunk. Each costs a connection, and must arrive within the transport's timeout on
/// a slow link.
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
        ChunkedSnapshot {
            reader: Some(reader),
            last: Chunk { applied: Some(applied), ..Chunk::default() },
            offset: 0,
        }
    }

    /// The chunk at `offset`, which must be the next or the last one. Blocks on the disk.
    pub fn read(&mut self, offset: u64) -> Result<Chunk, Error> {
        if let Some(mut reader) =
            self.reader.take_if(|_| offset == self.offset + self.last.data.len() as u64)
        {
            let mut data = Vec::with_capacity(CHUNK_BYTES);
            reader
                .by_ref()
                .take(CHUNK_BYTES as u64)
                .read_to_end(&mut data)
                .map_err(report_read_error)?;
            self.reader = (!data.is_empty()).then_some(reader);
            self.last.data = data.into();
            self.offset = offset;
        }
        // A stream is never empty, so this is the state after a failed first read.
        let has_failed = self.offset == 0 && self.last.data.is_empty();
        if offset == self.offset && !has_failed {
            Ok(self.last.clone())
        } else {
            Err(Error::Compacted)
        }
    }
}

/// Logs the cause of a failed read, which the peer protocol cannot carry, and returns the error for
/// the peer.
fn report_read_error(error: io::Error) -> Error {
    log::warn!(error:% = error; "cannot read the state for a member that repairs itself");
    match error.downcast::<Fault>() {
        Ok(fault) if fault.is_corruption() => Error::Corrupt,
        // A new transfer may succeed: a Raft snapshot may have replaced the store, for example.
        Ok(_) | Err(_) => Error::Unhealthy,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn only_corruption_is_reported_as_corrupt() {
        let path = Path::new("db");
        let unreadable = |errno| Fault::unreadable(path, &io::Error::from_raw_os_error(errno));
        for (fault, expected) in [
            (Fault::corrupt_file(path, 4096, "wrong checksum"), Error::Corrupt),
            (unreadable(libc::EIO), Error::Corrupt),
            (unreadable(libc::ENOMEM), Error::Unhealthy),
            (Fault::new("a newer snapshot was installed"), Error::Unhealthy),
        ] {
            let cause = fault.to_string();
            assert_eq!(report_read_error(io::Error::other(fault)), expected, "{cause}");
        }
    }
}
