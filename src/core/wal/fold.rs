//! Folded segments: compressed copies of sparse segments, whose files can then be recycled.
//!
//! A segment of format 3 is mostly gaps if its runs are short. Keeping it until the next checkpoint
//! would make the WAL large, and an uncompressed copy would nearly double the bytes written. A
//! folded segment reads like the original with zeros in the gaps, so recovery treats both alike.
//!
//! The copy is written under its final name, and is durable before the original is recycled. If a
//! crash leaves both names, the copy counts if its CRC matches, and otherwise the original.

use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use flate2::Compression;
use flate2::bufread::DeflateDecoder;
use flate2::write::DeflateEncoder;

use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, File, crc32c};

use super::frame::{self, Kind};
use super::segment::{Header, Name, SECTOR, u32_at, u64_at};
use super::tail::{WINDOW, Window};
use super::{AppendError, failed};

/// The last byte is the format version.
const MAGIC: [u8; 8] = *b"BRMBLFD1";
/// The next level takes three times the instructions, and saves little of what a fold costs the
/// file system.
const COMPRESSION_LEVEL: u32 = 1;
/// Bytes that are passed to the compressor at a time.
const WRITE_BYTES: usize = 32 << 10;
const CRC_BYTES: usize = 4;
/// Size of an extent's offset and length.
const EXTENT_HEADER: usize = 12;
/// Limit on the bytes of a folded segment, which recovery holds in memory.
const MAX_BYTES: u64 = 8 << 20;

/// The most bytes that frames take in a segment of `len` bytes that is worth folding.
pub(super) fn max_sparse_bytes(len: u64) -> u64 {
    len.min(MAX_BYTES) / 4
}

/// Whether a segment of `len` bytes, of which frames take `used`, is worth folding.
pub(super) fn is_sparse(used: u64, len: u64) -> bool {
    used <= max_sparse_bytes(len)
}

/// Durably writes a folded copy of a segment, and returns its length. Returns `None` unless the
/// segment is sparse, sealed and intact.
pub(super) fn write(
    disk: &dyn Disk,
    dir: &Path,
    sequence: u64,
    no_fsync: bool,
) -> Result<Option<u64>, AppendError> {
    let original = Name::Segment(sequence).path(dir);
    let file = disk.open(&original).map_err(|error| failed("open", &original, &error))?;
    let encoded = encode(&*file).and_then(|encoded| file.drop_cache().map(|()| encoded));
    let Some(bytes) = encoded.map_err(|error| failed("read", &original, &error))? else {
        return Ok(None);
    };
    let path = Name::Folded(sequence).path(dir);
    let written = disk.create(&path).and_then(|file| {
        file.write_at(&bytes, 0)?;
        if no_fsync { Ok(()) } else { file.sync_data().and_then(|()| disk.sync_dir(dir)) }
    });
    if let Err(error) = written {
        // Best effort: the next start also removes an incomplete copy.
        let _ = disk.remove(&path);
        return Err(failed("write", &path, &error));
    }
    Ok(Some(bytes.len() as u64))
}

/// Compresses a segment's header, frames and seal.
fn encode(file: &dyn File) -> io::Result<Option<Vec<u8>>> {
    let mut sector = [0; SECTOR];
    file.read_at(&mut sector, 0)?;
    let Ok(header) = Header::decode(&sector) else { return Ok(None) };
    // The encoder clears its 32 KiB of output buffer at every write.
    let mut encoder = BufWriter::with_capacity(
        WRITE_BYTES,
        DeflateEncoder::new(MAGIC.to_vec(), Compression::new(COMPRESSION_LEVEL)),
    );
    let mut put = |at: u64, bytes: &[u8]| {
        let len = u32::try_from(bytes.len()).expect("a frame is far smaller than 4 GiB");
        [&at.to_le_bytes()[..], &len.to_le_bytes(), bytes]
            .into_iter()
            .try_for_each(|part| encoder.write_all(part))
    };
    put(0, &sector)?;
    let mut window = Window::new(file, &header);
    let mut end = SECTOR as u64;
    let mut chain = header.chain();
    let mut used = 0;
    while let Some((at, frame)) =
        window.following(end, chain)?.filter(|(_, frame)| frame.header.kind == Kind::Records)
    {
        used += frame.end - at;
        if !is_sparse(used, header.len) {
            return Ok(None);
        }
        // The padding reads as zeros anyway.
        let (content, padding) = frame.bytes.split_at(frame::HEADER + frame.payload.len());
        put(at, if padding == &[0; SECTOR][..padding.len()] { content } else { frame.bytes })?;
        end = frame.end;
        chain = frame.crc;
    }
    let seal = window.frame(header.trailer_at())?;
    if seal.is_none_or(|seal| seal.header.kind != Kind::Seal || seal.header.previous != chain) {
        return Ok(None);
    }
    file.read_at(&mut sector, header.trailer_at())?;
    put(header.trailer_at(), &sector)?;
    let mut bytes = encoder.into_inner()?.finish()?;
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    Ok(Some(bytes))
}

