//! Everything that is still known about the objects: the server's key history, merged with the
//! backups of all members.
//!
//! | Module | Job |
//! |---|---|
//! | [`backups`] | Find the chains of the running cluster |
//! | [`versions`], [`name_map`] | Merge the writes of each object |
//! | [`values`] | Keep copies of their values |
//! | [`needs`], [`fetch`] | Decide which values an undo copies; read them from the server |
//! | [`clock`] | Date revisions |
//! | [`moment`] | Open the state that `--at` names |
//!
//! The module records which revisions are known. It reads the server first and copies the needed
//! values to a temporary file, where a compaction during the command cannot take them. It reads a
//! peer's chain only for revisions that are still unknown. It does not read backups on another
//! board's card, or those of a history that a restore has rewound.
//!
//! Backups are refused if they are ahead of the server, disagree with it about a write, or have
//! another UID for `kube-system`.
//!
//! The backups of all members in this board's destination are read. A backup that no `--identity`
//! opens is skipped with a warning. The space for the temporary file is checked first.

mod backups;
mod clock;
mod fetch;
mod moment;
mod name_map;
mod needs;
mod values;
mod versions;

use std::cell::RefCell;
use std::io::{IsTerminal as _, stdin};
use std::ops::RangeInclusive;
use std::time::Duration;

use bramble_core::backup::{At, Chain, Located, OpenError, Origin, format_time};
use bramble_core::error::Fault;
use bramble_core::host::system_time;
use serde_json::Value;

use super::View;
use super::decode::Undecodable;
use super::fields::text;
use super::names::{self, NAMESPACES, Name, system_namespace};
use super::replay::Until;
use super::source::{KeySource, Keys, Write};
use crate::frontend::saved_state::print_warnings;
use crate::terminal::progress::with_progress;
use crate::terminal::{self, CommandError, failure};
pub use backups::Backups;
pub use clock::Clock;
use fetch::Fetcher;
pub use moment::open;
pub use needs::{Exposure, may_have_deletion};
use values::{Slot, Values};
use versions::Successor;
pub use versions::{Generation, Version, Versions};

/// How far a list of deletions looks back by default.
pub const DEFAULT_SPAN: Duration = Duration::from_hours(24);

/// The known states of a store.
pub struct Past<'v> {
    pub view: &'v View,
    pub versions: Versions,
    pub values: Values,
    pub clock: Clock,
    /// Whether a backup that was needed is damaged, or lacks its key.
    pub has_skipped_backup: bool,
    scope: Scope,
    /// Set if values have stayed on the server.
    fetcher: Option<Fetcher>,
    exposure: RefCell<Exposure>,
    /// The revision up to which the server has been read, or 0.
    server_revision: i64,
    /// The spans that a backup log has omitted, because they have changed only Leases, Events and
    /// the status of Nodes.
    ephemeral_spans: Vec<RangeInclusive<i64>>,
    /// The UID of the [`system_namespace`] in the first source that has it.
    cluster_uid: Option<String>,
    /// The create revision of `kube-system`, which stands in for a UID that cannot be read.
    cluster_created: Option<i64>,
    /// Two sources disagree about that, or about a write.
    has_conflict: bool,
}

/// The part of the past that a command keeps.
#[derive(Clone, Copy)]
pub enum Scope {
    /// Only the dates and the known revisions, as far as this moment. That takes no memory for the
    /// objects.
    DatesUpTo(At),
    /// All objects. The function selects those whose values are needed, and the others get empty
    /// ones.
    Objects(fn(&Name) -> bool),
    /// All objects, with copies of the values that an undo [`needs`].
    Undo,
}

/// One write in a source.
struct Row<'r> {
    key: &'r [u8],
    revision: i64,
    /// 0 for a deletion.
    created: i64,
    value: &'r [u8],
    successor: Successor,
    is_on_server: bool,
}

/// Whether backups belong to the server's store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    SameStore,
    OtherStore,
}

