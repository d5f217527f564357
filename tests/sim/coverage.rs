//! Counts the situations that runs reach: each kind of fault, and each message type by relative
//! term and receiver role.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bramble_core::raft::{Body, Core, Message};

#[derive(Clone, Default)]
pub struct Coverage {
    counts: BTreeMap<String, u64>,
    /// High-water marks.
    most: BTreeMap<String, u64>,
    /// Message counts by type, relative term and receiver role. They are most of the hits, so the
    /// key avoids formatting a string.
    messages: BTreeMap<[&'static str; 3], u64>,
}

impl Coverage {
    pub fn hit(&mut self, label: &str) {
        self.add(label, 1);
    }

    pub fn add(&mut self, label: &str, times: u64) {
        *entry(&mut self.counts, label) += times;
    }

    /// Raises a high-water mark.
    pub fn most(&mut self, label: &str, value: u64) {
        let most = entry(&mut self.most, label);
        *most = value.max(*most);
    }

    /// Counts a message that arrives at `core`.
    pub fn message(&mut self, message: &Message, core: &Core) {
        let term = match message.term.cmp(&core.term()) {
            std::cmp::Ordering::Less => "older",
            std::cmp::Ordering::Equal => "same",
            std::cmp::Ordering::Greater => "newer",
        };
        let role = match core.leader() {
            _ if core.is_leader() => "leader",
            Some(_) => "follower",
            None => "leaderless",
        };
        *self.messages.entry([kind(&message.body), term, role]).or_default() += 1;
    }

    pub fn merge(&mut self, other: &Coverage) {
        other.counts.iter().for_each(|(label, times)| self.add(label, *times));
        other.most.iter().for_each(|(label, value)| self.most(label, *value));
        other
            .messages
            .iter()
            .for_each(|(label, times)| *self.messages.entry(*label).or_default() += times);
    }

    /// The situations in `required` that never occurred.
    pub fn missing<'a>(&self, required: &[&'a str]) -> Vec<&'a str> {
        let messages: BTreeSet<String> = self.messages.keys().map(named).collect();
        required
            .iter()
            .copied()
            .filter(|label| !self.counts.contains_key(*label) && !messages.contains(*label))
            .collect()
    }
}

fn entry<'m>(map: &'m mut BTreeMap<String, u64>, label: &str) -> &'m mut u64 {
    if !map.contains_key(label) {
        map.insert(label.to_owned(), 0);
    }
    map.get_mut(label).expect("inserted above")
}

fn named([kind, term, role]: &[&str; 3]) -> String {
    format!("{kind} of {term} term at {role}")
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut all = self.counts.clone();
        all.extend(self.messages.iter().map(|(label, times)| (named(label), *times)));
        all.extend(self.most.iter().map(|(label, value)| (format!("max: {label}"), *value)));
        all.iter().try_for_each(|(label, count)| writeln!(f, "{count:>12}  {label}"))
    }
}

fn kind(body: &Body) -> &'static str {
    match body {
        Body::PreVote { .. } => "prevote",
        Body::PreVoteResponse { granted: true, .. } => "prevote granted",
        Body::PreVoteResponse { granted: false, .. } => "prevote refused",
        Body::Vote { forced: true, .. } => "forced vote",
        Body::Vote { forced: false, .. } => "vote",
        Body::VoteResponse { granted: true, .. } => "vote granted",
        Body::VoteResponse { granted: false, .. } => "vote refused",
        Body::Append { .. } => "append",
        Body::Appended { .. } => "appended",
        Body::AppendRejected { .. } => "append rejected",
        Body::Heartbeat { .. } => "heartbeat",
        Body::HeartbeatResponse { .. } => "heartbeat response",
        Body::TimeoutNow => "timeout now",
        Body::Snapshot { .. } => "snapshot",
        Body::ReadIndex { .. } => "read index",
        Body::ReadIndexResponse { .. } => "read index response",
        Body::Removed { .. } => "removed",
    }
}

