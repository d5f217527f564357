//! Keeps a restored member, or one that forces a new cluster, from serving beside its former
//! cluster.
//!
//! Such a member needs nobody's consent, so Raft does not keep it from diverging from peers that
//! still have a quorum. It therefore asks them, with the discovery query that every release
//! answers:
//!
//! - before it changes a file, so that a refused start changes nothing;
//! - every second while it runs, and at every later start, until its new cluster has a second
//!   voter.
//!
//! If it finds a *rival*, a cluster with another history and a quorum, it exits. It is always this
//! side that yields: the peers have done nothing that Raft does not allow. For the same reason they
//! are never told that they were removed, which would make them exit. Peers that do not respond
//! count as down. A sole voter records [`Verdict::Rival`], and so stays down when that quorum ends.
//!
//! # When a member asks
//!
//! `--force-new-cluster` appends and commits the removal of all other members, and a restore
//! creates a new log. The member asks the peers in `--initial-cluster` and in the store. They have
//! a quorum if they have either a leader or a running majority. A peer that runs etcd counts as
//! down.
//!
//! - A member that is about to force a new cluster, or a restored single member at its first start,
//!   asks at startup for up to 10 s while a peer is starting. It then asks every second until it
//!   has a second voter.
//! - At a later start, while it is still the only voter, such a member asks for at most 500 ms, and
//!   then every second as before.
//! - One of several restored members that has received no entry asks once at startup, and then
//!   every second until it applies an entry.
//! - No other member asks.
//!
//! A restore with the old token has the old ids. The old cluster is then recognised by a leader
//! that has not reached the restored index, or by having the client URLs of a member that has never
//! run. Without a revision bump, that works only at the first start.
//!
//! The repair log records the members that were removed by force. The transport neither dials nor
//! admits them, and refuses them as members of another cluster: the refusal for a removed member
//! would make them exit. Members that join later have new ids, which the abandoned ones do not
//! dial.
//!
//! `cluster recover` creates the file `member/recover`. The next start forces a new cluster, skips
//! revisions, and deletes the file before it serves. It drops the request and exits if it finds a
//! rival, or if it would complete a quorum itself.

use std::sync::Arc;
use std::time::Duration;

use super::context::{Startup, StartupIo};
use super::discovery::query_views;
use super::plan::Mode;
use super::recovery::{is_sole_voter, members_at};
use crate::config::Config;
use crate::data_dir::Marker;
use crate::error::{Fault, FaultKind, Remedy, Verdict};
use crate::host::Clock;
use crate::pb::peerpb::ClusterState;
use crate::raft::{Index, MemberId};
use crate::server::message::Input;
use crate::server::peer::voters_of;
use crate::server::repair_log::Abandoned;
use crate::server::shared::Shared;
use crate::server::state::membership::Member;
use crate::server::storage::FIRST_TERM;
use crate::server::storage::checkpoint::Stored;
use crate::transport::TransportContext;
use crate::wal::{Identity, Recovered};

/// The delay between two queries.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the first start of a new history waits for peers that are starting or slow.
const FIRST_START_WAIT: Duration = Duration::from_secs(10);
/// How long a later start waits for responses. A running peer needs a few round trips, and one
/// without power never responds.
const RESTART_WAIT: Duration = Duration::from_millis(500);

/// Why a member may have a rival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// It is about to remove the other members. With `is_recovery`, `cluster recover` has asked for
    /// that.
    Forcing { is_recovery: bool },
    /// It is the only voter of a forced or restored cluster.
    SoleVoter { is_first_start: bool },
    /// It is one of several restored members, and its log still ends at the restored index.
    Restored { index: Index, knows_a_term: bool },
}

/// Recognises the rivals of one member.
#[derive(Clone, Debug)]
pub(crate) struct Guard {
    identity: Identity,
    role: Role,
    /// The peer URLs to query.
    peer_urls: Vec<String>,
    /// The peer URLs in the flags, including this member's.
    configured_urls: Vec<String>,
    /// The commit index with which the member has started.
    replayed: Index,
}

/// The check of a member whose data directory is locked.
pub(super) struct StartCheck<'a> {
    pub start: &'a Startup<'a>,
    pub io: &'a dyn StartupIo,
    pub mode: Mode,
}

