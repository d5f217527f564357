//! A member's first start: determines its identity and the initial members. Nothing is created
//! before this succeeds, so a rejected start leaves no files behind.
//!
//! The members of a new cluster compute their ids from the same flags and start with the same log.
//! A joining member starts with an empty log and asks the others for its id. In both cases an id
//! may start only once. A member that lost its disk has forgotten its votes and acknowledgements,
//! which Raft requires to be durable. It must be removed and added again under a new id.
//!
//! # An empty data directory
//!
//! An empty data directory can mean a first start or a lost disk, and only the peers know which, so
//! a member waits until at least one of them responds, even one that is equally new. Peers of
//! another cluster do not count.
//!
//! - In a running cluster the leader decides. It also knows members that have acknowledged entries
//!   but not yet published their name. Entries acknowledged to earlier leaders are on a majority of
//!   the others by then, because the leader's first entry is.
//! - A member that may have voted before it lost its disk does not vote until no candidate from
//!   that time can remain. This takes three election timeouts, or until every voter but the
//!   candidate has shown that it has no such campaign: by its first health answer, by leading or by
//!   a PreVote. The pause also applies in a new cluster, to members that start after the first,
//!   until every other member has shown that it is still in the first term.
//! - If a quorum is still in the first term, there has been no leader, and the member has
//!   acknowledged nothing. It starts, since the others' pause may end only with it.
//! - If too few peers respond to elect a leader without this member, it starts on their
//!   information, since they may need its vote.
//!
//! The first log of a new cluster has one committed entry per member, so no member counts votes
//! with a partial configuration.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use crate::config::{Config, same_urls};
use crate::error::{Fault, FaultKind, Remedy};
use crate::pb::peerpb::ClusterState;
use crate::raft::MemberId;
use crate::server::peer::voters_of;
use crate::server::state::membership::{Member, Membership, cluster_id, member_id};
use crate::wal::Identity;

/// The network lookups that a member without state needs.
#[derive(Clone, Copy)]
pub struct Discovery<'a> {
    /// Fetches the cluster's state from the members at these peer URLs; `None` if none responds.
    pub ask: &'a dyn Fn(&[String]) -> Option<ClusterState>,
    /// Resolves a `host:port` to its sorted addresses.
    pub resolve: &'a dyn Fn(&str) -> Result<Vec<String>, String>,
}

impl Discovery<'_> {
    /// No peer responds and no name resolves.
    pub const EMPTY: Discovery<'static> =
        Discovery { ask: &|_| None, resolve: &|host| Err(format!("cannot resolve {host}")) };
}

/// Merges several members' views of their cluster into one that can be relied on. Returns `None` if
/// there are no views.
///
/// # Errors
/// The reason why the members have to be asked again.
pub fn merge_cluster_views(
    mut views: Vec<ClusterState>,
) -> Result<Option<ClusterState>, &'static str> {
    if let Some(certain) = views.iter().position(|cluster| cluster.is_certain) {
        return Ok(Some(views.swap_remove(certain)));
    }
    let has_responses = !views.is_empty();
    views.retain(|cluster| !cluster.members.is_empty());
    let Some(latest) = views.iter().max_by_key(|cluster| cluster.applied) else {
        return if has_responses {
            Err("the responding members have only just joined")
        } else {
            Ok(None)
        };
    };
    let mut cluster = latest.clone();
    let voters: Vec<u64> = voters_of(&cluster).collect();
    // A member with several URLs responds once for each.
    let responders: BTreeSet<u64> = views
        .iter()
        .map(|cluster| cluster.told_by)
        .filter(|member| voters.contains(member))
        .collect();
    // An election would have taken one member of each quorum beyond the first term.
    let has_had_no_leader = views.iter().all(|cluster| cluster.is_in_first_term);
    if 2 * responders.len() > voters.len() && !has_had_no_leader {
        return Err("a quorum is running but has no leader yet");
    }
    // No leader is elected, possibly because the requesting member is the one missing.
    cluster.started = views.iter().flat_map(|cluster| cluster.started.iter().copied()).collect();
    cluster.removed = views.iter().flat_map(|cluster| cluster.removed.iter().copied()).collect();
    Ok(Some(cluster))
}

/// Returns the configuration with the initial members that the `--discovery-*` flags lead to.
/// Blocks.
pub(crate) type FindMembers<'a> = &'a dyn Fn() -> Result<Config, Fault>;

/// Determines the member's [`Origin`] on demand, if this turns out to be its first start.
pub(super) struct FirstStart<'a> {
    config: &'a Config,
    discovery: Discovery<'a>,
    find_members: Option<FindMembers<'a>>,
    origin: OnceCell<Origin>,
}

