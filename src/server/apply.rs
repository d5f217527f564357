//! The state machine: committed entries become revisions, leases, alarms and members, in log order.
//!
//! Always: the outcome of an entry follows from the log alone, so no clock, no random number and nothing local is asked, but for
//! the deadlines of leases, which are no part of the state. `Ok(Err(_))` is an answer, equal on every member; `Err(_)` ends the
//! process.

use std::sync::Arc;

use bytes::Bytes;

use super::command::Command;
use super::handle::Response;
use super::membership;
use super::state::ReplicatedState;
use crate::error::{Error, Fault};
use crate::host::Clock;
use crate::lease::LeaseId;
use crate::metrics;
use crate::mvcc::{Answer, Answered, Batch, Change, Event, Written};
use crate::pb::etcdserverpb::{AlarmType, LeaseGrantRequest};
use crate::raft::{ConfState, MemberId};

/// Applies entries, and remembers what a checkpoint has to hold besides rows.
#[derive(Default)]
pub(super) struct Applier {
    /// One of the [`Tables`](super::tables::Tables) changed since the last checkpoint.
    pub tables_changed: bool,
    /// Who the members are, or where, has changed since the links to them were told.
    pub peers_changed: bool,
}

/// One hold of the store, for a run of entries. The lessor is held for moments only: a write may wait for a row from a slow disk, and keepalives
/// go on meanwhile.
pub(super) struct Run<'a> {
    applier: &'a mut Applier,
    state: &'a ReplicatedState,
    clock: &'a dyn Clock,
    batch: Batch<'a>,
    events: Vec<Arc<Event>>,
    prune: bool,
    alarm_applied: bool,
}

/// What a run leaves to be done outside.
pub(super) struct Finished {
    pub events: Vec<Arc<Event>>,
    /// The store's revision.
    pub revision: i64,
    /// A compaction wants the index pruned.
    pub prune: bool,
    /// An alarm request was applied.
    pub alarm_applied: bool,
}

impl Applier {
    /// Begins a run of entries.
    pub fn run<'a>(&'a mut self, state: &'a ReplicatedState, clock: &'a dyn Clock) -> Run<'a> {
        Run { applier: self, state, clock, batch: state.store.batch(), events: Vec::new(), prune: false, alarm_applied: false }
    }

    /// Changes who the members are, and returns Raft's new view.
    pub fn conf_change(&mut self, state: &ReplicatedState, data: Bytes) -> Result<(ConfState, Result<Response, Error>), Fault> {
        let change = membership::Change::decode(data)?;
        let mut members = state.members();
        log::info!("{change}");
        let changed = members.change(change);
        if let Err(error) = &changed {
            log::warn!("not so: {error:?}");
        }
        self.tables_changed = true;
        self.peers_changed = true;
        Ok((members.conf_state(), changed.map(|()| Response::Members(members.list()))))
    }
}

impl Run<'_> {
    /// Applies one command. `is_heard`: somebody waits here for what it gives.
    pub fn apply(&mut self, command: Command, is_heard: bool) -> Answer<Response> {
        self.batch.is_heard = is_heard;
        if let Err(error) = self.refused(&command) {
            return Ok(Err(error));
        }
        match command {
            Command::Put(request) => {
                let written = self.batch.put(&request, &|id| self.state.lessor().contains(LeaseId(id)))?;
                Ok(self.settle(written, Response::Put))
            }
            Command::DeleteRange(request) => {
                let written = self.batch.delete_range(&request)?;
                Ok(self.settle(written, Response::DeleteRange))
            }
            Command::Txn(request) => {
                let written = self.batch.txn(&request, &|id| self.state.lessor().contains(LeaseId(id)))?;
                Ok(self.settle(written, Response::Txn))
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
                // Nobody hears that the lease is gone, and of a revision that still has its keys.
                let deleted = lessor.revoke(LeaseId(request.id)).map(|keys| self.batch.delete_keys(&keys));
                drop(lessor);
                Ok(deleted.map(|changes| {
                    metrics::LEASES_REVOKED.inc();
                    self.tell(&changes);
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
                Ok(Ok(self.done()))
            }
            Command::MemberUpdate(id, urls) => {
                self.applier.tables_changed = true;
                self.applier.peers_changed = true;
                let mut members = self.state.members();
                Ok(members.update(id, urls).map(|()| Response::Members(members.list())))
            }
            Command::SkipRevisions(request) => {
                self.batch.skip(request.count, request.at_least);
                if request.compact {
                    self.prune |= self.batch.compact(self.batch.current()).is_ok();
                }
                Ok(Ok(self.done()))
            }
        }
    }

    /// Lets readers in again.
    pub fn finish(self) -> Finished {
        Finished { revision: self.batch.current(), events: self.events, prune: self.prune, alarm_applied: self.alarm_applied }
    }

    fn refused(&self, command: &Command) -> Result<(), Error> {
        let alarms = self.state.alarms();
        if command.touches_data() && alarms.is_active(AlarmType::Corrupt) {
            Err(Error::Corrupt)
        } else if command.grows() && alarms.is_active(AlarmType::Nospace) {
            Err(Error::NoSpace)
        } else {
            Ok(())
        }
    }

    fn done(&self) -> Response {
        Response::Done(self.batch.current())
    }

    fn settle<R>(
        &mut self,
        written: Result<Written<R>, Error>,
        response: fn(Answered<R>) -> Response,
    ) -> Result<Response, Error> {
        let written = written?;
        let mut lessor = self.state.lessor();
        for change in &written.changes {
            if change.deleted || change.lease == 0 {
                lessor.detach(&change.key);
            } else {
                let key = Bytes::copy_from_slice(&change.key);
                // Leases end here and nowhere else, so what the write was checked for is still true.
                lessor.attach(key, LeaseId(change.lease)).expect("a lease that was there is there");
            }
        }
        drop(lessor);
        self.tell(&written.changes);
        let held = written.held;
        written.response.map(|answer| response(Answered { response: answer, held }))
    }

    fn tell(&mut self, changes: &[Change]) {
        self.events.extend(changes.iter().map(|change| self.batch.event(change)));
    }
}
