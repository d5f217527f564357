//! The state machine: applies committed entries to the keys, leases, alarms, users and membership,
//! in log order.
//!
//! The outcome of an entry depends only on the log, never on a clock, randomness or local state.
//! Lease deadlines use the clock, but are not replicated state. `Ok(Err(_))` is a client error that
//! every member computes identically; `Err(_)` ends the process.

use std::sync::Arc;

use bytes::Bytes;

use super::ReplicatedState;
use super::command::Command;
use super::membership::Member;
use super::request::Request;
use super::skip::Skip;
use crate::auth::{AuthChange, AuthError, Caller};
use crate::error::{Error, Fault};
use crate::host::Clock;
use crate::lease::LeaseId;
use crate::metrics;
use crate::mvcc::{Batch, BudgetedResponse, Change, Event, KeySet, StoreResult, WriteResult};
use crate::pb::etcdserverpb::{
    AlarmMember, AlarmType, DeleteRangeResponse, LeaseGrantRequest, PutResponse, TxnResponse,
};
use crate::raft::{ConfState, Index, MemberId};

/// The result of applying a command.
#[derive(Debug)]
pub enum Response {
    /// The result of a put.
    Put(BudgetedResponse<PutResponse>),
    /// The result of a range deletion.
    DeleteRange(BudgetedResponse<DeleteRangeResponse>),
    /// The result of a transaction.
    Txn(BudgetedResponse<TxnResponse>),
    /// The store's revision, for commands that have no other result.
    Done(i64),
    /// The alarms that an alarm request listed, raised or cleared.
    Alarm(Vec<AlarmMember>),
    /// The member list after a membership change.
    Members(Vec<Member>),
}

/// A response, or the reason why the auth state rejects the request.
pub(crate) type Applied = Result<Response, AuthError>;

/// Applies entries, and tracks the changes that the event loop has to propagate.
#[derive(Default)]
pub(crate) struct Applier {
    /// One of the [`Tables`](super::tables::Tables) changed since the last checkpoint.
    tables_changed: bool,
    /// The members, their names or their peer URLs changed since the transport was last updated.
    peers_changed: bool,
}

/// Applies several entries under one store lock. The lessor is locked only briefly, so that
/// keepalives continue while a write waits for a row from a slow disk.
pub(crate) struct ApplyBatch<'a> {
    applier: &'a mut Applier,
    state: &'a ReplicatedState,
    clock: &'a dyn Clock,
    batch: Batch<'a>,
    /// The index of the entry being applied, which names its simple token. `None` if the entry is
    /// replayed from the WAL: its token may have expired long ago.
    pub token_index: Option<Index>,
    events: Vec<Arc<Event>>,
    unlisted: Vec<KeySet>,
    prune: bool,
    alarm_applied: bool,
}

/// The work that remains after an [`ApplyBatch`] has released the store.
pub(crate) struct BatchOutcome {
    /// The events to publish to the watch hub.
    pub events: Vec<Arc<Event>>,
    /// The keys that the last entry has deleted without an event.
    pub unlisted: Vec<KeySet>,
    /// The store's revision.
    pub revision: i64,
    /// A compaction was applied, so the key index needs pruning.
    pub prune: bool,
    /// An alarm request was applied.
    pub alarm_applied: bool,
}

impl Applier {
    /// Returns and clears the flag that the next checkpoint must include the tables.
    pub fn take_tables_changed(&mut self) -> bool {
        std::mem::take(&mut self.tables_changed)
    }

    /// Makes the next checkpoint include the tables, after a checkpoint with them has failed.
    pub fn mark_tables_changed(&mut self) {
        self.tables_changed = true;
    }

    /// Returns and clears the flag that the transport needs the new members.
    pub fn take_peers_changed(&mut self) -> bool {
        std::mem::take(&mut self.peers_changed)
    }

