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
//! `docs/internals/formats.md` has the formats of the tables, the digest's seal and `db.head`.
//!
//! # Verification
//!
//! LMDB follows corrupt pages, so startup walks the file with plain reads before LMDB opens it
//! (`check.rs`). The walk checks the meta pages, page numbers and kinds, node bounds and order,
//! that each page is used once and is not on the free list, and the row count. That finds lost
//! rows, which a row checksum cannot.
//!
//! A lost write leaves an older page that is well-formed and has valid checksums. At startup and in
//! `verify`, the digest reveals a stale data page, and `db.head` a reverted meta page. The ledger
//! reveals any change to a page while the member runs.
//!
//! # The page ledger
//!
//! The ledger holds the last commit's meta page and a 31-bit checksum of each page, which takes 1
//! MB of memory per GB of file. Startup fills it. After each commit, the checkpoint thread reads
//! back the pages that were written and replaced, checks that they account for the change of the
//! digest, and enters them. A staged file is read back only once, after its last commit. Each
//! operation compares these parts of the file with the ledger:
//!
//! - A commit, before LMDB follows them: the meta pages, the free list, the path to each changed
//!   key, and the neighbours of a page that a deletion may merge.
//! - A commit, afterwards: every page that it replaced.
//! - Any read: the tree's size in the meta page.
//! - A scan (history, hash, snapshot): every page that it reads.
//! - A lookup that finds no row: the path to the key. A row that is found needs only its checksum,
//!   because rows never change.
//! - A scrub: the meta pages and every live page, in direct reads of 256 KiB, without a lock or a
//!   transaction.
//! - A defragmentation: every live page before the copy. The copy is verified, also on the device,
//!   before it replaces the file.
//!
//! A scrub that finds damage on the device is followed by a defragmentation, which succeeds if the
//! page cache still has the pages intact. If LMDB crashes on a corrupt page during a lookup, or a
//! mapped page is unreadable, `sigbus.rs` ends the process with the file name and exit code 1.
//!
//! # Repair
//!
//! After startup has found corruption, the member tries these sources in order, unless
//! `--on-corruption=stop` is set:
//!
//! 1. The tree below each intact meta page, and below that in `db.head`, newest first. This
//!    survives a bad or reverted meta page, a bad free list, the loss of the first flash page, and
//!    any bad page that the last commit wrote.
//! 2. The leaves that are not on the free list. This survives bad branch pages.
//! 3. All leaves, without the rows that a later leaf shows to be deleted. This survives the loss of
//!    both meta pages and of `db.head`.
//! 4. An empty store. This survives anything, while the WAL reaches back to index 1.
//!
//! A source is accepted only if that provably loses nothing:
//!
//! - Its rows match a digest. A file of a release up to 0.2 has none, and needs a tree that passes
//!   the walk.
//! - The WAL continues it to its end.
//! - The WAL reaches the highest applied index and revision in any leaf, live or stale, and in
//!   `db.head`.
//!
//! The WAL and the free space are checked first. The rows are then copied to a new file, which is
//! verified and then renamed onto `db`. That needs free space for one copy of the store. Salvage
//! reads the same sources, and reports what it cannot prove.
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
mod page_reader;
mod parts;
mod prefetch;
mod salvage;
mod sigbus;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod throttle;

pub use env::{Backend, Options, Reader, Size, WriteError};
pub(crate) use env::{MAX_32_BIT_MAP_BYTES, Writer};
pub(crate) use salvage::{Commit, DamagedFile, Proof, Salvaged};
pub use table::Table;
