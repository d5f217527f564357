//! Reads a database that may be corrupt or hostile.
//!
//! A scan visits each page at most once, and entries may not overlap, so its time is linear in the
//! file size. It holds one entry and one node prefix per tree level in memory. The file is never
//! mapped, so 32-bit boards can read any size.

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Buf;

use super::meta::{HEAD_BYTES, Meta};
use super::{
    BRANCH_PAGE, BUCKET_BYTES, BUCKET_FLAG, ELEMENT_BYTES, FIRST_DATA_PAGE, HEADER_BYTES, LEAF_PAGE,
};
use crate::error::Fault;
use crate::host::ReadAhead;

/// Deepest tree that is followed. A 64 GiB database of etcd has six levels.
const MAX_DEPTH: usize = 16;
/// Most buckets in a file. etcd has ten.
const MAX_BUCKETS: usize = 64;
/// bbolt's own limit on a key.
const MAX_KEY_BYTES: u64 = 32 << 10;
/// Largest value that is read. etcd recommends requests of at most 10 MiB.
const MAX_VALUE_BYTES: u64 = 256 << 20;
/// How much of a node is read at once: enough for the largest element table. Entries beyond it are
/// read one by one.
const NODE_PREFIX_BYTES: u64 = (HEADER_BYTES + u16::MAX as usize * ELEMENT_BYTES) as u64;

/// Receives each key and value of a bucket.
type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Fault>;
/// Like [`Visitor`], and also receives the file offset of the value.
type OffsetVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8], u64) -> Result<(), Fault>;

/// An open database file.
pub struct Database {
    file: File,
    meta: Meta,
    /// The entries of the root tree, in name order: key, value, and the value's file offset.
    buckets: Vec<(Vec<u8>, Vec<u8>, u64)>,
}

impl Database {
    /// Reads the meta pages and the list of buckets.
    ///
    /// # Errors
    /// If the file is unreadable, truncated, corrupt or of another format.
    pub fn open(file: File) -> Result<Database, Fault> {
        let length = file
            .metadata()
            .map_err(|error| Fault::new(format!("cannot read the file size: {error}")))?
            .len();
        let meta = Meta::newest(&read(&file, 0, length.min(HEAD_BYTES as u64))?)?;
        if length < meta.database_bytes() {
            return Err(Fault::new(format!(
                "the file is truncated: it has {length} of {} bytes",
                meta.database_bytes()
            )));
        }
        let database = Database { file, meta, buckets: Vec::new() };
        let mut buckets = Vec::new();
        let mut collect = |name: &[u8], value: &[u8], offset| {
            if buckets.len() == MAX_BUCKETS {
                return Err(Fault::new(format!(
                    "the file is not an etcd snapshot: it has more than {MAX_BUCKETS} buckets"
                )));
            }
            if !(BUCKET_BYTES..=meta.page_bytes).contains(&value.len()) {
                return Err(corrupt(meta.root, "a bucket header has an impossible length"));
            }
            buckets.push((name.to_vec(), value.to_vec(), offset));
            Ok(())
        };
        Scan::new(&database, BUCKET_FLAG, &mut collect).subtree(meta.root, 1)?;
        Ok(Database { buckets, ..database })
    }

    /// Length of the database in bytes, including free pages.
    pub fn size(&self) -> u64 {
        self.meta.database_bytes()
    }

    /// Page size in bytes.
    pub fn page_bytes(&self) -> usize {
        self.meta.page_bytes
    }

    /// The names of all buckets, in order.
    pub fn buckets(&self) -> impl Iterator<Item = &[u8]> {
        self.buckets.iter().map(|(name, ..)| &name[..])
    }

    /// Calls `visit(key, value)` for each entry of `bucket` in key order. A missing bucket counts
    /// as empty.
    ///
    /// # Errors
    /// Any error of `visit`, or if the bucket is unreadable or corrupt.
    pub fn scan(&self, bucket: &[u8], visit: Visitor<'_>) -> Result<(), Fault> {
        self.scan_with_offsets(bucket, &mut |key, value, _| visit(key, value))
    }

