//! A model of five boards. The product's planners make every decision, and the model only carries
//! them out.

use bramble_core::pb::etcdserverpb::Member;
use bramble_core::status;

use crate::board::cluster::coordinator::facts::{Card, Machine};
use crate::board::cluster::coordinator::plan::Install;
use crate::board::cluster::member::install_plan::{Action, Doubt, Folder, InstallFacts};
use crate::board::cluster::member::recover::check_quorum_is_lost;
use crate::board::cluster::member::rejoin::{self, Fate};
use crate::board::machine::store::{Store, Summary, Usage};
use crate::board::model::pki::roster::{CLIENT_PORT, PEER_PORT, RosterEntry};
use crate::board::model::remote::membership::{ClusterView, MemberChange, admission_step};
use crate::board::model::remote::probe::{Probe, Target};
use crate::board::steps::quorum::Others;

pub const COUNT: usize = 5;

#[derive(Default)]
pub struct Host {
    pub address: String,
    pub is_off: bool,
    pub is_stopped: bool,
    pub refuses_ssh: bool,
    pub installed: Option<Folder>,
    certificate: u64,
    /// The index of its store's cluster.
    pub cluster: usize,
    member: u64,
}

#[derive(Clone)]
pub struct Cluster {
    pub members: Vec<Member>,
    pub has_data: bool,
}

#[derive(Default)]
pub struct Boards {
    pub hosts: [Host; COUNT],
    pub clusters: Vec<Cluster>,
    last_id: u64,
}

/// The number of the host on which the board `name` belongs.
pub fn number(name: &str) -> usize {
    name[2..].parse().unwrap()
}

fn accept_each_other(one: &Folder, other: &Folder) -> bool {
    let refuses = |one: &Folder, other: &Folder| {
        other.keys.iter().any(|key| one.record.revoked.contains(key))
    };
    one.ca == other.ca && !refuses(one, other) && !refuses(other, one)
}

impl Boards {
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// The board that names the host's present address.
    pub fn board(&self, at: usize) -> RosterEntry {
        RosterEntry::parse(&format!("pi{at}={}", self.hosts[at].address)).unwrap()
    }

    pub fn new_card(&mut self, at: usize) {
        self.hosts[at] = Host { address: self.hosts[at].address.clone(), ..Host::default() };
        self.new_store(at, false);
    }

    /// Gives the host a cluster of its own, as a first start, a restore and a recovery do.
    pub fn new_store(&mut self, at: usize, has_data: bool) {
        let id = self.next_id();
        self.hosts[at].member = id;
        self.hosts[at].cluster = self.clusters.len();
        self.clusters.push(Cluster { members: vec![Member { id, ..Member::default() }], has_data });
    }

    pub fn cluster(&self, at: usize) -> &Cluster {
        &self.clusters[self.hosts[at].cluster]
    }

    pub fn is_listed(&self, at: usize) -> bool {
        self.cluster(at).members.iter().any(|member| member.id == self.hosts[at].member)
    }

    /// The folder of a running member. A removed one exits.
    pub fn running(&self, at: usize) -> Option<&Folder> {
        let host = &self.hosts[at];
        host.installed.as_ref().filter(|_| !host.is_off && !host.is_stopped && self.is_listed(at))
    }

    /// Whether the member on `at` responds to a holder of `folder`.
    fn responds(&self, at: usize, folder: &Folder) -> bool {
        self.running(at).is_some_and(|own| {
            own.board.addresses[0] == self.hosts[at].address && accept_each_other(own, folder)
        })
    }

    /// The members that are connected to the one on `at`, including itself.
    fn connected(&self, at: usize) -> Vec<usize> {
        let Some(own) = self.running(at).filter(|own| self.responds(at, own)) else {
            return Vec::new();
        };
        (0..COUNT)
            .filter(|&other| {
                self.hosts[other].cluster == self.hosts[at].cluster && self.responds(other, own)
            })
            .collect()
    }

    pub fn has_quorum(&self, at: usize) -> bool {
        2 * self.connected(at).len() > self.cluster(at).members.len()
    }

    pub fn serves_data(&self, at: usize) -> bool {
        self.has_quorum(at) && self.cluster(at).has_data
    }

