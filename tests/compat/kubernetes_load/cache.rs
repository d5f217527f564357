//! Simulates kube-apiserver's watch cache for one resource.
//!
//! The cache lists, watches from the list's revision, and requests progress while a consistent read
//! waits. It is rebuilt when the apiserver restarts, and resumes from its last revision when the
//! connection breaks.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};

use super::checker::{Cache, WatchChecker};
use super::history::Span;
use super::run::Run;
use super::store::{COMPACTED, Store};
use crate::support::grpc::Stream;
use crate::support::requests::WATCH;
use crate::support::wait::DEADLINE;
use crate::support::{Client, Code, Status};

/// The metadata that clientv3 sends on a watch that requires a leader.
const METADATA: &[(&str, &str)] = &[("client-api-version", "3.7"), ("hasleader", "true")];

/// Interval between progress requests while a reader waits.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The reason why a watch ended.
#[derive(Debug)]
pub enum WatchEnd {
    /// The client closed it.
    Closed,
    /// The connection was lost.
    Lost(Status),
    /// Its next revision was compacted.
    Compacted,
}

/// An open watch stream with one watch.
pub struct WatchStream {
    stream: Stream<WatchRequest, WatchResponse>,
    requested: Option<Instant>,
}

impl WatchStream {
    /// Opens a watch that starts after the last revision that `checker` has received.
    pub fn open(
        client: &Client,
        checker: &mut WatchChecker,
        fragment: bool,
    ) -> Result<WatchStream, WatchEnd> {
        checker.discard_fragments();
        let mut stream: Stream<WatchRequest, WatchResponse> =
            client.try_open(WATCH, METADATA).map_err(lost)?;
        let create = WatchCreateRequest {
            key: checker.span().key.clone(),
            range_end: checker.span().end.clone(),
            start_revision: checker.reached() + 1,
            prev_kv: true,
            progress_notify: true,
            fragment,
            ..Default::default()
        };
        stream
            .try_send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
            .map_err(lost)?;
        let created = stream.try_recv().map_err(lost)?;
        assert!(
            created.created && !created.canceled && created.events.is_empty(),
            "expected a plain `created` response: {created:?}"
        );
        Ok(WatchStream { stream, requested: None })
    }

    /// Waits up to `timeout` for a response and passes it to `handle`. Returns `None` on timeout,
    /// and an error if the watch has ended.
    ///
    /// # Panics
    /// If the watch ends for a reason that no compaction or lost connection explains.
    pub fn receive(
        &mut self,
        run: &Run,
        timeout: Duration,
        handle: impl FnOnce(WatchResponse),
    ) -> Option<Result<(), WatchEnd>> {
        Some(match self.stream.recv_within(timeout)? {
            Ok(response) if response.canceled => {
                let known = run.model.compacted();
                let is_expected_reason =
                    response.cancel_reason.is_empty() || response.cancel_reason == COMPACTED;
                let revision = response.compact_revision;
                assert!(
                    is_expected_reason && revision > 0 && revision <= known.requested,
                    "unexpected cancellation {response:?}; compactions: {known:?}"
                );
                run.stats.count("watches of compacted revisions");
                Err(WatchEnd::Compacted)
            }
            Ok(response) => {
                if let Some(requested) = self.requested.take_if(|_| response.watch_id == -1) {
                    run.stats.latency("progress request", requested.elapsed());
                }
                handle(response);
                Ok(())
            }
            Err(status) => Err(lost(status)),
        })
    }

    /// Forgets the outstanding progress request.
    pub fn forget_progress(&mut self) {
        self.requested = None;
    }

    /// Requests a progress notification, unless a recent request is still outstanding.
    pub fn request_progress(&mut self) -> Result<(), WatchEnd> {
        if self.requested.is_some_and(|requested| requested.elapsed() < PROGRESS_INTERVAL) {
            return Ok(());
        }
        self.requested = Some(Instant::now());
        let request = WatchRequest {
            request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
        };
        self.stream.try_send(&request).map_err(lost)
    }
}

/// Maps a stream error to [`WatchEnd::Lost`]. Panics on any code but `Unavailable`.
#[track_caller]
fn lost(status: Status) -> WatchEnd {
    assert_eq!(status.code, Code::Unavailable, "a watch ended: {status:?}");
    WatchEnd::Lost(status)
}

/// The watch cache of one resource.
pub struct WatchCache<'a> {
    run: &'a Run,
    /// The cache's connection, which the resource's other requests share.
    pub store: Store<'a>,
    /// The resource's key prefix, `/registry/.../`.
    pub prefix: String,
    /// Page size for filling the cache; `None` uses RangeStream.
    pages: Option<i64>,
    checker: Mutex<WatchChecker>,
    advanced: Condvar,
    /// The highest revision that a consistent list has waited for.
    wanted: AtomicI64,
}

