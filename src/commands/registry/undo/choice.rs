//! Finds the mistake that the operator has named, and asks wherever the history does not tell.

use bramble_core::backup::{At, format_time};
use bramble_core::host::system_time;

use super::super::lifecycle::helm_record;
use super::super::names::{CLAIMS, enumerate};
use super::super::past::{Backups, DEFAULT_SPAN, Relation};
use super::deletions::Deletion;
use super::mistakes::{self, Mistake, Query};
use super::{UndoCommand, command_lines, deletions, first_revision, report};
use crate::frontend::format::Listing;
use crate::frontend::output::{Format, Output};
use crate::frontend::saved_state::print_warnings;
use crate::terminal::{self, CommandError, Result, failure, print_lines};

/// The mistake to undo.
pub struct Choice {
    pub mistake: Mistake,
    /// The error with which a script learns of deletions that the undo does not cover.
    pub uncovered: Option<CommandError>,
}

impl UndoCommand<'_> {
    /// Returns `None` if there are none to read.
    fn list_backups(&self) -> Result<Option<Backups>> {
        let view = self.cluster.past.view;
        view.tolerate_missing_backups(Backups::list(view, self.line))
    }

    /// Returns whether they were readable.
    fn read_backups(&mut self, backups: &Backups, since: Option<At>) -> Result<bool> {
        let past = &mut self.cluster.past;
        let read = match past.read_backups(backups, since, Some(&mut self.source)) {
            Ok(Relation::OtherStore) => Err(failure(format!(
                "the backups in {} are not those of the running store",
                backups.timeline.destination
            ))),
            read => read,
        };
        Ok(past.view.tolerate_missing_backups(read)?.is_some())
    }

    /// Finds the named mistake. The backups take long to read, so the search goes back only as far
    /// as necessary. The moment in `query` becomes a revision if the operator has to choose one.
    pub fn find(&mut self, query: &mut Query<'_>) -> Result<Choice> {
        // These are taken from the end.
        let mut steps = if query.since.is_some() {
            vec![query.since]
        } else {
            vec![None, Some(At::Time(system_time() - DEFAULT_SPAN))]
        };
        let mut searched_from = i64::MAX;
        let mut lacks_backups = false;
        let (deletions, mut found) = loop {
            let deletions = deletions::find(&self.cluster);
            let found = mistakes::select(&self.cluster, &deletions, query);
            let past = &self.cluster.past;
            let start = past.versions.start();
            let is_whole = found.as_ref().is_some_and(|mistake| {
                let first = first_revision(past, mistake, query.since);
                start == 1 || first >= searched_from || past.clock.has_pause(start, first)
            });
            let (false, Some(since)) = (is_whole, steps.pop()) else { break (deletions, found) };
            let Some(backups) = self.list_backups()? else {
                lacks_backups = true;
                break (deletions, found);
            };
            drop(deletions);
            if !self.read_backups(&backups, since)? {
                lacks_backups = true;
                steps.clear();
            }
            searched_from = self.cluster.past.versions.start();
        };
        let past = &self.cluster.past;
        let settled = query.since.map(|since| past.settle(since)).transpose()?;
        if std::mem::replace(&mut query.since, settled) != settled {
            found = mistakes::select(&self.cluster, &deletions, query);
        }
        past.values.check()?;
        print_warnings(&past.describe_unseen(
            found.as_ref().map_or(0, |mistake| first_revision(past, mistake, query.since)),
        ));
        let when =
            query.since.map_or(String::new(), |at| format!(" of something that existed at {at}"));
        if let Some(since) = query.since {
            past.announce(since);
        }
        let Some(found) = found else {
            if let Some(ignored) = mistakes::ignored(&self.cluster, query) {
                return Err(report::never_returns(ignored, &self.cluster));
            }
            let cause = format!(
                "found no such deletion{when}, in the changes since {}",
                past.describe(past.versions.start())
            );
            return Err(failure(cause)
                .unchanged()
                .remedy("To list the deletions, run: sudo bramble undo"));
        };
        if !self.consent.dry_run {
            past.protect(&mut self.source, mistakes::exposure(&deletions, &[&found]))?;
        }
        if query.object.is_none() && query.has_name() {
            self.mention_others(&deletions, &found, query.namespace);
        }
        if query.object.is_none() {
            self.mention_routine(&deletions, first_revision(past, &found, query.since), query);
        }
        let mistake =
            if query.object.is_some() { found } else { self.separate(&deletions, found, query)? };
        let neighbours = self.mention_neighbours(&deletions, &mistake, query);
        let lacks_backups = lacks_backups || past.has_skipped_backup;
        let unseen = if lacks_backups { self.mention_unseen_start(&mistake, query) } else { None };
        let uncovered = unseen.or(neighbours);
        Ok(Choice { mistake, uncovered })
    }

    /// Lists the mistakes, and lets an operator choose among them.
    pub fn choose(&mut self, given: &mut Option<At>) -> Result<Option<Choice>> {
        let mut out = Output::new(self.line)?;
        let default = At::Time(system_time() - DEFAULT_SPAN);
        let has_backups = match self.list_backups()? {
            Some(backups) => self.read_backups(&backups, given.or(Some(default)))?,
            None => false,
        };
        let cluster = &self.cluster;
        *given = given.map(|since| cluster.past.settle(since)).transpose()?;
        let after = match *given {
            Some(since) => cluster.past.announce(since),
            None => cluster.past.clock.last_before(default),
        };
        let deletions = deletions::find(cluster);
        let found = mistakes::list(cluster, &deletions, after);
        cluster.past.values.check()?;
        print_warnings(&cluster.past.describe_unseen(after));
        if out.format != Format::Simple {
            let mut listing = Listing::new(&["time", "name", "objects", "revision"]);
            for (mistake, count) in found {
                let time = format_time(report::date(cluster, mistake.begun_by));
                listing.push(vec![
                    time,
                    mistake.title,
                    count.to_string(),
                    mistake.intact_at.to_string(),
                ]);
            }
            listing.show(&mut out)?;
            return Ok(None);
        }
        print_lines("", report::deleted_nodes(cluster, after));
        if found.is_empty() {
            let start = cluster.past.describe(after.max(cluster.past.versions.start()));
            let more = if has_backups {
                "To look further back, add an age such as --since 7d"
            } else {
                "No backup was searched"
            };
            println_escaped!("Found nothing to undo since {start}. {more}.");
            return Ok(None);
        }
        for (index, (mistake, count)) in found.iter().enumerate() {
            println_escaped!(
                "{}) {}, {}",
                terminal::label(index),
                report::headline(cluster, mistake),
                report::objects(*count)
            );
        }
        if !self.consent.can_ask() {
            println_lossy!(
                "To undo one, run this on a terminal, or add -n NAMESPACE or KIND NAME. For all, add --since MOMENT --yes."
            );
            return Ok(None);
        }
        let listed = Vec::from_iter(found.into_iter().map(|(mistake, _)| mistake));
        let exposure = mistakes::exposure(&deletions, &Vec::from_iter(&listed));
        cluster.past.protect(&mut self.source, exposure)?;
        let query = Query { object: None, namespace: "", since: None };
        let mistake = self.separate(&deletions, pick(&deletions, &listed)?, &query)?;
        drop(deletions);
        self.catch_up()?;
        let neighbours = self.mention_neighbours(&deletions::find(&self.cluster), &mistake, &query);
        let has_backups = has_backups && !self.cluster.past.has_skipped_backup;
        let unseen = if has_backups { None } else { self.mention_unseen_start(&mistake, &query) };
        let uncovered = unseen.or(neighbours);
        Ok(Some(Choice { mistake, uncovered }))
    }

    /// Lets the operator choose among the deletions that only a gap in the history has merged.
    fn separate(
        &self,
        deletions: &[Deletion<'_>],
        mistake: Mistake,
        query: &Query<'_>,
    ) -> Result<Mistake> {
        let cluster = &self.cluster;
        let after = match query.since {
            None => i64::MAX,
            Some(At::Revision(revision)) => revision,
            Some(time) => cluster.past.clock.last_before(time) + 1,
        };
        let mut parts = mistake.doubtful_parts(deletions, after);
        parts.retain(|part| part.members(deletions).iter().any(|member| member.is_open(cluster)));
        if parts.is_empty() {
            return Ok(mistake);
        }
        println_lossy!("The history has a gap, so these deletions may be hours apart:");
        if self.consent.can_ask() {
            for (index, part) in parts.iter().enumerate() {
                println_escaped!("{}) {}", terminal::label(index), part.title);
            }
            return pick(deletions, &parts);
        }
        let view = cluster.past.view;
        for part in &parts {
            println_escaped!(
                "  {} --yes",
                command_lines::undo_command(part.roots()[0], part.intact_at, view)
            );
        }
        let all = command_lines::since_command(query.namespace, mistake.intact_at, view);
        Err(failure("it is unknown which of these were the mistake")
            .unchanged()
            .remedy(format!("The objects would lack any change in the gap. Run the lines that you want, or for all: {all} --yes")))
    }

    /// Warns of the other deletions at the moment of `mistake`. Returns the error with which a
    /// script learns of them, unless it has excluded them by a name or a moment.
    fn mention_neighbours(
        &self,
        deletions: &[Deletion<'_>],
        mistake: &Mistake,
        query: &Query<'_>,
    ) -> Option<CommandError> {
        let is_whole_namespace = query.object.is_none() && !query.namespace.is_empty();
        let namespaces =
            if is_whole_namespace { [query.namespace].into() } else { mistake.namespaces() };
        let mut error = None;
        for namespace in namespaces {
            let others = mistake.neighbours(&self.cluster, deletions, namespace);
            let Some(since) =
                others.iter().map(|other| other.intact_at().min(mistake.intact_at)).min()
            else {
                continue;
            };
            let names = enumerate(&Vec::from_iter(others.iter().map(|other| other.name)));
            let command = command_lines::since_command(namespace, since, self.cluster.past.view);
            let problem = failure(format!(
                "this undo does not cover {names}, deleted within about 20 s of it"
            ))
            .remedy(format!("To undo it all, run: {command}"));
            println_escaped!("Warning: {problem}");
            error = Some(problem);
        }
        let is_script = self.consent.yes && !self.consent.dry_run;
        if is_script && is_whole_namespace && query.since.is_none() { error } else { None }
    }

    /// Warns if `mistake` may have begun before the known changes, whose predecessors could not be read.
    /// Returns the error with which its undo must end.
    fn mention_unseen_start(&self, mistake: &Mistake, query: &Query<'_>) -> Option<CommandError> {
        let past = &self.cluster.past;
        let start = past.versions.start();
        let first = first_revision(past, mistake, query.since);
        // Whatever a named object has taken along was deleted after it.
        let is_seen = if query.object.is_some() || query.since.is_some() {
            first >= start
        } else {
            past.clock.has_pause(start, first)
        };
        if start == 1 || is_seen {
            return None;
        }
        let problem = failure(
            "the backups from before the known changes could not be read, so whatever was deleted then is left out",
        )
        .remedy(format!(
            "To finish, add --backup PLACE, and --identity FILE for encrypted backups, to: {}",
            match query.since {
                Some(_) => command_lines::since_command(query.namespace, first, past.view),
                None => command_lines::command_without_moment(mistake, past.view),
            }
        ));
        println_escaped!("Warning: {problem}");
        if self.consent.dry_run { None } else { Some(problem) }
    }

    /// Names the objects with data that existed at `revision`, and whose deletion since is taken for
    /// a controller's everyday work.
    fn mention_routine(&self, deletions: &[Deletion<'_>], revision: i64, query: &Query<'_>) {
        let is_passed_over = |deletion: &&Deletion<'_>| {
            let name = deletion.name;
            let has_data = [CLAIMS, "secrets", "configmaps"].contains(&name.resource.as_str());
            let is_in_scope = ["", name.namespace.as_str()].contains(&query.namespace);
            let has_existed = deletion.created <= revision && deletion.begun_by > revision;
            let is_routine =
                deletion.is_routine && deletion.cause.is_none() && helm_record(name).is_none();
            has_data && is_in_scope && has_existed && is_routine && deletion.is_open(&self.cluster)
        };
        let names =
            Vec::from_iter(deletions.iter().filter(is_passed_over).map(|deletion| deletion.name));
        if let Some(first) = names.first() {
            println_escaped!(
                "Also deleted, as a controller or Helm does routinely: {}. To bring one back, name it: {}",
                enumerate(&names),
                command_lines::undo_command(first, revision, self.cluster.past.view)
            );
        }
    }

    /// Names the other mistakes in `namespace`, because one command can look like several.
    fn mention_others(&self, deletions: &[Deletion<'_>], chosen: &Mistake, namespace: &str) {
        let own = chosen.roots();
        for (other, _) in mistakes::list(&self.cluster, deletions, 0) {
            let is_chosen = other.roots().iter().any(|root| own.binary_search(root).is_ok());
            if !is_chosen && other.roots().iter().any(|root| root.belongs_to(namespace)) {
                let headline = report::headline(&self.cluster, &other);
                println_escaped!(
                    "Also deleted: {headline}. To include that, use --since {}.",
                    other.intact_at
                );
            }
        }
    }
}

fn pick(deletions: &[Deletion<'_>], mistakes: &[Mistake]) -> Result<Mistake> {
    let indexes =
        if let [_] = mistakes { vec![0] } else { terminal::choose_several(mistakes.len())? };
    let chosen = Vec::from_iter(indexes.into_iter().map(|index| &mistakes[index]));
    Ok(Mistake::union(deletions, &chosen).expect("the mistakes consist of these deletions"))
}
