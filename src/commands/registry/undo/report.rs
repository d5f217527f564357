//! Describes mistakes and plans to the operator.

use std::collections::BTreeMap;
use std::time::SystemTime;

use bramble_core::backup::format_time;
use bramble_core::escape::shell_argument;
use bramble_core::host::system_time;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::super::View;
use super::super::lifecycle::helm_record;
use super::super::names::{CLAIMS, NAMESPACES, Name, PREFIX, VOLUMES, enumerate};
use super::admission::advice_to_retain;
use super::cluster::Cluster;
use super::mistakes::Mistake;
use super::plan::{Step, UndoPlan};

/// The most export commands that are printed for one reason.
const MAX_COMMANDS: usize = 10;

/// The mistake's time and title, as in `14:32, namespace shop`.
pub fn headline(cluster: &Cluster<'_>, mistake: &Mistake) -> String {
    let time = local_time(date(cluster, mistake.begun_by));
    let doubt = if mistake.intact_at + 1 == mistake.begun_by { "" } else { "before " };
    format!("{doubt}{time}, {}", mistake.title)
}

pub fn date(cluster: &Cluster<'_>, revision: i64) -> SystemTime {
    cluster.past.clock.date(revision).unwrap_or_else(system_time)
}

/// The time of day in this machine's zone, after the date unless that is today.
fn local_time(time: SystemTime) -> String {
    let local = |time| Timestamp::try_from(time).ok().map(|time| TimeZone::system().to_datetime(time));
    let Some((then, now)) = local(time).zip(local(system_time())) else { return format_time(time) };
    let day = if then.date() == now.date() { String::new() } else { format!("{} ", then.date()) };
    format!("{day}{:02}:{:02}", then.hour(), then.minute())
}

pub fn objects(count: usize) -> String {
    format!("{count} object{}", if count == 1 { "" } else { "s" })
}

/// The lines about what returns, and about the `survivors` that have changed.
pub fn summary(mistake: &Mistake, plan: &UndoPlan<'_>, survivors: &[&Name]) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for step in &plan.steps {
        *counts.entry(&step.name.resource).or_default() += 1;
    }
    let kinds = Vec::from_iter(counts.iter().map(|(resource, count)| format!("{resource} ({count})"))).join(", ");
    let mut lines = Vec::new();
    if let roots @ [_, _, ..] = &mistake.roots()[..] {
        lines.push(format!("- This covers the deletions of {}.", enumerate(roots)));
    }
    if !plan.steps.is_empty() {
        lines.push(format!("- Write {} straight to the store: {kinds}.", objects(plan.steps.len())));
    }
    let has_volume = |step: &Step<'_>| step.candidate.needs.iter().any(|(needed, _)| needed.resource == VOLUMES);
    for (words, names) in [
        (
            "Of these, the cluster-wide ones are",
            &names(plan, &|step| step.name.namespace.is_empty() && step.name.resource != NAMESPACES)[..],
        ),
        ("These claims get their volumes back", &names(plan, &|step| step.name.resource == CLAIMS && has_volume(step))),
        ("These have changed since, and stay as they are now", survivors),
    ] {
        if !names.is_empty() {
            lines.push(format!("- {words}: {}.", enumerate(names)));
        }
    }
    lines
}

/// The lines about everything that does not return as it was.
pub fn warnings(plan: &UndoPlan<'_>, view: &View) -> Vec<String> {
    let mut lines = endangered_volumes(plan);
    let emptied = names(plan, &|step| step.name.resource == CLAIMS && step.candidate.edited.is_some());
    let terminating = Vec::from_iter(plan.terminating.keys().copied().filter(|name| helm_record(name).is_none()));
    let records = Vec::from_iter(plan.terminating.keys().copied().filter(|name| helm_record(name).is_some()));
    for (words, names) in [
        ("the files of these claims are gone with their volumes, so they get new, empty ones", emptied),
        ("these are still being deleted, so repeat this when they are gone", terminating),
        ("Helm still has these releases as removed, so run `helm rollback` with their names and versions", records),
        ("these cannot be decrypted here, so their owners are not checked", names(plan, &|step| step.candidate.is_opaque)),
    ] {
        if !names.is_empty() {
            lines.push(format!("Warning: {words}: {}.", enumerate(&names)));
        }
    }
    for (refusal, omissions) in &plan.omitted {
        let names = Vec::from_iter(omissions.iter().map(|omission| omission.name));
        lines.push(format!("Warning: left out {}, because {refusal}.", enumerate(&names)));
        let commands = omissions.iter().filter_map(|omission| Some(export_command(omission.name, omission.exportable_at?, view)));
        lines.extend(commands.take(MAX_COMMANDS));
    }
    lines
}

/// The warnings that cannot wait.
pub fn endangered_volumes(plan: &UndoPlan<'_>) -> Vec<String> {
    let warning = |volume| format!("Warning: {volume} is about to lose its files. {}.", advice_to_retain(volume));
    plan.endangered.iter().map(warning).collect()
}

fn names<'c>(plan: &UndoPlan<'c>, is_wanted: &dyn Fn(&Step<'_>) -> bool) -> Vec<&'c Name> {
    plan.steps.iter().filter(|step| is_wanted(step)).map(|step| step.name).collect()
}

fn export_command(name: &Name, revision: i64, view: &View) -> String {
    let mut command =
        format!("  To export it: sudo bramble registry get {} --at {revision} --export", shell_argument(&name.to_string()));
    if name.resource == "secrets" {
        command += " --show-secrets";
    }
    let flags = [
        ("backup", view.backup.as_ref()),
        ("member", view.selection.member.as_ref()),
        ("etcd-prefix", Some(&view.prefix).filter(|prefix| *prefix != PREFIX)),
    ];
    let history = view.selection.history.map(|number| number.to_string());
    let more = view.identity_files.iter().map(|file| ("identity", Some(file))).chain([("history", history.as_ref())]);
    for (flag, value) in flags.into_iter().chain(more) {
        if let Some(value) = value {
            command += &format!(" --{flag} {}", shell_argument(value));
        }
    }
    command
}
