//! The components that the event loop, the checkpoint thread and request handlers all use.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};

use super::admission::Admission;
use super::availability::Availability;
use super::credentials::Credentials;
use super::health::{Contact, HealthState};
use super::inbox::Inbox;
use super::kubernetes::Cleanup;
use super::message::{Input, Proposal};
use super::repair_log::RepairLog;
use super::state::ReplicatedState;
use super::state::command::Command;
use super::state::request::Request;
use super::status::{Lifecycle, RaftStatus};
use super::storage::Storage;
use super::storage::snapshot::SnapshotReader;
use crate::data_dir::DataDir;
use crate::error::{Error, Fault, FaultKind, Remedy};
use crate::host::Host;
use crate::lease::Lessor;
use crate::memory::Reservation;
use crate::mvcc::watch::WatchHub;
use crate::pb::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use crate::raft::{Index, LogId, MemberId};

/// The client listeners that take relayed connections.
pub(super) struct RelayListeners {
    pub tls: Arc<crate::net::tls::TlsAcceptor>,
    /// Drains the connection from this address.
    pub drain: Box<dyn Fn(std::net::SocketAddr) + Send + Sync>,
}

/// One member's thread-safe components. Each synchronizes its own state.
pub(super) struct Shared {
    pub host: Host,
    pub storage: Arc<Storage>,
    pub state: ReplicatedState,
    pub hub: Arc<WatchHub>,
    pub inbox: Inbox,
    pub raft: RaftStatus,
    pub lifecycle: Lifecycle,
    pub admission: Admission,
    pub availability: Availability,
    /// Set once the client listeners accept connections.
    pub relay_listeners: OnceLock<RelayListeners>,
    pub request_ids: RequestIds,
    pub credentials: Credentials,
    pub repairs: RepairLog,
    pub health: HealthState,
    pub wal_progress: super::wal_progress::WalProgress,
}

/// Generates the ids that match an applied entry to the request that proposed it.
pub(super) struct RequestIds(AtomicU64);

impl RequestIds {
    /// Starts at a random id, so that the ids of different members and restarts do not collide.
    pub fn new(random: u64) -> RequestIds {
        RequestIds(AtomicU64::new(random | 1 << 63))
    }

    pub fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

impl Shared {
    pub fn member_id(&self) -> MemberId {
        MemberId(self.storage.identity().member_id)
    }

    pub fn lessor(&self) -> MutexGuard<'_, Lessor> {
        self.state.lessor()
    }

    /// The fault of this member after its removal from the cluster.
    pub fn removal_fault(&self) -> Fault {
        removal_fault(self.member_id(), self.storage.dirs())
    }

    /// Whether this member is a voter that knows no other member. Also true while the membership is
    /// still to be replayed from committed entries.
    pub fn is_single_member(&self) -> bool {
        let conf = self.state.members().conf_state();
        let awaits_replay = || conf.members().next().is_none() && self.raft.committed() > Index(0);
        conf.is_single_member(self.member_id()) || awaits_replay()
    }

    /// Checks that this member has the resources for a command that may add `growth` bytes to the
    /// store (`None` if it adds nothing). Raises the NOSPACE alarm if the quota is exceeded.
    ///
    /// The check is local. Once an entry is in the log, only replicated state decides its outcome.
    ///
    /// # Errors
    /// `NoSpace` or `TooManyRequests`.
    pub fn admit(&self, growth: Option<u64>) -> Result<(), Error> {
        let Some(cost) = growth else { return Ok(()) };
        if self.admission.exceeds_quota(cost) {
            self.raise_no_space();
            return Err(Error::NoSpace);
        }
        self.admission.check_resources(cost, || self.is_leader())
    }

