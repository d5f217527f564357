//! The commands that install every board's folder: `init`, `new-ca`, `sync` and `renew`.
//!
//! # A change of the CA
//!
//! The new directory lists the old CA's key as revoked. A board accepts a folder with another CA
//! exactly if that folder revokes the installed one, so the change needs no flag, can be completed
//! later, and cannot be reversed. The member stops, gets its files with `ca.crt` last, and starts
//! on its store. Its id and its log are unchanged, so to Raft the change is a partition that moves
//! through the cluster.

use bramble_core::plural::counted;

use super::{OnFailure, Planner};
use crate::board::cluster::coordinator::facts::{Card, Machine};
use crate::board::model::pki::client_folder::folder_name;
use crate::board::model::pki::roster::{Roster, RosterEntry};
use crate::terminal::{Result, failure, misuse};

/// The owner of a replaced CA's key in the list of revoked keys. No folder has this name.
const FORMER_CA: &str = "former_ca";

impl Planner<'_> {
    /// Creates the roster. Given the same boards again, it only repeats the installs.
    pub(super) fn init(&mut self, boards: &[RosterEntry]) -> Result<()> {
        let mut roster = Roster::default();
        boards.iter().try_for_each(|board| roster.push(board.clone())).map_err(misuse)?;
        let existing = &self.roster().boards;
        // A replacement reorders the roster, and marks its board.
        let is_named = |old: &RosterEntry| {
            roster.get(&old.name).is_some_and(|new| new.addresses == old.addresses)
        };
        let is_same = existing.len() == boards.len() && existing.iter().all(is_named);
        if !existing.is_empty() && !is_same {
            return Err(failure("the directory has other boards, and init overwrites nothing")
                .hint("choose another --out, or grow its cluster with `bramble cluster add`"));
        }
        if existing.is_empty() {
            roster.boards[0].is_founder = true;
            self.rollout.directory.record.roster = roster;
        }
        boards.iter().try_for_each(|board| self.check_target(board))?;
        self.install_others(&[], &[], OnFailure::Stop);
        self.choose_founder()?;
        // No cluster can exist yet for a CA that is seconds old.
        if let Some(first) = self.rollout.installs.first_mut() {
            first.new_cluster |= self.rollout.directory.ca.is_none() && !self.survey.is_empty();
        }
        Ok(())
    }

    /// Makes a directory without a CA the successor of the CA of the board at one of `addresses`.
    pub(super) fn retire_ca(&mut self, addresses: &[String]) -> Result<()> {
        let Some(seed) = addresses.iter().find_map(|address| self.survey.get(address)?.card())
        else {
            return Err(failure("new-ca has found no board of a cluster")
                .remedy("Name the address of one, and add --ssh. If every card is new, run `bramble cluster init` instead"));
        };
        let directory = &mut self.rollout.directory;
        if directory.ca.is_some() {
            let is_rerun =
                directory.owns(seed) && !directory.record.revoked.owned_by(FORMER_CA).0.is_empty();
            if !is_rerun {
                return Err(failure("the directory already has a CA")
                    .remedy("To replace it, move the directory away first"));
            }
            self.note("The directory already has a new CA, which stays. For yet another, move the directory away first.");
            return Ok(());
        }
        // An interrupted change, whose directory is lost too, has left two CAs.
        let is_related = |card: &&Card| {
            card.ca == seed.ca
                || seed.record.revoked.contains(&card.ca)
                || card.record.revoked.contains(&seed.ca)
        };
        for card in self.survey.values().filter_map(Machine::card).filter(is_related) {
            directory.record.revoked.0.insert(card.ca.clone(), FORMER_CA.into());
        }
        Ok(())
    }

    /// Installs the new CA on the boards that still have their stores. The lost directory may have
    /// been on another's dead card.
    pub(super) fn new_ca(&mut self) -> Result<()> {
        let has_new_card = |board: &&RosterEntry| {
            matches!(self.machine(board), Some(Machine::Standalone { keys: Some(_) }))
                && self.card(&board.name).is_none()
        };
        let names =
            self.roster().boards.iter().filter(has_new_card).map(|board| board.name.clone());
        self.rollout.to_replace = names.filter(|name| self.is_member(name)).collect();
        self.rollout.retry = "run this command again (for a dead card, `bramble cluster replace NAME --ssh` instead)";
        self.sync()
    }

    /// Installs the present folders.
    pub(super) fn sync(&mut self) -> Result<()> {
        if self.rollout.directory.ca.is_none() {
            if self.cards.is_empty() {
                return Err(failure("that board's keys are revoked").remedy("Name another board"));
            }
            self.raise_generation();
        }
        self.rollout.must_reach_all = true;
        self.install_everywhere(OnFailure::Continue)
    }

    /// Issues new certificates for all boards and clients.
    pub(super) fn renew(&mut self) -> Result<()> {
        let clients: Vec<String> =
            self.rollout.directory.clients.iter().map(|name| folder_name(name)).collect();
        if !clients.is_empty() {
            self.note(format!("Give each application its folder again: {}.", clients.join(", ")));
        }
        self.rollout.renewed =
            self.roster().boards.iter().map(|board| board.name.clone()).chain(clients).collect();
        self.install_everywhere(OnFailure::Stop)
    }

    fn install_everywhere(&mut self, on_failure: OnFailure) -> Result<()> {
        self.check_some_are_reachable(&[])?;
        // An interrupted revocation may have left its member.
        let revoked: Vec<String> = self
            .rollout
            .directory
            .vacant
            .iter()
            .filter(|name| self.is_member(name))
            .cloned()
            .collect();
        self.install_others(
            &[revoked.clone(), self.rollout.to_replace.clone()].concat(),
            &revoked,
            on_failure,
        );
        if !self.cards.is_empty() && (self.rollout.question.is_some() || !self.has_quorum()) {
            self.wait_only_for_the_last();
        }
        self.choose_founder()
    }

    /// If no board has a folder yet, lets the one with the data go first and found the cluster.
    fn choose_founder(&mut self) -> Result<()> {
        let keys = |board: &RosterEntry| match self.machine(board)? {
            Machine::Standalone { keys } => Some(*keys),
            Machine::Installed(card) => (!self.rollout.directory.owns(card)).then_some(None),
            Machine::Unreachable(_) | Machine::OtherRelease(_) => None,
        };
        let Some(counts) = self
            .rollout
            .installs
            .iter()
            .map(|install| keys(&install.board))
            .collect::<Option<Vec<_>>>()
        else {
            return Ok(());
        };
        let holders: Vec<(usize, u64)> = counts
            .iter()
            .enumerate()
            .filter_map(|(at, keys)| Some((at, keys.filter(|keys| *keys > 0)?)))
            .collect();
        if holders.len() > 1 {
            let list: Vec<String> = holders
                .iter()
                .map(|(at, keys)| {
                    format!(
                        "{} has {}",
                        self.rollout.installs[*at].board.name,
                        counted(keys, "key")
                    )
                })
                .collect();
            let remedy = "Run this without --ssh, and install first on the board whose data is to stay. The others ask \
                          before they give up theirs";
            return Err(
                failure(format!("several boards have data: {}", list.join(", "))).remedy(remedy)
            );
        }
        // A stopped server may have data too.
        let Some(at) =
            holders.first().map(|(at, _)| *at).or_else(|| counts.iter().position(Option::is_none))
        else {
            return Ok(());
        };
        self.rollout.installs[..=at].rotate_right(1);
        if holders.is_empty() && self.rollout.directory.ca.is_some() {
            return Ok(());
        }
        let name = self.rollout.installs[0].board.name.clone();
        for board in &mut self.rollout.directory.record.roster.boards {
            board.is_founder = board.name == name;
        }
        self.rollout.installs[0].on_failure = OnFailure::Stop;
        self.note(format!("{name} founds the cluster with its data."));
        Ok(())
    }
}
