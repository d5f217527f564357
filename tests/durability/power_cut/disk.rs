//! A simulated disk that keeps all synced data, and a seeded random part of the rest.
//!
//! Only a sync of a file makes its contents durable, and only a sync of its directory makes its
//! name durable. The two survive independently, so a power cut can leave empty files, zeroed files
//! and stale contents.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use super::content::{Content, Loss};
use super::wear::Wear;
use crate::support::random::Random;

/// The inode number of a file, directory or symlink.
pub type Node = u64;
/// A directory entry: the directory and a name in it.
pub type Name = (Node, String);

/// The root directory.
pub const ROOT: Node = 1;

/// The role of a file, derived from its current name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Kind {
    Segment,
    Spare,
    UnfinishedSpare,
    Checkpoint,
    TemporaryCheckpoint,
    BootMarker,
    Directory,
    Other,
}

impl Kind {
    fn of(name: &str) -> Kind {
        match name.rsplit_once('.').map_or(name, |(_, suffix)| suffix) {
            "wal" if name != "wal" => Kind::Segment,
            "spare" => Kind::Spare,
            "tmp" => Kind::UnfinishedSpare,
            "db" => Kind::Checkpoint,
            "new" | "compact" | "part" => Kind::TemporaryCheckpoint,
            "boot" => Kind::BootMarker,
            _ => Kind::Other,
        }
    }
}

/// A type of disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Operation {
    Read,
    Write,
    Truncate,
    Sync,
    /// Creates, renames and removes.
    Name,
}

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The power fails during this operation, and all later operations fail.
    PowerCut,
    /// The operation fails with `EIO`. A failed sync marks its pages clean, although some are not
    /// written.
    Fails,
    /// This operation, and this many further writes, fail with `ENOSPC`.
    NoSpace(u64),
}

/// A planned fault. It hits the first matching operation after `after` others.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The fault to inject.
    pub fault: Fault,
    /// The operation to match. `None` matches all mutating operations.
    pub operation: Option<Operation>,
    /// The kind of file to match. `None` matches all files.
    pub kind: Option<Kind>,
    /// Number of matching operations to let pass first.
    pub after: u64,
}

impl Plan {
    fn matches(&self, operation: Operation, kind: Kind) -> bool {
        let of_operation =
            self.operation.map_or(operation != Operation::Read, |only| only == operation);
        of_operation && self.kind.is_none_or(|only| only == kind)
    }
}

/// Why an operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum DiskError {
    Io,
    NoSpace,
    NotFound,
    Exists,
    NotEmpty,
    WrongType,
}

/// The contents of an inode.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Inode {
    File(Content),
    Directory,
    Link(PathBuf),
}

#[derive(Clone, Debug)]
enum Change {
    Add(Name, Node),
    Remove(Name),
    Move(Name, Name, Node),
}

impl Change {
    fn apply(&self, names: &mut BTreeMap<Name, Node>) {
        match self {
            Change::Add(name, node) => drop(names.insert(name.clone(), *node)),
            Change::Remove(name) => drop(names.remove(name)),
            Change::Move(from, to, node) => {
                // The old name may belong to another file if the changes in between were lost.
                if names.get(from) == Some(node) {
                    names.remove(from);
                }
                names.insert(to.clone(), *node);
            }
        }
    }

    fn is_in(&self, dir: Node) -> bool {
        match self {
            Change::Add(name, _) | Change::Remove(name) => name.0 == dir,
            Change::Move(from, to, _) => from.0 == dir || to.0 == dir,
        }
    }
}

/// The disk's contents and its planned fault.
pub struct State {
    random: Random,
    inodes: HashMap<Node, Inode>,
    kinds: HashMap<Node, Kind>,
    visible: BTreeMap<Name, Node>,
    durable: BTreeMap<Name, Node>,
    /// Unsynced directory changes, in order.
    pending: Vec<Change>,
    next_node: Node,
    plan: Option<Plan>,
    injected: Option<(Operation, Kind)>,
    powered_off: bool,
    full_for: u64,
    /// Counts of writes and syncs.
    pub wear: Wear,
}

/// A shared handle to a simulated disk.
#[derive(Clone)]
pub struct Disk(Arc<Mutex<State>>);

impl Disk {
    /// Creates an empty disk. The seed decides what a power cut loses.
    pub fn new(seed: u64) -> Disk {
        let state = State {
            random: Random::from_seed(seed),
            inodes: HashMap::from([(ROOT, Inode::Directory)]),
            kinds: HashMap::from([(ROOT, Kind::Directory)]),
            visible: BTreeMap::new(),
            durable: BTreeMap::new(),
            pending: Vec::new(),
            next_node: ROOT + 1,
            plan: None,
            injected: None,
            powered_off: false,
            full_for: 0,
            wear: Wear::default(),
        };
        Disk(Arc::new(Mutex::new(state)))
    }

