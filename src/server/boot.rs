//! The start: from a data directory and a configuration to a running loop.
//!
//! ```text
//! <data-dir>/member/lock      held while the process runs
//! <data-dir>/member/snap/db   the checkpoint
//! <data-dir>/member/wal/      the WAL (or --wal-dir, which is locked too)
//! <data-dir>/restored         put there by who restores a copy of all this; gone after the next start
//! ```

use std::convert::Infallible;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};

use super::bootstrap::{FirstStart, Origin, Outside};
use super::checkpoint::{Checkpointer, Stored};
use super::compactor::Compactor;
use super::copy::{Files, LOG_NUMBERS, log_dir};
use super::handle::Handle;
use super::inbox::{Ask, Inbox};
use super::links::{Linked, ask_cluster};
use super::open_log::{Log, open_log};
use super::relaxed::{Class, MAX_UNSYNCED};
use super::run::{Checks, Loop, Parts, Settings, Thresholds};
use super::seams::{Nobody, Peers};
use super::shared::{LeaderLoss, Shared, removal};
use super::state::{LoadedState, ReplicatedState};
use crate::backend::{self, Backend};
use crate::config::Config;
use crate::error::{Error, Fault};
use crate::host::{Disk, Host};
use crate::lease;
use crate::mvcc;
use crate::mvcc::watch::{self, Hub};
use crate::net::reach::addresses;
use crate::raft::{self, Core, LogId, MemberId, Restored};
use crate::transport::{Links, Surroundings};
use crate::wal::{self, Wal};

/// How long a start waits for a process that is just leaving the data directory.
const LOCK_WAIT: Duration = Duration::from_secs(10);
/// A lease that has longer than this to live gets what remains written to the log this often (etcd's interval).
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
const LEASE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Entries kept in memory while somebody is sent a copy of the state, with plenty of memory: it may take long, and without them it was in vain.
const KEPT_FOR_COPIES: usize = 128 << 20;

/// A running member. Dropping it without [`Server::stop`] leaves it running.
pub struct Server {
    handle: Handle,
    shared: Arc<Shared>,
    thread: JoinHandle<Result<(), Fault>>,
    ended: smol::channel::Receiver<Infallible>,
    stopping: smol::channel::Sender<Infallible>,
}

/// What users have no flag for; tests make it small.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// Bytes of rows that are only in memory at which a checkpoint is due.
    pub checkpoint_recent_bytes: u64,
    /// Bytes of the log at which one is.
    pub checkpoint_wal_bytes: u64,
    /// Time after which one is, if there is anything new.
    pub checkpoint_interval: Duration,
    /// Length of the log's segments.
    pub wal_segment_bytes: u64,
    /// How long an end waits for the disk.
    pub leave_wait: Duration,
    /// How long a start waits for a leader, if that takes others; etcd's.
    pub ready_wait: Duration,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            checkpoint_recent_bytes: 2 << 20,
            checkpoint_wal_bytes: 12 << 20,
            // Long is light on flash: a row that is compacted before is never written, and an idle Kubernetes compacts all but the
            // last minutes. The bounds above keep the next start short.
            checkpoint_interval: Duration::from_secs(3600),
            wal_segment_bytes: wal::Options::default().segment_bytes,
            leave_wait: Duration::from_secs(10),
            ready_wait: Duration::from_secs(5),
        }
    }
}

/// etcd's count is the price of a long log in memory and costs it no rewriting of rows. Here a checkpoint costs flash, and the log is
/// bounded by its bytes, so that so many times the count is enough to bound a replay.
const ENTRIES_PER_SNAPSHOT_COUNT: u64 = 10;

