//! Simulates kube-apiserver: its watch caches, conditional writes, compactor and periodic requests.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use bramble::pb::mvccpb::KeyValue;
use bytes::Bytes;

use super::cache::{WatchCache, WatchEnd, WatchStream};
use super::checker::{Cache, WatchChecker};
use super::history::Span;
use super::run::Run;
use super::store::{Store, Written};
use crate::support::kubernetes::resources::{RESOURCES, Resource};
use crate::support::random::Random;

/// Maximum number of events that share one lease. A lease is also reused for at most a twentieth of
/// its TTL.
const MAX_EVENTS_PER_LEASE: usize = 1_000;

/// The key on which the compactors of all apiservers coordinate.
const COMPACTION_LOCK: Bytes = Bytes::from_static(b"compact_rev_key");

/// A simulated kube-apiserver.
pub struct Apiserver<'a> {
    run: &'a Run,
    /// One watch cache per entry of [`RESOURCES`].
    pub caches: Vec<WatchCache<'a>>,
    /// The connection for keys that have no watch cache.
    pub other: Store<'a>,
    event_lease: Mutex<EventLease>,
}

#[derive(Default)]
struct EventLease {
    id: i64,
    granted: Option<Instant>,
    events: usize,
}

impl<'a> Apiserver<'a> {
    /// Creates an apiserver with empty caches. Every third cache is filled in pages of 10,000 keys,
    /// as before Kubernetes 1.37; the others use RangeStream.
    pub fn new(run: &'a Run) -> Apiserver<'a> {
        let pages = |at: usize| at.is_multiple_of(3).then_some(10_000);
        let caches = RESOURCES.iter().enumerate();
        let caches = caches
            .map(|(at, resource)| WatchCache::new(run, &resource.prefix(), pages(at)))
            .collect();
        Apiserver { run, caches, other: Store::new(run), event_lease: Mutex::default() }
    }

    /// Returns the watch cache of the resource at `path`. The resource's requests share its
    /// connection.
    pub fn cache(&self, path: &str) -> &WatchCache<'a> {
        let at = RESOURCES.iter().position(|resource| resource.path == path);
        &self.caches[at.unwrap_or_else(|| panic!("no resource {path}"))]
    }

    /// Writes an object as the apiserver does, and returns its new revision.
    ///
    /// The write is conditional on `expected_revision` (0 if the key should not exist) and is
    /// retried with the current revision after a conflict. `lease` supplies the lease for each
    /// attempt.
    pub fn put(
        &self,
        store: &Store,
        key: &Bytes,
        expected_revision: i64,
        size: usize,
        lease: impl Fn() -> i64,
        random: &mut Random,
    ) -> i64 {
        let mut expected_revision = expected_revision;
        loop {
            let value = self.run.value(size, random);
            let written = match expected_revision {
                0 => store.create(key, &value, lease()),
                _ => store.update(key, expected_revision, &value, lease()),
            };
            expected_revision = match written {
                Written::At(revision) => return revision,
                Written::Conflict(Some(current)) => current.mod_revision,
                Written::Conflict(None) | Written::Lost => revision_of(store.get(key)),
                Written::LeaseExpired => expected_revision,
            };
        }
    }

    /// Writes an object of a watched resource, without a lease.
    pub fn put_object(
        &self,
        resource: &Resource,
        key: &Bytes,
        expected_revision: i64,
        random: &mut Random,
    ) -> i64 {
        self.put(
            &self.cache(resource.path).store,
            key,
            expected_revision,
            resource.size,
            || 0,
            random,
        )
    }

    /// Deletes an object conditionally, and retries until it is gone.
    pub fn delete_object(&self, resource: &Resource, key: &Bytes, expected_revision: i64) {
        let store = &self.cache(resource.path).store;
        let mut expected_revision = expected_revision;
        while expected_revision != 0 {
            expected_revision = match store.delete(key, expected_revision) {
                Written::At(_) => return,
                Written::Conflict(current) => revision_of(current),
                Written::Lost | Written::LeaseExpired => revision_of(store.get(key)),
            };
        }
    }

