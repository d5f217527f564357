//! The replicated state: everything that applying the log produces.
//!
//! [`ReplicatedState`] is the live form. [`StateView`] is a point-in-time view of it, the only
//! source of Raft snapshots and backups. Checkpoints store the same three parts: the key space, the
//! leases and the [`Tables`].

pub(super) mod alarm;
pub(super) mod apply;
pub(super) mod auth;
pub(super) mod command;
pub(super) mod membership;
pub(super) mod request;
pub(super) mod skip;
pub(super) mod tables;

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::auth::{Access, AuthError, LeaseKeys};
use crate::backend::Backend;
use crate::error::Fault;
use crate::lease::{self, LeaseId, LeaseRecord, Lessor};
use crate::mvcc::{HashKv, Revision, RowFields, Store, StoreResult, StoreSnapshot};
use crate::plural::counted;
use crate::raft::LogId;
use alarm::Alarms;
use auth::LiveAuth;
use command::Command;
use membership::Membership;
use request::Request;
use skip::{MAX_SKIPS, Skip};
use tables::Tables;

/// The live state. One thread applies entries to it; any thread reads it.
pub(crate) struct ReplicatedState {
    pub store: Arc<Store>,
    pub lessor: Mutex<Lessor>,
    pub auth: LiveAuth,
    alarms: Mutex<Alarms>,
    members: Mutex<Membership>,
    /// The skips that this process has applied. They are not part of a checkpoint.
    skips: Mutex<Vec<Skip>>,
}

/// The state at one applied index. Index pruning is suspended while a view exists, so its lifetime
/// must be bounded.
pub struct StateView {
    /// The last entry that the state includes.
    pub applied: LogId,
    pub keyspace: StoreSnapshot,
    pub leases: Vec<LeaseRecord>,
    pub tables: Tables,
    /// See [`ReplicatedState::skips`].
    pub skips: Vec<Skip>,
}

impl StateView {
    /// The HashKV of the store at its latest revision, for a caller that no longer writes to it.
    pub fn hash_kv(&self) -> StoreResult<HashKv> {
        self.keyspace.hash_kv(0)
    }

    /// Whether any user or role was ever changed.
    pub fn uses_auth(&self) -> bool {
        self.tables.auth.is_used()
    }
}

