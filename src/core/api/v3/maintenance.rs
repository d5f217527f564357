//! `etcdserverpb.Maintenance`.

use std::time::Instant;

use prost::Message;

use super::{Api, encode};
use crate::api::STORAGE_VERSION;
use crate::api::context::RequestContext;
use crate::api::methods::Permission;
use crate::config::ETCD_VERSION;
use crate::error::Error;
use crate::grpc::{Code, Status};
use crate::host::{crc32c, disk_reads};
use crate::metrics;
use crate::mvcc::HashKv;
use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::downgrade_request::DowngradeAction;
use crate::pb::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse,
};
use crate::raft::MemberId;
use crate::rpc::service::UnaryResponse;

/// `Status`. Works without a leader.
pub async fn status(
    api: &Api,
    _ctx: &RequestContext<'_>,
    _: StatusRequest,
) -> Result<UnaryResponse, Status> {
    let server = api.server.clone();
    let status = if server.may_leave_service() {
        disk_reads::spawn(move || server.status()).await
    } else {
        server.status()
    }?;
    Ok(encode::message(&StatusResponse {
        header: Some(api.current_header()),
        version: ETCD_VERSION.to_owned(),
        db_size: as_signed(status.db_bytes),
        leader: status.leader.map_or(0, |leader| leader.0),
        raft_index: status.committed.0,
        raft_term: status.term.0,
        raft_applied_index: status.applied.0,
        errors: status.errors,
        db_size_in_use: as_signed(status.db_in_use_bytes),
        is_learner: status.learner,
        storage_version: STORAGE_VERSION.to_owned(),
        db_size_quota: if status.quota_bytes == 0 { -1 } else { as_signed(status.quota_bytes) },
        downgrade_info: Some(DowngradeInfo::default()),
    }))
}

fn as_signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// `Alarm`. An unknown action, on which etcd crashes, is rejected. An unknown alarm type cannot be
/// raised, and matches nothing when listing or clearing.
pub async fn alarm(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: AlarmRequest,
) -> Result<UnaryResponse, Status> {
    if request.action != AlarmAction::Get as i32 {
        api.authorize(ctx, Permission::Root).await?;
    }
    let Ok(action) = AlarmAction::try_from(request.action) else {
        return Err(Error::UnknownAlarmAction.into());
    };
    let known_type = AlarmType::try_from(request.alarm).is_ok();
    let alarms = match action {
        AlarmAction::Activate if !known_type => return Err(Error::UnknownAlarmAction.into()),
        _ if !known_type => Vec::new(),
        _ => api.server.alarm_as(&api.identify(ctx).await?, request).await?,
    };
    Ok(encode::message(&AlarmResponse { header: Some(api.current_header()), alarms }))
}

/// `Defragment`. The response has no header, as in etcd.
pub async fn defragment(
    api: &Api,
    _ctx: &RequestContext<'_>,
    _: DefragmentRequest,
) -> Result<UnaryResponse, Status> {
    api.server.defragment().await?;
    Ok(encode::message(&DefragmentResponse::default()))
}

/// `Hash`: hashes the keys, users and roles. Members differ in how much compacted history they have
/// removed, so only hashes from the same member are comparable.
pub async fn hash(
    api: &Api,
    _ctx: &RequestContext<'_>,
    _: HashRequest,
) -> Result<UnaryResponse, Status> {
    let hashed = hash_history(api, 0, &metrics::HASH).await?;
    let auth = api.server.read_auth(|auth| {
        if auth.is_used() { auth.to_stored().encode_to_vec() } else { Vec::new() }
    });
    let hash = crc32c::crc32c_append(hashed.hash, &auth);
    Ok(encode::message(&HashResponse { header: Some(api.server.header(hashed.current)), hash }))
}

/// `HashKV`: hashes the history up to a revision. Members with the same compaction revision agree
/// on it.
pub async fn hash_kv(
    api: &Api,
    _ctx: &RequestContext<'_>,
    request: HashKvRequest,
) -> Result<UnaryResponse, Status> {
    let hashed = hash_history(api, request.revision, &metrics::HASH_REV).await?;
    Ok(encode::message(&HashKvResponse {
        header: Some(api.server.header(hashed.current)),
        hash: hashed.hash,
        compact_revision: hashed.compact_revision,
        hash_revision: hashed.revision,
    }))
}

