//! Replaces a corrupt member of a cluster with an empty one, which then receives the data from the leader.
//!
//! The member asks the leader to remove its id and to add a new one at the same peer URLs, as an operator would. Both are
//! ordinary peer requests, which every release handles.
//!
//! # Safety
//!
//! The member may have forgotten votes and acknowledgements, so its old id never sends another Raft message. To the others
//! it is a member that has failed for good, and the new id has promised nothing (Raft thesis §3.8). They commit both changes
//! without this member, so a majority holds every acknowledged write before any file here is moved.
//!
//! The new id is added as a voter at once. Until it has caught up, the quorum depends on the same members as it did while the
//! old id was down, so a phase as a learner would protect nothing.

use bytes::Bytes;

use super::bootstrap::{Discovery, find_by_urls};
use crate::auth::Caller;
use crate::config::Config;
use crate::error::{Fault, Remedy};
use crate::host::Host;
use crate::pb::etcdserverpb::{ClusterState, PeerQuestion};
use crate::raft::MemberId;
use crate::server::peer::{decode_response, encode_request, request_of};
use crate::server::repair_log::{RECENT_DAYS, RepairLog, Replacement, Stage, is_recent};
use crate::server::state::membership::{Change, Member};
use crate::server::storage::damaged::DamagedFiles;
use crate::wal::Identity;

/// Most replacements within [`RECENT_DAYS`]. A disk that needs more is failing, and further repairs would hide that.
const MAX_REPLACEMENTS: usize = 3;

/// The network access that a replacement needs before the member has a transport.
pub(crate) trait ReplacementIo {
    /// Asks the members at `urls` for the cluster's state. Returns the leader's view, or else the newest.
    fn view(&self, urls: &[String]) -> Result<ClusterState, String>;
    /// Sends a peer request to `to` as the member `from`, and returns the response.
    fn request(&self, from: Identity, to: &Member, body: Bytes) -> Result<Bytes, String>;
    /// Waits before the next attempt. Returns false instead if startup should fail.
    fn pause(&self) -> bool;
}

/// Why an attempt did not finish the replacement.
enum Obstacle {
    /// The reason why the cluster cannot help now.
    Unavailable(String),
    /// No retry can succeed, for this reason.
    Refused(String, Remedy),
    Fault(Fault),
}

impl From<Fault> for Obstacle {
    fn from(fault: Fault) -> Obstacle {
        Obstacle::Fault(fault)
    }
}

/// The replacement of one member.
pub(super) struct Replacer<'a> {
    pub config: &'a Config,
    pub host: &'a Host,
    pub log: &'a RepairLog,
    pub damaged: DamagedFiles<'a>,
    pub discovery: Discovery<'a>,
    pub io: &'a dyn ReplacementIo,
}

/// The peer URLs at which other members may be found. Empty for a single member.
pub(super) fn peer_urls(config: &Config, log: &RepairLog) -> Vec<String> {
    let record = log.record();
    // The flags may be outdated, so they count only if they cannot make a single member wait for peers.
    if record.member_id != 0 && record.peer_urls.is_empty() {
        return Vec::new();
    }
    let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
    let mut urls: Vec<String> = others.flat_map(|(_, urls)| urls).chain(&record.peer_urls).cloned().collect();
    urls.sort_unstable();
    urls.dedup();
    urls
}

