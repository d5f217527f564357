//! A server with a simulated disk, clock and random source. The WAL is on the simulated disk. The
//! LMDB file is on the real one, so its committed transactions always survive a crash.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use smol::block_on;
use smol::future::poll_once;

use super::config;
use crate::config::{Config, OnCorruption};
use crate::error::{Error, Fault};
use crate::host::Host;
use crate::host::sim::{FlashPages, SimClock, SimDisk, SimRandom};
use crate::mvcc::RowFields;
use crate::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use crate::server::handle::Handle;
use crate::server::io::NoPeers;
use crate::server::startup::{Discovery, Server, Tuning};
use crate::wal::Observer;

/// The last flag lets tests use tiny segments. [`Rig::use_default_wal`] removes it.
const OWN_FLAGS: [&str; 3] =
    ["--heartbeat-interval=10", "--election-timeout=100", "--wal-page-size=0"];

pub struct Rig {
    pub disk: SimDisk,
    pub clock: Arc<SimClock>,
    pub tuning: Tuning,
    pub on_corruption: OnCorruption,
    wal_syncs: Arc<SyncCounter>,
    host: Host,
    dir: tempfile::TempDir,
    flags: Vec<String>,
}

#[derive(Default)]
struct SyncCounter(AtomicU64);

impl Observer for SyncCounter {
    fn synced(&self, _: u64, _: Duration) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Rig {
    /// Uses short ticks, so that the event loop soon notices an advanced clock.
    pub fn new(seed: u64, flags: &[&str]) -> Rig {
        let disk = SimDisk::new(seed);
        let clock = Arc::new(SimClock::default());
        let random = Arc::new(SimRandom::new(seed ^ 0x5eed));
        let host = Host { disk: Arc::new(disk.clone()), clock: clock.clone(), random };
        let flags = OWN_FLAGS.iter().chain(flags).map(|flag| (*flag).to_owned()).collect();
        // Simulated power failures do not affect the LMDB file, so a tmpfs is enough.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        Rig {
            disk,
            clock,
            tuning: Tuning::default(),
            on_corruption: OnCorruption::Repair,
            wal_syncs: Arc::default(),
            host,
            dir,
            flags,
        }
    }

    /// Uses checkpoints and segments so small that a short run creates many.
    pub fn small(seed: u64) -> Rig {
        let mut rig = Rig::new(seed, &[]);
        rig.tuning.checkpoint_recent_bytes = 6 << 10;
        rig.tuning.checkpoint_wal_bytes = 24 << 10;
        rig.tuning.wal_segment_bytes = 8 << 10;
        rig
    }

    /// Like [`Rig::small`], on a disk whose power cuts destroy whole pages. `--wal-page-size` is
    /// set, so they must neither lose a write nor skip a revision.
    pub fn paged(seed: u64) -> Rig {
        let mut rig = Rig::small(seed);
        rig.set_flags(&["--wal-page-size=4096"]);
        rig.disk.set_flash_pages(Some(FlashPages { size: 4096, shift: 0 }));
        rig.tuning.checkpoint_wal_bytes = 72 << 10;
        rig.tuning.wal_segment_bytes = 32 << 10;
        rig
    }

    /// Replaces the flags for later starts.
    pub fn set_flags(&mut self, flags: &[&str]) {
        self.flags = OWN_FLAGS.iter().chain(flags).map(|flag| (*flag).to_owned()).collect();
    }

    /// Leaves `--wal-page-size` unset for later starts, and drops the flags of [`Rig::set_flags`].
    pub fn use_default_wal(&mut self) {
        self.flags.truncate(OWN_FLAGS.len() - 1);
    }

    pub fn start(&self) -> Result<Server, Fault> {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        let config =
            Config { on_corruption: self.on_corruption, ..config(self.dir.path(), &flags) };
        Server::start_tuned(
            &config,
            self.host.clone(),
            self.wal_syncs.clone(),
            self.tuning,
            Discovery::EMPTY,
            |_| Ok(Box::new(NoPeers)),
        )
    }

    /// Waits for `work` while advancing the clock, because checkpoints pause between the steps of a
    /// compaction. The clock runs no faster than real time, or the request could time out while a
    /// thread waits for a CPU.
    pub fn wait_for<T>(&self, work: impl Future<Output = T>) -> T {
        const STEP: Duration = Duration::from_micros(50);
        let mut work = pin!(work);
        loop {
            if let Some(done) = block_on(poll_once(&mut work)) {
                return done;
            }
            self.clock.advance(STEP);
            thread::sleep(STEP);
        }
    }

    /// The syncs of the WAL's entries. The disk also counts those of spare segments, which another
    /// thread prepares.
    pub fn wal_syncs(&self) -> u64 {
        self.wal_syncs.0.load(Ordering::Relaxed)
    }

    pub fn wal_dir(&self) -> PathBuf {
        self.dir.path().join("member/wal")
    }

    /// The path of the checkpoint file.
    pub fn db(&self) -> PathBuf {
        self.dir.path().join("member/snap/db")
    }

    /// Deletes the checkpoint's directory, as a power failure does to an unsynced directory entry.
    pub fn lose_checkpoint(&self) {
        std::fs::remove_dir_all(self.dir.path().join("member")).unwrap();
    }
}

pub fn put_request(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        ..PutRequest::default()
    }
}

pub fn put(handle: &Handle, key: &str, value: &str) -> Result<i64, Error> {
    block_on(handle.put(put_request(key, value, 0)))
        .map(|response| response.header.unwrap().revision)
}

pub fn delete(handle: &Handle, key: &str) -> Result<i64, Error> {
    let request =
        DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
    block_on(handle.delete_range(request)).map(|response| response.header.unwrap().revision)
}

/// The keys and values in a range, in key order.
pub fn rows(handle: &Handle, request: &RangeRequest) -> Result<Vec<(String, String)>, Error> {
    let mut found = Vec::new();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    block_on(handle.range(request))?
        .rows
        .take_while(|row| {
            let head = RowFields::parse(row).unwrap();
            found.push((text(head.key), text(head.value)));
            true
        })
        .unwrap();
    Ok(found)
}

pub fn get(handle: &Handle, key: &str) -> Option<String> {
    let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
    rows(handle, &request).unwrap().pop().map(|(_, value)| value)
}

/// The keys and values that were put at `revision`.
pub fn written_at(handle: &Handle, revision: i64) -> Result<Vec<(String, String)>, Error> {
    let all = || bytes::Bytes::from_static(b"\0");
    rows(
        handle,
        &RangeRequest {
            key: all(),
            range_end: all(),
            revision,
            min_mod_revision: revision,
            max_mod_revision: revision,
            ..RangeRequest::default()
        },
    )
}

/// Advances the clock and waits for a turn of the event loop.
pub fn step(rig: &Rig, handle: &Handle, by: Duration) {
    rig.clock.advance(by);
    put(handle, "step", "").unwrap();
}