impl Server {
    /// Starts, and returns once this member can answer; with others, when there is a leader or has been none for a while. `meet` is told of
    /// the links before anything is sent: connections that others open are served from then on.
    ///
    /// # Errors
    /// A fault that names what is wrong with the data directory or the flags, and what to do.
    pub fn start_linked(
        config: &Config,
        host: Host,
        observer: Arc<dyn wal::Observer>,
        around: &Surroundings,
        meet: impl FnOnce(&Handle, &Links),
    ) -> Result<Server, Fault> {
        let connect = |own: &Handle| {
            let linked = Linked::new(own, around.clone());
            meet(own, linked.links());
            Ok(Box::new(linked) as Box<dyn Peers>)
        };
        let ask = |urls: &[String]| ask_cluster(around, urls, !config.join_existing);
        let outside = Outside { ask: &ask, resolve: &addresses };
        Server::start_tuned(config, host, observer, Tuning::default(), outside, connect)
    }

    /// [`Server::start_linked`] of a member that has nobody to talk to.
    ///
    /// # Errors
    /// As there.
    pub fn start(config: &Config, host: Host, observer: Arc<dyn wal::Observer>) -> Result<Server, Fault> {
        // If there are others, there is no use in waiting for them.
        let tuning = Tuning { ready_wait: Duration::from_millis(50), ..Tuning::default() };
        Server::start_tuned(config, host, observer, tuning, Outside::EMPTY, |_| Ok(Box::new(Nobody)))
    }

    /// `outside` is asked for the cluster before this member has a state, and `connect` makes its links to others.
    pub(super) fn start_tuned(
        config: &Config,
        host: Host,
        observer: Arc<dyn wal::Observer>,
        tuning: Tuning,
        outside: Outside<'_>,
        connect: impl FnOnce(&Handle) -> Result<Box<dyn Peers>, Fault>,
    ) -> Result<Server, Fault> {
        let Opened { wal, core, settings, compactor, applied, locks, shared, stopping } = open(config, &host, tuning, outside)?;
        let handle = Handle::new(shared.clone());
        let reports = shared.clone();
        let wal = wal::Writer::start(wal, observer, Box::new(move |report| reports.inbox.ask(Ask::Wal(report))))?;
        let (ready, is_ready) = sync_channel(1);
        let parts = Parts {
            settings,
            core,
            log: Box::new(wal),
            checkpoints: Box::new(Checkpointer::start(shared.clone())?),
            peers: connect(&handle)?,
            compactor,
            applied,
            locks,
            // The start may have given up waiting.
            ready: Box::new(move || {
                let _ = ready.send(());
            }),
            shared: shared.clone(),
        };
        let (end, ended) = smol::channel::bounded(1);
        let thread = thread::Builder::new()
            .name("loop".into())
            .spawn(move || {
                let _end: smol::channel::Sender<Infallible> = end;
                Loop::new(parts).run()
            })
            .map_err(|e| Fault::new(format!("cannot start the loop's thread: {e}")))?;
        // A member alone leads as soon as its disk lets it. It may find others in its log. And what may be wrong is shown to nobody.
        let waited = loop {
            match is_ready.recv_timeout(tuning.ready_wait) {
                Err(RecvTimeoutError::Timeout) if shared.is_alone() || shared.is_compared.load(Ordering::Relaxed) => {}
                waited => break waited,
            }
        };
        match waited {
            Ok(()) => {}
            // What needs no leader is served all the same.
            Err(RecvTimeoutError::Timeout) => {
                log::warn!("there is no leader yet: too few members can be reached, or they have just begun")
            }
            Err(RecvTimeoutError::Disconnected) => {
                // The loop has ended before anybody led.
                let end = thread.join().expect("a panic would have ended the process");
                let why =
                    if shared.is_removed.load(Ordering::Relaxed) { shared.removal() } else { "stopped while starting".into() };
                return Err(end.err().unwrap_or_else(|| Fault::new(why)));
            }
        }
        Ok(Server { handle, shared, thread, ended, stopping })
    }

    /// What clients are served with.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// For tests that have to see, or hold up, what no client can.
    #[cfg(test)]
    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Resolves when the loop has ended, asked for or not.
    pub fn ended(&self) -> impl Future<Output = ()> + use<> {
        let ended = self.ended.clone();
        async move {
            // Nothing is ever sent: the channel's end is the message.
            let _ = ended.recv().await;
        }
    }

