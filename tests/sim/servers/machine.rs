//! A simulated machine: a disk, a clock, and a member that may be running.
//!
//! A power loss destroys whole flash pages only on the three quarters of the machines whose WAL
//! isolates its pages. On the others that fault could lose a committed write, which the checker
//! never allows. `wal::tests::page_loss` and `server::tests::page_loss` cover it with the default
//! format, on one member.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bramble_core::config::{Command, Config, Program, read};
use bramble_core::error::FaultKind;
use bramble_core::host::sim::{FlashPages, SimClock, SimDisk, SimRandom};
use bramble_core::host::{Disk, Host};
use bramble_core::pb::peerpb::ClusterState;
use bramble_core::raft::MemberId;
use bramble_core::server::Tuning;
use bramble_core::server::stepped::{Stepped, merge_cluster_views};

use super::auth::Version;
use super::clients::Request;
use super::history::{History, SKIP};
use super::network::{BootstrapQuery, PendingRequest};
use super::watchers::{Seen, Watcher};
use super::world::{ELECTION, MILLI, NEVER};

/// The range of clock rates, in thousandths of the true rate.
pub const FASTEST: u64 = 1100;
pub const SLOWEST: u64 = 900;

/// The contents of files, by path.
pub type Files = BTreeMap<PathBuf, Vec<u8>>;

/// The WAL is on the simulated disk. LMDB's file is on a real in-memory file system, and a crash
/// leaves its last commit.
pub struct Machine {
    pub disk: SimDisk,
    pub running: Option<Running>,
    /// The number of starts. Events scheduled for an earlier incarnation are dropped.
    pub incarnation: u64,
    /// A disk fault is armed, so the member is expected to fail.
    pub disk_fault_armed: bool,
    pub stalled: bool,
    /// The machine is permanently down.
    pub gone: bool,
    /// The machine has lost its disk, and its member will try to bootstrap as a new one.
    pub wiped: bool,
    /// The disk holds a member's state, so a start does not query the peers.
    pub has_state: bool,
    /// How often its files have been corrupted.
    pub corruptions: u64,
    /// The peer URLs that its last start wanted to query for a repair.
    pub repair_urls: Vec<String>,
    /// The checkpoint's files before their corruption, until the member starts again.
    pub pristine: Option<Files>,
    /// The member has forced a new cluster, so its transport exchanges no Raft messages with the
    /// others.
    pub is_forced: bool,
    /// The faults with which the member may exit. It is then started again.
    pub expected: &'static [FaultKind],
    /// The ids that its member had before it was replaced.
    pub former_ids: Vec<MemberId>,
    /// The bootstrap query in progress.
    pub bootstrap_query: Option<BootstrapQuery>,
    pub slow: u64,
    pub paused_until: u64,
    /// When the machine was last slow, stalled or paused.
    pub last_degraded: u64,
    /// The clock rate, in thousandths of the true rate.
    pub clock_rate: u64,
    pub host: Host,
    clock: Arc<SimClock>,
    /// The simulated time at which the clock was last advanced.
    seen: u64,
    pub config: Config,
    /// The initial cluster in its flags, and whether it joins an existing cluster.
    joined: (Vec<u64>, bool),
    /// The member's id, once it has started.
    pub member: Option<MemberId>,
    dir: tempfile::TempDir,
}

pub struct Running {
    pub server: Stepped,
    /// Watches every revision that this member applies.
    pub full_watch: Watcher,
    pub requests: Vec<Request>,
    /// Peer requests that the member is handling.
    pub peer_requests: Vec<PendingRequest>,
    /// The term in which the member is the leader.
    pub leads: Option<u64>,
    pub due: Due,
    /// The version of its auth state that was last checked.
    pub auth_seen: Version,
}

/// The next event loop iteration's time, and whether a WAL or checkpoint step is scheduled.
pub struct Due {
    pub turn: u64,
    pub log: bool,
    pub checkpoint: bool,
}

impl Default for Due {
    fn default() -> Due {
        Due { turn: NEVER, log: false, checkpoint: false }
    }
}

