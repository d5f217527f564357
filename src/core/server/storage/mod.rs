//! A member's files: the checkpoint, Raft snapshots, damaged files, and the policy for relaxed WAL
//! writes.

pub(super) mod anchor;
pub(super) mod checkpoint;
pub(super) mod damaged;
pub(super) mod relaxed;
pub(super) mod restore_revision;
pub(super) mod revision_skip;
pub(super) mod snapshot;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::backend::{self, Backend};
use crate::data_dir::DataDir;
use crate::error::{Fault, FaultKind};
use crate::host::{DeviceMeter, DeviceWear, Host};
use crate::raft::{LogId, Term};
use crate::wal::{self, Identity, Wal};

/// The term of a new cluster's first entries, which precede any election.
pub(super) const FIRST_TERM: Term = Term(1);

/// The numbers that a checkpoint can give its WAL. A member starts with 0, and each installed
/// snapshot switches between 1 and 2, so that old directories do not accumulate.
pub(super) const WAL_NUMBERS: [u64; 3] = [0, 1, 2];

/// More than the size in bytes of a checkpoint that has had no commit, at any page size.
const MAX_NEW_CHECKPOINT_BYTES: u64 = 256 << 10;

/// Disk space that a snapshot must leave for its WAL, the current state and other processes.
const SNAPSHOT_RESERVE_BYTES: u64 = 8 << 20;
/// How long snapshots are rejected after one did not fit, unless space is freed. Repeated attempts
/// wear out the disk, but the leader's state may have shrunk.
const SNAPSHOT_NEEDS_TTL: Duration = Duration::from_secs(600);

/// The directory of the WAL with this number, under the WAL root.
pub(super) fn wal_dir(root: &Path, number: u64) -> PathBuf {
    if number == 0 { root.to_owned() } else { root.join(number.to_string()) }
}

pub(super) fn next_wal_number(number: u64) -> u64 {
    if number == 1 { 2 } else { 1 }
}

/// Whether the WAL root holds a WAL with any number.
pub(super) fn has_wal(host: &Host, root: &Path) -> Result<bool, Fault> {
    WAL_NUMBERS
        .into_iter()
        .try_fold(false, |found, number| Ok(Wal::exists(host, &wal_dir(root, number))? || found))
}

/// Whether the store has a file that only a member with a WAL writes.
pub(super) fn has_had_wal(dirs: &DataDir) -> bool {
    dirs.repair_log().exists()
        || dirs.boot_marker().exists()
        || Backend::has_had_commit(&dirs.db)
        || dirs.db.metadata().is_ok_and(|file| file.len() > MAX_NEW_CHECKPOINT_BYTES)
}

/// The location and ownership of a running member's files.
pub(crate) struct Storage {
    host: Host,
    identity: Identity,
    dirs: DataDir,
    db_options: backend::Options,
    wal_layout: wal::Layout,
    /// Keeps the WAL back to the [`anchor`].
    pin: wal::Pin,
    /// The number of the WAL that the checkpoint on disk names.
    wal_number: AtomicU64,
    /// Whether a [`ReceivePermit`] exists.
    receiving: AtomicBool,
    /// If the last snapshot did not fit: the bytes that it needs at least, and when it failed.
    snapshot_needs: Mutex<Option<(u64, Duration)>>,
    /// Counts the writes to the WAL's device.
    device: Option<DeviceMeter>,
}

/// The right to receive a snapshot, held until it is committed or dropped. There is at most one.
struct ReceivePermit(Arc<Storage>);

impl Drop for ReceivePermit {
    fn drop(&mut self) {
        self.0.receiving.store(false, Ordering::Release);
    }
}

impl Storage {
    pub fn new(
        host: Host,
        identity: Identity,
        dirs: DataDir,
        db_options: backend::Options,
        wal_layout: wal::Layout,
        wal_number: u64,
    ) -> Storage {
        Storage {
            device: DeviceMeter::start(&dirs.wal),
            host,
            identity,
            dirs,
            db_options,
            wal_layout,
            pin: wal::Pin::default(),
            wal_number: wal_number.into(),
            receiving: false.into(),
            snapshot_needs: Mutex::default(),
        }
    }

