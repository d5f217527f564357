//! `db.head`: a copy of the checkpoint file's first pages, written after each commit.
//!
//! Every commit rewrites the flash page that holds LMDB's two meta pages, so a power cut can
//! destroy both, along with the data pages next to them. The two files are never written at the
//! same time, so one survives. The copy also shows that a commit was made, if the disk loses its
//! meta page.
//!
//! The copy is optional, and is never trusted alone: a commit that is read through it must match
//! its digest.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::digest::{SEAL_BYTES, Seal};
use super::meta::Meta;
use crate::host::crc32c::crc32c;
use crate::host::{check_claim, count_written, inherit_owner};

/// The last byte is the format version.
const MAGIC: [u8; 8] = *b"BRMBLHD1";
/// The size of the flash pages that a power cut is assumed to destroy.
const FLASH_PAGE_BYTES: u64 = 16 << 10;
/// More than the longest copy.
const MAX_FILE_BYTES: u64 = 128 << 10;

/// The copy of a checkpoint file's head, as of one commit.
#[derive(PartialEq)]
pub(super) struct Head {
    /// The inode of the checkpoint file.
    pub inode: u64,
    pub meta: Meta,
    pub seal: Seal,
    pub bytes: Vec<u8>,
}

impl Head {
    /// The path of the copy for the checkpoint at `db`.
    pub fn path(db: &Path) -> PathBuf {
        let mut name = db.as_os_str().to_owned();
        name.push(".head");
        name.into()
    }

    /// How many bytes can share a flash page with a meta page, at any alignment of the file.
    pub fn len_for(page_bytes: u64) -> u64 {
        page_bytes + FLASH_PAGE_BYTES.max(page_bytes)
    }

    /// Reads the copy for the checkpoint at `db`. Returns `None` if it is missing, unreadable or
    /// invalid.
    pub fn read(db: &Path) -> Option<Head> {
        let mut file = Vec::new();
        File::open(Head::path(db)).ok()?.take(MAX_FILE_BYTES).read_to_end(&mut file).ok()?;
        let (contents, crc) = file.split_last_chunk()?;
        let rest = contents
            .strip_prefix(&MAGIC)
            .filter(|_| crc32c(contents) == u32::from_le_bytes(*crc))?;
        let (inode, rest) = rest.split_first_chunk()?;
        let (page_bytes, rest) = rest.split_first_chunk()?;
        let (seal, bytes) = rest.split_at_checked(SEAL_BYTES)?;
        let seal = Seal::decode(seal)?;
        let meta =
            Meta::in_head(db, bytes, seal.txn % 2, u32::from_be_bytes(*page_bytes).into()).ok()?;
        let head = Head { inode: u64::from_be_bytes(*inode), meta, seal, bytes: bytes.to_vec() };
        (meta.txn == seal.txn && meta.defect().is_none()).then_some(head)
    }

    /// Durably writes the copy for the checkpoint at `db`. A failure is logged, and removes the
    /// copy: a member must be able to start and to compact on a full disk.
    pub fn save(&self, db: &Path) {
        if check_claim(db).is_err() || Head::read(db).as_ref() == Some(self) {
            return;
        }
        let path = Head::path(db);
        if let Err(error) = self.write(&path, db) {
            log::warn!(path:% = path.display(), error:% = error; "cannot write the copy of the checkpoint's first pages");
            // Best effort: an outdated or partial copy is harmless.
            let _ = fs::remove_file(&path);
        }
    }

    fn write(&self, path: &Path, db: &Path) -> io::Result<()> {
        let page_bytes = self.meta.page_bytes as u32;
        let mut contents = [
            &MAGIC[..],
            &self.inode.to_be_bytes(),
            &page_bytes.to_be_bytes(),
            &self.seal.encode(),
            &self.bytes,
        ]
        .concat();
        contents.extend(crc32c(&contents).to_le_bytes());
        // Overwriting in place needs no free space and no journal commit.
        // An offline command may run as root in the service's directory, so no link is followed.
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(libc::O_NOFOLLOW)
            .open(path)?;
        let old_len = file.metadata()?.len();
        if old_len == 0 {
            inherit_owner(&file, &fs::metadata(db)?)?;
        }
        file.write_all_at(&contents, 0)?;
        if old_len > contents.len() as u64 {
            file.set_len(contents.len() as u64)?;
        }
        file.sync_data()?;
        count_written(contents.len() as u64);
        if old_len == 0 {
            File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
        } else {
            Ok(())
        }
    }
}
