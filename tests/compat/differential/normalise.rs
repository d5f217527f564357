//! The permitted differences between the two servers, each with its reason. Everything else must be
//! equal.
//!
//! Two things are never requested: removing the only member, which the servers reject with
//! different messages, and periodic progress notifications, which
//! `tests/durability/linearizability` checks.

use std::cmp::Ordering;
use std::fmt::Debug;
use std::sync::LazyLock;

use bramble::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use bramble::pb::etcdserverpb::request_op::Request;
use bramble::pb::etcdserverpb::response_op::Response;
use bramble::pb::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, CompactionResponse,
    DefragmentRequest, DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberAddRequest, MemberAddResponse,
    MemberListRequest, MemberListResponse, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    MoveLeaderRequest, MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};
use bramble::pb::mvccpb::KeyValue;
use bytes::Bytes;
use prost::Message;
use prost_reflect::{DynamicMessage, Value};
use regex_lite::Regex;

use super::method::Method;
use crate::support::{Code, Status, http, without_patch_release};

/// The status message without decoder-specific details. The servers need only agree that decoding
/// failed.
pub fn message(status: &Status) -> &str {
    let prefixes = [
        "grpc: error unmarshalling request",
        "grpc: failed to unmarshal the received message",
        "grpc: failed to read decompressed data",
    ];
    match prefixes
        .into_iter()
        .find(|prefix| status.code == Code::Internal && status.message.starts_with(prefix))
    {
        Some(prefix) => prefix,
        None => &status.message,
    }
}

/// etcd crashes on a transaction that deletes a key and then puts it with `ignore_value` or
/// `ignore_lease`. Bramble rejects it.
pub fn is_known_crash(etcd: &str, ours: &str) -> bool {
    etcd.starts_with("refused: Unavailable \"transport: ")
        && ours.ends_with("refused: InvalidArgument \"etcdserver: key not found\"\n")
}

/// Whether an election in etcd's cluster left the request's result unknown.
pub fn is_lost_in_election(etcd: &str) -> bool {
    let messages = ["leader changed", "no leader", "request timed out"];
    messages
        .iter()
        .any(|message| etcd.contains(&format!("refused: Unavailable \"etcdserver: {message}")))
}

/// etcd's log message when it crashes on a missing row. If a transaction deletes a key and puts it
/// again in a nested transaction, a compaction at exactly that revision drops the new value, and
/// the next read of the key crashes etcd.
pub const LOST_ROW: &str = "range failed to find revision pair";

/// Whether a field has the wrong wire type. Go's decoder treats it as an unknown field; Bramble
/// rejects the message.
pub fn has_wrong_wire_type(method: &Method, message: &Bytes) -> bool {
    (method.decodes)(message).is_err_and(|error| error.to_string().contains("invalid wire type: "))
}

/// Headers that clients do not need. Bramble adds the first to every `Unimplemented` status,
/// because gRPC requires it when a compression is rejected. etcd sends the second because it
/// compresses a response like the request; Bramble never compresses responses.
pub const IGNORED_HEADERS: [&str; 2] = ["grpc-accept-encoding", "grpc-encoding"];

/// Whether the status reports an undecodable message, on a unary or a streaming call.
pub fn is_undecodable(status: &Status) -> bool {
    status.code == Code::Internal && message(status) != status.message
}

/// Whether etcd would lose its position in a `RangeStream` with a sort target but no order. It
/// sorts each chunk by the target and then continues after the chunk's last key, so it is right
/// only if its first chunk holds the whole range. `count` returns the number of keys in a range.
pub fn is_misordered_stream(
    method: &Method,
    request: &Bytes,
    count: impl FnOnce(RangeRequest) -> i64,
) -> bool {
    const FIRST_CHUNK: i64 = 10;
    let is_affected = |request: RangeRequest| {
        let chunk = if request.limit > 0 { request.limit.min(FIRST_CHUNK) } else { FIRST_CHUNK };
        request.sort_order == SortOrder::None as i32
            && (1..=SortTarget::Value as i32).contains(&request.sort_target)
            && count(RangeRequest { count_only: true, ..request }) > chunk
    };
    method.name == "KV/RangeStream" && RangeRequest::decode(request.clone()).is_ok_and(is_affected)
}

