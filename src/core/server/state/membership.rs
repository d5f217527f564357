//! The replicated cluster membership: ids as etcd computes them, member attributes, and the rules
//! for changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use prost::Message;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::error::{Error, Fault};
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::membership_change::Kind;
use crate::raft::{ConfState, MemberId};

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's id.
    pub id: MemberId,
    /// The member's name. Empty until it has started.
    pub name: String,
    /// The URLs that other members connect to.
    pub peer_urls: Vec<String>,
    /// The URLs that clients connect to. Empty until it has started.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which has no vote.
    pub learner: bool,
}

impl Member {
    /// A member that has not started yet.
    pub fn new(id: MemberId, peer_urls: Vec<String>, learner: bool) -> Member {
        Member { id, name: String::new(), peer_urls, client_urls: Vec::new(), learner }
    }

    /// Whether the member has published its name, which it does as soon as there is a leader.
    pub fn has_started(&self) -> bool {
        !self.name.is_empty()
    }
}

/// The current and removed members, and the cluster version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<MemberId, Member>,
    /// These ids are never reused: a removed member may still be running, with its own log.
    removed: BTreeSet<MemberId>,
    cluster_version: Option<String>,
}

/// A membership change, which is a Raft configuration change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a voter or a learner.
    Add(Member),
    /// Promotes a learner to a voter.
    Promote(MemberId),
    /// Removes a member.
    Remove(MemberId),
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Add(Member { id, peer_urls, learner, .. }) => {
                write!(
                    f,
                    "add {} {id} at {}",
                    if *learner { "learner" } else { "member" },
                    peer_urls.join(",")
                )
            }
            Change::Promote(id) => write!(f, "promote learner {id}"),
            Change::Remove(id) => write!(f, "remove member {id}"),
        }
    }
}

/// Computes an initial member's id as etcd does: the first eight bytes of the SHA-1 of its sorted
/// peer URLs and the cluster token.
pub fn member_id(peer_urls: &[String], token: &str) -> MemberId {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    MemberId(short_sha1((urls.concat() + token).as_bytes()))
}

/// Computes the id of a member added at runtime, from its peer URLs and the Unix time in seconds.
pub fn added_member_id(peer_urls: &[String], unix_secs: u64) -> MemberId {
    member_id(peer_urls, &unix_secs.to_string())
}

/// Computes a cluster's id from the ids of its initial members, as etcd does.
pub fn cluster_id(members: impl IntoIterator<Item = MemberId>) -> u64 {
    let mut ids: Vec<u64> = members.into_iter().map(|id| id.0).collect();
    ids.sort_unstable();
    short_sha1(&ids.iter().flat_map(|id| id.to_be_bytes()).collect::<Vec<_>>())
}

fn short_sha1(bytes: &[u8]) -> u64 {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes);
    u64::from_be_bytes(hash.as_ref()[..8].try_into().expect("SHA-1 has twenty bytes"))
}

impl Membership {
    /// Builds the membership from stored values.
    pub fn of(
        members: impl IntoIterator<Item = Member>,
        removed: impl IntoIterator<Item = MemberId>,
        cluster_version: Option<String>,
    ) -> Membership {
        Membership {
            members: members.into_iter().map(|m| (m.id, m)).collect(),
            removed: removed.into_iter().collect(),
            cluster_version,
        }
    }

    /// All members, ordered by id.
    pub fn list(&self) -> Vec<Member> {
        self.members.values().cloned().collect()
    }

    /// The member with this id.
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// The ids of removed members.
    pub fn removed(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.removed.iter().copied()
    }

    /// Whether `id` belongs to a removed member.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// The cluster version, once it has been set.
    pub(crate) fn cluster_version(&self) -> Option<&str> {
        self.cluster_version.as_deref()
    }

    /// Sets the version.
    pub(crate) fn set_cluster_version(&mut self, version: String) {
        self.cluster_version = Some(version);
    }

    /// A digest of what requests change: the ids, the peer URLs and the removals. A start publishes
    /// the rest again.
    pub(crate) fn digest(&self) -> u64 {
        let members = self
            .list()
            .into_iter()
            .map(|member| format!("{:x}={};", member.id.0, member.peer_urls.join(",")));
        short_sha1(
            members
                .chain(self.removed().map(|id| format!("{:x};", id.0)))
                .collect::<String>()
                .as_bytes(),
        )
    }

