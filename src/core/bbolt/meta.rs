//! Meta pages, which give the page size, the length of the database and its root.

use bytes::{Buf, BufMut};

use super::{FIRST_DATA_PAGE, HEADER_BYTES, META_PAGE};
use crate::error::Fault;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// Length of the fields that the checksum covers.
const FIELD_BYTES: usize = 56;
/// Freelist page id meaning "not stored": bbolt then treats every unreachable page as free.
const NO_FREELIST: u64 = u64::MAX;
/// bbolt uses the page size of the machine that created the file.
pub(super) const PAGE_SIZES: [usize; 7] =
    [1 << 10, 2 << 10, 4 << 10, 8 << 10, 16 << 10, 32 << 10, 64 << 10];
/// Largest database that is read. etcd recommends at most 8 GiB.
const MAX_DATABASE_BYTES: u64 = 64 << 30;
/// Length of a file prefix that holds both meta pages at any page size.
pub(crate) const HEAD_BYTES: usize = 128 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(super) page_bytes: usize,
    pub(super) root: u64,
    /// Number of pages in use, including the meta pages.
    pub(super) pages: u64,
}

/// Whether a file that starts with `head` claims to be a bbolt database.
pub(crate) fn has_magic(head: &[u8]) -> bool {
    head.get(HEADER_BYTES..).is_some_and(|fields| fields.starts_with(&MAGIC.to_le_bytes()))
}

impl Meta {
    /// Finds the valid meta page with the highest transaction id in the first [`HEAD_BYTES`] of a
    /// file.
    pub fn newest(head: &[u8]) -> Result<Meta, Fault> {
        let first = Meta::decode(head);
        let second = PAGE_SIZES.into_iter().find_map(|size| {
            Meta::decode(head.get(size..)?).filter(|(_, meta)| meta.page_bytes == size)
        });
        let Some((_, meta)) =
            first.into_iter().chain(second).max_by_key(|(transaction, _)| *transaction)
        else {
            return Err(Fault::new(match has_magic(head) {
                true => "the file is truncated or corrupt: neither of its meta pages is valid",
                false => "the file is not an etcd snapshot: it has no bbolt header",
            }));
        };
        if meta.database_bytes() > MAX_DATABASE_BYTES {
            return Err(Fault::new(format!(
                "the database claims {} bytes, above the limit of 64 GiB",
                meta.database_bytes()
            )));
        }
        Ok(meta)
    }

    /// Length of the database. The file may be longer.
    pub fn database_bytes(&self) -> u64 {
        self.pages.saturating_mul(self.page_bytes as u64)
    }

    /// Returns the transaction id and contents of a valid meta page.
    fn decode(page: &[u8]) -> Option<(u64, Meta)> {
        let (mut fields, mut checksum) =
            page.get(HEADER_BYTES..HEADER_BYTES + FIELD_BYTES + 8)?.split_at(FIELD_BYTES);
        if checksum.get_u64_le() != fnv1a(fields)
            || fields.get_u32_le() != MAGIC
            || fields.get_u32_le() != VERSION
        {
            return None;
        }
        let [page_bytes, _flags] = [(); 2].map(|()| fields.get_u32_le() as usize);
        let [root, _sequence, _freelist, pages, transaction] =
            [(); 5].map(|()| fields.get_u64_le());
        (PAGE_SIZES.contains(&page_bytes) && pages > FIRST_DATA_PAGE)
            .then_some((transaction, Meta { page_bytes, root, pages }))
    }

    /// Encodes meta page `id`, which is also used as the transaction id.
    pub(super) fn encode(&self, id: u64) -> Vec<u8> {
        let mut page = Vec::with_capacity(self.page_bytes);
        page.put_u64_le(id);
        page.put_u16_le(META_PAGE);
        page.resize(HEADER_BYTES, 0);
        for field in [MAGIC, VERSION, self.page_bytes as u32, 0] {
            page.put_u32_le(field);
        }
        for field in [self.root, 0, NO_FREELIST, self.pages, id] {
            page.put_u64_le(field);
        }
        let checksum = fnv1a(&page[HEADER_BYTES..]);
        page.put_u64_le(checksum);
        page.resize(self.page_bytes, 0);
        page
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    std::hash::Hasher::write(&mut hasher, bytes);
    std::hash::Hasher::finish(&hasher)
}
