//! Tests of the checkers: small valid histories, and variants that each violate one guarantee.

use bramble::pb::etcdserverpb::{
    DeleteRangeResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse,
    RangeResponse, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use bramble::pb::mvccpb::event::EventType;
use bramble::pb::mvccpb::{Event, KeyValue};

use crate::support::requests::{IntoOp, bytes, delete, key, put, then, watch_prefix};

use super::history::{ONE_SERVER, Operation, Reply, Request, Time};
use super::order;
use super::timeline::Timeline;
use super::watch_guarantees::{self, Compactions};
use super::watchers::Watch;

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

fn kv(name: &str, value: &str, create_revision: i64, mod_revision: i64, version: i64) -> KeyValue {
    KeyValue {
        key: bytes(name),
        value: bytes(value),
        create_revision,
        mod_revision,
        version,
        lease: 0,
    }
}

fn written(kv: KeyValue) -> Event {
    Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: None }
}

fn deleted(name: &str, mod_revision: i64) -> Event {
    let kv = KeyValue { key: bytes(name), mod_revision, ..KeyValue::default() };
    Event { r#type: EventType::Delete.into(), kv: Some(kv), prev_kv: None }
}

/// a = 1 at revision 2; a = 2 and b = 1 at revision 3; a deleted at revision 4.
fn timeline() -> Timeline {
    let events = [
        written(kv("a", "1", 2, 2, 1)),
        written(kv("a", "2", 2, 3, 2)),
        written(kv("b", "1", 3, 3, 1)),
        deleted("a", 4),
    ];
    Timeline::new(events).unwrap()
}

fn operation(epoch: usize, call: Time, request: Request, end: Option<(Time, Reply)>) -> Operation {
    Operation { client: 0, epoch, source: ONE_SERVER, call, request, end }
}

fn put_at(call: Time, revision: i64) -> Operation {
    let reply = Reply::Put(PutResponse { header: header(revision), prev_kv: None });
    operation(0, call, Request::Put(put("a", "1")), Some((call + 1, reply)))
}

/// The transaction that created revision 3, with its response lost.
fn lost_txn(epoch: usize, call: Time) -> Operation {
    operation(epoch, call, Request::Txn(then(vec![put("a", "2").op(), put("b", "1").op()])), None)
}

fn delete_at(epoch: usize, call: Time, revision: i64) -> Operation {
    let reply = Reply::DeleteRange(DeleteRangeResponse {
        header: header(revision),
        deleted: 1,
        prev_kvs: Vec::new(),
    });
    operation(epoch, call, Request::DeleteRange(delete("a")), Some((call + 1, reply)))
}

fn read_at(call: Time, revision: i64, kvs: Vec<KeyValue>) -> Operation {
    let reply = Reply::Range(RangeResponse {
        header: header(revision),
        count: kvs.len() as i64,
        kvs,
        more: false,
    });
    operation(0, call, Request::Range(key("a")), Some((call + 1, reply)))
}

#[track_caller]
fn assert_violation(history: &[Operation], expected: &str) {
    let violation = order::check(history, &timeline(), &[]).unwrap_err().to_string();
    assert!(violation.starts_with(expected), "{violation}");
}

#[test]
fn valid_history_is_accepted() {
    let read = |call, revision| read_at(call, revision, vec![kv("a", "1", 2, 2, 1)]);
    let history =
        [put_at(1, 2), read(3, 2), lost_txn(0, 5), delete_at(1, 9, 4), read_at(11, 4, Vec::new())];
    order::check(&history, &timeline(), &[]).unwrap();
}

#[test]
fn stale_or_inconsistent_responses_are_rejected() {
    let txn = lost_txn(0, 5);
    let end = delete_at(1, 9, 4);
    let old = read_at(3, 1, Vec::new());
    assert_violation(
        &[put_at(1, 2), old, txn.clone(), end.clone()],
        "a response is older than a revision observed",
    );
    let wrong = read_at(3, 2, vec![kv("a", "1", 2, 2, 2)]);
    assert_violation(
        &[put_at(1, 2), wrong, txn.clone(), end.clone()],
        "a response does not match revision 2",
    );
    assert_violation(
        &[put_at(1, 2), txn.clone(), end.clone(), delete_at(1, 20, 4)],
        "two writes have revision 4",
    );
    assert_violation(
        &[put_at(7, 2), txn.clone(), delete_at(1, 2, 4)],
        "a write has a revision that was observed",
    );
    assert_violation(&[put_at(1, 2), txn, delete_at(1, 9, 5)], "a response has revision 5");
}

#[test]
fn indeterminate_write_is_atomic_and_bounded_in_time() {
    let half = operation(0, 5, Request::Put(put("a", "2")), None);
    assert_violation(&[put_at(1, 2), half, delete_at(1, 9, 4)], "no request explains a revision");
    assert_violation(&[put_at(1, 2), delete_at(1, 9, 4)], "no request explains a revision");
    // The write was sent after a response with a later revision, or to a process that exited before
    // the request for an earlier revision was sent.
    assert_violation(
        &[put_at(1, 2), delete_at(0, 3, 4), lost_txn(0, 6)],
        "no request explains a revision",
    );
    let mut late = put_at(7, 2);
    late.epoch = 1;
    assert_violation(&[late, lost_txn(0, 1), delete_at(1, 9, 4)], "no request explains a revision");
}

#[test]
fn revocation_creates_only_a_revision_that_was_unknown() {
    let timeline =
        Timeline::new([written(KeyValue { lease: 7, ..kv("a", "1", 2, 2, 1) }), deleted("a", 3)])
            .unwrap();
    let leased = || Operation {
        request: Request::Put(PutRequest { lease: 7, ..put("a", "1") }),
        ..put_at(1, 2)
    };
    let lost_delete = operation(0, 3, Request::DeleteRange(delete("a")), None);
    let read = || read_at(5, 3, Vec::new());
    let revoke = |call| {
        let reply = Reply::Revoke(LeaseRevokeResponse { header: header(3) });
        operation(0, call, Request::Revoke(LeaseRevokeRequest { id: 7 }), Some((call + 1, reply)))
    };
    order::check(&[leased(), revoke(3), read()], &timeline, &[]).unwrap();
    order::check(&[leased(), lost_delete, read(), revoke(7)], &timeline, &[]).unwrap();
    let violation =
        order::check(&[leased(), read(), revoke(7)], &timeline, &[]).unwrap_err().to_string();
    assert!(violation.starts_with("no request explains a revision"), "{violation}");
}

#[test]
fn inconsistent_timeline_is_rejected() {
    let first = || written(kv("a", "1", 2, 2, 1));
    assert!(Timeline::new([first(), deleted("a", 4)]).is_err(), "revision 3 is missing");
    assert!(Timeline::new([first(), first()]).is_err(), "revision 2 comes twice");
    assert!(
        Timeline::new([first(), written(kv("a", "2", 2, 3, 3))]).is_err(),
        "version 2 was never there"
    );
    assert!(Timeline::new([first(), deleted("b", 3)]).is_err(), "b was never there");
}

/// Checks `responses` as those of a watch on all keys from revision 1 with `prev_kv`.
fn check_watch(responses: Vec<WatchResponse>) -> Result<(), String> {
    let request =
        WatchCreateRequest { start_revision: 1, prev_kv: true, fragment: true, ..watch_prefix("") };
    let request = WatchCreateRequest { key: bytes("\0"), range_end: bytes("\0"), ..request };
    let created = WatchResponse { header: header(4), created: true, ..WatchResponse::default() };
    let received = [created].into_iter().chain(responses).map(|response| (1, response)).collect();
    let watch = Watch {
        session: 0,
        source: ONE_SERVER,
        is_last: true,
        request,
        requested_at: 0,
        cancelled: None,
        received,
    };
    watch_guarantees::check(&watch, &timeline(), &Compactions::of(&[]), None)
        .map_err(|violation| violation.to_string())
}

fn response(revision: i64, fragment: bool, events: Vec<Event>) -> WatchResponse {
    WatchResponse { header: header(revision), fragment, events, ..WatchResponse::default() }
}

fn after(prev: KeyValue, event: Event) -> Event {
    Event { prev_kv: Some(prev), ..event }
}

#[test]
fn watch_violations_are_detected() {
    let one = || written(kv("a", "1", 2, 2, 1));
    let two = || after(kv("a", "1", 2, 2, 1), written(kv("a", "2", 2, 3, 2)));
    let three = || written(kv("b", "1", 3, 3, 1));
    let four = || after(kv("a", "2", 2, 3, 2), deleted("a", 4));
    let all = |events| response(4, false, events);
    let progress = |revision| response(revision, false, Vec::new());
    check_watch(vec![
        all(vec![one(), two(), three()]),
        progress(3),
        all(vec![four()]),
        progress(4),
    ])
    .unwrap();
    check_watch(vec![response(4, true, vec![one(), two()]), all(vec![three(), four()])]).unwrap();

    let broken = [
        (vec![all(vec![two(), three()])], "revision 2 is missing"),
        (vec![all(vec![one(), four()])], "revision 3 is missing"),
        (vec![all(vec![one()]), all(vec![one()])], "revision 2 is duplicated"),
        (vec![all(vec![one(), two()]), all(vec![three()])], "the events of a revision should be"),
        (vec![all(vec![one(), three(), two()])], "the events of a revision should be"),
        (vec![all(vec![one()]), progress(3)], "progress to 3 precedes the events of revision 3"),
        (vec![all(vec![one(), two(), three()]), progress(2)], "progress goes back from 3 to 2"),
        (vec![response(1, false, vec![one()])], "an event of revision 2 has header revision 1"),
        (
            vec![all(vec![one(), written(kv("a", "2", 2, 3, 2)), three()])],
            "before revision 3 the key held",
        ),
        (
            vec![response(4, true, vec![one()]), progress(4)],
            "another response interrupts the fragments",
        ),
    ];
    for (responses, expected) in broken {
        let violation = check_watch(responses).unwrap_err();
        assert!(violation.starts_with(expected), "{expected}: {violation}");
    }
}
