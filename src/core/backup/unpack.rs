//! Decrypts and decompresses a backup into a scratch file, because bbolt needs random access. Each
//! layer is detected from its contents, not from a file name.
//!
//! Scratch files have no name, so nothing remains of them when the process ends in any way.
//!
//! A command that reads a snapshot needs a plain file. Any other source is first unpacked to a
//! temporary file, in the new data directory for a restore and otherwise in `$TMPDIR` or
//! `/var/tmp`. That file's contents stay in the disk's free blocks. A decrypted snapshot of up to
//! 64 MiB stays in memory instead.

use std::fs::{File, Permissions};
use std::io::{self, BufReader, Read, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{MemfdFlags, memfd_create};

use super::attachments::Attachments;
use super::encryption::Identities;
use super::gzip::GzipReader;
use super::open_error::OpenError;
use super::{Progress, encryption, schema};
use crate::bbolt::{self, Meta};
use crate::error::Fault;
use crate::host::free_bytes;

/// How far a file may extend past its database. etcd grows its own `db` file 16 MiB ahead.
const MAX_SLACK_BYTES: u64 = 64 << 20;
/// Largest decrypted snapshot that is kept in memory, so that its plaintext does not reach the free
/// blocks of a disk.
const MAX_IN_MEMORY_BYTES: u64 = 64 << 20;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const ZIP_MAGIC: &[u8] = b"PK\x03\x04";
/// The first bytes of an SQLite database.
pub const SQLITE_MAGIC: &[u8] = b"SQLite format 3\0";

/// The policy for verifying the SHA-256 trailer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum HashCheck {
    /// The trailer must be present and correct.
    Required,
    /// The trailer is verified if the file has one.
    IfPresent,
    /// The trailer is ignored. This is for a restore, so a running member's checkpoint is refused.
    Skip,
}

/// Options of [`Backup::open`](super::Backup::open).
#[derive(Clone, Copy)]
pub struct ReadOptions<'a> {
    pub identities: &'a Identities,
    /// An existing directory for unnamed temporary files.
    pub scratch: &'a Path,
    pub check: HashCheck,
}

/// The kind of file that is expected inside the layers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    Snapshot,
    SnapshotOrSqlite,
    /// Any contents, such as the WAL file of an SQLite database.
    Any,
}

/// A snapshot without its layers.
pub struct Unpacked {
    pub file: File,
    /// An error here does not affect the snapshot.
    pub attachments: Result<Attachments, Fault>,
}

impl From<File> for Unpacked {
    fn from(file: File) -> Unpacked {
        Unpacked { file, attachments: Ok(Attachments::default()) }
    }
}

/// Removes the layers of one backup.
#[derive(Clone, Copy)]
pub struct Unpacker<'a> {
    options: ReadOptions<'a>,
    progress: Progress<'a>,
    payload: Payload,
    is_decrypted: bool,
}

