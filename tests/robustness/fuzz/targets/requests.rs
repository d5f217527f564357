//! Fuzzes every unary method through decoding, validation, apply and encoding.
//!
//! Input: a sequence of requests, each a method and either raw bytes or field values.

use bramble_core::api::methods::{Mode, Rpc};
use bramble_core::config::Url;
use bramble_core::mvcc::RowFields;
use bramble_core::pb::etcdserverpb::*;
use bramble_core::pb::health::HealthCheckResponse;
use bramble_core::pb::mvccpb::KeyValue;
use bytes::Bytes;
use prost::Message;

use super::harness::{self, Harness};
use super::input::Input;
use super::messages;

pub fn run(data: &[u8]) {
    harness::with(|harness| {
        let mut input = Input::new(data);
        for _ in 0..16 {
            let method = input.pick(super::messages::methods());
            if !matches!(method.mode(), Mode::Unary | Mode::UnaryEncoded) || input.is_empty() {
                continue;
            }
            let message = match input.bool() {
                true => membership_request(harness, method, &mut input)
                    .unwrap_or_else(|| messages::message(method, &mut input)),
                false => input.chunk().to_vec(),
            };
            run_request(harness, method, force_learner(method, message).into());
        }
        for learner in members(harness).iter().filter(|member| member.is_learner) {
            let request = MemberRemoveRequest { id: learner.id };
            harness
                .call_unary(Rpc::MemberRemove, request.encode_to_vec().into())
                .expect("a learner can be removed");
        }
        check_row_parser(input.rest());
    });
}

/// Builds a plausible membership request, since random bytes rarely form a member id or a URL.
/// Returns `None` for other methods.
fn membership_request(harness: &Harness, method: Rpc, input: &mut Input<'_>) -> Option<Vec<u8>> {
    let id = |input: &mut Input<'_>| {
        members(harness).get(usize::from(input.byte() % 3)).map_or(1, |member| member.id)
    };
    let url = |input: &mut Input<'_>| {
        let before = input.pick(&[
            "http://a",
            "HTTPS://",
            " http://[::1",
            "http://[fe80::1%25",
            "unix://",
            "unixs:///",
            "",
        ]);
        let count = usize::from(input.byte() % 4);
        format!(
            "{before}{}{}",
            String::from_utf8_lossy(input.bytes(count)),
            input.pick(&[":1", "]:2", ":", ""])
        )
    };
    let urls = |input: &mut Input<'_>| (0..input.byte() % 3).map(|_| url(input)).collect();
    Some(match method {
        Rpc::MemberAdd => {
            MemberAddRequest { peer_ur_ls: urls(input), is_learner: true }.encode_to_vec()
        }
        Rpc::MemberUpdate => {
            MemberUpdateRequest { id: id(input), peer_ur_ls: urls(input) }.encode_to_vec()
        }
        Rpc::MemberRemove => MemberRemoveRequest { id: id(input) }.encode_to_vec(),
        Rpc::MemberPromote => MemberPromoteRequest { id: id(input) }.encode_to_vec(),
        Rpc::MoveLeader => MoveLeaderRequest { target_id: id(input) }.encode_to_vec(),
        _ => return None,
    })
}

/// Turns a member addition into a learner addition. A second voter that never starts would cost the
/// cluster its quorum.
fn force_learner(method: Rpc, message: Vec<u8>) -> Vec<u8> {
    let added =
        (method == Rpc::MemberAdd).then(|| MemberAddRequest::decode(&*message).ok()).flatten();
    added
        .map_or(message, |request| MemberAddRequest { is_learner: true, ..request }.encode_to_vec())
}

/// Lists the members and asserts that all their peer URLs are valid.
fn members(harness: &Harness) -> Vec<Member> {
    let MemberListResponse { members, .. } = decode_canonical(
        harness.call_unary(Rpc::MemberList, Bytes::new()).expect("MemberList succeeds"),
    );
    for Member { peer_ur_ls: urls, .. } in &members {
        assert!(
            !urls.is_empty() && urls.iter().all(|url| Url::parse(url).is_ok()),
            "invalid peer URLs: {urls:?}"
        );
    }
    members
}

fn run_request(harness: &Harness, method: Rpc, message: Bytes) {
    let before = writes(method).then(|| harness.state());
    match harness.call_unary(method, message.clone()) {
        Ok(response) => check_response(harness, method, &message, response),
        Err(status) => {
            assert!(!status.message.is_empty(), "{method:?}: an error has a message");
            if let Some(before) = before {
                assert_eq!(
                    harness.state(),
                    before,
                    "{method:?}: a rejected request changes nothing"
                );
            }
        }
    }
}

/// Whether a successful call may change the store.
fn writes(method: Rpc) -> bool {
    matches!(
        method,
        Rpc::Put | Rpc::Txn | Rpc::DeleteRange | Rpc::LeaseRevoke | Rpc::LeaseGrant | Rpc::Compact
    )
}

