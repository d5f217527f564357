//! The `json` format. The types mirror the Go structs that etcdctl encodes: the same field names,
//! field order and `omitempty` tags.

use bramble_core::backup::SnapshotStatus;
use bramble_core::json::Base64;
use bramble_core::pb::etcdserverpb::response_op::Response;
use bramble_core::pb::{etcdserverpb as pb, mvccpb};
use serde::{Serialize, Serializer};

/// Declares structs whose fields are all omitted at their zero value, like Go's `omitempty`.
macro_rules! omitempty {
    ($($(#[$attribute:meta])* $visibility:vis struct $name:ident $(<$lifetime:lifetime>)? {
        $($(#[$field_attribute:meta])* $field:ident: $type:ty,)*
    })*) => {$(
        #[derive(PartialEq, Serialize)]
        $(#[$attribute])*
        $visibility struct $name $(<$lifetime>)? {
            $(#[serde(skip_serializing_if = "is_zero")] $(#[$field_attribute])* $field: $type,)*
        }
    )*};
}

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Converts each pair only as it is written, because a range may have very many.
#[derive(Default, PartialEq)]
struct KeyValues<'a>(&'a [mvccpb::KeyValue]);

impl Serialize for KeyValues<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(key_value))
    }
}

/// A cluster or member id. Only the `member` commands print it as a string under `--hex`.
#[derive(PartialEq, Serialize)]
#[serde(untagged)]
enum Id {
    Number(u64),
    Hex(String),
}

impl Id {
    fn new(id: u64, hex: bool) -> Id {
        if hex { Id::Hex(format!("{id:x}")) } else { Id::Number(id) }
    }
}

impl Default for Id {
    fn default() -> Id {
        Id::Number(0)
    }
}

omitempty! {
    struct Header {
        cluster_id: Id,
        member_id: Id,
        revision: i64,
        raft_term: u64,
    }

    struct HeaderOnly {
        header: Option<Header>,
    }

    struct KeyValue<'a> {
        key: Base64<'a>,
        create_revision: i64,
        mod_revision: i64,
        version: i64,
        value: Base64<'a>,
        lease: i64,
    }

    pub struct Range<'a> {
        header: Option<Header>,
        kvs: KeyValues<'a>,
        more: bool,
        count: i64,
    }

    pub struct Put<'a> {
        header: Option<Header>,
        prev_kv: Option<KeyValue<'a>>,
    }

    pub struct DeleteRange<'a> {
        header: Option<Header>,
        deleted: i64,
        prev_kvs: KeyValues<'a>,
    }

    pub struct Txn<'a> {
        header: Option<Header>,
        succeeded: bool,
        responses: Vec<TxnOp<'a>>,
    }

    struct Event<'a> {
        r#type: i32,
        kv: Option<KeyValue<'a>>,
        prev_kv: Option<KeyValue<'a>>,
    }

    struct Member<'a> {
        #[serde(rename = "ID")]
        id: Id,
        name: &'a str,
        #[serde(rename = "peerURLs")]
        peer_urls: &'a [String],
        #[serde(rename = "clientURLs")]
        client_urls: &'a [String],
        #[serde(rename = "isLearner")]
        is_learner: bool,
    }

    struct Members<'a> {
        header: Option<Header>,
        member: Option<Member<'a>>,
        members: Vec<Member<'a>>,
    }

    struct Alarm {
        #[serde(rename = "memberID")]
        member_id: u64,
        alarm: i32,
    }

    struct Alarms {
        header: Option<Header>,
        alarms: Vec<Alarm>,
    }

    #[serde(rename_all = "camelCase")]
    struct Status<'a> {
        header: Option<Header>,
        version: &'a str,
        db_size: i64,
        leader: u64,
        raft_index: u64,
        raft_term: u64,
        raft_applied_index: u64,
        errors: &'a [String],
        db_size_in_use: i64,
        is_learner: bool,
        storage_version: &'a str,
        db_size_quota: i64,
        downgrade_info: Option<DowngradeInfo<'a>>,
    }

    #[serde(rename_all = "camelCase")]
    struct DowngradeInfo<'a> {
        enabled: bool,
        target_version: &'a str,
    }

    struct HashKv {
        header: Option<Header>,
        hash: u32,
        compact_revision: i64,
        hash_revision: i64,
    }

    #[serde(rename_all = "camelCase")]
    struct AuthStatus {
        header: Option<Header>,
        enabled: bool,
        auth_revision: u64,
    }

    struct Names<'a> {
        header: Option<Header>,
        users: &'a [String],
        roles: &'a [String],
    }

    struct Permission<'a> {
        #[serde(rename = "permType")]
        perm_type: i32,
        key: Base64<'a>,
        range_end: Base64<'a>,
    }

    struct Role<'a> {
        header: Option<Header>,
        perm: Vec<Permission<'a>>,
    }
}

