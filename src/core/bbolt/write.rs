//! Writes a database as a stream, without seeking.
//!
//! The meta pages come first but name the root page, which comes last. The caller therefore
//! supplies the same contents twice: [`Layout::measure`] only counts pages, and [`Layout::write`]
//! emits them. Memory use is one node, plus one key per leaf.

use bytes::BufMut;

use super::meta::{Meta, PAGE_SIZES};
use super::{
    BRANCH_PAGE, BUCKET_BYTES, BUCKET_FLAG, ELEMENT_BYTES, FIRST_DATA_PAGE, HEADER_BYTES, LEAF_PAGE,
};
use crate::error::Fault;

/// Target size of a leaf. Single-page leaves would be half empty with 2 KB values. bbolt splits a
/// leaf when it first changes it.
const LEAF_BYTES: usize = 32 << 10;
/// Most children of a branch. With etcd's 18-byte keys, this many fit a 4 KiB page.
const FANOUT: usize = 120;

/// Receives the file in order.
type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), Fault>;
/// Supplies the buckets of a database in name order.
type Contents<'a> = &'a mut dyn FnMut(&mut Builder<'_>) -> Result<(), Fault>;

/// The page count and root page of a database that is about to be written.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Layout {
    meta: Meta,
    /// The number of entries, which can differ although the pages do not.
    entries: u64,
}

impl Layout {
    /// Lays `contents` out in pages of `page_bytes`, a power of two from 1 to 64 KiB.
    ///
    /// # Errors
    /// Any error of `contents`.
    pub fn measure(page_bytes: usize, contents: Contents<'_>) -> Result<Layout, Fault> {
        assert!(PAGE_SIZES.contains(&page_bytes), "unsupported page size {page_bytes}");
        Builder::run(page_bytes, None, contents)
    }

    /// Length of the file in bytes.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.meta.database_bytes()
    }

    /// Writes the file to `sink`.
    ///
    /// # Errors
    /// Any error of `contents` or `sink`, or if the contents no longer fit this layout.
    pub fn write(&self, sink: Sink<'_>, contents: Contents<'_>) -> Result<(), Fault> {
        (0..FIRST_DATA_PAGE).try_for_each(|id| sink(&self.meta.encode(id)))?;
        if Builder::run(self.meta.page_bytes, Some(sink), contents)? != *self {
            return Err(Fault::new("the contents of the database changed while it was written"));
        }
        Ok(())
    }
}

/// The first key and the page id of a node, or the name and root page of a bucket.
type Child = (Vec<u8>, u64);

/// Builds buckets bottom-up from sorted entries.
pub struct Builder<'a> {
    page_bytes: usize,
    /// `None` while measuring.
    sink: Option<Sink<'a>>,
    next_page: u64,
    entries: u64,
    /// Key and value lengths of the entries in the open leaf.
    lengths: Vec<(usize, usize)>,
    /// Keys and values of the open node. While measuring, a leaf has only its first entry here.
    data: Vec<u8>,
    /// The length of all keys and values of the open node.
    data_bytes: usize,
    /// Finished leaves of the open bucket.
    leaves: Vec<Child>,
    buckets: Vec<Child>,
}

impl<'a> Builder<'a> {
    fn run(
        page_bytes: usize,
        sink: Option<Sink<'a>>,
        contents: Contents<'_>,
    ) -> Result<Layout, Fault> {
        let (lengths, data, leaves, buckets) = Default::default();
        let mut builder = Builder {
            page_bytes,
            sink,
            next_page: FIRST_DATA_PAGE,
            entries: 0,
            lengths,
            data,
            data_bytes: 0,
            leaves,
            buckets,
        };
        contents(&mut builder)?;
        assert!(
            builder.lengths.is_empty() && builder.leaves.is_empty(),
            "the last bucket was not ended"
        );
        for (name, root) in std::mem::take(&mut builder.buckets) {
            let mut value = [0; BUCKET_BYTES];
            value[..8].copy_from_slice(&root.to_le_bytes());
            builder.push(&name, value.len(), &value);
        }
        let (_, root) = builder.write_leaf(BUCKET_FLAG)?;
        let meta = Meta { page_bytes, root, pages: builder.next_page };
        Ok(Layout { meta, entries: builder.entries })
    }

