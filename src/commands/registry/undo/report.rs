//! Describes mistakes and plans to the operator.

use std::collections::BTreeMap;
use std::time::SystemTime;

use bramble_core::backup::format_time;
use bramble_core::escape::shell_argument;
use bramble_core::host::system_time;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;

use super::super::fields::{items, text};
use super::super::lifecycle::{is_reclaimed, is_released};
use super::super::names::{CLAIMS, NAMESPACES, Name, VOLUMES, enumerate};
use super::super::past::{Generation, Version};
use super::admission::{advice_to_retain, volume_of};
use super::cluster::Cluster;
use super::command_lines::{command, undo_command};
use super::controllers::ControllerRestart;
use super::mistakes::Mistake;
use super::plan::{UndoPlan, UndoStep};
use super::workloads::{blocked_pods, is_rolling_out};
use crate::board::model::volumes::RESTORE;
use crate::terminal::{CommandError, failure};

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
    let local =
        |time| Timestamp::try_from(time).ok().map(|time| TimeZone::system().to_datetime(time));
    let Some((then, now)) = local(time).zip(local(system_time())) else { return format_time(time) };
    let day = if then.date() == now.date() { String::new() } else { format!("{} ", then.date()) };
    format!("{day}{:02}:{:02}", then.hour(), then.minute())
}

pub fn objects(count: usize) -> String {
    bramble_core::plural::counted(count, "object")
}

/// The lines about what returns, and about the `survivors` that have changed.
pub fn summary(
    cluster: &Cluster<'_>,
    mistake: &Mistake,
    plan: &UndoPlan<'_>,
    survivors: &[&Name],
) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for step in &plan.steps {
        *counts.entry(&step.name.resource).or_default() += 1;
    }
    let kinds =
        Vec::from_iter(counts.iter().map(|(resource, count)| format!("{resource} ({count})")))
            .join(", ");
    let mut lines = Vec::new();
    if let roots @ [_, _, ..] = &mistake.roots()[..] {
        lines.push(format!(
            "- This covers the deletions of {}.",
            Vec::from_iter(roots.iter().map(ToString::to_string)).join(", ")
        ));
    }
    if !plan.rescues.is_empty() {
        let names = enumerate(&Vec::from_iter(plan.rescues.iter().map(|step| step.name)));
        lines.push(format!(
            "- Stop the deletion of {names}. A finalizer may have done a part of its work."
        ));
    }
    if !plan.steps.is_empty() {
        lines
            .push(format!("- Write {} straight to the store: {kinds}.", objects(plan.steps.len())));
    }
    lines.extend(plan.steps.iter().filter_map(|step| grant(cluster, step)));
    let unbacked = plan.unbacked(cluster);
    let has_volume = |step: &UndoStep<'_>| {
        step.candidate.needs.iter().any(|(needed, _)| needed.resource == VOLUMES)
            && !unbacked.contains(&step.name)
    };
    for (words, names) in [
        (
            "Of these, the cluster-wide ones are",
            &names(plan, &|step| {
                step.name.namespace.is_empty() && step.name.resource != NAMESPACES
            })[..],
        ),
        (
            "These claims get their volumes back",
            &names(plan, &|step| {
                step.name.resource == CLAIMS && has_volume(step) && step.candidate.edited.is_none()
            }),
        ),
        (
            "Put the deleted account in the place of the blank one",
            &Vec::from_iter(plan.stand_ins.iter().map(|step| step.name)),
        ),
        ("Wait for Kubernetes to finish deleting these", &plan.awaited()),
        ("These have yet to get their Pods", &plan.without_pods),
        ("These have changed since, and stay as they are now", survivors),
    ] {
        if !names.is_empty() {
            lines.push(format!("- {words}: {}.", enumerate(names)));
        }
    }
    lines
}

/// The line about what restarts.
pub fn restart(restart: ControllerRestart) -> String {
    match restart {
        ControllerRestart::Election(time) => format!(
            "- Restart the controller manager, which takes about {} s to exit. With k3s, that restarts the leading server. Pods \
             keep running.",
            time.as_secs()
        ),
        ControllerRestart::K3s => "- Stop k3s for the writes, and start it again. Pods keep running.".to_owned(),
        ControllerRestart::Unavailable => "Warning: the controller manager remembers the deletion, and this command cannot restart it. It \
                                 is safer to stop kube-controller-manager first, and to start it when this command waits for it."
            .to_owned(),
        ControllerRestart::AlreadyStopped => "- Kubernetes is not running, so nothing restarts.".to_owned(),
    }
}

