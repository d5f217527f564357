//! Renders the status as JSON, in the form of [`Status`].

use super::MemberStatus;
use crate::api::http::findings::Verdict;
use crate::server::Health;
use crate::status::{Backups, Device, History, Member, PrefixWrites, Status, SyncBucket, Waiting};

/// The problems that make the member unhealthy, for the field `errors`.
fn errors(health: &Health) -> Vec<String> {
    let backup = health
        .backups
        .iter()
        .flat_map(|backups| &backups.error)
        .map(|error| format!("scheduled backup failed: {error}"));
    health
        .figures
        .errors
        .iter()
        .cloned()
        .chain(backup)
        .chain(health.integrity.errors.clone())
        .collect()
}

/// The other problems, for the field `warnings`.
fn warnings(status: &MemberStatus) -> Vec<String> {
    let backups = status.health.backups.iter().flat_map(|backups| &backups.warnings);
    status
        .health
        .integrity
        .warning
        .iter()
        .chain(&status.expiry_warnings)
        .chain(backups)
        .cloned()
        .collect()
}

fn history(Health { history, integrity, .. }: &Health) -> History {
    History {
        power_cuts: history.power_cut_count,
        last_power_cut: history.last_power_cut.map(|power_cut| power_cut.time),
        corruptions: integrity.incidents,
        last_corruption: (integrity.incidents > 0).then_some(integrity.last_found),
        last_repair: integrity.last_repair.clone(),
        last_scrub: history.last_scrub,
    }
}

pub fn write(status: &MemberStatus) -> String {
    let figures = &status.health.figures;
    let findings = status.findings();
    let hex = |id: u64| format!("{id:x}");
    let members = status.health.members.iter().map(|row| Member {
        id: hex(row.id),
        name: row.name.clone(),
        client_urls: row.client_urls.clone(),
        is_leader: Some(row.id) == status.health.leader,
        is_learner: row.is_learner,
        is_reachable: row.contact.is_reachable(),
        last_contact_seconds: row.contact.has_answered.then_some(row.contact.silence.as_secs()),
        lag_entries: row.contact.lag_entries,
        version: row.contact.version.clone(),
        waiting: row.contact.waiting.map(|report| Waiting {
            state: report.state.name().to_owned(),
            last_index: report.last_index,
        }),
    });
    let backups = status.health.backups.as_ref().map(|backups| Backups {
        interval_seconds: backups.interval.as_secs(),
        age_seconds: backups.age.as_secs(),
        revision: backups.revision,
        failures: backups.failures,
        error: backups.error.clone(),
        destination: backups.destination.clone(),
        shares_device: backups.shares_device,
        unsaved_revisions: backups.unsaved_revisions,
        unsaved_seconds: backups.unsaved_for.as_secs(),
        is_unsaved_known: backups.revision.is_some() || backups.is_store_empty,
        log_interval_seconds: backups.log.as_ref().map(|log| log.interval.as_secs()),
        log_error: backups.log.as_ref().and_then(|log| log.error.clone()),
        log_deferred: backups.deferred,
        is_encrypted: status.health.setup.recipients.is_some(),
        recipients: status.health.setup.recipients.clone().unwrap_or_default(),
    });
    let device = status.device.as_ref();
    let device = device.map(|wear| Device {
        name: wear.name.clone(),
        written_seconds: wear.time.as_secs(),
        written_bytes: wear.bytes,
    });
    let json = Status {
        name: status.name(),
        health: Verdict::of(&findings).name().to_owned(),
        findings: Some(findings),
        failure_tolerance: status.health.failure_tolerance(),
        member: hex(status.health.own),
        cluster: hex(status.cluster),
        leader: hex(status.health.leader.unwrap_or(0)),
        term: status.term,
        members: members.collect(),
        errors: errors(&status.health),
        warnings: warnings(status),
        revision: figures.store.current,
        keys: figures.store.keys as u64,
        db_bytes: figures.db_bytes,
        db_in_use_bytes: figures.db_in_use_bytes,
        quota_bytes: figures.quota_bytes,
        wal_bytes: figures.wal_bytes,
        written_seconds: status.written().time.as_secs(),
        written_bytes: status.written_bytes(),
        written_bytes_per_year: status.bytes_per_year(),
        device,
        k3s: status.health.figures.k3s.as_ref().map(|k3s| k3s.state.clone()),
        volumes: status.health.figures.volumes().cloned(),
        writes_by_prefix: status
            .written()
            .writes
            .iter()
            .map(|(prefix, count)| PrefixWrites { prefix: prefix.clone(), writes: *count })
            .collect(),
        syncs: status
            .syncs
            .iter()
            .map(|(bound, count)| SyncBucket { seconds: bound.clone(), count: *count })
            .collect(),
        backups,
        disk_free_bytes: figures.disk.as_ref().map(|disk| disk.free_bytes),
        sync_pending_seconds: status.health.sync_pending.as_secs_f64(),
        history: history(&status.health),
    };
    crate::escape::json(&crate::json::to_string(&json)) + "\n"
}
