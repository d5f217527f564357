//! The order of the keys of one lock or election, shared by all its waiters on this member.
//!
//! One task per name lists the keys once and then follows their events. A handover therefore costs
//! O(log n) and wakes one waiter. In clientv3's recipe every waiter scans all n keys, several
//! times.
//!
//! A queue may lag behind the cluster, which is safe: once no older key is left, none can appear.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Poll, Waker};

use bytes::Bytes;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use smol::Task;
use smol::lock::Semaphore;

use super::Prefix;
use super::client::report;
use super::events::Events;
use crate::error::Error;
use crate::mvcc::{Event, EventKind, RangeResult, RowFields};
use crate::pb::etcdserverpb::RangeRequest;
use crate::server::Handle;

/// Stands for a key, so that the memory of a queue does not depend on the length of other clients'
/// keys.
type KeyDigest = [u8; SHA256_OUTPUT_LEN];

fn digest_of(key: &[u8]) -> KeyDigest {
    digest(&SHA256, key).as_ref().try_into().expect("the length of a SHA-256")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic aborts the process")
}

/// How a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// No older key is left.
    First,
    /// The waiter's own key was deleted, for example with its lease.
    KeyDeleted,
}

/// The queues that have waiters, by the start of their prefix.
pub struct Queues {
    server: Handle,
    read_permits: Arc<Semaphore>,
    by_prefix: Mutex<HashMap<Bytes, Weak<Queue>>>,
}

/// It lives as long as it has waiters.
struct Queue {
    queues: Arc<Queues>,
    prefix: Bytes,
    state: Arc<Mutex<QueueState>>,
    /// Dropping it cancels the task that updates `state`.
    _follower: Task<()>,
}

impl Drop for Queue {
    fn drop(&mut self) {
        let mut by_prefix = lock(&self.queues.by_prefix);
        // A new waiter may already have replaced this queue.
        if by_prefix.get(&self.prefix).is_some_and(|queue| queue.strong_count() == 0) {
            by_prefix.remove(&self.prefix);
        }
    }
}

/// Unregisters a waiter on drop.
struct Waiter {
    queue: Arc<Queue>,
    id: WaiterId,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        lock(&self.queue.state).wakers.remove(&self.id);
    }
}

impl Queues {
    pub fn new(server: Handle, read_permits: Arc<Semaphore>) -> Arc<Queues> {
        Arc::new(Queues { server, read_permits, by_prefix: Mutex::default() })
    }

    /// Whether a call on this member is waiting for this lock or election.
    pub fn has_waiters(&self, prefix: &Prefix) -> bool {
        lock(&self.by_prefix).contains_key(&prefix.start)
    }

    /// Waits until `key`, which was created at `revision`, is the oldest key of `prefix` or is
    /// deleted. It checks no permission.
    ///
    /// # Errors
    /// As [`Events::next`].
    pub async fn wait(
        self: &Arc<Self>,
        prefix: &Prefix,
        key: &[u8],
        revision: i64,
    ) -> Result<Turn, Error> {
        let queue = self.join(prefix);
        let key = digest_of(key);
        let id = lock(&queue.state).new_waiter(revision);
        let waiter = Waiter { queue, id };
        poll_fn(|cx| {
            let mut state = lock(&waiter.queue.state);
            let outcome = state
                .failure
                .clone()
                .map(Err)
                .or_else(|| state.keys.turn_of(&key, revision).map(Ok));
            outcome.map_or_else(
                || {
                    state.wakers.insert(waiter.id, cx.waker().clone());
                    Poll::Pending
                },
                Poll::Ready,
            )
        })
        .await
    }

    fn join(self: &Arc<Self>, prefix: &Prefix) -> Arc<Queue> {
        let mut by_prefix = lock(&self.by_prefix);
        if let Some(queue) = by_prefix.get(&prefix.start).and_then(Weak::upgrade) {
            return queue;
        }
        let state = Arc::<Mutex<QueueState>>::default();
        let follower = smol::spawn(self.clone().follow(prefix.clone(), state.clone()));
        let queue = Arc::new(Queue {
            queues: self.clone(),
            prefix: prefix.start.clone(),
            state,
            _follower: follower,
        });
        by_prefix.insert(prefix.start.clone(), Arc::downgrade(&queue));
        queue
    }

