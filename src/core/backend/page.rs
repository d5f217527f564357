//! Parses and validates one B+tree page.
//!
//! The layout mirrors `MDB_page` and `MDB_node` in LMDB 0.9's `mdb.c`, which are not public API: a
//! header, an array of node offsets, free space, and the nodes packed against the end of the page.

use super::meta::{PAGE_HEADER, u16_at, u32_at, word_at};

const WORD: usize = size_of::<usize>();
const FLAGS: usize = WORD + 2;
/// Offsets of `mp_lower` and `mp_upper`, the bounds of the free space. An overflow page stores its
/// page count there instead.
const LOWER: usize = WORD + 4;
const UPPER: usize = WORD + 6;
const OVERFLOW_COUNT: usize = WORD + 4;

const OVERFLOW: u16 = 0x04;
/// Size of a node header: four bytes of data size or child page number, two of flags, and two of
/// key length.
pub(super) const NODE_HEADER: usize = 8;
/// Node flag `F_BIGDATA`: the value is on overflow pages.
const BIG_DATA: u16 = 0x01;

/// The type of a tree page. The values are LMDB's page flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Branch = 0x01,
    Leaf = 0x02,
}

impl Kind {
    /// The type of the pages that have `height` levels below them.
    pub fn at_height(height: u16) -> Kind {
        if height == 0 { Kind::Leaf } else { Kind::Branch }
    }
}

/// A validated page, whose nodes are contiguous and end at the end of the page.
pub(super) struct Page<'a> {
    bytes: &'a [u8],
    kind: Kind,
}

/// The location of a leaf node's value.
pub(super) enum Value<'a> {
    Inline(&'a [u8]),
    Overflow { page: u64, bytes: u64 },
}

impl<'a> Page<'a> {
    /// Validates page `number`, which must be of type `kind`. The error describes the defect.
    /// `nodes` is scratch space.
    pub fn check(
        bytes: &'a [u8],
        number: u64,
        kind: Kind,
        nodes: &mut Vec<(usize, usize)>,
    ) -> Result<Page<'a>, &'static str> {
        if word_at(bytes, 0) != number {
            return Err("the page has the wrong page number");
        }
        if u16_at(bytes, FLAGS) != kind as u16 {
            return Err(match kind {
                Kind::Branch => "expected a branch page",
                Kind::Leaf => "expected a leaf page",
            });
        }
        let lower = usize::from(u16_at(bytes, LOWER));
        let upper = usize::from(u16_at(bytes, UPPER));
        if lower < PAGE_HEADER || !lower.is_multiple_of(2) || upper < lower || upper > bytes.len() {
            return Err("the page's free space has impossible bounds");
        }
        let page = Page { bytes, kind };
        if page.len() < if kind == Kind::Branch { 2 } else { 1 } {
            return Err("the page has too few nodes");
        }
        nodes.clear();
        nodes.reserve(page.len());
        // LMDB fills a page from its end, so appended nodes are already sorted in this order.
        for at in (0..page.len()).rev() {
            nodes.push(page.extent(at).ok_or("a node lies outside its page")?);
        }
        if !nodes.is_sorted() {
            nodes.sort_unstable();
        }
        let end =
            nodes.iter().try_fold(upper, |end, (begin, len)| (*begin == end).then_some(end + len));
        if end != Some(bytes.len()) {
            return Err("the page's nodes overlap or leave gaps");
        }
        Ok(page)
    }

    /// A page that [`Page::check`] has accepted before.
    pub fn checked(bytes: &'a [u8], kind: Kind) -> Page<'a> {
        Page { bytes, kind }
    }

    /// The number of nodes.
    pub fn len(&self) -> usize {
        (usize::from(u16_at(self.bytes, LOWER)) - PAGE_HEADER) / 2
    }

    fn offset(&self, at: usize) -> usize {
        usize::from(u16_at(self.bytes, PAGE_HEADER + 2 * at))
    }

    /// The offset and length of node `at`. Returns `None` if it exceeds the page or has flags that
    /// Bramble never sets.
    fn extent(&self, at: usize) -> Option<(usize, usize)> {
        let begin = self.offset(at);
        let node =
            self.bytes.get(begin..begin + NODE_HEADER).filter(|_| begin.is_multiple_of(2))?;
        let data = match (self.kind, u16_at(node, 4)) {
            (Kind::Branch, _) => 0,
            (Kind::Leaf, 0) => u32_at(node, 0) as usize,
            (Kind::Leaf, BIG_DATA) => WORD,
            (Kind::Leaf, _) => return None,
        };
        let len = (NODE_HEADER + usize::from(u16_at(node, 6)))
            .checked_add(data)?
            .checked_next_multiple_of(2)?;
        (len <= self.bytes.len() - begin).then_some((begin, len))
    }

    fn node(&self, at: usize) -> &'a [u8] {
        &self.bytes[self.offset(at)..]
    }

    pub fn key(&self, at: usize) -> &'a [u8] {
        let node = self.node(at);
        &node[NODE_HEADER..NODE_HEADER + usize::from(u16_at(node, 6))]
    }

    /// The position of the last node whose key is at most `key`, or 0. In a branch page, that
    /// node's child covers `key`.
    pub fn find(&self, key: &[u8]) -> usize {
        let mut range = 0..self.len();
        while range.len() > 1 {
            let middle = range.start + range.len() / 2;
            range = if self.key(middle) <= key { middle..range.end } else { range.start..middle };
        }
        range.start
    }

    /// The child page of a branch node.
    pub fn child(&self, at: usize) -> u64 {
        let node = self.node(at);
        // On 64-bit targets, the flags field holds the page number's high bits.
        let high = if WORD > 4 { u64::from(u16_at(node, 4)) << 32 } else { 0 };
        u64::from(u32_at(node, 0)) | high
    }

    /// The value of a leaf node.
    pub fn value(&self, at: usize) -> Value<'a> {
        let node = self.node(at);
        let data = &node[NODE_HEADER + usize::from(u16_at(node, 6))..];
        let bytes = u32_at(node, 0);
        match u16_at(node, 4) {
            BIG_DATA => Value::Overflow { page: word_at(data, 0), bytes: u64::from(bytes) },
            _ => Value::Inline(&data[..bytes as usize]),
        }
    }
}

/// The length in pages of the overflow value that starts at page `number`, or `None` if the header
/// does not start one.
pub(super) fn overflow_pages(header: &[u8], number: u64) -> Option<u64> {
    let begins = word_at(header, 0) == number && u16_at(header, FLAGS) == OVERFLOW;
    begins.then(|| u64::from(u32_at(header, OVERFLOW_COUNT)))
}
