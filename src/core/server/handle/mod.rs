//! The server's request API. No method blocks on the disk unless it says so; writes wait for the
//! event loop's response.
//!
//! A method that takes no caller checks no permissions. Requests of clients use the `_as` variants.

mod auth;
mod availability;
mod disk;
mod health;
mod integrity;
mod leader;
mod leases;
mod login;
mod members;
mod peers;
mod relay;
mod writes;

use std::sync::Arc;

use bytes::Bytes;
use futures_channel::oneshot;

use super::message::Input;
use super::shared::Shared;
use super::state::StateView;
use super::state::alarm::Alarms;
use super::state::command::{Command, LEASE_COST, put_cost, txn_growth};
use super::state::membership::Member;
use crate::error::{Error, Fault};
use crate::lease::LeaseId;
use crate::metrics;
use crate::mvcc::watch::{Counters, WatchStream};
use crate::mvcc::{BudgetedResponse, HashKv, RangeResult, Stats, StoreResult};
use crate::pb::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest,
    DeleteRangeResponse, LeaseGrantRequest, PutRequest, PutResponse, RangeRequest, ResponseHeader,
    TxnRequest, TxnResponse,
};
use crate::raft::{Index, MemberId, Term};

pub(crate) use health::{Health, MemberHealth};
pub(crate) use peers::MAX_PEER_RESPONSE_BYTES;
pub use writes::RequestError;

/// The API of a running member. It is cheap to clone and usable from any thread.
#[derive(Clone)]
pub struct Handle {
    shared: Arc<Shared>,
}

/// The time to live of a lease, and its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseTimes {
    /// Seconds left.
    pub remaining_secs: i64,
    /// Seconds granted.
    pub granted_secs: i64,
    /// The attached keys, sorted. Empty unless they were requested.
    pub keys: Vec<Bytes>,
}

/// A member's status, as reported by the Status RPC.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// Size of the checkpoint file plus the rows not yet written to it, in bytes.
    pub db_bytes: u64,
    /// The part of `db_bytes` that is not free pages.
    pub db_in_use_bytes: u64,
    /// The storage quota in bytes; 0 if there is none.
    pub quota_bytes: u64,
    /// The leader, if known.
    pub leader: Option<MemberId>,
    /// The committed index.
    pub committed: Index,
    /// The applied index.
    pub applied: Index,
    /// The Raft term.
    pub term: Term,
    /// Whether this member is a learner.
    pub learner: bool,
    /// Active alarms and other problems, in etcd's wording where it has one.
    pub errors: Vec<String>,
}

impl Handle {
    pub(super) fn new(shared: Arc<Shared>) -> Handle {
        Handle { shared }
    }

