//! Opens the newest good backup of each history in a destination, and asks the operator if several could be meant.

use std::collections::BTreeSet;

use super::arguments::Request;
use super::choice::{self, Author, Head};
use super::source::{Checked, Reader};
use super::text::{age, describe};
use crate::backup::{At, BackupFile, Chain, Contents, Destination, Ledger};
use crate::config::Config;
use crate::error::Fault;
use crate::terminal::{Exit, choose, label};

/// The most backups that a report names beside the chosen one.
const MAX_ALTERNATIVES: usize = 3;

/// The backups in one destination.
#[derive(Clone, Copy)]
pub struct Histories<'a> {
    pub destination: &'a Destination,
    pub chains: &'a [Chain],
    /// Each chain's full backup, with the revision and the time that its replay should reach.
    pub listed: &'a [BackupFile],
    /// Whether a salvage of the present store lacks data.
    pub has_losses: bool,
    pub config: &'a Config,
    pub reader: &'a Reader,
}

/// The result of a search.
#[derive(Default)]
pub struct Found<'a> {
    /// `None` if the present store is the state to use, or there is none.
    pub backup: Option<(&'a BackupFile, Checked)>,
    /// The backups of this board, or of the chosen member.
    pub related: Vec<&'a BackupFile>,
    /// The highest revision of a backup that was skipped.
    pub highest_damaged: i64,
    /// The lines of the report about the other histories.
    pub alternatives: Vec<String>,
}

impl<'a> Histories<'a> {
    /// Chooses among the backups that `request` allows and the present `store`.
    pub fn search(self, request: &Request, store: Option<Contents>) -> Result<Found<'a>, Exit> {
        let Some(related) = self.related(request) else { return self.search(&self.ask_for_member(request)?, None) };
        let mut found = Found { related, ..Found::default() };
        let mut heads = Vec::from_iter(store.map(|contents| Head { file: None, contents, time: None, author: Author::Present }));
        let mut backups = Vec::from_iter(store.map(|_| None));
        let selected = self.select(&found.related, request)?;
        for file in &selected {
            if !choice::is_worth_opening(file, &heads) {
                continue;
            }
            match self.open(file, request)? {
                Ok(checked) => {
                    let head =
                        Head { file: Some(file), contents: checked.contents, time: checked.time, author: self.author(file) };
                    let earlier = heads.iter().position(|other| other.is_in_history_of(file));
                    if earlier.is_none_or(|index| heads[index].contents.revision < head.contents.revision) {
                        if let Some(index) = earlier {
                            heads.remove(index);
                            backups.remove(index);
                        }
                        heads.push(head);
                        backups.push(Some((*file, checked)));
                    }
                }
                Err(fault) => {
                    found.highest_damaged = file.revision.max(found.highest_damaged);
                    println_escaped!("Skipping the damaged backup {}: {}", self.destination.locate(&file.name), fault.cause());
                }
            }
        }
        found.backup = pick(&heads, self.has_losses, request)?.and_then(|index| backups.swap_remove(index));
        found.alternatives = self.alternatives(&selected, &found, &heads, request);
        Ok(found)
    }

    /// The backups of the requested member or, by default, of this board's cluster. `None` if the operator must name a member.
    fn related(self, request: &Request) -> Option<Vec<&'a BackupFile>> {
        let Some(name) = &request.member else { return choice::relevant(self.listed, |file| is_own(file, self.config)) };
        let files = choice::by_revision(self.listed.iter().filter(|file| file.member == *name || file.is_of(name)).collect());
        (!files.is_empty() || self.listed.is_empty()).then_some(files)
    }

    fn open(self, end: &BackupFile, request: &Request) -> Result<Result<Checked, Fault>, Exit> {
        let chain = self.chains.iter().find(|chain| chain.full.name == end.name).expect("each end is that of a chain");
        self.reader.replay(self.destination, chain, request.moment())
    }

    /// Keeps those of `files` that have the requested history and moment.
    fn select(self, files: &[&'a BackupFile], request: &Request) -> Result<Vec<&'a BackupFile>, Exit> {
        let mut files = files.to_vec();
        files.retain(|file| request.history.is_none_or(|history| file.history() == history));
        let Some(at) = request.moment() else { return Ok(files) };
        let chains = self.chains.iter().filter(|chain| files.iter().any(|file| file.name == chain.full.name));
        let begun = at.candidates(chains.cloned().collect())?;
        files.retain(|file| begun.iter().any(|chain| chain.full.name == file.name));
        // A history that has the very revision is meant, however few keys it has.
        let exact: Vec<&BackupFile> = files.iter().copied().filter(|file| at == At::Revision(file.revision)).collect();
        files.retain(|file| exact.is_empty() || exact.iter().any(|exact| history(exact) == history(file)));
        Ok(files)
    }

    fn author(self, file: &BackupFile) -> Author {
        if Ledger::load(&self.config.dirs().member).has(file) {
            Author::Present
        } else if is_own(file, self.config) && !file.is_of(&self.config.name) {
            Author::Peer
        } else {
            Author::Unknown
        }
    }

    /// Lists the histories of all members, and returns the request for the one that the operator chooses.
    fn ask_for_member(self, request: &Request) -> Result<Request, Exit> {
        let files = newest_of_each(
            &self.select(&choice::by_revision(self.listed.iter().collect()), &Request { history: None, ..request.clone() })?,
        );
        println_lossy!("Several histories could be meant:");
        for (index, file) in files.iter().enumerate() {
            // Another board's backups may be encrypted to another key.
            let checked = self.open(file, request).ok().and_then(Result::ok);
            let contents = checked.map_or("unreadable".into(), |checked| describe(checked.contents));
            print_option(index, file, &format!("{contents}, {}", age(file.time)), request);
        }
        let members = Vec::from_iter(BTreeSet::from_iter(files.iter().map(|file| file.member.as_str()))).join(", ");
        let index = ask(files.len(), request, &format!("{} has the backups of {members}", self.destination))?;
        Ok(selecting(files[index], request))
    }

    fn alternatives(self, files: &[&BackupFile], found: &Found<'_>, heads: &[Head<'_>], request: &Request) -> Vec<String> {
        let chosen = found.backup.as_ref().map(|(file, _)| history(file));
        let others = newest_of_each(files).into_iter().filter(|file| chosen != Some(history(file)));
        let lines = others.take(MAX_ALTERNATIVES).flat_map(|file| {
            let head = heads.iter().find(|head| head.is_in_history_of(file));
            let state = head.map_or_else(|| age(file.time), summary);
            let command = selecting(file, request).command();
            [format!("Not chosen: {}, {state}", self.destination.locate(&file.name)), format!("  To restore it: {command}")]
        });
        lines.collect()
    }
}

