//! Corruption checks: members that have applied the same log must hold the same data. Each member
//! periodically compares its hash with the others', and exits to be repaired if a majority of the
//! voters agrees on another. No member acts on another's mismatch, so a faulty one cannot harm the
//! rest. With `--on-corruption=stop`, only the leader compares, and raises the CORRUPT alarm, as in
//! etcd.
//!
//! A member that has received a snapshot repeats any error of its sender. It therefore overrules no
//! member until its hash has matched that of all voters. A member whose hash cannot be compared is
//! asked again soon, and is reported if that persists.
//!
//! # When hashes are compared
//!
//! Members compare hashes of the same revisions every `--corrupt-check-time`, after compactions
//! with the `CompactHashCheck` feature gate, and before serving with `--initial-corrupt-check`.
//! `docs/recovery.md` gives the outcomes.
//!
//! A member that has installed a snapshot or fetched a state is a *copy*, and says so with its
//! hash. The mark ends when the member's hash matches that of every voter, which it checks a minute
//! later.
//!
//! An incomparable hash is checked again after a minute, and then at doubling intervals. After
//! three such checks in a row, the member is reported as `hashes-incomparable`.
//!
//! # After a conversion from etcd
//!
//! A converted member with peers always compares. It takes part in Raft at once, but serves no
//! client. Once it has applied an entry of a current leader, the end of etcd's log is settled, and
//! it compares its HashKV with the voters'. It serves if a majority has the same hash, exits if no
//! majority can, and otherwise tries again. Majorities intersect, so all members that serve agree.
//! The file `snap/unverified` carries this duty across restarts. HashKV covers keys and history,
//! not leases or users.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::forwarding::{Forwarding, HashOutcome, PeerHash};
use super::settings::{Checks, Settings};
use crate::config::OnCorruption;
use crate::data_dir::Marker;
use crate::error::{Fault, FaultKind, Remedy, Verdict};
use crate::mvcc::HashKv;
use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::{AlarmRequest, AlarmType, HashKvRequest};
use crate::pb::peerpb::PeerQuestion;
use crate::raft::{ConfState, Core, MemberId};
use crate::server::io::Io;
use crate::server::message::Job;
use crate::server::peer::encode_request;
use crate::server::shared::Shared;
use crate::server::state::command::Command;

/// The delay of the check that follows a snapshot or an incomparable hash. It doubles while hashes
/// stay incomparable.
const FOLLOW_UP_DELAY: Duration = Duration::from_secs(60);
/// Consecutive checks without a comparable hash after which a member is reported. A compaction can
/// overtake a single one.
const MAX_INCOMPARABLE: u32 = 3;

pub(super) struct ConsistencyCheck {
    shared: Arc<Shared>,
    checks: Checks,
    election_timeout: Duration,
    request_timeout: Duration,
    stage: Stage,
    /// When the last check started.
    last: Duration,
    has_compacted: bool,
    /// When to check ahead of the interval.
    follow_up: Option<Duration>,
    /// For each member, the consecutive checks in which it responded without a comparable hash.
    incomparable: BTreeMap<MemberId, u32>,
    /// The members whose hashes were compared, while their mismatch is reported.
    mismatched: Vec<MemberId>,
    /// The file that marks this member as converted and not yet compared with the others, while it
    /// exists.
    unverified: Option<PathBuf>,
}

enum Stage {
    Idle,
    /// A converted member waits until this time, and until an election has settled the end of
    /// etcd's log.
    AwaitingLeader(Duration),
    /// This member is computing its hash.
    Hashing,
    /// The other members are computing theirs.
    Comparing {
        own: HashKv,
        since: Duration,
        /// How long this member's hash took.
        took: Duration,
        /// Members that the request did not reach, or that were behind. It is resent on the next
        /// tick.
        unreached: BTreeSet<MemberId>,
        waiting: BTreeSet<MemberId>,
        hashes: BTreeMap<MemberId, HashKv>,
        /// Members whose hash is that of an unconfirmed copy.
        copies: BTreeSet<MemberId>,
        /// Members whose last response had no comparable hash.
        incomparable: BTreeSet<MemberId>,
    },
}

