//! Ties a contender's key to its call, so that a call that is cancelled or fails leaves no key.
//!
//! Calls with the same name and lease share a key; a client that retries after a timeout is the
//! usual case. The key is deleted only when the last of this member's calls has ended, and none has
//! acquired it. A new call waits for a deletion in progress, or it could acquire a key that is
//! about to disappear.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;

use super::Failure;
use super::client::{Client, delete, if_created_at};
use crate::error::Error;
use crate::grpc::Status;
use crate::memory::{Budget, BudgetKind, Reservation};
use crate::metrics::Rejection;
use crate::net::BoxFuture;
use crate::net::timers::Timers;
use crate::server::Handle;

/// Bytes charged for a claim besides its key and value.
const CLAIM_OVERHEAD: usize = 4 << 10;
/// The number of retries of a deletion while the server is overloaded, and the delay between
/// attempts.
const DELETE_RETRIES: usize = 50;
const DELETE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The keys that this member's calls are waiting with.
pub struct Claims {
    client: Client,
    timers: Arc<dyn Timers>,
    /// A cancelled call has left the transport's budgets, but its claim lasts until its key is
    /// deleted.
    budget: Arc<Budget>,
    by_key: Mutex<HashMap<Bytes, KeyState>>,
}

#[derive(Default)]
struct KeyState {
    calls: usize,
    /// Held while a call creates or deletes the key.
    writing: Arc<smol::lock::Mutex<()>>,
    /// The key's create revision when a call last created it or found it waiting.
    waiting: i64,
    /// The key's create revision when a call last acquired it.
    acquired: i64,
}

/// The result of creating a contender's key or finding that it exists.
pub struct Enqueued {
    pub create_revision: i64,
    /// The store's revision after the transaction.
    pub revision: i64,
    /// The key's value, if the key existed before.
    pub existing_value: Option<Bytes>,
    /// Whether the key existed and already held the lock. A cancellation must not release it then.
    pub is_holder: bool,
}

/// One call's interest in a key. Dropping it without [`Claim::keep`] deletes the key in the
/// background.
pub struct Claim(Option<OpenClaim>);

struct OpenClaim {
    claims: Arc<Claims>,
    key: Bytes,
    writing: Arc<smol::lock::Mutex<()>>,
    /// The transaction that may create the key, until its outcome is known.
    in_flight: Option<BoxFuture<Result<Enqueued, Failure>>>,
    _reservation: Reservation,
}

impl Claims {
    pub fn new(server: Handle, timers: Arc<dyn Timers>) -> Arc<Claims> {
        let budget = Budget::new(BudgetKind::Locks.bytes(server.memory_limit()));
        Arc::new(Claims {
            client: Client::internal(server),
            timers,
            budget,
            by_key: Mutex::default(),
        })
    }

    /// Claims `key` for a call whose value has `value_bytes`.
    ///
    /// # Errors
    /// `TooManyRequests` if the memory budget is exhausted.
    pub fn open(self: &Arc<Self>, key: Bytes, value_bytes: usize) -> Result<Claim, Error> {
        if !self.budget.has_capacity() {
            Rejection::Locks.record();
            return Err(Error::TooManyRequests);
        }
        // The encoded transaction contains the key or its prefix five times.
        let reservation = self.budget.charge(CLAIM_OVERHEAD + 8 * key.len() + 2 * value_bytes);
        let mut by_key = self.by_key();
        let state = by_key.entry(key.clone()).or_default();
        state.calls += 1;
        let writing = state.writing.clone();
        Ok(Claim(Some(OpenClaim {
            claims: self.clone(),
            key,
            writing,
            in_flight: None,
            _reservation: reservation,
        })))
    }

    fn by_key(&self) -> MutexGuard<'_, HashMap<Bytes, KeyState>> {
        self.by_key.lock().expect("a panic aborts the process")
    }

    fn update<T>(&self, key: &Bytes, update: impl FnOnce(&mut KeyState) -> T) -> T {
        update(self.by_key().get_mut(key).expect("an open claim has an entry"))
    }

    fn close(&self, key: &Bytes) {
        let mut by_key = self.by_key();
        let state = by_key.get_mut(key).expect("an open claim has an entry");
        state.calls -= 1;
        if state.calls == 0 {
            by_key.remove(key);
        }
    }

    /// Deletes `key` if it still has this create revision. The caller's token may have expired, so
    /// the internal identity is used; the caller was allowed to write the key.
    ///
    /// Only an immediate rejection is retried. After a timeout the client has had time to acquire
    /// the key through another member, and the key is left to its lease.
    async fn delete(&self, key: &Bytes, create_revision: i64) {
        let overloaded = Status::from(Error::TooManyRequests);
        for retry in 0..=DELETE_RETRIES {
            match self.client.txn(if_created_at(key, create_revision, delete(key))).await {
                Ok(_) => return,
                Err(Failure(status)) if status == overloaded && retry < DELETE_RETRIES => {
                    self.timers.sleep(DELETE_RETRY_DELAY).await;
                }
                Err(Failure(status)) => {
                    let text = "cannot delete the key of a cancelled lock or election call: it stays until its lease ends";
                    return log::warn!(error:% = status.message, create_revision = create_revision; "{text}");
                }
            }
        }
    }
}

impl Claim {
    /// Runs the transaction that creates the key. If the call is cancelled meanwhile, the
    /// transaction still runs to its end, because the deletion has to follow it.
    pub async fn enqueue(
        &mut self,
        txn: impl Future<Output = Result<Enqueued, Failure>> + Send + 'static,
    ) -> Result<Enqueued, Failure> {
        let open = self.0.as_mut().expect("set until drop");
        let claims = open.claims.clone();
        let key = open.key.clone();
        let writing = open.writing.clone();
        let in_flight = open.in_flight.insert(Box::pin(async move {
            let _writing = writing.lock().await;
            let enqueued = txn.await?;
            if !enqueued.is_holder {
                claims.update(&key, |state| state.waiting = enqueued.create_revision);
            }
            Ok(enqueued)
        }));
        let result = in_flight.await;
        open.in_flight = None;
        result
    }

    /// Leaves the key in place: the call has acquired it with this create revision.
    pub fn keep(mut self, create_revision: i64) {
        let OpenClaim { claims, key, .. } = self.0.take().expect("set until drop");
        claims.update(&key, |state| state.acquired = state.acquired.max(create_revision));
        claims.close(&key);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(open) = self.0.take() {
            smol::spawn(open.abandon()).detach();
        }
    }
}

impl OpenClaim {
    async fn abandon(mut self) {
        if let Some(txn) = self.in_flight.take() {
            // It records its outcome in the key's state.
            let _ = txn.await;
        }
        let _writing = self.writing.lock().await;
        let is_unused = |state: &KeyState| state.calls == 1 && state.waiting > state.acquired;
        if let Some(revision) =
            self.claims.update(&self.key, |state| is_unused(state).then_some(state.waiting))
        {
            self.claims.delete(&self.key, revision).await;
        }
        self.claims.close(&self.key);
    }
}
