//! Opens the state that the timeline chooses, and asks the operator if several could be meant.

use std::collections::BTreeSet;

use bramble_core::backup::{
    Answer, At, BackupFile, Chain, Choice, Ledger, Origin, Requester, Timeline,
};
use bramble_core::config::Config;

use super::arguments::RestoreArgs;
use super::choice::{Incumbent, Newer};
use super::present::Present;
use super::source::{Checked, Reader};
use super::text::{age, describe};
use crate::terminal::{Result, choose, failure, label, print_lines};

/// The most histories that a report names beside the chosen one.
const MAX_ALTERNATIVES: usize = 3;

/// The backups in one destination, and the board that restores them.
#[derive(Clone, Copy)]
pub struct Histories<'a> {
    pub timeline: &'a Timeline,
    pub present: &'a Present,
    pub ledger: &'a Ledger,
    pub config: &'a Config,
    pub reader: &'a Reader,
}

/// The result of a search.
pub enum Found {
    Backup(BackupFile, Box<Checked>),
    /// The present store, or its salvage, is the state to use.
    Store,
    /// No backup is usable.
    Nothing,
}

impl Histories<'_> {
    /// Chooses among the backups that `request` allows and, unless it names a history or a moment,
    /// the present store.
    pub fn search(self, request: &RestoreArgs) -> Result<Found> {
        let contents = if request.names_state() { None } else { self.present.contents() };
        let has_losses = self.present.has_losses();
        let store = contents.map(|contents| Incumbent {
            contents,
            has_losses,
            origin: self.ledger.origin(),
            skips: &self.ledger.skips,
        });
        let is_replaced = |option: &Choice<'_>| {
            !self.is_continued(option)
                && store
                    .as_ref()
                    .is_some_and(|store| store.has_replaced(option.history.highest_revision()))
        };
        match self.timeline.choose(&request.to_selection(), &self.requester()) {
            Answer::Chosen(choice) if is_replaced(&choice) => Ok(Found::Store),
            Answer::Chosen(choice) => self.compare(choice, store.as_ref(), request),
            Answer::Ambiguous(options) if options.iter().all(is_replaced) => Ok(Found::Store),
            Answer::Ambiguous(options) => self.ask(options, store.as_ref(), request),
            Answer::None(_) if self.timeline.chains.is_empty() => {
                Ok(self.without_backup(store.as_ref()))
            }
            Answer::None(why) => {
                Err(failure(format!("cannot restore from {}: {why}", self.timeline.destination)))
            }
        }
    }

    /// The lines of the report about the newest histories other than that of `chosen`. Those that
    /// end before its `state`, by both revision and time, are left out.
    pub fn alternatives(
        self,
        chosen: Option<&BackupFile>,
        state: Option<&Checked>,
        request: &RestoreArgs,
    ) -> Vec<String> {
        let mut seen = BTreeSet::from_iter(chosen.map(|file| (&file.member, file.history())));
        let mut lines = Vec::new();
        for file in related_chains(self.timeline, chosen, self.config)
            .into_iter()
            .rev()
            .map(|chain| &chain.full)
        {
            let request = request.selecting(file);
            if seen.insert((&file.member, file.history()))
                && let Answer::Chosen(choice) =
                    self.timeline.choose(&request.to_selection(), &Requester::default())
            {
                let end = choice.end();
                let is_older = |state: &Checked| {
                    end.revision < state.contents.revision && end.time <= state.time
                };
                if state
                    .is_some_and(|state| is_older(state) || end.revision == state.contents.revision)
                {
                    continue;
                }
                let location = self.timeline.destination.locate(&end.name);
                lines.push(format!(
                    "Not chosen: {location}, revision {}, {}{}",
                    end.revision,
                    age(end.time),
                    choice.origin()
                ));
                lines.push(format!("  To restore it: {}", request.command()));
            }
        }
        lines.truncate(2 * MAX_ALTERNATIVES);
        lines
    }

    /// The board's knowledge. A store that has gone back must not be preferred to the history that
    /// it has left.
    pub fn requester(self) -> Requester {
        let needs_repair =
            !self.present.is_intact() && !matches!(self.ledger.origin(), Origin::Reverted { .. });
        let written =
            self.ledger.last_among(self.timeline.chains.iter().map(|chain| &chain.full)).cloned();
        Requester { written, is_damaged: needs_repair, ..Requester::of(self.config, self.ledger) }
    }

    /// Whether the present store wrote the last backup of the history.
    fn is_continued(self, choice: &Choice<'_>) -> bool {
        choice.history.0.last().is_some_and(|chain| self.ledger.has(&chain.full))
    }

    fn compare(
        self,
        choice: Choice<'_>,
        store: Option<&Incumbent<'_>>,
        request: &RestoreArgs,
    ) -> Result<Found> {
        let end = choice.end();
        let is_peer = is_own(&end, self.config) && !end.is_of(&self.config.name);
        // An old image of the card knows the history, but not its later backups.
        let is_stale = !self.is_continued(&choice)
            && choice.history.0.iter().any(|chain| self.ledger.has(&chain.full));
        let opened = self.reader.replay(self.timeline, &choice)?;
        let newer = match (store, &opened) {
            (None, _) => Newer::Backup,
            (Some(_), None) => Newer::Store,
            (Some(store), Some((_, backup)))
                if self.is_continued(&choice) || is_peer && store.contents.keys > 0 =>
            {
                store.compare_own(backup.contents.revision)
            }
            (Some(store), Some((_, backup))) => match store.compare_foreign(backup.contents) {
                Newer::Store if is_stale => Newer::Unknown,
                // Nothing shows that the store is newer, and the operator has asked for a restore.
                Newer::Store if store.contents.revision == backup.contents.revision => {
                    Newer::Backup
                }
                newer => newer,
            },
        };
        // A chosen backup has these in its plan. They matter as much on the day when the store is
        // lost.
        if let (Newer::Store, Some((_, backup))) = (&newer, &opened) {
            print_lines("Warning: ", &backup.backup.warnings);
        }
        match newer {
            Newer::Backup => Ok(found(opened)),
            // The newer backup is damaged.
            Newer::Store if store.is_some_and(|store| store.contents.revision < end.revision) => {
                Ok(self.without_backup(store))
            }
            Newer::Store => Ok(Found::Store),
            Newer::Unknown => self.ask(vec![choice], store, request),
        }
    }

    /// A salvage is better than nothing, whereas an intact store is what the operator wants
    /// replaced.
    fn without_backup(self, store: Option<&Incumbent<'_>>) -> Found {
        if store.is_some() && !self.present.is_intact() { Found::Store } else { Found::Nothing }
    }

    /// Lists the present store and the histories, and returns the one that the operator chooses.
    fn ask(
        self,
        mut options: Vec<Choice<'_>>,
        store: Option<&Incumbent<'_>>,
        request: &RestoreArgs,
    ) -> Result<Found> {
        // The lineage, which links the histories, is encrypted with its backup.
        if self.reader.identities.is_empty() && options.iter().all(|one| one.end().is_encrypted) {
            let cause = format!("the backups in {} are encrypted", self.timeline.destination);
            return Err(failure(cause).remedy("Add --identity FILE with their secret key"));
        }
        let store = store.filter(|store| store.contents.keys > 0);
        let moment = request.moment().filter(|at| options.iter().any(|one| one.at != Some(*at)));
        match moment {
            Some(at) => println_lossy!("Warning: {}:", at.describe_ambiguity()),
            None => println_lossy!("Several histories could be meant:"),
        }
        if let Some(store) = store {
            options.retain(|option| {
                !self.is_continued(option)
                    || store.compare_own(option.end().revision) != Newer::Store
            });
            let origin =
                store.origin.describe().map(|origin| format!("; it {origin}")).unwrap_or_default();
            println_lossy!(
                "  {}) The present store: {}{origin}",
                label(0),
                describe(store.contents)
            );
        }
        let first = usize::from(store.is_some());
        let mut members = BTreeSet::new();
        for (index, option) in (first..).zip(&options) {
            let end = option.end();
            // Another board's backups may be encrypted to another key.
            let state = match self.reader.replay(self.timeline, option) {
                Ok(Some((_, checked))) => describe(checked.contents),
                Err(_) if end.is_encrypted => "unreadable without its --identity".to_owned(),
                _ => "unreadable".to_owned(),
            };
            println_escaped!(
                "  {}) History {} of {}: {state}, {}{}",
                label(index),
                end.history(),
                end.member,
                age(end.time),
                option.origin()
            );
            let exact = moment.map(|_| At::Revision(end.revision).into());
            let at = exact.or(request.at.clone());
            println_escaped!("     {}", RestoreArgs { at, ..request.selecting(&end) }.command());
            members.insert(end.member);
        }
        if !request.consent().can_ask() {
            let problem = match (moment, members.len()) {
                (Some(at), _) => at.describe_ambiguity(),
                (None, ..=1) => "several histories could be meant".to_owned(),
                _ => format!(
                    "{} has the backups of {}",
                    self.timeline.destination,
                    Vec::from_iter(members).join(", ")
                ),
            };
            return Err(failure(problem).remedy("Run one of the commands above"));
        }
        match choose(first + options.len())?.checked_sub(first) {
            Some(index) => self.reader.replay(self.timeline, &options[index]).map(found),
            None => Ok(Found::Store),
        }
    }
}

/// The chains of this board's cluster, and of the one whose backup is `chosen`, under any name.
pub fn related_chains<'t>(
    timeline: &'t Timeline,
    chosen: Option<&BackupFile>,
    config: &Config,
) -> Vec<&'t Chain> {
    timeline.related_histories().related_chains(&|file| {
        is_own(file, config) || chosen.is_some_and(|chosen| chosen.member == file.member)
    })
}

/// Whether a member of this board's cluster wrote `file`.
fn is_own(file: &BackupFile, config: &Config) -> bool {
    file.is_of(&config.name) || config.initial_cluster.iter().any(|(name, _)| file.is_of(name))
}

fn found(opened: Option<(BackupFile, Checked)>) -> Found {
    opened.map_or(Found::Nothing, |(file, checked)| Found::Backup(file, Box::new(checked)))
}