    /// Hands the leader's office to another member, if it is here and somebody else can have it, so that clients need not wait for an
    /// election. Waits for that, an election timeout at the most.
    pub fn hand_over(&self) {
        match smol::block_on(self.handle.move_leader(None)) {
            // It is elsewhere, or nobody else is there; or this member has ended.
            Ok(()) | Err(Error::NotLeader | Error::BadLeaderTransferee | Error::Stopped) => {}
            Err(error) => log::warn!("the leader's office is not handed on: {error:?}"),
        }
    }

    /// Ends the streams that clients hold open; everything else goes on.
    pub fn begin_stop(&self) {
        self.stopping.close();
    }

    /// Asks the loop to end, without waiting. Requests under way are told that the server has stopped.
    pub fn stop(&self) {
        self.shared.inbox.ask(Ask::Stop);
    }

    /// Waits for the end, asked for or not.
    ///
    /// # Errors
    /// The fault that ended it.
    pub fn wait(self) -> Result<(), Fault> {
        self.thread.join().expect("a panic would have ended the process")
    }
}

/// A member with everything read and nothing running.
pub(super) struct Opened {
    pub wal: wal::Wal,
    pub core: Core,
    pub settings: Settings,
    pub compactor: Compactor,
    pub applied: LogId,
    pub locks: Vec<fs::File>,
    pub shared: Arc<Shared>,
    /// Closed when the server begins to stop.
    pub stopping: smol::channel::Sender<Infallible>,
}

/// Reads what the data directory holds, or begins a new one.
pub(super) fn open(config: &Config, host: &Host, tuning: Tuning, outside: Outside<'_>) -> Result<Opened, Fault> {
    let dirs = Dirs::of(config);
    let first = FirstStart::new(config, outside);
    if !dirs.member.exists() {
        // Before anything is made: what is refused leaves nothing behind.
        if config.wal_dir.is_some() {
            dirs.check_that_both_are_new(host)?;
        }
        dirs.origin(&first)?;
    }
    dirs.create(&*host.disk)?;
    let locks = dirs.lock(config.wal_dir.is_some())?;
    if dirs.is_restored() && !config.unsafe_no_fsync {
        dirs.make_restoration_durable()?;
    }
    let options = backend::Options { map_bytes: map_bytes(config.quota_backend_bytes), no_fsync: config.unsafe_no_fsync };
    let backend = Arc::new(open_backend(host, &dirs, options)?);
    let stored = Stored::read(&backend)?;
    let wal_options = wal::Options {
        segment_bytes: tuning.wal_segment_bytes,
        no_fsync: config.unsafe_no_fsync,
        max_unsynced: if config.relaxed.is_some() { MAX_UNSYNCED } else { 0 },
        ..wal::Options::default()
    };
    let mut log = open_log(config, host, &dirs, &stored, &first, wal_options)?;
    log.wal.retain_released();
    dirs.forget_restoration(&*host.disk)?;
    let own = MemberId(log.identity.member_id);
    if stored.tables.membership.is_removed(own) {
        return Err(Fault::new(removal(own, &config.data_dir)));
    }
    log::info!("starting member {own} of cluster {:x}", log.identity.cluster_id);

    let conf = stored.tables.membership.conf_state();
    let mut loaded = LoadedState::load(backend.clone(), stored.leases, stored.tables, lease_config(config))?.check_leases()?;
    loaded.store.limit_answers(config.share_of_memory(mvcc::MOST_HELD));
    let state = ReplicatedState::new(loaded);
    let size = state.store.size()?;
    let quota_bytes = quota_bytes(config.quota_backend_bytes, backend.map_bytes()?);
    let (stopping, is_stopping) = smol::channel::bounded(1);
    let shared = Arc::new(Shared {
        identity: log.identity,
        host: host.clone(),
        data_dir: config.data_dir.clone(),
        files: Files {
            db: dirs.db.clone(),
            db_options: options,
            wal: dirs.wal.clone(),
            wal_options,
            log: AtomicU64::new(stored.log),
            receiving: AtomicBool::new(false),
            copy_needs: Mutex::default(),
        },
        hub: Hub::within(config.share_of_memory(watch::MOST_BYTES), state.store.clone(), state.store.current()),
        state,
        inbox: Inbox::default(),
        quota_bytes,
        memory_limit: config.memory_limit,
        max_request_bytes: config.max_request_bytes,
        term: AtomicU64::new(log.hard_state.term.0),
        committed: AtomicU64::new(log.hard_state.commit.max(stored.applied.index).0),
        applied: AtomicU64::new(stored.applied.index.0),
        leader: AtomicU64::new(0),
        is_learner: AtomicBool::new(false),
        is_removed: AtomicBool::new(false),
        leader_loss: LeaderLoss::new(),
        reads_are_linearizable: AtomicBool::new(false),
        used_bytes: AtomicU64::new(size.in_use),
        recent_bytes: AtomicU64::new(0),
        checkpoint_full: AtomicBool::new(false),
        wal_full: AtomicBool::new(false),
        others_lack_room: AtomicBool::new(false),
        is_compared: AtomicBool::new(false),
        room_bytes: AtomicU64::new(u64::MAX),
        disk_low: AtomicBool::new(false),
        memory_low: AtomicBool::new(false),
        disk_check_due: AtomicU64::new(0),
        memory_check_due: AtomicU64::new(0),
        alarm_due: AtomicU64::new(0),
        in_time_until: AtomicU64::new(0),
        request_ids: AtomicU64::new(host.random.next_u64() | 1 << 63),
        stopping: is_stopping,
    });
    let mut core = Core::new(
        raft_config(config, &log, host),
        Restored { hard_state: log.hard_state, conf, base: stored.kept, entries: log.entries },
    )?;
    core.has_applied(stored.applied.index);
    Ok(Opened {
        wal: log.wal,
        core,
        settings: Settings { may_have_voted: first.may_have_voted(), ..settings(config, tuning) },
        compactor: Compactor::new(config.auto_compaction, host.clock.now()),
        applied: stored.applied,
        locks,
        shared,
        stopping,
    })
}