impl Running {
    /// Adds the revisions that the member has applied or skipped to the history.
    pub fn poll_history(&mut self, history: &mut History) -> Result<Seen, String> {
        let stats = self.server.handle().store_stats();
        let seen = self.full_watch.poll(history)?;
        if stats.current >= history.current() + SKIP {
            history.skip_to(stats.current)?;
        }
        Ok(seen)
    }
}

impl Machine {
    /// Creates the machine for member `id` of a new cluster of `members`, or with `joins` of an
    /// existing one.
    pub fn new(id: u64, members: &[u64], joins: bool, seed: u64) -> Machine {
        let disk = SimDisk::new(seed);
        // With `--wal-page-size=0`, a destroyed page may lose a committed write, which no checker
        // allows.
        let page_size = if seed % 8 < 2 { 0 } else { 4096 };
        disk.set_flash_pages((page_size > 0).then_some(FlashPages { size: page_size, shift: 0 }));
        let clock = Arc::new(SimClock::default());
        let random = Arc::new(SimRandom::new(seed ^ 0x5eed));
        let host = Host { disk: Arc::new(disk.clone()), clock: clock.clone(), random };
        let dir = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .expect("a directory for LMDB");
        let cluster: Vec<String> =
            members.iter().map(|&member| format!("m{member}={}", url(member))).collect();
        let mut flags = vec![
            format!("--name=m{id}"),
            format!("--data-dir={}", dir.path().display()),
            format!("--initial-advertise-peer-urls={}", url(id)),
            format!("--initial-cluster={}", cluster.join(",")),
            format!("--initial-cluster-state={}", if joins { "existing" } else { "new" }),
            "--heartbeat-interval=200".to_owned(),
            format!("--election-timeout={}", ELECTION / MILLI),
            "--snapshot-catchup-entries=50".to_owned(),
            // Corruption checks must not raise false alarms.
            "--scrub-interval=3s".to_owned(),
            "--corrupt-check-time=3s".to_owned(),
            "--compact-hash-check-time=2s".to_owned(),
            "--feature-gates=CompactHashCheck=true".to_owned(),
        ];
        // The other seeds use the default, which also folds segments.
        flags.extend((seed % 8 < 3).then(|| format!("--wal-page-size={page_size}")));
        let config = match read(Program::Bramble, &flags, &[]) {
            Ok(Command::Serve(config)) => *config,
            other => panic!("{other:?}"),
        };
        Machine {
            disk,
            running: None,
            incarnation: 0,
            disk_fault_armed: false,
            stalled: false,
            gone: false,
            wiped: false,
            has_state: false,
            corruptions: 0,
            repair_urls: Vec::new(),
            pristine: None,
            is_forced: false,
            expected: &[],
            former_ids: Vec::new(),
            bootstrap_query: None,
            joined: (members.to_vec(), joins),
            slow: 1,
            paused_until: 0,
            last_degraded: 0,
            clock_rate: 1000,
            host,
            clock,
            seen: 0,
            member: None,
            config,
            dir,
        }
    }

    /// The same machine and flags with an empty disk.
    pub fn wiped(&self, id: u64, seed: u64) -> Machine {
        let (members, joins) = &self.joined;
        Machine {
            wiped: true,
            member: self.member,
            incarnation: self.incarnation,
            ..Machine::new(id, members, *joins, seed)
        }
    }

    /// The peer URLs of the other members in its flags.
    pub fn others(&self, id: u64) -> Vec<String> {
        self.joined.0.iter().filter(|other| **other != id).map(|other| url(*other)).collect()
    }

    /// Whether the peers' responses settle whether the member may bootstrap.
    pub fn is_conclusive(&self, views: &[ClusterState]) -> bool {
        let reported = merge_cluster_views(views.to_vec()).ok().flatten();
        let knows_it = |ids: &[u64]| self.member.is_some_and(|own| ids.contains(&own.0));
        reported.is_some_and(|cluster| {
            cluster.is_certain || knows_it(&cluster.started) || knows_it(&cluster.removed)
        })
    }