impl ConsistencyCheck {
    pub fn new(shared: Arc<Shared>, settings: &Settings, now: Duration) -> ConsistencyCheck {
        let Settings { checks, election_timeout, request_timeout, .. } = *settings;
        let is_copy = shared.repairs.record().is_copy;
        ConsistencyCheck {
            unverified: Some(shared.storage.dirs().marker(Marker::Unverified))
                .filter(|marker| marker.exists()),
            shared,
            checks,
            election_timeout,
            request_timeout,
            stage: Stage::Idle,
            last: now,
            has_compacted: false,
            follow_up: is_copy.then_some(now + FOLLOW_UP_DELAY),
            incomparable: BTreeMap::new(),
            mismatched: Vec::new(),
        }
    }

    /// Enables the check that follows a compaction.
    pub fn on_compacted(&mut self) {
        self.has_compacted = true;
    }

    /// Records that the state is now a copy of the leader's. The record is saved before the
    /// snapshot is committed.
    pub fn on_snapshot_installed(&mut self, io: &Io) {
        self.shared.repairs.record().is_copy = true;
        io.checkpointer.submit(Job::SaveRepairLog);
        self.follow_up = Some(self.shared.host.clock.now() + FOLLOW_UP_DELAY);
    }

    /// Starts the initial check, if it is enabled and there are other members.
    pub fn start_initial_check(&mut self, core: &Core, io: &Io) {
        if self.unverified.is_some() {
            log::info!(
                "waiting for a majority of the members, to compare hashes after the conversion from etcd"
            );
            self.shared.lifecycle.set_in_initial_check(true);
            self.stage = Stage::AwaitingLeader(Duration::ZERO);
        } else if self.checks.at_start && others(core).next().is_some() {
            log::info!("starting initial corruption check");
            self.shared.lifecycle.set_in_initial_check(true);
            self.start(io);
        }
    }

    /// Starts a check that is due, or advances the one in progress.
    pub fn tick(
        &mut self,
        now: Duration,
        core: &Core,
        forwarding: &mut Forwarding,
        io: &mut Io,
    ) -> Result<(), Fault> {
        match &mut self.stage {
            // The operator has removed a member, which may have ended the mismatch.
            Stage::Idle
                if self
                    .mismatched
                    .iter()
                    .any(|member| core.conf().members().all(|other| other != *member)) =>
            {
                self.mismatched.clear();
                match others(core).next() {
                    Some(_) => self.start(io),
                    None => self.shared.lifecycle.set_hash_mismatch(None),
                }
            }
            Stage::Idle => {
                let is_due =
                    |interval: Duration| !interval.is_zero() && now >= self.last + interval;
                let follows_up = !self.checks.interval.is_zero()
                    && self.follow_up.take_if(|at| now >= *at).is_some();
                let due = follows_up
                    || is_due(self.checks.interval)
                    || self.has_compacted && is_due(self.checks.after_compaction);
                if due && (core.is_leader() || self.checks.on_corruption == OnCorruption::Repair) {
                    (self.last, self.has_compacted) = (now, false);
                    if others(core).next().is_some() {
                        self.start(io);
                    }
                }
            }
            Stage::AwaitingLeader(until) if now >= *until && core.has_applied_current_term() => {
                self.start(io)
            }
            Stage::AwaitingLeader(_) | Stage::Hashing => {}
            Stage::Comparing { since, took, unreached, waiting, .. } => {
                // At startup, give connections a moment but do not wait for unreachable members. A
                // reachable member hashes as much data as this one, on hardware that may be slower
                // or busy.
                let only_unreached = self.shared.lifecycle.in_initial_check() && waiting.is_empty();
                let timeout = if only_unreached {
                    self.election_timeout
                } else {
                    self.request_timeout + *took * 4
                };
                if waiting.is_empty() && unreached.is_empty() || now >= *since + timeout {
                    return self.conclude(core, io);
                }
                let retry = std::mem::take(unreached);
                self.request_hashes(retry, forwarding, io);
            }
        }
        Ok(())
    }

