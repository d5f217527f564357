//! Replaces a corrupt member of a cluster with an empty one, which then receives the data from the
//! leader.
//!
//! The member asks the leader to remove its id and to add a new one at the same peer URLs, as an
//! operator would. Both are ordinary peer requests, which every release handles.
//!
//! # Safety
//!
//! The member may have forgotten votes and acknowledgements, so its old id never sends another Raft
//! message. To the others it is a member that has failed for good, and the new id has promised
//! nothing (Raft thesis §3.8). They commit both changes without this member, so a majority holds
//! every acknowledged write before any file here is moved.
//!
//! The new id is added as a voter at once. Until it has caught up, the quorum depends on the same
//! members as it did while the old id was down, so a phase as a learner would protect nothing.
//!
//! Under its old id, the member could help elect a leader that lacks a committed entry, or accept
//! entries in a term that it had promised to leave. No waiting period rules the second out.
//!
//! # Stages
//!
//! The repair log records the stage. If that log is lost too, the member finds its peers through
//! `--initial-cluster`.
//!
//! - No stage: wait for a leader's confirmed view. The member at this member's peer URLs must have
//!   the recorded id, and the leader must have reached the checkpoint's index.
//! - `requested`, recorded when the new id is chosen: request the removal and then the addition, as
//!   the view calls for. Move the files once any member lists the new id.
//! - `set_aside`, recorded when the files have moved: start as a joining member.
//! - `catching_up`, recorded when the new WAL exists: serve once the member has applied its own
//!   name. From here on, a missing WAL is corruption.

use super::bootstrap::find_by_urls;
use super::context::Startup;
use super::wait::{MAX_REPAIRS, Obstacle, Survey, Waiter};
use crate::auth::Caller;
use crate::error::{Fault, Remedy, Verdict};
use crate::pb::peerpb::PeerQuestion;
use crate::raft::MemberId;
use crate::server::peer::{decode_response, encode_request, request_of};
use crate::server::repair_log::{Replacement, Stage};
use crate::server::state::membership::{Change, Member};
use crate::server::storage::damaged::DamagedFiles;
use crate::server::verdict;
use crate::wal::Identity;

/// The replacement of one member.
struct Replacer<'a> {
    waiter: &'a Waiter<'a>,
    start: &'a Startup<'a>,
    damaged: DamagedFiles<'a>,
}

/// Starts or resumes the replacement, and leaves it at [`Stage::SetAside`].
pub(super) fn replace(waiter: &Waiter<'_>) -> Result<(), Fault> {
    let start = waiter.start;
    let replacer = Replacer { waiter, start, damaged: DamagedFiles::of(start.host, start.dirs) };
    waiter.run(|| {
        while !replacer.step(&waiter.survey()?)? {}
        Ok(())
    })
}