impl StartCheck<'_> {
    /// Fails if the member has a rival. Otherwise records what later starts must check, and returns
    /// the guard for [`Guard::watch`] if the member needs one. An ordinary member sends nothing.
    pub fn run(&self, stored: &Stored, wal: &Recovered) -> Result<Option<Guard>, Fault> {
        let Some((role, others)) = self.role(stored, wal)? else { return Ok(None) };
        let guard = self.guard(wal.identity, role, &others);
        if let Err(fault) = guard.check_at_start(self.io, &*self.start.host.clock) {
            // The request is answered. The next start is an ordinary one.
            self.start.dirs.clear(Marker::Recover)?;
            return Err(fault);
        }
        let role = match role {
            Role::Restored { index, .. } => Role::Restored { index, knows_a_term: true },
            Role::Forcing { .. } | Role::SoleVoter { .. } => {
                self.record(role, others)?;
                Role::SoleVoter { is_first_start: false }
            }
        };
        Ok(Some(Guard { role, ..guard }).filter(|guard| !guard.peer_urls.is_empty()))
    }

    /// The member's role, if it may have a rival, and the other members of its store.
    fn role(&self, stored: &Stored, wal: &Recovered) -> Result<Option<(Role, Vec<Member>)>, Fault> {
        let own = MemberId(wal.identity.member_id);
        // A bootstrapped member has no name before its first leader, and no leader has the first
        // term.
        let is_restored = wal.last.term == FIRST_TERM
            && stored.tables.membership.get(own).is_some_and(Member::has_started);
        let is_first_start = is_restored || self.start.dirs.has(Marker::Restored);
        let mut record = self.start.repairs.record();
        let has_record = record.is_guarded || !record.abandoned.is_empty();
        if !self.mode.forces_new_cluster() && !is_first_start && !has_record {
            return Ok(None);
        }
        let members = members_at(stored, &wal.entries, Index(u64::MAX))?;
        let is_sole_voter =
            is_sole_voter(stored, &wal.entries, wal.hard_state.commit, wal.identity)?;
        // An interrupted start may have recorded members that it did not remove.
        record.abandoned.retain(|member| members.is_removed(MemberId(member.id)));
        record.is_guarded &= is_sole_voter;
        let mut others =
            [members.list(), members_at(stored, &wal.entries, wal.hard_state.commit)?.list()]
                .concat();
        others.retain(|member| member.id != own);
        others.sort_by_key(|member| member.id);
        others.dedup_by_key(|member| member.id);
        let role = if self.mode.forces_new_cluster() && !others.is_empty() {
            Some(Role::Forcing { is_recovery: self.mode == Mode::Recover })
        } else if is_sole_voter {
            (is_first_start || record.is_guarded).then_some(Role::SoleVoter { is_first_start })
        } else {
            is_restored.then_some(Role::Restored {
                index: wal.last.index,
                knows_a_term: wal.hard_state.term > FIRST_TERM,
            })
        };
        Ok(role.map(|role| (role, others)))
    }

    fn guard(&self, identity: Identity, role: Role, others: &[Member]) -> Guard {
        let Config { initial_cluster, initial_advertise_peer_urls: own_urls, name, .. } =
            self.start.config;
        let peers =
            initial_cluster.iter().filter(|(peer, _)| peer != name && initial_cluster.len() > 1);
        let mut peer_urls: Vec<String> = peers.flat_map(|(_, urls)| urls.clone()).collect();
        let configured_urls = [&peer_urls[..], own_urls].concat();
        peer_urls.extend(others.iter().flat_map(|member| member.peer_urls.clone()));
        peer_urls.extend(
            self.start
                .repairs
                .record()
                .abandoned
                .iter()
                .flat_map(|member| member.peer_urls.clone()),
        );
        peer_urls.retain(|url| !own_urls.contains(url));
        peer_urls.sort_unstable();
        peer_urls.dedup();
        Guard { identity, role, peer_urls, configured_urls, replayed: Index(0) }
    }

    /// Records that the member is guarded, before the WAL shows that it has left its former
    /// cluster.
    fn record(&self, role: Role, others: Vec<Member>) -> Result<(), Fault> {
        self.start.repairs.record().is_guarded = true;
        if !matches!(role, Role::Forcing { .. }) {
            self.start.repairs.save_or_warn();
            return Ok(());
        }
        let abandoned = others
            .into_iter()
            .map(|member| Abandoned { id: member.id.0, peer_urls: member.peer_urls });
        self.start.repairs.record().abandoned.extend(abandoned);
        self.start.repairs.save()
    }
}

