//! Throttles bulk I/O, so that it does not delay WAL syncs.
//!
//! The kernel buffers writes and flushes them all at once, when it holds too many or on a sync. A
//! WAL sync at that moment would wait for hundreds of megabytes. This module therefore flushes each
//! chunk before it writes the next.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::thread;
use std::time::Instant;

use crate::host::{WRITE_BACK_BYTES as CHUNK_BYTES, count_written, write_back};

/// Copies `from` to an empty file. While `has_other_writers` returns true, sleeps after each chunk
/// for as long as the chunk took. The caller must still sync the file, which is then cheap.
///
/// # Errors
/// Returns any read or write error, or `Interrupted` once `is_cancelled` returns true.
pub(super) fn write(
    mut from: impl Read,
    to: &mut File,
    has_other_writers: &dyn Fn() -> bool,
    is_cancelled: &dyn Fn() -> bool,
) -> io::Result<()> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let mut at = 0;
    while !is_cancelled() {
        chunk.clear();
        from.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        if chunk.is_empty() {
            return Ok(());
        }
        let started = Instant::now();
        to.write_all(&chunk)?;
        write_back(&*to, at, chunk.len() as u64)?;
        count_written(chunk.len() as u64);
        at += chunk.len() as u64;
        if has_other_writers() {
            thread::sleep(started.elapsed());
        }
    }
    Err(io::ErrorKind::Interrupted.into())
}

/// Returns a callback for a sequence of reads. While `has_other_writers` returns true, it sleeps
/// for as long as has passed since its last call.
pub(super) fn pace(has_other_writers: &dyn Fn() -> bool) -> impl FnMut(usize) -> bool {
    let mut since = Instant::now();
    move |_| {
        if has_other_writers() {
            thread::sleep(since.elapsed());
        }
        since = Instant::now();
        true
    }
}

/// Bytes truncated at a time. Freeing blocks costs journal writes, and erase cycles on an SD card.
const TRUNCATE_STEP: u64 = 16 << 20;

/// Frees an unlinked file's blocks by truncating it in steps, throttled like [`write()`]. A file
/// that still has a hard link is left unchanged.
///
/// # Errors
/// Returns any error from `fstat` or `ftruncate`.
pub(super) fn truncate_gradually(
    file: &File,
    has_other_writers: &dyn Fn() -> bool,
) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 {
        return Ok(());
    }
    let mut len = metadata.len();
    while len > 0 {
        len = len.saturating_sub(TRUNCATE_STEP);
        let started = Instant::now();
        file.set_len(len)?;
        if has_other_writers() {
            thread::sleep(started.elapsed());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn file_is_truncated_completely() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(2 * TRUNCATE_STEP + 1).unwrap();
        truncate_gradually(&file, &|| true).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 0);
    }

    #[test]
    fn all_input_is_written() {
        for len in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, 3 * CHUNK_BYTES + 7] {
            let bytes: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
            let mut file = tempfile::NamedTempFile::new().unwrap();
            let calls = Cell::new(0);
            let has_other_writers = || {
                calls.set(calls.get() + 1);
                true
            };
            write(&bytes[..], file.as_file_mut(), &has_other_writers, &|| false).unwrap();
            assert!(std::fs::read(file.path()).unwrap() == bytes, "{len} bytes");
            assert_eq!(calls.get(), len.div_ceil(CHUNK_BYTES), "one pause per chunk");
        }
    }
}