    pub fn find(&self, address: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host.address == address && !host.is_off)
    }

    pub fn inspect(&self, address: &str) -> Machine {
        let Some(at) = self.find(address).filter(|&at| !self.hosts[at].refuses_ssh) else {
            return Machine::Unreachable("no route".into());
        };
        let Some(Folder { board, ca, keys, record }) = self.hosts[at].installed.clone() else {
            let cluster = self.cluster(at);
            return Machine::Standalone {
                keys: (cluster.members.len() == 1).then_some(cluster.has_data.into()),
            };
        };
        let is_running = self.running(at).is_some();
        let is_leader = self.has_quorum(at);
        let view = |member: &Member| status::Member {
            name: member.name.clone(),
            client_urls: member.client_ur_ls.clone(),
            is_leader,
            is_learner: false,
            is_reachable: self.running(number(&member.name)).is_some(),
            ..status::Member::default()
        };
        let members = self.cluster(at).members.iter().filter(|_| is_running).map(view).collect();
        Machine::Installed(Box::new(Card {
            name: board.name,
            ca,
            keys,
            record,
            is_running,
            members,
        }))
    }

    fn summary(&self, at: usize) -> Summary {
        let Cluster { members, has_data } = self.cluster(at).clone();
        let usage = (has_data || members.len() > 1).then_some(Usage::Keys);
        let Host { cluster, member, .. } = self.hosts[at];
        Summary {
            cluster_id: cluster as u64,
            member_id: member,
            keys: has_data.into(),
            members,
            usage,
            ..Summary::default()
        }
    }

    fn view(&self, at: usize) -> ClusterView {
        ClusterView { id: self.hosts[at].cluster as u64, members: self.cluster(at).members.clone() }
    }

    /// The hosts at the other boards' addresses.
    fn peers(&self, folder: &Folder) -> Vec<Option<usize>> {
        folder
            .record
            .roster
            .boards
            .iter()
            .filter(|board| board.name != folder.board.name)
            .map(|board| self.find(&board.addresses[0]))
            .collect()
    }

    fn responding_peers(&self, folder: &Folder) -> Vec<usize> {
        self.peers(folder).into_iter().flatten().filter(|&at| self.responds(at, folder)).collect()
    }

    fn others(&self, folder: &Folder) -> Others<ClusterView> {
        match self.responding_peers(folder).into_iter().find(|&at| self.has_quorum(at)) {
            Some(at) => Others::Running(self.view(at)),
            None if self
                .peers(folder)
                .iter()
                .all(|peer| peer.is_some_and(|at| self.running(at).is_none())) =>
            {
                Others::Idle
            }
            None => Others::Unknown("no quorum".into()),
        }
    }

    /// Runs `cluster install`. The operator gives up no store and founds no empty cluster. Returns
    /// the warnings.
    pub fn install(
        &mut self,
        step: &Install,
        folder: Folder,
        certificate: u64,
    ) -> Result<Vec<String>, String> {
        let at = self.find(&step.board.addresses[0]).ok_or("no route")?;
        let is_update =
            self.has_quorum(at) && self.running(at).is_some_and(|own| own.ca == folder.ca);
        let facts = InstallFacts {
            installed: self.hosts[at].installed.clone(),
            peers: self
                .responding_peers(&folder)
                .into_iter()
                .map(|peer| self.running(peer).unwrap().record.clone())
                .collect(),
            others: if is_update { Others::Running(self.view(at)) } else { self.others(&folder) },
            is_running_member: self.running(at).is_some(),
            has_certificate: self.hosts[at].certificate == certificate,
            may_found: step.new_cluster,
            remove: step.remove.clone(),
            folder,
        };
        let (record, warnings) = facts.record().map_err(|error| error.to_string())?;
        let (action, question) = facts
            .decide(&record.roster, || Ok(Store::Intact(self.summary(at))))
            .map_err(|error| error.to_string())?;
        if matches!(question, Some(Doubt::FoundEmpty | Doubt::GiveUp(_))) {
            return Err(format!("{question:?}"));
        }
        let folder = Folder { record, ..facts.folder };
        for known in &facts.peers {
            assert_eq!(
                folder.record.revoked.count_missing(&known.revoked),
                0,
                "a peer's revocation is ignored"
            );
        }
        match (&action, &facts.others) {
            (Action::Update, _) => {
                let removed = self.remove(at, &step.remove, &folder);
                let is_leaving = |name: &String| folder.record.roster.get(name).is_none();
                let may_end_quorum = step.remove.iter().any(is_leaving) && self.has_quorum(at);
                if may_end_quorum
                    || !step.no_wait
                        && facts.installed.as_ref().unwrap().record.revoked == folder.record.revoked
                {
                    removed?;
                }
            }
            (Action::Join(board), Others::Running(cluster)) => {
                assert!(!self.cluster(at).has_data, "a store with data is moved aside unasked");
                self.join(at, board, &folder, cluster)?;
            }
            (Action::Found, _) => {
                assert!(!self.cluster(at).has_data, "an empty cluster replaces a store");
                self.new_store(at, false);
            }
            _ => {}
        }
        self.hosts[at].installed = Some(folder.clone());
        self.hosts[at].certificate = certificate;
        if action == Action::Rejoin {
            self.rejoin(at)?;
        }
        self.start(at);
        match self.has_quorum(at) {
            true => self.remove(at, &step.remove, &folder).map(|()| warnings),
            false if step.no_wait => Ok(warnings),
            false => Err("no quorum".into()),
        }
    }

    /// Starts a member, which publishes its name and URLs.
    fn start(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.is_stopped = false;
        let board = &host.installed.as_ref().unwrap().board;
        for member in
            self.clusters[host.cluster].members.iter_mut().filter(|member| member.id == host.member)
        {
            member.name.clone_from(&board.name);
            member.peer_ur_ls = vec![board.url(PEER_PORT)];
            member.client_ur_ls = vec![board.url(CLIENT_PORT)];
        }
    }

    fn remove(&mut self, at: usize, names: &[String], folder: &Folder) -> Result<(), String> {
        for name in names {
            if folder.record.roster.get(name).is_some() && self.responds(number(name), folder) {
                continue;
            }
            let mut members = self.cluster(at).members.clone();
            members.retain(|member| member.name != *name);
            let running =
                self.connected(at).into_iter().filter(|&other| other != number(name)).count();
            if !self.has_quorum(at) || 2 * running <= members.len() {
                return Err("the other members would have no quorum".into());
            }
            self.clusters[self.hosts[at].cluster].members = members;
        }
        Ok(())
    }

    fn join(
        &mut self,
        at: usize,
        board: &RosterEntry,
        folder: &Folder,
        cluster: &ClusterView,
    ) -> Result<(), String> {
        let mut members = cluster.members.clone();
        let id = self.next_id();
        while let Some(step) = admission_step(&folder.record.roster, board, &members)
            .map_err(|error| error.to_string())?
        {
            match step {
                MemberChange::Remove(dead)
                    if number(&dead.name) != at && self.running(number(&dead.name)).is_some() =>
                {
                    return Err("still running".into());
                }
                MemberChange::Remove(dead) => members.retain(|member| member.id != dead.id),
                MemberChange::AddLearner(url) => {
                    members.push(Member { id, peer_ur_ls: vec![url], ..Member::default() })
                }
                MemberChange::SetPeerUrl(_, url) => members[0].peer_ur_ls = vec![url],
                MemberChange::Dismiss(_) | MemberChange::Promote(_) => unreachable!(),
            }
        }
        self.clusters[cluster.id as usize].members = members;
        self.hosts[at].cluster = cluster.id as usize;
        self.hosts[at].member = id;
        Ok(())
    }

    /// Runs `cluster rejoin`. The operator gives up no history.
    pub fn rejoin(&mut self, at: usize) -> Result<(), String> {
        let is_reachable = |folder: &Folder| self.find(&folder.board.addresses[0]) == Some(at);
        let folder = self.hosts[at]
            .installed
            .clone()
            .filter(is_reachable)
            .filter(|_| !self.has_quorum(at))
            .ok_or("refused")?;
        let Others::Running(cluster) = self.others(&folder) else { return Err("no quorum".into()) };
        if rejoin::decide(&self.summary(at), None, &folder.board, &cluster)
            .map_err(|error| error.to_string())?
            != Fate::Replace
        {
            return Err("not confirmed".into());
        }
        assert!(
            self.clusters[cluster.id as usize].has_data || !self.cluster(at).has_data,
            "data is given up for an empty cluster"
        );
        self.join(
            at,
            &RosterEntry { replaces: vec![folder.board.name.clone()], ..folder.board.clone() },
            &folder,
            &cluster,
        )?;
        self.start(at);
        Ok(())
    }

    /// Runs `cluster recover --yes`, after which the operator keeps the other members stopped.
    pub fn recover(&mut self, at: usize) -> Result<(), String> {
        let folder = self.running(at).filter(|_| !self.has_quorum(at)).ok_or("refused")?;
        let probe = |at: usize| {
            let Summary { cluster_id, member_id, members, .. } = self.summary(at);
            Probe {
                target: Target::of(&self.board(at)),
                cluster_id,
                member_id,
                revision: 1,
                index: 1,
                members,
                has_quorum: self.has_quorum(at),
            }
        };
        let others: Vec<Probe> = self.responding_peers(folder).into_iter().map(probe).collect();
        check_quorum_is_lost(&probe(at), &others, false).map_err(|error| error.to_string())?;
        self.hosts.iter_mut().for_each(|host| host.is_stopped = true);
        self.new_store(at, self.cluster(at).has_data);
        self.start(at);
        Ok(())
    }
}