    /// Like [`scan`](Database::scan), and also passes the offset at which
    /// [`value_at`](Database::value_at) finds each value.
    pub(crate) fn scan_with_offsets(
        &self,
        bucket: &[u8],
        visit: OffsetVisitor<'_>,
    ) -> Result<(), Fault> {
        let Some((_, value, offset)) = self.buckets.iter().find(|(name, ..)| name == bucket) else {
            return Ok(());
        };
        let offset = offset + BUCKET_BYTES as u64;
        let (mut header, inline) = value.split_at(BUCKET_BYTES);
        let mut scan = Scan::new(self, 0, visit);
        match header.get_u64_le() {
            0 => scan.node(
                &Node { page: self.meta.root, offset, prefix: inline, length: inline.len() as u64 },
                MAX_DEPTH,
            ),
            root => scan.subtree(root, 1),
        }
    }

    /// Reads a value again, given the offset and the length that a scan reported.
    pub(crate) fn value_at(&self, offset: u64, length: usize) -> Result<Vec<u8>, Fault> {
        read(&self.file, offset, length as u64)
    }

    /// Finds `key` by scanning `bucket`, which should be small.
    pub(crate) fn get(&self, bucket: &[u8], key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        let mut found = None;
        self.scan(bucket, &mut |candidate, value| {
            if candidate == key {
                found = Some(value.to_vec());
            }
            Ok(())
        })?;
        Ok(found)
    }
}

struct Node<'a> {
    page: u64,
    /// The file offset of the node's first byte.
    offset: u64,
    /// The first bytes of the node; all of them if it is inline.
    prefix: &'a [u8],
    length: u64,
}

/// One in-order walk of a tree.
struct Scan<'a> {
    database: &'a Database,
    /// The flags that every leaf element must have.
    flags: u32,
    visit: OffsetVisitor<'a>,
    /// One bit per page.
    visited: Vec<u8>,
    last_key: Vec<u8>,
    /// Reusable buffers for node prefixes, one per tree level. They never shrink.
    buffers: Vec<Vec<u8>>,
    read_ahead: ReadAhead,
}

