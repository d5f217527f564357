//! Parses and validates LMDB's two meta pages before LMDB, which trusts them, maps the file.
//!
//! The offsets mirror `MDB_page`, `MDB_meta` and `MDB_db` in LMDB 0.9's `mdb.c`, in native byte
//! order and word size. They are not public API; `VERSION` rejects other layouts.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::error::{Fault, IoContext as _};

const WORD: usize = size_of::<usize>();
/// Size of a page header: the page number, two bytes of padding, two of flags, and four that depend
/// on the page type.
pub(super) const PAGE_HEADER: usize = WORD + 8;
const FLAGS: usize = WORD + 2;
const IS_META: u16 = 0x08;

const MAGIC: u32 = 0xBEEF_C0DE;
const MAGIC_AT: usize = PAGE_HEADER;
/// Offset of the magic in a file written with the other word size.
const OTHER_MAGIC_AT: usize = if WORD == 8 { 12 } else { 16 };
const VERSION: u32 = 1;
const VERSION_AT: usize = MAGIC_AT + 4;
/// Offset of the free list's tree record, after magic, version, address and map size. Its padding
/// field holds the page size. The main tree's record follows.
const FREE_AT: usize = MAGIC_AT + 8 + 2 * WORD;
const RECORD: usize = 8 + 5 * WORD;
const MAIN_AT: usize = FREE_AT + RECORD;
const LAST_PAGE_AT: usize = MAIN_AT + RECORD;
const TXN_AT: usize = LAST_PAGE_AT + WORD;
const END: usize = TXN_AT + WORD;

/// The flag bits that select key order, duplicate values and a fixed map address.
const TREE_FLAGS: u16 = 0xff;
const INTEGER_KEYS: u16 = 0x08;
/// LMDB's own limits.
const PAGE_BYTES_MIN: u64 = 256;
const PAGE_BYTES_MAX: u64 = 0x8000;
const DEPTH_MAX: u16 = 32;
/// Largest file size that Bramble can have written.
const FILE_BYTES_MAX: u64 = 1 << 46;

/// Offset of the magic in etcd's database format (bbolt), after its page header.
const BBOLT_MAGIC_AT: usize = 16;
const BBOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();

/// A meta page, which describes one commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    /// The meta page's number: 0 or 1.
    pub page: u64,
    pub page_bytes: u64,
    /// Number of the last page ever allocated. The file may end before it, because LMDB does not
    /// write trailing pages that a transaction allocated and freed.
    pub last_page: u64,
    pub txn: u64,
    /// The tree of free pages.
    pub free: Record,
    /// The tree of rows.
    pub main: Record,
}

/// A tree's root and statistics (`MDB_db`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub flags: u16,
    /// Number of levels, or 0 for an empty tree.
    pub depth: u16,
    pub branch_pages: u64,
    pub leaf_pages: u64,
    pub overflow_pages: u64,
    pub entries: u64,
    pub root: u64,
}

impl Meta {
    /// The newer of the two meta pages.
    ///
    /// # Errors
    /// Fails if either page is invalid, or if the file is etcd's or was written with another word
    /// size.
    pub fn newest(path: &Path, file: &File) -> Result<Meta, Fault> {
        let first = Meta::read(path, file, 0, 0)?;
        let second = Meta::read(path, file, 1, first.page_bytes)?;
        let newest = if first.txn < second.txn { second } else { first };
        // Even transactions write page 0, and odd ones page 1. In a new file both pages have
        // transaction 0.
        let alternates = newest.txn % 2 == newest.page;
        if second.page_bytes != first.page_bytes || !alternates {
            return Err(
                newest.corrupt(path, "the meta pages do not describe two alternating commits")
            );
        }
        if let Some(what) = newest.defect() {
            return Err(newest.corrupt(path, what));
        }
        Ok(newest)
    }

    /// The meta pages that are valid on their own, newest first.
    pub fn readable(path: &Path, file: &File) -> Vec<Meta> {
        let second = page_sizes().find_map(|size| {
            Meta::read(path, file, 1, size).ok().filter(|meta| meta.page_bytes == size)
        });
        let both = Meta::read(path, file, 0, 0).into_iter().chain(second);
        let mut metas: Vec<Meta> = both.filter(|meta| meta.defect().is_none()).collect();
        metas.sort_by_key(|meta| std::cmp::Reverse(meta.txn));
        metas
    }

