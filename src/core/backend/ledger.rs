//! The ledger: what this process knows that its checkpoint file must hold.
//!
//! The kernel may evict a page at any time, and read back whatever the disk has made of it. The
//! ledger therefore keeps the last commit's meta page and digest, and a checksum of every page, in
//! memory. A page enters it only after it was verified against the digest: at startup, or right
//! after the commit that wrote it. A page that matches the ledger needs no other check.
//!
//! A staged file is loaded before it is used, so its commits are not read back one by one. Its
//! first load compares the whole file with the digest of everything that was written.

mod commit;
mod compare;
mod guard;
mod sums;
#[cfg(test)]
mod tests;
mod tree;

use std::cell::RefCell;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard};

use super::check::{Visitor, Walk};
use super::digest::{APPLIED_KEY, Digest, SEAL_KEY, Seal};
use super::head::Head;
use super::meta::Meta;
use super::page_reader::PageReader;
use super::prefetch::Prefetch;
use super::summary::{StaleSeal, Summary};
use super::table::{Table, checksum_fault, verify_checksum};
use crate::error::{Fault, IoContext as _};
use sums::{PageSums, Recorder};

pub(super) use guard::WriteGuard;
pub(super) use tree::CheckedTree;

const WRONG_DIGEST: &str =
    "the entries do not match the commit's digest: the disk has lost a write";
const LOST_COMMIT: &str = "the meta page is not that of the last commit: the disk has lost a write";

/// The meta page of the commit that a reader sees. A commit is visible in LMDB shortly before the
/// ledger has it, so this is set later: to `None` if the commit fails verification.
pub(super) type Version = Arc<OnceLock<Option<Meta>>>;

/// Decides which digest a commit must have, given its tables; see [`Summary::expected`].
type Expectation<'a> = &'a dyn Fn(&Summary, Meta) -> Result<Option<Digest>, StaleSeal>;

/// The expected contents of one checkpoint file. Only the holder of the backend's write lock
/// changes it.
pub(super) struct PageLedger {
    /// The file's name in faults.
    path: PathBuf,
    file: File,
    last: Mutex<LastCommit>,
    /// Empty until the whole file has been verified.
    sums: RwLock<PageSums>,
}

struct LastCommit {
    meta: Meta,
    version: Version,
    next_version: Version,
    /// `None` if an older release wrote the commit, until the whole file has been verified.
    digest: Option<Digest>,
    applied: u64,
    phase: Phase,
    /// The pages that hold the free list.
    free_list_pages: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The file must be verified before the next commit.
    Opened,
    /// This process has written all of the file, and verifies it after the last commit.
    Building,
    /// The ledger has the checksum of every page.
    Verified,
}

impl PageLedger {
    /// Verifies the meta pages, all branch pages, the free list, and the tables before the rows of
    /// the file at `path`. Faults call it `name`.
    pub fn open(path: &Path, name: &Path, head: Option<&Head>) -> Result<PageLedger, Fault> {
        let file = File::open(path).at("open", path)?;
        let ledger = PageLedger::new(file, name, &|found, meta| found.expected(meta, head))?;
        head.map_or(Ok(()), |head| ledger.check_is_not_behind(head))?;
        Ok(ledger)
    }

    /// The ledger of the new, empty file at `path`, whose commits are verified together by
    /// [`PageLedger::verify`].
    pub fn for_building(path: &Path, name: &Path) -> Result<PageLedger, Fault> {
        let file = File::open(path).at("open", path)?;
        let ledger = PageLedger::new(file, name, &|_, _| Ok(Some(Digest::default())))?;
        ledger.last().phase = Phase::Building;
        Ok(ledger)
    }

    /// Verifies all of a compacted copy of this ledger's file, and returns the copy's ledger.
    pub fn verify_copy(&self, copy: File) -> Result<PageLedger, Fault> {
        let digest = self.verified_digest()?;
        let ledger = PageLedger::new(copy, &self.path, &|_, _| Ok(Some(digest)))?;
        ledger.verified_digest().map(|_| ledger)
    }