    /// Returns the lease for the next event, and grants a new one if the current one is used up.
    pub fn event_lease(&self) -> i64 {
        let mut lease = self.event_lease.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let ttl = self.run.settings.event_ttl;
        let reuse = Duration::from_secs_f64(ttl as f64 / 20.0);
        if lease.granted.is_none_or(|granted| granted.elapsed() > reuse)
            || lease.events >= MAX_EVENTS_PER_LEASE
        {
            *lease = EventLease {
                id: self.cache("events").store.grant(ttl),
                granted: Some(Instant::now()),
                events: 0,
            };
        }
        lease.events += 1;
        lease.id
    }

    /// Runs one apiserver's compactor. The compactor that takes the lock compacts to the revision
    /// that was current one period earlier.
    ///
    /// Compaction never overtakes the audit watch, which is the model's only source for lease
    /// expiries.
    pub fn compact_periodically(&self) {
        let store = Store::new(self.run);
        let mut version = 0;
        let mut revision = 0;
        let mut random = self.run.random("compactor");
        self.run.every(self.run.settings.compaction, &mut random, |_| {
            let seen = store.current_revision("/registry/compaction");
            let written =
                store.update_version(&COMPACTION_LOCK, version, &revision.to_string().into());
            match written {
                Written::At(_) => {
                    version += 1;
                    if revision > 0 {
                        store.compact(revision);
                        self.run.stats.count("compactions");
                    }
                }
                Written::Conflict(current) => version = current.map_or(0, |kv| kv.version),
                Written::Lost | Written::LeaseExpired => {}
            }
            revision = seen.min(self.run.audited());
        });
    }

    /// Reads the compaction lock and watches it from that revision.
    pub fn follow_compactions(&self) {
        let store = Store::new(self.run);
        let span = Span::one(COMPACTION_LOCK);
        let mut checker: Option<WatchChecker> = None;
        while self.run.is_loading() {
            let checker = checker.get_or_insert_with(|| {
                let listed = store
                    .pages(&span, 0, 0, Duration::ZERO)
                    .expect("the current revision is not compacted");
                WatchChecker::new(
                    "write to event: compaction lock",
                    span.clone(),
                    listed.revision,
                    listed.cache,
                )
            });
            let ended =
                WatchStream::open(&store.client(), checker, false).and_then(|mut stream| {
                    while self.run.is_loading() {
                        let handle = |response| {
                            checker.on_response(response, &self.run.model, &self.run.stats)
                        };
                        stream
                            .receive(self.run, Duration::from_millis(500), handle)
                            .unwrap_or(Ok(()))?;
                    }
                    Ok(())
                });
            if let Err(WatchEnd::Lost(status)) = ended {
                store.disconnect();
                self.run.expect_loss("the compaction lock watch", &status);
            }
        }
    }

    /// Issues API users' consistent lists, which the watch caches serve.
    pub fn list_consistently(&self) {
        let mut random = self.run.random("consistent lists");
        self.run.every(self.run.period(1.0), &mut random, |random| {
            self.random_cache(random).consistent_list()
        });
    }

    /// Issues API users' paginated lists against the store. Writes and compactions can happen
    /// between pages.
    pub fn list_in_pages(&self) {
        let mut random = self.run.random("paged lists");
        self.run.every(self.run.period(5.0), &mut random, |random| {
            let path = ["pods", "events", "configmaps", "clusterroles", "leases"]
                [random.below(5) as usize];
            let cache = self.cache(path);
            // Limits near the key count test the boundary at which `more` changes.
            let all = cache.len() as i64;
            let limit = [1 + random.below(20) as i64, 500, all, all - 1, all / 2]
                [random.below(5) as usize]
                .max(1);
            let pause = self.run.period(0.002 * random.below(500) as f64);
            let _ = cache.store.pages(&Span::prefix(cache.prefix.clone()), limit, 0, pause);
        });
    }