    async fn follow(self: Arc<Self>, prefix: Prefix, state: Arc<Mutex<QueueState>>) {
        let error = loop {
            if let Err(error) = self.follow_until_compacted(&prefix, &state).await {
                break error;
            }
        };
        let mut state = lock(&state);
        state.failure = Some(error);
        state.wake_all();
    }

    async fn follow_until_compacted(
        &self,
        prefix: &Prefix,
        state: &Mutex<QueueState>,
    ) -> Result<(), Error> {
        let permit = self.read_permits.acquire_arc().await;
        let server = self.server.clone();
        let request = RangeRequest { keys_only: true, ..prefix.all() };
        let (keys, _) = smol::unblock(move || (KeyOrder::list(&server, &request), permit)).await;
        let keys = keys?;
        let mut events = Events::after(
            &self.server,
            &self.read_permits,
            prefix.start.clone(),
            prefix.end.clone(),
            keys.revision,
        );
        lock(state).reset(keys);
        while let Some(events) = events.next().await? {
            lock(state).apply(&events);
        }
        Ok(())
    }
}

/// The create revision of the waiter's key, and a serial number, because calls may share a key.
type WaiterId = (i64, u64);

#[derive(Default)]
struct QueueState {
    keys: KeyOrder,
    wakers: BTreeMap<WaiterId, Waker>,
    last_serial: u64,
    /// Why `keys` is no longer updated.
    failure: Option<Error>,
}

impl QueueState {
    fn new_waiter(&mut self, revision: i64) -> WaiterId {
        self.last_serial += 1;
        (revision, self.last_serial)
    }

    fn reset(&mut self, keys: KeyOrder) {
        self.keys = keys;
        self.wake_all();
    }

    fn apply(&mut self, events: &[Arc<Event>]) {
        for event in events {
            self.keys.revision = event.revision.main;
            match event.kind {
                EventKind::Put => self.keys.insert(&event.kv),
                EventKind::Delete => {
                    if let Some(revision) = self.keys.remove(&event.key) {
                        self.wake(revision);
                    }
                }
            }
        }
        if let Some(revision) = self.keys.oldest() {
            self.wake(revision);
        }
    }

    /// Wakes the waiters whose key was created at `revision`.
    fn wake(&self, revision: i64) {
        for (_, waker) in self.wakers.range((revision, 0)..=(revision, u64::MAX)) {
            waker.wake_by_ref();
        }
    }

    fn wake_all(&self) {
        self.wakers.values().for_each(Waker::wake_by_ref);
    }
}

/// The keys of a prefix at one revision, ordered by create revision.
#[derive(Default)]
struct KeyOrder {
    /// 0 until the keys have been listed.
    revision: i64,
    create_revisions: HashMap<KeyDigest, i64>,
    by_age: BTreeSet<(i64, KeyDigest)>,
}

impl KeyOrder {
    fn list(server: &Handle, request: &RangeRequest) -> Result<KeyOrder, Error> {
        let RangeResult { revision, mut rows, .. } = server.range_local(request)?;
        let mut keys = KeyOrder { revision, ..KeyOrder::default() };
        let insert = |row: &[u8]| {
            keys.insert(row);
            true
        };
        rows.take_while(insert).map_err(|fault| report(server, fault))?;
        Ok(keys)
    }

    fn insert(&mut self, row: &[u8]) {
        let RowFields { key, create_revision, .. } =
            RowFields::parse(row).expect("the store's rows are valid");
        let key = digest_of(key);
        self.create_revisions.insert(key, create_revision);
        self.by_age.insert((create_revision, key));
    }

    /// Removes a key and returns its create revision.
    fn remove(&mut self, key: &[u8]) -> Option<i64> {
        let key = digest_of(key);
        let revision = self.create_revisions.remove(&key)?;
        self.by_age.remove(&(revision, key));
        Some(revision)
    }

    fn oldest(&self) -> Option<i64> {
        self.by_age.first().map(|(revision, _)| *revision)
    }

    /// The outcome for the key created at `revision`, or `None` if its waiter has to wait.
    fn turn_of(&self, key: &KeyDigest, revision: i64) -> Option<Turn> {
        if self.revision < revision {
            None
        } else if self.create_revisions.get(key) != Some(&revision) {
            Some(Turn::KeyDeleted)
        } else {
            (self.oldest() == Some(revision)).then_some(Turn::First)
        }
    }
}
