//! Tracks open connections, for graceful shutdown and for eviction at the connection limit.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use crate::rpc::call::Dismissal;

/// The shutdown phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Serve normally.
    Open,
    /// Accept no new calls, and finish the running ones.
    Drain,
    /// Close immediately.
    Close,
}

/// The open connections of one server.
#[derive(Default)]
pub struct Registry {
    phase: AtomicU8,
    is_suspended: AtomicBool,
    /// The connections with a lower id were accepted before the last suspension.
    suspended_at_id: AtomicU64,
    next_id: AtomicU64,
    connections: Mutex<Connections>,
}

#[derive(Default)]
struct Connections {
    wakers: HashMap<u64, Option<Waker>>,
    /// The remote address of each HTTP/2 connection over TCP.
    clients: HashMap<u64, (SocketAddr, Arc<Dismissal>)>,
    /// The connections that may be evicted, oldest first, each with its eviction flag.
    unidentified: BTreeMap<u64, Arc<AtomicBool>>,
    /// The task that waits for the last connection to close.
    last: Option<Waker>,
}

impl Registry {
    /// Registers a connection until the result is dropped.
    pub fn register(self: &Arc<Registry>) -> Registration {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.lock().wakers.insert(id, None);
        Registration { registry: self.clone(), id, waker: None, evicted: Arc::default() }
    }

    /// Registers a connection that may be evicted until it is marked as identified.
    pub fn register_unidentified(self: &Arc<Registry>) -> Registration {
        let registration = self.register();
        self.lock().unidentified.insert(registration.id, registration.evicted.clone());
        registration
    }

    /// Closes the oldest unidentified connection, even in mid-request. Sparing busy ones would let
    /// an attacker keep a connection by staying busy.
    pub fn evict_oldest_unidentified(&self) {
        let mut connections = self.lock();
        if let Some((id, evicted)) = connections.unidentified.pop_first() {
            evicted.store(true, Ordering::Release);
            connections.wakers.get(&id).into_iter().flatten().for_each(Waker::wake_by_ref);
        }
    }

    /// Moves all connections to `phase`. The phase never goes back.
    pub fn enter(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, Ordering::AcqRel);
        self.lock().wakers.values().flatten().for_each(Waker::wake_by_ref);
    }

    /// Changes [`Registration::is_suspended`], and wakes all connections.
    pub(super) fn set_suspended(&self, is_suspended: bool) {
        if is_suspended {
            self.suspended_at_id.store(self.next_id.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        self.is_suspended.store(is_suspended, Ordering::Release);
        self.lock().wakers.values().flatten().for_each(Waker::wake_by_ref);
    }

    /// Sets the [`Dismissal`] of the connection from `client`, and wakes it.
    pub(super) fn dismiss(&self, client: SocketAddr) {
        let connections = self.lock();
        let is_client = |address: &SocketAddr| {
            address.ip() == client.ip().to_canonical() && address.port() == client.port()
        };
        for (id, (_, dismissal)) in
            connections.clients.iter().filter(|(_, (address, _))| is_client(address))
        {
            _ = dismissal.set_blocking(());
            if let Some(Some(waker)) = connections.wakers.get(id) {
                waker.wake_by_ref();
            }
        }
    }

    /// Ready when no connection is open.
    pub fn poll_empty(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut connections = self.lock();
        if connections.wakers.is_empty() {
            return Poll::Ready(());
        }
        connections.last = Some(cx.waker().clone());
        Poll::Pending
    }

    fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Open,
            1 => Phase::Drain,
            _ => Phase::Close,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Connections> {
        self.connections.lock().expect("lock poisoned")
    }
}

/// One connection's entry in the [`Registry`].
pub struct Registration {
    registry: Arc<Registry>,
    id: u64,
    waker: Option<Waker>,
    evicted: Arc<AtomicBool>,
}

impl Registration {
    /// Returns the current phase, and wakes the task of `cx` when it changes.
    pub fn poll_phase(&mut self, cx: &mut Context<'_>) -> Phase {
        // Lock only when the waker changes, not on every poll.
        if self.waker.as_ref().is_none_or(|waker| !waker.will_wake(cx.waker())) {
            self.waker = Some(cx.waker().clone());
            self.registry.lock().wakers.insert(self.id, self.waker.clone());
        }
        // The waker is registered before this load, so no later phase change is missed.
        if self.evicted.load(Ordering::Acquire) { Phase::Close } else { self.registry.phase() }
    }

    /// Whether clients should use other servers. [`Registration::poll_phase`] wakes its task when
    /// this changes.
    pub(super) fn is_suspended(&self) -> bool {
        self.registry.is_suspended.load(Ordering::Acquire)
    }

    /// Whether the connection was accepted before the last suspension.
    pub(super) fn predates_suspension(&self) -> bool {
        self.id < self.registry.suspended_at_id.load(Ordering::Relaxed)
    }

    /// Names the connection for [`Registry::dismiss`].
    pub(super) fn set_client(&self, address: SocketAddr, dismissal: Arc<Dismissal>) {
        self.registry.lock().clients.insert(self.id, (address, dismissal));
    }

    /// Returns a callback that protects this connection from eviction.
    pub fn mark_identified(&self) -> impl FnOnce() + Send + 'static {
        let registry = self.registry.clone();
        let id = self.id;
        move || {
            registry.lock().unidentified.remove(&id);
        }
    }

    /// Waits until the phase is at least `phase`.
    pub async fn reached(&mut self, phase: Phase) {
        std::future::poll_fn(|cx| {
            if self.poll_phase(cx) >= phase { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut connections = self.registry.lock();
        connections.wakers.remove(&self.id);
        connections.clients.remove(&self.id);
        connections.unidentified.remove(&self.id);
        if connections.wakers.is_empty()
            && let Some(waker) = connections.last.take()
        {
            waker.wake();
        }
    }
}