    /// Asks the other members for their hashes at the revision of `own`.
    pub fn on_own_hash(
        &mut self,
        own: HashKv,
        core: &Core,
        forwarding: &mut Forwarding,
        io: &mut Io,
    ) {
        if matches!(self.stage, Stage::Hashing) {
            let since = self.shared.host.clock.now();
            let took = since.saturating_sub(self.last);
            let (unreached, waiting, hashes, copies, incomparable) = Default::default();
            self.stage = Stage::Comparing {
                own,
                since,
                took,
                unreached,
                waiting,
                hashes,
                copies,
                incomparable,
            };
            self.request_hashes(others(core).collect(), forwarding, io);
        }
    }

    /// Records another member's hash, and concludes the check if it was the last.
    pub fn on_peer_hash(&mut self, response: PeerHash, core: &Core, io: &Io) -> Result<(), Fault> {
        let PeerHash { member, outcome } = response;
        let Stage::Comparing { own, unreached, waiting, hashes, copies, incomparable, .. } =
            &mut self.stage
        else {
            return Ok(());
        };
        waiting.remove(&member);
        match outcome {
            HashOutcome::Hashed { hash, is_copy } if is_comparable(&hash, own) => {
                incomparable.remove(&member);
                hashes.insert(member, hash);
                if is_copy {
                    copies.insert(member);
                }
            }
            // Under load, a healthy member is often a few entries behind.
            HashOutcome::Behind if !self.shared.lifecycle.in_initial_check() => {
                incomparable.insert(member);
                unreached.insert(member);
            }
            HashOutcome::Hashed { .. } | HashOutcome::Behind | HashOutcome::Compacted => {
                incomparable.insert(member);
            }
            HashOutcome::Unheard => drop(unreached.insert(member)),
            HashOutcome::Failed => {}
        }
        if waiting.is_empty() && unreached.is_empty() { self.conclude(core, io) } else { Ok(()) }
    }

    fn start(&mut self, io: &Io) {
        self.last = self.shared.host.clock.now();
        self.stage = Stage::Hashing;
        io.checkpointer.submit(Job::Hash(0, None));
    }

    fn request_hashes(
        &mut self,
        members: BTreeSet<MemberId>,
        forwarding: &mut Forwarding,
        io: &mut Io,
    ) {
        let Stage::Comparing { own, waiting, .. } = &mut self.stage else { return };
        waiting.extend(&members);
        let request = encode_request(&PeerQuestion {
            hash: Some(HashKvRequest { revision: own.revision }),
            ..PeerQuestion::default()
        });
        for member in members {
            forwarding.request_hash(member, request.clone(), &mut *io.peers);
        }
    }

