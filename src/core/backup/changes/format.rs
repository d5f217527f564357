//! The contents of a piece, inside gzip and any encryption. Integers are big-endian.
//!
//! ```text
//! piece  = "BRAMBLOG" version:u32 length:u32 Header record* 0x00 sha256
//! record = 0x01 main:i64 sub:u32 length:u32 mvccpb.KeyValue      a new row
//!        | 0x02 main:i64 sub:u32                                 an earlier row that a compaction has kept
//! ```
//!
//! Records are in revision order. The SHA-256 covers everything before it.

use std::io::{self, Read, Write};

use prost::Message;

use crate::auth::StoredAuth;
use crate::backup::checksum::Checksum;
use crate::backup::schema::Lease;
use crate::backup::transfer::{Hashing, digest_text};
use crate::lease::MAX_TTL_SECS;
use crate::mvcc::{Revision, RowFields};
use crate::pb::etcdserverpb::AlarmMember;

const MAGIC: &[u8; 8] = b"BRAMBLOG";
const VERSION: u32 = 1;
/// Longest header or row.
const MAX_FIELD_BYTES: usize = 128 << 20;
pub const END: u8 = 0;
const ROW: u8 = 1;
const KEPT: u8 = 2;

/// A piece's place in its chain, and the state at its end apart from the rows.
#[derive(Clone, PartialEq, Message)]
pub struct Header {
    /// The SHA-256 of the full backup's database, in base64.
    #[prost(string, tag = "1")]
    pub base: String,
    /// The name of the piece before it, without `.age`. Empty in the first.
    #[prost(string, tag = "2")]
    pub previous: String,
    /// The revision that it continues from.
    #[prost(int64, tag = "3")]
    pub from: i64,
    #[prost(int64, tag = "4")]
    pub revision: i64,
    /// -1 if the store was never compacted.
    #[prost(int64, tag = "5")]
    pub compacted: i64,
    /// Whether `leases` are all leases, instead of the new and changed ones.
    #[prost(bool, tag = "6")]
    pub has_all_leases: bool,
    #[prost(message, repeated, tag = "7")]
    pub leases: Vec<Lease>,
    #[prost(int64, repeated, tag = "8")]
    pub revoked: Vec<i64>,
    /// Absent if it is unchanged.
    #[prost(message, optional, tag = "9")]
    pub auth: Option<StoredAuth>,
    #[prost(message, repeated, tag = "10")]
    pub alarms: Vec<AlarmMember>,
    /// The size of the cluster.
    #[prost(uint32, tag = "11")]
    pub members: u32,
    /// The term and index of the last applied Raft entry.
    #[prost(uint64, tag = "12")]
    pub term: u64,
    #[prost(uint64, tag = "13")]
    pub index: u64,
    /// The digest of the membership.
    #[prost(fixed64, tag = "14")]
    pub membership: u64,
    /// Whether any rows that a compaction has removed before they were sent were only Kubernetes's
    /// Leases, Events and Node status. 0.9.0 ignores it, and reports a gap.
    #[prost(bool, tag = "15")]
    pub lacks_only_ephemeral_rows: bool,
}

impl Header {
    /// Whether a compaction may have removed rows before they were sent. A lost tombstone would
    /// resurrect its key, so such a piece also lists the earlier rows that remain.
    pub fn is_overtaken(&self) -> bool {
        self.compacted > self.from + 1
    }

    /// Starts a piece in `output`.
    pub fn write(&self, output: &mut Vec<u8>) -> io::Result<()> {
        output.extend(MAGIC);
        output.extend(VERSION.to_be_bytes());
        write_field(&self.encode_to_vec(), output)
    }

    fn is_valid(&self) -> bool {
        let is_lease = |lease: &Lease| lease.id != 0 && lease.ttl <= MAX_TTL_SECS;
        [1, self.from, self.revision, Revision::MAIN_MAX].is_sorted()
            && (-1..=self.revision).contains(&self.compacted)
            && self.leases.iter().all(is_lease)
    }
}

