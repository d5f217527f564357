//! Collects the input of the health checks, and exchanges health reports with the other members.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Handle;
use super::integrity::Integrity;
use crate::error::Verdict;
use crate::metrics::{BACKUPS, BackupStatus, ConnectionWait, LOCAL_CLIENTS, RejectedClient};
use crate::mvcc::Usage;
use crate::net::tls::{Expiry, expiries};
use crate::pb::etcdserverpb::AlarmMember;
use crate::pb::peerpb::{HealthAnswer, Protection};
use crate::raft::{Index, MemberId};
use crate::server::availability::Absence;
use crate::server::health::{
    Contact, Figures, Filling, FreeSpace, HIGH_REVISION, InstalledRoster, K3sReport, Setup,
    SyncCounts, kept_files, unfinished_commands,
};
use crate::server::kubernetes::{
    has_api_server, has_kubernetes, has_revision_limit, stored_bootstrap,
};
use crate::server::message::Input;
use crate::server::repair_log::{History, PowerCut};
use crate::server::state::membership::Member;
use crate::server::{progress, verdict};

/// Longest wait for the [`Figures`]. With [`USAGE_PATIENCE`], it is well below a command's default
/// timeout of 5 s.
const FIGURES_PATIENCE: Duration = Duration::from_secs(2);
/// Longest wait for the space by key prefix. A later call gets the result of a slower measurement.
const USAGE_PATIENCE: Duration = Duration::from_secs(1);
/// The space by key prefix is measured again once the store's size has changed by one part in this
/// many.
const USAGE_TOLERANCE: u64 = 50;
/// A growing store is reported if it would be full within this time.
const FILLING_HORIZON: Duration = Duration::from_secs(2 * 3600);
/// How long after the start of this process an answer of the previous one may still arrive.
const MAX_ANSWER_DELAY: Duration = Duration::from_secs(1);

/// Everything that the health checks read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    /// This member's id.
    pub own: u64,
    pub leader: Option<u64>,
    pub members: Vec<MemberHealth>,
    /// Present while this member is out of service.
    pub absence: Option<Absence>,
    /// The member to which it then relays the clients of its host.
    pub relay_target: Option<String>,
    pub alarms: Vec<AlarmMember>,
    pub figures: Figures,
    /// How long the measurement of `figures` has been blocked. They are then from an earlier call,
    /// or zero.
    pub blocked_for: Option<Duration>,
    /// Measured only while space is short.
    pub usage: Option<Usage>,
    /// How long the current WAL write has been pending.
    pub sync_pending: Duration,
    /// Whether that has reached the request timeout.
    pub is_disk_stalled: bool,
    /// The syncs of the last ten minutes.
    pub recent_syncs: SyncCounts,
    pub history: History,
    /// The power cut that this start found, and the time since.
    pub power_cut: Option<(PowerCut, Duration)>,
    /// Why the last scrub could not run.
    pub scrub_error: Option<String>,
    pub integrity: Integrity,
    /// `None` if no backups are scheduled.
    pub backups: Option<BackupStatus>,
    pub certificates: Vec<Expiry>,
    pub rejected_client: Option<RejectedClient>,
    pub connection_wait: Option<ConnectionWait>,
    pub setup: Setup,
    /// The wall clock, in Unix seconds.
    pub now: u64,
}

/// A member, and this member's knowledge of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberHealth {
    pub id: u64,
    /// Empty until an added member has started.
    pub name: String,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
    pub contact: Contact,
}

impl Health {
    pub fn voters(&self) -> impl Iterator<Item = &MemberHealth> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// The number of voters that can help to commit a write.
    pub fn working_voters(&self) -> usize {
        self.voters().filter(|voter| voter.contact.is_working()).count()
    }

    /// How many more voters may fail before the quorum is lost.
    pub fn failure_tolerance(&self) -> usize {
        self.working_voters().saturating_sub(self.voters().count() / 2 + 1)
    }
}

impl MemberHealth {
    /// The name, or the id in hex if there is none.
    pub fn label(&self) -> String {
        if self.name.is_empty() { format!("{:x}", self.id) } else { self.name.clone() }
    }
}

/// Most bytes of unsaved rows that a status request reads. More than that count as unsaved work.
const MAX_INSPECTED_BYTES: u64 = 1 << 20;