    /// Like [`Shared::admit`], but a [`Cleanup`] put may use the reserve. Returns
    /// [`Request::bypasses_alarm`].
    pub fn admit_command(&self, command: &Command) -> Result<bool, Error> {
        let growth = command.growth();
        let admitted = self.admit(growth);
        if self.admission.admits_cleanup()
            && let (Command::Txn(txn), Some(cost)) = (command, growth)
            && let meets_alarm = (self.admission.exceeds_quota(cost)
                || self.state.alarms().is_active(AlarmType::Nospace))
            && (meets_alarm || admitted == Err(Error::NoSpace))
            && let Some(cleanup) = Cleanup::of(txn)
        {
            return self
                .admission
                .charge_cleanup(cleanup, cost, self.is_leader())
                .map(|()| meets_alarm);
        }
        admitted.map(|()| false)
    }

    /// Admits the values that `command` copies with `ignore_value`. Keep the result until it is
    /// applied.
    pub fn admit_copies(&self, command: &Command) -> Result<Option<Reservation>, Error> {
        let keys = command.copied_keys();
        if keys.is_empty() {
            return Ok(None);
        }
        let bytes = self.state.store.row_bytes(&keys);
        let reservation = self.admission.reserve_copies(bytes)?;
        self.admission.check_resources(bytes as u64, || self.is_leader())?;
        Ok(Some(reservation))
    }

    /// The last report of every other member.
    pub fn peer_contacts(&self) -> Vec<(MemberId, Contact)> {
        let conf = self.state.members().conf_state();
        let now = self.host.clock.now();
        conf.members()
            .filter(|id| *id != self.member_id())
            .map(|id| (id, self.health.members.contact(id, now)))
            .collect()
    }

    /// The last report of every other voter.
    pub fn other_voters(&self) -> Vec<Contact> {
        let conf = self.state.members().conf_state();
        self.peer_contacts()
            .into_iter()
            .filter(|(id, _)| conf.is_voter(*id))
            .map(|(_, contact)| contact)
            .collect()
    }

    fn is_leader(&self) -> bool {
        self.raft
            .leader()
            .map_or_else(|| self.is_single_member(), |leader| leader == self.member_id())
    }

    /// Stops the member if `fault`, from a read of its store, is corruption. Returns it for the
    /// caller's own error.
    pub fn on_read_fault(&self, fault: Fault) -> Fault {
        if fault.is_corruption() {
            self.inbox.push(Input::Fail(fault.leading_to(fault.cause()).into_corruption()));
        }
        fault
    }

    /// Starts a snapshot of the applied state. Only the event loop may call this.
    pub fn snapshot_reader(self: &Arc<Self>, applied: LogId) -> SnapshotReader {
        let shared = self.clone();
        let tokens = self.state.auth.read().tokens.to_snapshot(self.host.clock.now());
        SnapshotReader::new(
            self.state.view(applied),
            &tokens,
            Box::new(move |fault| shared.on_read_fault(fault)),
        )
    }

    /// Proposes the NOSPACE alarm for this member.
    fn raise_no_space(&self) {
        if self.state.alarms().is_active(AlarmType::Nospace)
            || !self.admission.claim_alarm_proposal()
        {
            return;
        }
        log::warn!(quota_bytes = self.admission.quota_bytes().unwrap_or(0); "store exceeds its quota: raising the NOSPACE alarm");
        self.propose_internal(Command::Alarm(AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: self.member_id().0,
            alarm: AlarmType::Nospace as i32,
        }));
    }

    /// Proposes a command that no client waits for. A full inbox drops it, so callers must retry.
    pub fn propose_internal(&self, command: Command) {
        let id = self.request_ids.next();
        let request = Request::internal(command);
        let data = request.encode(id);
        if let Err(error) =
            self.inbox.propose(Proposal { id, request, data, responder: None, accepted: None })
        {
            log::debug!(error:? = error; "internal proposal dropped");
        }
    }
}

/// The fault of a removed member. It starts with etcd's wording.
pub(super) fn removal_fault(member: MemberId, dirs: &DataDir) -> Fault {
    // Name the subdirectory: under systemd the data directory is a symlink, and deleting that
    // leaves the data in place.
    let cause = format!(
        "member {member} has been permanently removed from the cluster. The data-dir used by this member must be removed: \
         its store is {}",
        dirs.member.display()
    );
    Fault::of(FaultKind::Removed, cause).with_remedy(Remedy::Rejoin)
}