    /// Validates a change against the current members.
    ///
    /// # Errors
    /// `MemberExists`, `PeerUrlExists`, `MemberNotFound`, `MemberNotLearner`, or
    /// `MemberNotEnoughStarted` if no voter would remain.
    pub fn check(&self, change: &Change) -> Result<(), Error> {
        match change {
            // etcd reports a removed id as not found.
            Change::Add(Member { id, .. }) | Change::Promote(id) | Change::Remove(id)
                if self.is_removed(*id) =>
            {
                Err(Error::MemberNotFound)
            }
            Change::Add(member) if self.members.contains_key(&member.id) => {
                Err(Error::MemberExists)
            }
            Change::Add(member) => self.check_urls_free(member.id, &member.peer_urls),
            Change::Promote(id) => match self.members.get(id) {
                Some(member) if member.learner => Ok(()),
                Some(_) => Err(Error::MemberNotLearner),
                None => Err(Error::MemberNotFound),
            },
            Change::Remove(id) => {
                let member = self.members.get(id).ok_or(Error::MemberNotFound)?;
                let last = !member.learner && self.voters().count() == 1;
                if last { Err(Error::MemberNotEnoughStarted) } else { Ok(()) }
            }
        }
    }

    /// Applies a change.
    ///
    /// # Errors
    /// As [`Membership::check`]. The membership is then unchanged.
    pub fn change(&mut self, change: Change) -> Result<(), Error> {
        self.check(&change)?;
        match change {
            Change::Add(member) => {
                self.members.insert(member.id, member);
            }
            Change::Promote(id) => self.members.get_mut(&id).expect("just found").learner = false,
            Change::Remove(id) => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
        }
        Ok(())
    }

    /// Checks that the started members form a quorum after a change, as etcd's
    /// `--strict-reconfig-check` does. A single member may always add a second, which is how a
    /// cluster is rebuilt after a restore.
    ///
    /// # Errors
    /// `MemberNotEnoughStarted`.
    pub(crate) fn check_quorum_started(&self, change: &Change) -> Result<(), Error> {
        let started = |except: Option<MemberId>| {
            self.voters().filter(|m| m.has_started() && Some(m.id) != except).count()
        };
        let count = self.voters().count();
        let (voters, started) = match change {
            Change::Add(member) if member.learner => return Ok(()),
            Change::Add(_) if count == 1 && started(None) == 1 => return Ok(()),
            Change::Add(_) => (count + 1, started(None)),
            // A learner that has caught up is known to be running.
            Change::Promote(_) => (count + 1, started(None) + 1),
            Change::Remove(id) if self.members.get(id).is_some_and(|member| !member.learner) => {
                (count - 1, started(Some(*id)))
            }
            Change::Remove(_) => return Ok(()),
        };
        if started < voters / 2 + 1 { Err(Error::MemberNotEnoughStarted) } else { Ok(()) }
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// `MemberNotFound` or `PeerUrlExists`.
    pub fn update(&mut self, id: MemberId, peer_urls: Vec<String>) -> Result<(), Error> {
        if !self.members.contains_key(&id) {
            return Err(Error::MemberNotFound);
        }
        self.check_urls_free(id, &peer_urls)?;
        self.members.get_mut(&id).expect("just found").peer_urls = peer_urls;
        Ok(())
    }

    /// Sets the name and client URLs that a member has published. An unknown member is ignored.
    pub(crate) fn set_attributes(&mut self, id: MemberId, name: String, client_urls: Vec<String>) {
        if let Some(member) = self.members.get_mut(&id) {
            member.name = name;
            member.client_urls = client_urls;
        }
    }

    /// The members that have a vote.
    pub fn voters(&self) -> impl Iterator<Item = &Member> + '_ {
        self.members.values().filter(|member| !member.learner)
    }

    /// The membership as a Raft configuration.
    pub(crate) fn conf_state(&self) -> ConfState {
        let ids = |learner: bool| {
            self.members.values().filter(|m| m.learner == learner).map(|m| m.id).collect()
        };
        ConfState { voters: ids(false), learners: ids(true) }
    }

