//! Compresses and encrypts a snapshot as it streams by.

use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use flate2::write::GzEncoder;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::attachments::Attachments;
use super::encryption::{Recipient, encrypt};
use super::gzip;
use super::lineage::Lineage;
use crate::error::Fault;

/// The name of the only entry of a zip archive.
const ZIP_ENTRY: &str = "snapshot.db";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    #[default]
    None,
    Gzip,
    Zip,
}

impl Compression {
    /// The compression that a file name asks for, before any `.age`.
    pub fn of_name(path: &Path) -> Compression {
        let name = path.as_os_str().as_encoded_bytes();
        match name.trim_suffix(b".age") {
            name if name.ends_with(b".gz") => Compression::Gzip,
            name if name.ends_with(b".zip") => Compression::Zip,
            _ => Compression::None,
        }
    }
}

/// The layers around a snapshot. The default is none.
#[derive(Clone, Default)]
pub struct Encoding {
    pub compression: Compression,
    /// Without any, the file is not encrypted.
    pub recipients: Vec<Recipient>,
    /// These require [`Compression::Gzip`].
    pub attachments: Attachments,
    /// Marks a gzip file as one that `--restore-if-empty` may use.
    pub is_single_member: bool,
    /// Present in a scheduled backup.
    pub lineage: Option<Lineage>,
}

/// Takes a snapshot with its SHA-256, and writes the backup file to `W`. The file is incomplete
/// until [`Encoder::finish`].
pub struct Encoder<W: Write>(Compressor<Encrypter<W>>);

enum Compressor<W: Write> {
    None(W),
    Gzip(Box<GzEncoder<W>>),
    Zip(Box<ZipWriter<zip::write::StreamWriter<W>>>),
}

enum Encrypter<W: Write> {
    None(W),
    Age(age::stream::StreamWriter<io::BufWriter<W>>),
}

impl<W: Write> Encoder<W> {
    /// Starts the file.
    pub fn new(output: W, encoding: &Encoding) -> io::Result<Encoder<W>> {
        let Encoding { compression, recipients, attachments, is_single_member, lineage } = encoding;
        assert!(
            attachments.is_empty() || *compression == Compression::Gzip,
            "only gzip carries attachments"
        );
        let output = if recipients.is_empty() {
            Encrypter::None(output)
        } else {
            Encrypter::Age(encrypt(output, recipients)?)
        };
        Ok(Encoder(match compression {
            Compression::None => Compressor::None(output),
            Compression::Gzip => Compressor::Gzip(Box::new(gzip::compress(
                output,
                attachments,
                *is_single_member,
                lineage.as_ref(),
            )?)),
            Compression::Zip => {
                let mut archive = ZipWriter::new_stream(output);
                let options = SimpleFileOptions::default()
                    .compression_level(Some(1))
                    .large_file(true)
                    .unix_permissions(0o600);
                archive.start_file(ZIP_ENTRY, options)?;
                Compressor::Zip(Box::new(archive))
            }
        }))
    }

    /// Writes the end of the file, and returns the output.
    pub fn finish(self) -> io::Result<W> {
        let output = match self.0 {
            Compressor::None(output) => output,
            Compressor::Gzip(encoder) => encoder.finish()?,
            Compressor::Zip(archive) => archive.finish()?.into_inner(),
        };
        match output {
            Encrypter::None(output) => Ok(output),
            Encrypter::Age(writer) => {
                writer.finish()?.into_inner().map_err(io::IntoInnerError::into_error)
            }
        }
    }

    fn writer(&mut self) -> &mut dyn Write {
        match &mut self.0 {
            Compressor::None(output) => output,
            Compressor::Gzip(encoder) => encoder,
            Compressor::Zip(archive) => archive,
        }
    }
}

impl<W: Write> Write for Encoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer().flush()
    }
}

impl<W: Write> Write for Encrypter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Encrypter::None(output) => output.write(bytes),
            Encrypter::Age(writer) => writer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Encrypter::None(output) => output.flush(),
            Encrypter::Age(writer) => writer.flush(),
        }
    }
}

/// The size of the file that the chunks of a snapshot would make.
pub fn encoded_bytes(
    encoding: &Encoding,
    next_chunk: &mut dyn FnMut() -> Result<Option<Bytes>, Fault>,
) -> Result<u64, Fault> {
    let failed = |error: io::Error| Fault::new(format!("cannot measure the backup: {error}"));
    let mut encoder = Encoder::new(ByteCounter(0), encoding).map_err(failed)?;
    while let Some(chunk) = next_chunk()? {
        encoder.write_all(&chunk).map_err(failed)?;
    }
    Ok(encoder.finish().map_err(failed)?.0)
}

struct ByteCounter(u64);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