    /// On a mismatch, stops this member if it is the corrupt one, and otherwise reports it.
    fn conclude(&mut self, core: &Core, io: &Io) -> Result<(), Fault> {
        let stage = std::mem::replace(&mut self.stage, Stage::Idle);
        let is_initial = self.shared.lifecycle.in_initial_check();
        let Stage::Comparing {
            own, mut hashes, mut copies, incomparable, unreached, waiting, ..
        } = stage
        else {
            return Ok(());
        };
        if self.unverified.is_some() {
            hashes.insert(core.id(), own);
            return self.conclude_conversion(core, &own, &hashes);
        }
        if is_initial && !(unreached.is_empty() && waiting.is_empty()) {
            log::warn!(members:% = list(unreached.iter().chain(&waiting)); "initial corruption check skips members that did not respond");
        }
        let id = core.id();
        let revision = own.revision;
        hashes.insert(id, own);
        let corrupt = outliers(&own, &hashes);
        if self.shared.repairs.record().is_copy {
            copies.insert(id);
        }
        let mut witnesses = hashes.clone();
        witnesses.retain(|member, _| !copies.contains(member));
        let majority = majority_hash(core.conf(), &own, &witnesses);
        self.track_incomparable(&incomparable);
        let repairs = self.checks.on_corruption == OnCorruption::Repair;
        let cause = format!(
            "{id} found data inconsistency with peers: its hash at revision {revision} differs from theirs"
        );
        if repairs && majority.is_some_and(|hash| hash != own.hash) {
            return Err(Fault::of(FaultKind::Verdict(Verdict::Diverged), cause));
        }
        if is_initial && corrupt.iter().any(|member| *member == id || member.0 == 0) {
            return Err(Fault::new(cause).with_remedy(Remedy::Rejoin));
        }
        self.shared.lifecycle.set_in_initial_check(false);
        if corrupt.is_empty() && !incomparable.is_empty() {
            log::info!(members:% = list(&incomparable), revision = revision; "corruption check: some hashes are not comparable");
        } else if corrupt.is_empty() {
            if copies.contains(&id)
                && core.conf().voters.iter().all(|voter| hashes.contains_key(voter))
            {
                self.shared.repairs.record().is_copy = false;
                io.checkpointer.submit(Job::SaveRepairLog);
            }
            let level = if is_initial { log::Level::Info } else { log::Level::Debug };
            log::log!(level, members = hashes.len(), revision = revision; "corruption check passed");
            self.shared.lifecycle.set_hash_mismatch(None);
            self.mismatched.clear();
        } else if repairs && majority.is_some() {
            // They find the mismatch in their own next check, and report it themselves.
            log::error!(members:% = list(&corrupt), revision = revision; "other members disagree with the majority's hash");
        } else {
            self.mismatched = hashes.into_keys().collect();
            self.report_mismatch(&corrupt, revision, core);
        }
        Ok(())
    }

    /// Schedules another check if `members` had no comparable hash, and reports those for which
    /// that persists.
    fn track_incomparable(&mut self, members: &BTreeSet<MemberId>) {
        let count = |member: &MemberId| {
            self.incomparable.get(member).map_or(1, |count| count.saturating_add(1))
        };
        self.incomparable = members.iter().map(|member| (*member, count(member))).collect();
        if let Some(count) = self.incomparable.values().min() {
            self.follow_up = Some(
                self.shared.host.clock.now() + FOLLOW_UP_DELAY * 2_u32.saturating_pow(count - 1),
            );
        }
        let persistent: Vec<MemberId> = members
            .iter()
            .copied()
            .filter(|id| self.incomparable[id] >= MAX_INCOMPARABLE)
            .collect();
        if !persistent.is_empty() {
            log::warn!(members:% = list(&persistent); "hashes stay incomparable: those members lag, or have diverged");
        }
        self.shared.lifecycle.set_incomparable(persistent);
    }

    /// Reports a mismatch that no member will repair.
    fn report_mismatch(&self, corrupt: &[MemberId], revision: i64, core: &Core) {
        let mismatch = format!(
            "the members' data differs at revision {revision}: compare it with `bramble endpoint hashkv --cluster`, and replace \
             the member that is wrong"
        );
        log::error!("{mismatch}");
        self.shared.lifecycle.set_hash_mismatch(Some(mismatch));
        for member in corrupt.iter().filter(|_| self.checks.may_raise_alarm && core.is_leader()) {
            log::error!(member:% = member, revision = revision; "hash mismatch between members: raising the CORRUPT alarm");
            let action = AlarmAction::Activate as i32;
            let alarm = AlarmType::Corrupt as i32;
            self.shared.propose_internal(Command::Alarm(AlarmRequest {
                action,
                member_id: member.0,
                alarm,
            }));
        }
    }

