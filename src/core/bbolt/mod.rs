//! The file format of bbolt (version 2), etcd's storage engine, as far as snapshots need it.
//!
//! A file is two meta pages followed by B+tree nodes. The root tree maps bucket names to the root
//! pages of the buckets. A node is a header, a table of elements, then keys and values; it may span
//! several consecutive pages. Numbers are little-endian.
//!
//! The bbolt crates are engines on a mapped file. They can neither stream a file out nor read an
//! untrusted one safely.

mod meta;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use meta::{HEAD_BYTES, Meta, has_magic};
pub use read::Database;
pub use write::{Builder, Layout};

/// Node header: page id (8 bytes), kind (2), element count (2), number of additional pages (4).
const HEADER_BYTES: usize = 16;
/// A leaf element is flags, offset, key length and value length (4 bytes each). A branch element is
/// offset and key length (4 bytes each) and the child's page id (8). Offsets are relative to the
/// element.
const ELEMENT_BYTES: usize = 16;
/// A bucket's value in the root tree: root page id and sequence (8 bytes each). Root 0 means that a
/// leaf follows inline.
const BUCKET_BYTES: usize = 16;

const BRANCH_PAGE: u16 = 0x01;
const LEAF_PAGE: u16 = 0x02;
const META_PAGE: u16 = 0x04;
/// Leaf element flag: the value is a bucket.
const BUCKET_FLAG: u32 = 0x01;
/// Pages 0 and 1 are the meta pages.
const FIRST_DATA_PAGE: u64 = 2;
