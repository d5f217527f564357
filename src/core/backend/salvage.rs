//! Reads what is left of a corrupt checkpoint file, without LMDB and without changing it.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::check::{Observer, Walk};
use super::digest::SEAL_KEY;
use super::head::Head;
use super::leaves::Leaves;
use super::meta::Meta;
use super::page_reader::PageReader;
use super::parts::{Joiner, is_part};
use super::summary::Summary;
use super::table::{CRC_BYTES, Table, verify_checksum};
use crate::error::Fault;

/// A checkpoint file that may be corrupt, and the copy of its head.
pub(crate) struct DamagedFile {
    path: PathBuf,
    file: File,
    /// The intact meta pages, newest first.
    metas: Vec<Meta>,
    head: Option<Head>,
    /// Whether the copy of the head is as new as the file, so that `leaves` were read through it.
    is_head_current: bool,
    leaves: Leaves,
}

/// One way to read a committed version of the file.
pub(crate) struct Commit<'a> {
    file: &'a DamagedFile,
    source: PageReader<'a>,
    route: Route,
}

#[derive(Clone, Copy)]
enum Route {
    /// From a meta page down. LMDB keeps the last two commits, which share their unchanged pages.
    Tree(Meta),
    /// The leaves that are not on a commit's free list.
    LiveLeaves(Meta),
    /// All leaves, stale or not.
    AllLeaves,
}

/// An item that [`Commit::scan`] yields.
#[derive(Clone, Copy)]
pub(crate) enum Salvaged<'a> {
    /// A row with a valid checksum: table, key and value.
    Row(Table, &'a [u8], &'a [u8]),
    /// An intact row from a stale leaf, which a later commit has deleted.
    Deleted(Table, &'a [u8], &'a [u8]),
    /// A row with a wrong checksum. Any of its bytes may be wrong.
    Corrupt(Table, &'a [u8], &'a [u8]),
    /// An unknown number of rows is unreadable here.
    Gap,
}

/// The completeness guarantee of a scan, from weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Proof {
    /// A branch page is corrupt, so a gap may hide intact leaves.
    LostBranch,
    /// Rows may be missing anywhere, and deleted or outdated ones may be included.
    Nothing,
    /// Rows may be missing anywhere, but none comes from a freed page.
    LiveLeaves,
    /// Rows are missing where the scan reported a gap or a corrupt row.
    Gaps,
    /// The intact and the corrupt rows together are exactly those of one commit. The digest shows
    /// that or, in a file of an older release, the tree.
    Complete,
}

impl DamagedFile {
    /// Reads every page of the file. Returns `None` if it is missing.
    pub fn open(path: &Path) -> Result<Option<DamagedFile>, Fault> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|error| Fault::unreadable(path, &error))?,
        };
        let metas = Meta::readable(path, &file);
        let head = Head::read(path);
        let page_bytes =
            metas.first().or(head.as_ref().map(|head| &head.meta)).map(|meta| meta.page_bytes);
        let mut leaves = Leaves::find(PageReader::new(path, &file), page_bytes)?;
        let is_current = |head: &&Head| {
            head.seal.applied >= leaves.applied()
                && metas.iter().all(|meta| meta.txn <= head.meta.txn)
        };
        let current = head.as_ref().filter(is_current);
        if let Some(head) = current {
            leaves = Leaves::find(
                PageReader { head: &head.bytes, ..PageReader::new(path, &file) },
                Some(head.meta.page_bytes),
            )?;
        }
        Ok(Some(DamagedFile {
            path: path.to_owned(),
            file,
            metas,
            is_head_current: current.is_some(),
            head,
            leaves,
        }))
    }

    /// The highest applied index of which there is a trace. The member had synced its WAL that far.
    pub fn applied(&self) -> u64 {
        self.leaves.applied().max(self.head.as_ref().map_or(0, |head| head.seal.applied))
    }

    /// The key of the highest intact row in any leaf, possibly followed by a part number.
    pub fn last_row(&self) -> Option<&[u8]> {
        self.leaves.last_row.get(1..)
    }

    /// The ways to read the file, the most reliable first.
    pub fn commits(&self) -> Vec<Commit<'_>> {
        let plain = PageReader::new(&self.path, &self.file);
        let through_head =
            self.head.as_ref().map(|head| (head.meta, PageReader { head: &head.bytes, ..plain }));
        let mut trees: Vec<_> =
            self.metas.iter().map(|meta| (*meta, plain)).chain(through_head).collect();
        trees.sort_by_key(|(meta, _)| std::cmp::Reverse(meta.txn));
        let current = through_head.filter(|_| self.is_head_current);
        let source = current.map_or(plain, |(_, source)| source);
        let newest = current.map(|(meta, _)| meta).or(self.metas.first().copied());
        let of_leaves = newest
            .map(Route::LiveLeaves)
            .into_iter()
            .chain([Route::AllLeaves])
            .map(|route| (route, source));
        let routes =
            trees.into_iter().map(|(meta, source)| (Route::Tree(meta), source)).chain(of_leaves);
        routes.map(|(route, source)| Commit { file: self, source, route }).collect()
    }
}