impl Guard {
    fn check_at_start(&self, io: &dyn StartupIo, clock: &dyn Clock) -> Result<(), Fault> {
        if self.peer_urls.is_empty() {
            return Ok(());
        }
        let is_restart = self.role == Role::SoleVoter { is_first_start: false };
        // Restored members that start together would wait for each other.
        let is_patient = !is_restart && !matches!(self.role, Role::Restored { .. });
        let deadline = clock.now() + FIRST_START_WAIT;
        loop {
            let (views, failure) = io.views(
                &self.peer_urls,
                &|view| self.is_rival(view),
                is_restart.then_some(RESTART_WAIT),
            );
            self.check(&views)?;
            if !(failure.may_know
                && is_patient
                && clock.now() < deadline
                && io.pause(QUERY_INTERVAL))
            {
                return Ok(());
            }
        }
    }

    /// Queries the peers while the member runs, until it has a rival or can no longer have one.
    pub(super) async fn watch(self, shared: Arc<Shared>, context: TransportContext) {
        loop {
            let (views, _) =
                query_views(&context, &self.peer_urls, |view| self.is_rival(view)).await;
            if !self.on_views(&shared, &views) {
                return;
            }
            context.timers.sleep(QUERY_INTERVAL).await;
        }
    }

    /// Makes the running member exit if `views` show a rival. Returns whether the peers must be
    /// asked again.
    pub(in crate::server) fn on_views(&self, shared: &Shared, views: &[ClusterState]) -> bool {
        let is_over = match self.role {
            Role::Restored { index, .. } => shared.raft.applied() > index,
            // Until the log is replayed, the members may be those from before the forced removal.
            _ => {
                shared.raft.applied() >= self.replayed
                    && shared.state.members().voters().count() > 1
            }
        };
        !is_over && self.check(views).map_err(|fault| shared.inbox.push(Input::Fail(fault))).is_ok()
    }

    /// The guard of a member that starts with this commit index.
    pub(super) fn replaying_to(self, replayed: Index) -> Guard {
        Guard { replayed, ..self }
    }

    fn check(&self, views: &[ClusterState]) -> Result<(), Fault> {
        self.rival(views).map_or(Ok(()), |rival| Err(self.refusal(rival)))
    }

    /// Whether `view` shows a rival by itself.
    fn is_rival(&self, view: &ClusterState) -> bool {
        self.rival(std::slice::from_ref(view)).is_some()
    }