    fn new(file: File, path: &Path, expected: Expectation<'_>) -> Result<PageLedger, Fault> {
        let meta = Meta::newest(path, &file)?;
        let mut found = Summary::default();
        let mut observer = ();
        let mut walk = Walk::new(PageReader::new(path, &file), meta, &mut observer)?;
        let rows = [Table::Row as u8];
        walk.main_tree(Some(&rows), &mut |key, stored| {
            if key < &rows[..] {
                verify_checksum(key, stored).ok_or_else(|| checksum_fault(path, key))?;
                found.add(key, stored);
            }
            Ok(())
        })?;
        walk.free_list()?;
        let digest =
            expected(&found, meta).map_err(|StaleSeal| meta.corrupt(path, WRONG_DIGEST))?;
        if digest.is_some_and(|digest| digest.tables != found.digest.tables) {
            return Err(meta.corrupt(path, WRONG_DIGEST));
        }
        let last = LastCommit {
            meta,
            version: Arc::new(Some(meta).into()),
            next_version: Version::default(),
            digest,
            applied: found.applied,
            phase: Phase::Opened,
            free_list_pages: Vec::new(),
        };
        Ok(PageLedger {
            path: path.to_owned(),
            file,
            last: Mutex::new(last),
            sums: RwLock::default(),
        })
    }

    /// Fails if the file holds the later commit of `head`, but has lost its meta page.
    ///
    /// Without that commit's other pages, the file may just as well have been put back from a copy.
    /// Either way it is an earlier checkpoint, which is valid as long as the WAL continues it.
    fn check_is_not_behind(&self, head: &Head) -> Result<(), Fault> {
        if !self.is_behind(head)? {
            return Ok(());
        }
        let mut found = None;
        let later = CheckedTree { ledger: self, meta: head.meta }.scan(
            SEAL_KEY,
            APPLIED_KEY,
            &mut |key, stored| {
                found = verify_checksum(key, stored).and_then(Seal::decode);
                Ok(false)
            },
        );
        if later.is_ok() && found == Some(head.seal) {
            return Err(head.meta.corrupt(&self.path, LOST_COMMIT));
        }
        log::warn!(path:% = self.path.display(), lost_index = head.seal.applied; "the checkpoint is older than the last one written: \
            it was put back from a copy, or the disk has lost writes");
        Ok(())
    }

    /// Whether `head` was saved after a later commit to this very file. A copy of a live data
    /// directory may have a later head, but has another inode.
    pub fn is_behind(&self, head: &Head) -> Result<bool, Fault> {
        let inode = self.inode()?;
        let last = self.last();
        // An older release may have replaced the file by one with the same inode, but not gone back
        // in the log.
        let is_earlier = last.applied < head.seal.applied
            || last.applied == head.seal.applied && last.digest.is_some();
        Ok(head.inode == inode && (1..head.meta.txn).contains(&last.meta.txn) && is_earlier)
    }

    /// Verifies the whole file, and passes its entries to `each` in key order, without their
    /// checksums.
    pub fn verify(&self, each: Visitor<'_>) -> Result<(), Fault> {
        let meta = self.check_meta()?;
        let mut digest = Digest::default();
        let mut seal = None;
        let recorder = Recorder::default();
        let mut observer = Prefetch::new(self.source(), meta.page_bytes, &recorder)?;
        let read_ahead = RefCell::default();
        let source = PageReader { read_ahead: Some(&read_ahead), ..self.source() };
        let mut walk = Walk::new(source, meta, &mut observer)?;
        walk.main_tree(None, &mut |key, stored| {
            let value =
                verify_checksum(key, stored).ok_or_else(|| checksum_fault(&self.path, key))?;
            digest.add(key, stored);
            if key != SEAL_KEY {
                return each(key, value);
            }
            seal = Seal::decode(value);
            Ok(())
        })?;
        recorder.start_list();
        walk.free_list()?;
        // The digest omits the seal, which only an opened file has had checked.
        let has_stale_seal =
            self.last().phase == Phase::Building && seal.map_or(0, |seal| seal.txn) != meta.txn;
        if has_stale_seal || self.last().digest.is_some_and(|expected| expected != digest) {
            return Err(meta.corrupt(&self.path, WRONG_DIGEST));
        }
        // The existing checksums also cover the freed pages that open readers see.
        if self.is_verified() {
            return Ok(());
        }
        let (sums, free_list_pages) = recorder.finish();
        *self.sums.write().expect("a writer panicked") = sums;
        let mut last = self.last();
        last.digest = Some(digest);
        last.phase = Phase::Verified;
        last.free_list_pages = free_list_pages;
        Ok(())
    }

