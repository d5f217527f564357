//! A gzip file (RFC 1952) whose headers carry a backup's attachments and lineage.
//!
//! Every gzip reader skips a header's extra field, so it sees only the snapshot. One field holds
//! less than 64 KiB; members with an empty body supply more. They precede the snapshot, so a file
//! cannot lose them by truncation and still look complete.

use std::io::{self, BufRead, BufReader, Read, Write};

use bytes::Buf;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use flate2::{Compression, GzBuilder};

use super::attachments::{Attachments, MAX_ENCODED_BYTES};
use super::checksum::{self, Checksum};
use super::lineage::Lineage;
use crate::error::Fault;

/// The id of the subfield that holds a part of the encoded attachments.
const ATTACHMENTS: [u8; 2] = *b"Br";
/// The id of the first header's subfield that holds the lineage.
const LINEAGE: [u8; 2] = *b"Bl";
/// Bytes of encoded attachments per header.
const PART_BYTES: usize = 60 << 10;
/// The headers' comment in a scheduled backup of a member without peers.
const SINGLE_MEMBER: &[u8] = b"single member";

/// Writes the headers, and returns the writer of the snapshot.
pub fn compress<W: Write>(
    mut output: W,
    attachments: &Attachments,
    is_single_member: bool,
    mut lineage: Option<&Lineage>,
) -> io::Result<GzEncoder<W>> {
    let subfield =
        |id: [u8; 2], data: &[u8]| [&id[..], &(data.len() as u16).to_le_bytes(), data].concat();
    let mut header = |part: Option<&[u8]>| {
        let header = if is_single_member {
            GzBuilder::new().comment(SINGLE_MEMBER)
        } else {
            GzBuilder::new()
        };
        let mut extra = part.map(|part| subfield(ATTACHMENTS, part)).unwrap_or_default();
        if let Some(lineage) = lineage.take() {
            extra.extend(subfield(LINEAGE, &lineage.encode()));
        }
        if extra.is_empty() { header } else { header.extra(extra) }
    };
    let encoded = attachments.encode();
    let mut parts = encoded.chunks(PART_BYTES);
    let last = parts.next_back();
    for part in parts {
        output = header(Some(part)).write(output, Compression::fast()).finish()?;
    }
    Ok(header(last).write(output, Compression::fast()))
}

/// The contents of a backup's headers.
#[derive(Default)]
pub struct Headers {
    pub lineage: Option<Lineage>,
    pub is_single_member: bool,
    pub attachments: Attachments,
}

impl Headers {
    /// Reads `backup` up to the start of its snapshot. Whatever is damaged counts as absent.
    pub fn read(backup: &mut dyn Read) -> Headers {
        let mut reader = GzipReader::new(BufReader::new(backup));
        let Some(first) = reader.member.as_ref().and_then(GzDecoder::header) else {
            return Headers::default();
        };
        let lineage =
            first.extra().and_then(|extra| Lineage::decode(find_subfield(extra, LINEAGE)?));
        let is_single_member = first.comment() == Some(SINGLE_MEMBER);
        // The snapshot's first byte follows the last header.
        if reader.read_exact(&mut [0]).is_ok()
            && let Some(last) = reader.member.take()
        {
            reader.collect_part(&last);
        }
        Headers { lineage, is_single_member, attachments: reader.attachments().unwrap_or_default() }
    }
}

/// Whether the first header says that a member without peers wrote the backup.
pub fn is_of_single_member(backup: impl Read) -> io::Result<bool> {
    let mut decoder = GzDecoder::new(BufReader::new(backup));
    match decoder.header() {
        Some(header) => Ok(header.comment() == Some(SINGLE_MEMBER)),
        None => decoder.read(&mut [0]).map(|_| false),
    }
}

/// Decompresses all members of a gzip file, and collects the attachments on the way.
pub struct GzipReader<R> {
    /// `None` at the end of the file.
    member: Option<GzDecoder<R>>,
    encoded: Vec<u8>,
}

impl<R: BufRead> GzipReader<R> {
    pub fn new(input: R) -> GzipReader<R> {
        GzipReader { member: Some(GzDecoder::new(input)), encoded: Vec::new() }
    }

    /// Decodes the attachments. The file must have been read to its end.
    pub fn attachments(&self) -> Result<Attachments, Fault> {
        Attachments::decode(&self.encoded)
            .map_err(|fault| Fault::new(format!("the attached files are unusable: {fault}")))
    }

    fn collect_part(&mut self, member: &GzDecoder<R>) {
        let part = member.header().and_then(|header| find_subfield(header.extra()?, ATTACHMENTS));
        // Beyond the limit, the omitted parts make the checksum fail.
        if let Some(part) = part.filter(|part| self.encoded.len() + part.len() <= MAX_ENCODED_BYTES)
        {
            self.encoded.extend_from_slice(part);
        }
    }

    fn next_member(&mut self, finished: GzDecoder<R>) -> io::Result<()> {
        self.collect_part(&finished);
        let mut input = finished.into_inner();
        if !input.fill_buf()?.is_empty() {
            self.member = Some(GzDecoder::new(input));
        }
        Ok(())
    }
}

impl<R: BufRead> Read for GzipReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let finished = self.member.take().expect("matched above");
            self.next_member(finished)?;
        }
        Ok(0)
    }
}

/// Other programs, such as bgzip, write subfields too.
fn find_subfield(mut extra: &[u8], wanted: [u8; 2]) -> Option<&[u8]> {
    loop {
        let id = extra.split_off(..wanted.len())?;
        let length = usize::from(extra.try_get_u16_le().ok()?);
        let data = extra.split_off(..length)?;
        if id == wanted {
            return Some(data);
        }
    }
}

/// Reads a gzipped, unencrypted backup to its end, and checks the snapshot and the attachments.
/// `progress` receives the number of bytes decompressed so far.
pub fn verify_gzip(
    backup: impl Read,
    progress: &dyn Fn(u64),
) -> Result<(Checksum, Attachments), Fault> {
    let mut reader = GzipReader::new(BufReader::with_capacity(32 << 10, backup));
    let checksum = checksum::verify(&mut reader, progress)?;
    Ok((checksum, reader.attachments()?))
}
