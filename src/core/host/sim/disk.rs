//! A simulated disk that can lose, reorder and tear unsynced writes, destroy flash pages, fail
//! syncs, fill up and stall.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use super::content::{Content, Dirty, FlashPages, put};
use super::{SimRandom, lock};
use crate::host::{Disk, File, suits_direct};

/// Counts of the operations that a [`SimDisk`] has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Writes to files.
    pub writes: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Syncs of files.
    pub syncs: u64,
    /// Syncs of directories.
    pub dir_syncs: u64,
    /// Files created.
    pub creates: u64,
    /// All mutating operations. [`SimDisk::crash_after`] counts these.
    pub changes: u64,
}

/// An in-memory disk. Clones are handles to the same disk.
///
/// Reads see every write at once, as through a page cache. [`SimDisk::power_cut`] reveals which
/// writes were durable.
#[derive(Clone)]
pub struct SimDisk(Arc<SharedDisk>);

struct SharedDisk {
    state: Mutex<State>,
    /// Signalled when a sync starts to wait, and when held syncs are released.
    syncing: Condvar,
}

#[derive(Clone)]
struct State {
    seed: u64,
    files: Vec<Content>,
    live: Tree,
    durable: Tree,
    /// Directory changes that no directory sync has covered, in order.
    pending: Vec<Change>,
    counts: Counts,
    capacity: Option<u64>,
    refuses_writes: bool,
    /// Whether direct writes are supported.
    direct: bool,
    /// If set, a power cut may destroy the pages being written.
    flash_pages: Option<FlashPages>,
    power_cuts: u64,
    changes_until_crash: Option<u64>,
    /// Number of changes until one fails.
    changes_until_failure: Option<u64>,
    /// Number of changes until the disk is full, and the number of writes that then fail.
    changes_until_full: Option<(u64, u64)>,
    syncs_left: Option<u64>,
    crashed: bool,
    /// Incremented at each restart. Files opened before it return errors.
    boot: u64,
    holding: bool,
    held: u64,
}

#[derive(Clone, Default)]
struct Tree {
    dirs: BTreeSet<PathBuf>,
    files: BTreeMap<PathBuf, usize>,
}

