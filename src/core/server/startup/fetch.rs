//! Repairs a member whose WAL is intact with the applied state of a peer, the *donor*. The member
//! keeps its id.
//!
//! # Safety
//!
//! Raft's promises are the term, the vote and the log, and the WAL holds all three. An applied
//! state holds only committed entries, so no leader and no quorum is needed. If the WAL holds the
//! state's last entry, it stays as it is. Otherwise the state replaces the log as a Raft snapshot
//! does, and the hard state carries over.
//!
//! An *outdated* member runs from an older copy of its files, and has forgotten what its id has
//! promised since. Each promise was made to a peer, so it asks all of them. It then takes a state
//! that covers the most up-to-date of their logs, and gives up its vote in the highest of their
//! terms.
//!
//! # Details
//!
//! The member takes the newest state that reaches the start of its WAL. It tells the peers that
//! this start is committed, because a donor may hold it unapplied.
//!
//! If the WAL holds the state's last entry, its later entries stay, so a lagging donor loses no
//! write. Otherwise a new WAL receives the hard state, the old WAL moves to `member/damaged`, and
//! the checkpoint is renamed. Of two WALs, the newer counts once it has a frame.
//!
//! If the newer disk of an outdated member returns, that is then the outdated one, and catches up
//! in the same way.
//!
//! If the others have a quorum, but no state of theirs is usable or the disk cannot hold a second
//! checkpoint beside a corrupt one, the member is replaced instead.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;

use super::own_log::{Fit, OwnLog};
use super::wait::{MAX_REPAIRS, MAX_REPAIRS_FOR_QUORUM, Obstacle, Survey, Waiter};
use crate::data_dir::Marker;
use crate::error::{Fault, FaultKind, Remedy, Verdict};
use crate::pb::peerpb::{Chunk, ChunkRequest, LogReport, PeerQuestion, RepairResponse};
use crate::raft::{HardState, LogId, MemberId, Term};
use crate::server::state::membership::Member;
use crate::server::storage::damaged::DamagedFiles;
use crate::server::storage::snapshot::{SnapshotCommit, SnapshotReceiver};
use crate::server::storage::{Storage, next_wal_number};
use crate::server::{progress, verdict};
use crate::wal::Wal;

/// How often a chunk is requested. The donor's checkpoint thread may be busy for longer than one
/// request may take.
const CHUNK_ATTEMPTS: usize = 12;
const CHUNK_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The delay after an interrupted transfer. It doubles, because each attempt may write most of the
/// store.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1800);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fetched {
    Installed,
    /// The other members have a quorum, but this repair is impossible: none has a usable state,
    /// or the disk cannot hold two checkpoints.
    NeedsReplacement,
}

/// Upper bounds on the promises that an outdated member has forgotten.
#[derive(Clone, Copy, Default)]
struct Forgotten {
    term: Term,
    last: LogId,
}

struct Fetcher<'a> {
    waiter: &'a Waiter<'a>,
    log: &'a OwnLog,
    is_outdated: bool,
    /// Once known, the bounds stay valid, because the member promises nothing while it waits.
    forgotten: Option<Forgotten>,
    retry_at: Duration,
    retry_delay: Duration,
}

/// A peer's verified state, beside the member's unchanged files.
struct Staged {
    storage: Arc<Storage>,
    commit: SnapshotCommit,
    /// The empty WAL that follows the state, unless the member's own WAL continues it.
    wal: Option<Wal>,
}

/// Waits for a donor, and installs its state.
pub(super) fn fetch(waiter: &Waiter<'_>, is_outdated: bool) -> Result<Fetched, Fault> {
    let Some(log) = &waiter.log else { return Ok(Fetched::NeedsReplacement) };
    let mut fetcher = Fetcher {
        waiter,
        log,
        is_outdated,
        forgotten: None,
        retry_at: Duration::ZERO,
        retry_delay: RETRY_DELAY,
    };
    waiter.run(|| fetcher.attempt())
}