/// Whether the servers may give a caller different auth errors, although neither lets it read or
/// change anything. The suite sends such a request as its administrator.
pub fn verdict_may_differ(method: &Method, request: &Bytes) -> bool {
    match method.name {
        // etcd validates the peer URLs before it checks the caller.
        "Cluster/MemberAdd" | "Cluster/MemberUpdate" => true,
        // etcd takes an anonymous query for the empty name as a user's query for itself.
        "Auth/UserGet" => request.is_empty(),
        // In a transaction that needs no permission, etcd rejects a stale JWT, but accepts an
        // anonymous caller.
        "KV/Txn" if TxnRequest::decode(request.clone()).is_ok_and(|txn| has_no_keys(&txn)) => true,
        _ => has_inverted_range(method, request),
    }
}

fn has_no_keys(txn: &TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    txn.compare.is_empty()
        && ops.all(
            |op| matches!(&op.request, Some(Request::RequestTxn(nested)) if has_no_keys(nested)),
        )
}

/// Whether a request has a range that ends before it begins. Such a range holds no keys. Bramble
/// permits it to a user with the permission for its start, whereas etcd's verdict depends on the
/// shape of its interval tree.
pub fn has_inverted_range(method: &Method, request: &Bytes) -> bool {
    fn within(value: &Value) -> bool {
        let Value::Message(message) = value else {
            return value.as_list().is_some_and(|list| list.iter().any(within));
        };
        let field = |name| message.get_field_by_name(name)?.as_bytes().cloned();
        let is_inverted = |(key, end): (Bytes, Bytes)| !matches!(end[..], [] | [0]) && end < key;
        field("key").zip(field("range_end")).is_some_and(is_inverted)
            || message.fields().any(|(_, value)| within(value))
    }
    DynamicMessage::decode(method.request(), request.clone())
        .is_ok_and(|request| within(&Value::Message(request)))
}

/// Masks the leader and the term, which depend on election timing.
pub fn elections(text: &str) -> String {
    static PATTERN: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#"(\b(raft_?term|leader)"?: ?"?)[0-9]+"#).expect("a pattern"));
    PATTERN.replace_all(text, "$1<any>").into_owned()
}

/// Renders an HTTP response without its date. For `/metrics`, only the headers and the presence of
/// one metric are compared. For HEAD, Bramble always sends the length of the GET response, while Go
/// does so only if it has generated the body.
pub fn http(method: &str, target: &str, response: http::Response) -> String {
    let mut headers = response.headers;
    headers.remove("date");
    let is_measured = target.contains("metrics") && response.status == 200;
    if is_measured || method == "HEAD" {
        headers.retain(|name, _| !["content-length", "transfer-encoding"].contains(&name.as_str()));
    }
    // The checks in a verbose response have no defined order.
    let body = if response.body.starts_with("[") {
        sorted_lines(&response.body)
    } else {
        response.body.clone()
    };
    let body = if is_measured {
        format!("{}", response.body.contains("# TYPE etcd_server_has_leader gauge"))
    } else {
        without_patch_release(&body)
    };
    format!("{} {headers:?}\n{body}\n", response.status)
}

/// If both alarms are active and not excluded, etcd reports whichever its map yields first.
pub fn named_alarm(text: String, target: &str, active: &AlarmResponse) -> String {
    let counts = |kind: AlarmType| {
        active.alarms.iter().any(|alarm| alarm.alarm() == kind)
            && !target.contains(&format!("exclude={}", kind.as_str_name()))
    };
    if counts(AlarmType::Corrupt) && counts(AlarmType::Nospace) {
        text.replace("ALARM CORRUPT", "ALARM NOSPACE")
    } else {
        text
    }
}

