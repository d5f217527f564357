//! `Lock` and `Unlock`.

use std::sync::atomic::{AtomicBool, Ordering};

use bramble::pb::etcdserverpb::{LeaseRevokeRequest, LeaseTimeToLiveRequest};

use super::*;
use crate::support::etcdctl::{Etcdctl, Version};
use crate::support::requests::{compact, key, put};
use crate::support::wait::DEADLINE;

#[test]
fn key_is_named_after_the_lease() {
    let (_server, client) = start_with_leases(0);
    for (lease, name) in [(0xab, "l/ab"), (-0x1f, "l/-1f"), (i64::MIN, "l/-8000000000000000")] {
        client.call(&grant(TTL_SECS, lease));
        let locked = client.call(&lock("l", lease));
        let kv = &client.call(&key(name)).kvs[0];
        assert_eq!((&locked.key, kv.lease, kv.value.len()), (&bytes(name), lease, 0));
        assert_eq!(locked.header.unwrap().revision, kv.create_revision);
        assert_eq!(
            client.call(&lock("l", lease)),
            locked,
            "the holder may lock again, which writes nothing"
        );
        assert_eq!(client.call(&unlock(name)).header.unwrap().revision, kv.create_revision + 1);
        assert_eq!(client.call(&unlock(name)).header.unwrap().revision, kv.create_revision + 1);
    }
}

#[test]
fn request_without_a_lease_gets_one_for_a_minute() {
    let (_server, client) = start_with_leases(0);
    let locked = client.call(&lock("", 0));
    let id = client.call(&key(&locked.key)).kvs[0].lease;
    assert_eq!(locked.key, format!("/{id:x}"));
    assert_eq!(client.call(&LeaseTimeToLiveRequest { id, keys: false }).granted_ttl, 60);
}

#[test]
fn bad_requests_get_etcds_errors() {
    let (_server, client) = start_with_leases(0);
    assert_eq!(client.fail(&lock("l", 5)), unknown("etcdserver: requested lease not found"));
    assert_eq!(client.fail(&unlock("")), unknown("etcdserver: key is not provided"));
    assert_eq!(
        client.fail(&lock(&"n".repeat(1 << 20), 5)),
        unknown("etcdserver: request is too large")
    );
    assert!(keys(&client, "l").is_empty());
}

#[test]
fn waiters_acquire_in_order_of_arrival() {
    let (_server, client) = start_with_leases(5);
    let mut held = client.call(&lock("l", 3)).key;
    let waiters: Vec<_> = (2..)
        .zip([5, 1, 4])
        .map(|(keys, lease)| enqueue(&client, &lock("l", lease), "l", keys))
        .collect();
    assert_eq!(client.call(&lock("l0", 2)).key, "l0/2", "another name is independent");
    for (mut waiter, expected) in waiters.into_iter().zip(["l/5", "l/1", "l/4"]) {
        // A change of the holder's value is not a release.
        client.call(&put(&held, "changed"));
        let released = client.call(&unlock(&held)).header.unwrap().revision;
        let locked = waiter.recv();
        assert_eq!((&locked.key, locked.header.unwrap().revision), (&bytes(expected), released));
        held = locked.key;
    }
}

#[test]
fn contenders_exclude_each_other() {
    let (_server, client) = start_with_leases(4);
    let is_held = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for lease in 1..=4 {
            let client = client.clone();
            let is_held = &is_held;
            scope.spawn(move || {
                for _ in 0..20 {
                    let locked = client.call(&lock("l", lease));
                    assert!(!is_held.swap(true, Ordering::SeqCst), "the lock has two holders");
                    client.call(&put("work", ""));
                    is_held.store(false, Ordering::SeqCst);
                    client.call(&unlock(locked.key));
                }
            });
        }
    });
}

#[test]
fn cancelled_waiter_leaves_no_key() {
    let (_server, client) = start_with_leases(3);
    client.call(&lock("l", 1));
    let cancelled = enqueue(&client, &lock("l", 2), "l", 2);
    let mut last = enqueue(&client, &lock("l", 3), "l", 3);
    cancelled.reset();
    wait_for_keys(&client, "l", 2);
    let released = client.call(&unlock("l/1")).header.unwrap().revision;
    assert_eq!(
        last.recv().header.unwrap().revision,
        released,
        "the last waiter must not overtake the holder"
    );
}

#[test]
fn waiter_fails_when_its_lease_ends() {
    let (_server, client) = start_with_leases(3);
    client.call(&lock("l", 1));
    let mut expired = enqueue(&client, &lock("l", 2), "l", 2);
    let mut last = enqueue(&client, &lock("l", 3), "l", 3);
    client.call(&LeaseRevokeRequest { id: 2 });
    client.call(&LeaseRevokeRequest { id: 1 });
    assert_eq!(expired.end(), unknown("mutex: session is expired"));
    assert_eq!(last.recv().key, "l/3");
}

#[test]
fn lock_is_shared_with_etcdctl() {
    let (server, client) = start_with_leases(2);
    client.call(&lock("l", 1));
    let mut etcdctl = Etcdctl::new(Version::V37, &server).spawn(&["lock", "--ttl=600", "l"], "");
    wait_for_keys(&client, "l", 2);
    let mut waiter = enqueue(&client, &lock("l", 2), "l", 3);
    assert_eq!(etcdctl.output_so_far().text(), "");
    let released = client.call(&unlock("l/1")).header.unwrap().revision;
    assert!(etcdctl.wait_for(DEADLINE, |output| output.starts_with("l/")));
    etcdctl.terminate();
    assert!(waiter.recv().header.unwrap().revision > released);
}

#[test]
fn waiter_survives_compaction_and_leader_changes() {
    let mut cluster = start_cluster(&[]);
    let old_leader = cluster.leader();
    let member = cluster.follower();
    let client = cluster.server(member).client();
    let [holder, waiting] =
        [(); 2].map(|()| cluster.call_with_retry(member, &grant(TTL_SECS, 0)).id);
    let held = cluster.call_with_retry(member, &lock("l", holder)).key;
    let mut waiter = start(&client, &lock("l", waiting));
    until("the waiter's key", || {
        cluster.try_call(member, &prefix("l/")).ok().filter(|range| range.count == 2)
    });
    cluster.kill(old_leader);
    until("a compaction under the new leader", || {
        let revision = cluster.try_call(member, &put("other", "")).ok()?.header?.revision;
        cluster.try_call(member, &compact(revision)).ok()
    });
    cluster.call_with_retry(cluster.leader(), &unlock(held));
    assert_eq!(waiter.recv().key, format!("l/{waiting:x}"));
}
