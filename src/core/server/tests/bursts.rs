//! On a slow disk, checkpoints and new WAL segments wait for the end of a short burst. The sizes are the defaults.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use smol::block_on;
use smol::future::poll_once;

use super::config;
use super::rig::put_request;
use crate::host::sim::{SimClock, SimDisk, SimRandom};
use crate::host::{Disk, Host};
use crate::server::startup::{Discovery, Tuning};
use crate::server::stepped::Stepped;

const MIB: u64 = 1 << 20;
/// With its overhead, a put takes 16 KiB of the WAL.
const VALUE_BYTES: usize = 16_000;
const PUTS_PER_MIB: u64 = 64;
const SLOW_SYNC: Duration = Duration::from_millis(10);
const TICK: Duration = Duration::from_millis(500);

/// A single member whose only client waits for one sync after another.
struct Member {
    server: Stepped,
    clock: Arc<SimClock>,
    disk: SimDisk,
    dir: tempfile::TempDir,
    sync_time: Duration,
}

impl Member {
    /// Starts a member, and leaves it idle.
    fn start(sync_time: Duration, flags: &[&str]) -> Member {
        let disk = SimDisk::new(1);
        let clock = Arc::new(SimClock::default());
        let host = Host { disk: Arc::new(disk.clone()), clock: clock.clone(), random: Arc::new(SimRandom::new(1)) };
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
            if !(self.server.has_input() || self.server.wal_has_work() || self.server.checkpoint_has_work()) {
                return;
            }
        }
    }

    fn rest(&mut self) {
        for _ in 0..10 {
            self.clock.advance(TICK);
            self.settle();
        }
    }

    /// Writes `mebibytes`, and returns the most that have awaited a checkpoint meanwhile.
    fn burst(&mut self, mebibytes: u64) -> u64 {
        let handle = self.server.handle();
        let value = "v".repeat(VALUE_BYTES);
        let mut peak = 0;
        for _ in 0..mebibytes * PUTS_PER_MIB {
            let mut put = pin!(handle.put(put_request("key", &value, 0)));
            while block_on(poll_once(&mut put)).map(Result::unwrap).is_none() {
                self.clock.advance(self.sync_time);
                self.settle();
            }
            peak = peak.max(self.recent_bytes());
        }
        (peak + MIB / 2) / MIB
    }

    fn recent_bytes(&self) -> u64 {
        self.server.shared().admission.recent_bytes()
    }

    /// The number of segments and spares.
    fn files(&self) -> usize {
        let names = self.disk.list(&self.dir.path().join("member/wal")).unwrap();
        names.iter().filter(|name| name.ends_with(".wal") || name.ends_with(".spare")).count()
    }
}

#[test]
fn short_burst_writes_only_its_frames() {
    let mut member = Member::start(SLOW_SYNC, &[]);
    assert_eq!(member.files(), 4);
    assert_eq!(member.burst(7), 7);
    assert_eq!(member.files(), 4);
    member.rest();
    assert_eq!(member.recent_bytes(), 0);
    assert!(member.files() > 4);
}

#[test]
fn long_burst_puts_off_only_its_first_checkpoint() {
    let mut member = Member::start(SLOW_SYNC, &[]);
    assert_eq!([member.burst(9), member.burst(5)], [8, 2]);
}

#[test]
fn checkpoint_waits_only_for_a_slow_disk_and_within_the_memory_limit() {
    assert_eq!(Member::start(Duration::from_millis(3), &[]).burst(7), 2);
    assert_eq!(Member::start(SLOW_SYNC, &["--memory-limit=256MiB"]).burst(7), 4);
}

#[test]
fn checkpoint_does_not_wait_on_a_nearly_full_disk() {
    let mut member = Member::start(SLOW_SYNC, &[]);
    member.disk.set_capacity(Some(46 * MIB));
    assert_eq!(member.burst(3), 2);
}
