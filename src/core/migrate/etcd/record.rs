//! Reads the records of etcd's WAL files, one at a time.
//!
//! A frame is 8 little-endian bytes, a record, and padding to a multiple of 8. The low 56 bits give
//! the record's length, and the next 3 the padding's. A length of 0 ends a file. A record's CRC-32C
//! covers its data and that of all earlier records.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use prost::encoding::decode_varint;

use crate::error::Fault;
use crate::host::crc32c;
use crate::raft::{Entry, EntryKind, HardState, Index, LogId, MemberId, Term};
use crate::wal::Identity;

const FRAME_HEADER_BYTES: u64 = 8;
/// Largest record that is read. etcd recommends requests of at most 10 MiB.
const MAX_RECORD_BYTES: u64 = 256 << 20;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;
/// Size of a read from a WAL file.
const CHUNK_BYTES: usize = 64 << 10;
/// Enough bytes for a frame's header and for its record up to the data.
const PREFIX_BYTES: usize = 32;
/// Highest term or index. The rest of the range stays free, so that neither overflows.
pub const MAX_LOG_NUMBER: u64 = 1 << 62;

// Record types.
const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const HARD_STATE: u64 = 3;
const CRC_SEED: u64 = 4;
const SNAPSHOT: u64 = 5;

#[derive(Message)]
struct RecordMessage {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Message)]
struct MetadataMessage {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

#[derive(Message)]
struct EntryMessage {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

#[derive(Message)]
struct HardStateMessage {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    vote: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

#[derive(Message)]
struct SnapshotMessage {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// The contents of a record.
pub enum Record {
    Metadata(Identity),
    /// An entry whose data is in etcd's encoding.
    Entry(Entry),
    HardState(HardState),
    /// The last entry of a Raft snapshot that the member took or received.
    Snapshot(LogId),
}

/// The place of a record, from which reading can resume. Positions sort in the order in which etcd
/// wrote them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Index into the list of files.
    pub file: usize,
    offset: u64,
    /// The running checksum before the record.
    crc: u32,
}

/// A cursor over the records of consecutive WAL files.
pub struct Reader<'a> {
    files: &'a [PathBuf],
    file: BufReader<File>,
    file_bytes: u64,
    at: Position,
}

impl<'a> Reader<'a> {
    /// Starts at `at`, which is the default position or one that [`Reader::next`] returned.
    pub fn open(files: &'a [PathBuf], at: Position) -> Result<Reader<'a>, Fault> {
        let path = &files[at.file];
        let open = || {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(at.offset))?;
            Ok(Reader {
                files,
                file_bytes: file.metadata()?.len(),
                file: BufReader::with_capacity(CHUNK_BYTES, file),
                at,
            })
        };
        open().map_err(|error: io::Error| Fault::io("open", path, &error))
    }

    /// Returns the next record, or `None` at the end of the WAL. An interrupted last write counts
    /// as the end.
    ///
    /// # Errors
    /// If a file is unreadable or corrupt.
    pub fn next(&mut self) -> Result<Option<(Position, Record)>, Fault> {
        loop {
            let at = self.at;
            let Some((message, frame_bytes)) = self.read_frame()? else {
                if self.is_in_last_file() {
                    return self.check_rest_is_unsynced().map(|()| None);
                }
                *self = Reader::open(
                    self.files,
                    Position { file: at.file + 1, offset: 0, crc: at.crc },
                )?;
                continue;
            };
            let is_seed = message.kind == CRC_SEED;
            let crc = message.crc;
            if is_seed && at.crc != 0 && at.crc != crc {
                return Err(self.corrupt("it does not continue the checksum of the previous file"));
            }
            let unknown = || self.corrupt("a record is malformed or of an unknown type");
            let record = if is_seed { None } else { Some(decode(message).ok_or_else(unknown)?) };
            self.at = Position { offset: at.offset + frame_bytes, crc, ..at };
            if let Some(record) = record {
                return Ok(Some((at, record)));
            }
        }
    }

    /// Whether the file ends at the current position. etcd preallocates the file that it appends
    /// to.
    pub fn is_at_end_of_file(&self) -> bool {
        self.at.offset == self.file_bytes
    }

    /// A fault for a defect at the current position.
    pub fn corrupt(&self, cause: &str) -> Fault {
        Fault::new(format!(
            "{} is corrupt at byte {}: {cause}",
            self.path().display(),
            self.at.offset
        ))
    }

    /// Returns a record with a valid checksum and the length of its frame, or `None` at the end of
    /// the file's records.
    fn read_frame(&mut self) -> Result<Option<(RecordMessage, u64)>, Fault> {
        let Some(remaining) = self.file_bytes.checked_sub(self.at.offset + FRAME_HEADER_BYTES)
        else {
            return Ok(None);
        };
        let mut header = [0; 8];
        self.read(&mut header)?;
        let (length, padding) = frame_lengths(header);
        if header == [0; 8] {
            return Ok(None);
        }
        if length > MAX_RECORD_BYTES {
            return Err(self.corrupt("a record is longer than 256 MiB"));
        }
        if length + padding > remaining {
            return if self.is_in_last_file() {
                Ok(None)
            } else {
                Err(self.corrupt("a record is cut short"))
            };
        }
        let mut frame = vec![0; (length + padding) as usize];
        self.read(&mut frame)?;
        let frame = Bytes::from(frame);
        let is_intact = |record: &RecordMessage| {
            record.kind == CRC_SEED
                || record.crc == crc32c::crc32c_append(self.at.crc, &record.data)
        };
        match RecordMessage::decode(frame.slice(..length as usize)).ok().filter(is_intact) {
            Some(record) => Ok(Some((record, FRAME_HEADER_BYTES + length + padding))),
            None if self.is_in_last_file()
                && has_blank_sector(&frame, self.at.offset + FRAME_HEADER_BYTES) =>
            {
                Ok(None)
            }
            None => Err(self.corrupt("a record has a wrong checksum")),
        }
    }