impl<'a> WatchCache<'a> {
    /// Creates an empty cache.
    pub fn new(run: &'a Run, prefix: &str, pages: Option<i64>) -> WatchCache<'a> {
        let checker =
            WatchChecker::new("write to event", Span::prefix(prefix.to_owned()), 0, Cache::new());
        WatchCache {
            run,
            store: Store::new(run),
            prefix: prefix.to_owned(),
            pages,
            checker: Mutex::new(checker),
            advanced: Condvar::new(),
            wanted: AtomicI64::new(0),
        }
    }

    fn checker(&self) -> MutexGuard<'_, WatchChecker> {
        self.checker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of cached objects.
    pub fn len(&self) -> usize {
        self.checker().cache().len()
    }

    fn span(&self) -> Span {
        Span::prefix(self.prefix.clone())
    }

    /// Lists and watches until the run ends, then asserts that the cache matches the store.
    pub fn maintain(&self) {
        self.list();
        let mut generation = self.run.generation();
        while let Err(end) = self.watch(generation) {
            match end {
                WatchEnd::Closed => {
                    generation = self.run.generation();
                    self.store.disconnect();
                    self.list();
                }
                WatchEnd::Compacted => self.list(),
                WatchEnd::Lost(status) => {
                    self.store.disconnect();
                    self.run.expect_loss("a watch", &status);
                }
            }
        }
        assert_matches_store(&self.store, &self.checker());
    }

    fn list(&self) {
        let listed = loop {
            let listed = match self.pages {
                Some(limit) => self.store.pages(&self.span(), limit, 0, Duration::ZERO),
                None => self.store.stream(&self.span(), 0),
            };
            // Retry a list that a compaction overtook.
            if let Ok(listed) = listed {
                break listed;
            }
        };
        self.checker().relist(listed.revision, listed.cache);
        self.advanced.notify_all();
    }

    /// Watches until the cache reaches the run's last revision or the watch ends.
    fn watch(&self, generation: u64) -> Result<(), WatchEnd> {
        let started = Instant::now();
        let mut stream = WatchStream::open(&self.store.client(), &mut self.checker(), false)?;
        self.run.stats.latency("watch created", started.elapsed());
        loop {
            self.run.model.unwind_if_failed();
            if self.run.generation() != generation {
                return Err(WatchEnd::Closed);
            }
            let received = stream.receive(self.run, PROGRESS_INTERVAL, |response| {
                self.checker().on_response(response, &self.run.model, &self.run.stats);
                self.advanced.notify_all();
            });
            received.unwrap_or(Ok(()))?;
            let reached = self.checker().reached();
            let last = self.run.last();
            if last.is_some_and(|last| reached >= last) {
                return Ok(());
            }
            let wanted = self.wanted.load(Ordering::SeqCst).max(last.unwrap_or(0));
            if wanted > reached {
                stream.request_progress()?;
            }
        }
    }

    /// Serves a consistent list: reads the current revision, waits until the cache reaches it, and
    /// compares the cache with the model. Gives up if the load ends first.
    pub fn consistent_list(&self) {
        let started = Instant::now();
        let revision = self.store.current_revision(&self.prefix);
        self.wanted.fetch_max(revision, Ordering::SeqCst);
        let mut checker = self.checker();
        while checker.reached() < revision {
            self.run.model.unwind_if_failed();
            if !self.run.is_loading() {
                return;
            }
            assert!(
                started.elapsed() < DEADLINE,
                "the cache of {} did not reach revision {revision} in {DEADLINE:?}",
                self.prefix
            );
            checker = self
                .advanced
                .wait_timeout(checker, PROGRESS_INTERVAL)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
        self.run.stats.latency("consistent list from the cache", started.elapsed());
        let reached = checker.reached();
        let cache = checker.cache().clone();
        drop(checker);
        let stored =
            self.run.model.check(reached, |history| Ok(history.cache(&self.span(), reached)));
        assert_equal(&self.prefix, reached, &cache, &stored);
    }

    /// Compares the cache with a list from the store at the cache's revision.
    pub fn check_consistency(&self) {
        let (reached, cache) = {
            let checker = self.checker();
            (checker.reached(), checker.cache().clone())
        };
        if reached == 0 {
            return;
        }
        if let Ok(listed) = self.store.pages(&self.span(), 10_000, reached, Duration::ZERO) {
            assert_equal(&self.prefix, reached, &cache, &listed.cache);
            self.run.stats.count("caches compared with the store");
        }
    }
}

/// Asserts that the cache of `checker` equals a list from the store at the same revision.
#[track_caller]
pub fn assert_matches_store(store: &Store, checker: &WatchChecker) {
    let listed = store
        .pages(checker.span(), 500, checker.reached(), Duration::ZERO)
        .expect("the last revision is readable");
    assert_equal(
        &format!("{:?}", checker.span()),
        checker.reached(),
        checker.cache(),
        &listed.cache,
    );
}

/// Asserts that `cache` equals `listed`, and reports the keys that differ.
#[track_caller]
pub fn assert_equal(what: &str, revision: i64, cache: &Cache, listed: &Cache) {
    if cache != listed {
        let only = |one: &Cache, other: &Cache| -> Vec<_> {
            one.iter()
                .filter(|(key, value)| other.get(*key) != Some(value))
                .map(|(key, (at, _))| (key.clone(), *at))
                .collect()
        };
        let cached = only(cache, listed);
        let stored = only(listed, cache);
        panic!("the cache of {what} at {revision} has {cached:?} where the store has {stored:?}");
    }
}