    fn check_urls_free(&self, id: MemberId, urls: &[String]) -> Result<(), Error> {
        let taken = self
            .members
            .values()
            .filter(|m| m.id != id)
            .flat_map(|m| &m.peer_urls)
            .any(|url| urls.contains(url));
        if taken { Err(Error::PeerUrlExists) } else { Ok(()) }
    }
}

impl From<&Member> for pb::Member {
    fn from(member: &Member) -> pb::Member {
        pb::Member {
            id: member.id.0,
            name: member.name.clone(),
            peer_ur_ls: member.peer_urls.clone(),
            client_ur_ls: member.client_urls.clone(),
            is_learner: member.learner,
        }
    }
}

impl From<pb::Member> for Member {
    fn from(member: pb::Member) -> Member {
        Member {
            id: MemberId(member.id),
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            learner: member.is_learner,
        }
    }
}

impl Change {
    /// Converts the change to its protobuf message.
    pub fn message(&self) -> pb::MembershipChange {
        let of = |kind: Kind, id: &MemberId| pb::MembershipChange {
            id: id.0,
            kind: kind as i32,
            ..pb::MembershipChange::default()
        };
        match self {
            Change::Promote(id) => of(Kind::Promote, id),
            Change::Remove(id) => of(Kind::Remove, id),
            Change::Add(member) => {
                let pb::Member { id, name, peer_ur_ls, client_ur_ls, is_learner } = member.into();
                pb::MembershipChange {
                    id,
                    name,
                    peer_ur_ls,
                    client_ur_ls,
                    is_learner,
                    kind: Kind::Add as i32,
                }
            }
        }
    }

    /// The inverse of [`Change::message`]. `None` for a kind from a newer version.
    pub fn of(message: pb::MembershipChange) -> Option<Change> {
        let pb::MembershipChange { id, name, peer_ur_ls, client_ur_ls, is_learner, kind } = message;
        Some(match Kind::try_from(kind).ok()? {
            Kind::Add => {
                Change::Add(pb::Member { id, name, peer_ur_ls, client_ur_ls, is_learner }.into())
            }
            Kind::Promote => Change::Promote(MemberId(id)),
            Kind::Remove => Change::Remove(MemberId(id)),
        })
    }

    /// Encodes the change as a log entry.
    pub fn encode(&self) -> Bytes {
        self.message().encode_to_vec().into()
    }

