//! The public facts about a cluster, of which the CA's directory, each folder and each board have a
//! copy.
//!
//! The three lists only grow, so copies merge without conflicts. The roster does not, so one copy's
//! wins. The generation cannot choose it, because an old copy of the directory can count past the
//! boards. The history can: a copy that lacks one of a board's hashes has missed a change.
//!
//! # Files
//!
//! The CA's directory, each folder and each board hold four public files. A member from
//! `cluster install` serves them on its client port as `/board/NAME`.
//!
//! - `boards.txt`: the roster, and a generation that counts moves, removals and revocations.
//! - `issued.txt` and `revoked.txt`: key lists, in the format of `net/tls/key_list.rs`.
//! - `history.txt`: in the same format, a hash of each state of these files and the members'
//!   certificates.
//!
//! # Merging
//!
//! Two copies of a list merge by union. The roster follows these rules:
//!
//! 1. A card whose key is revoked, or is being revoked, has no say. Unless the operator names its
//!    board, it is sent no keys.
//! 2. A copy is outdated if its generation is below a board's, or if it lacks one of that board's
//!    hashes. It then takes the newest board's roster.
//! 3. A member of the running cluster stays in the roster, unless the command removes or replaces
//!    it.
//!
//! A copy that release 0.3.0 or an earlier one has written has no `history.txt`. For it, rule 2 has
//! only the generation, which commands without `--ssh` can raise in an old copy.

use std::cmp::Reverse;
use std::path::Path;

use bramble_core::net::tls::key_list::KeyList;

use super::roster::{Roster, RosterEntry, RosterFile};
use crate::board::machine::folder::{self, HISTORY, ISSUED, REVOKED, ROSTER};
use crate::terminal::{Result, failure};

/// One copy. A list is empty if its file is missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    pub roster: Roster,
    /// See [`RosterFile::generation`].
    pub generation: u64,
    /// Every certified key, with the name of its folder.
    pub issued: KeyList,
    /// The revoked keys, including those of replaced CAs. A renewal keeps the key, so this covers
    /// all its certificates.
    pub revoked: KeyList,
    /// See [`HISTORY`].
    pub history: KeyList,
}

impl Record {
    /// Reads the copy in `dir`. If that is a board's folder, it also returns that board.
    pub fn read(dir: &Path) -> Result<(Record, Option<RosterEntry>)> {
        Record::assemble(RosterFile::read(dir)?, |name| read_list(&dir.join(name)))
    }

    /// Like [`Record::read`], for the texts of another board's files. That of a missing file is
    /// blank.
    pub fn parse(
        text_of: &dyn Fn(&str) -> String,
    ) -> Result<(Record, Option<RosterEntry>), String> {
        let roster = RosterFile::parse(&text_of(ROSTER))
            .map_err(|why| format!("cannot use its {ROSTER}: {why}"))?;
        Record::assemble(roster, |name| match text_of(name).trim() {
            "" => Ok(KeyList::default()),
            text => KeyList::parse(text).map_err(|why| format!("cannot use its {name}: {why}")),
        })
    }

    fn assemble<E>(
        file: RosterFile,
        list: impl Fn(&str) -> Result<KeyList, E>,
    ) -> Result<(Record, Option<RosterEntry>), E> {
        let RosterFile { roster, this, generation } = file;
        Ok((
            Record {
                roster,
                generation,
                issued: list(ISSUED)?,
                revoked: list(REVOKED)?,
                history: list(HISTORY)?,
            },
            this,
        ))
    }

    /// Writes the issued and the revoked keys into `dir`.
    pub fn write_keys(&self, dir: &Path) -> Result<()> {
        folder::write(dir.join(ISSUED), &self.issued.to_text())?;
        folder::write(dir.join(REVOKED), &self.revoked.to_text())
    }

    /// Writes the history into `dir`. Call it last, so that a copy whose update was interrupted
    /// still counts as outdated.
    pub fn write_history(&self, dir: &Path) -> Result<()> {
        folder::write(dir.join(HISTORY), &self.history.to_text())
    }

    /// Whether this copy has every change that `other` has.
    pub fn covers(&self, other: &Record) -> bool {
        !self.roster.boards.is_empty()
            && self.generation >= other.generation
            && self.history.count_missing(&other.history) == 0
    }

    /// Merges the boards' copies into this one. Returns whether it was outdated, and so has taken
    /// the newest board's roster.
    pub fn merge(&mut self, boards: &[&Record]) -> bool {
        let is_outdated = boards.iter().any(|board| !self.covers(board));
        if is_outdated {
            self.roster = newest_first(boards)[0].roster.clone();
        }
        for board in boards {
            self.generation = self.generation.max(board.generation);
            self.issued.merge(&board.issued);
            self.revoked.merge(&board.revoked);
            self.history.merge(&board.history);
        }
        is_outdated
    }

    /// Puts a member of the running cluster back in the roster, unless a board is to replace it.
    /// Returns whether it was missing, and one of the `boards` knows its addresses.
    pub fn keep_member(&mut self, name: &str, boards: &[&Record]) -> bool {
        let is_known = self
            .roster
            .boards
            .iter()
            .any(|board| board.name == name || board.replaces.iter().any(|dead| dead == name));
        if is_known {
            return false;
        }
        let entry = newest_first(boards).into_iter().find_map(|record| record.roster.get(name));
        entry.is_some_and(|board| {
            self.roster
                .push(RosterEntry { is_founder: false, replaces: Vec::new(), ..board.clone() })
                .is_ok()
        })
    }
}

/// Reads one list. It is empty if the file does not exist.
pub fn read_list(path: &Path) -> Result<KeyList> {
    let Some(text) = folder::read_if_exists(path)? else { return Ok(KeyList::default()) };
    KeyList::parse(&text).map_err(|why| {
        failure(format!("cannot use {}: {why}", path.display())).remedy("Put a good copy back")
    })
}

fn newest_first<'r>(records: &[&'r Record]) -> Vec<&'r Record> {
    let mut sorted = records.to_vec();
    // In copies without a history, only the length of the roster shows an `add`.
    sorted.sort_by_key(|record| {
        Reverse((record.generation, record.history.0.len(), record.roster.boards.len()))
    });
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_1_outdates_a_copy_with_a_higher_generation() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compat/fixtures/record1");
        let (board, _) = Record::read(&dir).unwrap();
        assert_eq!((board.history.0.len(), board.issued.0.len()), (3, 6));
        let mut copy = Record { generation: 9, ..board.clone() };
        copy.roster.boards.pop();
        assert!(!copy.merge(&[&board]) && copy.roster != board.roster);
        copy.history.0.pop_first();
        assert!(copy.merge(&[&board]) && copy.roster == board.roster && copy.covers(&board));
    }
}