/// Describes an object that grants access. A role or an account does so through the bindings that
/// still name it.
fn grant(cluster: &Cluster<'_>, step: &UndoStep<'_>) -> Option<String> {
    let object = || cluster.object(step.name, step.candidate.put);
    let detail = match step.name.resource.as_str() {
        "rolebindings" | "clusterrolebindings" => {
            let binding = object();
            let subjects = Vec::from_iter(
                items(&binding["subjects"]).iter().map(|subject| text(&subject["name"])),
            );
            format!(
                ", the role {} for {}",
                text(&binding["roleRef"]["name"]),
                subjects.join(" and ")
            )
        }
        "roles" | "clusterroles" | "serviceaccounts" => String::new(),
        "secrets"
            if matches!(
                text(&object()["type"]),
                "kubernetes.io/service-account-token" | "bootstrap.kubernetes.io/token"
            ) =>
        {
            ", a token".to_owned()
        }
        _ => return None,
    };
    Some(format!("- Grant access again: {}{detail}.", step.name))
}

/// The lines about the objects that return, but not certainly as they were.
pub fn warnings(cluster: &Cluster<'_>, plan: &UndoPlan<'_>) -> Vec<String> {
    let mut lines = endangered_volumes(cluster, plan);
    for claim in plan.steps.iter().filter(|step| step.name.resource == CLAIMS) {
        let earlier =
            cluster.past.versions.generations(claim.name).map(|generation| generation.last());
        let own = kept_volume(cluster, claim.name, claim.candidate.put);
        for put in earlier.filter(|put| put.created < claim.candidate.put.created) {
            if let Some(volume) =
                kept_volume(cluster, claim.name, put).filter(|volume| Some(volume) != own.as_ref())
            {
                let command = undo_command(claim.name, put.until, cluster.past.view);
                lines.push(format!(
                    "Warning: {volume} has the files of an earlier {}. For those, first run: {command}",
                    claim.name
                ));
            }
        }
    }
    for (words, names) in [
        (
            "these return as they were before a gap in the history, and lack any change in it",
            plan.outdated.clone(),
        ),
        (
            "the files of these claims are gone with their volumes, so they get new, empty ones",
            plan.emptied(),
        ),
        (
            "the storage driver's volumes of these claims were deleted too, so expect no files",
            plan.unbacked(cluster),
        ),
        (
            "these released volumes get the policy Retain, because a rescued provisioner would delete their files",
            plan.retentions.iter().map(|step| step.name).collect(),
        ),
        (
            "these were in a rollout, and now get the new template on every node, which `kubectl rollout undo` takes back",
            names(plan, &|step| {
                step.name.resource == "daemonsets"
                    && is_rolling_out(&cluster.object(step.name, step.candidate.put))
            }),
        ),
        (
            "these cannot be decrypted here, so their owners are not checked",
            names(plan, &|step| step.candidate.is_opaque),
        ),
        (
            "these get no Pod in the place of one that is terminating on a node that is not ready",
            plan.workloads.iter().copied().filter(|name| blocked_pods(cluster, name) > 0).collect(),
        ),
    ] {
        if !names.is_empty() {
            lines.push(format!("Warning: {words}: {}.", enumerate(&names)));
        }
    }
    lines
}

/// The lines about the objects that do not return, with the next steps.
pub fn omissions(cluster: &Cluster<'_>, plan: &UndoPlan<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    for (refusal, omissions) in &plan.omitted {
        let names = Vec::from_iter(omissions.iter().map(|omission| omission.name));
        lines.push(format!("Warning: left out {}, because {refusal}.", enumerate(&names)));
        let commands = omissions.iter().filter_map(|omission| {
            Some(export_advice(omission.name, omission.exportable_at?, cluster))
        });
        lines.extend(commands.take(MAX_COMMANDS).map(|advice| format!("  {advice}")));
    }
    lines.extend(plan.displaced.iter().flat_map(|(name, put)| exchange(cluster, name, put)));
    lines
}

/// The error for a deleted object of a kind that undo ignores.
pub fn never_returns(deleted: Generation<'_>, cluster: &Cluster<'_>) -> CommandError {
    let name = deleted.name;
    let reason = match name.resource.as_str() {
        "nodes" => {
            "another Node may have its Pod addresses by now. Restart k3s or the kubelet there to register it again, and then set \
             the labels and taints that it had"
        }
        VOLUMES => "its reclaim policy has given up its files",
        _ => "Kubernetes creates such an object again when it needs one",
    };
    failure(format!("{name} was deleted, but undo leaves it out, because {reason}"))
        .unchanged()
        .remedy(export_advice(name, deleted.last().until, cluster))
}