/// Opens the segment whose original is at `path`. Returns the path of the file that holds it.
pub(super) fn open_either(
    disk: &dyn Disk,
    path: PathBuf,
) -> Result<(PathBuf, Box<dyn File>), Fault> {
    let folded_path = Name::folded_path(&path);
    let defect = match Folded::read(disk, &folded_path) {
        Ok(Some(folded)) => return Ok((folded_path, Box::new(folded))),
        Ok(None) => None,
        Err(fault) => Some(fault),
    };
    match disk.open(&path) {
        Ok(file) => Ok((path, file)),
        Err(error) => Err(defect.unwrap_or_else(|| Fault::io("open", &path, &error))),
    }
}

/// Finishes or undoes a fold that a crash interrupted. Returns the length of the copy if it stays.
pub(super) fn settle(disk: &dyn Disk, dir: &Path, sequence: u64) -> Result<Option<u64>, Fault> {
    let path = Name::Folded(sequence).path(dir);
    let original = Name::Segment(sequence).path(dir);
    let remove = |path: &Path| disk.remove(path).at("remove", path);
    let file = disk.open(&path).at("open", &path)?;
    if disk.open(&original).is_ok() {
        // A killed process may have left the copy in the page cache only.
        let synced =
            file.sync_data().and_then(|()| file.drop_cache()).and_then(|()| disk.sync_dir(dir));
        synced.at("sync", &path)?;
        match Folded::read(disk, &path) {
            Ok(_) => remove(&original)?,
            Err(fault) if fault.is_corruption() => return remove(&path).map(|()| None),
            Err(fault) => return Err(fault),
        }
    }
    file.len().map(Some).at("read the length of", &path)
}

/// A folded segment in memory: a read-only file with the original's length.
///
/// It is decompressed by the first read beyond its header, because a search may open hundreds of
/// pinned segments.
struct Folded {
    compressed: Vec<u8>,
    /// The first extent alone, which is the header.
    head: Extents,
    len: u64,
    /// `None` if they are invalid.
    extents: OnceLock<Option<Extents>>,
}

/// Offsets and contents, in ascending order. The last is the trailer.
type Extents = Vec<(u64, Vec<u8>)>;

impl Folded {
    /// Returns `None` if there is no file at `path`.
    fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Folded>, Fault> {
        let unreadable = |error| Fault::unreadable(path, &error);
        let file = match disk.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(unreadable)?,
        };
        let mut bytes = vec![
            0;
            usize::try_from(file.len().map_err(unreadable)?.min(MAX_BYTES))
                .expect("at most 8 MiB")
        ];
        for (chunk, at) in bytes.chunks_mut(WINDOW).zip((0..).step_by(WINDOW)) {
            file.read_at(chunk, at).map_err(unreadable)?;
        }
        let corrupt = |what| Fault::corrupt_file(path, 0, what);
        let (content, _) = (bytes.split_last_chunk::<CRC_BYTES>())
            .filter(|(content, crc)| {
                content.len() > MAGIC.len() && crc32c::crc32c(content).to_le_bytes() == **crc
            })
            .ok_or_else(|| corrupt("the folded segment's CRC does not match"))?;
        let Some(compressed) = content.strip_prefix(&MAGIC) else {
            return Err(Fault::new(format!(
                "cannot read {}: it has a newer format. Start the release that wrote it",
                path.display()
            )));
        };
        let head = Folded::decode(compressed, (EXTENT_HEADER + SECTOR) as u64).unwrap_or_default();
        let sector =
            head.first().and_then(|(_, content)| <&[u8; SECTOR]>::try_from(&content[..]).ok());
        let sector = sector.ok_or_else(|| corrupt("the folded segment's extents are invalid"))?;
        // The caller reports an invalid header.
        let len = Header::decode(sector).map_or(SECTOR as u64, |header| header.len);
        Ok(Some(Folded { compressed: compressed.to_vec(), head, len, extents: OnceLock::new() }))
    }

    /// Decodes the extents within the first `limit` bytes.
    fn decode(compressed: &[u8], limit: u64) -> Option<Extents> {
        let mut bytes = Vec::new();
        DeflateDecoder::new(compressed).take(limit).read_to_end(&mut bytes).ok()?;
        let mut extents = Vec::new();
        let mut rest = &bytes[..];
        let mut end = 0;
        while !rest.is_empty() {
            let (header, after) = rest.split_at_checked(EXTENT_HEADER)?;
            let (content, after) = after.split_at_checked(u32_at(header, 8) as usize)?;
            let at = Some(u64_at(header, 0)).filter(|at| (end..=u32::MAX.into()).contains(at))?;
            extents.push((at, content.to_vec()));
            end = at + content.len() as u64;
            rest = after;
        }
        Some(extents)
    }
}

impl File for Folded {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let end = offset + buf.len() as u64;
        if end > self.len()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let all =
            || self.extents.get_or_init(|| Folded::decode(&self.compressed, MAX_BYTES)).as_ref();
        // Invalid extents read like an unreadable sector, which counts as corruption.
        let extents =
            if end <= SECTOR as u64 { &self.head } else { all().ok_or(rustix::io::Errno::IO)? };
        buf.fill(0);
        let first = extents.partition_point(|(at, content)| at + content.len() as u64 <= offset);
        for (at, content) in extents[first..].iter().take_while(|(at, _)| *at < end) {
            let source =
                &content[usize::try_from(offset.saturating_sub(*at)).expect("within the extent")..];
            let target =
                &mut buf[usize::try_from(at.saturating_sub(offset)).expect("within the buffer")..];
            let count = source.len().min(target.len());
            target[..count].copy_from_slice(&source[..count]);
        }
        Ok(())
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}
