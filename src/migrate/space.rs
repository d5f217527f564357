//! Estimates the size of a checkpoint, and checks it against the quota and the free disk space.

use std::path::Path;

use crate::config::value::format_bytes;
use crate::error::Fault;
use crate::host::free_bytes;
use crate::mvcc::Revision;

/// Disk space needed beside the checkpoint: the WAL's segments, and the reserve below which the server rejects writes.
const EXTRA_BYTES: u64 = 32 << 20;
/// LMDB's page header.
const PAGE_HEADER_BYTES: u64 = 16;
/// LMDB's cost per row in a leaf page: a pointer, a node header and the key.
const NODE_BYTES: u64 = 2 + 8 + Revision::KEY_BYTES as u64;

/// The LMDB pages that rows take when they are appended in order.
pub(super) struct Footprint {
    page_bytes: u64,
    leaf_pages: u64,
    overflow_pages: u64,
    /// Free bytes in the last leaf page.
    leaf_free: u64,
}

impl Default for Footprint {
    fn default() -> Footprint {
        // LMDB uses the system's page size, up to 32 KiB.
        Footprint { page_bytes: rustix::param::page_size().min(32 << 10) as u64, leaf_pages: 0, overflow_pages: 0, leaf_free: 0 }
    }
}

impl Footprint {
    /// Counts a row whose encoding has `row_bytes`.
    pub fn add_row(&mut self, row_bytes: usize) {
        let (row_bytes, capacity) = (row_bytes as u64, self.page_bytes - PAGE_HEADER_BYTES);
        let mut node = (NODE_BYTES + row_bytes).next_multiple_of(2);
        if node > capacity / 2 {
            // A leaf holds at least two nodes. A larger row gets pages of its own, and the node holds their number.
            self.overflow_pages += (PAGE_HEADER_BYTES + row_bytes).div_ceil(self.page_bytes);
            node = NODE_BYTES + 8;
        }
        if node > self.leaf_free {
            self.leaf_pages += 1;
            self.leaf_free = capacity;
        }
        self.leaf_free -= node;
    }

    /// The size of all pages, including one branch page per hundred leaves.
    pub fn bytes(&self) -> u64 {
        (self.leaf_pages + self.leaf_pages.div_ceil(100) + self.overflow_pages) * self.page_bytes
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