/// One line for each Node that has been absent since a revision after `after`.
pub fn deleted_nodes(cluster: &Cluster<'_>, after: i64) -> Vec<String> {
    let versions = &cluster.past.versions;
    let nodes = versions
        .names_from(Name::cluster_wide("nodes", ""))
        .filter_map(|name| versions.generations(name).last());
    let line = |node: Generation<'_>| {
        let command = undo_command(node.name, node.last().until, cluster.past.view);
        format!(
            "Note: {} was deleted, and cannot be undone. For the next steps, run: {command}",
            node.name
        )
    };
    nodes.filter(|node| node.gone_by > Some(after)).map(line).collect()
}

/// The steps that put a claim or a Secret in the place of its replacement.
fn exchange(cluster: &Cluster<'_>, name: &Name, put: &Version) -> Vec<String> {
    let kubectl = format!("  kubectl -n {}", shell_argument(&name.namespace));
    let mut steps = vec![
        format!("{kubectl} delete {} {}", name.resource, shell_argument(&name.name)),
        format!("  {}", undo_command(name, put.until, cluster.past.view)),
    ];
    let mut lead = format!("Warning: left out {name}, because a new one has its name.");
    if cluster.past.versions.gaps().any(|(last, _)| last == put.until) {
        lead +=
            " The old one's last changes may lie in a gap of the history, and would be missing.";
    }
    if name.resource != CLAIMS {
        return [
            vec![format!("{lead} To give that up, stop any operator that creates it, and run:")],
            steps,
        ]
        .concat();
    }
    let Some(volume) = kept_volume(cluster, name, put) else {
        let claim = shell_argument(&format!("{}/{}", name.namespace, name.name));
        return vec![format!(
            "{lead} No free volume has its files. To list any saved copies, run `{RESTORE} {claim} --dry-run` on their board. With \
             `--at NUMBER` instead, that fills the new volume, or puts the copy beside its files."
        )];
    };
    for (set, current) in cluster
        .past
        .versions
        .existing("statefulsets")
        .filter(|(set, _)| set.namespace == name.namespace)
    {
        let spec = &cluster.object(set, current)["spec"];
        let creates = |template: &Value| {
            name.name.starts_with(&format!("{}-{}-", text(&template["metadata"]["name"]), set.name))
        };
        // With that policy, scaling down would delete the claims of the other replicas.
        if items(&spec["volumeClaimTemplates"]).iter().any(creates)
            && spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] != "Delete"
        {
            let scale = |replicas| {
                format!(
                    "{kubectl} scale statefulset {} --replicas={replicas}",
                    shell_argument(&set.name)
                )
            };
            steps = [vec![scale(0)], steps, vec![scale(spec["replicas"].as_u64().unwrap_or(1))]]
                .concat();
        }
    }
    let is_endangered = cluster.current(&volume).is_some_and(|volume| is_reclaimed(&volume));
    let urgent = if is_endangered {
        format!(" {}.", advice_to_retain(cluster, &volume))
    } else {
        String::new()
    };
    let text = format!(
        "{lead} Its files are in {volume}.{urgent} To give up the new claim and its files, which no Pod may use then, run:"
    );
    [vec![text], steps].concat()
}

/// The volume of a claim that is gone, if that exists and has no other claim.
fn kept_volume(cluster: &Cluster<'_>, name: &Name, put: &Version) -> Option<Name> {
    let claim = cluster.object(name, put);
    let is_free = |volume: Value| {
        is_released(&volume) || volume["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"]
    };
    volume_of(&claim).filter(|volume| cluster.current(volume).is_some_and(is_free))
}

/// The warnings that cannot wait.
pub fn endangered_volumes(cluster: &Cluster<'_>, plan: &UndoPlan<'_>) -> Vec<String> {
    let warning = |volume| {
        format!(
            "Warning: {volume} is about to lose its files. {}.",
            advice_to_retain(cluster, volume)
        )
    };
    plan.endangered.iter().map(warning).collect()
}

fn names<'c>(plan: &UndoPlan<'c>, is_wanted: &dyn Fn(&UndoStep<'_>) -> bool) -> Vec<&'c Name> {
    plan.steps.iter().filter(|step| is_wanted(step)).map(|step| step.name).collect()
}

fn export_advice(name: &Name, revision: i64, cluster: &Cluster<'_>) -> String {
    let mut puts = cluster.past.versions.generations(name).flat_map(|generation| generation.puts);
    let is_hidden = name.resource == "secrets" || puts.any(|put| put.value.is_encrypted);
    let reveal = if is_hidden { " --show-secrets" } else { "" };
    let words = format!(
        "registry get {} --at {revision} --export{reveal}",
        shell_argument(&name.to_string())
    );
    format!("To export it: {}", command(&words, cluster.past.view))
}
