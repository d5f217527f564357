//! State shared by all threads of a run: the server, the model, pacing and shutdown.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::model::Model;
use super::stats::{Stats, Usage};
use crate::support::Server;
use crate::support::random::Random;
use crate::support::server::Target;

/// The size and speed of a run. Periods are those of Kubernetes, divided by `rate`.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Determines all random choices, but not the timing.
    pub seed: u64,
    /// Number of Kubernetes nodes.
    pub nodes: usize,
    /// Number of pods per node.
    pub pods: usize,
    /// Duration of the load.
    pub load: Duration,
    /// Speed as a multiple of Kubernetes' real rate.
    pub rate: f64,
    /// Pods replaced per second at rate 1.
    pub churn: f64,
    /// Time between two compactions (five minutes in Kubernetes).
    pub compaction: Duration,
    /// TTL of events in seconds (an hour in Kubernetes); their lease is shared for a twentieth of
    /// it.
    pub event_ttl: i64,
    /// Time between two bursts.
    pub burst: Duration,
    /// Number of server restarts.
    pub restarts: u32,
}

/// The shared state of one run.
pub struct Run {
    /// The run's size and speed.
    pub settings: Settings,
    /// The reference model of the store.
    pub model: Model,
    /// The run's measurements.
    pub stats: Stats,
    /// The server's address.
    pub target: Target,
    server: Mutex<Server>,
    past_usage: Mutex<Usage>,
    /// Number of apiserver restarts. When it changes, every watch cache reconnects and lists again.
    generation: AtomicU64,
    loading: Mutex<bool>,
    load_ended: Condvar,
    /// The final revision once all writers have stopped, and 0 until then.
    last: AtomicI64,
    /// The revision that the audit watch has reached.
    audited: AtomicI64,
    /// Set when all threads but the audit watch have stopped.
    closed: AtomicBool,
    values: AtomicU64,
    written: AtomicU64,
    grants_lost: AtomicU64,
    filler: Bytes,
}

/// Size in bytes of the random buffer from which values are sliced.
const FILLER: usize = 1 << 20;

impl Run {
    /// Creates a run against a fresh `server`.
    pub fn new(settings: Settings, server: Server) -> Run {
        let mut random = Random::from_seed(settings.seed ^ 0xf111);
        let filler = random.bytes(FILLER);
        Run {
            settings,
            model: Model::new(),
            stats: Stats::default(),
            target: server.target(),
            server: Mutex::new(server),
            past_usage: Mutex::default(),
            generation: AtomicU64::new(0),
            loading: Mutex::new(true),
            load_ended: Condvar::new(),
            last: AtomicI64::new(0),
            audited: AtomicI64::new(1),
            closed: AtomicBool::new(false),
            values: AtomicU64::new(0),
            written: AtomicU64::new(0),
            grants_lost: AtomicU64::new(0),
            filler: filler.into(),
        }
    }

    /// Returns a random generator derived from the run's seed and the name `part`.
    pub fn random(&self, part: &str) -> Random {
        let mixed = part.bytes().fold(self.settings.seed, |mixed, byte| {
            mixed.wrapping_mul(31).wrapping_add(u64::from(byte))
        });
        Random::from_seed(mixed)
    }

    /// Scales a Kubernetes period of `seconds` to the run's rate.
    pub fn period(&self, seconds: f64) -> Duration {
        Duration::from_secs_f64(seconds / self.settings.rate)
    }

    /// Calls `action` once per `period` until the load ends. Missed ticks are skipped.
    pub fn every(
        &self,
        period: Duration,
        random: &mut Random,
        mut action: impl FnMut(&mut Random),
    ) {
        let mut next = Instant::now() + period.mul_f64(random.below(1_000) as f64 / 1e3);
        while self.sleep_until(next) {
            action(random);
            next = (next + period).max(Instant::now());
        }
    }