/// Opens the checkpoint. That takes a name in its directory, for which a full disk may have no room: then a spare of the log goes, because only
/// a server that runs can make more.
fn open_backend(host: &Host, dirs: &Dirs, options: backend::Options) -> Result<Backend, Fault> {
    let opened = Backend::open(&dirs.db, options);
    let is_full = |stat: rustix::fs::StatVfs| stat.f_blocks > 0 && stat.f_bavail == 0 || stat.f_files > 0 && stat.f_favail == 0;
    let device = |dir: &Path| fs::metadata(dir).map(|meta| meta.dev()).ok();
    let can_help = device(&dirs.snap) == device(&dirs.wal);
    if opened.is_ok() || !can_help || !rustix::fs::statvfs(&dirs.snap).is_ok_and(is_full) {
        return opened;
    }
    for number in LOG_NUMBERS {
        if Wal::give_up_spare(host, &log_dir(&dirs.wal, number))? {
            log::warn!("the disk is full: a spare segment of the log is given up to start");
            return Backend::open(&dirs.db, options);
        }
    }
    opened
}

pub(super) struct Dirs {
    data: PathBuf,
    member: PathBuf,
    pub snap: PathBuf,
    db: PathBuf,
    pub wal: PathBuf,
    restored: PathBuf,
}

impl Dirs {
    fn of(config: &Config) -> Dirs {
        let data = config.data_dir.clone();
        let member = data.join("member");
        let snap = member.join("snap");
        let wal = config.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        Dirs { db: snap.join("db"), restored: data.join("restored"), data, member, snap, wal }
    }

    /// A log that lies apart may outlive its store. What it says would be taken for this member's.
    fn check_that_both_are_new(&self, host: &Host) -> Result<(), Fault> {
        for number in LOG_NUMBERS {
            if Wal::exists(host, &log_dir(&self.wal, number))? {
                return Err(Fault::new(format!(
                    "{} holds the WAL of another store, and {} is new: put the data directory back, or delete what is in the WAL directory as \
                     well to begin with an empty store",
                    self.wal.display(),
                    self.data.display()
                )));
            }
        }
        Ok(())
    }

