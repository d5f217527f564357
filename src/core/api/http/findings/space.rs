//! Checks the quota, the disk's free space, the limits on memory and connections, and the NOSPACE
//! alarm.
//!
//! The sizes of key prefixes include old revisions. Namespaces and keys are shown only to
//! callers with read permission on them.

use std::time::Duration;

use super::Severity::{Critical, Note, Warning};
use super::{Finding, FindingId, client_command, shell_word, span};
use crate::go::format_bytes;
use crate::pb::etcdserverpb::AlarmType;
use crate::server::Health;

/// How long the status mentions that the connection limit was reached.
const CONNECTION_NOTE_TTL: Duration = Duration::from_hours(24);
/// Most key prefixes that a finding names.
const PREFIXES: usize = 3;
/// The share of old revisions, in percent, from which a compaction is the remedy.
const MIN_HISTORY_PERCENT: u64 = 10;
/// The fewest bytes that are worth naming as the cause of a low disk.
const MIN_CAUSE_BYTES: u64 = 16 << 20;
/// A cause of a low disk is named only if it takes at least one part in this many of the disk.
const MIN_CAUSE_SHARE: u64 = 100;
/// The free space that a defragmentation needs besides the bytes in use, rounded up.
const DEFRAG_MARGIN_BYTES: u64 = 2 << 20;
/// A full member that lags for this long has been left behind by a quorum with space.
const LEFT_BEHIND_AFTER: Duration = Duration::from_secs(5);
/// The use of the quota, in percent, below which the NOSPACE alarm would not return at once.
const DISARM_BELOW_PERCENT: u64 = 90;

pub fn quota(health: &Health) -> Vec<Finding> {
    let figures = &health.figures;
    if !figures.is_near_quota() {
        return Vec::new();
    }
    let (advice, command) = shrink(health, "raise --quota-backend-bytes");
    let quota = format_bytes(figures.quota_bytes);
    let message = format!(
        "The store uses {}% of its quota of {quota}{}: {advice}.",
        figures.quota_percent(),
        largest(health)
    );
    vec![Finding::new(FindingId::Quota, message).run(command)]
}

pub fn memory(health: &Health) -> Vec<Finding> {
    if !health.figures.is_memory_full {
        return Vec::new();
    }
    let (advice, command) = shrink(health, "raise --memory-limit");
    let message = format!(
        "Writes fail because the key index has outgrown the memory limit{}: {advice}.",
        largest(health)
    );
    vec![Finding::new(FindingId::MemoryLimit, message).run(command)]
}

pub fn connections(health: &Health) -> Vec<Finding> {
    let Some(wait) = health.connection_wait.filter(|wait| wait.age < CONNECTION_NOTE_TTL) else {
        return Vec::new();
    };
    let (severity, problem) = if wait.is_current() {
        (Warning, "New clients have to wait".to_owned())
    } else {
        (Note, format!("New clients had to wait {} ago", span(wait.age)))
    };
    let message = format!(
        "{problem}, at the limit of {} connections: stop the client that opens so many, or raise --memory-limit.",
        wait.limit
    );
    let command = "sudo ss -tnp state established".to_owned();
    vec![Finding::new(FindingId::ConnectionLimit, message).with_severity(severity).run(command)]
}

pub fn disk(health: &Health) -> Vec<Finding> {
    let figures = &health.figures;
    if !figures.is_disk_low() {
        return Vec::new();
    }
    let (severity, state) = match &figures.disk {
        Some(disk) if !figures.is_disk_full => (
            Warning,
            format!(
                "The disk of {} has only {} free",
                disk.dir.display(),
                format_bytes(disk.free_bytes)
            ),
        ),
        _ => (Critical, "This member cannot store writes because its disk is full".to_owned()),
    };
    let used = format_bytes(figures.db_bytes + figures.wal_bytes);
    let (advice, command) = free_disk(health);
    let message = format!("{state}, and the store takes {used}{}: {advice}.", largest(health));
    vec![Finding::new(FindingId::DiskSpace, message).with_severity(severity).run(command)]
}

/// The advice and the command for a low disk. Remedies that lose nothing come first, and deleting
/// keys comes last.
fn free_disk(health: &Health) -> (String, Option<String>) {
    let figures = &health.figures;
    let Some(disk) = &figures.disk else {
        return ("delete other files, or grow the volume".to_owned(), None);
    };
    let matters = |bytes: u64| bytes >= MIN_CAUSE_BYTES.max(disk.total_bytes / MIN_CAUSE_SHARE);
    let in_use = figures.db_in_use_bytes;
    let free_pages = figures.db_bytes.saturating_sub(in_use);
    let lacking = (in_use + DEFRAG_MARGIN_BYTES).saturating_sub(disk.free_bytes);
    if matters(free_pages) && lacking == 0 {
        return (
            format!("defragment it, which returns {}", format_bytes(free_pages)),
            Some(client_command(health, "defrag")),
        );
    }
    let kept_bytes = figures.kept_files.iter().map(|kept| kept.bytes).sum();
    if let Some(largest) = figures.kept_files.first()
        && matters(kept_bytes)
    {
        let kind = if largest.is_backups { "the backups in" } else { "the old store" };
        let advice = format!(
            "Bramble keeps {} of earlier data here, so move {kind} {} to another disk",
            format_bytes(kept_bytes),
            largest.path.display()
        );
        let paths: Option<Vec<String>> =
            figures.kept_files.iter().map(|kept| shell_word(&kept.path)).collect();
        return (advice, paths.map(|paths| format!("sudo du -shH {}", paths.join(" "))));
    }
    let show_disk = shell_word(&disk.dir).map(|dir| format!("sudo df -h {dir}"));
    if figures.is_disk_full
        && health
            .members
            .iter()
            .any(|member| member.id == health.own && member.contact.lag_time >= LEFT_BEHIND_AFTER)
    {
        let advice = "it has fallen behind and applies no deletions, so delete other files or grow the volume until a copy of the \
                      other members' store fits with 100 MB to spare";
        return (advice.to_owned(), show_disk);
    }
    let other_bytes =
        disk.total_bytes.saturating_sub(disk.free_bytes + figures.db_bytes + figures.wal_bytes);
    let history_percent = health.usage.as_ref().map_or(0, |usage| usage.history_percent);
    if matters(in_use) && in_use > other_bytes
        || history_percent >= MIN_HISTORY_PERCENT && matters(in_use / 100 * history_percent)
    {
        return shrink(health, "grow the volume");
    }
    let advice = if matters(free_pages) {
        format!(
            "delete {} of other files, so that a defragmentation can return {}",
            format_bytes(lacking),
            format_bytes(free_pages)
        )
    } else if health.setup.is_service {
        // The service's sandbox hides the old stores from the server.
        "delete other files, such as any old store in /var/lib/private/bramble.old-*, or grow the volume".to_owned()
    } else {
        "delete other files, or grow the volume".to_owned()
    };
    (advice, show_disk)
}

