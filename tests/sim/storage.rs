//! A member's disk: the real WAL, and a plain checkpoint file in place of LMDB.
//!
//! The checkpoint names its WAL directory, `wal-<n>`. Installing a snapshot first creates an empty
//! WAL with the term and vote, then renames a checkpoint that names it into place. A crash
//! therefore leaves either the old state and log or the snapshot, and never loses a vote.

use std::io;
use std::path::{Path, PathBuf};

use bramble_core::error::Fault;
use bramble_core::host::sim::{SimDisk, host};
use bramble_core::host::{Disk, Host};
use bramble_core::raft::{Entry, HardState, LogId, Snapshot, Unsynced};
use bramble_core::wal::{AppendError, Identity, Options, Wal};

use super::state_machine::Checkpoint;

const CLUSTER: u64 = 1;
const OPTIONS: Options = Options {
    segment_bytes: 8 << 10,
    max_spares: 2,
    buffer_bytes: 4 << 10,
    no_fsync: false,
    max_unsynced: 0,
};

/// A member's disk, which outlives restarts.
pub struct Storage {
    member: u64,
    host: Host,
    pub disk: SimDisk,
}

/// The state recovered at startup.
pub struct Recovered {
    pub checkpoint: Checkpoint,
    pub wal: Wal,
    pub hard_state: HardState,
    pub last: LogId,
    pub entries: Vec<Entry>,
}

/// Why a write failed.
pub enum WriteError {
    /// The disk is full. Nothing changed, so the write may be retried.
    Full,
    /// The process must stop.
    Fault(String),
}

impl From<AppendError> for WriteError {
    fn from(error: AppendError) -> WriteError {
        match error {
            AppendError::Full => WriteError::Full,
            AppendError::Fault(fault) => WriteError::Fault(fault.to_string()),
        }
    }
}

impl From<Fault> for WriteError {
    fn from(fault: Fault) -> WriteError {
        WriteError::Fault(fault.to_string())
    }
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> WriteError {
        match error.kind() {
            io::ErrorKind::StorageFull => WriteError::Full,
            _ => WriteError::Fault(error.to_string()),
        }
    }
}

impl Storage {
    pub fn new(member: u64, seed: u64) -> Storage {
        let (host, disk) = host(seed);
        Storage { member, host, disk }
    }

    /// Recovers the stored state, or initializes the disk with `first`.
    pub fn start(&self, first: &Checkpoint) -> Result<Recovered, WriteError> {
        self.disk.create_dir(Path::new("/m"))?;
        let checkpoint = match self.read(Path::new("/m/checkpoint")) {
            Ok(bytes) => Checkpoint::decode(&bytes)
                .ok_or_else(|| WriteError::Fault("the checkpoint is corrupt".into()))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.disk.sync_dir(Path::new("/"))?;
                self.put(first)?;
                first.clone()
            }
            Err(error) => return Err(error.into()),
        };
        let dir = log_dir(checkpoint.log);
        let mut hard_state = HardState {
            term: checkpoint.applied.term,
            vote: None,
            commit: checkpoint.applied.index,
        };
        if !Wal::exists(&self.host, &dir)? {
            // Only the first WAL is created after its checkpoint.
            if checkpoint != *first {
                return Err(WriteError::Fault("the log is gone".into()));
            }
            let wal = self.begin_log(checkpoint.log, checkpoint.applied)?;
            return Ok(Recovered {
                last: checkpoint.applied,
                checkpoint,
                wal,
                hard_state,
                entries: Vec::new(),
            });
        }
        let (wal, recovered) =
            Wal::open(&self.host, &dir, Some(self.identity()), checkpoint.applied.index, OPTIONS)?;
        hard_state.term = hard_state.term.max(recovered.hard_state.term);
        if hard_state.term == recovered.hard_state.term {
            hard_state.vote = recovered.hard_state.vote;
        }
        hard_state.commit = hard_state.commit.max(recovered.hard_state.commit);
        if recovered.last.index < checkpoint.applied.index {
            return Err(WriteError::Fault(format!(
                "the log ends at {} below its checkpoint",
                recovered.last
            )));
        }
        Ok(Recovered {
            checkpoint,
            wal,
            hard_state,
            last: recovered.last,
            entries: recovered.entries,
        })
    }

    /// Appends durably and runs the pending file jobs, as the WAL thread does.
    pub fn append(&self, wal: &mut Wal, unsynced: &Unsynced) -> Result<(), WriteError> {
        wal.append(unsynced.hard_state, &unsynced.entries)?;
        while let Some(job) = wal.next_file_job() {
            wal.finish_file_job(job.run())?;
        }
        Ok(())
    }

    /// Replaces the state and log with a snapshot. Returns the new WAL, which starts after it.
    pub fn install(
        &self,
        image: &Checkpoint,
        Snapshot { last, .. }: &Snapshot,
        hard_state: HardState,
        old: u64,
    ) -> Result<Wal, WriteError> {
        let dir = log_dir(image.log);
        for name in self.disk.list(&dir).unwrap_or_default() {
            // Left by an earlier attempt that found the disk full.
            self.disk.remove(&dir.join(name))?;
        }
        let mut wal = self.begin_log(image.log, *last)?;
        wal.append(Some(hard_state), &[])?;
        self.put(image)?;
        let dir = log_dir(old);
        for name in self.disk.list(&dir).unwrap_or_default() {
            self.disk.remove(&dir.join(name))?;
        }
        Ok(wal)
    }

    /// Replaces the checkpoint atomically.
    pub fn put(&self, checkpoint: &Checkpoint) -> Result<(), WriteError> {
        let new = Path::new("/m/new");
        let target = Path::new("/m/checkpoint");
        if let Ok(names) = self.disk.list(Path::new("/m"))
            && names.iter().any(|name| name == "new")
        {
            // Sync the removal, or after a crash the rename could install the removed file.
            self.disk.remove(new)?;
            self.disk.sync_dir(Path::new("/m"))?;
        }
        let file = self.disk.create(new)?;
        file.write_at(&checkpoint.encode(), 0)?;
        file.sync_data()?;
        self.disk.rename(new, target)?;
        self.disk.sync_dir(Path::new("/m"))?;
        Ok(())
    }

    fn begin_log(&self, number: u64, base: LogId) -> Result<Wal, WriteError> {
        if self.disk.free_bytes(Path::new("/m"))? < 2 * OPTIONS.segment_bytes {
            return Err(WriteError::Full);
        }
        let wal = Wal::create(&self.host, &log_dir(number), self.identity(), base, OPTIONS)?;
        self.disk.sync_dir(Path::new("/m"))?;
        Ok(wal)
    }

    /// Reads a file and makes it durable first. A killed process may have left it only in the page
    /// cache, and WAL entries released because of it could not be recovered after a power cut.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.disk.open(path)?;
        file.sync_data()?;
        self.disk.sync_dir(Path::new("/m"))?;
        let mut bytes = vec![0; usize::try_from(file.len()?).expect("a small file")];
        file.read_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    fn identity(&self) -> Identity {
        Identity { cluster_id: CLUSTER, member_id: self.member }
    }

    /// The total size of all files, in bytes.
    pub fn used(&self) -> u64 {
        self.disk.set_capacity(Some(1 << 40));
        let free = self.disk.free_bytes(Path::new("/m")).unwrap_or(0);
        self.disk.set_capacity(None);
        (1 << 40) - free
    }
}

fn log_dir(number: u64) -> PathBuf {
    PathBuf::from(format!("/m/wal-{number}"))
}