impl Replacer<'_> {
    /// Takes the step that the cluster's state calls for. Returns whether that was the last.
    fn step(&self, survey: &Survey) -> Result<bool, Obstacle> {
        let Survey { view, members, .. } = survey;
        let own_id = self.waiter.identity().member_id;
        let record = self.start.repairs.record().clone();
        let own = find_by_urls(
            members,
            &self.start.config.initial_advertise_peer_urls,
            self.start.cluster.discovery,
        );
        // An id that has started is never started empty again, even if the repair log has lost that
        // stage.
        let requested = record
            .replacement
            .filter(|new| new.stage == Stage::Requested && !view.started.contains(&new.new_id));
        if let Some(new) = requested.filter(|new| own.is_some_and(|own| own.id.0 == new.new_id)) {
            // This needs no leader: the cluster may already need the new id to elect one.
            self.set_aside(new)?;
            return Ok(true);
        }
        let no_leader = || {
            self.waiter.unavailable(
                "It cannot be repaired without a healthy majority of the members",
                &Remedy::StartOthers,
            )
        };
        let leader = survey.leader().ok_or_else(no_leader)?;
        if view.applied < self.waiter.reached.0 {
            // This majority lacks entries that were committed, so the damaged files may be their
            // last copy.
            return Err(verdict::fault(Verdict::Conflict).into());
        }
        let own_ids = [own_id, record.replacement.map_or(0, |new| new.new_id)];
        let (new, change) = match (own, requested) {
            (Some(own), _) if own_id == 0 || own_ids.contains(&own.id.0) => {
                self.waiter.check_is_dialed(survey, own)?;
                let new = requested.map_or_else(|| self.begin(survey, own), Ok)?;
                (new, Change::Remove(own.id))
            }
            (None, Some(new)) if !view.removed.contains(&new.new_id) => {
                let urls = self.start.config.initial_advertise_peer_urls.clone();
                (new, Change::Add(Member::new(MemberId(new.new_id), urls, new.is_learner)))
            }
            _ => return Err(self.describe_mismatch(members, MemberId(own_id))),
        };
        self.request(
            Identity { cluster_id: view.cluster_id, member_id: new.new_id },
            leader,
            &change,
        )?;
        Ok(false)
    }

    /// Durably records the start of a replacement of `own`, unless there have been too many.
    fn begin(
        &self,
        Survey { view, members, .. }: &Survey,
        own: &Member,
    ) -> Result<Replacement, Obstacle> {
        self.waiter.check_repair_count(MAX_REPAIRS)?;
        let now = self.start.host.clock.unix_time();
        self.damaged.discard()?;
        let new = Replacement {
            new_id: self.start.host.random.next_u64().max(1),
            is_learner: own.learner,
            stage: Stage::Requested,
        };
        let mut record = self.start.repairs.record();
        record.cluster_id = view.cluster_id;
        record.member_id = own.id.0;
        record.peer_urls = members
            .iter()
            .filter(|other| other.id != own.id)
            .flat_map(|other| other.peer_urls.clone())
            .collect();
        record.replacement = Some(new);
        record.replaced_at.push(now.as_secs());
        drop(record);
        self.start.repairs.save()?;
        log::warn!(old_id:% = own.id, new_id:% = MemberId(new.new_id); "rebuilding this member from its peers under a new id");
        Ok(new)
    }

    /// Asks the leader for a membership change. Members trust each other, so the request needs no
    /// credentials.
    fn request(&self, from: Identity, leader: &Member, change: &Change) -> Result<(), Obstacle> {
        let request =
            PeerQuestion { change: Some(change.message()), ..request_of(&Caller::internal()) };
        let failed =
            |why: &str| Obstacle::Unavailable(format!("The leader did not {change}: {why}"));
        let response = self
            .waiter
            .io
            .request(from, leader, encode_request(&request))
            .map_err(|why| failed(&why))?;
        match decode_response(response) {
            Ok(response) if response.cluster.is_some() => Ok(()),
            Ok(_) => Err(failed("permission denied")),
            Err(error) => Err(failed(&error.in_words())),
        }
    }

    fn set_aside(&self, new: Replacement) -> Result<(), Fault> {
        self.damaged.set_aside()?;
        log::warn!(path:% = self.damaged.kept.root.display(); "moved the damaged files aside");
        self.damaged.discard_if_space_is_short()?;
        self.start.clear_verdicts()?;
        let mut record = self.start.repairs.record();
        record.member_id = new.new_id;
        record.set_stage(Stage::SetAside);
        drop(record);
        self.start.repairs.save()
    }

    /// Explains why the cluster has no member that both this directory and these flags stand for.
    fn describe_mismatch(&self, members: &[Member], recorded: MemberId) -> Obstacle {
        let Some(member) = members.iter().find(|member| member.id == recorded) else {
            return Obstacle::removed();
        };
        let urls = self.start.config.initial_advertise_peer_urls.join(",");
        let listed = member.peer_urls.join(",");
        Obstacle::Refused(
            format!(
                "the data belongs to member {recorded} at {listed}, but --initial-advertise-peer-urls is {urls}"
            ),
            Remedy::Text(format!(
                "Correct the flag, or move the data to the right machine. If the member's address has changed, run `member update \
                 {recorded} --peer-urls={urls}` with etcdctl or bramble"
            )),
        )
    }
}