/// Asserts that a response has its method's type, is canonically encoded and is consistent with the
/// request.
fn check_response(harness: &Harness, method: Rpc, request: &Bytes, response: Bytes) {
    match method {
        Rpc::Range => {
            let request =
                RangeRequest::decode(request.clone()).expect("the server accepted the request");
            let RangeResponse { kvs, more, count, .. } = decode_canonical(response);
            assert!(
                request.limit <= 0 || kvs.len() as i64 <= request.limit,
                "the limit is respected"
            );
            assert!(!more || request.limit > 0, "`more` requires a limit");
            assert!(count >= kvs.len() as i64);
            assert!(!request.keys_only || kvs.iter().all(|row| row.value.is_empty()), "keys only");
        }
        Rpc::Put => {
            let request =
                PutRequest::decode(request.clone()).expect("the server accepted the request");
            let response: PutResponse = decode_canonical(response);
            assert_eq!(
                response.header.expect("the response has a header").revision,
                harness.revision()
            );
            let found = RangeRequest { key: request.key, ..RangeRequest::default() };
            let found: RangeResponse = decode_canonical(
                harness
                    .call_unary(Rpc::Range, found.encode_to_vec().into())
                    .expect("Range succeeds"),
            );
            let row = &found.kvs[0];
            assert_eq!(row.mod_revision, harness.revision());
            assert!(request.ignore_value || row.value == request.value, "the value is stored");
            assert!(request.ignore_lease || row.lease == request.lease, "the lease is attached");
        }
        Rpc::DeleteRange => {
            let request = DeleteRangeRequest::decode(request.clone())
                .expect("the server accepted the request");
            let response: DeleteRangeResponse = decode_canonical(response);
            assert!(!request.prev_kv || response.prev_kvs.len() as i64 == response.deleted);
            let left = RangeRequest {
                key: request.key,
                range_end: request.range_end,
                ..RangeRequest::default()
            };
            let left: RangeResponse = decode_canonical(
                harness
                    .call_unary(Rpc::Range, left.encode_to_vec().into())
                    .expect("Range succeeds"),
            );
            assert_eq!(left.count, 0, "the deleted range is empty");
        }
        Rpc::Txn => check(decode_canonical::<TxnResponse>(response)),
        Rpc::Compact => check(decode_canonical::<CompactionResponse>(response)),
        Rpc::LeaseGrant => {
            let response: LeaseGrantResponse = decode_canonical(response);
            assert!(response.id != 0 && response.ttl > 0, "{response:?}");
        }
        Rpc::LeaseRevoke => check(decode_canonical::<LeaseRevokeResponse>(response)),
        Rpc::LeaseTimeToLive => check(decode_canonical::<LeaseTimeToLiveResponse>(response)),
        Rpc::LeaseLeases => check(decode_canonical::<LeaseLeasesResponse>(response)),
        Rpc::MemberAdd => check(decode_canonical::<MemberAddResponse>(response)),
        Rpc::MemberRemove => check(decode_canonical::<MemberRemoveResponse>(response)),
        Rpc::MemberUpdate => check(decode_canonical::<MemberUpdateResponse>(response)),
        Rpc::MemberList => check(decode_canonical::<MemberListResponse>(response)),
        Rpc::MemberPromote => check(decode_canonical::<MemberPromoteResponse>(response)),
        Rpc::Alarm => check(decode_canonical::<AlarmResponse>(response)),
        Rpc::Status => check(decode_canonical::<StatusResponse>(response)),
        Rpc::Defragment => check(decode_canonical::<DefragmentResponse>(response)),
        Rpc::Hash => check(decode_canonical::<HashResponse>(response)),
        Rpc::HashKv => check(decode_canonical::<HashKvResponse>(response)),
        Rpc::MoveLeader => check(decode_canonical::<MoveLeaderResponse>(response)),
        Rpc::Downgrade => check(decode_canonical::<DowngradeResponse>(response)),
        Rpc::HealthCheck => check(decode_canonical::<HealthCheckResponse>(response)),
        other => unreachable!("{other:?} is a stream, or is not fuzzed"),
    }
}

fn check<M>(_: M) {}

/// Decodes a response and asserts that it re-encodes to the same bytes.
fn decode_canonical<M: Message + Default + std::fmt::Debug>(response: Bytes) -> M {
    let message = M::decode(response.clone()).expect("the response has its method's type");
    assert!(message.encode_to_vec() == response, "{message:?} is not canonically encoded");
    message
}

/// Asserts that the store's row parser agrees with prost on arbitrary bytes.
fn check_row_parser(bytes: &[u8]) {
    let ours = RowFields::parse(bytes);
    let theirs = KeyValue::decode(bytes).ok();
    assert_eq!(ours.is_some(), theirs.is_some(), "{ours:?} {theirs:?}");
    if let (Some(ours), Some(theirs)) = (ours, theirs) {
        let numbers = (ours.create_revision, ours.mod_revision, ours.version, ours.lease);
        assert_eq!(
            (ours.key, ours.value, numbers),
            (
                &theirs.key[..],
                &theirs.value[..],
                (theirs.create_revision, theirs.mod_revision, theirs.version, theirs.lease)
            )
        );
    }
}