impl Replacer<'_> {
    /// Starts or resumes the replacement, and leaves it at [`Stage::SetAside`].
    ///
    /// # Errors
    /// A fault that starts with `cause`, the corruption, and says why it was not repaired and what to run.
    pub fn run(&self, cause: &str) -> Result<(), Fault> {
        let mut last_reason = String::new();
        loop {
            let reason = match self.attempt() {
                Ok(true) => return Ok(()),
                Ok(false) => continue,
                Err(Obstacle::Unavailable(reason)) => reason,
                Err(Obstacle::Refused(why, remedy)) => {
                    return Err(Fault::new(format!("{cause}. It was not repaired: {why}")).with_remedy(remedy));
                }
                Err(Obstacle::Fault(fault)) => return Err(fault),
            };
            if reason != last_reason {
                log::warn!(reason:% = reason; "waiting for a healthy majority to repair this member from");
                crate::server::progress::report(&format!("repairing: waiting for a healthy majority of the members: {reason}"));
            }
            if !self.io.pause() {
                let message = format!("{cause}. It cannot be repaired without a healthy majority of the members ({reason})");
                return Err(Fault::corrupt(message).with_remedy(Remedy::StartOthers));
            }
            last_reason = reason;
        }
    }

    /// Takes the step that the cluster's state calls for. Returns whether that was the last.
    fn attempt(&self) -> Result<bool, Obstacle> {
        let view = self.io.view(&peer_urls(self.config, self.log)).map_err(Obstacle::Unavailable)?;
        let record = self.log.record().clone();
        if ![0, view.cluster_id].contains(&record.cluster_id) {
            return Err(Obstacle::Unavailable(format!("its peers belong to another cluster, {:x}", view.cluster_id)));
        }
        let members: Vec<Member> = view.members.iter().cloned().map(Member::from).collect();
        let own = find_by_urls(&members, &self.config.initial_advertise_peer_urls, self.discovery);
        // An id that has started is never started empty again, even if the repair log has lost that stage.
        let requested = record.replacement.filter(|new| new.stage == Stage::Requested && !view.started.contains(&new.new_id));
        if let Some(new) = requested.filter(|new| own.is_some_and(|own| own.id.0 == new.new_id)) {
            // This needs no leader: the cluster may already need the new id to elect one.
            self.set_aside(new)?;
            return Ok(true);
        }
        let leader = members.iter().find(|member| view.is_certain && member.id.0 == view.told_by);
        let leader = leader.ok_or_else(|| Obstacle::Unavailable("the members that respond have no leader".into()))?;
        let own_ids = [record.member_id, record.replacement.map_or(0, |new| new.new_id)];
        let (new, change) = match (own, requested) {
            (Some(own), _) if record.member_id == 0 || own_ids.contains(&own.id.0) => {
                let new = requested.map_or_else(|| self.begin(&view, &members, own), Ok)?;
                (new, Change::Remove(own.id))
            }
            (None, Some(new)) if !view.removed.contains(&new.new_id) => {
                let urls = self.config.initial_advertise_peer_urls.clone();
                (new, Change::Add(Member::new(MemberId(new.new_id), urls, new.is_learner)))
            }
            _ => return Err(self.describe_mismatch(&members, MemberId(record.member_id))),
        };
        self.request(Identity { cluster_id: view.cluster_id, member_id: new.new_id }, leader, &change)?;
        Ok(false)
    }

    /// Durably records the start of a replacement of `own`, unless there have been too many.
    fn begin(&self, view: &ClusterState, members: &[Member], own: &Member) -> Result<Replacement, Obstacle> {
        let now = self.host.clock.unix_time();
        self.log.record().replaced_at.retain(|time| is_recent(*time, now));
        if self.log.record().replaced_at.len() >= MAX_REPLACEMENTS {
            let why = format!(
                "this member was already rebuilt {MAX_REPLACEMENTS} times within {RECENT_DAYS} days, so its disk is failing"
            );
            return Err(Obstacle::Refused(why, Remedy::ReplaceDisk(self.config.name.clone())));
        }
        self.damaged.discard()?;
        let new = Replacement { new_id: self.host.random.next_u64().max(1), is_learner: own.learner, stage: Stage::Requested };
        let mut record = self.log.record();
        record.cluster_id = view.cluster_id;
        record.member_id = own.id.0;
        record.peer_urls = members.iter().filter(|other| other.id != own.id).flat_map(|other| other.peer_urls.clone()).collect();
        record.replacement = Some(new);
        record.replaced_at.push(now.as_secs());
        drop(record);
        self.log.save()?;
        log::warn!(old_id:% = own.id, new_id:% = MemberId(new.new_id); "rebuilding this member from its peers under a new id");
        Ok(new)
    }

    /// Asks the leader for a membership change. Members trust each other, so the request needs no credentials.
    fn request(&self, from: Identity, leader: &Member, change: &Change) -> Result<(), Obstacle> {
        let request = PeerQuestion { change: Some(change.message()), ..request_of(&Caller::internal()) };
        let failed = |why: &str| Obstacle::Unavailable(format!("the leader did not {change}: {why}"));
        let response = self.io.request(from, leader, encode_request(&request)).map_err(|why| failed(&why))?;
        match decode_response(response) {
            Ok(response) if response.cluster.is_some() => Ok(()),
            Ok(_) => Err(failed("permission denied")),
            Err(error) => Err(failed(&format!("{error:?}"))),
        }
    }

    fn set_aside(&self, new: Replacement) -> Result<(), Fault> {
        self.damaged.set_aside()?;
        log::warn!(path:% = self.damaged.kept.root.display(); "moved the damaged files aside");
        self.damaged.discard_if_space_is_short()?;
        let mut record = self.log.record();
        record.member_id = new.new_id;
        record.is_diverged = false;
        record.set_stage(Stage::SetAside);
        drop(record);
        self.log.save()
    }

    /// Explains why the cluster has no member that both this directory and these flags stand for.
    fn describe_mismatch(&self, members: &[Member], recorded: MemberId) -> Obstacle {
        let Some(member) = members.iter().find(|member| member.id == recorded) else {
            return Obstacle::Refused("this member is no longer in the cluster".into(), Remedy::Rejoin);
        };
        let urls = self.config.initial_advertise_peer_urls.join(",");
        let listed = member.peer_urls.join(",");
        Obstacle::Refused(
            format!("the data belongs to member {recorded} at {listed}, but --initial-advertise-peer-urls is {urls}"),
            Remedy::Text(format!(
                "Correct the flag, or move the data to the right machine. If the member's address has changed, run `member update \
                 {recorded} --peer-urls={urls}` with etcdctl or bramble"
            )),
        )
    }
}