    /// Locks the store for a batch of entries.
    pub fn batch<'a>(
        &'a mut self,
        state: &'a ReplicatedState,
        clock: &'a dyn Clock,
    ) -> ApplyBatch<'a> {
        ApplyBatch {
            applier: self,
            state,
            clock,
            batch: state.store.bounded_batch(),
            token_index: None,
            events: Vec::new(),
            unlisted: Vec::new(),
            prune: false,
            alarm_applied: false,
        }
    }

    /// Applies a membership change. Returns Raft's new configuration and the client's result.
    pub fn conf_change(
        &mut self,
        state: &ReplicatedState,
        data: Bytes,
    ) -> Result<(ConfState, Result<Response, Error>), Fault> {
        let change = super::membership::Change::decode(data)?;
        let mut members = state.members();
        let changed = members.change(change.clone());
        match &changed {
            Ok(()) => log::info!(change:% = change; "membership change applied"),
            Err(error) => {
                log::warn!(change:% = change, error:? = error; "membership change rejected")
            }
        }
        self.tables_changed = true;
        self.peers_changed = true;
        Ok((members.conf_state(), changed.map(|()| Response::Members(members.list()))))
    }
}

impl ApplyBatch<'_> {
    /// Applies one request. `has_waiter` is set if a client of this member needs the response.
    pub fn apply(&mut self, request: Request, has_waiter: bool) -> StoreResult<Applied> {
        self.batch.is_heard = has_waiter;
        if let Err(error) = self.check_alarms(&request) {
            return Ok(Err(error));
        }
        let outcome = match &request.command {
            Command::Auth(change) => self.change_auth(&request.caller, change),
            _ => self.state.authorize(&request),
        };
        match outcome {
            Ok(()) => Ok(self.execute(request.command)?.map(Ok)),
            Err(error) => Ok(Ok(Err(error))),
        }
    }

    fn change_auth(&mut self, caller: &Caller, change: &AuthChange) -> Result<(), AuthError> {
        let before = self.state.auth.epoch();
        self.state.auth.apply(caller, change, self.token_index, self.clock.now())?;
        if self.state.auth.epoch() != before {
            log::info!(change:? = change, user = caller.name(); "auth change applied");
            self.applier.tables_changed = true;
        }
        Ok(())
    }

    fn execute(&mut self, command: Command) -> StoreResult<Response> {
        match command {
            Command::Put(request) => {
                let written =
                    self.batch.put(&request, &|id| self.state.lessor().contains(LeaseId(id)))?;
                Ok(self.finish_write(written, Response::Put))
            }
            Command::DeleteRange(request) => {
                let written = self.batch.delete_range(&request)?;
                Ok(self.finish_write(written, Response::DeleteRange))
            }
            Command::Txn(request) => {
                let written =
                    self.batch.txn(&request, &|id| self.state.lessor().contains(LeaseId(id)))?;
                Ok(self.finish_write(written, Response::Txn))
            }
            Command::Compaction(request) => Ok(self.batch.compact(request.revision).map(|()| {
                self.prune = true;
                metrics::COMPACTION_LAST.set(self.clock.unix_time().as_secs());
                self.done()
            })),
            Command::LeaseGrant(LeaseGrantRequest { id, ttl }) => {
                let now = self.clock.now();
                let granted = self.state.lessor().grant(LeaseId(id), ttl, now);
                Ok(granted.map(|()| {
                    metrics::LEASES_GRANTED.inc();
                    metrics::LEASE_TTL.observe_units(ttl.unsigned_abs());
                    self.done()
                }))
            }
            Command::LeaseRevoke(request) => {
                let mut lessor = self.state.lessor();
                // Keep the lessor locked, so that no client sees the lease gone at a revision that
                // still has its keys.
                let deleted =
                    lessor.revoke(LeaseId(request.id)).map(|keys| self.batch.delete_sorted(keys));
                drop(lessor);
                Ok(deleted.map(|changes| {
                    metrics::LEASES_REVOKED.inc();
                    self.collect_events(&changes);
                    self.done()
                }))
            }
            Command::LeaseCheckpoint(request) => {
                let mut lessor = self.state.lessor();
                for checkpoint in request.checkpoints {
                    lessor.apply_checkpoint(LeaseId(checkpoint.id), checkpoint.remaining_ttl);
                }
                Ok(Ok(self.done()))
            }
            Command::Alarm(request) => {
                let alarms = self.state.alarms().apply(&request);
                self.applier.tables_changed = true;
                self.alarm_applied = true;
                Ok(Ok(Response::Alarm(alarms)))
            }
            Command::ClusterVersion(request) => {
                self.state.members().set_cluster_version(request.ver);
                self.applier.tables_changed = true;
                Ok(Ok(self.done()))
            }
            Command::MemberAttributes(request) => {
                let attributes = request.member_attributes.unwrap_or_default();
                let id = MemberId(request.member_id);
                self.state.members().set_attributes(id, attributes.name, attributes.client_urls);
                self.applier.tables_changed = true;
                self.applier.peers_changed = true;
                Ok(Ok(self.done()))
            }
            Command::MemberUpdate(id, urls) => {
                self.applier.tables_changed = true;
                self.applier.peers_changed = true;
                let mut members = self.state.members();
                Ok(members.update(id, urls).map(|()| Response::Members(members.list())))
            }
            // `change_auth` has applied it.
            Command::Auth(_) => Ok(Ok(self.done())),
            Command::SkipRevisions(request) => {
                let from = self.batch.current();
                self.batch.bump_revision(request.count, request.at_least);
                self.state.record_skip(Skip {
                    from,
                    to: self.batch.current(),
                    is_deliberate: request.at_least > 0,
                });
                if request.compact {
                    self.prune |= self.batch.compact(self.batch.current()).is_ok();
                }
                Ok(Ok(self.done()))
            }
        }
    }

    /// Whether the batch must end, to bound the memory of its events.
    pub fn is_full(&self) -> bool {
        self.batch.is_full()
    }

    /// The store's revision after the entries so far.
    pub fn revision(&self) -> i64 {
        self.batch.current()
    }

    /// Releases the store to readers.
    pub fn finish(self) -> BatchOutcome {
        BatchOutcome {
            revision: self.batch.current(),
            events: self.events,
            unlisted: self.unlisted,
            prune: self.prune,
            alarm_applied: self.alarm_applied,
        }
    }

    fn check_alarms(&self, Request { command, bypasses_alarm, .. }: &Request) -> Result<(), Error> {
        let alarms = self.state.alarms();
        if command.touches_data() && alarms.is_active(AlarmType::Corrupt) {
            Err(Error::Corrupt)
        } else if command.grows() && alarms.is_active(AlarmType::Nospace) && !bypasses_alarm {
            Err(Error::NoSpace)
        } else {
            Ok(())
        }
    }

    fn done(&self) -> Response {
        Response::Done(self.batch.current())
    }

    /// Updates the leases' keys and collects the events for a write, then wraps its response.
    fn finish_write<R>(
        &mut self,
        written: Result<WriteResult<R>, Error>,
        response: fn(BudgetedResponse<R>) -> Response,
    ) -> Result<Response, Error> {
        let written = written?;
        let mut lessor = self.state.lessor();
        for change in &written.changes {
            if change.deleted || change.lease == 0 {
                lessor.detach(&change.key);
            } else {
                let key = Bytes::copy_from_slice(&change.key);
                // Only the state machine removes leases, so the write's lease check still holds.
                lessor
                    .attach(key, LeaseId(change.lease))
                    .expect("the write checked that the lease exists");
            }
        }
        drop(lessor);
        self.collect_events(&written.changes);
        for set in &self.unlisted {
            let mut lessor = self.state.lessor();
            // The transaction may have put a key again after deleting it.
            for key in set.keys().filter(|key| !self.batch.exists(key)) {
                _ = lessor.detach(&key);
            }
        }
        let held = written.held;
        written.response.map(|body| response(BudgetedResponse { response: body, held }))
    }

    fn collect_events(&mut self, changes: &[Change]) {
        self.events.extend(changes.iter().map(|change| self.batch.event(change)));
        if self.is_full() {
            self.unlisted = self.batch.take_unlisted();
        }
    }
}
