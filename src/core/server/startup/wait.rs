//! The loop in which a member that cannot start polls its peers. It reports its state, and writes
//! nothing while it waits.
//!
//! At least every 2 s, the member asks its peers for their logs (`docs/internals/formats.md`), and
//! sends them its state and last index. Its peer listeners serve `GET /waiting` (JSON with `state`,
//! `lastIndex` and `text`) to `cluster recover`, and `DELETE /waiting`, which lifts the verdict
//! `rival`, to `cluster rejoin`. Its client listeners stay silent, because a gRPC client sends
//! requests to any endpoint that completes a handshake. The clients of its own host are relayed
//! (`relay/mod.rs`).
//!
//! Before a repair, a peer must have dialed this process under the member's id. A clone at another
//! address therefore neither evicts nor impersonates the original, whatever release the peers run.

use std::time::Duration;

use prost::Message;

use super::context::{Startup, StartupIo};
use super::own_log::OwnLog;
use crate::error::{Fault, FaultKind, Remedy};
use crate::pb::peerpb::{ClusterState, LogQuery, LogReport, PeerQuestion, RepairResponse};
use crate::raft::{Index, MemberId};
use crate::server::health::Setup;
use crate::server::offline::reached_index;
use crate::server::progress;
use crate::server::state::membership::Member;
use crate::server::storage::{WAL_NUMBERS, wal_dir};
use crate::server::waiting::{WaitReport, WaitState};
use crate::transport::LogThrottle;
use crate::wal::{Identity, Wal};

/// Most repairs from the peers within [`RECENT_DAYS`](crate::server::repair_log::RECENT_DAYS).
pub(super) const MAX_REPAIRS: usize = 3;
/// The same limit if nothing serves without this member, so that even a failing disk is needed.
pub(super) const MAX_REPAIRS_FOR_QUORUM: usize = 10;
/// The delay between two polls. It is a tenth of the time waited, within these bounds.
const POLL_DELAY: Duration = Duration::from_millis(250);
const POLL_DELAY_MAX: Duration = Duration::from_secs(2);
/// How often the same reason for waiting is logged.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(3600);

/// Why an attempt has not ended the wait.
pub(super) enum Obstacle {
    /// The reason why the member has to wait, as one or more sentences.
    Unavailable(String),
    /// No retry can succeed, for this reason.
    Refused(String, Remedy),
    Fault(Fault),
}

impl Obstacle {
    pub fn removed() -> Obstacle {
        Obstacle::Refused("this member is no longer in the cluster".into(), Remedy::Rejoin)
    }
}

impl From<Fault> for Obstacle {
    fn from(fault: Fault) -> Obstacle {
        Obstacle::Fault(fault)
    }
}

/// The result of one poll.
pub(super) struct Survey {
    /// The leader's view, or else the newest.
    pub view: ClusterState,
    /// The members in that view.
    pub members: Vec<Member>,
    /// The other members that have responded, with their logs.
    pub peers: Vec<(Member, LogReport)>,
}

impl Survey {
    /// The leader, if the other members have a quorum.
    pub fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|member| self.view.is_certain && member.id.0 == self.view.told_by)
    }

    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == MemberId(id))
    }
}

/// A member that needs its peers or its operator in order to start.
pub(super) struct Waiter<'a> {
    pub start: &'a Startup<'a>,
    pub io: &'a dyn StartupIo,
    /// The defect or the verdict.
    pub cause: &'a Fault,
    /// `None` if the WAL is corrupt.
    pub log: Option<OwnLog>,
    /// The member had applied the entries up to this index.
    pub reached: Index,
    report: WaitReport,
}