#[derive(Clone)]
enum Change {
    MakeDir(PathBuf),
    Create(PathBuf, usize),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl Tree {
    fn apply(&mut self, change: &Change) {
        match change {
            Change::MakeDir(path) => {
                self.dirs.insert(path.clone());
            }
            Change::Create(path, file) => {
                self.files.insert(path.clone(), *file);
            }
            Change::Rename(from, to) => {
                if let Some(file) = self.files.remove(from) {
                    self.files.insert(to.clone(), file);
                }
            }
            Change::Remove(path) => {
                self.files.remove(path);
            }
        }
    }

    fn file(&self, path: &Path) -> io::Result<usize> {
        self.files.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Change {
    /// The directory whose sync makes the change durable.
    fn dir(&self) -> Option<&Path> {
        match self {
            Change::MakeDir(path)
            | Change::Create(path, _)
            | Change::Rename(path, _)
            | Change::Remove(path) => path.parent(),
        }
    }
}

impl State {
    /// Counts a change and applies planned faults. Fails if the machine is down or this change must
    /// fail. `Ok(true)` means that the machine crashes during this change.
    fn change(&mut self) -> io::Result<bool> {
        self.alive()?;
        self.counts.changes += 1;
        if let Some(left) = &mut self.changes_until_failure {
            if *left == 0 {
                self.changes_until_failure = None;
                return Err(io::Error::other("a sector cannot be written"));
            }
            *left -= 1;
        }
        if let Some((left, _)) = &mut self.changes_until_full {
            *left = left.saturating_sub(1);
        }
        if let Some(left) = &mut self.changes_until_crash {
            self.crashed = *left == 0;
            *left = left.saturating_sub(1);
        }
        Ok(self.crashed)
    }

    fn alive(&self) -> io::Result<()> {
        if self.crashed { Err(io::Error::other("the machine is down")) } else { Ok(()) }
    }

    fn random(&mut self) -> SimRandom {
        self.seed = self.seed.wrapping_add(1);
        SimRandom::new(self.seed)
    }

    fn used(&self) -> u64 {
        self.live.files.values().map(|&file| self.files[file].live.len() as u64).sum()
    }

    /// Applies one directory change.
    fn change_tree(&mut self, change: Change) -> io::Result<()> {
        let crashed = self.change()?;
        self.live.apply(&change);
        self.pending.push(change);
        if crashed { self.alive() } else { Ok(()) }
    }
}

impl SimDisk {
    /// Creates an empty disk of unlimited size. The seed decides what survives a power cut. An odd
    /// seed enables direct writes.
    pub fn new(seed: u64) -> SimDisk {
        let mut tree = Tree::default();
        tree.dirs.insert(PathBuf::from("/"));
        let state = State {
            seed,
            files: Vec::new(),
            live: tree.clone(),
            durable: tree,
            pending: Vec::new(),
            counts: Counts::default(),
            capacity: None,
            refuses_writes: false,
            direct: seed % 2 == 1,
            flash_pages: None,
            power_cuts: 0,
            changes_until_crash: None,
            changes_until_failure: None,
            changes_until_full: None,
            syncs_left: None,
            crashed: false,
            boot: 0,
            holding: false,
            held: 0,
        };
        SimDisk(Arc::new(SharedDisk { state: Mutex::new(state), syncing: Condvar::new() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    /// Returns an independent copy of the disk.
    pub fn fork(&self) -> SimDisk {
        SimDisk(Arc::new(SharedDisk {
            state: Mutex::new(self.state().clone()),
            syncing: Condvar::new(),
        }))
    }

    /// Returns the operation counts.
    pub fn counts(&self) -> Counts {
        self.state().counts
    }

    /// Limits the total size of all files in bytes. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity = bytes;
    }

    /// Enables or disables direct writes.
    #[cfg(test)]
    pub(crate) fn set_direct(&self, direct: bool) {
        self.state().direct = direct;
    }

    /// Lets a power cut destroy the whole flash pages that have unsynced writes, including their
    /// synced contents. With `None`, it harms only the sectors being written.
    pub fn set_flash_pages(&self, pages: Option<FlashPages>) {
        self.state().flash_pages = pages;
    }

    /// While set, every write and file creation fails with `StorageFull`, as on a full
    /// copy-on-write file system.
    pub fn set_refuses_writes(&self, refuses: bool) {
        self.state().refuses_writes = refuses;
    }

    /// After `changes` more changes, makes the next one fail without effect. Later changes succeed.
    #[cfg(test)]
    pub(crate) fn fail_change_after(&self, changes: u64) {
        self.state().changes_until_failure = Some(changes);
    }

    /// After `changes` more changes, makes the next `writes` writes fail with `StorageFull`.
    #[cfg(test)]
    pub(crate) fn fill_up_after(&self, changes: u64, writes: u64) {
        self.state().changes_until_full = Some((changes + 1, writes));
    }

    /// After `changes` more changes, crashes the machine during the next one. That change may take
    /// effect fully, partly or not at all.
    pub fn crash_after(&self, changes: u64) {
        self.state().changes_until_crash = Some(changes);
    }

    /// Cancels [`Self::crash_after`]. Returns false if the machine has already crashed.
    pub fn cancel_crash(&self) -> bool {
        let mut state = self.state();
        state.changes_until_crash = None;
        !state.crashed
    }

    /// Whether the machine is down.
    pub fn has_crashed(&self) -> bool {
        self.state().crashed
    }

    /// After `syncs` more file or directory syncs, makes all later ones fail.
    pub fn fail_syncs_after(&self, syncs: u64) {
        self.state().syncs_left = Some(syncs);
    }

    /// Simulates a power cycle. Unsynced changes may be lost, reordered or torn. Open files become
    /// invalid, and planned faults are cleared.
    pub fn power_cut(&self) {
        let mut state = self.state();
        let random = state.random();
        let in_order = random.below(2) == 0;
        let kept = random.below(state.pending.len() as u64 + 1);
        for (at, change) in std::mem::take(&mut state.pending).iter().enumerate() {
            let survives = if in_order { (at as u64) < kept } else { random.below(2) == 0 };
            if survives {
                state.durable.apply(change);
            }
        }
        let pages = state.flash_pages;
        for file in &mut state.files {
            match pages {
                Some(pages) => file.lose_pages(pages, &random),
                None => file.lose(&random),
            }
            file.note = None;
        }
        state.power_cuts += 1;
        let Tree { dirs, files } = &mut state.durable;
        files.retain(|path, _| path.parent().is_some_and(|dir| dirs.contains(dir)));
        state.live = state.durable.clone();
        state.restart();
    }

    /// Simulates a process restart. Unsynced writes stay visible and stay unsynced. Open files
    /// become invalid, and planned faults are cleared.
    pub fn kill(&self) {
        self.state().restart();
    }

    /// Makes file syncs block until [`SimDisk::release_syncs`] is called.
    #[cfg(test)]
    pub(crate) fn hold_syncs(&self) {
        self.state().holding = true;
    }

    /// Blocks until a sync is being held.
    #[cfg(test)]
    pub(crate) fn await_held_sync(&self) {
        let state = self.state();
        drop(
            self.0
                .syncing
                .wait_while(state, |state| state.held == 0)
                .expect("another test thread panicked"),
        );
    }

    /// Lets held syncs proceed.
    #[cfg(test)]
    pub(crate) fn release_syncs(&self) {
        self.state().holding = false;
        self.0.syncing.notify_all();
    }

    /// Returns a file's contents as a reader sees them.
    pub fn bytes(&self, path: &Path) -> Vec<u8> {
        let state = self.state();
        let file = state.live.file(path).expect("the file exists");
        state.files[file].live.clone()
    }

    /// Returns the contents of all files in a directory, atomically.
    pub fn files(&self, dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
        let state = self.state();
        let within = state.live.files.iter().filter(|(path, _)| path.parent() == Some(dir));
        within.map(|(path, file)| (path.clone(), state.files[*file].live.clone())).collect()
    }

    /// Durably replaces or creates a file, bypassing counts and faults.
    pub fn set_bytes(&self, path: &Path, bytes: Vec<u8>) {
        let mut state = self.state();
        let content = Content { durable: bytes.clone(), live: bytes, ..Content::default() };
        if let Ok(file) = state.live.file(path) {
            state.files[file] = content;
            return;
        }
        let file = state.files.len();
        state.files.push(content);
        state.live.files.insert(path.to_path_buf(), file);
        state.durable.files.insert(path.to_path_buf(), file);
    }

    /// Durably flips one bit of a file, bypassing counts and faults.
    pub fn flip(&self, path: &Path, bit: usize) {
        let mut state = self.state();
        let file = state.live.file(path).expect("the file exists");
        let content = &mut state.files[file];
        for bytes in [&mut content.live, &mut content.durable] {
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }
}

impl State {
    fn restart(&mut self) {
        self.boot += 1;
        self.crashed = false;
        self.changes_until_crash = None;
        self.changes_until_failure = None;
        self.changes_until_full = None;
        self.syncs_left = None;
    }

    /// Whether this write must fail because of `fill_up_after`. Counts the failure.
    fn take_full_refusal(&mut self) -> bool {
        match &mut self.changes_until_full {
            Some((0, refusals @ 1..)) => {
                *refusals -= 1;
                true
            }
            _ => false,
        }
    }

    /// Counts a sync, and returns whether it succeeds.
    fn count_sync(&mut self) -> bool {
        match &mut self.syncs_left {
            Some(0) => false,
            Some(left) => {
                *left -= 1;
                true
            }
            None => true,
        }
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let state = self.state();
        state.alive()?;
        let file = state.live.file(path)?;
        Ok(Box::new(SimFile { disk: self.clone(), file, boot: state.boot }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut state = self.state();
        state.alive()?;
        if state.live.files.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if !path.parent().is_some_and(|dir| state.live.dirs.contains(dir)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        if state.refuses_writes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = state.files.len();
        state.files.push(Content::default());
        state.counts.creates += 1;
        state.change_tree(Change::Create(path.to_path_buf(), file))?;
        Ok(Box::new(SimFile { disk: self.clone(), file, boot: state.boot }))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let missing: Vec<_> = path
            .ancestors()
            .filter(|dir| !state.live.dirs.contains(*dir))
            .map(PathBuf::from)
            .collect();
        missing.into_iter().rev().try_for_each(|dir| state.change_tree(Change::MakeDir(dir)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        state.alive()?;
        if !state.live.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let entries = state
            .live
            .files
            .keys()
            .chain(&state.live.dirs)
            .filter(|path| path.parent() == Some(dir));
        let mut names: Vec<String> = entries
            .filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()))
            .collect();
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let file = state.live.file(from)?;
        if state.flash_pages.is_some() {
            state.files[file].stale = state.files[file].durable.clone();
        }
        state.change_tree(Change::Rename(from.to_path_buf(), to.to_path_buf()))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.live.file(path)?;
        state.change_tree(Change::Remove(path.to_path_buf()))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.counts.dir_syncs += 1;
        if state.change()? {
            return state.alive();
        }
        if !state.count_sync() {
            return Err(io::Error::other("the sync failed"));
        }
        let (now, later) = std::mem::take(&mut state.pending)
            .into_iter()
            .partition(|change| change.dir() == Some(dir));
        state.pending = later;
        let now: Vec<Change> = now;
        for change in &now {
            state.durable.apply(change);
        }
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        let state = self.state();
        state.alive()?;
        Ok(state.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(state.used())))
    }

    fn boot_id(&self) -> Option<u128> {
        Some(self.state().power_cuts.into())
    }
}

/// The file system's allocation unit in bytes.
const BLOCK: usize = 4096;

struct SimFile {
    disk: SimDisk,
    file: usize,
    boot: u64,
}

impl SimFile {
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state();
        if state.boot == self.boot {
            Ok(state)
        } else {
            Err(io::Error::other("this file was opened before the crash"))
        }
    }

    /// Waits while syncs are held.
    fn hold<'a>(&'a self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        if state.holding {
            state.held += 1;
            self.disk.0.syncing.notify_all();
            state = self
                .disk
                .0
                .syncing
                .wait_while(state, |state| state.holding)
                .expect("another test thread panicked");
            state.held -= 1;
        }
        state
    }

    /// Writes to the page cache. Returns true if the machine crashes during this write.
    fn write(&self, state: &mut State, buf: &[u8], offset: u64) -> io::Result<bool> {
        let crashed = state.change()?;
        state.counts.writes += 1;
        state.counts.bytes += buf.len() as u64;
        let at = usize::try_from(offset).map_err(io::Error::other)?;
        let growth = (at + buf.len()).saturating_sub(state.files[self.file].live.len());
        let full = state.capacity.is_some_and(|capacity| state.used() + growth as u64 > capacity);
        if state.take_full_refusal() || state.refuses_writes || (full && growth > 0) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let content = &mut state.files[self.file];
        put(&mut content.live, at, buf);
        content.dirty.push(Dirty::Write(at, buf.to_vec()));
        Ok(crashed)
    }

    /// Simulates a short write on a full disk: the bytes that fit in an already allocated block are
    /// written, and become durable.
    fn write_partially(&self, state: &mut State, buf: &[u8], offset: u64) {
        let content = &mut state.files[self.file];
        let at = usize::try_from(offset).expect("simulated files are short");
        let kept = (at.next_multiple_of(BLOCK) - at).min(buf.len());
        // If everything fitted, the write would not have failed.
        if kept < buf.len() && at + kept <= content.live.len() {
            put(&mut content.live, at, &buf[..kept]);
            content.dirty.push(Dirty::Write(at, buf[..kept].to_vec()));
            content.sync();
        }
    }

    fn sync(&self, state: &mut State, what: impl FnOnce(&mut Content)) -> io::Result<()> {
        let works = state.count_sync();
        let random = state.random();
        let content = &mut state.files[self.file];
        if works {
            what(content);
            Ok(())
        } else {
            content.fail_sync(&random);
            Err(io::Error::other("the sync failed"))
        }
    }
}

impl File for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.state()?;
        state.alive()?;
        let at = usize::try_from(offset).map_err(io::Error::other)?;
        let bytes = state.files[self.file]
            .live
            .get(at..at + buf.len())
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(bytes);
        Ok(())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.state()?;
        let written = self.write(&mut state, buf, offset);
        if written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull) {
            self.write_partially(&mut state, buf, offset);
        }
        if written? { state.alive() } else { Ok(()) }
    }

    fn write_through_at(&self, buf: &[u8], offset: u64) -> io::Result<bool> {
        let state = self.state()?;
        if !(state.direct && suits_direct(buf, offset)) {
            drop(state);
            return self.write_at(buf, offset).map(|()| false);
        }
        let mut state = self.hold(state);
        state.counts.syncs += 1;
        assert!(
            !state.files[self.file].is_dirty(offset, buf.len()),
            "a direct write overlaps unsynced data"
        );
        if self.write(&mut state, buf, offset)? {
            return state.alive().map(|()| true);
        }
        self.sync(&mut state, Content::sync_last).map(|()| true)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.hold(self.state()?);
        state.counts.syncs += 1;
        if state.change()? {
            return state.alive();
        }
        self.sync(&mut state, Content::sync)
    }

    fn set_note(&self, note: u128) {
        if let Ok(mut state) = self.state() {
            state.files[self.file].note = Some(note);
        }
    }

    fn note(&self) -> Option<u128> {
        self.state().ok()?.files[self.file].note
    }

    fn drop_cache(&self) -> io::Result<()> {
        let content = &mut self.state()?.files[self.file];
        if content.dirty.is_empty() {
            content.live = content.durable.clone();
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let state = self.state()?;
        state.alive()?;
        Ok(state.files[self.file].live.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.state()?;
        let crashed = state.change()?;
        let len = usize::try_from(len).map_err(io::Error::other)?;
        let content = &mut state.files[self.file];
        content.live.resize(len, 0);
        content.dirty.push(Dirty::SetLen(len));
        if crashed { state.alive() } else { Ok(()) }
    }
}