/// Hashes on the blocking pool, because it reads the whole store.
async fn hash_history(
    api: &Api,
    revision: i64,
    took: &'static metrics::Histogram,
) -> Result<HashKv, Error> {
    let server = api.server.clone();
    smol::unblock(move || {
        let start = Instant::now();
        let hashed = server.hash_kv(revision)?;
        took.observe(start.elapsed());
        Ok(hashed)
    })
    .await
}

/// `MoveLeader`. The response has no header, as in etcd.
pub async fn move_leader(
    api: &Api,
    _ctx: &RequestContext<'_>,
    request: MoveLeaderRequest,
) -> Result<UnaryResponse, Status> {
    api.server.move_leader(Some(MemberId(request.target_id))).await?;
    Ok(encode::message(&MoveLeaderResponse::default()))
}

/// `Downgrade`. Validation behaves as in etcd, and cancelling does nothing. Enabling fails, because
/// the target is an older version of etcd, whose protocol and storage format Bramble does not
/// implement.
pub async fn downgrade(
    api: &Api,
    _ctx: &RequestContext<'_>,
    request: DowngradeRequest,
) -> Result<UnaryResponse, Status> {
    let action = DowngradeAction::try_from(request.action)
        .map_err(|_| Status::new(Code::Unknown, "etcdserver: unknown method"))?;
    let target = match action {
        DowngradeAction::Cancel => None,
        DowngradeAction::Validate | DowngradeAction::Enable => {
            Some(MinorVersion::parse(&request.version).ok_or_else(|| {
                Status::new(
                    Code::InvalidArgument,
                    "etcdserver: wrong downgrade target version format",
                )
            })?)
        }
    };
    let cluster =
        api.server.cluster_version().as_deref().and_then(MinorVersion::parse).ok_or_else(|| {
            Status::new(
                Code::FailedPrecondition,
                "etcdserver: cluster version not found during downgrade",
            )
        })?;
    if target.is_some_and(|target| Some(target) != cluster.before()) {
        return Err(Status::new(
            Code::InvalidArgument,
            "etcdserver: invalid downgrade target version",
        ));
    }
    if action == DowngradeAction::Enable {
        let text =
            "bramble: a downgrade is not supported: no older version of bramble reads this data";
        return Err(Status::new(Code::Unimplemented, text));
    }
    let version = format!("{}.{}", cluster.major, cluster.minor);
    Ok(encode::message(&DowngradeResponse { header: Some(api.current_header()), version }))
}

/// A `major.minor` version, which is the precision of a cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MinorVersion {
    major: i64,
    minor: i64,
}

impl MinorVersion {
    /// Parses `major.minor`, or `major.minor.patch` with optional pre-release and build metadata.
    fn parse(text: &str) -> Option<MinorVersion> {
        MinorVersion::of_semver(text).or_else(|| MinorVersion::of_semver(&format!("{text}.0")))
    }

    fn of_semver(text: &str) -> Option<MinorVersion> {
        let (text, metadata) = text.split_once('+').unwrap_or((text, ""));
        let (text, prerelease) = text.split_once('-').unwrap_or((text, ""));
        if ![metadata, prerelease].into_iter().all(is_identifier) {
            return None;
        }
        let mut numbers = text.splitn(3, '.');
        let mut number = || numbers.next()?.parse::<i64>().ok();
        let major = number()?;
        let minor = number()?;
        let _patch = number()?;
        Some(MinorVersion { major, minor })
    }

    /// The previous minor version, which is the only valid downgrade target.
    fn before(self) -> Option<MinorVersion> {
        Some(MinorVersion { minor: self.minor.checked_sub(1)?, ..self })
    }
}

/// Whether `text` is empty or a dot-separated list of semver identifiers.
fn is_identifier(text: &str) -> bool {
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    text.is_empty() || text.split('.').all(is_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_parse_as_in_etcd() {
        let minor = Some(MinorVersion { major: 3, minor: 6 });
        for text in ["3.6", "3.6.0", "3.6.1-rc", "3.06", "03.6", "3.6.0+build.5", "3.6.0-rc.1+x"] {
            assert_eq!(MinorVersion::parse(text), minor, "{text}");
        }
        for text in
            ["", "3", "abc", "3.6-alpha", "3.6.", "3.6.0-rc_1", "3.6.0-a..b", "3.6.0.0", "v3.6"]
        {
            assert_eq!(MinorVersion::parse(text), None, "{text}");
        }
    }
}
