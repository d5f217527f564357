//! Reads the WAL that `etcdutl snapshot restore` writes, the only record of the new member's and cluster's ids.
//!
//! That WAL has one entry per member, all in term 1, and a snapshot record at the last of them. etcd's first election raises
//! the term, so a WAL that etcd has served from is recognised: it may hold writes that the database lacks.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use prost::Message;

use crate::config::Url;
use crate::error::Fault;
use crate::host::{Disk, OsDisk};
use crate::raft::MemberId;
use crate::server::Member;
use crate::wal::Identity;

const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";
/// How much of the WAL is read. A restore writes about 200 bytes per member.
const MAX_BYTES: u64 = 1 << 20;

// Record types.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const HARD_STATE: i64 = 3;
const CRC_SEED: i64 = 4;
const SNAPSHOT: i64 = 5;

const ENTRY_CONF_CHANGE: i32 = 1;
const CONF_CHANGE_ADD_VOTER: i32 = 0;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    /// CRC-32C of the data of this and all earlier records.
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

#[derive(Message)]
struct HardState {
    #[prost(uint64, tag = "1")]
    term: u64,
}

#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

#[derive(Message)]
struct ConfChange {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member_id: u64,
    /// The member as JSON.
    #[prost(bytes = "vec", tag = "4")]
    context: Vec<u8>,
}

/// Returns the identity and the members that a restore recorded in the WAL directory `dir`.
pub fn read_restored_cluster(dir: &Path) -> Result<(Identity, Vec<Member>), Fault> {
    let names = OsDisk.list(dir).map_err(|error| Fault::io("list etcd's WAL directory", dir, &error))?;
    if names.iter().any(|name| name.ends_with(".wal") && name != FIRST_SEGMENT) {
        return Err(already_used());
    }
    let path = dir.join(FIRST_SEGMENT);
    let mut file = BufReader::new(File::open(&path).map_err(|error| Fault::io("open", &path, &error))?).take(MAX_BYTES);
    let (mut metadata, mut members, mut snapshot_index, mut crc) = (Metadata::default(), Vec::new(), 0, 0);
    while let Some(frame) = read_frame(&mut file).map_err(|error| corrupt(&error.to_string()))? {
        let record: Record = decode(&frame)?;
        crc = crc32c::crc32c_append(crc, &record.data);
        if crc != record.crc {
            return Err(corrupt("a record has a wrong checksum"));
        }
        match record.kind {
            METADATA => metadata = decode(&record.data)?,
            ENTRY => members.push(initial_member(&decode(&record.data)?)?),
            HARD_STATE if decode::<HardState>(&record.data)?.term > 1 => return Err(already_used()),
            SNAPSHOT => snapshot_index = decode::<Snapshot>(&record.data)?.index,
            HARD_STATE | CRC_SEED => {}
            _ => return Err(corrupt("a record has an unknown type")),
        }
    }
    let Metadata { member_id, cluster_id } = metadata;
    if snapshot_index != members.len() as u64 || !members.iter().any(|member| member.id.0 == member_id) {
        return Err(corrupt("it does not record a finished restore"));
    }
    Ok((Identity { cluster_id, member_id }, members))
}

/// A frame is 8 little-endian bytes, the record and padding. The low 56 bits give the record's length, the next 3 the padding's.
fn read_frame(file: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut header = [0; 8];
    if file.read(&mut header[..1])? == 0 {
        return Ok(None);
    }
    file.read_exact(&mut header[1..])?;
    let (length, padding) = (u64::from_le_bytes(header) & ((1 << 56) - 1), usize::from(header[7] & 7));
    if length > MAX_BYTES {
        return Err(io::Error::other("a record is too long"));
    }
    let mut record = vec![0; length as usize + padding];
    file.read_exact(&mut record)?;
    record.truncate(length as usize);
    Ok((length > 0).then_some(record))
}

fn initial_member(entry: &Entry) -> Result<Member, Fault> {
    if entry.term != 1 || entry.kind != ENTRY_CONF_CHANGE {
        return Err(already_used());
    }
    let change: ConfChange = decode(&entry.data)?;
    let parse = || {
        let json: serde_json::Value = serde_json::from_slice(&change.context).ok()?;
        let urls = json["peerURLs"].as_array()?.iter().map(|url| Some(Url::parse(url.as_str()?).ok()?.text));
        let urls: Vec<String> = urls.collect::<Option<_>>()?;
        let name = json["name"].as_str().unwrap_or_default().to_owned();
        let is_valid = change.kind == CONF_CHANGE_ADD_VOTER && change.member_id != 0 && !urls.is_empty();
        is_valid.then(|| Member { name, ..Member::new(MemberId(change.member_id), urls, false) })
    };
    parse().ok_or_else(|| corrupt("a member is malformed"))
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Fault> {
    M::decode(bytes).map_err(|_| corrupt("a record cannot be decoded"))
}

fn corrupt(cause: &str) -> Fault {
    Fault::new(format!("etcd's WAL is incomplete or corrupt: {cause}. Restore the snapshot again, into an empty directory"))
}

fn already_used() -> Fault {
    Fault::new(
        "etcd has run on this directory, so its WAL may hold writes that the database lacks. Start etcd, run \
         `etcdctl snapshot save`, and restore that file into another directory with `bramble snapshot restore`",
    )
}