    /// Adds an entry to the open bucket. Keys must be non-empty and ascending.
    ///
    /// # Errors
    /// Any error of the sink.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Fault> {
        self.make_room(key.len() + value.len())?;
        self.push(key, value.len(), value);
        Ok(())
    }

    /// Whether the builder only counts pages, so that [`Builder::count`] can replace `put`.
    pub fn is_measuring(&self) -> bool {
        self.sink.is_none()
    }

    /// Like [`Builder::put`] for a value of `value_bytes`, while measuring.
    pub fn count(&mut self, key: &[u8], value_bytes: usize) {
        assert!(self.is_measuring(), "a value is missing");
        self.make_room(key.len() + value_bytes).expect("only a sink fails");
        self.push(key, value_bytes, b"");
    }

    /// Ends the open leaf if an entry of `bytes` does not fit it.
    fn make_room(&mut self, bytes: usize) -> Result<(), Fault> {
        let size =
            HEADER_BYTES + (self.lengths.len() + 1) * ELEMENT_BYTES + self.data_bytes + bytes;
        if size > LEAF_BYTES.max(self.page_bytes) && !self.lengths.is_empty() {
            let leaf = self.write_leaf(0)?;
            self.leaves.push(leaf);
        }
        Ok(())
    }

    /// Stores the entries since the previous bucket as bucket `name`. Names must be ascending.
    ///
    /// # Errors
    /// Any error of the sink.
    pub fn end_bucket(&mut self, name: &[u8]) -> Result<(), Fault> {
        assert!(
            self.buckets.last().is_none_or(|(last, _)| &last[..] < name),
            "buckets must be in name order"
        );
        let mut level = std::mem::take(&mut self.leaves);
        level.push(self.write_leaf(0)?);
        while level.len() > 1 {
            // Children are spread evenly, because bbolt panics when it rebalances a branch that has
            // only one.
            let mut rest = &level[..];
            let mut parents = Vec::new();
            for branches_left in (1..=level.len().div_ceil(FANOUT)).rev() {
                let (children, others) = rest.split_at(rest.len() / branches_left);
                parents.push(self.write_branch(children)?);
                rest = others;
            }
            level = parents;
        }
        self.buckets.push((name.to_vec(), level[0].1));
        Ok(())
    }

    fn push(&mut self, key: &[u8], value_bytes: usize, value: &[u8]) {
        if self.sink.is_some() || self.lengths.is_empty() {
            self.data.extend_from_slice(key);
            self.data.extend_from_slice(value);
        }
        self.entries += 1;
        self.lengths.push((key.len(), value_bytes));
        self.data_bytes += key.len() + value_bytes;
    }

    fn write_leaf(&mut self, flags: u32) -> Result<Child, Fault> {
        let first_key = self.data[..self.lengths.first().map_or(0, |(key, _)| *key)].to_vec();
        let mut offset = self.lengths.len() * ELEMENT_BYTES;
        let mut elements = vec![0; offset];
        let slots = elements.as_chunks_mut::<ELEMENT_BYTES>().0.iter_mut();
        for (slot, (key, value)) in slots.zip(self.lengths.drain(..)) {
            // The offset is relative to the element.
            let fields = [flags, narrow(offset), narrow(key), narrow(value)];
            slot.copy_from_slice(fields.map(u32::to_le_bytes).as_flattened());
            offset = offset + key + value - ELEMENT_BYTES;
        }
        Ok((first_key, self.write_node(LEAF_PAGE, &elements)?))
    }

    fn write_branch(&mut self, children: &[Child]) -> Result<Child, Fault> {
        let table_bytes = children.len() * ELEMENT_BYTES;
        let mut elements = Vec::with_capacity(table_bytes);
        for (key, page) in children {
            elements.put_u32_le(narrow(table_bytes - elements.len() + self.data.len()));
            elements.put_u32_le(narrow(key.len()));
            elements.put_u64_le(*page);
            self.data.extend_from_slice(key);
        }
        self.data_bytes = self.data.len();
        Ok((children[0].0.clone(), self.write_node(BRANCH_PAGE, &elements)?))
    }

    /// Emits the open node and returns its page id.
    fn write_node(&mut self, kind: u16, elements: &[u8]) -> Result<u64, Fault> {
        let id = self.next_page;
        let table_end = HEADER_BYTES + elements.len();
        let pages = (table_end + self.data_bytes).div_ceil(self.page_bytes);
        self.next_page += pages as u64;
        if let Some(sink) = &mut self.sink {
            let mut header = Vec::with_capacity(HEADER_BYTES);
            header.put_u64_le(id);
            header.put_u16_le(kind);
            header.put_u16_le(
                u16::try_from(elements.len() / ELEMENT_BYTES)
                    .expect("the node size limits the element count"),
            );
            header.put_u32_le(narrow(pages - 1));
            self.data.resize(pages * self.page_bytes - table_end, 0);
            [&header[..], elements, &self.data].into_iter().try_for_each(sink)?;
        }
        self.data.clear();
        self.data_bytes = 0;
        Ok(id)
    }
}

fn narrow(length: usize) -> u32 {
    u32::try_from(length).expect("an entry is shorter than 4 GiB")
}
