//! Checks the data's integrity and the means that protect it: scrubs, backups and certificates.

use std::time::Duration;

use super::Severity::{Critical, Note, Warning};
use super::{
    AT_THE_FOLDERS, Finding, FindingId, backup_command, client_command, log_command, span,
};
use crate::metrics::BackupStatus;
use crate::net::tls::Expiry;
use crate::pb::etcdserverpb::{AlarmMember, AlarmType};
use crate::server::Health;
use crate::time_text::rfc3339;

/// How long a single repaired corruption is a warning before it becomes a note, in seconds.
const FRESH_REPAIR_SECS: u64 = 24 * 3600;
/// Time that a backup may take beyond two intervals, which matters only if they are short.
const BACKUP_GRACE: Duration = Duration::from_secs(5);
/// Time that the backup log may lag beyond two intervals, as when it waits for a full backup.
const LOG_GRACE: Duration = Duration::from_mins(1);

pub fn corruption(health: &Health) -> Vec<Finding> {
    let integrity = &health.integrity;
    let unrepaired = |error| {
        Finding::new(FindingId::Corruption, format!("This member's data is in doubt: {error}."))
    };
    let repaired = integrity.warning.as_ref().map(|warning| {
        let is_fresh = health.now.abs_diff(integrity.last_found) < FRESH_REPAIR_SECS;
        let severity = if is_fresh || integrity.recent_repairs > 1 { Warning } else { Note };
        Finding::new(FindingId::CorruptionRepaired, format!("On this member, {warning}."))
            .with_severity(severity)
    });
    let incomparable = health.members.iter().filter(|member| integrity.incomparable.contains(&member.id)).map(|member| {
        let message = format!(
            "This member's data could not be compared with that of member {} in several checks: one of them lags, or they have \
             diverged.",
            member.label()
        );
        Finding::new(FindingId::HashesIncomparable, message).run(client_command(health, "endpoint hashkv --cluster"))
    });
    let own = integrity
        .errors
        .iter()
        .map(unrepaired)
        .chain(repaired)
        .map(|finding| finding.run(log_command(health)));
    own.chain(incomparable).collect()
}

/// `alarm disarm` clears all alarms, so it is printed only once every suspect member has left.
pub fn corrupt_alarms(health: &Health) -> Vec<Finding> {
    let alarms = || health.alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt);
    let suspect = |alarm: &AlarmMember| match alarm.member_id {
        // No majority agreed on a hash.
        0 => (health.members.len() > 1).then(|| "an unknown member".to_owned()),
        id => health
            .members
            .iter()
            .find(|member| member.id == id)
            .map(|member| format!("member {}", member.label())),
    };
    let suspects: Vec<String> = alarms().filter_map(suspect).collect();
    let advice = match suspects.join(" and ") {
        _ if alarms().next().is_none() => return Vec::new(),
        none if none.is_empty() => "a former member: clear it".to_owned(),
        names => format!(
            "{names}: compare the members' hashes, replace the one that differs, and then clear the alarm"
        ),
    };
    let arguments = if suspects.is_empty() { "alarm disarm" } else { "endpoint hashkv --cluster" };
    let message = format!("Requests fail because of a CORRUPT alarm for {advice}.");
    vec![Finding::new(FindingId::AlarmCorrupt, message).run(client_command(health, arguments))]
}

pub fn scrub(health: &Health) -> Vec<Finding> {
    let finding = |error| {
        let message = format!(
            "The last self-test of the stored data could not run, so corruption may go unnoticed until one does: {error}."
        );
        Finding::new(FindingId::ScrubFailing, message).run(log_command(health))
    };
    health.scrub_error.iter().map(finding).collect()
}

pub fn backups(health: &Health) -> Vec<Finding> {
    let command = |arguments: &str| backup_command(health, arguments);
    let Some(backups) = &health.backups else {
        let advice = if health.setup.is_service {
            "turn them on"
        } else {
            "set --backup-dir or --backup-url"
        };
        let finding = Finding::new(
            FindingId::BackupsOff,
            format!("Scheduled backups are off: {advice} if this data matters."),
        );
        return vec![finding.run(command(" /var/lib/bramble-backups"))];
    };
    let failing = backups.error.as_ref().map(|error| {
        Finding::new(
            FindingId::BackupFailing,
            format!("The last scheduled backup failed: {error}."),
        )
        .run(command(""))
    });
    // A failure of the full backup has the same cause.
    let lag = if failing.is_some() { None } else { lagging_log(backups) };
    let old = old_backup(backups).into_iter().chain(lag).map(|finding| finding.run(command("")));
    let incomplete = |warning| {
        Finding::new(FindingId::BackupAttention, format!("The backups need attention: {warning}."))
    };
    let defects = [
        (FindingId::BackupVolatile, &backups.volatile),
        (FindingId::BackupReadable, &backups.readable),
    ];
    let unfit = defects.into_iter().filter_map(|(id, defect)| {
        let message = format!(
            "The backups are not safe, because {}. The next backup checks that again.",
            defect.as_ref()?
        );
        Some(Finding::new(id, message).run(command("")))
    });
    failing
        .into_iter()
        .chain(old)
        .chain(unfit)
        .chain(backups.warnings.iter().map(incomplete))
        .collect()
}

fn lagging_log(backups: &BackupStatus) -> Option<Finding> {
    let log = backups.log.as_ref()?;
    let is_late = backups.unsaved_revisions > 0
        && log.lag > log.interval.saturating_mul(2).saturating_add(LOG_GRACE);
    let cause = log
        .error
        .as_deref()
        .or(is_late.then_some("it waits for its destination, or for a full backup"))?;
    let bound = if backups.is_loss_unknown() { "at least " } else { "" };
    Some(Finding::new(
        FindingId::BackupLogBehind,
        format!("The backup log is {bound}{} behind: {cause}.", span(log.lag)),
    ))
}

fn old_backup(backups: &BackupStatus) -> Option<Finding> {
    let is_old = !backups.is_store_empty
        && backups.age > backups.interval.saturating_mul(2).saturating_add(BACKUP_GRACE);
    let message = format!(
        "No backup has succeeded for {}, although one is due every {}.",
        span(backups.age),
        span(backups.interval)
    );
    is_old.then(|| Finding::new(FindingId::BackupOld, message))
}

pub fn certificates(health: &Health) -> Vec<Finding> {
    let now = health.now.cast_signed();
    let advice = if health.setup.is_managed {
        AT_THE_FOLDERS
    } else {
        "renew it, or remove it if it is unused"
    };
    let finding = |expiry: &Expiry| {
        let (severity, verb) =
            if expiry.has_passed(now) { (Critical, "expired") } else { (Warning, "expires") };
        let message = format!(
            "The certificate \"{}\" in {} {verb} at {}: {advice}.",
            expiry.subject,
            expiry.file,
            rfc3339(expiry.not_after)
        );
        Finding::new(FindingId::CertificateExpiry, message)
            .with_severity(severity)
            .run(health.setup.is_managed.then(|| "bramble cluster renew --ssh".into()))
    };
    health.certificates.iter().filter(|expiry| expiry.is_near(now)).map(finding).collect()
}