/// Situations that a thousand runs of the Raft core must reach.
pub const REQUIRED: &[&str] = &[
    "a message is lost",
    "a message is duplicated",
    "a message is delayed",
    "a link is cut one way",
    "a link is cut both ways",
    "a member is cut off",
    "power fails",
    "power fails in the middle of a write",
    "a process is killed",
    "a sync fails",
    "the disk is full",
    "the disk stalls",
    "the disk is slow",
    "a process is paused",
    "a clock runs fast",
    "a clock runs slow",
    "a clock jumps",
    "a disk is wiped",
    "a learner is added",
    "a learner is promoted",
    "a voter is added",
    "a voter is demoted",
    "a member is removed",
    "the leader is removed",
    "a leadership transfer is requested",
    "a checkpoint is written",
    "a snapshot is sent",
    "a snapshot is installed",
    "reads are lost",
    "a proposal is refused",
    "a leader steps down",
    "a member learns that it is removed",
    "prevote of newer term at leader",
    "prevote of newer term at follower",
    "prevote of newer term at leaderless",
    "prevote of same term at leaderless",
    "prevote of older term at leader",
    "prevote granted of newer term at leaderless",
    "prevote refused of newer term at leaderless",
    "prevote refused of same term at leaderless",
    "vote of newer term at leaderless",
    "vote of newer term at follower",
    "vote of newer term at leader",
    "vote of same term at leaderless",
    "vote of older term at leaderless",
    "forced vote of newer term at leader",
    "forced vote of newer term at follower",
    "vote granted of same term at leaderless",
    "vote granted of same term at leader",
    "vote granted of older term at follower",
    "vote refused of same term at leaderless",
    "append of same term at follower",
    "append of same term at leaderless",
    "append of newer term at follower",
    "append of newer term at leader",
    "append of older term at leaderless",
    "append of older term at leader",
    "append of older term at follower",
    "appended of same term at leader",
    "appended of older term at leader",
    "append rejected of same term at leader",
    "heartbeat of same term at follower",
    "heartbeat of newer term at leader",
    "heartbeat of older term at leader",
    "heartbeat of older term at follower",
    "heartbeat response of same term at leader",
    "heartbeat response of newer term at leader",
    "timeout now of same term at follower",
    "snapshot of same term at follower",
    "snapshot of older term at follower",
    "read index of same term at leader",
    "read index response of same term at follower",
    "read index response of older term at follower",
    "removed of same term at leaderless",
];

/// Situations that a thousand runs of whole servers must reach: each fault, and each outcome of a
/// request.
pub const REQUIRED_OF_SERVERS: [&str; 84] = [
    "power fails everywhere",
    "a leader's disk stalls",
    "two disks stall",
    "a leader is corrupted",
    "a member is corrupted during its repair",
    "a running member's row is corrupted",
    "a running member's WAL is corrupted",
    "a checkpoint and its WAL are lost",
    "a meta page is destroyed",
    "a corrupt member waits for its peers",
    "a majority has corrupt checkpoints",
    "the only intact member lags",
    "no peer has a sufficient state",
    "a WAL and another member's checkpoint are lost",
    "a WAL disk is not mounted",
    "a member boots from an old image",
    "the power fails during a repair",
    "a sync waits for its group",
    "verdict: conflict",
    "verdict: rival",
    "repair: fetched the state from a peer",
    "repair: rebuilt the member from its peers",
    "repair: skipped WAL entries that the checkpoint covers",
    "repair: wrote a checkpoint that replaces the corrupt part of the WAL",
    "an auth change completes",
    "a user's write completes",
    "denied: OldRevision",
    "denied: PermissionDenied",
    "denied: UserEmpty",
    "a clock drifts",
    "a compaction completes",
    "a snapshot is sent",
    "a deletion completes",
    "a disk is lost",
    "a leader is cut off",
    "a learner is added",
    "a learner is promoted",
    "a lease is granted",
    "a lease is renewed",
    "a lease is revoked",
    "a lease TTL is queried",
    "a link is cut both ways",
    "a link is cut one way",
    "a peer request is delivered",
    "a member stops on a disk fault",
    "a member converges",
    "a member is cut off",
    "a member is removed",
    "a member starts",
    "a member shuts down cleanly",
    "a member that has lost its disk is refused",
    "a message is duplicated",
    "a message is delayed",
    "a message is lost",
    "a process is killed",
    "a process is paused",
    "a put completes",
    "a read completes",
    "a removed member is refused",
    "a serializable read completes",
    "a sync is about to fail",
    "a transaction fails",
    "a transaction succeeds",
    "a voter is added",
    "a watcher connects",
    "a watch is compacted",
    "power fails",
    "power is about to fail",
    "refused: BadLeaderTransferee",
    "refused: Compacted",
    "refused: FutureRevision",
    "refused: LeaseNotFound",
    "refused: NoSpace",
    "refused: Timeout",
    "refused: TimeoutConnectionLost",
    "refused: TimeoutLeaderFailed",
    "refused: TooManyLearners",
    "refused: TransferTimeout",
    "refused: Unhealthy",
    "a checkpoint step runs",
    "the disk is full",
    "the disk is slow",
    "the disk stalls",
    "leadership is transferred",
];