impl<'a> Unpacker<'a> {
    pub fn new(options: ReadOptions<'a>, progress: Progress<'a>) -> Unpacker<'a> {
        Unpacker { options, progress, payload: Payload::Snapshot, is_decrypted: false }
    }

    /// Accepts `payload` instead of only a snapshot.
    pub fn expecting(self, payload: Payload) -> Unpacker<'a> {
        Unpacker { payload, ..self }
    }

    /// Unpacks a regular file that starts with `head`. A plain snapshot is not copied.
    pub fn file(self, mut file: File, head: &[u8]) -> Result<Unpacked, OpenError> {
        if head.starts_with(ZIP_MAGIC) {
            return self.unzip(file);
        }
        if has_layers(head) {
            file.rewind().map_err(|error| self.invalid("input", &error))?;
            return self.stream(&mut file);
        }
        if self.needs_snapshot(head) {
            identify(head)?;
        }
        Ok(file.into())
    }

    /// Unpacks `source`, and reads it to its end.
    pub fn stream(self, source: &mut dyn Read) -> Result<Unpacked, OpenError> {
        let head = read_head(source).map_err(|error| self.invalid("input", &error))?;
        let mut source = BufReader::with_capacity(32 << 10, head.as_slice().chain(source));
        if head.starts_with(encryption::MAGIC) && !self.is_decrypted {
            let mut plaintext = self.options.identities.decrypt(&head, source)?;
            return Unpacker { is_decrypted: true, ..self }.stream(&mut plaintext);
        }
        if head.starts_with(GZIP_MAGIC) {
            let mut reader = GzipReader::new(source);
            let file = self.copy_payload(&mut reader, "compressed")?;
            return Ok(Unpacked { file, attachments: reader.attachments() });
        }
        if head.starts_with(ZIP_MAGIC) {
            // The directory of an archive is at its end.
            let mut archive =
                scratch_file(self.options.scratch).map_err(|error| self.unwritable(&error))?;
            self.copy(&mut source, &mut archive, "input", &|_| Ok(()))?;
            return self.unzip(archive);
        }
        Ok(self.copy_payload(&mut source, "input")?.into())
    }

    fn unzip(self, file: File) -> Result<Unpacked, OpenError> {
        let invalid = |error| {
            Fault::new(format!("the zip archive is truncated, corrupt or unsupported: {error}"))
        };
        let mut archive = zip::ZipArchive::new(BufReader::new(file)).map_err(invalid)?;
        if archive.len() != 1 {
            let entries = archive.len();
            return Err(Fault::new(format!(
                "the zip archive has {entries} entries instead of one. Extract it first"
            ))
            .into());
        }
        Ok(self.copy_payload(&mut archive.by_index(0).map_err(invalid)?, "compressed")?.into())
    }

    /// Whether contents that start with `head` are acceptable only as a snapshot.
    fn needs_snapshot(self, head: &[u8]) -> bool {
        match self.payload {
            Payload::Snapshot => true,
            Payload::SnapshotOrSqlite => !head.starts_with(SQLITE_MAGIC),
            Payload::Any => false,
        }
    }

    /// A snapshot's header is checked before anything is written, and the size it declares bounds
    /// the output. SQLite's header gives no bound, because it is outdated after an interrupted
    /// checkpoint.
    fn copy_payload(self, source: &mut dyn Read, layer: &str) -> Result<File, OpenError> {
        let head = read_head(source).map_err(|error| self.invalid(layer, &error))?;
        let is_snapshot = self.needs_snapshot(&head);
        let total = if is_snapshot {
            identify(&head)?.database_bytes()
        } else {
            sqlite_bytes(&head).unwrap_or(0)
        };
        let mut file =
            if is_snapshot { self.create_file(total)? } else { self.create_on_disk(total)? };
        self.copy(&mut head.as_slice().chain(source), &mut file, layer, &|done| {
            (self.progress)("Unpacking", done, total);
            if is_snapshot { check_length(done, total) } else { Ok(()) }
        })?;
        Ok(file)
    }

    /// Copies all of `source`. `check` receives the total before each write.
    fn copy(
        self,
        source: &mut dyn Read,
        file: &mut File,
        layer: &str,
        check: &dyn Fn(u64) -> Result<(), Fault>,
    ) -> Result<(), OpenError> {
        let mut done = 0;
        loop {
            let chunk = read_head(source).map_err(|error| self.invalid(layer, &error))?;
            if chunk.is_empty() {
                return Ok(());
            }
            done += chunk.len() as u64;
            check(done)?;
            file.write_all(&chunk).map_err(|error| self.unwritable(&error))?;
        }
    }

    fn create_file(self, bytes: u64) -> Result<File, OpenError> {
        if self.is_decrypted
            && bytes <= MAX_IN_MEMORY_BYTES
            && let Ok(descriptor) = memfd_create("snapshot", MemfdFlags::CLOEXEC)
        {
            return Ok(descriptor.into());
        }
        self.create_on_disk(bytes)
    }

    fn create_on_disk(self, bytes: u64) -> Result<File, OpenError> {
        let scratch = self.options.scratch;
        if let Some(free) = free_bytes(scratch).ok().filter(|free| *free < bytes) {
            let cause = format!(
                "unpacking needs {bytes} bytes in {}, but {free} are free",
                scratch.display()
            );
            return Err(OpenError::Unavailable(Fault::new(cause)));
        }
        scratch_file(scratch).map_err(|error| self.unwritable(&error))
    }

    fn invalid(self, layer: &str, error: &io::Error) -> OpenError {
        let layer = if self.is_decrypted { "encrypted" } else { layer };
        Fault::new(format!("the {layer} file is truncated or corrupt: {error}")).into()
    }

    fn unwritable(self, error: &io::Error) -> OpenError {
        OpenError::Unavailable(Fault::io("unpack into", self.options.scratch, error))
    }
}