    /// Reads a resource and one of its objects at an old revision, which may be compacted
    /// concurrently.
    pub fn read_old_revisions(&self) {
        let mut random = self.run.random("the past");
        self.run.every(self.run.period(2.0), &mut random, |random| {
            let cache =
                self.cache(["pods", "leases", "minions", "events"][random.below(4) as usize]);
            let now = cache.store.current_revision(&cache.prefix);
            let revision = (now - random.below(now as u64 / 2 + 1) as i64).max(1);
            let span = Span::prefix(cache.prefix.clone());
            let Ok(listed) = cache.store.stream(&span, revision) else { return };
            let keys: Vec<&Bytes> = listed.cache.keys().collect();
            if let Some(key) = keys.get(random.below(keys.len().max(1) as u64) as usize) {
                let _ = cache.store.get_at(key, revision);
            }
        });
    }

    /// Compares each cache with the store about every six minutes.
    pub fn check_caches(&self) {
        let mut random = self.run.random("consistency");
        let period = self.run.period(360.0 / RESOURCES.len() as f64);
        self.run.every(period, &mut random, |random| self.random_cache(random).check_consistency());
    }

    /// Counts each resource's objects about every 95 seconds, as the apiserver does for its
    /// metrics.
    pub fn count_objects(&self) {
        let mut random = self.run.random("counts");
        let period = self.run.period(95.0 / RESOURCES.len() as f64);
        self.run.every(period, &mut random, |random| {
            let cache = self.random_cache(random);
            cache.store.count(&cache.prefix);
        });
    }

    /// Sends the health check behind `/livez` or `/readyz` once a second.
    pub fn probe(&self, name: &str) {
        let store = Store::new(self.run);
        self.run.every(self.run.period(1.0), &mut self.run.random(name), |_| store.health());
    }

    /// Requests the database size every 15 seconds, as the apiserver does for its metrics.
    pub fn scrape(&self) {
        let store = Store::new(self.run);
        self.run.every(self.run.period(15.0), &mut self.run.random("scrape"), |_| {
            store.status();
        });
    }

    fn random_cache(&self, random: &mut Random) -> &WatchCache<'a> {
        &self.caches[random.below(self.caches.len() as u64) as usize]
    }
}

fn revision_of(kv: Option<KeyValue>) -> i64 {
    kv.map_or(0, |kv| kv.mod_revision)
}

/// Runs the audit watch: a fragmented watch on all keys. It reports to the model the revisions that
/// no response accounts for, which are lease expiries and lost writes.
pub fn audit(run: &Run) {
    let store = Store::new(run);
    let mut checker =
        WatchChecker::new("write to event: audit watch", Span::everything(), 1, Cache::new());
    loop {
        match audit_once(run, &store, &mut checker) {
            Ok(()) => break,
            Err(WatchEnd::Lost(status)) => {
                store.disconnect();
                run.expect_loss("the audit watch", &status);
            }
            Err(end) => panic!("the audit watch ended at revision {}: {end:?}", checker.reached()),
        }
    }
    super::cache::assert_matches_store(&store, &checker);
}

fn audit_once(run: &Run, store: &Store, checker: &mut WatchChecker) -> Result<(), WatchEnd> {
    let mut stream = WatchStream::open(&store.client(), checker, true)?;
    while !run.is_closed() {
        run.model.unwind_if_failed();
        let received = stream.receive(run, Duration::from_millis(100), |response| {
            run.model.update(|history| history.observe_events(Instant::now(), &response.events));
            checker.on_response(response, &run.model, &run.stats);
            run.set_audited(checker.reached());
        });
        received.unwrap_or(Ok(()))?;
    }
    Ok(())
}