/// A row, or without `row` the note that an earlier row remains.
pub struct Record<'a> {
    pub revision: Revision,
    pub row: Option<&'a [u8]>,
}

impl<'a> Record<'a> {
    pub fn write(&self, output: &mut impl Write) -> io::Result<()> {
        output.write_all(&[if self.row.is_some() { ROW } else { KEPT }])?;
        output.write_all(&self.revision.to_key())?;
        self.row.map_or(Ok(()), |row| write_field(row, output))
    }

    /// Reads the next record into `buffer`. Returns `None` at [`END`].
    pub fn read(input: &mut impl Read, buffer: &'a mut Vec<u8>) -> io::Result<Option<Record<'a>>> {
        let has_row = match read_array(input)? {
            [END] => return Ok(None),
            [ROW] => true,
            [KEPT] => false,
            _ => return Err(io::Error::other("a record has an unknown type")),
        };
        let revision = Revision::from_key(&read_array::<{ Revision::KEY_BYTES }>(input)?);
        let revision = revision.ok_or_else(|| io::Error::other("a revision is out of range"))?;
        Ok(Some(Record {
            revision,
            row: if has_row { Some(read_field(input, buffer)?) } else { None },
        }))
    }
}

/// Reads and validates one piece. Nothing in it counts before [`PieceReader::next`] has returned
/// `None`.
pub struct PieceReader<R> {
    pub header: Header,
    input: Hashing<R>,
    buffer: Vec<u8>,
    last: Revision,
}

impl<R: Read> PieceReader<R> {
    pub fn new(input: R) -> io::Result<PieceReader<R>> {
        let mut input = Hashing::new(input);
        if read_array(&mut input)? != *MAGIC {
            return Err(io::Error::other("it is not a piece of a backup log"));
        }
        let version = u32::from_be_bytes(read_array(&mut input)?);
        if version != VERSION {
            return Err(io::Error::other(format!(
                "it has format version {version}, and this release reads {VERSION}"
            )));
        }
        let mut buffer = Vec::new();
        let header =
            Header::decode(read_field(&mut input, &mut buffer)?).ok().filter(Header::is_valid);
        let header = header.ok_or_else(|| io::Error::other("its header is malformed"))?;
        Ok(PieceReader { header, input, buffer, last: Revision::default() })
    }

    /// Returns the next record, or `None` once the checksum is verified.
    pub fn next(&mut self) -> io::Result<Option<Record<'_>>> {
        let Some(record) = Record::read(&mut self.input, &mut self.buffer)? else {
            let digest = self.input.digest();
            let stored: Checksum = read_array(&mut self.input)?;
            let is_intact = digest_text(&stored) == digest && self.input.read(&mut [0])? == 0;
            return if is_intact {
                Ok(None)
            } else {
                Err(io::Error::other("its SHA-256 does not match"))
            };
        };
        let main = record.revision.main;
        let is_valid = match record.row {
            Some(row) => {
                main > self.header.from
                    && RowFields::parse(row).is_some_and(|row| row.is_valid(main))
            }
            None => main <= self.header.from && self.header.is_overtaken(),
        };
        if !is_valid || main > self.header.revision || record.revision <= self.last {
            return Err(io::Error::other(format!("the record at revision {main} is inconsistent")));
        }
        self.last = record.revision;
        Ok(Some(record))
    }
}

fn write_field(bytes: &[u8], output: &mut impl Write) -> io::Result<()> {
    check_length(bytes.len())?;
    output.write_all(&(bytes.len() as u32).to_be_bytes())?;
    output.write_all(bytes)
}

fn read_field<'a>(input: &mut impl Read, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
    let length = u32::from_be_bytes(read_array(input)?) as usize;
    check_length(length)?;
    buffer.clear();
    if input.take(length as u64).read_to_end(buffer)? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(buffer)
}

fn check_length(length: usize) -> io::Result<()> {
    if length > MAX_FIELD_BYTES {
        Err(io::Error::other("a record exceeds 128 MiB"))
    } else {
        Ok(())
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}