    /// Fails if the data after the last readable record cannot be the remains of one interrupted
    /// write.
    ///
    /// A write consists of entries followed by a hard state, and etcd syncs it before it starts the
    /// next. Any record after such a pair therefore proves that the unreadable part had been
    /// synced, and may have been acknowledged.
    fn check_rest_is_unsynced(&self) -> Result<(), Fault> {
        let blank = vec![0; CHUNK_BYTES];
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut offset = self.at.offset;
        let mut previous = [0; 2];
        while offset + PREFIX_BYTES as u64 <= self.file_bytes {
            let chunk = &mut chunk[..(self.file_bytes - offset).min(CHUNK_BYTES as u64) as usize];
            self.file
                .get_ref()
                .read_exact_at(chunk, offset)
                .map_err(|error| Fault::io("read", self.path(), &error))?;
            let mut at = if *chunk == blank[..chunk.len()] { chunk.len() as u64 } else { 0 };
            while at + PREFIX_BYTES as u64 <= chunk.len() as u64 {
                let Some((kind, frame_bytes)) = recognise_frame(&chunk[at as usize..]) else {
                    at += FRAME_HEADER_BYTES;
                    continue;
                };
                if previous == [ENTRY, HARD_STATE] {
                    return Err(self.corrupt("a record is unreadable, and later writes follow it"));
                }
                previous = [previous[1], kind];
                at += frame_bytes;
            }
            offset += at;
        }
        Ok(())
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<(), Fault> {
        self.file.read_exact(buffer).map_err(|error| Fault::io("read", self.path(), &error))
    }

    fn path(&self) -> &'a Path {
        &self.files[self.at.file]
    }

    fn is_in_last_file(&self) -> bool {
        self.at.file + 1 == self.files.len()
    }
}

/// The lengths of a frame's record and padding, in bytes.
fn frame_lengths(header: [u8; 8]) -> (u64, u64) {
    let padding = if header[7] & 0x80 == 0 { 0 } else { header[7] & 7 };
    (u64::from_le_bytes(header) & ((1 << 56) - 1), padding.into())
}

/// Whether the share of `bytes` in some sector is all zero, as in a torn write. `bytes` start at
/// `offset` of their file.
fn has_blank_sector(bytes: &[u8], offset: u64) -> bool {
    let (first, rest) =
        bytes.split_at(bytes.len().min((SECTOR_BYTES - offset % SECTOR_BYTES) as usize));
    std::iter::once(first)
        .chain(rest.chunks(SECTOR_BYTES as usize))
        .any(|share| share.iter().all(|byte| *byte == 0))
}

/// The record type and length of the frame that starts `bytes`, if its header agrees with the
/// length of its record's data.
fn recognise_frame(bytes: &[u8]) -> Option<(u64, u64)> {
    let (header, record) = bytes.split_first_chunk::<8>()?;
    let (length, padding) = frame_lengths(*header);
    let mut rest = record;
    let mut field = |key: u8| {
        rest = rest.strip_prefix(&[key])?;
        decode_varint(&mut rest).ok()
    };
    let kind = field(0x08)?;
    let _crc = field(0x10)?;
    let data_bytes = field(0x1a)?;
    let agrees = length.checked_sub((record.len() - rest.len()) as u64) == Some(data_bytes);
    (agrees && length <= MAX_RECORD_BYTES).then_some((kind, FRAME_HEADER_BYTES + length + padding))
}

fn decode(RecordMessage { kind, data, .. }: RecordMessage) -> Option<Record> {
    let log_id = |term: u64, index: u64| {
        (term.max(index) <= MAX_LOG_NUMBER)
            .then_some(LogId { term: Term(term), index: Index(index) })
    };
    Some(match kind {
        METADATA => {
            let MetadataMessage { member_id, cluster_id } = Message::decode(data).ok()?;
            Record::Metadata(Identity { cluster_id, member_id })
        }
        ENTRY => {
            let EntryMessage { kind, term, index, data } = Message::decode(data).ok()?;
            let kind =
                *[EntryKind::Normal, EntryKind::ConfChange].get(usize::try_from(kind).ok()?)?;
            Record::Entry(Entry {
                id: log_id(term, index).filter(|_| term > 0 && index > 0)?,
                kind,
                data,
            })
        }
        HARD_STATE => {
            let HardStateMessage { term, vote, commit } = Message::decode(data).ok()?;
            let LogId { term, index: commit } = log_id(term, commit)?;
            Record::HardState(HardState {
                term,
                vote: (vote != 0).then_some(MemberId(vote)),
                commit,
            })
        }
        SNAPSHOT => {
            let SnapshotMessage { index, term } = Message::decode(data).ok()?;
            Record::Snapshot(log_id(term, index)?)
        }
        _ => return None,
    })
}
