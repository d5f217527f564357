//! Decides, without writing anything, which entries of etcd's log a conversion applies and which it
//! copies.
//!
//! etcd does not sync its commit index when nothing else changes, so acknowledged writes lie above
//! it. No entry is therefore dropped.
//!
//! - Entries up to the higher of the commit index and the consistent index are applied to the new
//!   checkpoint.
//! - While the member is the sole voter, so is the next entry: no other member can be elected and
//!   replace it.
//! - The rest is copied to the new WAL, uncommitted, and the first election settles it. An
//!   acknowledged entry is on a majority, so the new leader has it (Leader Completeness, Raft paper
//!   §5.4). With `--force-new-cluster`, startup commits all of it.
//!
//! A member with peers also copies up to 5,000 committed entries or 4 MiB, so that a member that
//! lags needs no Raft snapshot.
//!
//! A directory from `etcdutl snapshot restore` on which etcd has not run is treated as
//! `bramble snapshot restore` would treat the snapshot: it gets the same log position and no
//! alarms, so the members of one cluster may use either tool. If etcd has run on some members of
//! such a cluster but not on this one, the positions disagree. The member then never passes the
//! hash check, and has to be removed and added again.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;

use super::database::{self, Version};
use super::log::Log;
use super::members::{self, ConfChange};
use super::request::{Ambiguity, Body, Request, Rules};
use super::v2;
use super::v2_keys::UserKeys;
use crate::bbolt::Database;
use crate::error::Fault;
use crate::host::unix_time;
use crate::raft::{Entry, Index, LogId, MemberId, Term};
use crate::server::{Change, Membership};

/// Most committed entries that are copied, and their bytes. They spare a lagging member a Raft
/// snapshot.
const CATCHUP_ENTRIES: usize = 5000;
const CATCHUP_BYTES: usize = 4 << 20;

/// The log positions of a conversion. `kept` and `base` are at most `committed`, which is at most
/// `last`.
pub struct Plan {
    /// The last entry that the database includes.
    pub base: LogId,
    /// The membership at `base`.
    pub base_members: Membership,
    /// The entries after this one are copied to the new WAL.
    pub kept: LogId,
    /// The last entry that is known to be committed. The new checkpoint includes it.
    pub committed: LogId,
    pub last: LogId,
    /// The membership at `last`.
    pub members: Membership,
    /// Whether there is another member at `committed` or at `last`.
    pub has_peers: bool,
    /// The entries above `base` that add a learner beyond the limit. etcd refuses those when it
    /// applies them, and Bramble before it proposes them, so they become no-ops.
    pub refused: BTreeSet<Index>,
    /// Bytes of the entries above `base`.
    pub tail_bytes: u64,
    /// `etcdutl snapshot restore` created the directory, and etcd has not run on it.
    pub is_fresh_restore: bool,
}

/// The inputs of [`Plan::make`].
pub struct Inputs<'a> {
    pub database: &'a Database,
    pub log: &'a Log,
    pub snap_dir: &'a Path,
    pub rules: &'a Rules,
    /// `--max-learners`, which etcd has from 3.6 on.
    pub max_learners: usize,
}

impl Plan {
    /// Reads the entries that the conversion depends on.
    ///
    /// # Errors
    /// If the log and the database do not fit together, or hold something that cannot be converted.
    pub fn make(inputs: &Inputs<'_>) -> Result<Plan, Fault> {
        let log = inputs.log;
        // etcd's first election raises the term.
        let is_fresh_restore =
            log.hard_state.term == Term(1) && log.snapshots.last() == Some(&log.last());
        let base = if is_fresh_restore { log.last() } else { find_base(inputs)? };
        let (start, store, members_at) = if is_fresh_restore || inputs.rules.version < Version::V3_6
        {
            // A restore logs one entry per member.
            let (start, store) =
                if is_fresh_restore { Default::default() } else { newest_v2_store(inputs)? };
            (start, store, start.index)
        } else {
            let from = Index(base.index.0.saturating_sub(CATCHUP_ENTRIES as u64))
                .max(log.first_index().unwrap_or_default());
            let start = log.id_at(base.index).and(log.id_at(from)).unwrap_or(base);
            (
                start,
                v2::Store {
                    membership: members::read_buckets(inputs.database)?,
                    ..Default::default()
                },
                base.index,
            )
        };
        let plan = Plan {
            base,
            base_members: store.membership.clone(),
            kept: start,
            committed: start,
            last: base,
            members: store.membership,
            has_peers: false,
            refused: BTreeSet::new(),
            tail_bytes: 0,
            is_fresh_restore,
        };
        let committed_members = plan.members.clone();
        let user_keys = store.user_keys;
        let mut planner = Planner {
            inputs,
            plan,
            members_at,
            committed_members,
            user_keys,
            catchup: VecDeque::new(),
            catchup_bytes: 0,
        };
        log.read(start.index, &mut |entry| planner.visit(entry))?;
        planner.finish()
    }
}