    /// Lets a converted member serve, fails its startup, or repeats the comparison.
    fn conclude_conversion(
        &mut self,
        core: &Core,
        own: &HashKv,
        hashes: &BTreeMap<MemberId, HashKv>,
    ) -> Result<(), Fault> {
        let id = core.id();
        let revision = own.revision;
        match majority_agrees(core.conf(), own, hashes) {
            Some(true) => {
                log::info!(revision = revision; "hash check after the conversion passed");
                self.shared.lifecycle.set_in_initial_check(false);
                // If the marker survives, the next start only repeats the check.
                if let Some(marker) = self.unverified.take()
                    && let Err(error) = fs::remove_file(&marker)
                {
                    log::warn!(path:% = marker.display(), error:% = error; "cannot remove the marker of the conversion");
                }
            }
            Some(false) => {
                return Err(Fault::new(format!(
                    "{id} found data inconsistency with peers after its conversion from etcd: its hash at revision {revision} \
                     differs from theirs"
                ))
                .with_remedy(Remedy::Rejoin));
            }
            None => {
                log::warn!(revision = revision; "hash check after the conversion: no majority has the same hash yet; will retry");
                let now = self.shared.host.clock.now();
                // Hashing reads the whole store, so rest at least as long as this attempt took.
                self.stage = Stage::AwaitingLeader(
                    now + now.saturating_sub(self.last).max(self.election_timeout / 2),
                );
            }
        }
        Ok(())
    }
}

/// Whether a majority of the voters has the hash `own`; `None` if that depends on voters without a
/// comparable hash. Any two majorities intersect, so all members that pass have the same data.
fn majority_agrees(
    conf: &ConfState,
    own: &HashKv,
    hashes: &BTreeMap<MemberId, HashKv>,
) -> Option<bool> {
    let comparable = conf
        .voters
        .iter()
        .filter_map(|voter| hashes.get(voter))
        .filter(|hash| is_comparable(hash, own));
    let (equal, different): (Vec<&HashKv>, Vec<_>) =
        comparable.partition(|hash| hash.hash == own.hash);
    let voters = conf.voters.len();
    if 2 * equal.len() > voters {
        Some(true)
    } else {
        (2 * different.len() >= voters).then_some(false)
    }
}

/// The hash that a majority of all voters has, if there is one among those that are comparable to
/// `own`.
fn majority_hash(
    conf: &ConfState,
    own: &HashKv,
    hashes: &BTreeMap<MemberId, HashKv>,
) -> Option<u32> {
    let mut comparable = hashes.values().filter(|hash| is_comparable(hash, own));
    comparable.find(|hash| majority_agrees(conf, hash, hashes) == Some(true)).map(|hash| hash.hash)
}

fn list<'a>(members: impl IntoIterator<Item = &'a MemberId>) -> String {
    members.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Only hashes of the same revision, under the same compaction, are comparable.
fn is_comparable(a: &HashKv, b: &HashKv) -> bool {
    (a.revision, a.compact_revision) == (b.revision, b.compact_revision)
}

fn others(core: &Core) -> impl Iterator<Item = MemberId> + '_ {
    core.conf().members().filter(|member| *member != core.id())
}