    /// Locks the disk's state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("an operation on the disk panicked")
    }

    /// Plans a fault, replacing any earlier plan.
    pub fn plan(&self, plan: Plan) {
        let mut state = self.state();
        state.plan = Some(plan);
        state.injected = None;
    }

    /// Cancels the plan. If the fault was already injected, returns the operation and the kind of
    /// file that it hit.
    pub fn cancel_plan(&self) -> Option<(Operation, Kind)> {
        let mut state = self.state();
        state.plan = None;
        state.full_for = 0;
        state.injected.take()
    }

    /// Whether the planned fault was injected.
    pub fn was_injected(&self) -> bool {
        self.state().injected.is_some()
    }

    /// Whether writes still fail with `ENOSPC`.
    pub fn is_full(&self) -> bool {
        self.state().full_for > 0
    }

    /// Simulates a power cycle. The file system must be unmounted.
    pub fn lose_power(&self) {
        self.state().lose_power();
    }

    /// Simulates the eviction of clean pages from the page cache. The file system must be
    /// unmounted.
    pub fn evict_clean_pages(&self) {
        let mut state = self.state();
        for inode in state.inodes.values_mut() {
            if let Inode::File(content) = inode {
                content.evict_clean();
            }
        }
    }
}

impl State {
    /// Applies the plan to an operation. `Ok(true)` means that the power fails during it.
    fn begin_operation(&mut self, operation: Operation, node: Node) -> Result<bool, DiskError> {
        if self.powered_off {
            return Err(DiskError::Io);
        }
        let kind = self.kind(node);
        if self.full_for > 0 && operation == Operation::Write {
            self.full_for -= 1;
            return Err(DiskError::NoSpace);
        }
        let Some(plan) = &mut self.plan else { return Ok(false) };
        if !plan.matches(operation, kind) {
            return Ok(false);
        }
        if plan.after > 0 {
            plan.after -= 1;
            return Ok(false);
        }
        let fault = plan.fault;
        self.plan = None;
        self.injected = Some((operation, kind));
        match fault {
            Fault::PowerCut => self.powered_off = true,
            Fault::NoSpace(more) => {
                self.full_for = more;
                return Err(DiskError::NoSpace);
            }
            Fault::Fails if operation == Operation::Sync => self.fail_sync(node),
            Fault::Fails => {}
        }
        if fault == Fault::Fails { Err(DiskError::Io) } else { Ok(true) }
    }

    /// Returns the operation's result, or `EIO` if the power failed during it.
    fn end_operation<T>(&self, result: T) -> Result<T, DiskError> {
        if self.powered_off { Err(DiskError::Io) } else { Ok(result) }
    }

    fn fail_sync(&mut self, node: Node) {
        let mut random = self.random.fork();
        let kind = self.kind(node);
        // Directory changes stay pending in the journal until a later sync or a power cut.
        if let Some(Inode::File(content)) = self.inodes.get_mut(&node) {
            content.fail_sync(&mut random);
            // Recovery drops a segment's cached pages with `fadvise`, which FUSE does not pass on.
            // Only the kernel's own page cache may therefore keep the sectors that were not
            // written.
            if kind == Kind::Segment {
                content.evict_clean();
            }
        }
    }

    fn lose_power(&mut self) {
        // The boot id stays the same, so the server does not notice these power cuts and must keep
        // its whole history. A torn boot marker would give one away.
        let markers: Vec<Node> = self
            .inodes
            .keys()
            .copied()
            .filter(|node| self.kind(*node) == Kind::BootMarker)
            .collect();
        for node in markers {
            if let Some(Inode::File(content)) = self.inodes.get_mut(&node) {
                content.sync();
            }
        }
        let mut random = self.random.fork();
        self.lose_names(&mut random);
        let junk = self.junk();
        for inode in self.inodes.values_mut() {
            if let Inode::File(content) = inode {
                content.cut(Loss::random(&mut random), &mut random, &junk);
            }
        }
        self.powered_off = false;
        self.full_for = 0;
        self.plan = None;
    }

    fn lose_names(&mut self, random: &mut Random) {
        let loss = Loss::random(random);
        let pending = std::mem::take(&mut self.pending);
        let kept = random.below(pending.len() as u64 + 1) as usize;
        for (at, change) in pending.iter().enumerate() {
            let survives = match loss {
                Loss::Nothing => true,
                Loss::Everything => false,
                // A journal that commits in order.
                Loss::Tail => at < kept,
                Loss::Scattered => random.below(2) == 0,
            };
            if survives {
                change.apply(&mut self.durable);
            }
        }
        loop {
            let before = self.durable.len();
            let named: Vec<Node> = self.durable.values().copied().chain([ROOT]).collect();
            self.durable.retain(|(dir, _), _| named.contains(dir));
            if self.durable.len() == before {
                break;
            }
        }
        self.visible = self.durable.clone();
        let named: Vec<Node> = self.visible.values().copied().chain([ROOT]).collect();
        self.inodes.retain(|node, _| named.contains(node));
        self.kinds = self.visible.iter().map(|((_, name), node)| (*node, Kind::of(name))).collect();
        for (node, inode) in &self.inodes {
            if matches!(inode, Inode::Directory) {
                self.kinds.insert(*node, Kind::Directory);
            }
        }
    }

