//! The decisions of `cluster install`: the record that the board gets, and the fate of its store.
//! This module does no I/O.
//!
//! `install` never deletes a store. If the board runs a standalone server, `install` decides on a
//! copy of its store in `/var/tmp`. It then stops the server and checks again, so that no later
//! write is overlooked.
//!
//! The plan of `install` depends on the board's existing store:
//!
//! - **The store of this member:** it keeps the store, also with new keys or addresses, or on a
//!   disk that has outlived its card.
//! - **The store of a member that was removed when the board was revoked or replaced:** it rejoins
//!   (`docs/recovery.md`), which moves it aside.
//! - **An empty store, as the package creates:** it renames the store to
//!   `/var/lib/private/bramble.unused-N`, or `member.unused-N` on a separate disk.
//! - **A single member's used store, while no other board runs a member:** it founds the cluster
//!   with it, and with its users and roles. It asks first if the store has no keys, or if `init`
//!   chose another board.
//! - **Any other store, or an unreadable one:** it asks, and then moves the store to
//!   `bramble.old-N`.
//!
//! A store counts as empty if it has no keys or leases, and has never had a user, a role or another
//! member.

use bramble_core::net::tls::key_list::Fingerprint;
use bramble_core::pb::etcdserverpb::Member;

use crate::board::machine::store::{Store, Summary};
use crate::board::model::pki::record::Record;
use crate::board::model::pki::roster::{PEER_PORT, Roster, RosterEntry};
use crate::board::model::remote::membership::{ClusterView, admission_step};
use crate::board::steps::quorum::Others;
use crate::terminal::{Result, failure};

const FIREWALL: &str = "If a board has a firewall, open its TCP ports 2379 and 2380 to the others";

/// The public contents of a board's folder, or of its installed copy.
#[derive(Clone)]
pub struct Folder {
    pub board: RosterEntry,
    pub ca: Fingerprint,
    pub keys: Vec<Fingerprint>,
    pub record: Record,
}

/// Everything that the decisions depend on, except the store, which is read only if necessary.
pub struct InstallFacts {
    pub folder: Folder,
    /// The folder with which the service is configured.
    pub installed: Option<Folder>,
    /// The records of the other boards that respond.
    pub peers: Vec<Record>,
    pub others: Others<ClusterView>,
    /// Whether the service runs with a peer URL of its own, and so may be part of a quorum.
    pub is_running_member: bool,
    /// Whether the folder's certificate is installed. `cluster replace` issues one, so its
    /// replacement has then happened.
    pub has_certificate: bool,
    /// Whether an empty cluster is wanted: by `--new-cluster`, or because this is evidently the
    /// first installation.
    pub may_found: bool,
    /// The members that `--remove` names.
    pub remove: Vec<String>,
}

/// The change to the member and its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The running member gets the files, and is at most restarted.
    Update,
    /// The cluster has removed the member, as it does for a revoked card, so `rejoin` takes over.
    Rejoin,
    /// The member starts on its store.
    Keep,
    /// Any store moves aside, and this board joins as a learner.
    Join(RosterEntry),
    /// Any store moves aside, and the member starts an empty cluster.
    Found,
}

/// A decision that the operator must confirm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doubt {
    FoundEmpty,
    /// `init` has chosen another board, and this one has so many keys.
    FoundWithData(usize),
    /// The store is in the way. The phrase follows "the store".
    GiveUp(String),
}

/// An action, and its question if it has one.
pub type Decision = (Action, Option<Doubt>);

impl InstallFacts {
    /// The installed folder, if it has this folder's CA or the one that it replaces.
    fn predecessor(&self) -> Option<&Folder> {
        self.installed
            .as_ref()
            .filter(|old| old.ca == self.folder.ca || self.folder.record.revoked.contains(&old.ca))
    }

    /// Whether the service is configured as this member of this cluster, with any keys and
    /// addresses.
    fn is_installed(&self) -> bool {
        self.predecessor().is_some_and(|old| old.board.name == self.folder.board.name)
    }

