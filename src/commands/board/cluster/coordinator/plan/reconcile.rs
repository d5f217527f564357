//! Updates the directory from the boards, so that an old copy of it undoes nothing.

use bramble_core::net::tls::key_list::Fingerprint;

use super::{Command, Planner};
use crate::board::cluster::coordinator::facts::{Card, Machine};
use crate::board::model::pki::record::Record;
use crate::terminal::{Result, failure};

impl<'a> Planner<'a> {
    /// Selects the cards to trust, and merges their records into the directory's.
    pub(super) fn reconcile(&mut self, command: &Command) -> Result<()> {
        let directory = &self.rollout.directory;
        let mut cards: Vec<&Card> = self.survey.values().filter_map(Machine::card).collect();
        cards.retain(|card| !card.is_revoked_by(&directory.record));
        // A card that is being revoked may be in a thief's hands.
        let is_witness = |card: &&Card| match command {
            Command::Revoke { name, keeps_card: false }
            | Command::Replace { dead: name, successor: Some(_) } => card.name != *name,
            _ => true,
        };
        let revokes_ca =
            |card: &Card| directory.ca.as_ref().is_some_and(|ca| card.record.revoked.contains(ca));
        if let Some(card) = cards.iter().copied().filter(is_witness).find(|card| revokes_ca(card)) {
            return Err(failure(format!("{} has a newer CA than this directory", card.name))
                .remedy("Use the directory from `bramble cluster new-ca`"));
        }
        cards.retain(|card| directory.owns(card));
        let is_valid = |card: &&Card| {
            !cards.iter().copied().filter(is_witness).any(|other| card.is_revoked_by(&other.record))
        };
        self.cards = cards.iter().copied().filter(is_valid).collect();
        let witnesses: Vec<&Card> = self.cards.iter().copied().filter(is_witness).collect();
        let view = witnesses.iter().copied().max_by_key(|card| {
            (card.has_leader(), !card.members.is_empty(), card.record.history.0.len())
        });
        self.members = view.map_or(&[], |card| &card.members);
        let leaving = if let Command::Remove(names) = command { &names[..] } else { &[] };
        let records: Vec<&Record> = witnesses.iter().map(|card| &card.record).collect();
        let kept = self.merge(&records, leaving);
        let mut has_withdrawn = false;
        for name in &kept {
            if self.withdraw_revocations(name) {
                self.note(format!("The removal of {name} is cancelled, and its keys stay valid."));
                has_withdrawn = true;
            }
        }
        for name in self.former_boards().iter().filter(|name| !command.decides_on(name)) {
            if self.withdraw_revocations(name) {
                self.note(format!(
                    "The removal of {name} has not finished, so its keys stay valid. To revoke them, run `bramble cluster remove {name} --ssh`."
                ));
                has_withdrawn = true;
            }
        }
        // Those boards' cards are trusted again.
        if has_withdrawn { self.reconcile(command) } else { Ok(()) }
    }

    /// The boards that have a folder, but neither a place in the roster nor a successor.
    fn former_boards(&self) -> Vec<String> {
        let directory = &self.rollout.directory;
        let names = directory.folders.iter().map(|board| board.name.clone());
        names.filter(|name| !directory.has_place(name)).collect()
    }

    /// Forgets the removal of each board that has a place again. Its later cards have other keys.
    pub(super) fn forget_ended_removals(&mut self) {
        let directory = &mut self.rollout.directory;
        let mut keys = std::mem::take(&mut directory.removed_keys);
        keys.0.retain(|_, owner| !directory.has_place(owner));
        directory.removed_keys = keys;
    }

    /// Takes back the revocations of a `remove` that has reached none of the inspected members.
    /// The member or the Kubernetes of the board `name` may still use those keys. Returns whether
    /// there were any.
    fn withdraw_revocations(&mut self, name: &str) -> bool {
        let directory = &mut self.rollout.directory;
        if self.cards.is_empty() || directory.vacant.contains(name) {
            return false;
        }
        let removed = directory.removed_keys.owned_by(name);
        let is_delivered =
            |key: &Fingerprint| self.cards.iter().any(|card| card.record.revoked.contains(key));
        let revoked = &mut directory.record.revoked.0;
        let count = revoked.len();
        revoked.retain(|key, _| !removed.contains(key) || is_delivered(key));
        revoked.len() < count
    }

    /// Returns the members that it has put back in the roster.
    fn merge(&mut self, records: &[&Record], leaving: &[String]) -> Vec<String> {
        let record = &mut self.rollout.directory.record;
        let known_revocations = record.revoked.0.len();
        let is_outdated = record.merge(records) || record.revoked.0.len() > known_revocations;
        // A card's keys must be revocable even if no list of issued keys has them.
        for card in &self.cards {
            for key in &card.keys {
                record.issued.0.entry(key.clone()).or_insert_with(|| card.name.clone());
            }
        }
        // Without a leader, the member list may be from before a removal.
        let is_current = self.members.iter().any(|member| member.is_leader);
        let mut kept = Vec::new();
        for name in self
            .members
            .iter()
            .map(|member| &member.name)
            .filter(|name| is_current && !leaving.contains(name))
        {
            if self.rollout.directory.record.keep_member(name, records) {
                self.note(format!(
                    "{name} is a member of the running cluster, so it stays one of the boards."
                ));
                self.rollout.renewed.push(name.clone());
                kept.push(name.clone());
            }
        }
        if !is_outdated {
            return kept;
        }
        if self.rollout.directory.ca.is_some() {
            self.note("The directory is older than the boards, so it takes their list of boards and their revoked keys.");
        }
        for board in self.roster().boards.clone() {
            // Its certificate may be for other addresses, or from before a renewal.
            self.rollout.renewed.push(board.name.clone());
            let has_card = self.card(&board.name).is_some();
            let directory = &mut self.rollout.directory;
            if has_card {
                directory.vacant.remove(&board.name);
            } else if board.replaces.contains(&board.name)
                && !directory.record.revoked.owned_by(&board.name).0.is_empty()
                && self.members.iter().all(|member| member.name != board.name)
            {
                directory.vacant.insert(board.name);
            }
        }
        kept
    }
}