    /// Decodes a log entry written by [`Change::encode`].
    ///
    /// # Errors
    /// A fault if the entry is malformed or of an unknown kind.
    pub fn decode(data: Bytes) -> Result<Change, Fault> {
        let unreadable = |why: String| {
            Fault::new(format!(
                "cannot decode a membership change ({why}): it may have been written by a newer bramble"
            ))
        };
        let message = pb::MembershipChange::decode(data).map_err(|e| unreadable(e.to_string()))?;
        let kind = message.kind;
        Change::of(message).ok_or_else(|| unreadable(format!("its kind is {kind}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(url: &str) -> Member {
        let peer_urls = vec![url.to_owned()];
        Member::new(member_id(&peer_urls, "etcd-cluster"), peer_urls, false)
    }

    fn started(url: &str) -> Member {
        Member { name: url.to_owned(), ..member(url) }
    }

    fn learner(url: &str) -> Member {
        Member { learner: true, ..member(url) }
    }

    /// The expected ids are those that etcd prints for its default configuration.
    #[test]
    fn ids_match_etcd() {
        let id = member("http://localhost:2380").id;
        assert_eq!(id.to_string(), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", cluster_id([id])), "cdf818194e3a8c32");
    }

    #[test]
    fn peer_urls_are_unique() {
        let mut membership = Membership::default();
        membership.change(Change::Add(member("http://a:1"))).unwrap();
        assert_eq!(membership.change(Change::Add(member("http://a:1"))), Err(Error::MemberExists));
        membership.change(Change::Add(member("http://b:1"))).unwrap();
        let b = member("http://b:1").id;
        assert_eq!(membership.update(b, vec!["http://a:1".into()]), Err(Error::PeerUrlExists));
        assert_eq!(membership.update(b, vec!["http://b:1".into(), "http://c:1".into()]), Ok(()));
        assert_eq!(membership.change(Change::Add(member("http://c:1"))), Err(Error::PeerUrlExists));
        assert_eq!(membership.update(MemberId(1), vec![]), Err(Error::MemberNotFound));
        assert_eq!(membership.conf_state().voters.len(), 2);
    }

    #[test]
    fn changes_round_trip() {
        let id = MemberId(7);
        for change in [
            Change::Add(started("http://d:1")),
            Change::Add(learner("http://d:1")),
            Change::Promote(id),
            Change::Remove(id),
        ] {
            assert_eq!(Change::decode(change.encode()).unwrap(), change);
        }
        // Earlier versions encoded an addition as a plain member.
        let old = pb::Member::from(&member("http://d:1")).encode_to_vec();
        assert_eq!(Change::decode(old.into()).unwrap(), Change::Add(member("http://d:1")));
        let newer = pb::MembershipChange { kind: 9, ..pb::MembershipChange::default() };
        assert!(
            Change::decode(newer.encode_to_vec().into())
                .unwrap_err()
                .to_string()
                .contains("its kind is 9")
        );
    }

    #[test]
    fn promotion_and_removal_are_final() {
        let a = started("http://a:1");
        let b = learner("http://b:1");
        let mut membership = Membership::of([a.clone(), b.clone()], [], None);
        assert_eq!(membership.change(Change::Promote(a.id)), Err(Error::MemberNotLearner));
        assert_eq!(
            membership.change(Change::Remove(a.id)),
            Err(Error::MemberNotEnoughStarted),
            "no voter would remain"
        );
        assert_eq!(membership.change(Change::Promote(b.id)), Ok(()));
        assert_eq!(membership.change(Change::Promote(b.id)), Err(Error::MemberNotLearner));
        assert_eq!(membership.change(Change::Remove(a.id)), Ok(()));
        assert_eq!(membership.conf_state().voters, [b.id]);
        assert!(membership.is_removed(a.id) && !membership.is_removed(b.id));
        for change in [
            Change::Add(a.clone()),
            Change::Promote(a.id),
            Change::Remove(a.id),
            Change::Remove(MemberId(9)),
        ] {
            assert_eq!(membership.change(change), Err(Error::MemberNotFound));
        }
    }

    #[test]
    fn change_requires_a_started_quorum() {
        let of = |members: &[Member]| Membership::of(members.iter().cloned(), [], None);
        let a = started("a");
        let b = started("b");
        let c = started("c");
        let not_yet = |url| member(url);
        let add = Change::Add(not_yet("d"));
        let refused = Err(Error::MemberNotEnoughStarted);
        assert_eq!(
            of(std::slice::from_ref(&a)).check_quorum_started(&add),
            Ok(()),
            "a single member may add a second"
        );
        assert_eq!(of(&[a.clone(), not_yet("b")]).check_quorum_started(&add), refused);
        assert_eq!(of(&[a.clone(), b.clone()]).check_quorum_started(&add), Ok(()));
        assert_eq!(
            of(&[a.clone(), not_yet("b")]).check_quorum_started(&Change::Add(learner("d"))),
            Ok(())
        );
        assert_eq!(
            of(&[a.clone(), b.clone(), not_yet("c")]).check_quorum_started(&Change::Remove(b.id)),
            refused
        );
        assert_eq!(
            of(&[a.clone(), b.clone(), not_yet("c")])
                .check_quorum_started(&Change::Remove(not_yet("c").id)),
            Ok(())
        );
        assert_eq!(
            of(&[a.clone(), learner("b")]).check_quorum_started(&Change::Remove(learner("b").id)),
            Ok(())
        );
        assert_eq!(
            of(&[a.clone(), learner("b")]).check_quorum_started(&Change::Promote(learner("b").id)),
            Ok(())
        );
        assert_eq!(
            of(&[a, b, c]).check_quorum_started(&Change::Remove(MemberId(1))),
            Ok(()),
            "an unknown member is rejected later"
        );
    }
}