/// Finds the last entry that the database includes, and checks that the log continues it.
fn find_base(Inputs { database, log, .. }: &Inputs<'_>) -> Result<LogId, Fault> {
    let index = database::consistent_index(database)?;
    let last = log.last();
    let commit = log.hard_state.commit;
    if !log.continues(index) {
        return Err(Fault::new(format!(
            "entries after {index}, where the database ends, are missing from the WAL"
        )));
    }
    if commit > last.index.max(index) {
        return Err(Fault::new(format!(
            "the WAL is corrupt: it ends at entry {}, but {commit} was committed",
            last.index
        )));
    }
    let snapshot = log.snapshots.iter().copied().find(|snapshot| snapshot.index == index);
    match log.id_at(index).or(snapshot) {
        Some(base) => Ok(base),
        None if index == Index(0) => Ok(LogId::default()),
        None if index < last.index || log.may_be_truncated => Err(Fault::new(format!(
            "the WAL is truncated: it lacks entry {index}, which the database includes"
        ))),
        // etcd may apply a committed entry before it has written that entry to its own WAL.
        None => Ok(LogId {
            index,
            term: database::consistent_term(database)?
                .unwrap_or(log.hard_state.term)
                .max(last.term),
        }),
    }
}

/// Finds the newest v2 store that is readable and that the log continues, as etcd does, and the
/// last entry that it includes.
fn newest_v2_store(Inputs { log, snap_dir, .. }: &Inputs<'_>) -> Result<(LogId, v2::Store), Fault> {
    let mut first_fault = None;
    // A snapshot from the leader can be ahead of the log, and no older state then leads up to it.
    let reaches_newest = log.snapshots.last().is_none_or(|newest| newest.index <= log.last().index);
    let candidates = log.snapshots.iter().rev().take(if reaches_newest { usize::MAX } else { 1 });
    for last in candidates.filter(|last| last.index > Index(0) && log.continues(last.index)) {
        match v2::Store::read(snap_dir, *last) {
            Ok(store) => return Ok((*last, store)),
            Err(fault) => _ = first_fault.get_or_insert(fault),
        }
    }
    match first_fault {
        _ if reaches_newest && log.continues(Index(0)) => Ok(Default::default()),
        Some(fault) => Err(fault),
        None => Err(Fault::new(
            "the membership is unknown: the WAL neither starts at entry 1 nor names a snapshot",
        )),
    }
}

/// Builds a [`Plan`] from the entries in order.
struct Planner<'a> {
    inputs: &'a Inputs<'a>,
    plan: Plan,
    /// The index at which the initial membership holds.
    members_at: Index,
    /// The membership at `plan.committed`.
    committed_members: Membership,
    user_keys: UserKeys,
    /// The committed entries after `plan.kept`, and their sizes.
    catchup: VecDeque<(LogId, usize)>,
    catchup_bytes: usize,
}