    /// Shares the pin of the open WAL.
    pub fn with_pin(self, pin: wal::Pin) -> Storage {
        Storage { pin, ..self }
    }

    /// The cluster and member that the files belong to.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    pub fn dirs(&self) -> &DataDir {
        &self.dirs
    }

    pub fn data_dir(&self) -> &Path {
        &self.dirs.root
    }

    pub fn db_path(&self) -> &Path {
        &self.dirs.db
    }

    pub fn wal_root(&self) -> &Path {
        &self.dirs.wal
    }

    pub fn wal_number(&self) -> u64 {
        self.wal_number.load(Ordering::Acquire)
    }

    pub fn current_wal_dir(&self) -> PathBuf {
        wal_dir(&self.dirs.wal, self.wal_number())
    }

    /// The size of the WAL's files.
    pub fn wal_bytes(&self) -> u64 {
        let files = std::fs::read_dir(self.current_wal_dir()).into_iter().flatten();
        files.filter_map(|entry| entry.ok()?.metadata().ok()).map(|file| file.len()).sum()
    }

    /// Whether the WAL can continue without free space, by reusing the segments that checkpoints
    /// release.
    pub fn can_recycle_wal(&self) -> bool {
        self.wal_bytes() >= 2 * self.wal_layout.options.segment_bytes
    }

    /// The writes to the WAL's device since startup, if the kernel reports them.
    pub fn device_wear(&self) -> Option<DeviceWear> {
        self.device.as_ref()?.read()
    }

    /// Creates the empty WAL that follows a snapshot at `applied`.
    pub fn create_next_wal(&self, applied: LogId) -> Result<Wal, Fault> {
        let dir = wal_dir(&self.dirs.wal, next_wal_number(self.wal_number()));
        // An earlier snapshot may have been abandoned at this point.
        Wal::remove(&self.host, &dir)?;
        let mut wal = Wal::create(&self.host, &dir, self.identity, applied, self.wal_layout)?;
        wal.retain_released();
        wal.set_pin(&self.pin);
        Ok(wal)
    }

    fn set_wal_number(&self, number: u64) {
        self.wal_number.store(number, Ordering::Release);
    }

    /// Whether a snapshot is being received or installed.
    pub fn is_receiving(&self) -> bool {
        self.receiving.load(Ordering::Relaxed)
    }

    /// Fails if another snapshot is in progress or this one is known not to fit.
    fn start_receiving(self: &Arc<Self>) -> Result<ReceivePermit, Fault> {
        if self.receiving.swap(true, Ordering::Acquire) {
            return Err(Fault::new("another snapshot is being received"));
        }
        let permit = ReceivePermit(self.clone());
        let needs = *self.snapshot_needs.lock().expect("a panic aborts the process");
        if needs.is_some_and(|(bytes, at)| {
            self.space_for_snapshot() < bytes && self.host.clock.now() < at + SNAPSHOT_NEEDS_TTL
        }) {
            return Err(Fault::of(
                FaultKind::NoSpace,
                "still not enough disk space for the snapshot",
            ));
        }
        // Check this first. The WAL is created last, after the whole snapshot has been written.
        self.check_space_for_wal()?;
        Ok(permit)
    }

    /// Fails if the disk has no space for the WAL that follows a snapshot.
    pub fn check_space_for_wal(&self) -> Result<(), Fault> {
        if self
            .host
            .disk
            .free_bytes(&self.dirs.wal)
            .is_ok_and(|free| free < self.wal_layout.options.segment_bytes)
        {
            return Err(Fault::of(
                FaultKind::NoSpace,
                format!(
                    "not enough disk space in {} for the snapshot's WAL",
                    self.dirs.wal.display()
                ),
            ));
        }
        Ok(())
    }

    /// Bytes that a snapshot may still use.
    fn space_for_snapshot(&self) -> u64 {
        self.host
            .disk
            .free_bytes(&self.dirs.root)
            .map_or(u64::MAX, |free| free.saturating_sub(SNAPSHOT_RESERVE_BYTES))
    }

    fn set_snapshot_needs(&self, bytes: Option<u64>) {
        *self.snapshot_needs.lock().expect("a panic aborts the process") =
            bytes.map(|bytes| (bytes, self.host.clock.now()));
    }
}