    /// Sleeps until `moment`. Returns false if the load ends first.
    pub fn sleep_until(&self, moment: Instant) -> bool {
        let mut loading = self.loading.lock().unwrap_or_else(PoisonError::into_inner);
        while *loading {
            self.model.unwind_if_failed();
            let Some(wait) = moment.checked_duration_since(Instant::now()) else { return true };
            let wait = wait.min(Duration::from_secs(1));
            loading = self
                .load_ended
                .wait_timeout(loading, wait)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
        false
    }

    /// Sleeps for `duration`. Returns false if the load ends first.
    pub fn sleep_for(&self, duration: Duration) -> bool {
        self.sleep_until(Instant::now() + duration)
    }

    /// Whether the load is still running.
    pub fn is_loading(&self) -> bool {
        self.sleep_for(Duration::ZERO)
    }

    /// Ends the load.
    pub fn end_load(&self) {
        *self.loading.lock().unwrap_or_else(PoisonError::into_inner) = false;
        self.load_ended.notify_all();
    }

    /// Returns the run's final revision, once all writers have stopped.
    pub fn last(&self) -> Option<i64> {
        Some(self.last.load(Ordering::SeqCst)).filter(|last| *last > 0)
    }

    /// Records the final revision. The caller must have stopped all writers.
    pub fn set_last(&self, revision: i64) {
        self.last.store(revision, Ordering::SeqCst);
    }

    /// Returns the revision that the audit watch has reached.
    pub fn audited(&self) -> i64 {
        self.audited.load(Ordering::SeqCst)
    }

    /// Records that the audit watch has reached `revision`.
    pub fn set_audited(&self, revision: i64) {
        self.audited.store(revision, Ordering::SeqCst);
    }

    /// Signals the audit watch to stop.
    pub fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    /// Whether all threads but the audit watch have stopped.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Returns the number of apiserver restarts so far.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    /// Simulates an apiserver restart.
    pub fn restart_apiserver(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
        self.stats.count("apiserver restarts");
    }

    /// Returns a value of about `size` bytes that is unique within the run.
    pub fn value(&self, size: usize, random: &mut Random) -> Bytes {
        let number = self.values.fetch_add(1, Ordering::Relaxed);
        self.written.fetch_add(size as u64, Ordering::Relaxed);
        let size = size - size / 8 + random.below(size as u64 / 4 + 1) as usize;
        let from = random.below((FILLER - size.min(FILLER - 1)) as u64) as usize;
        let mut value = format!("k8s\0{number:012}").into_bytes();
        value.extend_from_slice(&self.filler[from..(from + size).min(FILLER)]);
        value.into()
    }

    /// Returns the approximate total size in bytes of all values generated so far.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Records a call that failed because the connection was lost, and backs off briefly.
    ///
    /// # Panics
    /// If the run has no server restarts, which are the only valid cause.
    #[track_caller]
    pub fn expect_loss(&self, what: &str, why: &dyn std::fmt::Debug) {
        assert!(self.settings.restarts > 0, "{what}: {why:?}, but the server was not restarted");
        self.stats.count("calls without a response");
        self.model.unwind_if_failed();
        std::thread::sleep(Duration::from_millis(50));
    }

    /// Records a lost grant response. The server may now hold a lease that the model does not know.
    pub fn on_grant_lost(&self) {
        self.grants_lost.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of lost grant responses.
    pub fn grants_lost(&self) -> usize {
        self.grants_lost.load(Ordering::Relaxed) as usize
    }

    /// Stops the server, with SIGKILL if `kill` is set and otherwise with SIGTERM, and starts it
    /// again.
    pub fn restart_server(&self, kill: bool) {
        let mut server = self.server.lock().unwrap_or_else(PoisonError::into_inner);
        let used = Usage::of(&server);
        if kill {
            server.kill();
        } else {
            let _ = server.terminate();
        }
        server.restart();
        let mut past_usage = self.past_usage.lock().unwrap_or_else(PoisonError::into_inner);
        *past_usage = past_usage.then(used);
        self.stats.count(if kill { "restarts after SIGKILL" } else { "restarts after SIGTERM" });
    }

    /// Returns the resource usage of all server processes so far.
    pub fn usage(&self) -> Usage {
        let now = Usage::of(&self.server.lock().unwrap_or_else(PoisonError::into_inner));
        self.past_usage.lock().unwrap_or_else(PoisonError::into_inner).then(now)
    }
}

/// Fails the run and ends the load if the owning thread panics.
pub struct FailOnPanic<'a>(pub &'a Run);

impl Drop for FailOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.model.fail();
            self.0.end_load();
        }
    }
}