/// Whether a file that starts with `head` is compressed or encrypted in a form that [`Unpacker`]
/// reads.
pub fn has_layers(head: &[u8]) -> bool {
    [ZIP_MAGIC, GZIP_MAGIC, encryption::MAGIC].iter().any(|magic| head.starts_with(magic))
}

/// The page size times the page count, if `head` is the header of an SQLite database.
fn sqlite_bytes(head: &[u8]) -> Option<u64> {
    let header: &[u8; 32] = head.first_chunk().filter(|header| header.starts_with(SQLITE_MAGIC))?;
    let page_bytes = match u16::from_be_bytes([header[16], header[17]]) {
        1 => 65_536,
        bytes => u64::from(bytes),
    };
    Some(page_bytes * u64::from(u32::from_be_bytes(*header.last_chunk()?)))
}

/// Creates an unnamed file in `dir` that only this user can read.
pub fn scratch_file(dir: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(dir)?;
    // FAT and SMB have no modes.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    Ok(file)
}

/// Reads as many of the next bytes as a bbolt header can take.
pub fn read_head(source: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::with_capacity(bbolt::HEAD_BYTES);
    source.take(bbolt::HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok(head)
}

/// Whether a file that starts with `head` has LMDB's magic number, with 32-bit or 64-bit words.
pub fn is_checkpoint(head: &[u8]) -> bool {
    [12, 16]
        .iter()
        .any(|offset| head.get(*offset..).is_some_and(|rest| rest.starts_with(b"\xde\xc0\xef\xbe")))
}

/// Reads the bbolt header, or names the kind of file that was given by mistake.
fn identify(head: &[u8]) -> Result<Meta, Fault> {
    const SIGNATURES: [(usize, &[u8], &str); 7] = [
        (0, SQLITE_MAGIC, "an SQLite database. `bramble migrate` converts that of k3s"),
        (0, b"\xfd7zXZ", "compressed with xz. Decompress it first"),
        (0, b"\x28\xb5\x2f\xfd", "compressed with zstd. Decompress it first"),
        (0, b"BZh", "compressed with bzip2. Decompress it first"),
        (257, b"ustar", "a tar archive. Extract it first"),
        (
            0,
            b"-----BEGIN AGE ENCRYPTED FILE",
            "encrypted in age's text format. Decrypt it with `age -d` first",
        ),
        (0, encryption::MAGIC, "encrypted inside another layer. Remove the outer layer first"),
    ];
    if head.is_empty() {
        return Err(Fault::new("the file is empty"));
    }
    if is_checkpoint(head) {
        return Err(Fault::new(
            "it is a Bramble checkpoint, which can only be read from a plain file. Unpack it to one first",
        ));
    }
    match SIGNATURES
        .iter()
        .find(|(offset, magic, _)| head.get(*offset..).is_some_and(|rest| rest.starts_with(magic)))
    {
        Some((_, _, kind)) => {
            Err(Fault::new(format!("the file is not an etcd snapshot: it is {kind}")))
        }
        None => Meta::newest(head),
    }
}

/// Fails if a file is much longer than its database.
pub fn check_length(file_bytes: u64, database_bytes: u64) -> Result<(), Fault> {
    if file_bytes > database_bytes + MAX_SLACK_BYTES {
        return Err(schema::corrupt("more than 64 MiB follow the end of the database"));
    }
    Ok(())
}