/// Whether a member of this board's cluster wrote `file`.
pub fn is_own(file: &BackupFile, config: &Config) -> bool {
    config.initial_cluster.iter().map(|(name, _)| name).chain([&config.name]).any(|name| file.is_of(name))
}

/// The index of the head to restore. A script gets the newest state unless that is contested.
fn pick(heads: &[Head<'_>], has_losses: bool, request: &Request) -> Result<Option<usize>, Exit> {
    let Some(choice) = choice::choose(heads, has_losses) else { return Ok(None) };
    if choice.rivals.is_empty() || !choice.is_contested && !request.consent.can_ask() {
        return Ok(Some(choice.best));
    }
    let options = [vec![choice.best], choice.rivals].concat();
    println_lossy!("Several histories could be meant:");
    for (index, head) in options.iter().map(|index| &heads[*index]).enumerate() {
        match head.file {
            Some(file) => print_option(index, file, &summary(head), request),
            None => println_lossy!("  {}) The present store: {}", label(index), describe(head.contents)),
        }
    }
    Ok(Some(options[ask(options.len(), request, "several histories could be meant")?]))
}

fn ask(count: usize, request: &Request, problem: &str) -> Result<usize, Exit> {
    match request.consent.can_ask() {
        true => choose(count),
        false => Err(Exit::error(format!("{problem}. Nothing was changed. Run one of the commands above"))),
    }
}

fn print_option(index: usize, file: &BackupFile, state: &str, request: &Request) {
    println_escaped!("  {}) History {} of {}: {state}", label(index), file.history(), file.member);
    println_escaped!("     {}", selecting(file, request).command());
}

fn summary(head: &Head<'_>) -> String {
    format!("{}, {}", describe(head.contents), age(head.time))
}

fn selecting(file: &BackupFile, request: &Request) -> Request {
    Request { member: Some(file.member.clone()), history: Some(file.history()), ..request.clone() }
}

/// The first of `files` in each history.
fn newest_of_each<'f>(files: &[&'f BackupFile]) -> Vec<&'f BackupFile> {
    let mut histories = BTreeSet::new();
    files.iter().copied().filter(|file| histories.insert(history(file))).collect()
}

fn history(file: &BackupFile) -> (&str, u64) {
    (&file.member, file.history())
}