    /// A response header with this member's ids, the current term and `revision`.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.shared.storage.identity().cluster_id,
            member_id: self.shared.storage.identity().member_id,
            revision,
            raft_term: self.shared.raft.term().0,
        }
    }

    /// The current revision of this member's store.
    pub fn revision(&self) -> i64 {
        self.shared.state.store.current()
    }

    /// Waits until this member has applied every write committed before the call (Raft thesis
    /// §6.4).
    ///
    /// # Errors
    /// `NoLeader`, `LeaderChanged`, `Timeout` or `Stopped`.
    pub async fn read_index(&self) -> Result<(), Error> {
        // A single voter has applied every write that it acknowledged, because responses follow the
        // apply.
        if self.shared.raft.local_reads_are_linearizable() {
            return Ok(());
        }
        let (responder, result) = oneshot::channel();
        self.shared.inbox.push(Input::ReadIndex(responder));
        result.await.unwrap_or(Err(Error::Stopped))
    }

    /// Resolves when the event loop has processed a ping. It does not depend on the disk, so a long
    /// wait means that the loop is stuck.
    pub async fn ping(&self) {
        let (responder, result) = oneshot::channel();
        self.shared.inbox.push(Input::Ping(responder));
        // A loop that has exited is not stuck either.
        let _ = result.await;
    }

    /// Reads a range. The read is linearizable unless the request is serializable.
    ///
    /// # Errors
    /// As [`Handle::read_index`] and [`Handle::range_local`].
    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResult, Error> {
        if !request.serializable {
            self.read_index().await?;
        }
        self.range_local(request)
    }

    /// Reads a range from the local state. The read is linearizable after [`Handle::read_index`].
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision`.
    pub fn range_local(&self, request: &RangeRequest) -> Result<RangeResult, Error> {
        self.or_fail(self.shared.state.store.range(request))
    }

    /// Puts a key.
    ///
    /// # Errors
    /// As [`Handle::submit`], or an error from applying the put, such as `LeaseNotFound`.
    pub async fn put(&self, request: PutRequest) -> Result<BudgetedResponse<PutResponse>, Error> {
        self.put_as(&self.trusted_caller(), request).await.map_err(RequestError::for_trusted)
    }

    /// Deletes a range.
    ///
    /// # Errors
    /// As [`Handle::submit`].
    pub async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<BudgetedResponse<DeleteRangeResponse>, Error> {
        self.delete_range_as(&self.trusted_caller(), request)
            .await
            .map_err(RequestError::for_trusted)
    }

    /// Runs a transaction through the log.
    ///
    /// # Errors
    /// As [`Handle::submit`], an error from one of its operations, or `TooManyOps` if its ranges
    /// cover too many keys.
    pub async fn txn(&self, request: TxnRequest) -> Result<BudgetedResponse<TxnResponse>, Error> {
        self.txn_as(&self.trusted_caller(), request).await.map_err(RequestError::for_trusted)
    }

    /// Runs a read-only transaction on the local state. It is linearizable after
    /// [`Handle::read_index`].
    ///
    /// # Errors
    /// An error from one of its ranges, or `TooManyOps`.
    pub fn read_txn_local(
        &self,
        request: &TxnRequest,
    ) -> Result<BudgetedResponse<TxnResponse>, Error> {
        self.or_fail(self.shared.state.store.read_txn(request))
    }

    /// Compacts the history and returns the store's revision. With `physical`, waits until the
    /// compacted rows are deleted from disk.
    ///
    /// # Errors
    /// As [`Handle::submit`], `Compacted` and `FutureRevision`.
    pub async fn compact(&self, request: CompactionRequest) -> Result<i64, Error> {
        self.compact_as(&self.trusted_caller(), request).await.map_err(RequestError::for_trusted)
    }

    /// Grants a lease, choosing an unused id if the request's is 0. Returns the granted id and TTL,
    /// and the store's revision.
    ///
    /// # Errors
    /// As [`Handle::submit`], `LeaseExists` and `LeaseTtlTooLarge`.
    pub async fn lease_grant(
        &self,
        request: LeaseGrantRequest,
    ) -> Result<(LeaseGrantRequest, i64), Error> {
        let mut request = request;
        self.shared.admit(Some(LEASE_COST))?;
        // The state machine checks these alarms, in this order, before it checks the TTL.
        let alarms = self.alarms();
        for (kind, error) in
            [(AlarmType::Corrupt, Error::Corrupt), (AlarmType::Nospace, Error::NoSpace)]
        {
            if alarms.iter().any(|alarm| alarm.alarm == kind as i32) {
                return Err(error);
            }
        }
        {
            let lessor = self.shared.lessor();
            request.ttl = lessor.effective_ttl_secs(request.ttl)?;
            if request.id == 0 {
                let mut ids = std::iter::repeat_with(|| {
                    (self.shared.host.random.next_u64() >> 1).cast_signed()
                });
                let free = ids.find(|id| *id != 0 && !lessor.contains(LeaseId(*id)));
                request.id = free.expect("the iterator is infinite");
            }
        }
        let revision = self.propose_for_revision(Command::LeaseGrant(request)).await?;
        Ok((request, revision))
    }

    /// Revokes a lease and deletes its keys. Returns the store's revision.
    ///
    /// # Errors
    /// As [`Handle::submit`] and `LeaseNotFound`.
    pub async fn lease_revoke(&self, id: i64) -> Result<i64, Error> {
        self.lease_revoke_as(&self.trusted_caller(), id).await.map_err(RequestError::for_trusted)
    }

    /// The ids of all leases in the local state, ordered by expiry.
    pub fn leases(&self) -> Vec<i64> {
        self.shared.lessor().leases().into_iter().map(|id| id.0).collect()
    }

    /// Raises, clears or lists alarms.
    ///
    /// # Errors
    /// As [`Handle::submit`] and `UnknownAlarmAction`.
    pub async fn alarm(&self, request: AlarmRequest) -> Result<Vec<AlarmMember>, Error> {
        self.alarm_as(&self.trusted_caller(), request).await.map_err(RequestError::for_trusted)
    }

    /// The active alarms in the local state.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        self.shared.state.alarms().list()
    }

    /// This member's status.
    ///
    /// # Errors
    /// `Stopped` if the store has failed and the process is exiting.
    pub fn status(&self) -> Result<Status, Error> {
        let size = self.report_fault(self.shared.state.store.size())?;
        let leader = self.shared.raft.leader();
        let mut errors = Vec::new();
        if leader.is_none() {
            errors.push("etcdserver: no leader".to_owned());
        }
        errors.extend(self.alarms().iter().map(Alarms::describe));
        errors.extend(self.shared.admission.shortage().map(str::to_owned));
        Ok(Status {
            db_bytes: size.file,
            db_in_use_bytes: size.in_use,
            quota_bytes: self.shared.admission.quota_bytes().unwrap_or(0),
            leader,
            committed: self.shared.raft.committed(),
            applied: self.shared.raft.applied(),
            term: self.shared.raft.term(),
            learner: self.is_learner(),
            errors,
        })
    }

    /// Hashes the history up to a revision (0 for the current one). This blocks the calling thread
    /// but not writers; do not call it on an executor. At the revision of a recent compaction, it
    /// returns the hash from before that compaction.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision`.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        self.or_fail(self.shared.state.store.hash_kv_cached(revision))
    }

    /// Writes everything applied so far into the checkpoint and rewrites its file without free
    /// pages.
    ///
    /// # Errors
    /// `NoSpace` if the disk cannot hold the new file, `NotDefragmented` on another I/O error, or
    /// `Stopped`.
    pub async fn defragment(&self) -> Result<(), Error> {
        let (responder, result) = oneshot::channel();
        self.shared.inbox.push(Input::Defragment(responder));
        result.await.unwrap_or(Err(Error::Stopped))
    }

    /// Takes a point-in-time view of everything that this member has applied.
    ///
    /// # Errors
    /// `NoLeader` if the member has yet to receive any state, or `Stopped`.
    pub(crate) async fn state_view(&self) -> Result<StateView, Error> {
        let (responder, view) = oneshot::channel();
        self.shared.inbox.push(Input::View(responder));
        view.await.unwrap_or(Err(Error::Stopped))
    }

    /// The members in the local state.
    pub fn members(&self) -> Vec<Member> {
        self.shared.state.members().list()
    }

    /// The cluster's version once the members have agreed on one.
    pub fn cluster_version(&self) -> Option<String> {
        self.shared.state.members().cluster_version().map(str::to_owned)
    }

    /// Whether this member is a learner, which serves only status and serializable reads.
    pub fn is_learner(&self) -> bool {
        self.shared.raft.is_learner()
    }

    /// The leader, if there is one.
    pub fn leader(&self) -> Option<MemberId> {
        self.shared.raft.leader()
    }

    /// Resolves when this member has had no leader for three election timeouts, or immediately if
    /// that is already so. It never resolves on a cluster's only voter.
    pub async fn leader_lost(&self) {
        let waiter = self.shared.raft.leader_loss().waiter();
        // Nothing is ever sent: closing the channel is the signal.
        let _ = waiter.recv().await;
    }

    /// Checks that this member has the resources for a put, and raises the NOSPACE alarm if the
    /// quota is exceeded. etcd does this before it validates the request.
    ///
    /// # Errors
    /// `NoSpace`, or `TooManyRequests` if checkpoints are behind.
    pub fn admit_put(&self, request: &PutRequest) -> Result<(), Error> {
        self.shared.admit(Some(put_cost(request)))
    }

    /// [`Handle::admit_put`] for a transaction. A transaction without puts is always admitted.
    ///
    /// # Errors
    /// As [`Handle::admit_put`].
    pub fn admit_txn(&self, request: &TxnRequest) -> Result<(), Error> {
        self.shared.admit(txn_growth(request))
    }

    /// Resolves when shutdown starts.
    pub async fn stopping(&self) {
        self.shared.lifecycle.stopping().await;
    }

    /// Store statistics, for the metrics.
    pub fn store_stats(&self) -> Stats {
        self.shared.state.store.stats()
    }

    /// Write statistics for the last 24 hours.
    pub fn written(&self) -> metrics::WriteStats {
        self.shared.state.store.written()
    }

    /// Total size of the WAL's files in bytes, including spare segments. Reads the directory.
    pub fn wal_bytes(&self) -> u64 {
        self.shared.storage.wal_bytes()
    }

    /// The writes to the WAL's device since startup, if the kernel reports them. Reads `/sys` and
    /// `/proc`.
    pub(crate) fn device_wear(&self) -> Option<crate::host::DeviceWear> {
        self.shared.storage.device_wear()
    }

    /// `--memory-limit`, in bytes.
    pub(crate) fn memory_limit(&self) -> Option<u64> {
        self.shared.admission.memory_limit()
    }

    /// Watch statistics, for the metrics.
    pub fn watch_counters(&self) -> &Counters {
        self.shared.hub.counters()
    }

    /// Opens a watch stream.
    pub fn open_watch_stream(&self) -> WatchStream {
        self.shared.hub.open_stream()
    }

    /// Opens a watch stream whose owner reads the events of bulk deletions in pages.
    pub(crate) fn open_bulk_watch_stream(&self) -> WatchStream {
        let mut stream = self.shared.hub.open_stream();
        stream.accept_bulk_events(self.shared.state.store.clone());
        stream
    }

    /// Reports a fatal error. The event loop stops, and the process exits.
    pub fn fail(&self, fault: Fault) {
        self.shared.inbox.push(Input::Fail(fault));
    }

    /// Returns a store operation's result, or reports its fault.
    fn or_fail<T>(&self, result: StoreResult<T>) -> Result<T, Error> {
        self.report_fault(result)?
    }

    fn report_fault<T>(&self, result: Result<T, Fault>) -> Result<T, Error> {
        result.map_err(|fault| {
            self.fail(fault);
            Error::Stopped
        })
    }
}