/// The identity and initial configuration of a new member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    pub identity: Identity,
    /// The initial members of a new cluster. Empty when joining an existing one.
    pub members: Vec<Member>,
    /// The cluster is already running, so this member may have voted before it lost its disk.
    pub may_have_voted: bool,
}

fn initial_members(config: &Config) -> Vec<Member> {
    let member = |urls: &Vec<String>| {
        Member::new(member_id(urls, &config.initial_cluster_token), urls.clone(), false)
    };
    Membership::of(config.initial_cluster.iter().map(|(_, urls)| member(urls)), [], None).list()
}

/// The id of the new cluster that the flags define.
pub(super) fn new_cluster_id(config: &Config) -> u64 {
    cluster_id(initial_members(config).iter().map(|member| member.id))
}

/// Explains that the peers belong to cluster `theirs`, while the flags define the new cluster
/// `ours`.
pub(super) fn describe_other_cluster(theirs: u64, ours: u64) -> String {
    format!(
        "the other members belong to cluster {theirs:x}, but the flags define cluster {ours:x}: --initial-cluster and \
         --initial-cluster-token must be the same on all members, and their data directories empty. To join an existing \
         cluster, add this member first and start it with --initial-cluster-state=existing"
    )
}

/// With two voters, every election needs both, so withholding a vote would only block the cluster.
fn may_have_voted(cluster: &ClusterState) -> bool {
    voters_of(cluster).count() > 2
}

impl<'a> FirstStart<'a> {
    pub fn new(config: &'a Config, discovery: Discovery<'a>) -> FirstStart<'a> {
        FirstStart { config, discovery, find_members: None, origin: OnceCell::new() }
    }

    /// Takes the initial members from `find_members`, if present. It is called only if the origin
    /// is needed, so a member with data never depends on it, and one whose first start was
    /// interrupted calls it again.
    pub fn finding_members(self, find_members: Option<FindMembers<'a>>) -> FirstStart<'a> {
        FirstStart { find_members, ..self }
    }

    /// The first start of a member whose origin is already known.
    pub fn with_origin(config: &Config, origin: Origin) -> FirstStart<'_> {
        FirstStart {
            config,
            discovery: Discovery::EMPTY,
            find_members: None,
            origin: origin.into(),
        }
    }

    /// Derives the origin from the flags and the other members' responses.
    ///
    /// # Errors
    /// A fault that explains why the member cannot start.
    pub fn origin(&self) -> Result<&Origin, Fault> {
        if self.origin.get().is_none() {
            let found = self.find_members.map(|find| find()).transpose()?;
            let start = FirstStart::new(found.as_ref().unwrap_or(self.config), self.discovery);
            let origin = if self.config.join_existing { start.join() } else { start.bootstrap() };
            // The cell was empty above, and nothing else sets it.
            let _ = self.origin.set(origin?);
        }
        Ok(self.origin.get().expect("just set"))
    }

    /// Whether this is a first start of a member that may have voted before.
    pub fn may_have_voted(&self) -> bool {
        self.origin.get().is_some_and(|origin| origin.may_have_voted)
    }

    /// The identity under which this start has joined a running cluster, if it has.
    pub fn joined_as(&self) -> Option<Identity> {
        self.origin.get().filter(|origin| origin.members.is_empty()).map(|origin| origin.identity)
    }

    fn own_urls(&self) -> Result<&[String], Fault> {
        let own = self.config.initial_cluster.iter().find(|(name, _)| *name == self.config.name);
        let (_, urls) = own.ok_or_else(|| {
            Fault::new(format!("--initial-cluster does not name this member, {}", self.config.name))
        })?;
        Ok(urls)
    }

    fn query_peers(&self) -> Option<ClusterState> {
        let others =
            self.config.initial_cluster.iter().filter(|(name, _)| *name != self.config.name);
        let urls: Vec<String> = others.flat_map(|(_, urls)| urls.iter().cloned()).collect();
        if urls.is_empty() { None } else { (self.discovery.ask)(&urls) }
    }

    /// Bootstraps a new cluster. Usually no other member is running yet.
    fn bootstrap(&self) -> Result<Origin, Fault> {
        let own = member_id(self.own_urls()?, &self.config.initial_cluster_token);
        let members = initial_members(self.config);
        if members.len() < self.config.initial_cluster.len() {
            return Err(Fault::new("--initial-cluster gives two members the same URLs"));
        }
        let identity = Identity { cluster_id: new_cluster_id(self.config), member_id: own.0 };
        let cluster = self.query_peers();
        if let Some(cluster) = &cluster {
            if cluster.cluster_id != identity.cluster_id {
                return Err(Fault::new(describe_other_cluster(
                    cluster.cluster_id,
                    identity.cluster_id,
                )));
            }
            check_is_new(own, cluster)?;
        }
        Ok(Origin {
            identity,
            members,
            may_have_voted: cluster.as_ref().is_some_and(may_have_voted),
        })
    }

    /// Joins an existing cluster to which this member has been added.
    fn join(&self) -> Result<Origin, Fault> {
        let mut urls = self.own_urls()?.to_vec();
        urls.sort_unstable();
        let cluster = self.query_peers().ok_or_else(|| {
            Fault::of(FaultKind::NoPeers,
                "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs. With \
                 --initial-cluster-state=existing, --initial-cluster must name a running member",
            )
        })?;
        let members: Vec<Member> = cluster.members.iter().cloned().map(Member::from).collect();
        let Some(own) = find_by_urls(&members, &urls, self.discovery) else {
            let known: Vec<String> =
                members.iter().map(|member| member.peer_urls.join(",")).collect();
            return Err(Fault::of(
                FaultKind::Unlisted,
                format!(
                    "the cluster has no member at {} (its members are at {}): add this member first (etcdctl member add), with \
                 the same peer URLs",
                    urls.join(","),
                    known.join(" and ")
                ),
            ));
        };
        check_is_new(own.id, &cluster)?;
        let identity = Identity { cluster_id: cluster.cluster_id, member_id: own.id.0 };
        Ok(Origin { identity, members: Vec::new(), may_have_voted: may_have_voted(&cluster) })
    }
}