/// Receives the rows of a checkpoint file in revision order, whether or not they are compacted.
pub(crate) type RowObserver<'a> = &'a mut dyn FnMut(Revision, &RowFields<'_>);

/// A state that was read from a checkpoint file and is not shared yet.
pub(crate) struct LoadedState {
    pub store: Store,
    pub lessor: Lessor,
    pub tables: Tables,
    /// The lease of each live key that refers to a lease the checkpoint lacks.
    pub missing_leases: Vec<LeaseId>,
}

impl LoadedState {
    /// Verifies every row, builds the key index and attaches keys to their leases.
    pub fn load(
        backend: Arc<Backend>,
        leases: Vec<LeaseRecord>,
        tables: Tables,
        config: lease::Config,
    ) -> Result<LoadedState, Fault> {
        LoadedState::read_back(backend, leases, tables, config, &mut |_, _| {})
    }

    /// Loads a file that the caller has just written, and passes each of its rows to `each_row`.
    pub fn read_back(
        backend: Arc<Backend>,
        leases: Vec<LeaseRecord>,
        tables: Tables,
        config: lease::Config,
        each_row: RowObserver<'_>,
    ) -> Result<LoadedState, Fault> {
        let mut lessor = Lessor::new(config, leases);
        let mut missing_leases = Vec::new();
        let store = Store::open(backend, each_row, |key, lease| {
            if lessor.attach(Bytes::copy_from_slice(key), LeaseId(lease)).is_err() {
                missing_leases.push(LeaseId(lease));
            }
        })?;
        Ok(LoadedState { store, lessor, tables, missing_leases })
    }

    /// Fails if a key refers to a lease that does not exist.
    pub fn check_leases(self) -> Result<LoadedState, Fault> {
        let orphans = self.missing_leases.len();
        if orphans > 0 {
            return Err(Fault::corrupt(format!(
                "the checkpoint is corrupt: it lacks the lease of {}",
                counted(orphans, "key")
            )));
        }
        Ok(self)
    }
}

impl ReplicatedState {
    pub fn new(loaded: LoadedState) -> ReplicatedState {
        let LoadedState {
            store,
            lessor,
            tables: Tables { alarms, auth, membership },
            missing_leases: _,
        } = loaded;
        ReplicatedState {
            store: Arc::new(store),
            lessor: lessor.into(),
            auth: LiveAuth::new(auth),
            alarms: alarms.into(),
            members: membership.into(),
            skips: Mutex::default(),
        }
    }

    /// Replaces the whole state with a Raft snapshot.
    pub fn install(&self, loaded: LoadedState) {
        let LoadedState {
            store,
            lessor,
            tables: Tables { alarms, auth, membership },
            missing_leases: _,
        } = loaded;
        // First, so that no reader sees the new keys under the old permissions.
        self.auth.install(auth);
        self.store.install_snapshot(store);
        *self.lessor() = lessor;
        *self.alarms() = alarms;
        *self.members() = membership;
    }

    /// Takes a point-in-time view. Only the applying thread may call this, between two entries.
    pub fn view(&self, applied: LogId) -> StateView {
        let leases = self.lessor().records().collect();
        StateView {
            applied,
            keyspace: self.store.snapshot(),
            leases,
            tables: self.tables(),
            skips: self.skips(),
        }
    }

    /// The skips since the checkpoint that was loaded, oldest first.
    pub fn skips(&self) -> Vec<Skip> {
        lock(&self.skips).clone()
    }

    fn record_skip(&self, skip: Skip) {
        let mut skips = lock(&self.skips);
        skips.push(skip);
        skips.truncate(MAX_SKIPS);
    }

    /// Copies the small tables.
    pub fn tables(&self) -> Tables {
        // Exhaustive, so that a field added to the live state has to be added to `Tables` too.
        let ReplicatedState { store: _, lessor: _, auth, alarms, members, skips: _ } = self;
        let alarms = lock(alarms).clone();
        let auth = auth.read().state.clone();
        Tables { alarms, auth, membership: lock(members).clone() }
    }

    /// Checks the permissions that a request needs when it is applied. They are etcd's, except for
    /// [`Request::requires_root`].
    pub fn authorize(&self, request: &Request) -> Result<(), AuthError> {
        let caller = &request.caller;
        self.auth.check(|auth| match &request.command {
            _ if request.requires_root => auth.check_root(caller),
            Command::Put(put) => auth.check_put(caller, put, self),
            Command::DeleteRange(delete) => auth.check_delete(caller, delete),
            Command::Txn(txn) => auth.check_txn(caller, txn, self),
            Command::LeaseRevoke(revoke) => {
                auth.check_lease(caller, Access::Write, revoke.id, self)
            }
            // An auth change checks its caller itself.
            Command::Auth(_) => Ok(()),
            Command::Compaction(_)
            | Command::LeaseGrant(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::ClusterVersion(_)
            | Command::MemberAttributes(_)
            | Command::MemberUpdate(..)
            | Command::SkipRevisions(_) => Ok(()),
        })
    }

    pub fn lessor(&self) -> MutexGuard<'_, Lessor> {
        lock(&self.lessor)
    }

    pub fn alarms(&self) -> MutexGuard<'_, Alarms> {
        lock(&self.alarms)
    }

    pub fn members(&self) -> MutexGuard<'_, Membership> {
        lock(&self.members)
    }
}

impl LeaseKeys for ReplicatedState {
    fn first_key(&self, lease: i64, from: &[u8]) -> Option<Bytes> {
        self.lessor().first_key(LeaseId(lease), from).cloned()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic aborts the process")
}
