//! Estimates the size of a checkpoint, and checks it against the quota and the free disk space.

use std::path::Path;

use crate::config::value::format_bytes;
use crate::error::Fault;
use crate::host::free_bytes;

/// Disk space needed beside the checkpoint: the WAL's segments, and the reserve below which the server rejects writes.
const EXTRA_BYTES: u64 = 32 << 20;
/// The checkpoint's cost per row: LMDB's node, the key and the checksum.
const ROW_OVERHEAD_BYTES: u64 = 28;

/// The size of a checkpoint with the rows counted so far.
#[derive(Default)]
pub(super) struct Footprint {
    row_bytes: u64,
}

impl Footprint {
    /// Counts a row whose encoding has `row_bytes`.
    pub fn add_row(&mut self, row_bytes: usize) {
        self.row_bytes += row_bytes as u64 + ROW_OVERHEAD_BYTES;
    }

    /// The backend splits rows to fill its pages, so page headers, parts and branch pages add only about 4%.
    pub fn bytes(&self) -> u64 {
        self.row_bytes + self.row_bytes / 25
    }
}

/// Fails unless a checkpoint of `store_bytes` fits within `quota` and on the file system of `dir`, which need not exist.
pub(super) fn check(dir: &Path, store_bytes: u64, quota: Option<u64>) -> Result<(), Fault> {
    if let Some(quota) = quota.filter(|quota| store_bytes > *quota) {
        return Err(Fault::new(format!(
            "its data takes about {}, which exceeds the quota of {}, so the server would reject writes. Raise \
             --quota-backend-bytes, also for the server, or compact the source's history first",
            format_bytes(store_bytes),
            format_bytes(quota)
        )));
    }
    let absolute = std::path::absolute(dir).map_err(|error| Fault::io("resolve", dir, &error))?;
    let existing = absolute.ancestors().find(|dir| dir.exists()).unwrap_or(&absolute);
    let free = free_bytes(existing).map_err(|error| Fault::io("read the free space of", existing, &error))?;
    let needed = store_bytes.saturating_add(EXTRA_BYTES);
    if free < needed {
        return Err(Fault::new(format!(
            "it needs about {} of disk space in {existing:?}, but {} are free. Free some space, or use another disk",
            format_bytes(needed),
            format_bytes(free)
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_disk_space_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let fault = check(&dir.path().join("not/yet"), 1 << 60, None).unwrap_err().to_string();
        assert!(fault.contains(&format!("of disk space in {:?}", dir.path())), "{fault}");
    }
}