impl Commit<'_> {
    /// Where the rows come from, as a phrase.
    pub fn origin(&self) -> String {
        match self.route {
            Route::Tree(meta) if self.source.head.is_empty() => {
                format!("the commit in its meta page {}", meta.page)
            }
            Route::Tree(_) => "the copy of its first pages".to_owned(),
            Route::LiveLeaves(_) | Route::AllLeaves => "its leaf pages".to_owned(),
        }
    }

    /// Visits rows and gaps in key order.
    ///
    /// # Errors
    /// Any error of `visit`, or corruption that makes this way of reading useless.
    pub fn scan(
        &self,
        visit: &mut dyn FnMut(Salvaged<'_>) -> Result<(), Fault>,
    ) -> Result<Proof, Fault> {
        let gaps = Gaps::default();
        let mut rows = Rows {
            visit,
            gaps: &gaps,
            joiner: Joiner::default(),
            is_corrupt: false,
            found: Summary::default(),
        };
        let leaves = &self.file.leaves;
        let mut add =
            |key: &[u8], stored: Option<&[u8]>, is_deleted| rows.add(key, stored, is_deleted);
        match self.route {
            Route::Tree(meta) => Walk::new(self.source, meta, &mut &gaps)?
                .main_tree(None, &mut |key, stored| add(key, Some(stored), false))?,
            Route::LiveLeaves(meta) => {
                leaves.of_commit(self.source, meta)?.merge(self.source, &mut add)?
            }
            Route::AllLeaves => leaves.not_known_free().merge(self.source, &mut add)?,
        }
        let found = rows.finish()?;
        Ok(self.proof(&found, &gaps))
    }

    fn proof(&self, found: &Summary, gaps: &Gaps) -> Proof {
        let head = self.file.head.as_ref();
        if found
            .seal
            .into_iter()
            .chain(head.map(|head| head.seal))
            .any(|seal| seal.digest == found.digest)
        {
            return Proof::Complete;
        }
        match self.route {
            Route::AllLeaves => Proof::Nothing,
            Route::LiveLeaves(_) => Proof::LiveLeaves,
            Route::Tree(_) if gaps.has_lost_branch.get() => Proof::LostBranch,
            Route::Tree(_) if gaps.has_any.get() => Proof::Gaps,
            // The copy of the head may belong to another file, so only its digest counts.
            Route::Tree(meta)
                if self.source.head.is_empty()
                    && matches!(found.expected(meta, head), Ok(None)) =>
            {
                Proof::Complete
            }
            Route::Tree(_) if gaps.has_corrupt_row.get() => Proof::Gaps,
            Route::Tree(_) => Proof::Nothing,
        }
    }
}

/// The damage that a scan has met.
#[derive(Default)]
struct Gaps {
    /// Whether a gap precedes the next row.
    is_open: Cell<bool>,
    has_any: Cell<bool>,
    has_lost_branch: Cell<bool>,
    has_corrupt_row: Cell<bool>,
}

impl Gaps {
    fn open(&self) {
        self.is_open.set(true);
        self.has_any.set(true);
    }
}

impl Observer for &Gaps {
    fn accepts_gap(&mut self, is_branch: bool) -> bool {
        self.open();
        self.has_lost_branch.update(|has| has || is_branch);
        true
    }
}

/// Turns raw entries into the items of a scan.
struct Rows<'a> {
    visit: &'a mut dyn FnMut(Salvaged<'_>) -> Result<(), Fault>,
    gaps: &'a Gaps,
    joiner: Joiner,
    /// Whether a part of the current row has a wrong checksum.
    is_corrupt: bool,
    found: Summary,
}

impl Rows<'_> {
    fn add(&mut self, key: &[u8], stored: Option<&[u8]>, is_deleted: bool) -> Result<(), Fault> {
        let table = key.first().copied().and_then(Table::from_prefix);
        let Some((table, stored)) = table.zip(stored.filter(|stored| stored.len() >= CRC_BYTES))
        else {
            if !is_deleted {
                self.gaps.open();
            }
            return Ok(());
        };
        let is_intact = verify_checksum(key, stored).is_some();
        match (is_deleted, is_intact) {
            (false, true) => self.found.add(key, stored),
            (false, false) => self.found.digest.add(key, stored),
            (true, true) if self.joiner.end().is_ok() && !is_part(key) && key != SEAL_KEY => {
                return (self.visit)(Salvaged::Deleted(table, &key[1..], &stored[CRC_BYTES..]));
            }
            (true, _) => return Ok(()),
        }
        if key == SEAL_KEY {
            Ok(())
        } else {
            self.join(table, key, &stored[CRC_BYTES..], is_intact)
        }
    }

    fn join(
        &mut self,
        table: Table,
        key: &[u8],
        value: &[u8],
        is_intact: bool,
    ) -> Result<(), Fault> {
        // If the previous row lacks its last part, the second attempt starts a new row with this
        // entry.
        for _ in 0..2 {
            self.is_corrupt |= !is_intact;
            if let Ok(row) = self.joiner.take(key, value) {
                let Some((key, value)) = row else { return Ok(()) };
                if self.gaps.is_open.take() {
                    (self.visit)(Salvaged::Gap)?;
                }
                if !std::mem::take(&mut self.is_corrupt) {
                    return (self.visit)(Salvaged::Row(table, &key[1..], value));
                }
                self.gaps.has_corrupt_row.set(true);
                return (self.visit)(Salvaged::Corrupt(table, &key[1..], value));
            }
            self.gaps.open();
            self.joiner = Joiner::default();
            self.is_corrupt = false;
        }
        Ok(())
    }

    fn finish(self) -> Result<Summary, Fault> {
        if self.gaps.is_open.get() || self.joiner.end().is_err() {
            self.gaps.open();
            (self.visit)(Salvaged::Gap)?;
        }
        Ok(self.found)
    }
}