impl<'a> Waiter<'a> {
    pub fn new(
        start: &'a Startup<'a>,
        io: &'a dyn StartupIo,
        state: WaitState,
        cause: &'a Fault,
    ) -> Result<Waiter<'a>, Fault> {
        let log = OwnLog::read(start)?;
        let reached = reached_index(&start.dirs.db)?;
        let last_seen = || {
            WAL_NUMBERS
                .into_iter()
                .map(|number| Wal::last_seen(&wal_dir(&start.dirs.wal, number)))
                .fold(reached, Index::max)
        };
        let last_index =
            log.as_ref().map_or_else(last_seen, |log| reached.max(log.last().id().index)).0;
        Ok(Waiter { start, io, cause, log, reached, report: WaitReport { state, last_index } })
    }

    /// The member that the files belong to. Both ids are 0 if no file tells.
    pub fn identity(&self) -> Identity {
        let recorded = self.start.repairs.record().identity();
        self.log.as_ref().filter(|_| recorded.member_id == 0).map_or(recorded, |log| log.identity)
    }

    /// Repeats `attempt` until it succeeds or is refused.
    pub fn run<T>(&self, mut attempt: impl FnMut() -> Result<T, Obstacle>) -> Result<T, Fault> {
        let clock = &self.start.host.clock;
        let since = clock.now();
        let throttle = LogThrottle::default();
        let cause = self.cause.leading_to(self.cause.cause());
        self.start.publish(Some(self.report));
        progress::report(&format!("this member {}", self.report));
        let result = loop {
            let status = match attempt() {
                Ok(done) => break Ok(done),
                Err(Obstacle::Unavailable(why)) => format!("{}. {why}", self.report),
                Err(Obstacle::Refused(why, remedy)) => {
                    break Err(cause
                        .and(&format!("It was not repaired: {why}"))
                        .with_remedy(remedy));
                }
                Err(Obstacle::Fault(fault)) => break Err(fault),
            };
            progress::report(&format!("this member {status}"));
            if throttle.should_log(&status, LOG_INTERVAL, clock.now()) {
                log::warn!("this member {status}");
            }
            if !self
                .io
                .pause((clock.now().saturating_sub(since) / 10).clamp(POLL_DELAY, POLL_DELAY_MAX))
            {
                let kind = match self.report.state {
                    WaitState::CorruptCheckpoint | WaitState::CorruptWal => {
                        FaultKind::RepairInterrupted
                    }
                    WaitState::Verdict(verdict) => FaultKind::Held(verdict),
                    WaitState::Empty | WaitState::UnusableDisk => cause.kind(),
                };
                break Err(cause.and(&format!("This member {status}")).with_kind(kind));
            }
        };
        self.start.publish(None);
        result
    }

    /// The obstacle `why`, with the operator's next step.
    pub fn unavailable(&self, why: &str, remedy: &Remedy) -> Obstacle {
        Obstacle::Unavailable(format!(
            "{why}. {}",
            remedy.describe(Setup::of(self.start.config).installation())
        ))
    }

    /// Asks the peers for the membership and their logs, and tells them that this member waits.
    pub fn survey(&self) -> Result<Survey, Obstacle> {
        let own = self.identity();
        let mut urls = self.start.peer_urls();
        urls.extend(
            self.start
                .repairs
                .record()
                .abandoned
                .iter()
                .flat_map(|member| member.peer_urls.clone()),
        );
        let is_own = |view: &ClusterState| [0, view.cluster_id].contains(&own.cluster_id);
        let (views, failure) = self.io.views(&urls, &|view| view.is_certain && is_own(view), None);
        let view = match views
            .into_iter()
            .max_by_key(|view| (is_own(view), view.is_certain, view.applied))
        {
            Some(view) if is_own(&view) => view,
            Some(view) => {
                return Err(self.unavailable(
                    &format!("Its peers belong to another cluster, {:x}", view.cluster_id),
                    &Remedy::Rejoin,
                ));
            }
            None => {
                return Err(self.unavailable(
                    &format!("No peer responds ({})", failure.why),
                    &Remedy::StartOthers,
                ));
            }
        };
        let members: Vec<Member> = view.members.iter().cloned().map(Member::from).collect();
        let is_admitted = own.member_id != 0 && !view.removed.contains(&own.member_id);
        let others: Vec<Member> = members
            .iter()
            .filter(|member| is_admitted && member.id.0 != own.member_id)
            .cloned()
            .collect();
        let request = PeerQuestion { log: Some(self.query()), ..PeerQuestion::default() };
        let responses = self.io.broadcast(own, &others, request.encode_to_vec().into());
        let peers = others.into_iter().zip(responses).filter_map(|(member, response)| {
            let report = RepairResponse::decode(response.ok()?).ok()?.log?;
            report.is_in_range().then_some((member, report))
        });
        Ok(Survey { view, members, peers: peers.collect() })
    }

    fn query(&self) -> LogQuery {
        let WaitReport { state, last_index } = self.report;
        let commit_index = self.log.as_ref().map_or(0, |log| log.hard_state.commit.0);
        // A member with a verdict may have another history, whose commits say nothing about the
        // peers' logs.
        let base = self
            .log
            .as_ref()
            .map(OwnLog::base)
            .filter(|base| state == WaitState::CorruptCheckpoint && base.index <= commit_index);
        LogQuery { state: state.name().to_owned(), last_index, commit_index, base }
    }

    /// Fails unless this process is where the peers look for `member`. Otherwise it may be a clone,
    /// whose repair would evict or impersonate the original.
    pub fn check_is_dialed(&self, survey: &Survey, member: &Member) -> Result<(), Obstacle> {
        if self
            .io
            .is_dialed(Identity { cluster_id: survey.view.cluster_id, member_id: member.id.0 })
        {
            return Ok(());
        }
        Err(Obstacle::Unavailable(format!(
            "No peer has reached it at {} yet. If that persists, its data directory was copied from another machine, or its \
             address has changed and needs `member update`",
            member.peer_urls.join(",")
        )))
    }

    /// Fails if the member has been repaired from its peers `limit` times recently. Further repairs
    /// would hide a failing disk.
    pub fn check_repair_count(&self, limit: usize) -> Result<(), Obstacle> {
        let Some(why) = self.start.repaired_too_often(limit) else { return Ok(()) };
        Err(Obstacle::Refused(why, Remedy::ReplaceDisk(self.start.config.name.clone())))
    }
}
