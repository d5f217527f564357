//! Shares the [`History`] between the client threads, which record their writes in it and check
//! their responses against it. A check at a revision blocks until the history has applied that
//! revision.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};

use super::history::{History, Span, Violation};
use crate::support::wait::DEADLINE;

/// Bounds on the server's compaction revision.
#[derive(Clone, Copy, Debug)]
pub struct CompactionBounds {
    /// The highest revision whose compaction was acknowledged.
    pub done: i64,
    /// The highest revision whose compaction was requested.
    pub requested: i64,
}

/// The shared history.
pub struct Model {
    history: Mutex<History>,
    advanced: Condvar,
    /// The highest revision in any response so far. No later read may return an older one.
    floor: AtomicI64,
    /// The cluster ID and member ID of the first response.
    server: OnceLock<(u64, u64)>,
    compaction_done: AtomicI64,
    compaction_requested: AtomicI64,
    failed: AtomicBool,
}

impl Model {
    /// Creates the model of a fresh store.
    pub fn new() -> Model {
        Model {
            history: Mutex::new(History::new()),
            advanced: Condvar::new(),
            floor: AtomicI64::new(1),
            server: OnceLock::new(),
            compaction_done: AtomicI64::new(0),
            compaction_requested: AtomicI64::new(0),
            failed: AtomicBool::new(false),
        }
    }

    /// Applies `change` to the history and wakes waiting checks.
    ///
    /// # Panics
    /// If `change` finds a violation.
    #[track_caller]
    pub fn update<T>(&self, change: impl FnOnce(&mut History) -> Result<T, Violation>) -> T {
        let outcome = change(&mut self.lock());
        self.advanced.notify_all();
        self.unwrap_or_fail(outcome)
    }

    /// Waits until the history has applied `revision`, then runs `query` on it.
    ///
    /// # Panics
    /// If `query` finds a violation, or if the history does not reach `revision` within
    /// [`DEADLINE`].
    #[track_caller]
    pub fn check<T>(
        &self,
        revision: i64,
        query: impl FnOnce(&History) -> Result<T, Violation>,
    ) -> T {
        let start = Instant::now();
        let mut history = self.lock();
        while history.applied() < revision {
            let applied = history.applied();
            self.unwind_if_failed();
            if start.elapsed() > DEADLINE {
                drop(history);
                self.unwrap_or_fail::<()>(Err(format!(
                    "a response has revision {revision}, but nothing explains revision {}",
                    applied + 1
                )));
                unreachable!("unwrap_or_fail panics on an error");
            }
            let wait = Duration::from_millis(100);
            history =
                self.advanced.wait_timeout(history, wait).unwrap_or_else(PoisonError::into_inner).0;
        }
        let outcome = query(&history);
        drop(history);
        self.unwrap_or_fail(outcome)
    }

    #[track_caller]
    fn unwrap_or_fail<T>(&self, outcome: Result<T, Violation>) -> T {
        match outcome {
            Ok(value) => value,
            Err(violation) if self.failed.swap(true, Ordering::Relaxed) => {
                eprintln!("subsequent violation: {violation}");
                unwind_quietly()
            }
            Err(violation) => panic!("{violation}"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the run as failed and wakes waiting checks.
    pub fn fail(&self) {
        self.failed.store(true, Ordering::Relaxed);
        self.advanced.notify_all();
    }

    /// Whether a thread of the run has failed.
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    /// Unwinds the calling thread if another thread has failed.
    pub fn unwind_if_failed(&self) {
        if self.has_failed() {
            unwind_quietly();
        }
    }

    /// Returns the lowest revision that a linearizable read may return if it starts now.
    pub fn floor(&self) -> i64 {
        self.floor.load(Ordering::SeqCst)
    }

    /// Records a response header. Asserts that it comes from the same member as all others and has
    /// a term.
    #[track_caller]
    pub fn observe_header(&self, header: &ResponseHeader) {
        self.floor.fetch_max(header.revision, Ordering::SeqCst);
        let server = (header.cluster_id, header.member_id);
        assert_eq!(
            *self.server.get_or_init(|| server),
            server,
            "response from another server: {header:?}"
        );
        assert!(header.raft_term > 0, "response without a term: {header:?}");
    }

    /// Records that a compaction to `revision` is about to be requested.
    pub fn on_compaction_requested(&self, revision: i64) {
        self.compaction_requested.fetch_max(revision, Ordering::SeqCst);
    }

    /// Records that a compaction to `revision` was acknowledged.
    pub fn on_compaction_acknowledged(&self, revision: i64) {
        self.compaction_done.fetch_max(revision, Ordering::SeqCst);
    }

    /// Returns the current bounds on the compaction revision.
    pub fn compacted(&self) -> CompactionBounds {
        let done = self.compaction_done.load(Ordering::SeqCst);
        CompactionBounds { done, requested: self.compaction_requested.load(Ordering::SeqCst) }
    }

    /// Compares a Range response with the history at `revision`.
    #[track_caller]
    pub fn check_range(&self, request: &RangeRequest, response: &RangeResponse, revision: i64) {
        self.check(revision, |history| {
            let span = Span { key: request.key.clone(), end: request.range_end.clone() };
            let all = history.list(&span, revision);
            let limit = if request.limit > 0 { request.limit as usize } else { usize::MAX };
            let rows = if request.count_only { &[] } else { &all[..all.len().min(limit)] };
            let more = !request.count_only && all.len() > limit;
            if (response.count, response.more) != (all.len() as i64, more) {
                return Err(format!(
                    "{request:?} at {revision}: count {} and more {}, not {} and {more}",
                    response.count,
                    response.more,
                    all.len()
                ));
            }
            if response.kvs.len() != rows.len() {
                return Err(format!(
                    "{request:?} at {revision}: {} pairs, not {}",
                    response.kvs.len(),
                    rows.len()
                ));
            }
            match response.kvs.iter().zip(rows).find(|(kv, (key, version))| !version.is(key, kv)) {
                Some((kv, row)) => {
                    Err(format!("{request:?} at {revision}: {kv:?} where the history has {row:?}"))
                }
                None => Ok(()),
            }
        });
    }
}

/// Unwinds this thread without a panic message, because the first thread to fail has reported the
/// cause.
pub fn unwind_quietly() -> ! {
    std::panic::resume_unwind(Box::new("another thread has failed"))
}