    /// The view of a rival, if `views` show one.
    fn rival<'v>(&self, views: &'v [ClusterState]) -> Option<&'v ClusterState> {
        views.iter().find(|view| self.has_other_history(view) && self.has_quorum(view, views))
    }

    fn has_other_history(&self, view: &ClusterState) -> bool {
        let own = self.identity.member_id;
        if view.cluster_id != self.identity.cluster_id {
            // The address of an abandoned member may have gone to an unrelated cluster.
            return view
                .members
                .iter()
                .flat_map(|member| &member.peer_ur_ls)
                .any(|url| self.configured_urls.contains(url));
        }
        match self.role {
            // A learner relays this member's own view.
            Role::Forcing { .. } | Role::SoleVoter { .. } => view.told_by != own,
            // A restore with the old token gives the old ids. In a cluster that was restored
            // together with this member, the leader has applied the restored index, and a member
            // that has never heard of a term has published no URL.
            Role::Restored { index, knows_a_term } => {
                let has_published = view
                    .members
                    .iter()
                    .any(|member| member.id == own && !member.client_ur_ls.is_empty());
                view.is_certain && view.applied < index.0 || has_published && !knows_a_term
            }
        }
    }

    /// Whether the cluster that `view` describes has a leader, or enough running voters to elect
    /// one.
    fn has_quorum(&self, view: &ClusterState, views: &[ClusterState]) -> bool {
        // A recovery is needless if this member only has to start to complete a quorum.
        let counts_itself = self.role == Role::Forcing { is_recovery: true }
            && view.cluster_id == self.identity.cluster_id;
        let is_running = |voter: &u64| match *voter == self.identity.member_id
            && view.cluster_id == self.identity.cluster_id
        {
            true => counts_itself,
            false => views
                .iter()
                .any(|other| other.cluster_id == view.cluster_id && other.told_by == *voter),
        };
        view.is_certain || 2 * voters_of(view).filter(is_running).count() > voters_of(view).count()
    }

    fn refusal(&self, rival: &ClusterState) -> Fault {
        let urls: Vec<&str> = rival
            .members
            .iter()
            .flat_map(|member| &member.peer_ur_ls)
            .map(String::as_str)
            .collect();
        let cluster = format!("cluster {:x} at {}", rival.cluster_id, urls.join(","));
        let second = format!(
            "refusing to serve a second cluster: this member was restored or forced into a new cluster, but its peers run \
             {cluster} with a quorum. Both sides keep their data"
        );
        match self.role {
            Role::Forcing { .. } => Fault::new(format!(
                "refusing to force a new cluster: {cluster} still has a quorum, and may have newer writes. The data is \
                 unchanged. Start this member without --force-new-cluster, or stop the other members to give up their data"
            )),
            Role::SoleVoter { .. } => Fault::of(FaultKind::Verdict(Verdict::Rival), second),
            // This member serves only once a majority has been restored, which ends the former
            // cluster for good.
            Role::Restored { .. } => {
                Fault::of(FaultKind::RivalCluster, second).with_remedy(Remedy::ChooseCluster)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb as pb;

    const ALONE: Role = Role::SoleVoter { is_first_start: false };

    /// Whether member 1 of cluster 7, whose flags name the members 1 to 3, finds a rival.
    fn has_rival(role: Role, views: &[ClusterState]) -> bool {
        let identity = Identity { cluster_id: 7, member_id: 1 };
        let configured_urls = ["1", "2", "3"].map(String::from).into();
        Guard { identity, role, peer_urls: Vec::new(), configured_urls, replayed: Index(0) }
            .rival(views)
            .is_some()
    }

    fn view(cluster_id: u64, told_by: u64, voters: &[u64]) -> ClusterState {
        let member = |id: &u64| pb::Member {
            id: *id,
            peer_ur_ls: vec![id.to_string()],
            ..pb::Member::default()
        };
        ClusterState {
            cluster_id,
            told_by,
            members: voters.iter().map(member).collect(),
            ..ClusterState::default()
        }
    }

    fn led(view: ClusterState) -> ClusterState {
        ClusterState { is_certain: true, applied: 50, ..view }
    }

    #[test]
    fn a_rival_has_a_leader_or_a_running_majority() {
        for role in [ALONE, Role::Forcing { is_recovery: false }] {
            for cluster in [7, 8] {
                let old = |told_by| view(cluster, told_by, &[1, 2, 3]);
                assert!(has_rival(role, &[led(old(2))]) && has_rival(role, &[old(2), old(3)]));
                assert!(
                    !has_rival(role, &[old(2), old(2), old(9)]),
                    "a member with two URLs, and a learner"
                );
            }
            assert!(!has_rival(role, &[view(7, 2, &[1, 2, 3]), view(8, 3, &[1, 2, 3])]));
        }
        let recovery = Role::Forcing { is_recovery: true };
        assert!(
            has_rival(recovery, &[view(7, 2, &[1, 2, 3])])
                && !has_rival(recovery, &[view(7, 2, &[1, 2, 3, 4])])
        );
    }

    #[test]
    fn own_learner_and_unrelated_cluster_are_no_rivals() {
        assert!(!has_rival(ALONE, &[led(view(7, 1, &[1])), view(7, 9, &[1])]));
        assert!(!has_rival(ALONE, &[led(view(8, 5, &[5, 6]))]));
        assert!(has_rival(ALONE, &[led(view(8, 2, &[2]))]), "another board was restored too");
    }

    #[test]
    fn restore_with_the_old_ids_is_told_from_the_old_cluster() {
        let restored = |index, knows_a_term| Role::Restored { index: Index(index), knows_a_term };
        let mut views = [led(view(7, 2, &[1, 2, 3]))];
        assert!(!has_rival(restored(40, false), &views) && has_rival(restored(60, true), &views));
        views[0].members[0].client_ur_ls.push("published".into());
        assert!(has_rival(restored(40, false), &views) && !has_rival(restored(40, true), &views));
    }
}
