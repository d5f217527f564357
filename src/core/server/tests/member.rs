//! A single member with the default sizes, on a simulated disk and clock.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use smol::block_on;
use smol::future::poll_once;

use super::config;
use super::rig::put_request;
use crate::error::Error;
use crate::host::sim::{SimClock, SimDisk, SimRandom};
use crate::host::{Disk, Host};
use crate::pb::etcdserverpb::CompactionRequest;
use crate::server::startup::{Discovery, Tuning};
use crate::server::stepped::Stepped;

pub const MIB: u64 = 1 << 20;
/// With its overhead, a put takes 16 KiB of the WAL.
const VALUE_BYTES: usize = 16_000;
pub const PUTS_PER_MIB: u64 = 64;
pub const SLOW_SYNC: Duration = Duration::from_millis(10);
const TICK: Duration = Duration::from_millis(500);

/// A single member whose only client waits for one sync after another.
pub struct Member {
    pub server: Stepped,
    clock: Arc<SimClock>,
    pub disk: SimDisk,
    dir: tempfile::TempDir,
    sync_time: Duration,
}

impl Member {
    /// Starts a member, and leaves it idle.
    pub fn start(sync_time: Duration, flags: &[&str]) -> Member {
        let disk = SimDisk::new(1);
        let clock = Arc::new(SimClock::default());
        let host = Host {
            disk: Arc::new(disk.clone()),
            clock: clock.clone(),
            random: Arc::new(SimRandom::new(1)),
        };
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), &[&["--unsafe-no-fsync"], flags].concat());
        let server = Stepped::start(&config, &host, Tuning::default(), Discovery::EMPTY).unwrap();
        let mut member = Member { server, clock, disk, dir, sync_time };
        member.rest();
        member
    }

    /// Runs every thread until none has work.
    fn settle(&mut self) {
        loop {
            self.server.turn().unwrap();
            if self.server.wal_has_work() {
                self.server.step_wal_grouped(self.sync_time);
            }
            self.server.run_file_job();
            self.server.step_checkpoint();
            if !(self.server.has_input()
                || self.server.wal_has_work()
                || self.server.checkpoint_has_work())
            {
                return;
            }
        }
    }

    pub fn rest(&mut self) {
        for _ in 0..10 {
            self.clock.advance(TICK);
            self.settle();
        }
    }

    /// Passes `time` at once, and then rests.
    pub fn sleep(&mut self, time: Duration) {
        self.clock.advance(time);
        self.rest();
    }

    /// Runs the member until `request` has succeeded.
    pub fn call<T>(&mut self, request: impl Future<Output = Result<T, Error>>) -> T {
        let mut request = pin!(request);
        loop {
            if let Some(response) = block_on(poll_once(&mut request)) {
                return response.unwrap();
            }
            self.clock.advance(self.sync_time);
            self.settle();
        }
    }

    /// Overwrites one key with a value of 16 KB.
    pub fn put(&mut self) {
        let handle = self.server.handle();
        self.call(handle.put(put_request("key", &"v".repeat(VALUE_BYTES), 0)));
    }

    /// Compacts as Kubernetes does, without waiting for the disk.
    pub fn compact(&mut self, revision: i64) {
        let handle = self.server.handle();
        self.call(handle.compact(CompactionRequest { revision, physical: false }));
        self.rest();
    }

    /// Writes `mebibytes`, and returns the most that have awaited a checkpoint meanwhile.
    pub fn burst(&mut self, mebibytes: u64) -> u64 {
        let mut peak = 0;
        for _ in 0..mebibytes * PUTS_PER_MIB {
            self.put();
            peak = peak.max(self.recent_bytes());
        }
        (peak + MIB / 2) / MIB
    }

    pub fn revision(&self) -> i64 {
        self.server.handle().revision()
    }

    pub fn used_bytes(&self) -> u64 {
        self.server.shared().admission.used_bytes()
    }

    pub fn recent_bytes(&self) -> u64 {
        self.server.shared().admission.recent_bytes()
    }

    /// Shrinks or grows the disk, so that it has `bytes` free.
    pub fn leave_free(&self, bytes: u64) {
        self.disk.set_capacity(Some(u64::MAX));
        let used = u64::MAX - self.disk.free_bytes(self.dir.path()).unwrap();
        self.disk.set_capacity(Some(used + bytes));
    }

    /// The number of segments and spares.
    pub fn files(&self) -> usize {
        let names = self.disk.list(&self.dir.path().join("member/wal")).unwrap();
        names.iter().filter(|name| name.ends_with(".wal") || name.ends_with(".spare")).count()
    }
}