/// The members whose hash differs from the majority's, or member 0 if there is no majority.
fn outliers(own: &HashKv, hashes: &BTreeMap<MemberId, HashKv>) -> Vec<MemberId> {
    let comparable = |hash: &&HashKv| is_comparable(hash, own);
    let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
    for hash in hashes.values().filter(comparable) {
        *counts.entry(hash.hash).or_default() += 1;
    }
    let all: usize = counts.values().sum();
    if counts.len() <= 1 {
        return Vec::new();
    }
    let Some(majority) = counts.iter().find(|(_, count)| **count * 2 > all).map(|(hash, _)| *hash)
    else {
        return vec![MemberId(0)];
    };
    let wrong = hashes.iter().filter(|(_, hash)| comparable(hash) && hash.hash != majority);
    wrong.map(|(member, _)| *member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minority_hashes_are_outliers() {
        let hash =
            |hash, compact_revision| HashKv { hash, compact_revision, revision: 9, current: 9 };
        let wrong = |hashes: &[HashKv]| {
            let members: BTreeMap<MemberId, HashKv> =
                (1..).map(MemberId).zip(hashes.iter().copied()).collect();
            outliers(&hashes[0], &members).into_iter().map(|member| member.0).collect::<Vec<_>>()
        };
        assert_eq!(wrong(&[hash(1, 3), hash(1, 3), hash(1, 3)]), [0_u64; 0]);
        assert_eq!(wrong(&[hash(1, 3), hash(1, 3), hash(2, 3)]), [3]);
        assert_eq!(
            wrong(&[hash(2, 3), hash(1, 3), hash(1, 3)]),
            [1],
            "the checking member can be the outlier"
        );
        assert_eq!(wrong(&[hash(1, 3), hash(2, 3)]), [0], "there is no majority");
        assert_eq!(wrong(&[hash(1, 3), hash(2, 4)]), [0_u64; 0], "the compacted revisions differ");
    }

    #[test]
    fn only_a_majority_of_all_voters_can_overrule_a_member() {
        let hash =
            |hash, compact_revision| HashKv { hash, compact_revision, revision: 9, current: 9 };
        let majority = |voters: u64, hashes: &[HashKv]| {
            let conf = ConfState {
                voters: (1..=voters).map(MemberId).collect(),
                learners: vec![MemberId(voters + 1)],
            };
            majority_hash(
                &conf,
                &hashes[0],
                &(1..).map(MemberId).zip(hashes.iter().copied()).collect(),
            )
        };
        assert_eq!(majority(3, &[hash(1, 3), hash(2, 3), hash(2, 3)]), Some(2));
        assert_eq!(majority(3, &[hash(1, 3), hash(1, 3), hash(2, 3)]), Some(1));
        assert_eq!(
            majority(5, &[hash(1, 3), hash(2, 3), hash(2, 3)]),
            None,
            "two voters did not respond"
        );
        assert_eq!(
            majority(2, &[hash(1, 3), hash(2, 3), hash(2, 3)]),
            None,
            "a learner does not count"
        );
        assert_eq!(
            majority(3, &[hash(1, 3), hash(2, 4), hash(2, 4)]),
            None,
            "the compacted revisions differ"
        );
    }

    #[test]
    fn converted_member_needs_a_majority_of_voters() {
        let hash =
            |hash, compact_revision| HashKv { hash, compact_revision, revision: 9, current: 9 };
        let conf =
            ConfState { voters: [1, 2, 3].map(MemberId).into(), learners: vec![MemberId(4)] };
        let verdict = |hashes: &[(u64, HashKv)]| {
            majority_agrees(
                &conf,
                &hash(1, 3),
                &hashes.iter().map(|(id, hash)| (MemberId(*id), *hash)).collect(),
            )
        };
        assert_eq!(verdict(&[(1, hash(1, 3)), (2, hash(1, 3)), (3, hash(2, 3))]), Some(true));
        assert_eq!(verdict(&[(1, hash(1, 3)), (2, hash(2, 3)), (3, hash(3, 3))]), Some(false));
        assert_eq!(verdict(&[(1, hash(1, 3)), (2, hash(2, 3))]), None, "the third voter decides");
        assert_eq!(verdict(&[(1, hash(1, 3)), (4, hash(1, 3))]), None, "a learner does not count");
        assert_eq!(
            verdict(&[(1, hash(1, 3)), (2, hash(1, 4))]),
            None,
            "the compacted revisions differ"
        );
    }
}
