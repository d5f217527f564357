//! Chooses the boards that get their folders, and their order.
//!
//! `--ssh` stops at the first board that fails, except that `revoke`, `sync` and `new-ca` continue
//! with the other boards. A board gets the election timings only once it is a k3s server, because
//! it might become an agent, which rejects those settings.

use super::{Install, OnFailure, Planner};
use crate::board::cluster::coordinator::facts::Machine;
use crate::board::model::pki::roster::RosterEntry;

impl Planner<'_> {
    /// Appends the install of a board that the operator has named.
    pub(super) fn install(&mut self, board: &RosterEntry) -> &mut Install {
        let board = board.clone();
        self.rollout.installs.push(Install {
            board,
            new_cluster: false,
            no_wait: false,
            remove: Vec::new(),
            is_new: false,
            on_failure: OnFailure::Stop,
        });
        self.rollout.installs.last_mut().expect("it was just pushed")
    }

    /// Appends an install for each board but the `excluded` ones. Those that are likely to fail
    /// come last.
    pub(super) fn install_others(
        &mut self,
        excluded: &[String],
        remove: &[String],
        on_failure: OnFailure,
    ) {
        let mut boards = self.roster().boards.clone();
        boards.retain(|board| !excluded.contains(&board.name) && self.may_get_keys(board));
        boards.sort_by_key(|board| match self.machine(board) {
            Some(Machine::Installed(card)) if self.rollout.directory.owns(card) => {
                u8::from(!card.has_leader())
            }
            None | Some(Machine::Standalone { .. } | Machine::Installed(_)) => 2,
            Some(Machine::Unreachable(_) | Machine::OtherRelease(_)) => 3,
        });
        for board in &boards {
            let install = self.install(board);
            install.remove = remove.to_vec();
            install.on_failure = on_failure;
        }
    }

    /// After the `joined` boards, updates the running ones that lack an endpoint or a key. A board
    /// whose card is unknown may lack them.
    pub(super) fn update_others(&mut self, joined: &[String]) {
        let record = &self.rollout.directory.record;
        let has_new_keys =
            joined.iter().any(|name| self.rollout.directory.valid_keys(name).0.is_empty());
        let mut excluded = joined.to_vec();
        for board in record.roster.boards.iter().filter(|board| !joined.contains(&board.name)) {
            let card = self.card(&board.name);
            let is_behind = card.is_none_or(|card| {
                let lacks = |board: &RosterEntry| {
                    card.record
                        .roster
                        .get(&board.name)
                        .is_none_or(|old| old.addresses != board.addresses)
                };
                has_new_keys
                    || !self.rollout.renewed.iter().all(|name| joined.contains(name))
                    || record.roster.boards.iter().any(lacks)
                    || card.record.revoked.count_missing(&record.revoked) > 0
            });
            // An install would start a member that the operator has stopped.
            let is_down = !self.cards.is_empty() && !self.is_running(&board.name);
            // A new card, or a board that must rejoin, gets a current record with its own command.
            let may_return = !self.rollout.directory.vacant.contains(&board.name)
                && !matches!(self.machine(board), Some(Machine::Standalone { .. }))
                && (self.members.is_empty() || self.is_member(&board.name));
            if is_behind && is_down && may_return {
                self.rollout.gaps.push(format!(
                    "{} is down. When it is back, run `bramble cluster sync --ssh`",
                    board.name
                ));
            }
            if !is_behind || is_down {
                excluded.push(board.name.clone());
            }
        }
        self.install_others(&excluded, &[], OnFailure::Warn);
    }

    /// Lets only the last installed member wait for the quorum, which may not return before it.
    pub(super) fn wait_only_for_the_last(&mut self) {
        let has_card =
            |install: &Install| self.cards.is_empty() || self.card(&install.board.name).is_some();
        let last = self.rollout.installs.iter().rposition(has_card).unwrap_or_default();
        for install in &mut self.rollout.installs[..last] {
            install.no_wait = true;
        }
    }

    /// Reports the members that no command reaches, because they are no boards.
    pub(super) fn report_unlisted_members(&mut self) {
        for name in self.members.iter().map(|member| &member.name).filter(|name| !name.is_empty()) {
            let removes = |install: &Install| {
                install.remove.contains(name)
                    || install.is_new && install.board.replaces.contains(name)
            };
            if self.roster().get(name).is_none() && !self.rollout.installs.iter().any(removes) {
                self.rollout.gaps.push(format!(
                    "the member {name} is not one of the boards: add it or remove it"
                ));
            }
        }
    }

    /// The address at which the survey has found the running card of `name`.
    fn other_address(&self, name: &str) -> Option<&String> {
        let card = self.card(name).filter(|card| card.is_running)?;
        self.survey
            .iter()
            .find(|(_, machine)| machine.card().is_some_and(|found| found.keys == card.keys))
            .map(|(address, _)| address)
    }

    /// Whether the machine at the board's address may be sent its folder. If not, this reports why.
    fn may_get_keys(&mut self, board: &RosterEntry) -> bool {
        let name = &board.name;
        let address = &board.addresses[0];
        let directory = &self.rollout.directory;
        let problem = match self
            .machine(board)
            .and_then(Machine::card)
            .filter(|card| directory.owns(card))
        {
            Some(card) if card.name != *name && self.roster().get(&card.name).is_some() => {
                format!(
                    "{address} is now {0}: run `bramble cluster move {0}={address} --ssh`, with all other changes",
                    card.name
                )
            }
            _ if directory.vacant.contains(name) => {
                format!(
                    "it has had no card since its revocation. If it has one, run `bramble cluster replace {name} --ssh`"
                )
            }
            Some(card)
                if card.is_revoked_by(&directory.record)
                    && !self.members.is_empty()
                    && !self.is_member(name) =>
            {
                format!(
                    "its card has revoked keys. If it is yours, run `bramble cluster add {} --ssh`",
                    board.argument()
                )
            }
            Some(card) if card.is_revoked_by(&directory.record) => {
                format!(
                    "its card has revoked keys. If it is yours, run `bramble cluster revoke {name} --keep --ssh`"
                )
            }
            None if let Some(new) = self.other_address(name) => {
                format!("it has moved: run `bramble cluster move {name}={new} --ssh`")
            }
            _ => return true,
        };
        if self.is_member(name) {
            self.rollout.gaps.push(format!("{name} gets no folder, because {problem}"));
        } else {
            self.note(format!("Leaving out {name}, because {problem}."));
        }
        false
    }
}