    /// The digest of the last commit. Verifies the whole file first, unless that has been done.
    pub fn verified_digest(&self) -> Result<Digest, Fault> {
        if !self.is_verified() {
            self.verify(&mut |_, _| Ok(()))?;
        }
        Ok(self.last().digest.expect("verification sets the digest"))
    }

    /// The digest on which the next commit builds.
    pub fn digest_to_continue(&self) -> Result<Digest, Fault> {
        if self.last().phase == Phase::Building {
            return Ok(self.last().digest.expect("a new file has a digest"));
        }
        self.verified_digest()
    }

    pub fn is_verified(&self) -> bool {
        self.last().phase == Phase::Verified
    }

    /// Checks that the file's meta pages are valid and lead to the last commit, and returns that.
    pub fn check_meta(&self) -> Result<Meta, Fault> {
        let meta = self.last().meta;
        if Meta::newest(&self.path, &self.file)? == meta {
            Ok(meta)
        } else {
            Err(meta.corrupt(&self.path, LOST_COMMIT))
        }
    }

    /// The version for a reader of transaction `txn`, or `None` if that is no longer the last one.
    pub fn version(&self, txn: u64) -> Result<Option<Version>, Fault> {
        let last = self.last();
        match txn.checked_sub(last.meta.txn) {
            Some(0) => Ok(Some(last.version.clone())),
            Some(1) => Ok(Some(last.next_version.clone())),
            Some(_) => Err(last.meta.corrupt(&self.path, LOST_COMMIT)),
            None => Ok(None),
        }
    }

    /// Compares the size of the tree that LMDB has taken from the meta page with that of `version`.
    pub fn check_size(
        &self,
        version: &Version,
        entries: u64,
        leaf_pages: u64,
    ) -> Result<(), Fault> {
        match version.get() {
            Some(Some(meta))
                if (meta.main.entries, meta.main.leaf_pages) != (entries, leaf_pages) =>
            {
                Err(meta.corrupt(&self.path, LOST_COMMIT))
            }
            _ => Ok(()),
        }
    }

    /// Returns a verified copy of the file's head, or `None` if the file has no commit yet.
    pub fn head(&self) -> Result<Option<Head>, Fault> {
        let digest = self.verified_digest()?;
        let meta = self.last().meta;
        if meta.txn == 0 {
            return Ok(None);
        }
        let mut bytes = vec![0; Head::len_for(meta.page_bytes).min(self.source().len()?) as usize];
        self.source().read_at(0, &mut bytes)?;
        self.check_meta_in(&bytes, meta)?;
        for (number, page) in (0..).zip(bytes.chunks_exact(meta.page_bytes as usize)) {
            let is_live = self.sums().is_live(number);
            if is_live {
                self.check_page(number, page)?;
            }
        }
        let seal = Seal { digest, txn: meta.txn, applied: self.last().applied };
        Ok(Some(Head { inode: self.inode()?, meta, seal, bytes }))
    }

    /// Checks that the file's first bytes hold `meta`, and a second valid meta page.
    fn check_meta_in(&self, head: &[u8], meta: Meta) -> Result<(), Fault> {
        Meta::in_head(&self.path, head, 1 - meta.page, meta.page_bytes)?;
        let found = Meta::in_head(&self.path, head, meta.page, meta.page_bytes)?;
        if found == meta { Ok(()) } else { Err(meta.corrupt(&self.path, LOST_COMMIT)) }
    }

    /// Checks a page of the last commit, or of one that an open reader sees.
    fn check_page(&self, number: u64, bytes: &[u8]) -> Result<(), Fault> {
        let sum = PageSums::sum_of(bytes);
        let sums = self.sums();
        if sums.is_empty() || sums.last_written(number) == Some(sum) {
            Ok(())
        } else {
            Err(self.changed(number, bytes.len() as u64))
        }
    }

    fn changed(&self, number: u64, page_bytes: u64) -> Fault {
        self.source().corrupt(
            number.saturating_mul(page_bytes),
            "the page's checksum has changed since it was written",
        )
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    fn inode(&self) -> Result<u64, Fault> {
        Ok(self.file.metadata().at("stat", &self.path)?.ino())
    }

    fn source(&self) -> PageReader<'_> {
        PageReader::new(&self.path, &self.file)
    }

    fn last(&self) -> MutexGuard<'_, LastCommit> {
        self.last.lock().expect("a writer panicked")
    }

    fn sums(&self) -> RwLockReadGuard<'_, PageSums> {
        self.sums.read().expect("a writer panicked")
    }
}
