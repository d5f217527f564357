//! Revisions, and their encoding as checkpoint keys.

/// A point in the store's history. `main` counts writing transactions, `sub` the writes within one.
/// The first revision of an empty store is 1, so the first write is 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// The revision of the transaction, as clients see it.
    pub main: i64,
    /// The position of the write within the transaction, from 0.
    pub sub: u32,
}

impl Revision {
    /// Exclusive upper bound of `sub`. The key index uses the top bit as its tombstone flag.
    pub(crate) const SUB_END: u32 = 1 << 31;

    /// The largest `main` accepted from disk. Writes never reach it, and above it revision
    /// arithmetic could overflow.
    pub(crate) const MAIN_MAX: i64 = i64::MAX / 2;

    /// Length of an encoded revision in bytes.
    pub(crate) const KEY_BYTES: usize = 12;

    /// The first revision with this `main`.
    pub fn first_of(main: i64) -> Revision {
        Revision { main, sub: 0 }
    }

    /// Encodes the revision as a checkpoint key: big-endian, so that byte order is revision order.
    pub fn to_key(self) -> [u8; Revision::KEY_BYTES] {
        let mut key = [0; Revision::KEY_BYTES];
        key[..8].copy_from_slice(&self.main.to_be_bytes());
        key[8..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    /// The key of this revision in etcd's database, which HashKV and backups use.
    pub(crate) fn to_etcd_key(self, is_tombstone: bool, buffer: &mut [u8; 18]) -> &[u8] {
        buffer[..8].copy_from_slice(&self.main.to_be_bytes());
        buffer[8] = b'_';
        buffer[9..17].copy_from_slice(&i64::from(self.sub).to_be_bytes());
        buffer[17] = b't';
        &buffer[..17 + usize::from(is_tombstone)]
    }

    /// The inverse of [`Revision::to_key`]; `None` if the key is not the revision of a possible
    /// write.
    pub(crate) fn from_key(key: &[u8]) -> Option<Revision> {
        let (main, sub) = key.split_first_chunk::<8>()?;
        let revision = Revision {
            main: i64::from_be_bytes(*main),
            sub: u32::from_be_bytes(sub.try_into().ok()?),
        };
        (1..=Revision::MAIN_MAX)
            .contains(&revision.main)
            .then_some(revision)
            .filter(|r| r.sub < Revision::SUB_END)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_key_is_rejected() {
        let good = Revision { main: 7, sub: Revision::SUB_END - 1 };
        assert_eq!(Revision::from_key(&good.to_key()), Some(good));
        for bad in [
            Revision { main: 7, sub: Revision::SUB_END },
            Revision { main: 0, sub: 0 },
            Revision { main: -1, sub: 0 },
            Revision { main: i64::MAX, sub: 0 },
        ] {
            assert_eq!(Revision::from_key(&bad.to_key()), None, "{bad:?}");
        }
        assert_eq!(Revision::from_key(&good.to_key()[..11]), None);
    }
}
