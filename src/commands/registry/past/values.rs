//! Keeps values in an unnamed file, where they take no memory and no compaction reaches them.

use std::cell::OnceCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bramble_core::backup::{scratch_dir, scratch_file};
use bramble_core::error::Fault;
use bramble_core::go::format_bytes;
use bramble_core::host::crc32c::crc32c;

use super::super::lifecycle::may_be_terminating;

/// A file beyond this size leaves as much space free, because the store may be on the same disk.
const RESERVED_BYTES: u64 = 64 << 20;
/// The assumed ratio of the values' size to that of compressed backups. [`Values::push`] still
/// guards against a higher one.
const EXPANSION: u64 = 5;

/// The place of a value. The default is the empty value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Slot {
    offset: u64,
    pub bytes: u32,
    pub checksum: u32,
    pub may_be_terminating: bool,
}

/// The file.
pub struct Values {
    dir: PathBuf,
    /// Created for the first value.
    file: Option<File>,
    length: u64,
    read_error: OnceCell<io::Error>,
}

impl Values {
    pub fn new() -> Values {
        Values {
            dir: scratch_dir(Path::new("")),
            file: None,
            length: 0,
            read_error: OnceCell::new(),
        }
    }

    /// Fails unless the values of backups with this size will probably fit.
    pub fn check_space(&self, compressed_bytes: u64) -> Result<(), Fault> {
        let expanded = compressed_bytes.saturating_mul(EXPANSION);
        let needed = expanded.saturating_add(expanded.min(RESERVED_BYTES));
        if self.free_bytes() >= needed {
            return Ok(());
        }
        let cause = format!(
            "these backups need about {}, and a later --since needs less",
            format_bytes(needed)
        );
        Err(unusable(&self.dir, &io::Error::other(cause)))
    }

    fn free_bytes(&self) -> u64 {
        bramble_core::host::free_bytes(&self.dir).unwrap_or(u64::MAX)
    }

    pub fn push(&mut self, value: &[u8]) -> Result<Slot, Fault> {
        if self.length > RESERVED_BYTES && self.free_bytes() < RESERVED_BYTES {
            return Err(unusable(&self.dir, &io::ErrorKind::StorageFull.into()));
        }
        let slot = Slot {
            offset: self.length,
            bytes: value.len() as u32,
            checksum: crc32c(value),
            may_be_terminating: may_be_terminating(value),
        };
        let file = match &self.file {
            Some(file) => file,
            None => self
                .file
                .insert(scratch_file(&self.dir).map_err(|error| unusable(&self.dir, &error))?),
        };
        file.write_all_at(value, slot.offset).map_err(|error| unusable(&self.dir, &error))?;
        self.length += u64::from(slot.bytes);
        Ok(slot)
    }

    /// The position for a later [`Values::truncate`].
    pub fn end(&self) -> u64 {
        self.length
    }

    /// Frees the values from `end` on.
    pub fn truncate(&mut self, end: u64) {
        self.length = end;
        if let Some(file) = &self.file {
            // Otherwise the space is freed when the command ends.
            _ = file.set_len(end);
        }
    }

    /// Returns an empty value after an error, which [`Values::check`] reports.
    pub fn get(&self, slot: Slot) -> Vec<u8> {
        let Some(file) = &self.file else { return Vec::new() };
        let mut value = vec![0; slot.bytes as usize];
        let error = match file.read_exact_at(&mut value, slot.offset) {
            Ok(()) if crc32c(&value) == slot.checksum => return value,
            Ok(()) => io::Error::other("it is corrupt"),
            Err(error) => error,
        };
        _ = self.read_error.set(error);
        Vec::new()
    }

    /// Fails if any read has failed. A command calls this before it acts on what it has read.
    pub fn check(&self) -> Result<(), Fault> {
        self.read_error.get().map_or(Ok(()), |error| Err(unusable(&self.dir, error)))
    }
}

fn unusable(dir: &Path, error: &io::Error) -> Fault {
    Fault::new(format!(
        "cannot use a temporary file in {}: {error}. Set TMPDIR to another directory",
        dir.display()
    ))
}
