//! Questions about the quorum and about the machines at the boards' addresses. Without a survey,
//! every check passes.

use super::{Command, Planner};
use crate::board::cluster::coordinator::facts::{Card, Machine};
use crate::board::model::pki::roster::RosterEntry;
use crate::board::model::remote::version;
use crate::terminal::{Result, failure};

impl<'a> Planner<'a> {
    /// The machine at a board's address.
    pub(super) fn machine(&self, board: &RosterEntry) -> Option<&'a Machine> {
        self.survey.get(&board.addresses[0])
    }

    /// The card of the board `name`, at any address, unless it is revoked.
    pub(super) fn card(&self, name: &str) -> Option<&'a Card> {
        self.cards
            .iter()
            .copied()
            .filter(|card| card.name == name)
            .max_by_key(|card| card.is_running)
    }

    pub(super) fn is_running(&self, name: &str) -> bool {
        self.card(name).is_some_and(|card| card.is_running)
    }

    /// Whether the survey has found no card of the board `name`, and no other member hears from
    /// it. The survey looks only for the roster's boards, and only with `--ssh`.
    pub(super) fn is_dead(&self, name: &str) -> bool {
        let was_sought = !self.cards.is_empty() && self.roster().get(name).is_some();
        let mut cards = self.survey.values().filter_map(Machine::card);
        let is_found = cards.any(|card| card.name == name && self.rollout.directory.owns(card));
        was_sought && !is_found && !self.is_heard(name)
    }

    /// Whether the members hear from that of the board `name`.
    pub(super) fn is_heard(&self, name: &str) -> bool {
        self.members.iter().any(|member| member.name == name && member.is_reachable)
    }

    pub(super) fn is_member(&self, name: &str) -> bool {
        self.members.iter().any(|member| member.name == name)
    }

    /// The names of the voters. The roster stands in if no member has a status page.
    fn voters(&self) -> Vec<&str> {
        if self.members.is_empty() {
            let names = self.roster().boards.iter().map(|board| board.name.as_str());
            return names.filter(|name| !self.rollout.directory.vacant.contains(*name)).collect();
        }
        self.members
            .iter()
            .filter(|member| !member.is_learner)
            .map(|member| member.name.as_str())
            .collect()
    }

    /// Whether the voters other than `leaving` have a majority of cards for which `counts` holds.
    pub(super) fn is_majority(&self, leaving: &[String], counts: &dyn Fn(&Card) -> bool) -> bool {
        let mut voters = self.voters();
        voters.retain(|name| leaving.iter().all(|left| left != name));
        2 * voters.iter().filter(|name| self.card(name).is_some_and(counts)).count() > voters.len()
    }

    /// Whether a majority runs, of the voters other than `leaving`.
    pub(super) fn has_quorum_without(&self, leaving: &[String]) -> bool {
        self.is_majority(leaving, &|card| card.is_running)
    }

    /// Whether the cluster serves now. A voter that ssh cannot reach may still be part of its
    /// quorum.
    pub(super) fn has_quorum(&self) -> bool {
        self.has_quorum_without(&[])
            || self
                .survey
                .values()
                .filter_map(Machine::card)
                .any(|card| self.rollout.directory.owns(card) && card.has_leader())
    }

    /// Like [`Planner::has_quorum`], if every voter with another release runs too.
    pub(super) fn may_have_quorum(&self) -> bool {
        let may_run = |name: &&&str| {
            let machine = self.roster().get(name).and_then(|board| self.machine(board));
            self.is_running(name) || matches!(machine, Some(Machine::OtherRelease(_)))
        };
        let voters = self.voters();
        self.has_quorum() || 2 * voters.iter().filter(may_run).count() > voters.len()
    }

    /// Whether a card's member runs, and is not cut off from a leader that others know.
    pub(super) fn is_connected(&self, card: &Card) -> bool {
        card.is_running
            && (card.has_leader()
                || card.members.is_empty()
                || !self.members.iter().any(|member| member.is_leader))
    }

    /// The voters that do not run, as a phrase.
    pub(super) fn voters_down(&self) -> String {
        let down: Vec<&str> =
            self.voters().into_iter().filter(|name| !self.is_running(name)).collect();
        if down.is_empty() {
            "no other board votes".into()
        } else {
            format!("down: {}", down.join(", "))
        }
    }

    /// Fails if a machine has another release. Its state is then unknown, and the plan would take it
    /// for dead. A card that is removed or revoked, or is being revoked, must not be able to block a
    /// command, and does not count.
    pub(super) fn check_releases(&self, command: &Command) -> Result<()> {
        let directory = &self.rollout.directory;
        let is_given_up = |name: &String| {
            matches!(command, Command::Revoke { name: revoked, keeps_card: false } if revoked == name)
                || directory.vacant.contains(name)
                || self.roster().get(name).is_none() && directory.knows_board(name)
        };
        for (address, machine) in self.survey {
            let Machine::OtherRelease(release) = machine else { continue };
            let mut known = command.boards(directory).into_iter().chain(&directory.folders);
            let board = known.find(|board| board.addresses[0] == *address);
            let name = board.map_or(address, |board| &board.name);
            if !is_given_up(name) {
                return Err(version::mismatch(name, release));
            }
        }
        Ok(())
    }

    /// Fails unless the members can be changed.
    pub(super) fn check_has_quorum(&self) -> Result<()> {
        if self.cards.is_empty() || self.has_quorum() {
            return Ok(());
        }
        let is_silent = self.cards.iter().all(|card| card.members.is_empty());
        let voters = self.voters();
        let may_run = |name: &&&str| {
            let machine = self.roster().get(name).and_then(|board| self.machine(board));
            self.is_running(name) || matches!(machine, Some(Machine::Unreachable(_)))
        };
        if is_silent && 2 * voters.iter().filter(may_run).count() > voters.len() {
            return Err(failure(
                "no member responds, and too few boards can be inspected to count a quorum",
            )
            .remedy("Correct the causes above, and run this again"));
        }
        Err(failure(format!("the cluster has no quorum ({})", self.voters_down()))
            .remedy("Start those boards. If they are lost for good, run `sudo bramble cluster recover` on one that runs"))
    }

    /// Fails if ssh reaches none of the boards other than `excluded`, so that the directory may be
    /// outdated.
    pub(super) fn check_some_are_reachable(&self, excluded: &[String]) -> Result<()> {
        let mut boards =
            self.roster().boards.iter().filter(|board| !excluded.contains(&board.name)).peekable();
        if self.cards.iter().any(|card| !excluded.contains(&card.name))
            || boards.peek().is_none()
            || !boards.all(|board| matches!(self.machine(board), Some(Machine::Unreachable(_))))
        {
            return Ok(());
        }
        Err(failure("none of the cluster's boards can be reached")
            .remedy("Switch them on. If they have new addresses, run `bramble cluster move --ssh` with NAME=ADDRESS for each"))
    }

    /// Fails unless the machine at the address of `board` can take its folder.
    pub(super) fn check_target(&self, board: &RosterEntry) -> Result<()> {
        let name = &board.name;
        let address = &board.addresses[0];
        match self.machine(board) {
            Some(Machine::Unreachable(why)) => {
                Err(failure(format!("cannot inspect {name}: {why}")).remedy("Correct that, and run this again"))
            }
            Some(Machine::OtherRelease(release)) => Err(version::mismatch(name, release)),
            Some(Machine::Installed(card)) if !self.rollout.directory.owns(card) && card.is_running => Err(failure(format!(
                "{address} runs a member of a cluster with another CA"
            ))
            .remedy(format!(
                "If that cluster's directory is lost, run `bramble cluster new-ca {address} --ssh`. To take the board out of it, \
                     run `sudo systemctl stop bramble` there"
            ))),
            Some(Machine::Installed(card))
                if card.name != *name && self.rollout.directory.owns(card) && self.roster().get(&card.name).is_some() =>
            {
                Err(failure(format!("{address} is the board {}, not {name}", card.name)).remedy("Check the address"))
            }
            _ => Ok(()),
        }
    }

    /// Asks before boards with a quorum take a new CA, during which the two halves refuse each
    /// other.
    pub(super) fn check_ca_change(&mut self, is_intended: bool) -> Result<()> {
        let has_old_ca = |card: &Card| self.rollout.directory.ca.as_ref() != Some(&card.ca);
        let Some(card) = self
            .cards
            .iter()
            .find(|card| has_old_ca(card) && self.roster().get(&card.name).is_some())
        else {
            return Ok(());
        };
        if self.is_majority(&[], &|card| card.is_running && !has_old_ca(card)) {
            return Ok(());
        }
        if !is_intended {
            return Err(failure(format!("{} still has the former CA", card.name))
                .remedy("Run `bramble cluster sync --ssh` first"));
        }
        if self.has_quorum() && !self.is_majority(&[], &|_| true) {
            return Err(failure(format!(
                "a majority must take the new CA ({})",
                self.voters_down()
            ))
            .remedy("Make those boards reachable"));
        }
        self.note("Each member restarts with its store. The cluster pauses until a majority has the new CA.");
        self.note("All earlier certificates stop working. Give each application a new folder with `bramble cluster client`.");
        self.rollout.question = Some("Replace the CA?");
        Ok(())
    }
}