impl Handle {
    /// Collects this member's health. Blocks for at most three seconds, whatever the disk and the
    /// event loop do.
    pub(crate) fn health(&self) -> Health {
        let state = &self.shared.health;
        let server = self.clone();
        let blocked_for = state.figures.refresh(FIGURES_PATIENCE, move || server.figures()).err();
        let figures = state.figures.latest().unwrap_or_default();
        let is_short_of_space =
            figures.is_near_quota() || figures.is_disk_low() || figures.is_memory_full;
        let usage =
            if is_short_of_space && blocked_for.is_none() { self.usage(&figures) } else { None };
        let scrubs = state.scrubs().clone();
        let mut history = self.shared.repairs.record().history.clone();
        history.last_scrub = scrubs.last_passed;
        let clock = &self.shared.host.clock;
        Health {
            own: self.member_id().0,
            leader: self.leader().map(|leader| leader.0),
            members: self
                .members()
                .into_iter()
                .map(|member| self.member_health(member, &figures))
                .collect(),
            absence: self.absence(),
            relay_target: progress::relay_target(),
            alarms: self.alarms(),
            figures,
            blocked_for,
            usage,
            sync_pending: self.sync_pending_for(),
            is_disk_stalled: self.disk_stall().is_some(),
            recent_syncs: state.syncs.counts(),
            history,
            power_cut: state
                .power_cut
                .map(|(power_cut, at)| (power_cut, clock.now().saturating_sub(at))),
            scrub_error: scrubs.error,
            integrity: self.integrity(),
            backups: BACKUPS.status(),
            certificates: expiries(),
            rejected_client: LOCAL_CLIENTS.rejected(Instant::now()),
            connection_wait: ConnectionWait::last(),
            setup: state.setup.clone(),
            now: clock.unix_time().as_secs(),
        }
    }

    /// The committed and the applied index. Waits for nothing.
    pub(crate) fn raft_indexes(&self) -> (Index, Index) {
        (self.shared.raft.committed(), self.shared.raft.applied())
    }

    fn member_health(&self, member: Member, figures: &Figures) -> MemberHealth {
        let mut contact =
            self.shared.health.members.contact(member.id, self.shared.host.clock.now());
        if member.id == self.member_id() {
            let own = self.health_answer();
            contact = Contact {
                silence: Duration::ZERO,
                has_answered: true,
                version: Some(own.version),
                lag_entries: contact.lag_entries.or(Some(0)),
                is_disk_stalled: own.is_disk_stalled,
                is_disk_full: figures.is_disk_full,
                protection: own.protection,
                uncommitted: own.uncommitted,
                ..contact
            };
        }
        MemberHealth {
            id: member.id.0,
            name: member.name,
            client_urls: member.client_urls,
            is_learner: member.learner,
            contact,
        }
    }

    /// May block on the disk. `None` after a store error, which ends the process.
    fn figures(&self) -> Option<Figures> {
        let status = self.status().ok()?;
        let dirs = [self.shared.storage.data_dir(), self.shared.storage.wal_root()];
        let is_disk_full = self.shared.admission.is_disk_full();
        let store = &self.shared.state.store;
        let has_limit =
            if store.current() >= HIGH_REVISION { has_revision_limit(store) } else { Ok(None) };
        let roster = self.shared.health.setup.is_managed.then(InstalledRoster::read).flatten();
        // Behind NAT, the others reach this member at an address that its board does not have.
        let is_reached = self.shared.health.members.is_reached(self.shared.host.clock.now());
        let is_work_saved = BACKUPS.status().map_or(Ok(false), |backups| {
            let known = backups.deferred.map_or(backups.saved_revision, |span| span.through);
            self.has_only_ephemeral_rows(&mut store.snapshot(), known, MAX_INSPECTED_BYTES)
        });
        let mut figures = Figures {
            store: self.store_stats(),
            db_bytes: status.db_bytes,
            db_in_use_bytes: status.db_in_use_bytes,
            quota_bytes: status.quota_bytes,
            wal_bytes: self.wal_bytes(),
            errors: status.errors,
            disk: dirs
                .into_iter()
                .filter_map(|dir| FreeSpace::of(dir.to_owned()))
                .min_by_key(|disk| disk.free_bytes),
            is_disk_full,
            is_memory_full: !is_disk_full && self.shared.admission.shortage().is_some(),
            filling: self.filling(),
            kept_files: Vec::new(),
            written: self.written(),
            // A Raft snapshot can interrupt that read, which is no fault of the disk.
            is_work_saved: is_work_saved.unwrap_or(false),
            has_api_server: has_api_server(store)
                .map_err(|fault| self.shared.on_read_fault(fault))
                .ok()?,
            has_kubernetes: has_kubernetes(store)
                .map_err(|fault| self.shared.on_read_fault(fault))
                .ok()?,
            is_auth_enabled: self.auth_enabled(),
            bootstrap_key: stored_bootstrap(store)
                .map_err(|fault| self.shared.on_read_fault(fault))
                .ok()?
                .map(|data| data.key),
            k3s: self.shared.health.setup.is_service.then(K3sReport::read).flatten(),
            unfinished: if self.shared.health.setup.is_service {
                unfinished_commands()
            } else {
                Vec::new()
            },
            moved: roster.as_ref().filter(|_| !is_reached).and_then(InstalledRoster::moved),
            roster,
            has_revision_limit: has_limit.map_err(|fault| self.shared.on_read_fault(fault)).ok()?,
        };
        if let Some(disk) = figures.disk.as_ref().filter(|_| figures.is_disk_low()) {
            // A directory on another device may be a network mount that hangs.
            let backups = self
                .shared
                .health
                .setup
                .backup_dir
                .as_deref()
                .filter(|_| BACKUPS.status().is_some_and(|status| status.shares_device));
            figures.kept_files = kept_files(self.shared.storage.dirs(), backups, &disk.dir);
        }
        Some(figures)
    }