impl Fetcher<'_> {
    fn attempt(&mut self) -> Result<Fetched, Obstacle> {
        let waiter = self.waiter;
        let survey = waiter.survey()?;
        let has_quorum = survey.leader().is_some();
        let own = self.log.identity.member_id;
        match survey.member(own) {
            Some(own) => waiter.check_is_dialed(&survey, own)?,
            None if survey.view.removed.contains(&own) => return Err(Obstacle::removed()),
            // The peer lags behind this member's addition, and so does not dial it.
            None => {}
        }
        if !self.is_outdated {
            waiter.check_repair_count(if has_quorum {
                MAX_REPAIRS
            } else {
                MAX_REPAIRS_FOR_QUORUM
            })?;
        } else if self.forgotten.is_none() {
            self.forgotten = Some(self.bound_promises(&survey)?);
        }
        let Some((donor, report)) = self.choose_donor(&survey)? else {
            return Ok(Fetched::NeedsReplacement);
        };
        // A replacement gains the space of the old checkpoint, if there is one.
        let may_replace =
            has_quorum && !self.is_outdated && !waiter.start.dirs.has(Marker::Discarded);
        let staged = match self.transfer(donor) {
            Err(Obstacle::Fault(fault)) if fault.is_no_space() && may_replace => {
                return Ok(Fetched::NeedsReplacement);
            }
            Err(Obstacle::Fault(fault)) if fault.is_no_space() => {
                return Err(Obstacle::Unavailable(format!("Its disk is full: {fault}")));
            }
            result => result?,
        };
        let applied = staged.commit.applied();
        // The files change from here on, so any error ends this start, and the next one reads them
        // again.
        self.install(staged, Term(report.term)).map_err(|fault| fault.leading_to(fault.cause()))?;
        log::warn!(donor:% = donor.id, applied:% = applied; "installed the state of a peer; this member keeps its id");
        Ok(Fetched::Installed)
    }

    fn bound_promises(&self, survey: &Survey) -> Result<Forgotten, Obstacle> {
        let mut bounds = Forgotten::default();
        // A learner may have been promoted since, unless it has never run.
        let others =
            survey.members.iter().filter(|other| other.id.0 != self.log.identity.member_id);
        for member in others.filter(|other| !other.learner || other.has_started()) {
            let Some((_, report)) = survey.peers.iter().find(|(peer, _)| peer.id == member.id)
            else {
                let why = format!(
                    "It needs its current disk, or a response from every member, and {} sends none",
                    member.id
                );
                return Err(self.waiter.unavailable(&why, &Remedy::RejoinOrRecover));
            };
            bounds = Forgotten {
                term: bounds.term.max(Term(report.term)),
                last: bounds.last.max(report.last().id()),
            };
        }
        Ok(bounds)
    }

    fn is_usable(&self, fit: Fit, applied: LogId) -> bool {
        matches!(fit, Fit::Continued | Fit::Supersedes)
            && self.forgotten.is_none_or(|forgotten| applied >= forgotten.last)
    }

    /// The peer with the newest usable state. `None` if not even the leader has one to offer.
    fn choose_donor<'s>(
        &self,
        survey: &'s Survey,
    ) -> Result<Option<(&'s Member, LogReport)>, Obstacle> {
        let reports = || survey.peers.iter().map(|(peer, report)| (peer, *report));
        let usable = reports()
            .filter(|(_, report)| self.is_usable(self.log.fit_of(report), report.applied().id()));
        if let Some(donor) = usable.max_by_key(|(_, report)| report.applied().index) {
            return Ok(Some(donor));
        }
        if reports().any(|(_, report)| self.log.fit_of(&report) == Fit::Conflicts) {
            return Err(verdict::fault(Verdict::Conflict).into());
        }
        if let Some(forgotten) = self.forgotten {
            return Err(Obstacle::Unavailable(format!(
                "No peer has applied entry {} yet",
                forgotten.last
            )));
        }
        // A leader that has restarted since its view may not have applied its log again.
        let is_current = |report: &LogReport| report.applied().index >= survey.view.applied;
        if survey
            .peers
            .iter()
            .any(|(peer, report)| survey.leader() == Some(peer) && is_current(report))
        {
            return Ok(None);
        }
        let why =
            format!("It needs a peer that has reached index {}", self.log.base().index.max(1));
        Err(self.waiter.unavailable(&why, &Remedy::StartOthers))
    }

    /// Fails if an earlier transfer makes another one pointless for now.
    fn check_may_retry(&self) -> Result<(), Obstacle> {
        let Waiter { start, cause, .. } = self.waiter;
        let failure = start.repairs.record().failed_transfer.clone();
        if let Some(failure) = failure.filter(|failure| start.would_fail_again(failure, cause)) {
            let error = failure.describe().unwrap_or_default();
            return Err(match failure.free_bytes {
                Some(_) => Fault::of(FaultKind::NoSpace, error).into(),
                None => Obstacle::Unavailable(format!("Its repair has failed: {error}")),
            });
        }
        match start.host.clock.now() < self.retry_at {
            true => Err(Obstacle::Unavailable("It pauses after an interrupted transfer".into())),
            false => Ok(()),
        }
    }

    fn transfer(&mut self, donor: &Member) -> Result<Staged, Obstacle> {
        self.check_may_retry()?;
        let Waiter { start, cause, .. } = self.waiter;
        let OwnLog { identity, number, .. } = *self.log;
        let storage = Arc::new(Storage::new(
            start.host.clone(),
            identity,
            start.dirs.clone(),
            start.db_options,
            start.wal_layout,
            number,
        ));
        storage.check_space_for_wal()?;
        start.repairs.record().is_copy = true;
        start.repairs.save()?;
        let request = ChunkRequest { transfer: start.host.random.next_u64(), offset: 0 };
        let first = self.request_chunk(donor, request)?;
        let applied = first.applied().id();
        let fit = self.log.fit(first.applied());
        if !self.is_usable(fit, applied) {
            return Err(Obstacle::Unavailable(format!("Member {} has restarted", donor.id)));
        }
        progress::report(&format!("repairing: receiving the state of member {}", donor.id));
        // A new WAL comes first, so that its failure wastes no transfer.
        let wal = (fit == Fit::Supersedes || self.is_outdated)
            .then(|| storage.create_next_wal(applied))
            .transpose()?;
        let commit = match self.receive(
            &storage,
            donor,
            request,
            first,
            if wal.is_some() { next_wal_number(number) } else { number },
        ) {
            Ok(commit) => commit,
            Err(Obstacle::Fault(fault)) => {
                start.repairs.record().failed_transfer = Some(start.failure(cause, Some(&fault)));
                start.repairs.save_or_warn();
                return Err(self.check_may_retry().err().unwrap_or(fault.into()));
            }
            Err(interruption) => {
                self.retry_at = start.host.clock.now() + self.retry_delay;
                self.retry_delay = (self.retry_delay * 2).min(RETRY_DELAY_MAX);
                return Err(interruption);
            }
        };
        Ok(Staged { storage, commit, wal })
    }

    fn request_chunk(&self, donor: &Member, request: ChunkRequest) -> Result<Chunk, Obstacle> {
        let io = self.waiter.io;
        let send = || {
            io.request(
                self.log.identity,
                donor,
                PeerQuestion { chunk: Some(request), ..PeerQuestion::default() }
                    .encode_to_vec()
                    .into(),
            )
        };
        let mut response = send();
        for _ in 1..CHUNK_ATTEMPTS {
            if response.is_err() && io.pause(CHUNK_RETRY_DELAY) {
                response = send();
            }
        }
        let failed = |why: &str| {
            Obstacle::Unavailable(format!("Member {} did not send its state: {why}", donor.id))
        };
        let response = RepairResponse::decode(response.map_err(|why| failed(&why))?);
        response
            .ok()
            .and_then(|response| response.chunk)
            .ok_or_else(|| failed("it has ended the transfer"))
    }

    /// Writes `chunk` and the following ones to a new checkpoint that names the WAL `wal_number`,
    /// and verifies it.
    fn receive(
        &self,
        storage: &Arc<Storage>,
        donor: &Member,
        mut request: ChunkRequest,
        mut chunk: Chunk,
        wal_number: u64,
    ) -> Result<SnapshotCommit, Obstacle> {
        let mut receiver = SnapshotReceiver::new(
            storage,
            chunk.applied().id(),
            None,
            self.waiter.start.lease_config.clone(),
        )?;
        while !chunk.data.is_empty() {
            receiver.write(&chunk.data)?;
            request.offset += chunk.data.len() as u64;
            chunk = self.request_chunk(donor, request)?;
        }
        Ok(receiver.verify(wal_number)?.1)
    }

    /// Keeps the old files, and switches to the new ones. After a crash at any point, one WAL holds
    /// every promise.
    fn install(&self, staged: Staged, donor_term: Term) -> Result<(), Fault> {
        let Staged { storage, commit, wal } = staged;
        let start = self.waiter.start;
        let damaged = DamagedFiles::of(start.host, start.dirs);
        damaged.keep_checkpoint()?;
        if let Some(mut wal) = wal {
            wal.activate(self.hard_state_after(commit.applied(), donor_term))?;
            damaged.set_wal_aside(self.log.number)?;
        }
        commit.run(&storage)?;
        if !self.is_outdated {
            start.repairs.record().replaced_at.push(start.host.clock.unix_time().as_secs());
        }
        start.repairs.save_or_warn();
        Ok(())
    }

    fn hard_state_after(&self, applied: LogId, donor_term: Term) -> HardState {
        let old = self.log.hard_state;
        let term =
            old.term.max(donor_term).max(applied.term).max(self.forgotten.unwrap_or_default().term);
        // An outdated member may have voted in this term. A vote for itself elects nobody, because
        // a campaign starts a new term.
        let abstention = self.is_outdated.then_some(MemberId(self.log.identity.member_id));
        HardState {
            term,
            vote: old.vote.filter(|_| term == old.term).or(abstention),
            commit: applied.index,
        }
    }
}
