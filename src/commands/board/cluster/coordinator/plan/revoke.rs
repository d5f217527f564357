//! Ends the access of a card or a client: for `cluster revoke`, and for a card that leaves.

use std::collections::BTreeSet;

use super::{OnFailure, Planner, Rollout};
use crate::board::cluster::coordinator::facts::{Card, Machine};
use crate::board::model::pki::client_folder::folder_name;
use crate::board::model::pki::roster::RosterEntry;
use crate::terminal::{Result, failure, misuse};

impl Planner<'_> {
    /// Revokes the keys of the board or client `name`. With `keeps_card`, the board takes new keys
    /// and stays a member.
    pub(super) fn revoke(&mut self, name: &str, keeps_card: bool) -> Result<()> {
        self.check_some_are_reachable(&[name.to_owned()])?;
        // A second revocation would replace the new keys too.
        self.rollout.retry = "run `bramble cluster sync --ssh`";
        let directory = &self.rollout.directory;
        match self.roster().get(name).cloned() {
            Some(board) if keeps_card => self.revoke_copy(&board),
            None if keeps_card => Err(self.unknown_board(name)),
            _ if directory.knows_board(name) => self.revoke_board(name),
            _ if directory.knows_client(name) => self.revoke_client(name),
            _ => {
                let known: Vec<String> = self
                    .roster()
                    .boards
                    .iter()
                    .map(|board| &board.name)
                    .chain(&directory.clients)
                    .cloned()
                    .collect();
                Err(misuse(format!("there is no board or client named {}", name.escape_debug()))
                    .hint(format!("choose one of {}", known.join(", "))))
            }
        }
    }

    /// Asks before the installs cut off members that the quorum needs. Any command may complete an
    /// interrupted revocation.
    pub(super) fn ask_if_revocations_end_the_quorum(&mut self, had_quorum: bool) {
        let Rollout { directory, installs, .. } = &self.rollout;
        let is_removed =
            |name: &String| installs.iter().any(|install| install.remove.contains(name));
        let gets_new_keys = |name: &String| {
            installs.iter().any(|install| install.board.name == *name) && !is_removed(name)
        };
        let is_cut_off =
            |card: &Card| card.is_revoked_by(&directory.record) && !gets_new_keys(&card.name);
        let cards = self
            .survey
            .values()
            .filter_map(Machine::card)
            .filter(|card| card.is_running && is_cut_off(card));
        let is_given_up =
            |name: &&String| directory.vacant.contains(*name) || self.roster().get(name).is_none();
        let removed: Vec<String> = installs
            .iter()
            .flat_map(|install| &install.remove)
            .filter(is_given_up)
            .cloned()
            .collect();
        let lost: BTreeSet<&str> =
            cards.map(|card| &card.name).chain(&removed).map(String::as_str).collect();
        if had_quorum
            && !installs.is_empty()
            && !lost.is_empty()
            && !self.is_majority(&removed, &|card| self.is_connected(card) && !is_cut_off(card))
        {
            let lost = Vec::from_iter(lost).join(" and ");
            self.note(format!(
                "Without the revoked {lost}, the cluster has no quorum ({}), and Kubernetes stops.",
                self.voters_down()
            ));
            self.rollout.question = Some("Revoke the keys, and end the quorum?");
        }
    }

    /// Revokes the keys of a card that `replace` or `remove` gives up, unless an earlier run has.
    pub(super) fn revoke_departing_card(&mut self, name: &str) -> Result<()> {
        let directory = &self.rollout.directory;
        if directory.valid_keys(name).0.is_empty() && directory.knows_keys_of(name) {
            return Ok(());
        }
        self.revoke_keys(name)?;
        self.note(format!(
            "This revokes the keys of {name}'s old card. The card still holds your Secrets, so destroy it before you discard it."
        ));
        Ok(())
    }

    /// Revokes the keys of a card, and says what that cannot take back.
    fn revoke_card(&mut self, name: &str) -> Result<()> {
        self.revoke_keys(name)?;
        self.rollout.directory.vacant.insert(name.to_owned());
        self.note(format!(
            "The card of {name} still holds all data that it has stored, including every Kubernetes Secret. Change:\n  \
             - the Secrets, and the passwords of Bramble's users, whose hashes it has\n  \
             - the keys of the backup bucket, and any JWT key\n  \
             - the secrets in other files on it and in those that backups carry, such as k3s's token and Kubernetes' CA keys\n\
             If this directory was on that card, it also has the CA's key: replace the CA with `bramble cluster new-ca`."
        ));
        Ok(())
    }

    /// Lists all keys of the folder `name` as revoked. Saving the directory gives the folder new
    /// ones.
    fn revoke_keys(&mut self, name: &str) -> Result<()> {
        let record = &mut self.rollout.directory.record;
        let keys = record.issued.owned_by(name);
        if keys.0.is_empty() {
            return Err(failure(format!("cannot revoke {name}, because its keys are unknown"))
                .hint("put its folder back from a backup, or replace the CA with `bramble cluster new-ca`"));
        }
        record.revoked.merge(&keys);
        self.raise_generation();
        self.rollout.must_reach_all = true;
        self.note(format!("A member refuses the keys of {name} once it has its new folder."));
        Ok(())
    }

    /// Revokes a card that is gone, of a current or a former board.
    fn revoke_board(&mut self, name: &str) -> Result<()> {
        if self.roster().boards.iter().all(|board| board.name == name) {
            self.revoke_card(name)?;
            self.rollout.directory.vacant.remove(name);
            self.note(format!(
                "{name} is the only board. On its new card, run `sudo bramble restore`, and then `bramble cluster sync --ssh` \
                 here. If it still has its card, run this again with --keep."
            ));
            return Ok(());
        }
        if self.roster().get(name).is_some() {
            self.give_place(name, None)?;
            self.note(format!(
                "When {name} has a new card, run `bramble cluster replace {name} --ssh`. To go on without it, run `bramble \
                 cluster remove {name} --ssh`."
            ));
        }
        self.revoke_card(name)?;
        let leaving = [name.to_owned()];
        self.install_others(&leaving, &leaving, OnFailure::Continue);
        Ok(())
    }

    /// Revokes the keys of a board that keeps its card.
    fn revoke_copy(&mut self, board: &RosterEntry) -> Result<()> {
        self.check_target(board)?;
        self.revoke_card(&board.name)?;
        self.rollout.directory.vacant.remove(&board.name);
        self.rollout.retry = "run this command again";
        // The others accept both keys until they have their folders, so this board goes first and
        // is never cut off.
        self.install(board);
        self.install_others(std::slice::from_ref(&board.name), &[], OnFailure::Continue);
        Ok(())
    }

    fn revoke_client(&mut self, name: &str) -> Result<()> {
        self.revoke_keys(&folder_name(name))?;
        if self.rollout.directory.clients.iter().any(|client| client == name) {
            self.note(format!(
                "The folder {} gets a new key. Give it to the application, or delete it.",
                folder_name(name)
            ));
        }
        self.note(format!(
            "If the user {name} has a password, change it: it works with any other certificate."
        ));
        self.install_others(&[], &[], OnFailure::Continue);
        Ok(())
    }
}
