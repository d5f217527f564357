//! `Campaign`, `Proclaim`, `Leader`, `Observe` and `Resign`.

use bramble::pb::v3electionpb::{LeaderKey, ProclaimRequest, ResignRequest};

use super::*;
use crate::support::etcdctl::{Etcdctl, Version};
use crate::support::requests::key;
use crate::support::wait::DEADLINE;

fn proclaim(leader: &Option<LeaderKey>, value: &str) -> ProclaimRequest {
    ProclaimRequest { leader: leader.clone(), value: bytes(value) }
}

fn resign(leader: &Option<LeaderKey>) -> ResignRequest {
    ResignRequest { leader: leader.clone() }
}

fn value(response: LeaderResponse) -> Bytes {
    response.kv.unwrap().value
}

#[test]
fn leadership_passes_to_the_next_candidate() {
    let (_server, client) = start_with_leases(2);
    assert_eq!(client.fail(&leader("e")), unknown("election: no leader"));
    let first = client.call(&campaign("e", 2, "a")).leader;
    assert_eq!(first, Some(LeaderKey { name: bytes("e"), key: bytes("e/2"), rev: 2, lease: 2 }));
    let mut second = enqueue(&client, &campaign("e", 1, "b"), "e", 2);
    assert_eq!(client.call(&proclaim(&first, "a2")).header.unwrap().revision, 4);
    assert_eq!(value(client.call(&leader("e"))), "a2");
    assert_eq!(client.call(&resign(&first)).header.unwrap().revision, 5);
    let elected = second.recv();
    assert_eq!((elected.header.unwrap().revision, elected.leader.unwrap().rev), (3, 3));
    assert_eq!(value(client.call(&leader("e"))), "b");
    assert_eq!(client.fail(&proclaim(&first, "late")), unknown("election: not leader"));
    assert_eq!(
        client.call(&resign(&first)).header.unwrap().revision,
        5,
        "resigning again does nothing"
    );
}

#[test]
fn old_leader_key_does_not_affect_a_new_term() {
    let (_server, client) = start_with_leases(1);
    let old = client.call(&campaign("e", 1, "old")).leader;
    client.call(&resign(&old));
    client.call(&campaign("e", 1, "new"));
    assert_eq!(client.fail(&proclaim(&old, "late")), unknown("election: not leader"));
    client.call(&resign(&old));
    assert_eq!(value(client.call(&leader("e"))), "new");
}

#[test]
fn repeated_campaign_updates_the_value() {
    let (_server, client) = start_with_leases(1);
    let first = client.call(&campaign("e", 1, "a")).leader;
    for (text, version) in [("a", 1), ("b", 2)] {
        assert_eq!(client.call(&campaign("e", 1, text)).leader, first);
        let kv = &client.call(&key("e/1")).kvs[0];
        assert_eq!((&kv.value, kv.version), (&bytes(text), version));
    }
}

#[test]
fn bad_requests_get_etcds_errors() {
    let (_server, client) = start_with_leases(0);
    assert_eq!(
        client.fail(&campaign("e", 5, "")),
        unknown("etcdserver: requested lease not found")
    );
    for (leader, text) in [
        (None, "\"leader\" field must be provided"),
        (Some(LeaderKey::default()), "etcdserver: key is not provided"),
    ] {
        assert_eq!(
            [client.fail(&proclaim(&leader, "")), client.fail(&resign(&leader))],
            [unknown(text), unknown(text)]
        );
    }
}

#[test]
fn observer_sees_each_leader_and_value() {
    let (_server, client) = start_with_leases(3);
    let mut observer = observe(&client, "e");
    let first = client.call(&campaign("e", 1, "a")).leader;
    assert_eq!(value(observer.recv()), "a");
    let mut second = enqueue(&client, &campaign("e", 2, "b"), "e", 2);
    for text in ["a2", "a3"] {
        client.call(&proclaim(&first, text));
    }
    client.call(&resign(&first));
    assert_eq!([(); 3].map(|()| value(observer.recv())), ["a2", "a3", "b"]);
    client.call(&resign(&second.recv().leader));
    client.call(&campaign("e", 3, "c"));
    assert_eq!(value(observer.recv()), "c");
    assert_eq!(
        value(observe(&client, "e").recv()),
        "c",
        "a new observer starts with the current leader"
    );
}

#[test]
fn cancelled_candidate_leaves_no_key() {
    let (_server, client) = start_with_leases(2);
    client.call(&campaign("e", 1, "a"));
    let cancelled = enqueue(&client, &campaign("e", 2, "b"), "e", 2);
    cancelled.reset();
    wait_for_keys(&client, "e", 1);
    assert_eq!(keys(&client, "e"), ["e/1"]);
}

#[test]
fn election_is_shared_with_etcdctl() {
    let (server, client) = start_with_leases(2);
    let etcdctl = Etcdctl::new(Version::V37, &server);
    let first = client.call(&campaign("e", 1, "service")).leader;
    let mut listener = etcdctl.spawn(&["elect", "--listen", "e"], "");
    assert!(listener.wait_for(DEADLINE, |output| output == "e/1\nservice\n"));
    let mut candidate = etcdctl.spawn(&["elect", "e", "etcdctl"], "");
    wait_for_keys(&client, "e", 2);
    let mut last = enqueue(&client, &campaign("e", 2, "last"), "e", 3);
    client.call(&resign(&first));
    assert!(candidate.wait_for(DEADLINE, |output| output.ends_with("\netcdctl\n")));
    assert_eq!(value(client.call(&leader("e"))), "etcdctl");
    candidate.terminate();
    assert_eq!(last.recv().leader.unwrap().key, "e/2");
    assert!(listener.wait_for(DEADLINE, |output| output.ends_with("e/2\nlast\n")));
}
