//! The address file, `member/peer-addresses`: the last answers about peers, so that a member can
//! restart while DNS is down. It is only a cache, so a missing or invalid file counts as empty.
//!
//! ```text
//! bramble-peer-addresses 1
//! dns 192.168.1.12 pi2.lan
//! dns pi2.lan 192.168.1.12 fd00::12
//! mdns pi3.local 192.168.1.13 fe80::13%2
//! crc32c 0123abcd
//! ```
//!
//! Each line has the source, the host that was looked up, and the answer. The checksum covers all
//! earlier lines.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::{Host, MAX_ANSWER_HOSTS, MAX_NAME_LEN, MAX_PEER_ENTRIES, NameService, Query};
use crate::error::Fault;
use crate::pending_file::PendingFile;

/// The file's name in the `member` directory.
pub(super) const NAME: &str = "peer-addresses";
/// The first line, with the format version.
const HEADER: &str = "bramble-peer-addresses 1\n";
/// An upper bound on the size of a valid file, in bytes.
const MAX_BYTES: usize = (MAX_PEER_ENTRIES + 1) * (MAX_ANSWER_HOSTS + 2) * (MAX_NAME_LEN + 1);

/// A query and its answer.
pub type Record = (Query, Vec<Host>);

/// The contents of a file with `records`. They are sorted, so that round-robin DNS does not change
/// the file.
pub fn encode(records: &[Record]) -> String {
    let line = |(query, hosts): &Record| {
        let source = if query.source == NameService::Dns { "dns" } else { "mdns" };
        let hosts: Vec<String> =
            BTreeSet::from_iter(hosts).into_iter().map(Host::to_string).collect();
        format!("{source} {} {}\n", query.host, hosts.join(" "))
    };
    let mut text = HEADER.to_owned();
    text.extend(records.iter().map(line).collect::<BTreeSet<String>>());
    let checksum = checksum_line(&text);
    text + &checksum
}

fn checksum_line(text: &str) -> String {
    format!("crc32c {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Parses the contents of a file.
///
/// # Errors
/// The reason why it is invalid.
pub fn decode(bytes: &[u8]) -> Result<Vec<Record>, &'static str> {
    let text = str::from_utf8(bytes)
        .ok()
        .filter(|text| text.starts_with(HEADER))
        .ok_or("unknown format")?;
    let (body, checksum) = text.split_at(text.rfind("crc32c ").ok_or("no checksum")?);
    if checksum != checksum_line(body) {
        return Err("wrong checksum");
    }
    let records: Option<Vec<Record>> = body.lines().skip(1).map(decode_line).collect();
    records.filter(|records| records.len() <= MAX_PEER_ENTRIES).ok_or("invalid records")
}

fn decode_line(line: &str) -> Option<Record> {
    let mut fields = line.split(' ');
    let source = match fields.next()? {
        "dns" => NameService::Dns,
        "mdns" => NameService::Mdns,
        _ => return None,
    };
    let host = Host::parse(fields.next()?)?;
    let hosts: Vec<Host> = fields.map(Host::parse).collect::<Option<_>>()?;
    (1..=MAX_ANSWER_HOSTS).contains(&hosts.len()).then_some((Query { source, host }, hosts))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The records of the file at `path`, or none if it is missing or invalid.
pub(super) fn load(path: &Path) -> Vec<Record> {
    match read(path).and_then(|bytes| decode(&bytes).map_err(io::Error::other)) {
        Ok(records) => records,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => {
            log::warn!(path:% = path.display(), error:% = error; "ignoring the saved addresses of peers");
            Vec::new()
        }
    }
}

/// Replaces the file atomically, unless it already holds `records`. Returns whether it wrote.
pub(super) fn save(path: &Path, records: &[Record]) -> Result<bool, Fault> {
    let text = encode(records);
    if read(path).map_or(records.is_empty(), |old| old == text.as_bytes()) {
        return Ok(false);
    }
    // The file is needed most after a power failure, which stops the name server too.
    PendingFile::with_contents(path, text.as_bytes(), 0o600)?.commit()?;
    Ok(true)
}
