//! Estimates the size of a checkpoint, and checks it against the quota and the free disk space.

use std::path::{Path, PathBuf};

use crate::error::{Fault, IoContext as _};
use crate::go::format_bytes;
use crate::host::{existing_ancestor, free_bytes};
use crate::server::MAX_32_BIT_QUOTA;

/// Disk space needed beside the checkpoint: the WAL's segments, and the reserve below which the
/// server rejects writes.
const EXTRA_BYTES: u64 = 32 << 20;
/// The checkpoint's cost per row: LMDB's node, the key and the checksum.
const ROW_OVERHEAD_BYTES: u64 = 28;

/// The size of a checkpoint with the rows counted so far.
#[derive(Clone, Copy, Default)]
pub(super) struct Footprint {
    row_bytes: u64,
}

impl Footprint {
    /// Counts a row whose encoding has `row_bytes`.
    pub fn add_row(&mut self, row_bytes: usize) {
        self.row_bytes += row_bytes as u64 + ROW_OVERHEAD_BYTES;
    }

    /// The backend splits rows to fill its pages, so page headers, parts and branch pages add only
    /// about 4%.
    pub fn bytes(&self) -> u64 {
        self.row_bytes + self.row_bytes / 25
    }
}

/// The reason why a checkpoint does not fit.
struct Shortage {
    cause: String,
    /// How to make space for all of it.
    remedy: &'static str,
}

/// Fails unless a checkpoint of `store_bytes` fits within `quota` and on the file system of `dir`,
/// which need not exist.
pub fn check(dir: &Path, store_bytes: u64, quota: Option<u64>) -> Result<(), Fault> {
    Space::measure(dir, quota)?.check(store_bytes, None)
}

/// The limits of a checkpoint's size, as they were before it was written.
pub(super) struct Space {
    /// The nearest directory that exists.
    dir: PathBuf,
    free_bytes: u64,
    quota: Option<u64>,
}

impl Space {
    /// Reads the free space of the file system of `dir`, which need not exist.
    pub fn measure(dir: &Path, quota: Option<u64>) -> Result<Space, Fault> {
        let absolute = std::path::absolute(dir).at("resolve", dir)?;
        let existing = existing_ancestor(&absolute).unwrap_or(&absolute);
        let free_bytes = free_bytes(existing).at("read the free space of", existing)?;
        Ok(Space { dir: existing.to_owned(), free_bytes, quota })
    }

    pub fn fits(&self, store_bytes: u64) -> bool {
        self.find_shortage(store_bytes).is_none()
    }

    /// Fails unless a checkpoint of `store_bytes` fits. `current_bytes` is its size with
    /// `--drop-history`, if the source is kine's.
    pub fn check(&self, store_bytes: u64, current_bytes: Option<u64>) -> Result<(), Fault> {
        let Some(Shortage { cause, remedy }) = self.find_shortage(store_bytes) else {
            return Ok(());
        };
        Err(Fault::new(match current_bytes {
            None => format!("{cause}. {remedy}. Or compact the source's history with etcd first"),
            Some(bytes) if self.fits(bytes) => format!(
                "{cause}. Add --drop-history to import only the current state, which takes about {} and is all that Kubernetes needs",
                format_bytes(bytes)
            ),
            Some(_) => format!("{cause}. {remedy}"),
        }))
    }

    fn find_shortage(&self, store_bytes: u64) -> Option<Shortage> {
        if let Some(shortage) = exceeded_quota(store_bytes, self.quota, usize::BITS) {
            return Some(shortage);
        }
        let needed = store_bytes.saturating_add(EXTRA_BYTES);
        (self.free_bytes < needed).then(|| Shortage {
            cause: format!(
                "it needs about {} of disk space in {:?}, but {} are free",
                format_bytes(needed),
                self.dir,
                format_bytes(self.free_bytes)
            ),
            remedy: "Free some space, or use another disk",
        })
    }
}

/// Compares `store_bytes` with the quota that a server with `address_bits` enforces when it is
/// configured with `quota`.
fn exceeded_quota(store_bytes: u64, quota: Option<u64>, address_bits: u32) -> Option<Shortage> {
    let (limit, remedy) = if address_bits == 32 && store_bytes > MAX_32_BIT_QUOTA {
        (
            format!("{}, the highest on a 32-bit system", format_bytes(MAX_32_BIT_QUOTA)),
            "Use a 64-bit system",
        )
    } else {
        (
            format_bytes(quota.filter(|quota| store_bytes > *quota)?),
            "Raise --quota-backend-bytes, also for the server",
        )
    };
    let size = format_bytes(store_bytes);
    let cause = format!(
        "its data takes about {size}, which exceeds the quota of {limit}, so the server would reject writes"
    );
    Some(Shortage { cause, remedy })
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

    #[test]
    fn no_flag_raises_the_quota_of_a_32_bit_server() {
        for quota in [None, Some(100 << 20), Some(2 << 30)] {
            let shortage = exceeded_quota(700 << 20, quota, 32).unwrap();
            assert!(shortage.cause.contains("32-bit") && shortage.remedy.contains("64-bit"));
        }
        assert!(
            exceeded_quota(600 << 20, Some(2 << 30), 32).is_none()
                && exceeded_quota(700 << 20, Some(2 << 30), 64).is_none()
        );
        assert!(
            exceeded_quota(600 << 20, Some(100 << 20), 32)
                .unwrap()
                .remedy
                .contains("--quota-backend-bytes")
        );
    }
}