fn sorted_lines(text: &str) -> String {
    let mut lines: Vec<&str> = text.split('\n').collect();
    lines.sort_unstable();
    lines.join("\n")
}

/// A response with fields that may differ between the servers.
pub trait Normalise<Request>: Debug {
    /// Masks those fields. `request` is `None` if it could not be decoded.
    fn normalise(&mut self, request: Option<&Request>);
    /// The header's revision, or 0.
    fn revision(&self) -> i64;
}

macro_rules! normal {
    ($($request:ty, $response:ty, $more:expr;)*) => {
        $(impl Normalise<$request> for $response {
            fn normalise(&mut self, request: Option<&$request>) {
                let more: fn(&mut $response, Option<&$request>) = $more;
                more(self, request);
            }

            fn revision(&self) -> i64 {
                self.header.as_ref().map_or(0, |header| header.revision)
            }
        })*
    };
}

normal! {
    RangeRequest, RangeResponse, |response, request| if let Some(request) = request { range(response, request) };
    PutRequest, PutResponse, |_, _| {};
    DeleteRangeRequest, DeleteRangeResponse, |_, _| {};
    TxnRequest, TxnResponse, |response, request| if let Some(request) = request { txn(response, request) };
    CompactionRequest, CompactionResponse, |_, _| {};
    LeaseGrantRequest, LeaseGrantResponse, |response, request| lease_id(response, request);
    LeaseRevokeRequest, LeaseRevokeResponse, |_, _| {};
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, |response, _| time_to_live(response);
    LeaseLeasesRequest, LeaseLeasesResponse, |_, _| {};
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, |_, _| {};
    // The hash covers the storage engine's own bytes.
    HashRequest, HashResponse, |response, _| response.hash = 0;
    HashKvRequest, HashKvResponse, |_, _| {};
    MemberListRequest, MemberListResponse, |_, _| {};
    MemberRemoveRequest, MemberRemoveResponse, |_, _| {};
    MemberPromoteRequest, MemberPromoteResponse, |_, _| {};
    MemberAddRequest, MemberAddResponse, |_, _| {};
    MemberUpdateRequest, MemberUpdateResponse, |_, _| {};
    MoveLeaderRequest, MoveLeaderResponse, |_, _| {};
    DowngradeRequest, DowngradeResponse, |_, _| {};
    AlarmRequest, AlarmResponse, |response, _| alarms(response);
    StatusRequest, StatusResponse, |response, _| status(response);
}

impl Normalise<DefragmentRequest> for DefragmentResponse {
    fn normalise(&mut self, _: Option<&DefragmentRequest>) {}

    fn revision(&self) -> i64 {
        0
    }
}

