//! Renders the status as JSON. Ids are in hex.

use serde::Serialize;

use super::MemberStatus;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status<'a> {
    name: String,
    member: String,
    cluster: String,
    leader: String,
    term: u64,
    members: Vec<Member<'a>>,
    errors: &'a [String],
    warnings: &'a [String],
    revision: i64,
    keys: u64,
    db_bytes: u64,
    db_in_use_bytes: u64,
    quota_bytes: u64,
    wal_bytes: u64,
    written_seconds: u64,
    written_bytes: u64,
    #[serde(rename = "writtenBytesAYear")]
    written_bytes_per_year: u64,
    device: Option<Device<'a>>,
    advice: &'a [String],
    writes_by_prefix: Vec<PrefixWrites<'a>>,
    syncs: Vec<SyncBucket<'a>>,
    backups: Option<Backups<'a>>,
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
}

pub fn write(status: &MemberStatus) -> String {
    let hex = |id: u64| format!("{id:x}");
    let members = status.members.iter().map(|row| Member {
        id: hex(row.id),
        name: &row.name,
        client_urls: &row.urls,
        is_leader: row.id == status.leader,
        is_learner: row.is_learner,
    });
    let backups = status.backups.as_ref().map(|backups| Backups {
        interval_seconds: backups.interval.as_secs(),
        age_seconds: backups.age.as_secs(),
        revision: backups.revision,
        failures: backups.failures,
        error: backups.error.as_deref(),
        destination: &backups.destination,
        shares_device: backups.shares_device,
    });
    let device = status.device.as_ref();
    let device = device.map(|wear| Device { name: &wear.name, written_seconds: wear.time.as_secs(), written_bytes: wear.bytes });
    let advice = status.advice();
    let json = Status {
        name: status.name(),
        member: hex(status.member),
        cluster: hex(status.cluster),
        leader: hex(status.leader),
        term: status.term,
        members: members.collect(),
        errors: &status.errors,
        warnings: &status.warnings,
        revision: status.revision,
        keys: status.keys,
        db_bytes: status.db_bytes,
        db_in_use_bytes: status.db_in_use_bytes,
        quota_bytes: status.quota_bytes,
        wal_bytes: status.wal_bytes,
        written_seconds: status.written.time.as_secs(),
        written_bytes: status.written_bytes(),
        written_bytes_per_year: status.bytes_per_year(),
        device,
        advice: advice.as_slice(),
        writes_by_prefix: status.written.writes.iter().map(|(prefix, count)| PrefixWrites { prefix, writes: *count }).collect(),
        syncs: status.syncs.iter().map(|(bound, count)| SyncBucket { seconds: bound, count: *count }).collect(),
        backups,
    };
    crate::escape::json(&crate::json::to_string(&json)) + "\n"
}
