//! Opens a snapshot file: plain, gzipped, or a zip archive of one file as k3s writes it. The format
//! is detected from the contents, not from the file name.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, Write};
use std::path::Path;

use flate2::read::MultiGzDecoder;

use super::{Progress, checksum, schema};
use crate::bbolt::{self, Database, Meta};
use crate::error::Fault;
use crate::host::free_bytes;

/// How far a file may extend past its database. etcd grows its own `db` file 16 MiB ahead.
const MAX_SLACK_BYTES: u64 = 64 << 20;

/// The policy for verifying the SHA-256 trailer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum HashCheck {
    /// The trailer must be present and correct.
    Required,
    /// The trailer is verified if the file has one.
    IfPresent,
    /// The trailer is ignored.
    Skip,
}

/// Opens the snapshot at `path`. bbolt needs random access, so a compressed one is unpacked to an unnamed file in `scratch`.
pub fn open(path: &Path, scratch: &Path, check: HashCheck, progress: Progress<'_>) -> Result<Database, Fault> {
    let unreadable = |error: io::Error| Fault::new(error.to_string());
    // Checked first, because opening a FIFO would block.
    if !fs::metadata(path).map_err(unreadable)?.is_file() {
        return Err(Fault::new("it is not a regular file"));
    }
    let mut file = File::open(path).map_err(unreadable)?;
    let mut head = Vec::new();
    read_chunk(&mut file, &mut head).and_then(|()| file.rewind()).map_err(unreadable)?;
    let mut file = match head[..] {
        [0x1f, 0x8b, ..] => unpack(&mut MultiGzDecoder::new(file), scratch, progress)?,
        [b'P', b'K', 3, 4, ..] => unzip(file, scratch, progress)?,
        _ => identify(&head).map(|_| file)?,
    };
    let database = Database::open(file.try_clone().map_err(unreadable)?)?;
    schema::check_buckets(&database)?;
    let length = file.metadata().map_err(unreadable)?.len();
    check_length(length, database.size())?;
    if check != HashCheck::Skip && checksum::has_trailer(length) {
        file.rewind().map_err(unreadable)?;
        checksum::verify(file, &|done| progress("Verifying", done, length))?;
    } else if check == HashCheck::Required {
        return Err(Fault::new(
            "snapshot missing hash but --skip-hash-check=false. The file is truncated, or it was copied from a data directory \
             of etcd and needs that flag",
        ));
    }
    Ok(database)
}

/// Reads the bbolt header, or names the kind of file that was given by mistake.
fn identify(head: &[u8]) -> Result<Meta, Fault> {
    const CHECKPOINT: &str = "a Bramble checkpoint. `bramble snapshot save --data-dir` makes a snapshot of a data directory";
    const SIGNATURES: [(usize, &[u8], &str); 7] = [
        (0, b"SQLite format 3", "an SQLite database"),
        (0, b"\xfd7zXZ", "compressed with xz. Decompress it first"),
        (0, b"\x28\xb5\x2f\xfd", "compressed with zstd. Decompress it first"),
        (0, b"BZh", "compressed with bzip2. Decompress it first"),
        (257, b"ustar", "a tar archive. Extract it first"),
        // LMDB's magic number, with 32-bit and 64-bit words.
        (12, b"\xde\xc0\xef\xbe", CHECKPOINT),
        (16, b"\xde\xc0\xef\xbe", CHECKPOINT),
    ];
    if head.is_empty() {
        return Err(Fault::new("the file is empty"));
    }
    match SIGNATURES.iter().find(|(offset, magic, _)| head.get(*offset..).is_some_and(|rest| rest.starts_with(magic))) {
        Some((_, _, kind)) => Err(Fault::new(format!("the file is not an etcd snapshot: it is {kind}"))),
        None => Meta::newest(head),
    }
}

fn check_length(file_bytes: u64, database_bytes: u64) -> Result<(), Fault> {
    if file_bytes > database_bytes + MAX_SLACK_BYTES {
        return Err(schema::corrupt("more than 64 MiB follow the end of the database"));
    }
    Ok(())
}

fn unzip(file: File, scratch: &Path, progress: Progress<'_>) -> Result<File, Fault> {
    let invalid = |error| Fault::new(format!("the zip archive is truncated, corrupt or unsupported: {error}"));
    let mut archive = zip::ZipArchive::new(BufReader::new(file)).map_err(invalid)?;
    if archive.len() != 1 {
        return Err(Fault::new(format!(
            "the zip archive has {} entries instead of one. Extract the snapshot first",
            archive.len()
        )));
    }
    unpack(&mut archive.by_index(0).map_err(invalid)?, scratch, progress)
}

/// The header is checked before anything is written, and the size it declares bounds the output.
fn unpack(source: &mut dyn Read, scratch: &Path, progress: Progress<'_>) -> Result<File, Fault> {
    let invalid = |error| Fault::new(format!("the compressed file is truncated or corrupt: {error}"));
    let unwritable = |error| Fault::io("decompress into", scratch, &error);
    let mut chunk = Vec::new();
    read_chunk(source, &mut chunk).map_err(invalid)?;
    let total = identify(&chunk)?.database_bytes();
    if let Some(free) = free_bytes(scratch).ok().filter(|free| *free < total) {
        return Err(Fault::new(format!("decompressing needs {total} bytes in {}, but {free} are free", scratch.display())));
    }
    let mut file = tempfile::tempfile_in(scratch).map_err(unwritable)?;
    let mut done = 0;
    while !chunk.is_empty() {
        done += chunk.len() as u64;
        check_length(done, total)?;
        file.write_all(&chunk).map_err(unwritable)?;
        progress("Decompressing", done, total);
        read_chunk(source, &mut chunk).map_err(invalid)?;
    }
    Ok(file)
}

fn read_chunk(source: &mut dyn Read, chunk: &mut Vec<u8>) -> io::Result<()> {
    chunk.clear();
    source.take(bbolt::HEAD_BYTES as u64).read_to_end(chunk).map(drop)
}
