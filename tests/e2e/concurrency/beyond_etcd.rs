//! Guarantees that etcd does not give.

use std::collections::HashMap;
use std::time::Duration;

use bramble::pb::etcdserverpb::LeaseRevokeRequest;
use bramble::pb::v3electionpb::{ProclaimRequest, ResignRequest};

use super::*;
use crate::support::cluster::members::until_slowly;
use crate::support::cluster::net::LinkConditions;
use crate::support::http::get;
use crate::support::requests::{Watch, compact, put, watch};

#[test]
fn waiters_fail_as_soon_as_their_lease_ends() {
    let (_server, client) = start_with_leases(2);
    client.call(&lock("l", 1));
    client.call(&campaign("e", 1, "a"));
    let mut waiter = enqueue(&client, &lock("l", 2), "l", 2);
    let mut candidate = enqueue(&client, &campaign("e", 2, "b"), "e", 2);
    client.call(&LeaseRevokeRequest { id: 2 });
    assert_eq!(
        [waiter.end(), candidate.end()],
        [unknown("mutex: session is expired"), unknown("election: not leader")]
    );
}

#[test]
fn thousands_of_waiters_share_a_connection_with_unlock() {
    const WAITERS: i64 = 3000;
    let (_server, client) = start_with_leases(WAITERS + 1);
    let mut held = client.call(&lock("l", WAITERS + 1)).key;
    let mut waiters: HashMap<Bytes, _> = (1..=WAITERS)
        .map(|lease| (bytes(format!("l/{lease:x}")), start(&client, &lock("l", lease))))
        .collect();
    wait_for_keys(&client, "l", WAITERS + 1);
    let mut queue = client.call(&prefix("l/")).kvs;
    queue.sort_by_key(|kv| kv.create_revision);
    for next in &queue[1..=50] {
        let released = client.call(&unlock(held)).header.unwrap().revision;
        let locked = waiters.remove(&next.key).unwrap().recv();
        assert_eq!(locked.header.unwrap().revision, released);
        held = locked.key;
    }
    waiters.into_values().for_each(Stream::reset);
    wait_for_keys(&client, "l", 1);
    assert_eq!(keys(&client, "l"), [held]);
}

/// The follower's link from the leader is delayed, so the key exists at the leader before the
/// follower's call learns of it.
#[test]
fn call_cancelled_during_its_put_leaves_no_key() {
    let cluster = start_cluster(&[]);
    let leader = cluster.leader();
    let follower = cluster.follower();
    let lease = cluster.call_with_retry(leader, &grant(TTL_SECS, 0)).id;
    cluster.call_with_retry(leader, &put("l/holder", ""));
    let mut events = Watch::open(&cluster.server(leader).client());
    events.create(watch(format!("l/{lease:x}")));
    let delay = Duration::from_millis(300);
    cluster.set_link(leader, follower, LinkConditions { delay, ..LinkConditions::HEALTHY });
    let client = cluster.server(follower).client();
    let call = start(&client, &lock("l", lease));
    assert_eq!(events.events().events[0].kv.as_ref().unwrap().version, 1);
    call.reset();
    assert_eq!(events.events().events[0].kv.as_ref().unwrap().version, 0, "the key is deleted");
}

/// The retry may arrive before, during or after the deletion of the cancelled call's key.
#[test]
fn cancellation_never_deletes_the_key_of_a_retry() {
    let (_server, client) = start_with_leases(2);
    for _ in 0..30 {
        client.call(&lock("l", 1));
        enqueue(&client, &lock("l", 2), "l", 2).reset();
        let mut retry = start(&client, &lock("l", 2));
        client.call(&unlock("l/1"));
        retry.recv();
        client.call(&put("other", ""));
        assert_eq!(keys(&client, "l"), ["l/2"]);
        client.call(&unlock("l/2"));
    }
    client.call(&lock("l", 1));
    for _ in 0..30 {
        start(&client, &lock("l", 1)).reset();
        client.call(&put("other", ""));
        assert_eq!(
            keys(&client, "l"),
            ["l/1"],
            "a cancelled call of the holder does not release the lock"
        );
    }
}

/// The isolated member misses the release and a compaction, and catches up from a Raft snapshot.
#[test]
fn waiter_and_observer_survive_a_compacted_release() {
    let mut cluster = start_cluster(&["--snapshot-catchup-entries=5"]);
    let leader = cluster.leader();
    let member = cluster.follower();
    let client = cluster.server(member).client();
    let lease = cluster.call_with_retry(leader, &grant(TTL_SECS, 0)).id;
    cluster.call_with_retry(leader, &put("e/first", "a"));
    let mut observer = observe(&client, "e");
    assert_eq!(observer.recv().kv.unwrap().value, "a");
    let mut candidate = start(&client, &campaign("e", lease, "b"));
    let local = RangeRequest { serializable: true, ..prefix("e/") };
    until("the candidate's key", || (client.call(&local).count == 2).then_some(()));
    cluster.isolate(member, true, true);
    until_slowly("the member to lose its leader", || {
        cluster.status(member).filter(|status| status.leader == 0)
    });
    cluster.call_with_retry(leader, &unlock("e/first"));
    for _ in 0..30 {
        cluster.call_with_retry(leader, &put("other", ""));
    }
    until("a compaction", || {
        let revision = cluster.call_with_retry(leader, &put("other", "")).header?.revision;
        cluster.try_call(leader, &compact(revision)).ok()
    });
    cluster.heal();
    assert_eq!(candidate.recv().leader.unwrap().lease, lease);
    assert_eq!(observer.recv().kv.unwrap().value, "b");
}

#[test]
fn writes_are_synced_under_relaxed_prefixes() {
    let server =
        Server::builder().flag("--relaxed-prefixes=r/").flag("--relaxed-interval=1m").start();
    let client = server.client();
    grant_leases(&client, 1);
    let syncs = || {
        let metrics = get(&server, "/metrics").body;
        let count = metrics
            .lines()
            .find_map(|line| line.strip_prefix("etcd_disk_wal_fsync_duration_seconds_count "));
        count.unwrap().parse::<u64>().unwrap()
    };
    let causes_sync = |write: &dyn Fn()| {
        let before = syncs();
        write();
        syncs() > before
    };
    until("a put that is not synced", || {
        (!causes_sync(&|| _ = client.call(&put("r/plain", "")))).then_some(())
    });
    assert!(causes_sync(&|| _ = client.call(&lock("r/l", 1))));
    assert!(causes_sync(&|| _ = client.call(&unlock("r/l/1"))));
    assert!(causes_sync(&|| _ = client.call(&campaign("r/e", 1, "a"))));
    let leader = client.call(&campaign("r/e", 1, "a")).leader;
    assert!(causes_sync(
        &|| _ = client.call(&ProclaimRequest { leader: leader.clone(), value: bytes("b") })
    ));
    assert!(causes_sync(&|| _ = client.call(&ResignRequest { leader: leader.clone() })));
}