/// One result of a transaction. Go wraps a protobuf `oneof` in an object named after it.
#[derive(PartialEq, Serialize)]
struct TxnOp<'a> {
    #[serde(rename = "Response")]
    response: TxnResult<'a>,
}

#[derive(PartialEq, Serialize)]
enum TxnResult<'a> {
    #[serde(rename = "response_range")]
    Range(Range<'a>),
    #[serde(rename = "response_put")]
    Put(Put<'a>),
    #[serde(rename = "response_delete_range")]
    DeleteRange(DeleteRange<'a>),
    #[serde(rename = "response_txn")]
    Txn(Txn<'a>),
}

impl Header {
    fn new(header: &Option<pb::ResponseHeader>, hex: bool) -> Option<Header> {
        header.map(|pb::ResponseHeader { cluster_id, member_id, revision, raft_term }| Header {
            cluster_id: Id::new(cluster_id, hex),
            member_id: Id::new(member_id, hex),
            revision,
            raft_term,
        })
    }
}

fn header(header: &Option<pb::ResponseHeader>) -> Option<Header> {
    Header::new(header, false)
}

fn key_value(kv: &mvccpb::KeyValue) -> KeyValue<'_> {
    KeyValue {
        key: Base64(&kv.key),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: Base64(&kv.value),
        lease: kv.lease,
    }
}

pub fn range(response: &pb::RangeResponse) -> Range<'_> {
    let kvs = KeyValues(&response.kvs);
    Range { header: header(&response.header), kvs, more: response.more, count: response.count }
}

pub fn put(response: &pb::PutResponse) -> Put<'_> {
    Put { header: header(&response.header), prev_kv: response.prev_kv.as_ref().map(key_value) }
}

pub fn delete_range(response: &pb::DeleteRangeResponse) -> DeleteRange<'_> {
    let prev_kvs = KeyValues(&response.prev_kvs);
    DeleteRange { header: header(&response.header), deleted: response.deleted, prev_kvs }
}

pub fn txn(response: &pb::TxnResponse) -> Txn<'_> {
    let results =
        response.responses.iter().filter_map(|op| op.response.as_ref()).map(
            |result| match result {
                Response::ResponseRange(response) => TxnResult::Range(range(response)),
                Response::ResponsePut(response) => TxnResult::Put(put(response)),
                Response::ResponseDeleteRange(response) => {
                    TxnResult::DeleteRange(delete_range(response))
                }
                Response::ResponseTxn(response) => TxnResult::Txn(txn(response)),
            },
        );
    let responses = results.map(|response| TxnOp { response }).collect();
    Txn { header: header(&response.header), succeeded: response.succeeded, responses }
}

impl Member<'_> {
    fn new(member: &pb::Member, hex: bool) -> Member<'_> {
        Member {
            id: Id::new(member.id, hex),
            name: &member.name,
            peer_urls: &member.peer_ur_ls,
            client_urls: &member.client_ur_ls,
            is_learner: member.is_learner,
        }
    }
}

/// Encodes a list like a Go slice that was never appended to: as `null` if it is empty.
pub fn list<T>(items: impl IntoIterator<Item = T>) -> Option<Vec<T>> {
    Some(Vec::from_iter(items)).filter(|items| !items.is_empty())
}

pub fn header_only(response_header: &Option<pb::ResponseHeader>) -> impl Serialize {
    HeaderOnly { header: header(response_header) }
}

/// Encodes the `WatchResponse` of etcd's Go client, which differs from the protobuf message.
pub fn watch(response: &pb::WatchResponse) -> impl Serialize {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Watch<'a> {
        header: Option<Header>,
        events: Vec<Event<'a>>,
        compact_revision: i64,
        canceled: bool,
        created: bool,
        cancel_reason: &'a str,
    }
    let events = response.events.iter().map(|event| Event {
        r#type: event.r#type,
        kv: event.kv.as_ref().map(key_value),
        prev_kv: event.prev_kv.as_ref().map(key_value),
    });
    Watch {
        header: header(&response.header),
        events: events.collect(),
        compact_revision: response.compact_revision,
        canceled: response.canceled,
        created: response.created,
        cancel_reason: &response.cancel_reason,
    }
}

/// Encodes the response of any `member` command. `added` is set only by `member add`.
pub fn members<'a>(
    header: &Option<pb::ResponseHeader>,
    added: Option<&'a pb::Member>,
    members: &'a [pb::Member],
    hex: bool,
) -> impl Serialize {
    Members {
        header: Header::new(header, hex),
        member: added.map(|member| Member::new(member, hex)),
        members: members.iter().map(|member| Member::new(member, hex)).collect(),
    }
}

pub fn alarms(response: &pb::AlarmResponse) -> impl Serialize {
    let alarms = response
        .alarms
        .iter()
        .map(|alarm| Alarm { member_id: alarm.member_id, alarm: alarm.alarm })
        .collect();
    Alarms { header: header(&response.header), alarms }
}