    /// May block on the disk.
    fn filling(&self) -> Option<Filling> {
        let rate = self.shared.health.growth.rate();
        let (time_left, limit) = self
            .shared
            .admission
            .time_left(rate)
            .filter(|(left, _)| !left.is_zero() && *left < FILLING_HORIZON)?;
        let writer = self
            .shared
            .state
            .store
            .busiest_writer()
            .map_err(|fault| self.shared.on_read_fault(fault))
            .ok()?;
        Some(Filling { bytes_per_sec: rate.stored, limit, time_left, writer })
    }

    /// The space by key prefix, unless it is outdated and cannot be measured in time.
    fn usage(&self, figures: &Figures) -> Option<Usage> {
        let sampled = &self.shared.health.usage;
        let is_current = |(_, then): &(Usage, Figures)| {
            then.db_in_use_bytes.abs_diff(figures.db_in_use_bytes)
                <= figures.db_in_use_bytes / USAGE_TOLERANCE
                && then.store.keys.abs_diff(figures.store.keys)
                    <= figures.store.keys / USAGE_TOLERANCE as usize
        };
        if !sampled.latest().as_ref().is_some_and(is_current) {
            let shared = self.shared.clone();
            let before = figures.clone();
            let measure = move || Some((shared.state.store.usage(), before));
            // A slow measurement continues, and serves a later call.
            let _ = sampled.refresh(USAGE_PATIENCE, measure);
        }
        sampled.latest().filter(is_current).map(|(usage, _)| usage)
    }

    /// This member's report to another. It waits for no I/O, because the network thread calls it.
    pub(super) fn health_answer(&self) -> HealthAnswer {
        let (committed, applied) = self.raft_indexes();
        let is_leader = self.leader() == Some(self.member_id());
        HealthAnswer {
            uncommitted: if is_leader {
                self.shared.health.commits.report(committed, self.shared.host.clock.now())
            } else {
                None
            },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            committed: committed.0,
            applied: applied.0,
            is_disk_stalled: self.disk_stall().is_some(),
            is_disk_full: self.shared.admission.was_disk_full(),
            can_send_state: self.shared.repairs.record().unrepaired().is_none(),
            requester_silence_ms: None,
            is_unavailable: !self.can_stand_in(),
            cannot_dial_leader: self.cannot_dial_leader(),
            has_headroom: self.shared.admission.had_headroom()
                && !self.shared.admission.is_nearly_backlogged(),
            used_bytes: self.used_bytes(),
            mean_sync_us: self.shared.health.syncs.counts().mean_us(),
            campaign_term: Some(self.shared.raft.campaign_term().0),
            protection: Some(Protection::own(&self.shared.health.setup)),
            defrag: self.shared.health.defrag.load(Ordering::Relaxed),
            unix_time: Some(self.shared.host.clock.unix_time().as_secs()),
        }
    }

    /// Stops this member if `answer` shows that the peers reach another process under its id: that
    /// id has answered since this process started, `uptime` ago, but this process has never been
    /// asked.
    pub(in crate::server) fn check_is_not_a_clone(&self, answer: &HealthAnswer, uptime: Duration) {
        let has_answered = answer
            .requester_silence_ms
            .is_some_and(|ms| Duration::from_millis(ms) + MAX_ANSWER_DELAY < uptime);
        if has_answered && !self.shared.health.members.was_asked() {
            self.shared.inbox.push(Input::Fail(verdict::fault(Verdict::Clone)));
        }
    }

    /// Starts a round of health questions. Returns the members to ask, each of which needs a call
    /// of [`Handle::on_health_answer`], and the index up to which they should have applied. Unless
    /// the round `is_regular`, only members that have never answered are asked.
    pub(in crate::server) fn start_health_round(&self, is_regular: bool) -> (Vec<MemberId>, u64) {
        let tracker = &self.shared.health.members;
        let own = self.member_id();
        let mut members: Vec<MemberId> = self.members().iter().map(|member| member.id).collect();
        let now = self.shared.host.clock.now();
        tracker.set_members(&members, now);
        let committed = tracker.committed().max(self.shared.raft.committed().0);
        if is_regular {
            self.on_health_answer(own, Some(self.health_answer()), committed);
            self.shared
                .admission
                .set_spare_quorum(self.shared.availability.peers().have_spare_quorum);
        } else {
            members.retain(|member| !tracker.contact(*member, now).has_answered);
        }
        members.retain(|member| *member != own && tracker.claim_question(*member));
        (members, committed)
    }

    /// Records the answer of `member`, or that there is none.
    pub(in crate::server) fn on_health_answer(
        &self,
        member: MemberId,
        answer: Option<HealthAnswer>,
        committed: u64,
    ) {
        self.shared.health.members.on_answer(
            member,
            answer,
            committed,
            self.shared.host.clock.now(),
        );
    }
}