    fn read(path: &Path, file: &File, page: u64, page_bytes: u64) -> Result<Meta, Fault> {
        let corrupt = |at: u64, what: &str| Fault::corrupt_file(path, at, what);
        let mut bytes = [0; END];
        match file.read_exact_at(&mut bytes, page * page_bytes) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
                let len = file.metadata().map_or(0, |meta| meta.len());
                return Err(corrupt(len, "the file ends inside its first pages"));
            }
            Err(e) => return Err(Fault::unreadable(path, &e)),
        }
        Meta::parse(path, &bytes, page, page_bytes)
    }

    /// Parses meta page `page` in a copy of the file's first bytes.
    pub fn in_head(path: &Path, head: &[u8], page: u64, page_bytes: u64) -> Result<Meta, Fault> {
        let at = page.saturating_mul(page_bytes);
        let bytes = usize::try_from(at).ok().and_then(|at| head.get(at..)?.first_chunk());
        let ends = || Fault::corrupt_file(path, at, "the file ends inside its first pages");
        Meta::parse(path, bytes.ok_or_else(ends)?, page, page_bytes)
    }

    fn parse(path: &Path, bytes: &[u8; END], page: u64, page_bytes: u64) -> Result<Meta, Fault> {
        let corrupt = |at: u64, what: &str| Fault::corrupt_file(path, at, what);
        if bytes[BBOLT_MAGIC_AT..].starts_with(&BBOLT_MAGIC) {
            return Err(Fault::new(format!(
                "{} is a database of etcd, not a Bramble checkpoint. `bramble snapshot status` can read it, and \
                 `bramble migrate` converts its directory",
                path.display()
            )));
        }
        if u32_at(bytes, MAGIC_AT) != MAGIC && u32_at(bytes, OTHER_MAGIC_AT) == MAGIC {
            let (bits, other) = if WORD == 8 { (64, 32) } else { (32, 64) };
            return Err(Fault::new(format!(
                "{} was written by a {other}-bit bramble, but this is a {bits}-bit build. The file is unchanged. Run \
                 `bramble snapshot save --data-dir` with the old build, and `bramble snapshot restore` with this one",
                path.display()
            )));
        }
        if u32_at(bytes, MAGIC_AT) != MAGIC
            || u16_at(bytes, FLAGS) != IS_META
            || word_at(bytes, 0) != page
        {
            return Err(corrupt(page * page_bytes, "not the meta page of an LMDB file"));
        }
        if u32_at(bytes, VERSION_AT) != VERSION {
            return Err(corrupt(
                page * page_bytes,
                "the meta page is from another version of LMDB",
            ));
        }
        let page_bytes = u64::from(u32_at(bytes, FREE_AT));
        if !page_bytes.is_power_of_two() || !(PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes)
        {
            return Err(corrupt(page * page_bytes, "the meta page has an invalid page size"));
        }
        Ok(Meta {
            page,
            page_bytes,
            last_page: word_at(bytes, LAST_PAGE_AT),
            txn: word_at(bytes, TXN_AT),
            free: Record::read(bytes, FREE_AT),
            main: Record::read(bytes, MAIN_AT),
        })
    }

    /// Bytes up to the end of the last page.
    pub fn mapped_bytes(&self) -> u64 {
        self.last_page.saturating_add(1).saturating_mul(self.page_bytes)
    }

    /// Describes the first impossible field, if there is one.
    pub fn defect(&self) -> Option<&'static str> {
        if self.mapped_bytes() > FILE_BYTES_MAX {
            return Some("the meta page has an invalid file length");
        }
        let possible = |tree: &Record| {
            tree.depth <= DEPTH_MAX && (tree.depth == 0) == (tree.root == usize::MAX as u64)
        };
        // The free list has integer keys (transaction ids), and its flags also hold the
        // environment's. The main tree has byte keys.
        let flags_match = self.free.flags & TREE_FLAGS == INTEGER_KEYS && self.main.flags == 0;
        (!flags_match || !possible(&self.free) || !possible(&self.main))
            .then_some("the meta page has an invalid tree record")
    }

    pub fn corrupt(&self, path: &Path, what: &str) -> Fault {
        Fault::corrupt_file(path, self.page * self.page_bytes, what)
    }
}

impl Record {
    fn read(bytes: &[u8], at: usize) -> Record {
        let word = |n: usize| word_at(bytes, at + 8 + n * WORD);
        Record {
            flags: u16_at(bytes, at + 4),
            depth: u16_at(bytes, at + 6),
            branch_pages: word(0),
            leaf_pages: word(1),
            overflow_pages: word(2),
            entries: word(3),
            root: word(4),
        }
    }
}

/// Every page size that LMDB supports, in bytes.
pub(super) fn page_sizes() -> impl Iterator<Item = u64> {
    (PAGE_BYTES_MIN.ilog2()..=PAGE_BYTES_MAX.ilog2()).map(|bits| 1 << bits)
}

/// Extends the file to the length that its newest meta page implies.
///
/// LMDB trusts that length, so reading past the end of a shorter file would raise SIGBUS. A shorter
/// file can be valid: pages that were never written are never read. Pages that were truncated read
/// as zeros, which is reported as corruption.
pub(super) fn extend_to_mapped_length(path: &Path) -> Result<(), Fault> {
    let file = OpenOptions::new().read(true).write(true).open(path).at("open", path)?;
    let needed = Meta::newest(path, &file)?.mapped_bytes();
    let len = file.metadata().at("stat", path)?.len();
    if len < needed {
        file.set_len(needed).at("extend", path)?;
    }
    Ok(())
}

pub(super) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_ne_bytes(bytes[at..][..2].try_into().expect("two bytes"))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes(bytes[at..][..4].try_into().expect("four bytes"))
}

pub(super) fn word_at(bytes: &[u8], at: usize) -> u64 {
    usize::from_ne_bytes(bytes[at..][..WORD].try_into().expect("a word")) as u64
}
