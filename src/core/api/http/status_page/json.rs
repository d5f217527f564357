//! Renders the status as JSON. Ids are in hex.

use serde::Serialize;

use super::MemberStatus;
use crate::api::http::findings::Verdict;
use crate::finding::Finding;
use crate::metrics::DeferredSpan;
use crate::server::Health;
use crate::status::VolumeReport;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status<'a> {
    name: String,
    health: &'static str,
    findings: &'a [Finding],
    failure_tolerance: usize,
    member: String,
    cluster: String,
    leader: String,
    term: u64,
    members: Vec<Member<'a>>,
    errors: Vec<String>,
    warnings: Vec<String>,
    revision: i64,
    keys: usize,
    db_bytes: u64,
    db_in_use_bytes: u64,
    quota_bytes: u64,
    wal_bytes: u64,
    written_seconds: u64,
    written_bytes: u64,
    #[serde(rename = "writtenBytesAYear")]
    written_bytes_per_year: u64,
    device: Option<Device<'a>>,
    writes_by_prefix: Vec<PrefixWrites<'a>>,
    syncs: Vec<SyncBucket<'a>>,
    backups: Option<Backups<'a>>,
    disk_free_bytes: Option<u64>,
    sync_pending_seconds: f64,
    history: History<'a>,
    /// The state of this board's k3s.
    #[serde(skip_serializing_if = "Option::is_none")]
    k3s: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    volumes: Option<&'a VolumeReport>,
}

/// Times are in Unix seconds.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct History<'a> {
    power_cuts: u64,
    last_power_cut: Option<u64>,
    corruptions: u64,
    last_corruption: Option<u64>,
    last_repair: Option<&'a str>,
    last_scrub: Option<u64>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Member<'a> {
    id: String,
    name: &'a str,
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
    is_leader: bool,
    is_learner: bool,
    is_reachable: bool,
    last_contact_seconds: Option<u64>,
    lag_entries: Option<u64>,
    version: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting: Option<Waiting>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Waiting {
    state: &'static str,
    last_index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Device<'a> {
    name: &'a str,
    written_seconds: u64,
    written_bytes: u64,
}

#[derive(Serialize)]
struct PrefixWrites<'a> {
    prefix: &'a str,
    writes: u64,
}

#[derive(Serialize)]
struct SyncBucket<'a> {
    /// The bucket's upper bound. It is a string because the last one is `+Inf`.
    seconds: &'a str,
    count: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Backups<'a> {
    interval_seconds: u64,
    age_seconds: u64,
    revision: Option<i64>,
    failures: u64,
    error: Option<&'a str>,
    destination: &'a str,
    shares_device: bool,
    unsaved_revisions: u64,
    unsaved_seconds: u64,
    /// If not, those two count from the first revision and from the start.
    is_unsaved_known: bool,
    log_interval_seconds: Option<u64>,
    log_error: Option<&'a str>,
    log_deferred: Option<DeferredSpan>,
    is_encrypted: bool,
    recipients: &'a [String],
}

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

fn history(Health { history, integrity, .. }: &Health) -> History<'_> {
    History {
        power_cuts: history.power_cut_count,
        last_power_cut: history.last_power_cut.map(|power_cut| power_cut.time),
        corruptions: integrity.incidents,
        last_corruption: (integrity.incidents > 0).then_some(integrity.last_found),
        last_repair: integrity.last_repair.as_deref(),
        last_scrub: history.last_scrub,
    }
}

pub fn write(status: &MemberStatus) -> String {
    let figures = &status.health.figures;
    let findings = status.findings();
    let hex = |id: u64| format!("{id:x}");
    let members = status.health.members.iter().map(|row| Member {
        id: hex(row.id),
        name: &row.name,
        client_urls: &row.client_urls,
        is_leader: Some(row.id) == status.health.leader,
        is_learner: row.is_learner,
        is_reachable: row.contact.is_reachable(),
        last_contact_seconds: row.contact.has_answered.then_some(row.contact.silence.as_secs()),
        lag_entries: row.contact.lag_entries,
        version: row.contact.version.as_deref(),
        waiting: row
            .contact
            .waiting
            .map(|report| Waiting { state: report.state.name(), last_index: report.last_index }),
    });
    let backups = status.health.backups.as_ref().map(|backups| Backups {
        interval_seconds: backups.interval.as_secs(),
        age_seconds: backups.age.as_secs(),
        revision: backups.revision,
        failures: backups.failures,
        error: backups.error.as_deref(),
        destination: &backups.destination,
        shares_device: backups.shares_device,
        unsaved_revisions: backups.unsaved_revisions,
        unsaved_seconds: backups.unsaved_for.as_secs(),
        is_unsaved_known: backups.revision.is_some() || backups.is_store_empty,
        log_interval_seconds: backups.log.as_ref().map(|log| log.interval.as_secs()),
        log_error: backups.log.as_ref().and_then(|log| log.error.as_deref()),
        log_deferred: backups.deferred,
        is_encrypted: status.health.setup.recipients.is_some(),
        recipients: status.health.setup.recipients.as_deref().unwrap_or_default(),
    });
    let device = status.device.as_ref();
    let device = device.map(|wear| Device {
        name: &wear.name,
        written_seconds: wear.time.as_secs(),
        written_bytes: wear.bytes,
    });
    let json = Status {
        name: status.name(),
        health: Verdict::of(&findings).name(),
        findings: &findings,
        failure_tolerance: status.health.failure_tolerance(),
        member: hex(status.health.own),
        cluster: hex(status.cluster),
        leader: hex(status.health.leader.unwrap_or(0)),
        term: status.term,
        members: members.collect(),
        errors: errors(&status.health),
        warnings: warnings(status),
        revision: figures.store.current,
        keys: figures.store.keys,
        db_bytes: figures.db_bytes,
        db_in_use_bytes: figures.db_in_use_bytes,
        quota_bytes: figures.quota_bytes,
        wal_bytes: figures.wal_bytes,
        written_seconds: status.written().time.as_secs(),
        written_bytes: status.written_bytes(),
        written_bytes_per_year: status.bytes_per_year(),
        device,
        k3s: status.health.figures.k3s.as_ref().map(|k3s| k3s.state.as_str()),
        volumes: status.health.figures.volumes(),
        writes_by_prefix: status
            .written()
            .writes
            .iter()
            .map(|(prefix, count)| PrefixWrites { prefix, writes: *count })
            .collect(),
        syncs: status
            .syncs
            .iter()
            .map(|(bound, count)| SyncBucket { seconds: bound, count: *count })
            .collect(),
        backups,
        disk_free_bytes: figures.disk.as_ref().map(|disk| disk.free_bytes),
        sync_pending_seconds: status.health.sync_pending.as_secs_f64(),
        history: history(&status.health),
    };
    crate::escape::json(&crate::json::to_string(&json)) + "\n"
}
