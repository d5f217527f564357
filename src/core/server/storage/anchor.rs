//! `member/anchor`: the position of a single member's newest full backup in its own WAL.
//!
//! A backup has etcd's format, and so lacks the Raft state. The anchor supplies that, and names the
//! backup by its SHA-256. It goes wherever the WAL goes, so the backup of another store, or of a
//! history that a restore has forked, cannot match it.
//!
//! After verifying a full backup, the member writes the anchor, and *pins* the WAL's segments after
//! that entry (`wal/pin.rs`). It keeps up to 64 MiB or 2048 files of that WAL. Without a backup
//! log, or with that of the default directory, it keeps up to 512 MiB, as far as that is an eighth
//! of the free space, and takes early backups (`backup/early.rs`).
//!
//! Beyond the limit, or once less than 64 MiB of the disk are free, rolling the backup forward
//! needs the backup log (`docs/backups.md`), and is otherwise impossible until the next full
//! backup. The scrub does not read the pinned segments. Under a light load, they are compressed
//! files that the WAL writes anyway. Pinned segments cannot be reused, so a burst needs new ones
//! (`docs/internals/formats.md`).

use std::fs;

use prost::Message;

use super::Storage;
use crate::data_dir::DataDir;
use crate::error::{Fault, IoContext as _};
use crate::host::crc32c::crc32c;
use crate::host::{Disk, OsDisk};
use crate::pb::etcdserverpb as pb;
use crate::pending_file::PendingFile;
use crate::raft::{Index, LogId, MemberId, Term};
use crate::server::state::membership::Membership;
use crate::wal::{Identity, Pinned};

/// The last byte is the format version.
const MAGIC: &[u8] = b"BRMBLAN1";

/// A backup, and what a checkpoint of the same state holds besides.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Anchor {
    /// The backup's file name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The SHA-256 of its database, in base64.
    #[prost(string, tag = "2")]
    pub digest: String,
    #[prost(uint64, tag = "3")]
    cluster_id: u64,
    #[prost(message, required, tag = "4")]
    member: pb::Member,
    #[prost(uint64, repeated, tag = "5")]
    removed: Vec<u64>,
    #[prost(string, optional, tag = "6")]
    cluster_version: Option<String>,
    #[prost(uint64, tag = "7")]
    pub wal_number: u64,
    #[prost(uint64, tag = "8")]
    term: u64,
    #[prost(uint64, tag = "9")]
    index: u64,
}

impl Anchor {
    /// Reads the anchor of a data directory. A damaged one, or one of another version, counts as
    /// none.
    pub fn load(dirs: &DataDir) -> Option<Anchor> {
        Anchor::parse(&fs::read(dirs.anchor()).ok()?)
    }

    fn parse(bytes: &[u8]) -> Option<Anchor> {
        let (content, _) = bytes
            .split_last_chunk()
            .filter(|(content, crc)| crc32c(content).to_le_bytes() == **crc)?;
        Anchor::decode(content.strip_prefix(MAGIC)?).ok()
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = [MAGIC, &self.encode_to_vec()].concat();
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes
    }

    pub fn identity(&self) -> Identity {
        Identity { cluster_id: self.cluster_id, member_id: self.member.id }
    }

    /// The last entry that the backup includes.
    pub fn applied(&self) -> LogId {
        LogId { term: Term(self.term), index: Index(self.index) }
    }

    pub fn membership(&self) -> Membership {
        Membership::of(
            [self.member.clone().into()],
            self.removed.iter().copied().map(MemberId),
            self.cluster_version.clone(),
        )
    }
}

impl Storage {
    /// Starts to keep the WAL for a backup of the state at `applied`. The caller adds the name and
    /// the digest to the result. A member with peers gets no anchor, because they repair it.
    pub fn begin_anchor(&self, applied: LogId, membership: &Membership) -> Option<Anchor> {
        let [member] = &membership.list()[..] else { return None };
        self.pin.extend_to(applied.index);
        Some(Anchor {
            name: String::new(),
            digest: String::new(),
            cluster_id: self.identity.cluster_id,
            member: member.into(),
            removed: membership.removed().map(|id| id.0).collect(),
            cluster_version: membership.cluster_version().map(str::to_owned),
            wal_number: self.wal_number(),
            term: applied.term.0,
            index: applied.index.0,
        })
    }

    /// The WAL since the anchored backup.
    pub fn pinned_wal(&self) -> Pinned {
        self.pin.get()
    }

    /// Durably replaces or removes the anchor, and then releases the WAL that only the previous one
    /// needed.
    pub fn set_anchor(&self, anchor: Option<&Anchor>) -> Result<(), Fault> {
        let path = self.dirs.anchor();
        match anchor {
            _ if Anchor::load(&self.dirs).as_ref() == anchor => {}
            Some(anchor) => {
                PendingFile::with_contents(&path, &anchor.to_bytes(), 0o600)?.commit()?
            }
            None => OsDisk.remove(&path).at("remove", &path)?,
        }
        self.pin.set(anchor.map(|anchor| anchor.applied().index));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_written_and_any_damage_is_found() {
        let fixture = include_bytes!("../../../../tests/compat/fixtures/anchor1.bin");
        let anchor = Anchor::parse(fixture).unwrap();
        assert_eq!(
            anchor.identity(),
            Identity { cluster_id: 0xcdf8_1819_4e3a_8c32, member_id: 0x8e9e_05c5_2164_694d }
        );
        assert!(
            anchor.name.ends_with("-rev2.db.gz") && anchor.membership().list()[0].name == "default"
        );
        assert_eq!(anchor.to_bytes(), fixture);
        for at in 0..fixture.len() {
            let mut flipped = *fixture;
            flipped[at] ^= 1;
            assert_eq!(Anchor::parse(&flipped).or(Anchor::parse(&fixture[..at])), None);
        }
    }
}