    /// Whether the data directory is a copy of an earlier time, as who put it there says: clients may know revisions that it does not.
    pub fn is_restored(&self) -> bool {
        self.restored.exists()
    }

    /// What a store begins with that holds nothing yet. Whoever says that data are restored expects some.
    pub fn origin<'f>(&self, first: &'f FirstStart<'_>) -> Result<&'f Origin, Fault> {
        if self.is_restored() {
            return Err(Fault::new(format!(
                "{} is marked as restored, and holds no data: put the copy back (was it found?), or delete {} to start with an empty store",
                self.data.display(),
                self.restored.display()
            )));
        }
        first.origin()
    }

    /// A copy that was put here a moment ago may not be on the disk yet, and writes are soon acknowledged that need all of it.
    fn make_restoration_durable(&self) -> Result<(), Fault> {
        for dir in [&self.data, &self.wal] {
            let synced = fs::File::open(dir).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
            synced.map_err(|error| Fault::io("sync", dir, &error))?;
        }
        Ok(())
    }

    /// The log takes account of it now.
    fn forget_restoration(&self, disk: &dyn Disk) -> Result<(), Fault> {
        match fs::remove_file(&self.restored) {
            // It must not come back.
            Ok(()) => disk.sync_dir(&self.data).map_err(|error| Fault::io("sync", &self.data, &error)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(Fault::io("remove", &self.restored, &error)),
        }
    }

    /// Takes the data directory for this process, and a WAL directory that is apart. The kernel gives them back when the process ends, however it
    /// ends.
    fn lock(&self, wal_is_apart: bool) -> Result<Vec<fs::File>, Fault> {
        let path = self.member.join("lock");
        let file = fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = lock(file.map_err(|e| Fault::io("open", &path, &e))?, &path, "data")?;
        let pid = format!("{}\n", std::process::id());
        // Only for the message of another process, and a full disk must not keep us from starting: room can be made only by a server that runs.
        if let Err(error) = file.write_all_at(pid.as_bytes(), 0).and_then(|()| file.set_len(pid.len() as u64)) {
            log::warn!("cannot write our process id to {}: {error}", path.display());
        }
        let mut locks = vec![file];
        if wal_is_apart {
            let dir = fs::File::open(&self.wal).map_err(|e| Fault::io("open", &self.wal, &e))?;
            locks.push(lock(dir, &self.wal, "WAL")?);
        }
        Ok(locks)
    }

    fn create(&self, disk: &dyn Disk) -> Result<(), Fault> {
        for dir in [&self.data, &self.snap] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|e| Fault::io("create", dir, &e))?;
        }
        disk.create_dir(&self.wal).map_err(|e| Fault::io("create", &self.wal, &e))?;
        let mode = fs::metadata(&self.data).map_err(|e| Fault::io("stat", &self.data, &e))?.permissions().mode();
        if mode & 0o077 != 0 {
            log::warn!("others may look into {} (mode {:o}): it should be 0700", self.data.display(), mode & 0o777);
        }
        Ok(())
    }
}

impl Dirs {
    /// Before the first acknowledgement, every directory on the way to the WAL and the checkpoint has to have its name on disk. A
    /// start that was killed may have made them and not synced them, so all are synced that could be new.
    pub fn make_names_durable(&self, disk: &dyn Disk) -> Result<(), Fault> {
        let mut dirs: Vec<&Path> = [&self.snap, &self.wal].into_iter().flat_map(|dir| dir.ancestors()).collect();
        dirs.sort_unstable();
        dirs.dedup();
        for dir in dirs.into_iter().rev() {
            let named = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
            match disk.sync_dir(named) {
                Ok(()) => {}
                Err(error) if dir.starts_with(&self.data) || dir.starts_with(&self.wal) => {
                    return Err(Fault::io("sync", named, &error));
                }
                // We may pass through it without being let in; then it is not ours, and was there before.
                Err(error) => log::debug!("cannot sync {}: {error}", named.display()),
            }
        }
        Ok(())
    }
}

