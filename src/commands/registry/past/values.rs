//! Keeps values in an unnamed file, where they take no memory and no compaction reaches them.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bramble_core::backup::{scratch_dir, scratch_file};
use bramble_core::error::Fault;
use bramble_core::go::format_bytes;
use bramble_core::host::crc32c::crc32c;
use bramble_core::kube_value::is_encrypted;

use super::super::lifecycle::may_be_terminating;

/// A file beyond this size leaves as much space free, because the store may be on the same disk.
const RESERVED_BYTES: u64 = 64 << 20;
/// The assumed ratio of the values' size to that of compressed backups. [`Values::copy`] still
/// guards against a higher one.
const EXPANSION: u64 = 5;

/// The values are written once this many bytes are buffered.
const BUFFER_BYTES: usize = 256 << 10;

/// The facts about a value, and the place of its copy. The default is the empty value.
#[derive(Clone, Debug, Default)]
pub struct Slot {
    /// The offset after the copy, if there is one.
    end: Cell<Option<NonZeroU64>>,
    pub bytes: u32,
    pub checksum: u32,
    pub may_be_terminating: bool,
    pub is_encrypted: bool,
}

impl Slot {
    /// Describes `value`, without a copy.
    pub fn of(value: &[u8]) -> Slot {
        Slot {
            end: Cell::new(None),
            bytes: value.len() as u32,
            checksum: crc32c(value),
            may_be_terminating: may_be_terminating(value),
            is_encrypted: is_encrypted(value),
        }
    }

    /// Whether [`Values::get`] returns the value.
    pub fn is_copied(&self) -> bool {
        self.bytes == 0 || self.end.get().is_some()
    }
}

/// The copies of values.
pub struct Values {
    dir: PathBuf,
    contents: RefCell<Contents>,
    /// The message about the first value that could not be read.
    read_error: OnceCell<String>,
}

/// The file, followed by its write buffer. No value spans both.
#[derive(Default)]
struct Contents {
    /// Created when the buffer is first full.
    file: Option<File>,
    file_bytes: u64,
    buffer: Vec<u8>,
}

impl Values {
    pub fn new() -> Values {
        Values {
            dir: scratch_dir(Path::new("")),
            contents: RefCell::default(),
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

    /// Keeps a copy of `value`, which `slot` describes.
    pub fn copy(&self, slot: &Slot, value: &[u8]) -> Result<(), Fault> {
        if !slot.is_copied() {
            self.flush_if_full().map_err(|error| unusable(&self.dir, &error))?;
            self.contents.borrow_mut().buffer.extend_from_slice(value);
            slot.end.set(NonZeroU64::new(self.end()));
        }
        Ok(())
    }

    fn flush_if_full(&self) -> io::Result<()> {
        let Contents { file, file_bytes, buffer } = &mut *self.contents.borrow_mut();
        if buffer.len() < BUFFER_BYTES {
            return Ok(());
        }
        if *file_bytes > RESERVED_BYTES && self.free_bytes() < RESERVED_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match file {
            Some(file) => file,
            None => file.insert(scratch_file(&self.dir)?),
        };
        file.write_all_at(buffer, *file_bytes)?;
        *file_bytes += buffer.len() as u64;
        buffer.clear();
        Ok(())
    }

    /// The position for a later [`Values::truncate`].
    pub fn end(&self) -> u64 {
        let contents = self.contents.borrow();
        contents.file_bytes + contents.buffer.len() as u64
    }

    /// Frees the values from `end` on.
    pub fn truncate(&mut self, end: u64) {
        let Contents { file, file_bytes, buffer } = self.contents.get_mut();
        *file_bytes = end.min(*file_bytes);
        buffer.truncate((end - *file_bytes) as usize);
        if let Some(file) = file {
            // Otherwise the space is freed when the command ends.
            _ = file.set_len(*file_bytes);
        }
    }

    /// Returns an empty value without a copy, or after an error, which [`Values::check`] reports.
    pub fn get(&self, slot: &Slot) -> Vec<u8> {
        let Some(end) = slot.end.get() else { return Vec::new() };
        let offset = end.get() - u64::from(slot.bytes);
        let Contents { file, file_bytes, buffer } = &*self.contents.borrow();
        if let Some(start) = offset.checked_sub(*file_bytes) {
            return buffer[start as usize..][..slot.bytes as usize].to_vec();
        }
        let file = file.as_ref().expect("the value has been written");
        let mut value = vec![0; slot.bytes as usize];
        let error = match file.read_exact_at(&mut value, offset) {
            Ok(()) if crc32c(&value) == slot.checksum => return value,
            Ok(()) => io::Error::other("it is corrupt"),
            Err(error) => error,
        };
        self.fail(unusable(&self.dir, &error).to_string());
        Vec::new()
    }

    /// Records that a value could not be read.
    pub fn fail(&self, message: String) {
        _ = self.read_error.set(message);
    }

    /// Fails if any read has failed. A command calls this before it acts on what it has read.
    pub fn check(&self) -> Result<(), Fault> {
        self.read_error.get().map_or(Ok(()), |message| Err(Fault::new(message.clone())))
    }
}

fn unusable(dir: &Path, error: &io::Error) -> Fault {
    Fault::new(format!(
        "cannot use a temporary file in {}: {error}. Set TMPDIR to another directory",
        dir.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_survive_flushes_and_truncations() {
        let value = |number: u8| vec![number; usize::from(number) * BUFFER_BYTES / 50];
        let copy = |values: &Values, number: u8| {
            let slot = Slot::of(&value(number));
            values.copy(&slot, &value(number)).unwrap();
            slot
        };
        let mut values = Values::new();
        let mut slots = Vec::new();
        for number in 0..60 {
            slots.push(copy(&values, number));
            let end = values.end();
            for _ in 0..number % 4 {
                copy(&values, 20);
            }
            values.truncate(end);
        }
        for (number, slot) in (0..).zip(&slots) {
            assert!(values.get(slot) == value(number), "{number}");
        }
        assert!(values.check().is_ok());
    }
}