    /// Stale bytes from another file, for sectors that were allocated but not written.
    fn junk(&self) -> Vec<u8> {
        let files = self.inodes.values().filter_map(|inode| match inode {
            Inode::File(content) => Some(content.bytes()),
            _ => None,
        });
        files
            .max_by_key(|bytes| bytes.len())
            .map(|bytes| bytes[..bytes.len().min(1 << 20)].to_vec())
            .unwrap_or_default()
    }

    fn kind(&self, node: Node) -> Kind {
        self.kinds.get(&node).copied().unwrap_or(Kind::Other)
    }

    /// Looks up an inode.
    pub fn inode(&self, node: Node) -> Result<&Inode, DiskError> {
        self.inodes.get(&node).ok_or(DiskError::NotFound)
    }

    fn content(&mut self, node: Node) -> Result<&mut Content, DiskError> {
        match self.inodes.get_mut(&node) {
            Some(Inode::File(content)) => Ok(content),
            Some(_) => Err(DiskError::WrongType),
            None => Err(DiskError::NotFound),
        }
    }

    /// Resolves a directory entry.
    pub fn look_up(&self, name: &Name) -> Result<Node, DiskError> {
        self.visible.get(name).copied().ok_or(DiskError::NotFound)
    }

    /// Lists a directory's names and inode numbers.
    pub fn list(&self, dir: Node) -> Vec<(String, Node)> {
        let range = self.visible.range((dir, String::new())..(dir + 1, String::new()));
        range.map(|((_, name), node)| (name.clone(), *node)).collect()
    }

    /// Reads up to `count` bytes of a file.
    pub fn read(&mut self, node: Node, at: usize, count: usize) -> Result<Vec<u8>, DiskError> {
        self.begin_operation(Operation::Read, node)?;
        let bytes = self.content(node)?.read(at, count).to_vec();
        self.end_operation(bytes)
    }

    /// Writes to a file through the file handle `handle`.
    pub fn write(
        &mut self,
        node: Node,
        at: usize,
        data: &[u8],
        handle: u64,
    ) -> Result<(), DiskError> {
        self.begin_operation(Operation::Write, node)?;
        self.wear.write(self.kind(node), data.len());
        self.content(node)?.write(at, data, handle);
        self.end_operation(())
    }

    /// Truncates or extends a file.
    pub fn set_len(&mut self, node: Node, len: usize) -> Result<(), DiskError> {
        self.begin_operation(Operation::Truncate, node)?;
        self.content(node)?.set_len(len);
        self.end_operation(())
    }

    /// Syncs a file. With `only`, syncs just the writes of that `O_DSYNC` handle.
    pub fn sync(&mut self, node: Node, only: Option<u64>) -> Result<(), DiskError> {
        // A power cut during the sync may keep any part of the data.
        if self.begin_operation(Operation::Sync, node)? {
            return self.end_operation(());
        }
        self.wear.sync(self.kind(node));
        let content = self.content(node)?;
        match only {
            Some(handle) => content.sync_handle(handle),
            None => content.sync(),
        }
        Ok(())
    }

    /// Makes a directory's names durable.
    pub fn sync_dir(&mut self, dir: Node) -> Result<(), DiskError> {
        if self.begin_operation(Operation::Sync, dir)? {
            return self.end_operation(());
        }
        self.wear.sync(Kind::Directory);
        for change in self.pending.extract_if(.., |change| change.is_in(dir)) {
            change.apply(&mut self.durable);
        }
        Ok(())
    }

    fn change(&mut self, change: Change) -> Result<(), DiskError> {
        change.apply(&mut self.visible);
        self.pending.push(change);
        self.end_operation(())
    }

    /// Creates a file, directory or symlink.
    pub fn create(&mut self, name: Name, inode: Inode) -> Result<Node, DiskError> {
        if self.visible.contains_key(&name) {
            return Err(DiskError::Exists);
        }
        self.begin_operation(Operation::Name, name.0)?;
        let node = self.next_node;
        self.next_node += 1;
        let kind =
            if matches!(inode, Inode::Directory) { Kind::Directory } else { Kind::of(&name.1) };
        self.kinds.insert(node, kind);
        self.inodes.insert(node, inode);
        self.change(Change::Add(name, node))?;
        Ok(node)
    }

    /// Removes a directory entry. Open handles to the file stay valid.
    pub fn remove(&mut self, name: Name) -> Result<(), DiskError> {
        let node = self.look_up(&name)?;
        if matches!(self.inode(node)?, Inode::Directory) && !self.list(node).is_empty() {
            return Err(DiskError::NotEmpty);
        }
        self.begin_operation(Operation::Name, name.0)?;
        self.change(Change::Remove(name))
    }

    /// Renames a file, replacing any existing target.
    pub fn rename(&mut self, from: Name, to: Name) -> Result<(), DiskError> {
        let node = self.look_up(&from)?;
        self.begin_operation(Operation::Name, from.0)?;
        if self.kind(node) != Kind::Directory {
            self.kinds.insert(node, Kind::of(&to.1));
        }
        self.change(Change::Move(from, to, node))
    }
}