/// Locks a directory by what is open from `path`.
fn lock(mut file: fs::File, path: &Path, what: &str) -> Result<fs::File, Fault> {
    let step = Duration::from_millis(50);
    let mut waited = Duration::ZERO;
    while let Err(error) = flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if error != rustix::io::Errno::WOULDBLOCK {
            return Err(Fault::io("lock", path, &error.into()));
        }
        if waited == Duration::ZERO {
            log::warn!("waiting for another process to leave the {what} directory: {} is locked", path.display());
        }
        if waited >= LOCK_WAIT {
            let mut pid = String::new();
            // Only for the message. A directory cannot be read.
            let _ = file.read_to_string(&mut pid);
            let who = if pid.trim().is_empty() { "another process".to_owned() } else { format!("process {}", pid.trim()) };
            return Err(Fault::new(format!(
                "the {what} directory is in use by {who}: {} is locked. Stop it first",
                path.display()
            )));
        }
        thread::sleep(step);
        waited += step;
    }
    Ok(file)
}

/// Room for the quota and for what LMDB needs beside it to copy pages while it frees others.
fn map_bytes(quota: Option<u64>) -> u64 {
    match quota {
        Some(quota) => quota.saturating_add(quota / 2).max(256 << 20).saturating_add(1 << 20),
        None => 64 << 30,
    }
}

/// The quota that the map has room for. A map that is full could not even take deletions, so the quota has to come first; on
/// 32-bit boards it has less address space than users ask for.
fn quota_bytes(asked: Option<u64>, map_bytes: u64) -> Option<u64> {
    let room = map_bytes / 3 * 2;
    match asked {
        Some(asked) if asked <= room => Some(asked),
        None if cfg!(target_pointer_width = "64") => None,
        _ => {
            log::warn!("the quota is {room} bytes: more than {map_bytes} bytes cannot be mapped here");
            Some(room)
        }
    }
}

fn lease_config(config: &Config) -> lease::Config {
    lease::Config {
        min_ttl_secs: i64::try_from(config.min_lease_ttl.as_secs()).unwrap_or(i64::MAX).max(1),
        retry_interval: LEASE_RETRY_INTERVAL,
        checkpoint_interval: LEASE_CHECKPOINT_INTERVAL,
    }
}

fn raft_config(config: &Config, log: &Log, host: &Host) -> raft::Config {
    let ticks = config.election_timeout.as_millis().div_ceil(config.heartbeat_interval.as_millis().max(1));
    raft::Config {
        id: MemberId(log.identity.member_id),
        election_ticks: u32::try_from(ticks).unwrap_or(u32::MAX).max(2),
        heartbeat_ticks: 1,
        seed: host.random.next_u64(),
        max_append_bytes: 1 << 20,
        max_inflight_bytes: 8 << 20,
        max_uncommitted_bytes: 64 << 20,
    }
}

fn settings(config: &Config, tuning: Tuning) -> Settings {
    Settings {
        tick: config.heartbeat_interval,
        // etcd: five seconds for a disk to stall, and two elections.
        request_timeout: config.request_timeout(),
        thresholds: Thresholds {
            recent_bytes: tuning.checkpoint_recent_bytes,
            wal_bytes: tuning.checkpoint_wal_bytes,
            entries: config.snapshot_count.max(1).saturating_mul(ENTRIES_PER_SNAPSHOT_COUNT),
            interval: tuning.checkpoint_interval,
        },
        warning_apply: config.warning_apply_duration,
        election_timeout: config.election_timeout,
        leave_wait: tuning.leave_wait,
        relaxed: config.relaxed.as_ref().map(|relaxed| (Class::new(relaxed), relaxed.interval)),
        name: config.name.clone(),
        client_urls: config.advertise_client_urls.clone(),
        catchup_entries: config.snapshot_catchup_entries,
        kept_for_copies: config.share_of_memory(KEPT_FOR_COPIES),
        strict_reconfig_check: config.strict_reconfig_check,
        max_learners: config.max_learners,
        may_have_voted: false,
        checks: Checks {
            at_start: config.initial_corrupt_check,
            interval: config.corrupt_check_time,
            after_compaction: config.compact_hash_check_time,
        },
    }
}
