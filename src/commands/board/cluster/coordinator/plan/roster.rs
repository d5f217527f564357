//! The commands that change the roster: `add`, `replace`, `move` and `remove`.

use super::{OnFailure, Planner, RemovedServer};
use crate::board::cluster::coordinator::facts::Machine;
use crate::board::model::pki::roster::{Roster, RosterEntry};
use crate::terminal::{Result, failure, misuse};

impl Planner<'_> {
    /// Adds boards. One that the roster already lists with the same addresses gets new
    /// certificates.
    pub(super) fn add(&mut self, boards: &[RosterEntry]) -> Result<()> {
        self.check_some_are_reachable(&[])?;
        self.check_has_quorum()?;
        for board in boards {
            if self.roster().get(&board.name).is_none_or(|known| known.addresses != board.addresses)
            {
                self.push(board.clone())?;
            }
            self.check_target(board)?;
            self.join(board);
        }
        self.update_others(&names(boards));
        Ok(())
    }

    /// Gives the place of the board `dead` to `successor`, or to a board with the same name and
    /// addresses, and revokes the old card's keys.
    ///
    /// The new card joins before the others learn of the revocation, so that one of them being down
    /// cannot delay the return of a voter.
    pub(super) fn replace(&mut self, dead: &str, successor: Option<&RosterEntry>) -> Result<()> {
        self.check_some_are_reachable(&[dead.to_owned()])?;
        self.check_has_quorum()?;
        let board = self.give_place(dead, successor)?;
        self.check_target(&board)?;
        let is_in_place = self
            .machine(&board)
            .and_then(|machine| machine.card())
            .is_some_and(|card| card.name == dead && board.name == dead);
        match (self.is_running(dead), is_in_place) {
            (false, _) => self.revoke_departing_card(dead)?,
            // An earlier run has given this card its keys.
            (true, true) => self.note(format!("{dead} is running, so its card keeps its keys.")),
            (true, false) => {
                return Err(failure(format!(
                    "{dead} is still running, and only a dead member is replaced"
                ))
                .remedy("Stop it first"));
            }
        }
        self.join(&board);
        self.rollout.must_reach_all = true;
        self.update_others(&[board.name]);
        Ok(())
    }

    /// Gives boards new addresses. They keep their keys.
    pub(super) fn move_boards(&mut self, boards: &[RosterEntry]) -> Result<()> {
        let mut moved = Roster::default();
        boards.iter().try_for_each(|board| moved.push(board.clone())).map_err(misuse)?;
        if let Some(unknown) = boards.iter().find(|board| self.roster().get(&board.name).is_none())
        {
            return Err(self.unknown_board(&unknown.name));
        }
        // Only the resulting addresses must be distinct, so boards can swap theirs.
        let roster = &mut self.rollout.directory.record.roster;
        for old in std::mem::take(&mut roster.boards) {
            let addresses = moved.get(&old.name).unwrap_or(&old).addresses.clone();
            roster.push(RosterEntry { addresses, ..old }).map_err(misuse)?;
        }
        boards
            .iter()
            .filter(|board| !self.rollout.directory.vacant.contains(&board.name))
            .try_for_each(|board| self.check_target(board))?;
        self.raise_generation();
        self.rollout.renewed.extend(names(boards));
        self.note("k3s on the boards follows by itself. Afterwards, give all other clients the new endpoints.");
        self.install_others(&[], &[], OnFailure::Stop);
        // A moved board is cut off until it has its folder.
        self.rollout.installs.sort_by_key(|install| moved.get(&install.board.name).is_none());
        self.wait_only_for_the_last();
        Ok(())
    }

    /// Takes boards out of the roster, and their members out of the cluster. A board that has left
    /// the roster can be named again. Their keys are revoked, and a Kubernetes server that goes on
    /// with the other members gets a new client key.
    pub(super) fn remove(&mut self, names: &[String]) -> Result<()> {
        let directory = &self.rollout.directory;
        if let Some(unknown) = names.iter().find(|name| {
            !(directory.knows_board(name) || RosterEntry::is_name(name) && self.is_member(name))
        }) {
            return Err(self.unknown_board(unknown));
        }
        if self
            .roster()
            .boards
            .iter()
            .all(|board| names.contains(&board.name) || directory.vacant.contains(&board.name))
        {
            return Err(failure("no running board would remain")
                .remedy("To shut the cluster down, stop bramble.service on each board"));
        }
        let entry = |name: &String| {
            self.roster()
                .boards
                .iter()
                .chain(&directory.folders)
                .find(|board| board.name == *name)
                .cloned()
        };
        let removed: Vec<RosterEntry> = names.iter().filter_map(entry).collect();
        // A removed board may never have removed the members that it was to replace.
        let replaced = removed
            .iter()
            .flat_map(|board| &board.replaces)
            .filter(|name| self.roster().get(name).is_none());
        let mut leaving: Vec<String> = names.iter().chain(replaced).cloned().collect();
        // Removing a dead member first never costs the quorum.
        leaving.sort_by_key(|name| (self.is_running(name), name.clone()));
        leaving.dedup();
        self.check_some_are_reachable(names)?;
        self.check_has_quorum()?;
        if !self.cards.is_empty() && !self.has_quorum_without(&leaving) {
            let problem = format!(
                "without {}, the other members would have no quorum ({})",
                names.join(" and "),
                self.voters_down()
            );
            return Err(failure(problem).remedy("Start or remove those boards first"));
        }
        removed.iter().try_for_each(|board| self.check_can_redirect(board))?;
        let dead: Vec<String> = names.iter().filter(|name| self.is_dead(name)).cloned().collect();
        self.rollout.directory.record.roster.boards.retain(|board| !names.contains(&board.name));
        self.raise_generation();
        let two = if self.roster().boards.len() == 2 {
            " Two boards remain, and neither may fail."
        } else {
            ""
        };
        self.note(format!("Plan: remove {} from the cluster.{two}", names.join(" and ")));
        for name in names {
            // A member that was added by hand has no keys of this CA.
            if self.rollout.directory.knows_keys_of(name)
                || removed.iter().any(|board| board.name == *name)
            {
                let directory = &mut self.rollout.directory;
                directory.removed_keys.merge(&directory.valid_keys(name));
                self.revoke_departing_card(name)?;
            }
        }
        self.install_others(&[], &leaving, OnFailure::Stop);
        for board in removed.into_iter().filter(|board| !dead.contains(&board.name)) {
            self.disable(board)?;
        }
        Ok(())
    }

    /// Fails if ssh cannot reach `board`, although a Kubernetes server there may need a new key: its
    /// member runs, or an earlier removal has left it a key.
    fn check_can_redirect(&self, board: &RosterEntry) -> Result<()> {
        let name = &board.name;
        let directory = &self.rollout.directory;
        let has_kept_key =
            self.roster().get(name).is_none() && !directory.valid_keys(name).0.is_empty();
        match self.machine(board) {
            Some(Machine::Unreachable(why))
                if (self.is_heard(name) || has_kept_key) && !directory.vacant.contains(name) =>
            {
                Err(failure(format!("cannot inspect {name}, whose keys may be in use: {why}")).remedy(format!(
                    "Correct that, and run this again. If no Kubernetes server stays on {name}, you can instead run `bramble \
                     cluster revoke {name} --ssh` first"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Puts `successor`, or a board with the same name and addresses, in the place of `dead`.
    /// Returns that board.
    pub(super) fn give_place(
        &mut self,
        dead: &str,
        successor: Option<&RosterEntry>,
    ) -> Result<RosterEntry> {
        // An earlier run may already have put the successor in the roster.
        let is_successor = |board: &RosterEntry| {
            successor.is_some_and(|new| new.name == board.name)
                && board.replaces.iter().any(|name| name == dead)
        };
        let Some(at) =
            self.roster().boards.iter().position(|board| board.name == dead || is_successor(board))
        else {
            return Err(self.unknown_board(dead));
        };
        let old = self.rollout.directory.record.roster.boards.remove(at);
        // The old board may never have removed the members that it was to replace.
        let mut board = RosterEntry {
            is_founder: false,
            replaces: old.replaces.clone(),
            ..successor.cloned().unwrap_or(old)
        };
        if !board.replaces.iter().any(|name| name == dead) {
            board.replaces.push(dead.to_owned());
        }
        if self.roster().boards.is_empty() {
            return Err(failure(format!("{dead} is the only board, so no other has its data"))
                .remedy("Run `sudo bramble restore` on the new board, and then `bramble cluster sync --ssh` here"));
        }
        self.push(board.clone())?;
        Ok(board)
    }

    /// Appends a board. Its name stands for a live member from now on, so no other board may remove
    /// that member.
    fn push(&mut self, board: RosterEntry) -> Result<()> {
        if self.rollout.directory.knows_client(&board.name) {
            return Err(misuse(format!("{} is the name of a client", board.name))
                .hint("give the board another name"));
        }
        let roster = &mut self.rollout.directory.record.roster;
        for other in &mut roster.boards {
            other.replaces.retain(|dead| *dead != board.name);
        }
        roster.push(board).map_err(misuse)
    }

    /// Gives a new card its certificates and its folder.
    fn join(&mut self, board: &RosterEntry) {
        self.rollout.directory.vacant.remove(&board.name);
        self.rollout.renewed.push(board.name.clone());
        self.install(board).is_new = true;
    }

    /// Disables the service of a removed board, unless its card is revoked or another board has its
    /// first address.
    fn disable(&mut self, mut board: RosterEntry) -> Result<()> {
        let is_taken = |address: &String| {
            self.roster().boards.iter().any(|other| other.addresses.contains(address))
        };
        if self.rollout.directory.vacant.contains(&board.name) || is_taken(&board.addresses[0]) {
            return Ok(());
        }
        board.addresses.retain(|address| !is_taken(address));
        let is_uninspected = self.survey.is_empty()
            || matches!(self.machine(&board), Some(Machine::OtherRelease(_)));
        if is_uninspected || self.has_accepted_card(&board) {
            let name = &board.name;
            let mut roster = self.roster().clone();
            let entry = RosterEntry { is_founder: false, replaces: Vec::new(), ..board.clone() };
            roster.push(entry).map_err(|why| {
                failure(format!("cannot give a Kubernetes server on {name} a new key: {why}"))
                    .remedy(format!("Run `bramble cluster revoke {name} --ssh` instead"))
            })?;
            self.rollout.servers.push(RemovedServer { board: board.clone(), roster });
        }
        self.rollout.disabled.push(board);
        Ok(())
    }

    /// Whether the card of `board` is at its address, and has a key that no member refuses yet. The
    /// directory cannot tell, because an interrupted run has already revoked that key there.
    fn has_accepted_card(&self, board: &RosterEntry) -> bool {
        let is_accepted = |key| self.cards.iter().all(|card| !card.record.revoked.contains(key));
        self.machine(board).and_then(Machine::card).is_some_and(|card| {
            self.rollout.directory.owns(card)
                && card.name == board.name
                && card.keys.iter().any(is_accepted)
        })
    }
}

fn names(boards: &[RosterEntry]) -> Vec<String> {
    boards.iter().map(|board| board.name.clone()).collect()
}