impl Planner<'_> {
    fn visit(&mut self, entry: Entry) -> Result<(), Fault> {
        let bytes = entry.data.len();
        let request = Request::decode(entry)?;
        let id = request.id;
        if id.index > self.plan.base.index {
            if let Some(Ambiguity::Always(request)) = request.ambiguity(self.inputs.rules) {
                return Err(ambiguous(id, request));
            }
            (self.plan.last, self.plan.tail_bytes) = (id, self.plan.tail_bytes + bytes as u64);
        }
        let is_committed = self.is_committed(id);
        if is_committed {
            self.plan.committed = id;
            self.extend_catchup(&request, bytes);
        }
        if id.index > self.members_at {
            self.apply(request)?;
        }
        if id.index == self.plan.base.index.min(self.inputs.log.last().index) {
            self.plan.base_members.clone_from(&self.plan.members);
        }
        if is_committed {
            self.committed_members.clone_from(&self.plan.members);
        }
        Ok(())
    }

    /// The stored commit index lags behind acknowledged writes. A sole voter's next entry is
    /// committed nevertheless: no other member can become leader and replace it.
    fn is_committed(&self, id: LogId) -> bool {
        let follows_committed = id.index.0 == self.plan.committed.index.0 + 1;
        let is_sole_voter = || self.plan.members.voters().map(|voter| voter.id).eq([self.own()]);
        id.index <= self.inputs.log.hard_state.commit.max(self.plan.base.index)
            || follows_committed && is_sole_voter()
    }

    fn extend_catchup(&mut self, request: &Request, bytes: usize) {
        self.catchup.push_back((request.id, bytes));
        self.catchup_bytes += bytes;
        // The state before an entry at or below the base is unknown, so such an entry is copied
        // only if its effect is certain. Hashing a password is too slow to do for that purpose.
        let is_barrier = request.id.index <= self.plan.base.index
            && (added_learner(request).is_some()
                || request.ambiguity(self.inputs.rules).is_some()
                || request.plain_password(self.inputs.rules).is_some());
        while (is_barrier
            || self.catchup.len() > CATCHUP_ENTRIES
            || self.catchup_bytes > CATCHUP_BYTES)
            && let Some((id, bytes)) = self.catchup.pop_front()
        {
            (self.plan.kept, self.catchup_bytes) = (id, self.catchup_bytes - bytes);
        }
    }

    /// Applies an entry to the membership and the v2 keys. An invalid change is logged too, and
    /// both programs ignore it.
    fn apply(&mut self, request: Request) -> Result<(), Fault> {
        if let Some(learner) = added_learner(&request)
            && self.exceeds_learner_limit(learner)?
        {
            self.plan.refused.insert(request.id.index);
            return Ok(());
        }
        let members = &mut self.plan.members;
        match request.body {
            Body::ConfChange(ConfChange::Membership(change)) => _ = members.change(change),
            Body::ConfChange(ConfChange::Update(id, urls)) => _ = members.update(id, urls),
            Body::MemberAttributes(request) => {
                let attributes = request.member_attributes.unwrap_or_default();
                members.set_attributes(
                    MemberId(request.member_id),
                    attributes.name,
                    attributes.client_urls,
                );
            }
            Body::V2(request) => self.user_keys.apply(&request)?,
            _ => {}
        }
        Ok(())
    }

    fn exceeds_learner_limit(&self, learner: MemberId) -> Result<bool, Fault> {
        let limit =
            if self.inputs.rules.version < Version::V3_6 { 1 } else { self.inputs.max_learners };
        if self.plan.members.list().iter().filter(|member| member.learner).count() < limit {
            return Ok(false);
        }
        // The limit may have been higher at the time. The database knows every learner that etcd
        // accepted up to the base.
        let known = members::read_buckets(self.inputs.database)?;
        Ok(known.get(learner).is_none() && !known.is_removed(learner))
    }

    fn finish(mut self) -> Result<Plan, Fault> {
        self.user_keys.check_empty(unix_time())?;
        let own = self.own();
        let Planner { inputs, mut plan, committed_members, .. } = self;
        plan.has_peers = [&committed_members, &plan.members]
            .iter()
            .flat_map(|members| members.list())
            .any(|member| member.id != own);
        if plan.committed.index < plan.base.index {
            // The database is ahead of the WAL.
            if plan.has_peers && database::consistent_term(inputs.database)?.is_none() {
                return Err(Fault::new(format!(
                    "the database is ahead of the WAL, and the term of its last entry is unknown. {SETTLE}"
                )));
            }
            (plan.kept, plan.committed) = (plan.base, plan.base);
        }
        if !plan.has_peers {
            plan.kept = plan.committed;
        }
        if committed_members.is_removed(own) {
            return Err(Fault::new(format!(
                "member {own} has been removed from its cluster. Add it again with an empty data directory"
            )));
        }
        let has_voter =
            plan.committed.index > Index(0) && committed_members.voters().next().is_some();
        if !has_voter || plan.members.get(own).is_none() && !plan.members.is_removed(own) {
            return Err(Fault::new(format!(
                "member {own} has not finished joining its cluster. Start etcd until it has, or remove the member from the \
                 cluster and add it again with an empty data directory"
            )));
        }
        Ok(plan)
    }

    fn own(&self) -> MemberId {
        MemberId(self.inputs.log.identity.member_id)
    }
}

fn added_learner(request: &Request) -> Option<MemberId> {
    match &request.body {
        Body::ConfChange(ConfChange::Membership(Change::Add(member))) if member.learner => {
            Some(member.id)
        }
        _ => None,
    }
}

/// The remedy that makes etcd apply its log to its database. etcd 3.4 records its position only
/// with a write.
const SETTLE: &str = "Start etcd on all members, write any key, and stop etcd with SIGTERM";

/// A fault for the entry `id`, whose effect is unknown. `request` describes it.
pub fn ambiguous(id: LogId, request: &str) -> Fault {
    Fault::new(format!(
        "entry {} of the WAL {request}, which only some patch releases of etcd accept. {SETTLE}",
        id.index
    ))
}