impl<'a> Scan<'a> {
    fn new(database: &'a Database, flags: u32, visit: OffsetVisitor<'a>) -> Scan<'a> {
        Scan {
            database,
            flags,
            visit,
            visited: vec![0; database.meta.pages.div_ceil(8) as usize],
            last_key: Vec::new(),
            buffers: Vec::new(),
            read_ahead: ReadAhead::default(),
        }
    }

    fn subtree(&mut self, page: u64, depth: usize) -> Result<(), Fault> {
        let page_bytes = self.database.meta.page_bytes as u64;
        self.mark_visited(page)?;
        let offset = page * page_bytes;
        let mut buffer = self.buffers.pop().unwrap_or_else(|| vec![0; page_bytes as usize]);
        self.read(offset, &mut buffer[..page_bytes as usize])?;
        if (&buffer[..]).get_u64_le() != page {
            return Err(corrupt(page, "the page has the wrong id"));
        }
        let overflow = u64::from((&buffer[12..]).get_u32_le());
        (page + 1..=page + overflow).try_for_each(|next| self.mark_visited(next))?;
        let length = (overflow + 1) * page_bytes;
        let prefix_bytes = length.min(NODE_PREFIX_BYTES) as usize;
        buffer.resize(buffer.len().max(prefix_bytes), 0);
        self.read(offset + page_bytes, &mut buffer[page_bytes as usize..prefix_bytes])?;
        self.node(&Node { page, offset, prefix: &buffer[..prefix_bytes], length }, depth)?;
        self.buffers.push(buffer);
        Ok(())
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> Result<(), Fault> {
        let read = self.read_ahead.read_exact_at(&self.database.file, bytes, offset);
        read.map_err(|error| unreadable(offset, &error))
    }

    fn mark_visited(&mut self, page: u64) -> Result<(), Fault> {
        if !(FIRST_DATA_PAGE..self.database.meta.pages).contains(&page) {
            return Err(corrupt(page, "the page is outside the database"));
        }
        let byte = &mut self.visited[(page / 8) as usize];
        let bit = 1 << (page % 8);
        if *byte & bit != 0 {
            return Err(corrupt(page, "the page is referenced twice"));
        }
        *byte |= bit;
        Ok(())
    }

    fn node(&mut self, node: &Node<'_>, depth: usize) -> Result<(), Fault> {
        let too_short = || corrupt(node.page, "the element table does not fit the page");
        let mut header = node.prefix.get(8..HEADER_BYTES).ok_or_else(too_short)?;
        let kind = header.get_u16_le();
        let count = usize::from(header.get_u16_le());
        let table =
            node.prefix[HEADER_BYTES..].get(..count * ELEMENT_BYTES).ok_or_else(too_short)?;
        // The first key follows the table at once, so its offset confirms the count. Only zeros
        // follow the header of an empty node.
        let is_whole = match table.first_chunk::<8>() {
            Some(element) => {
                let field = if kind == LEAF_PAGE { 4 } else { 0 };
                (&element[field..]).get_u32_le() as usize == table.len()
            }
            None => node.prefix[HEADER_BYTES..].iter().take(ELEMENT_BYTES).all(|byte| *byte == 0),
        };
        match kind {
            LEAF_PAGE | BRANCH_PAGE if !is_whole => {
                Err(corrupt(node.page, "the number of entries does not match their offsets"))
            }
            LEAF_PAGE => self.leaf(node, table),
            BRANCH_PAGE if depth == MAX_DEPTH => Err(corrupt(node.page, "the tree is too deep")),
            BRANCH_PAGE if count > 0 => table
                .chunks(ELEMENT_BYTES)
                .try_for_each(|element| self.subtree((&element[8..]).get_u64_le(), depth + 1)),
            _ => Err(corrupt(node.page, "the page is neither a leaf nor a branch")),
        }
    }

    fn leaf(&mut self, node: &Node<'_>, table: &[u8]) -> Result<(), Fault> {
        let mut previous_end = (HEADER_BYTES + table.len()) as u64;
        for (index, mut element) in table.chunks(ELEMENT_BYTES).enumerate() {
            if element.get_u32_le() != self.flags {
                return Err(corrupt(node.page, "an entry has flags that etcd does not use there"));
            }
            let [offset, key_bytes, value_bytes] =
                [(); 3].map(|()| u64::from(element.get_u32_le()));
            let start = (HEADER_BYTES + index * ELEMENT_BYTES) as u64 + offset;
            let end = start + key_bytes + value_bytes;
            if start < previous_end || end > node.length {
                return Err(corrupt(
                    node.page,
                    "an entry overlaps another or lies outside the page",
                ));
            }
            if key_bytes > MAX_KEY_BYTES || value_bytes > MAX_VALUE_BYTES {
                return Err(corrupt(
                    node.page,
                    "an entry exceeds the limit of 32 KiB per key and 256 MiB per value",
                ));
            }
            previous_end = end;
            let entry = if end <= node.prefix.len() as u64 {
                Cow::Borrowed(&node.prefix[start as usize..end as usize])
            } else {
                Cow::Owned(read(&self.database.file, node.offset + start, end - start)?)
            };
            let (key, value) = entry.split_at(key_bytes as usize);
            if key <= &self.last_key[..] {
                return Err(corrupt(node.page, "the keys are out of order"));
            }
            key.clone_into(&mut self.last_key);
            (self.visit)(key, value, node.offset + start + key_bytes)?;
        }
        Ok(())
    }
}

/// The caller has bounded `length`.
fn read(file: &File, offset: u64, length: u64) -> Result<Vec<u8>, Fault> {
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, offset).map_err(|error| unreadable(offset, &error))?;
    Ok(bytes)
}

fn unreadable(offset: u64, error: &io::Error) -> Fault {
    Fault::new(format!("cannot read at byte {offset}: {error}"))
}

fn corrupt(page: u64, cause: &str) -> Fault {
    Fault::new(format!("the file is corrupt at page {page}: {cause}"))
}