    /// Merges the folder's record with the boards'. Also returns warnings.
    pub fn record(&self) -> Result<(Record, Vec<String>)> {
        let Folder { board, ca, keys, record: given } = &self.folder;
        let known: Vec<&Record> =
            self.predecessor().map(|old| &old.record).into_iter().chain(&self.peers).collect();
        let mut record = given.clone();
        let is_outdated = record.merge(&known);
        let is_revoked = |key: &Fingerprint| {
            record.revoked.contains(key)
                || self.installed.as_ref().is_some_and(|old| old.record.revoked.contains(key))
        };
        if keys.iter().chain([ca]).any(is_revoked) {
            return Err(
                failure("the keys in this folder are revoked").remedy("Install a current folder")
            );
        }
        let mut warnings = Vec::new();
        if is_outdated {
            self.check_is_still_valid(&record.roster)?;
            // The folder's own changes to the roster are not applied, so they must not outdate
            // other folders.
            let mut boards = Record::default();
            boards.merge(&known);
            record.generation = boards.generation;
            record.history = boards.history;
            warnings.push(format!(
                "the folder of {} is older than the boards, so their list of boards and their revoked keys count. A change or \
                 revocation in it may be incomplete: repeat that command with --ssh",
                board.name
            ));
        }
        if let Others::Running(cluster) = &self.others {
            for Member { name, .. } in
                cluster.members.iter().filter(|member| !self.remove.contains(&member.name))
            {
                if record.keep_member(name, &known) {
                    warnings.push(format!("{name} is a member, but this folder leaves it out, so it may lack revocations: run `bramble cluster sync --ssh`"));
                }
            }
        }
        Ok((record, warnings))
    }

    /// Fails if an outdated folder contradicts the boards' `roster`.
    fn check_is_still_valid(&self, roster: &Roster) -> Result<()> {
        let Folder { board, record, .. } = &self.folder;
        let is_listed =
            roster.get(&board.name).is_some_and(|listed| listed.addresses == board.addresses);
        let drops_board = self
            .remove
            .iter()
            .any(|name| record.roster.get(name).is_none() && roster.get(name).is_some());
        if is_listed && !drops_board {
            return Ok(());
        }
        Err(failure("this folder is older than the installed folders, whose boards have changed since")
            .remedy("Run `bramble cluster sync --ssh`, which updates the CA's directory, and then repeat your command"))
    }

    /// Chooses the action. `roster` is that of [`InstallFacts::record`].
    pub fn decide(
        &self,
        roster: &Roster,
        read_store: impl FnOnce() -> Result<Store>,
    ) -> Result<Decision> {
        let board = &self.folder.board;
        let is_removed = matches!(&self.others, Others::Running(cluster) if cluster.members.iter().all(|member| member.name != board.name));
        if self.is_installed() && is_removed && board.replaces.contains(&board.name) {
            return Ok((Action::Rejoin, None));
        }
        if self.is_running_member && !self.is_installed() {
            return Err(failure(
                "bramble.service runs with the settings of another cluster or board, and stopping it could cost that cluster \
                 its quorum",
            )
            .remedy("If it can spare this member, run `sudo systemctl stop bramble` and install again"));
        }
        // A member cannot change its CA while it runs.
        if self.is_running_member && self.predecessor().is_some_and(|old| old.ca == self.folder.ca)
        {
            return Ok((Action::Update, None));
        }
        let store = read_store()?;
        // The server completes a first start that was interrupted, and repairs or refuses a corrupt
        // store.
        if store.intact().map_or(self.is_installed() && !matches!(store, Store::Missing), |store| {
            self.is_own(store)
        }) {
            return Ok((Action::Keep, None));
        }
        match &self.others {
            Others::Running(cluster) => {
                let board = RosterEntry {
                    replaces: if self.has_certificate {
                        Vec::new()
                    } else {
                        board.replaces.clone()
                    },
                    ..board.clone()
                };
                admission_step(roster, &board, &cluster.members)?;
                Ok((Action::Join(board), value_of(&store).map(Doubt::GiveUp)))
            }
            Others::Idle => self.found(&store),
            // They may hold a cluster's data. A second cluster with the same certificates would
            // mislead its clients.
            Others::Unknown(why) if board.is_founder => {
                Err(failure(format!("cannot tell whether the cluster already exists: {why}"))
                    .remedy(format!("Switch on all boards first. {FIREWALL}")))
            }
            Others::Unknown(why) => Err(failure(format!(
                "cannot join without a quorum of the other boards, nor found the cluster: {why}"
            ))
            .remedy(FIREWALL)),
        }
    }

    /// Whether the store is that of this board's member.
    fn is_own(&self, store: &Summary) -> bool {
        let board = &self.folder.board;
        // The ids are not enough: the package's store has the same ones on every board, and a
        // founder may have kept them.
        let is_listed = |members: &[Member]| {
            let is_here = |member: &Member| {
                self.is_installed() && member.name == board.name
                    || member.peer_ur_ls.contains(&board.url(PEER_PORT))
            };
            !store.is_alone()
                && members.iter().any(|member| member.id == store.member_id && is_here(member))
        };
        match &self.others {
            Others::Running(cluster) => {
                cluster.id == store.cluster_id && is_listed(&cluster.members)
            }
            // The quorum may depend on this member, also if only its disk has survived.
            Others::Idle | Others::Unknown(_) => self.is_installed() || is_listed(&store.members),
        }
    }

