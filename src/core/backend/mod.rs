//! The checkpoint: one LMDB file, written rarely and in large transactions. No other module uses
//! heed, the LMDB binding.
//!
//! One [`Writer`] at a time commits a batch of puts and deletes. Short-lived [`Reader`]s each see
//! one committed batch. Batches are atomic, and a read returns either the row that was written or a
//! [`crate::error::Fault`] that reports corruption.
//!
//! All tables share LMDB's unnamed database and differ in the first byte of the key, so a commit
//! rewrites only one root. Every value carries a CRC-32C of its key and contents, because LMDB 0.9
//! has no checksums. Three more records reveal a write that the disk acknowledged and lost: a
//! digest of all entries in each commit (`digest.rs`), a checksum of each page in memory
//! (`ledger.rs`), and a copy of the file's first pages beside it (`head.rs`).
//!
//! # Dependence on LMDB's page layout
//!
//! `meta.rs`, `page.rs` and `check.rs` parse the file without LMDB, to verify it and to load, scan
//! or salvage its rows. They mirror private structures of LMDB 0.9's `mdb.c` (`MDB_page`,
//! `MDB_node`, `MDB_meta`, `MDB_db` and the free list; `MDB_DATA_VERSION` 1), in native byte order
//! and word size. `parts.rs` mirrors the rules by which LMDB fills a leaf, but only space
//! efficiency depends on that.
//!
//! None of this is LMDB's public API. Compare these files with `mdb.c` whenever a heed upgrade
//! changes the bundled LMDB. A file with another data version is rejected.

mod check;
mod digest;
mod env;
mod head;
mod leaves;
mod ledger;
mod meta;
mod paced_commit;
mod page;
mod parts;
mod prefetch;
mod salvage;
mod sigbus;
mod source;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod throttle;

pub(crate) use env::MAX_32_BIT_MAP_BYTES;
pub use env::{Backend, Options, ReadAhead, Reader, Size, WriteError, Writer};
pub(crate) use salvage::{Commit, DamagedFile, Proof, Salvaged};
pub use table::Table;