pub fn filling(health: &Health) -> Vec<Finding> {
    let Some(filling) = &health.figures.filling else { return Vec::new() };
    let message = format!(
        "The store grows by {} a minute, and will fill its {} in about {}: stop the client that writes {}.",
        format_bytes(filling.bytes_per_sec * 60),
        filling.limit,
        span(filling.time_left),
        filling.writer.as_deref().unwrap_or("the most")
    );
    let may_be_kubernetes =
        filling.writer.as_ref().is_none_or(|writer| writer.starts_with("/registry/"));
    vec![
        Finding::new(FindingId::StoreFilling, message)
            .run(may_be_kubernetes.then(|| client_command(health, "registry top"))),
    ]
}

pub fn no_space_alarm(health: &Health) -> Vec<Finding> {
    let is_raised = |kind: AlarmType| health.alarms.iter().any(|alarm| alarm.alarm() == kind);
    if !is_raised(AlarmType::Nospace) {
        return Vec::new();
    }
    let (advice, command) = if health.figures.quota_percent() >= DISARM_BELOW_PERCENT {
        let (_, command) = shrink(health, "raise --quota-backend-bytes");
        ("free some of the quota first", command)
    } else if is_raised(AlarmType::Corrupt) {
        // `alarm disarm` clears all alarms.
        ("resolve the CORRUPT alarm first", None)
    } else {
        (
            "this member has space again, so clear the alarm",
            Some(client_command(health, "alarm disarm")),
        )
    };
    vec![
        Finding::new(
            FindingId::AlarmNospace,
            format!("Writes fail because of the NOSPACE alarm: {advice}."),
        )
        .run(command),
    ]
}

/// The advice and the command for a store that is too large. `alternative` says how to give it more
/// space.
fn shrink(health: &Health, alternative: &str) -> (String, Option<String>) {
    let usage = health.usage.as_ref();
    if let Some(percent) =
        usage.map(|usage| usage.history_percent).filter(|percent| *percent >= MIN_HISTORY_PERCENT)
    {
        let arguments = format!("compaction --physical {}", health.figures.store.current);
        return (
            format!("discard the old revisions, which are about {percent}% of it"),
            Some(client_command(health, &arguments)),
        );
    }
    let may_be_kubernetes = usage.is_none_or(|usage| {
        usage.prefixes.iter().any(|(prefix, _)| prefix.starts_with("/registry/"))
    });
    let command = may_be_kubernetes.then(|| client_command(health, "registry ls"));
    let largest = usage.and_then(|usage| usage.largest_directory.as_ref());
    let hint = largest.map(|(directory, bytes)| {
        format!(", starting with {} of {}", format_bytes(*bytes), describe(directory))
    });
    (
        format!(
            "delete the keys that you do not need{}, or {alternative}",
            hint.unwrap_or_default()
        ),
        command,
    )
}

/// Names the keys in `directory`, as a resource and a namespace if they are Kubernetes's.
fn describe(directory: &str) -> String {
    match directory
        .strip_prefix("/registry/")
        .unwrap_or_default()
        .split_terminator('/')
        .collect::<Vec<_>>()[..]
    {
        [group, resource, namespace] if group.contains('.') => {
            format!("{resource}.{group} in namespace {namespace}")
        }
        [resource, namespace] if !resource.contains('.') => {
            format!("{resource} in namespace {namespace}")
        }
        _ => format!("keys under {directory}"),
    }
}

/// A parenthesis with the largest key prefixes, if they are known.
fn largest(health: &Health) -> String {
    let prefixes = health
        .usage
        .iter()
        .flat_map(|usage| &usage.prefixes)
        .filter(|(_, bytes)| *bytes > 0)
        .take(PREFIXES);
    let describe = |(prefix, bytes): &(String, u64)| {
        format!(
            "{} in {}",
            format_bytes(*bytes),
            if prefix.is_empty() { "other keys" } else { prefix }
        )
    };
    let parts: Vec<String> = prefixes.map(describe).collect();
    if parts.is_empty() { String::new() } else { format!(" (about {})", parts.join(", ")) }
}