    /// No other board runs a member, so whichever holds the data founds the cluster.
    fn found(&self, store: &Store) -> Result<Decision> {
        let board = &self.folder.board;
        let single = store.intact().filter(|store| store.is_alone() && store.usage.is_some());
        if let Some(store) = single.filter(|store| store.keys > 0) {
            return Ok((
                Action::Keep,
                (!board.is_founder && !self.may_found).then_some(Doubt::FoundWithData(store.keys)),
            ));
        }
        if self.is_installed() && !self.may_found {
            return Err(failure("this board has lost its store, and no other board in this folder runs the cluster").remedy(
                format!(
                    "Mount its disk, run `sudo bramble restore`, or start the others and run `bramble cluster replace {} --ssh`. \
                 To start an empty cluster, add --new-cluster",
                    board.name
                ),
            ));
        }
        if !board.is_founder && !self.may_found {
            return Err(failure("no other board runs the cluster")
                .hint("install or start the first board first, or the one that has the data"));
        }
        match value_of(store) {
            Some(problem) if single.is_none() => Ok((Action::Found, Some(Doubt::GiveUp(problem)))),
            _ => Ok((
                if single.is_some() { Action::Keep } else { Action::Found },
                (!self.may_found).then_some(Doubt::FoundEmpty),
            )),
        }
    }
}

/// Why a store may be worth keeping, as a phrase that follows "the store".
fn value_of(store: &Store) -> Option<String> {
    match store {
        Store::Missing | Store::Unfinished => None,
        Store::Unreadable(why) | Store::Corrupt { cause: why, .. } => {
            Some(format!("cannot be read: {why}"))
        }
        Store::Intact(store) if !store.has_contents() => None,
        Store::Intact(Summary { usage, keys, .. }) => usage.map(|usage| {
            format!("{usage} (keys: {keys}), and belongs to no current member of this cluster")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::board::machine::store::Usage;

    /// The decision for board `c`, whose member is stopped, while `a` and `b` run cluster 1 with
    /// `members`.
    fn decide(is_installed: bool, members: &[Member], store: Store) -> Result<Decision> {
        let roster =
            Roster { boards: ["a", "b", "c"].map(|name| RosterEntry::parse(name).unwrap()).into() };
        let folder = Folder {
            board: roster.boards[2].clone(),
            ca: Fingerprint::of_key(b"ca"),
            keys: Vec::new(),
            record: Record::default(),
        };
        let facts = InstallFacts {
            installed: is_installed.then(|| folder.clone()),
            folder,
            peers: Vec::new(),
            others: Others::Running(ClusterView { id: 1, members: members.to_vec() }),
            is_running_member: false,
            has_certificate: false,
            may_found: false,
            remove: Vec::new(),
        };
        facts.decide(&roster, || Ok(store))
    }

    fn members() -> [Member; 3] {
        [(1, "a"), (2, "b"), (3, "c")].map(|(id, name)| Member {
            id,
            name: name.into(),
            peer_ur_ls: vec![format!("https://{name}:{PEER_PORT}")],
            ..Member::default()
        })
    }

    fn used_store(cluster_id: u64, member_id: u64, members: &[Member]) -> Store {
        Store::Intact(Summary {
            cluster_id,
            member_id,
            members: members.to_vec(),
            usage: Some(Usage::Keys),
            ..Summary::default()
        })
    }

    #[test]
    fn member_keeps_only_its_own_store() {
        let members = members();
        for (case, is_installed, store, is_kept) in [
            ("own", true, used_store(1, 3, &members), true),
            ("own, with a new card", false, used_store(1, 3, &members), true),
            ("of another cluster", true, used_store(2, 3, &members), false),
            ("of another member", true, used_store(1, 2, &members), false),
            ("single, with the same ids", true, used_store(1, 3, &members[2..]), false),
            ("unreadable", true, Store::Unreadable(String::new()), true),
            ("unreadable, with a new card", false, Store::Unreadable(String::new()), false),
            ("missing", true, Store::Missing, false),
        ] {
            assert_eq!(
                decide(is_installed, &members, store).ok(),
                is_kept.then_some((Action::Keep, None)),
                "{case}"
            );
        }
    }

    #[test]
    fn joining_asks_before_it_gives_up_data() {
        let members = members();
        for (case, store, asks) in [
            ("missing", Store::Missing, false),
            ("unused", Store::Intact(Summary::default()), false),
            ("of a removed member", used_store(1, 3, &members), true),
            ("unreadable", Store::Unreadable(String::new()), true),
        ] {
            let (action, question) = decide(false, &members[..2], store).unwrap();
            assert!(matches!(action, Action::Join(_)), "{case}");
            assert_eq!(matches!(question, Some(Doubt::GiveUp(_))), asks, "{case}");
        }
    }
}