impl<'v> Past<'v> {
    pub fn new(view: &'v View, scope: Scope) -> Past<'v> {
        Past {
            view,
            versions: Versions::default(),
            values: Values::new(),
            clock: Clock::default(),
            scope,
            fetcher: None,
            exposure: RefCell::default(),
            server_revision: 0,
            ephemeral_spans: Vec::new(),
            cluster_uid: None,
            cluster_created: None,
            has_conflict: false,
            has_skipped_backup: false,
        }
    }

    /// Adds the server's key history, or its writes since the last call.
    pub fn read_server(&mut self, server: &mut KeySource) -> Result<(), CommandError> {
        let keys = match self.scope {
            Scope::DatesUpTo(_) => {
                Keys::under(&format!("{}kube-system/", names::path("leases", &self.view.prefix)))
            }
            Scope::Objects(_) | Scope::Undo => Keys::under(&self.view.path).of_large_values(),
        };
        let known = self.server_revision;
        let last = server.revision(&self.view.path)?;
        if last < known {
            return Err(failure(
                "the store has gone back to an earlier revision: run the command again",
            ));
        }
        let continues = known > 0 && !server.is_compacted(&self.view.path, known)?;
        let first = if continues {
            self.versions.continue_from(known);
            if last > known {
                server.replay(&keys, known + 1, Until::Revision(last), false, &mut |write| {
                    self.add_write(&write)
                })?;
            }
            known
        } else {
            server.history(&keys, last, &mut |write| self.add_write(&write))?
        };
        self.versions.end_pass(std::slice::from_ref(&(first..=last)));
        if !continues && let KeySource::Server(server) = server {
            // The span may have grown beyond the revisions that were read.
            let deferred = server.deferred_span();
            self.ephemeral_spans.extend(deferred.map(|span| *span.start()..=last.min(*span.end())));
            if let Scope::Undo = self.scope {
                self.fetcher = Some(Fetcher::new(server, first));
            }
        }
        self.close_gaps();
        if self.clock.date(last).is_none() {
            self.clock.add(last, system_time());
        }
        self.server_revision = last;
        self.copy_needed(server, first, first)
    }

    /// Adds the backups from `since` on, and then the server's latest writes. Nothing changes if
    /// that fails, or if the backups are another store's.
    pub fn read_backups(
        &mut self,
        backups: &Backups,
        since: Option<At>,
        server: Option<&mut KeySource>,
    ) -> Result<Relation, CommandError> {
        let end = self.values.end();
        let span_count = self.ephemeral_spans.len();
        let before = (self.versions.clone(), self.clock.clone(), self.server_revision);
        let result = self.add_chains(backups, since).and_then(|()| match server {
            Some(server) => self.read_server(server).map(|()| self.relation()),
            None => Ok(Relation::SameStore),
        });
        if result != Ok(Relation::SameStore) {
            (self.versions, self.clock, self.server_revision) = before;
            self.values.truncate(end);
            self.ephemeral_spans.truncate(span_count);
        }
        result
    }

    /// Returns `at`, or the revision that the operator chooses if it fits several.
    pub fn settle(&self, at: At) -> Result<At, CommandError> {
        let Located { last, mut rivals, .. } = self.clock.locate(at);
        if rivals.is_empty() {
            return Ok(at);
        }
        rivals.insert(0, last.unwrap_or(self.versions.start()));
        choose_revision(self.view, at, &rivals)
    }

    /// Prints the revision that stands for `since`, and returns it.
    pub fn announce(&self, since: At) -> i64 {
        let revision = self.clock.last_before(since);
        eprintln_lossy!(
            "Using the changes since {}",
            self.describe(revision.max(self.versions.start()))
        );
        revision
    }

    /// A revision and its date, as in `revision 7, written by 2027-01-15T08:00:00Z`.
    pub fn describe(&self, revision: i64) -> String {
        let date =
            self.clock.date(revision).map(|date| format!(", written by {}", format_time(date)));
        format!("revision {revision}{}", date.unwrap_or_default())
    }

    /// One clause for each span after revision `after` of which nothing is known.
    pub fn describe_unseen(&self, after: i64) -> Vec<String> {
        let date =
            |revision| self.clock.date(revision).map_or("an unknown time".into(), format_time);
        let mut clauses = Vec::new();
        let start = self.versions.start();
        if start > after.max(1) {
            clauses.push(format!(
                "the known changes reach back only to {} (revision {start})",
                date(start)
            ));
        }
        clauses.extend(self.versions.gaps().filter(|(_, next)| *next > after).map(|(last, next)| {
            format!(
                "no backup log has the changes from {} to {} (revisions {last} to {next}), so objects from that time may \
                 be missing or outdated",
                date(last),
                date(next)
            )
        }));
        clauses
    }

    fn close_gaps(&mut self) {
        for span in &self.ephemeral_spans {
            self.versions.close_gap(span);
        }
    }

    fn relation(&self) -> Relation {
        let lacks_cluster =
            self.cluster_created.is_some() && self.versions.current(&system_namespace()).is_none();
        let is_ahead = self.versions.end() > self.server_revision;
        if self.has_conflict || lacks_cluster || is_ahead {
            Relation::OtherStore
        } else {
            Relation::SameStore
        }
    }

    fn add_chains(&mut self, backups: &Backups, since: Option<At>) -> Result<(), CommandError> {
        let ancestry = backups.ancestry()?;
        let after = since.map_or(0, |since| backups.revision_before(&ancestry, since));
        let mut has_read_one = false;
        let mut locked = Vec::new();
        let chains = Vec::from_iter(
            ancestry.chains.iter().filter(|chain| chain.highest_revision() >= after),
        );
        if let Scope::Objects(_) | Scope::Undo = self.scope {
            // The chains of other members, and further full backups, mostly repeat the same values.
            let own = || chains.iter().filter(|chain| chain.full.member == chains[0].full.member);
            let full = own().map(|chain| chain.full.bytes).max().unwrap_or(0);
            self.values.check_space(full + own().map(|chain| chain.log_bytes()).sum::<u64>())?;
        }
        for chain in chains {
            if has_read_one
                && matches!(self.scope, Scope::DatesUpTo(at) if self.clock.highest_by(at) <= self.versions.end())
            {
                break;
            }
            // Even a backup that adds nothing shows whether it is of this store.
            if has_read_one
                && self.versions.covers(chain.full.revision.max(after), chain.highest_revision())
            {
                continue;
            }
            let added = self.add_chain(chain, backups);
            self.has_skipped_backup |= added.is_err();
            match added {
                Ok(()) => has_read_one = true,
                Err(OpenError::Unusable(fault)) => print_warnings(&[fault.to_string()]),
                Err(OpenError::NeedsIdentity(fault)) => locked.push(fault),
                Err(OpenError::Unavailable(fault)) => return Err(fault.into()),
            }
        }
        if !has_read_one {
            let unusable =
                || failure(format!("no backup in {} is usable", backups.timeline.destination));
            return Err(locked.pop().map_or_else(unusable, CommandError::from));
        }
        print_warnings(&Vec::from_iter(
            locked.iter().map(|fault| format!("skipped a backup: {fault}")),
        ));
        Ok(())
    }

    fn add_chain(&mut self, chain: &Chain, backups: &Backups) -> Result<(), OpenError> {
        let options = backups
            .named
            .options(self.view.identities().expect("listing the backups has read them"));
        let mut scanned = with_progress(|progress| {
            chain.scan(
                &backups.timeline.destination,
                options,
                progress,
                &mut |revision, row, is_current| {
                    let successor = if is_current { Successor::Known } else { Successor::Unknown };
                    self.add(&Row {
                        key: row.key,
                        revision: revision.main,
                        created: row.create_revision,
                        value: row.value,
                        successor,
                        is_on_server: false,
                    })
                },
            )
        })?;
        print_warnings(&scanned.warnings);
        // The revisions that a restore has skipped hide no write.
        if let Some(Origin::Restored { from, to }) =
            chain.lineage.as_ref().map(|lineage| &lineage.origin)
            && scanned.spans[0].contains(to)
        {
            scanned.spans[0] = *from.min(scanned.spans[0].start())..=*scanned.spans[0].end();
        }
        self.versions.end_pass(&scanned.spans);
        if let Some(since) = chain.lineage.as_ref().and_then(|lineage| lineage.ephemeral_since) {
            self.ephemeral_spans.push(since..=*scanned.spans[0].start());
        }
        self.close_gaps();
        for state in chain.states() {
            if let Some(time) = state.time {
                // The time in a full backup's name is rounded down.
                self.clock
                    .add(state.revision, time + Duration::from_secs((state.piece == 0).into()));
            }
        }
        Ok(())
    }

    fn add_write(&mut self, Write { kv, .. }: &Write) -> Result<(), CommandError> {
        Ok(self.add(&Row {
            key: &kv.key,
            revision: kv.mod_revision,
            created: kv.create_revision,
            value: &kv.value,
            successor: Successor::Known,
            is_on_server: true,
        })?)
    }

    /// Compares a value of the `namespace` `kube-system` with those so far. Kubernetes never
    /// creates it again.
    fn note_cluster(&mut self, namespace: Result<Value, Undecodable>, created: i64) {
        match namespace {
            Ok(namespace) => {
                let uid = text(&namespace["metadata"]["uid"]);
                self.has_conflict |= self.cluster_uid.get_or_insert_with(|| uid.to_owned()) != uid;
                self.cluster_created.get_or_insert(created);
            }
            Err(Undecodable::Wrapped(_)) => {
                self.has_conflict |= *self.cluster_created.get_or_insert(created) != created;
            }
            Err(_) => {}
        }
    }

    fn add(&mut self, row: &Row<'_>) -> Result<(), Fault> {
        let Row { key, revision, created, value, successor, is_on_server } = *row;
        let Some(name) = Name::parse(key, &self.view.prefix) else { return Ok(()) };
        self.clock.add_write(self.view, &name, revision, value);
        let (value, is_copied) = match self.scope {
            Scope::DatesUpTo(_) => return Ok(()),
            Scope::Objects(needs_value) => (if needs_value(&name) { value } else { &[] }, true),
            // Only the whole history shows which other values are needed.
            Scope::Undo if is_on_server => (value, self.exposure.get_mut().contains(&name)),
            Scope::Undo => (value, needs::from_backup(&name)),
        };
        // Several keys can have the same name, but Kubernetes reads only one of them.
        if name.is_ephemeral() || name.key(&self.view.prefix).as_bytes() != key {
            return Ok(());
        }
        if name.resource == NAMESPACES && name == system_namespace() {
            self.note_cluster(self.view.decode(&name, row.value), created);
        }
        let slot = Slot::of(value);
        let checksum = slot.checksum;
        let added = self.versions.add(name, revision, created, slot, successor);
        self.has_conflict |= added.value.checksum != checksum;
        let is_needed = || {
            is_copied || added.value.may_be_terminating || !is_on_server && !added.is_undisturbed()
        };
        if added.is_new && is_needed() {
            self.values.copy(added.value, value)?;
        }
        Ok(())
    }
}

/// Asks which of `revisions` is meant by `at`. Without an operator, the error names them.
fn choose_revision(view: &View, at: At, revisions: &[i64]) -> Result<At, CommandError> {
    let problem = at.describe_ambiguity();
    let hint = "`bramble registry diff FROM TO` shows the writes between two";
    if view.is_unattended || !stdin().is_terminal() {
        let listed = Vec::from_iter(revisions.iter().map(i64::to_string)).join(" or ");
        return Err(failure(format!("{problem}. In its place, name {listed}. {hint}")));
    }
    print_warnings(&[format!("{problem}. {hint}")]);
    for (index, revision) in revisions.iter().enumerate() {
        eprintln_lossy!("{}) revision {revision}", terminal::label(index));
    }
    Ok(At::Revision(revisions[terminal::choose(revisions.len())?]))
}