pub fn statuses(responses: &[(String, pb::StatusResponse)]) -> impl Serialize {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct EndpointStatus<'a> {
        endpoint: &'a str,
        status: Status<'a>,
    }
    let items = responses.iter().map(|(endpoint, response)| {
        let downgrade = response.downgrade_info.as_ref();
        let status = Status {
            header: header(&response.header),
            version: &response.version,
            db_size: response.db_size,
            leader: response.leader,
            raft_index: response.raft_index,
            raft_term: response.raft_term,
            raft_applied_index: response.raft_applied_index,
            errors: &response.errors,
            db_size_in_use: response.db_size_in_use,
            is_learner: response.is_learner,
            storage_version: &response.storage_version,
            db_size_quota: response.db_size_quota,
            downgrade_info: downgrade.map(|info| DowngradeInfo {
                enabled: info.enabled,
                target_version: &info.target_version,
            }),
        };
        EndpointStatus { endpoint, status }
    });
    list(items)
}

pub fn hashes(responses: &[(String, pb::HashKvResponse)]) -> impl Serialize {
    #[derive(Serialize)]
    struct EndpointHash<'a> {
        #[serde(rename = "Endpoint")]
        endpoint: &'a str,
        #[serde(rename = "HashKV")]
        hash: HashKv,
    }
    let items = responses.iter().map(|(endpoint, response)| {
        let pb::HashKvResponse { hash, compact_revision, hash_revision, .. } = *response;
        EndpointHash {
            endpoint,
            hash: HashKv {
                header: header(&response.header),
                hash,
                compact_revision,
                hash_revision,
            },
        }
    });
    list(items)
}

pub fn auth_status(response: &pb::AuthStatusResponse) -> impl Serialize {
    AuthStatus {
        header: header(&response.header),
        enabled: response.enabled,
        auth_revision: response.auth_revision,
    }
}

/// Encodes a response that lists either users or roles.
pub fn names<'a>(
    response_header: &Option<pb::ResponseHeader>,
    users: &'a [String],
    roles: &'a [String],
) -> impl Serialize {
    Names { header: header(response_header), users, roles }
}

pub fn role(response: &pb::AuthRoleGetResponse) -> impl Serialize {
    let permissions = response.perm.iter().map(|permission| Permission {
        perm_type: permission.perm_type,
        key: Base64(&permission.key),
        range_end: Base64(&permission.range_end),
    });
    Role { header: header(&response.header), perm: permissions.collect() }
}

// The Go client's lease responses embed the header, so its fields appear at the top level.

/// Encodes the response to a grant or a renewal. Only that to a grant has an `error`.
pub fn lease_ttl(
    response_header: &Option<pb::ResponseHeader>,
    id: i64,
    ttl: i64,
    error: Option<&str>,
) -> impl Serialize {
    #[derive(Serialize)]
    #[serde(rename_all = "UPPERCASE")]
    struct Grant<'a> {
        #[serde(flatten)]
        header: Option<Header>,
        id: i64,
        ttl: i64,
        #[serde(rename = "Error", skip_serializing_if = "Option::is_none")]
        error: Option<&'a str>,
    }
    Grant { header: header(response_header), id, ttl, error }
}

pub fn lease_time_to_live(response: &pb::LeaseTimeToLiveResponse) -> impl Serialize {
    #[derive(Serialize)]
    #[serde(rename_all = "kebab-case")]
    struct TimeToLive<'a> {
        #[serde(flatten)]
        header: Option<Header>,
        id: i64,
        ttl: i64,
        granted_ttl: i64,
        keys: Option<Vec<Base64<'a>>>,
    }
    let keys =
        (!response.keys.is_empty()).then(|| response.keys.iter().map(|key| Base64(key)).collect());
    let pb::LeaseTimeToLiveResponse { id, ttl, granted_ttl, .. } = *response;
    TimeToLive { header: header(&response.header), id, ttl, granted_ttl, keys }
}

pub fn leases(response: &pb::LeaseLeasesResponse) -> impl Serialize {
    #[derive(Serialize)]
    struct Leases {
        #[serde(flatten)]
        header: Option<Header>,
        leases: Vec<Lease>,
    }
    #[derive(Serialize)]
    struct Lease {
        id: i64,
    }
    let leases = response.leases.iter().map(|lease| Lease { id: lease.id }).collect();
    Leases { header: header(&response.header), leases }
}

pub fn stored_hash(hash: u32, hash_revision: i64, compact_revision: i64) -> impl Serialize {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Hash {
        hash: u32,
        hash_revision: i64,
        compact_revision: i64,
    }
    Hash { hash, hash_revision, compact_revision }
}

pub fn snapshot_status(status: &SnapshotStatus) -> impl Serialize {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Snapshot<'a> {
        hash: u32,
        revision: i64,
        total_key: u64,
        total_size: u64,
        version: &'a str,
    }
    let SnapshotStatus { hash, revision, keys: total_key, size: total_size, ref version, .. } =
        *status;
    Snapshot { hash, revision, total_key, total_size, version }
}