    /// Removes the data directory's name from `text`, because it is not determined by the seed.
    pub fn redact(&self, text: &str) -> String {
        text.replace(&*self.dir.path().to_string_lossy(), "")
    }

    /// Advances the machine's clock to the simulated time `now`.
    pub fn advance_clock(&mut self, now: u64) {
        let passed = now - std::mem::replace(&mut self.seen, now);
        self.clock.advance(Duration::from_nanos(passed * self.clock_rate));
    }

    pub fn tuning(&self) -> Tuning {
        Tuning {
            checkpoint_recent_bytes: if self.config.wal_dir.is_some() { 2 << 10 } else { 4 << 10 },
            checkpoint_wal_bytes: if self.config.wal_page_size > 0 { 144 << 10 } else { 24 << 10 },
            checkpoint_interval: Duration::from_secs(20),
            wal_segment_bytes: match self.config.wal_page_size {
                0 => 8 << 10,
                4096 => 48 << 10,
                _ => 192 << 10,
            },
            ..Tuning::default()
        }
    }

    /// Gives a member that has not started yet a `--wal-dir`.
    pub fn separate_wal(&mut self) {
        let dir = self.dir.path().join("wal-disk");
        // The member locks the real directory.
        fs::create_dir(&dir).expect("the directory is writable");
        self.config.wal_dir = Some(dir);
    }

    /// Gives the stopped member another disk for its WAL, and returns the previous one.
    pub fn swap_disk(&mut self, disk: SimDisk) -> SimDisk {
        self.host.disk = Arc::new(disk.clone());
        std::mem::replace(&mut self.disk, disk)
    }

    /// The real files below `dir` in the data directory.
    pub fn files(&self, dir: impl AsRef<Path>) -> Files {
        let paths = fs::read_dir(self.dir.path().join(dir))
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path());
        paths
            .flat_map(|path| {
                if path.is_dir() {
                    self.files(path)
                } else {
                    [(path.clone(), fs::read(path).unwrap())].into()
                }
            })
            .collect()
    }

    /// Replaces `dir` with the result of an earlier [`Machine::files`].
    pub fn set_files(&self, dir: &str, files: &Files) {
        fs::remove_dir_all(self.dir.path().join(dir)).unwrap();
        for (path, bytes) in files {
            fs::create_dir_all(path.parent().unwrap())
                .and_then(|()| fs::write(path, bytes))
                .unwrap();
        }
    }

    pub fn on_started(&mut self, server: Stepped, full_watch: Watcher) {
        self.pristine = None;
        // The WAL's creation is synced, so a restart does not query the peers.
        self.has_state = true;
        let member = server.handle().member_id();
        self.former_ids.extend(self.member.replace(member).filter(|former| *former != member));
        self.running = Some(Running {
            server,
            full_watch,
            requests: Vec::new(),
            peer_requests: Vec::new(),
            leads: None,
            due: Due::default(),
            auth_seen: Version::default(),
        });
        self.incarnation += 1;
    }

    /// Kills the process, or with `power` cuts the power. Returns the unfinished client and peer
    /// requests.
    pub fn end(&mut self, power: bool) -> (Vec<Request>, Vec<PendingRequest>) {
        let left = self
            .running
            .take()
            .map_or_else(Default::default, |running| (running.requests, running.peer_requests));
        if power {
            self.disk.power_cut()
        } else {
            self.disk.kill()
        }
        (self.disk_fault_armed, self.paused_until) = (false, 0);
        left
    }

    /// The total size of the WAL's files, in bytes.
    pub fn used(&self) -> u64 {
        self.disk.set_capacity(Some(1 << 40));
        let free = self.disk.free_bytes(Path::new("/")).unwrap_or(0);
        self.disk.set_capacity(None);
        (1 << 40) - free
    }

    /// Converts a duration on this machine's clock to simulated time.
    pub fn real(&self, time: Duration) -> u64 {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(NEVER);
        nanos.div_ceil(self.clock_rate).min(3600 * 1000 * MILLI)
    }
}

pub fn url(id: u64) -> String {
    format!("http://m{id}:2380")
}
