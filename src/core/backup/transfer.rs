//! Writes a file to a destination and proves it by reading it back.
//!
//! The member cannot decrypt its backups, so the proof is the SHA-256 of the stored bytes. A backup
//! that is not encrypted is also decompressed and checked as a snapshot.

use std::fmt::Display;
use std::io::{self, Read, Write};

use base64::Engine as _;
use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::destination::{Destination, NewFile};
use super::encoder::{Encoder, Encoding};
use super::names::probe_name;
use super::verify_gzip;
use super::watchdog::Watchdog;
use crate::error::Fault;
use crate::host::count_written;
use crate::metrics::BACKUPS;

const PROBE: &[u8] = b"Bramble checks with this file that it can write backups here.\n";

/// A destination, and the watchdog that learns of the progress on it.
pub struct Transfer {
    pub destination: Destination,
    pub watchdog: Watchdog,
}

/// A complete file that is not committed yet.
pub struct Encoded {
    file: NewFile,
    /// Of the file's bytes.
    pub file_digest: String,
    /// Of the snapshot's database.
    pub snapshot_digest: String,
    /// The size of the file.
    pub bytes: u64,
}

impl Transfer {
    /// Encodes the chunks of a snapshot or piece, the last of which is its checksum, into the file
    /// called `name`. `on_upload` receives the id of a multipart upload before its first part is
    /// sent.
    pub fn encode(
        &self,
        name: &str,
        encoding: &Encoding,
        next_chunk: &mut dyn FnMut() -> Result<Option<Bytes>, Fault>,
        on_upload: &mut dyn FnMut(&str),
    ) -> Result<Encoded, Fault> {
        let unwritable = |error| self.unwritable(name, &error);
        let output = Hashing::new(ObservedFile {
            file: self.destination.create(name)?,
            bytes: 0,
            on_upload,
        });
        let mut encoder = Encoder::new(output, encoding).map_err(unwritable)?;
        let mut last_chunk = Bytes::new();
        while let Some(chunk) = next_chunk()? {
            encoder.write_all(&chunk).map_err(unwritable)?;
            last_chunk = chunk;
        }
        let (ObservedFile { file, bytes, .. }, file_digest) =
            encoder.finish().map_err(unwritable)?.finish();
        if BACKUPS.status().is_some_and(|status| status.shares_device) {
            count_written(bytes);
        }
        Ok(Encoded { file, file_digest, snapshot_digest: digest_text(&last_chunk), bytes })
    }

    /// Verifies the file and gives it its `name`.
    pub fn commit(
        &self,
        name: &str,
        Encoded { file, file_digest, .. }: Encoded,
    ) -> Result<(), Fault> {
        self.destination.commit(name, file, &|stored| self.verify(name, stored, &file_digest))
    }

    /// Like [`Transfer::commit`], but leaves the check of an upload to the server, which has its
    /// MD5. Buckets charge for downloads.
    pub fn commit_without_download(&self, name: &str, encoded: Encoded) -> Result<(), Fault> {
        match encoded.file {
            NewFile::Remote(upload) => upload.finish(),
            NewFile::Local(_) => self.commit(name, encoded),
        }
    }

    /// Checks that the existing file called `name` still has `digest`.
    pub fn check(&self, name: &str, digest: &str) -> Result<(), Fault> {
        self.verify(name, &mut self.destination.open(name)?, digest)
    }

    /// Shows that the destination accepts, returns and removes a small file of `member`.
    pub fn probe(&self, member: &str) -> Result<(), Fault> {
        self.probe_with(member, 1)
    }

    /// Shows that a bucket also accepts a file of two parts, as it must once the store has grown.
    pub fn probe_multipart(&self, member: &str) -> Result<(), Fault> {
        let Destination::Bucket(_) = self.destination else { return Ok(()) };
        let probed = self.probe_with(member, super::s3::PART_BYTES / PROBE.len() + 1);
        probed
            .map_err(|fault| Fault::new(format!("a backup of more than 5 MiB would fail: {fault}")))
    }

    fn probe_with(&self, member: &str, lines: usize) -> Result<(), Fault> {
        let name = probe_name(member);
        let mut file = Hashing::new(self.destination.create(&name)?);
        (0..lines)
            .try_for_each(|_| file.write_all(PROBE))
            .map_err(|error| self.unwritable(&name, &error))?;
        let (file, digest) = file.finish();
        self.destination.commit(&name, file, &|stored| self.verify(&name, stored, &digest))?;
        self.destination.remove(&name)
    }

    fn verify(&self, name: &str, stored: &mut dyn Read, digest: &str) -> Result<(), Fault> {
        let failed = |why: &dyn Display| {
            Fault::new(format!("{} failed verification: {why}", self.destination.locate(name)))
        };
        let mut stored = Hashing::new(self.watchdog.watch(stored));
        if name.ends_with(".db.gz") {
            verify_gzip(&mut stored, &|_| {}).map_err(|fault| failed(&fault))?;
        }
        io::copy(&mut stored, &mut io::sink()).map_err(|error| failed(&error))?;
        if stored.finish().1 != digest {
            return Err(failed(&"it differs from what was written: check the disk or the server"));
        }
        Ok(())
    }

    fn unwritable(&self, name: &str, error: &io::Error) -> Fault {
        Fault::os(format!("cannot write {}: {error}", self.destination.locate(name)), error)
    }
}

/// A digest as the ledger stores it.
pub fn digest_text(digest: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(digest)
}

/// Computes the SHA-256 of the bytes that pass through a reader or writer.
pub struct Hashing<T> {
    inner: T,
    context: Context,
}

impl<T> Hashing<T> {
    pub fn new(inner: T) -> Hashing<T> {
        Hashing { inner, context: Context::new(&SHA256) }
    }

    /// The digest of the bytes so far.
    pub fn digest(&self) -> String {
        digest_text(self.context.clone().finish().as_ref())
    }

    fn finish(self) -> (T, String) {
        (self.inner, digest_text(self.context.finish().as_ref()))
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).inspect(|count| self.context.update(&buffer[..*count]))
    }
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).inspect(|count| self.context.update(&bytes[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Counts the bytes, and reports the write that begins a multipart upload.
struct ObservedFile<'a> {
    file: NewFile,
    bytes: u64,
    on_upload: &'a mut dyn FnMut(&str),
}

impl Write for ObservedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let had_id = self.file.upload_id().is_some();
        let count = self.file.write(bytes)?;
        self.bytes += count as u64;
        if let Some(id) = self.file.upload_id().filter(|_| !had_id) {
            (self.on_upload)(id);
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