/// The member whose peer URLs are `urls`, in any order.
pub(super) fn find_by_urls<'m>(
    members: &'m [Member],
    urls: &[String],
    discovery: Discovery<'_>,
) -> Option<&'m Member> {
    let sorted = |urls: &[String]| {
        let mut sorted = urls.to_vec();
        sorted.sort_unstable();
        sorted
    };
    let urls = sorted(urls);
    // The member may have been added with an IP address where the flags have a host name.
    let resolves_to_own =
        |member: &&Member| same_urls(&urls, &sorted(&member.peer_urls), discovery.resolve).is_ok();
    members
        .iter()
        .find(|member| sorted(&member.peer_urls) == urls)
        .or_else(|| members.iter().find(resolves_to_own))
}

fn check_is_new(id: MemberId, cluster: &ClusterState) -> Result<(), Fault> {
    if cluster.removed.contains(&id.0) {
        return Err(Fault::of(
            FaultKind::Removed,
            format!(
                "member {id} has been removed from the cluster: add it again (etcdctl member add) and use the flags that it prints"
            ),
        ));
    }
    if cluster.started.contains(&id.0) {
        let cause =
            format!("member {id} has already been bootstrapped, but its data directory is empty");
        return Err(Fault::of(FaultKind::MissingDisk, cause).with_remedy(Remedy::MountDisk));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Command, Program, read};
    use crate::pb::etcdserverpb as pb;

    const THREE: &str = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";

    fn config(name: &str, cluster: &str, state: &str) -> Config {
        let url = cluster
            .split(',')
            .find_map(|pair| pair.strip_prefix(&format!("{name}=")))
            .unwrap_or("http://10.0.0.9:2380");
        let args = [
            format!("--name={name}"),
            format!("--initial-cluster={cluster}"),
            format!("--initial-cluster-state={state}"),
            format!("--initial-advertise-peer-urls={url}"),
        ];
        match read(Program::Bramble, &args, &[]) {
            Ok(Command::Serve(config)) => *config,
            other => panic!("{other:?}"),
        }
    }

    fn origin(name: &str, state: &str, others: Option<ClusterState>) -> Result<Origin, String> {
        let config = config(name, THREE, state);
        let ask = |urls: &[String]| {
            assert_eq!(urls.len(), 2, "only the other members are asked");
            others.clone()
        };
        let resolve = |host: &str| Ok(vec![host.replace("pi1", "10.0.0.1")]);
        let found =
            FirstStart::new(&config, Discovery { ask: &ask, resolve: &resolve }).origin().cloned();
        found.map_err(|fault| fault.to_string())
    }

    #[test]
    fn new_cluster_members_agree_on_ids() {
        let [a, b, c] = ["a", "b", "c"].map(|name| origin(name, "new", None).unwrap());
        assert_eq!((&a.members, &a.members), (&b.members, &c.members));
        assert_eq!(a.members.len(), 3);
        assert!(
            a.identity.cluster_id == b.identity.cluster_id
                && a.identity.member_id != b.identity.member_id
        );
        assert!(a.members.iter().all(|member| !member.learner && !member.has_started()));
    }

    fn cluster(of: &Origin, started: &[u64], removed: &[u64]) -> ClusterState {
        let members = of.members.iter().map(pb::Member::from).collect();
        let started = started.to_vec();
        let removed = removed.to_vec();
        ClusterState {
            cluster_id: of.identity.cluster_id,
            members,
            started,
            removed,
            ..ClusterState::default()
        }
    }

    #[test]
    fn leader_view_wins_and_leaderless_quorum_is_retried() {
        let a = origin("a", "new", None).unwrap();
        let [one, two, three] = [0, 1, 2].map(|at| a.members[at].id.0);
        let views = |by, started: &[u64], removed: &[u64]| ClusterState {
            told_by: by,
            ..cluster(&a, started, removed)
        };
        let certain = ClusterState { is_certain: true, ..views(one, &[one], &[]) };
        assert_eq!(
            merge_cluster_views(vec![views(two, &[one, two, three], &[]), certain.clone()]),
            Ok(Some(certain))
        );
        assert_eq!(merge_cluster_views(Vec::new()), Ok(None));
        let new = ClusterState { members: Vec::new(), ..views(two, &[], &[]) };
        assert_eq!(
            merge_cluster_views(vec![new.clone()]),
            Err("the responding members have only just joined")
        );
        assert_eq!(
            merge_cluster_views(vec![views(one, &[], &[]), views(two, &[], &[])]),
            Err("a quorum is running but has no leader yet")
        );
        let first = |by| ClusterState { is_in_first_term: true, ..views(by, &[], &[]) };
        assert!(merge_cluster_views(vec![first(one), first(two)]).is_ok());
        assert!(merge_cluster_views(vec![first(one), views(two, &[], &[])]).is_err());
        assert!(
            merge_cluster_views(vec![views(one, &[], &[]), views(one, &[], &[])]).is_ok(),
            "it has two URLs"
        );
        // The other responders are not voters.
        let few = merge_cluster_views(vec![views(one, &[two], &[]), new, views(7, &[one], &[8])])
            .unwrap()
            .unwrap();
        assert_eq!((few.started, few.removed), (vec![two, one], vec![8]));
        // A lagging member knows fewer voters and must not be taken for a quorum.
        let latest = ClusterState { applied: 2, ..views(one, &[], &[]) };
        let mut lags = ClusterState { applied: 1, ..views(7, &[], &[]) };
        lags.members.retain(|member| member.id == one);
        assert_eq!(merge_cluster_views(vec![latest, lags]).unwrap().unwrap().members.len(), 3);
    }

    #[test]
    fn an_id_starts_only_once() {
        let a = origin("a", "new", None).unwrap();
        let id = a.identity.member_id;
        for state in ["new", "existing"] {
            let started = origin("a", state, Some(cluster(&a, &[], &[]))).unwrap();
            assert_eq!(started.identity, a.identity);
            assert_eq!(started.members.is_empty(), state == "existing");
            let lost = origin("a", state, Some(cluster(&a, &[id], &[]))).unwrap_err();
            assert!(lost.contains("already been bootstrapped"), "{lost}");
            let removed = origin("a", state, Some(cluster(&a, &[], &[id]))).unwrap_err();
            assert!(removed.contains("has been removed"), "{removed}");
        }
    }

    #[test]
    fn joining_member_must_have_been_added() {
        let alone = origin("a", "existing", None).unwrap_err();
        assert!(alone.contains("could not retrieve cluster information"), "{alone}");
        let mut others = cluster(&origin("a", "new", None).unwrap(), &[], &[]);
        others.members.retain(|member| member.peer_ur_ls != ["http://10.0.0.1:2380"]);
        let unknown = origin("a", "existing", Some(others.clone())).unwrap_err();
        assert!(unknown.contains("no member at http://10.0.0.1:2380"), "{unknown}");
        // The member was added by host name.
        others.members.push(pb::Member {
            id: 7,
            peer_ur_ls: vec!["http://pi1:2380".into()],
            ..pb::Member::default()
        });
        assert_eq!(origin("a", "existing", Some(others)).unwrap().identity.member_id, 7);
    }

    #[test]
    fn different_cluster_id_is_rejected() {
        let a = origin("a", "new", None).unwrap();
        let other = ClusterState { cluster_id: 7, ..cluster(&a, &[], &[]) };
        assert!(origin("a", "new", Some(other)).unwrap_err().contains("cluster 7"));
    }
}