/// etcd orders rows with equal sort keys arbitrarily, and Bramble by key. If the limit cuts through
/// such a group, the rows that remain are unspecified too.
fn range(response: &mut RangeResponse, request: &RangeRequest) {
    let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
    if target == SortTarget::Key || request.count_only {
        return;
    }
    // With `keys_only` the values that determine the order are not returned. etcd's sort is stable
    // for few rows.
    if target == SortTarget::Value && request.keys_only {
        if response.count > MAX_STABLE_SORT && response.more {
            response.kvs.iter_mut().for_each(|row| {
                *row = KeyValue { value: row.value.clone(), ..KeyValue::default() }
            });
        } else if response.count > MAX_STABLE_SORT {
            response.kvs.sort_by(|a, b| a.key.cmp(&b.key));
        }
        return;
    }
    let descending = request.sort_order() == SortOrder::Descend;
    let by_target = |a: &KeyValue, b: &KeyValue| match target {
        SortTarget::Key => Ordering::Equal,
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    let sorted = response.kvs.is_sorted_by(|a, b| {
        by_target(a, b) != if descending { Ordering::Less } else { Ordering::Greater }
    });
    assert!(sorted, "the response to {request:?} is out of order: {:?}", response.kvs);
    if response.count <= MAX_STABLE_SORT {
        return;
    }
    if response.more
        && let Some(last) = response.kvs.last().cloned()
    {
        for row in response.kvs.iter_mut().filter(|row| by_target(row, &last).is_eq()) {
            *row = match target {
                SortTarget::Key => unreachable!("sorting by key returned above"),
                SortTarget::Version => KeyValue { version: row.version, ..KeyValue::default() },
                SortTarget::Create => {
                    KeyValue { create_revision: row.create_revision, ..KeyValue::default() }
                }
                SortTarget::Mod => {
                    KeyValue { mod_revision: row.mod_revision, ..KeyValue::default() }
                }
                SortTarget::Value => KeyValue { value: row.value.clone(), ..KeyValue::default() },
            };
        }
    }
    response.kvs.sort_by(|a, b| by_target(a, b).then_with(|| a.key.cmp(&b.key)));
}

/// Go uses insertion sort up to this many rows, which keeps ties in key order.
pub const MAX_STABLE_SORT: i64 = 12;

fn txn(response: &mut TxnResponse, request: &TxnRequest) {
    let branch = if response.succeeded { &request.success } else { &request.failure };
    for (response, op) in response.responses.iter_mut().zip(branch) {
        match (&mut response.response, &op.request) {
            (Some(Response::ResponseRange(response)), Some(Request::RequestRange(request))) => {
                range(response, request)
            }
            (Some(Response::ResponseTxn(response)), Some(Request::RequestTxn(request))) => {
                txn(response, request)
            }
            _ => {}
        }
    }
}

/// Whether etcd's compaction revision survives SIGKILL. etcd forgets a compaction to 0, which
/// removes nothing, if it is killed before it records the completion.
pub fn compaction_survives_kill(compacted: i64) -> bool {
    compacted != 0
}

/// Sorts a lease list by id. Leases are listed by expiry, and after a restart etcd renews them in
/// arbitrary order, whereas Bramble keeps the expiries recorded in its log. etcd's Lock and
/// Election services also renew a lease in the background.
pub fn sort_leases(messages: &[Bytes]) -> Vec<Bytes> {
    let ordered = |message: &Bytes| {
        let mut response =
            LeaseLeasesResponse::decode(message.clone()).expect("the response decodes");
        response.leases.sort_by_key(|lease| lease.id);
        response.encode_to_vec().into()
    };
    messages.iter().map(ordered).collect()
}

/// For id 0 each server chooses its own id, which must be positive.
fn lease_id(response: &mut LeaseGrantResponse, request: Option<&LeaseGrantRequest>) {
    if request.is_some_and(|request| request.id == 0) {
        assert!(response.id > 0, "{response:?}");
        response.id = 0;
    }
}

/// The remaining TTL depends on timing, and a new leader extends it by an election timeout. etcd
/// lists a lease's keys in arbitrary order.
fn time_to_live(response: &mut LeaseTimeToLiveResponse) {
    if response.ttl > 0 && (-10..600).contains(&(response.granted_ttl - response.ttl)) {
        response.ttl = response.granted_ttl;
    }
    response.keys.sort();
}

/// etcd lists alarms in no defined order.
fn alarms(response: &mut AlarmResponse) {
    response.alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
}

/// Database sizes depend on the storage engine, and Raft indexes on entries other than client
/// requests.
fn status(response: &mut StatusResponse) {
    assert!(
        response.db_size >= response.db_size_in_use
            && response.raft_index >= response.raft_applied_index,
        "{response:?}"
    );
    (response.db_size, response.db_size_in_use, response.raft_index, response.raft_applied_index) =
        (0, 0, 0, 0);
    // etcd sets its storage version some time after it starts.
    response.storage_version.clear();
    response.version = without_patch_release(&response.version);
    // Go's protobuf text format uses one or two spaces between fields, depending on the build.
    for error in &mut response.errors {
        *error = error.replace("  ", " ");
    }
    response.errors.sort();
}
