//! Scripted failure scenarios without background load, in which each response is asserted.

use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, PutRequest,
    RangeRequest, WatchRequest, WatchResponse,
};
use prost::Message;

use crate::e2e::health::{expect, expect_cleared};
use crate::support::cluster::members::{Address, Cluster, name, until_slowly};
use crate::support::grpc::{Stream, frame};
use crate::support::http::get;
use crate::support::requests::{
    KEEP_ALIVE, Unary, WATCH, compact, grant, keep_alive, key, put, put_leased,
};
use crate::support::{Code, Status, under_test};

#[test]
fn leaderless_member_serves_only_serializable_reads() {
    let mut cluster = Cluster::start(3);
    cluster.call_with_retry(0, &put("a", "1"));
    cluster.wait_converged();
    let isolated = cluster.follower();
    let client = cluster.server(isolated).client();
    let needs_leader = [("hasleader", "true")];
    let mut watching: Stream<WatchRequest, WatchResponse> = client.open(WATCH, &needs_leader);
    let mut renewing: Stream<LeaseKeepAliveRequest, LeaseKeepAliveResponse> =
        client.open(KEEP_ALIVE, &needs_leader);
    // A response proves that the server has started the stream.
    renewing.send(&LeaseKeepAliveRequest { id: 7 });
    assert_eq!(renewing.recv().ttl, 0);
    let leader = cluster.id(cluster.leader());
    cluster.isolate(isolated, true, true);
    let status = until_slowly("the member to lose its leader", || {
        cluster.status(isolated).filter(|status| status.leader == 0)
    });
    assert!(status.errors.iter().any(|error| error == "etcdserver: no leader"), "{status:?}");
    let log = cluster.server(isolated).log();
    for event in ["elected", "lost"] {
        assert!(log.contains(&format!("{event} leader {leader:x} at term ")), "{log}");
    }

    let no_leader = Status::new(Code::Unavailable, "etcdserver: no leader");
    assert_eq!([watching.end(), renewing.end()], [no_leader.clone(), no_leader.clone()]);
    let request = frame(false, &put("a", "2").encode_to_vec());
    assert_eq!(
        client.raw(PutRequest::PATH, &needs_leader, request).expect("a response").status,
        no_leader
    );
    let mut stream: Stream<WatchRequest, WatchResponse> = client.open(WATCH, &needs_leader);
    assert_eq!(stream.end(), no_leader);
    assert_eq!(client.call(&RangeRequest { serializable: true, ..key("a") }).kvs[0].value, "1");
    // A request without `hasleader` waits for a leader until it times out.
    assert_eq!(
        client.fail(&put("a", "2")),
        Status::new(Code::Unavailable, "etcdserver: request timed out")
    );

    let other = cluster.leader();
    cluster.call_with_retry(other, &put("a", "3"));
    cluster.heal();
    assert_eq!(cluster.call_with_retry(isolated, &key("a")).kvs[0].value, "3");
}

#[test]
fn system_member_with_a_wrong_clock_is_reported() {
    let addresses = [false, true].map(|fake_clock| Address { fake_clock, ..Address::free() });
    let cluster = Cluster::at(&addresses, under_test(), &[]);
    if cluster.set_clock_offset(1, 2) {
        expect(cluster.server(0), "clock-skew", "warning", "ahead of");
        expect(cluster.server(1), "clock-skew", "warning", "behind");
        cluster.set_clock_offset(1, 0);
        expect_cleared(cluster.server(0), "clock-skew");
    }
}

#[test]
fn system_leases_ignore_wall_clock_jumps() {
    let mut cluster =
        Cluster::at(&[Address { fake_clock: true, ..Address::free() }], under_test(), &[]);
    let long = cluster.call_with_retry(0, &grant(600, 0)).id;
    let short = cluster.call_with_retry(0, &grant(2, 0)).id;
    cluster.call_with_retry(0, &put_leased("long", "", long));
    let is_gone = |cluster: &Cluster, id| {
        cluster.call_with_retry(0, &LeaseTimeToLiveRequest { id, keys: false }).ttl == -1
    };
    if cluster.set_clock_offset(0, 4_000) {
        // The compaction timestamp metric shows which wall clock time the server sees.
        let year = |cluster: &Cluster| {
            until_slowly("a compaction", || {
                let revision = cluster.call_with_retry(0, &put("a", "")).header.unwrap().revision;
                cluster.try_call(0, &compact(revision)).ok()
            });
            let metrics = get(cluster.server(0), "/metrics").body;
            let line = metrics
                .lines()
                .find(|line| line.starts_with("etcd_debugging_mvcc_db_compaction_last "))
                .unwrap();
            1970 + line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as i64 / 31_557_600
        };
        assert!(year(&cluster) > 2035);
        assert!(!is_gone(&cluster, long));
        cluster.set_clock_offset(0, -19_999);
        assert!(year(&cluster) < 1990);
    }
    until_slowly("the short lease to expire in 1970", || is_gone(&cluster, short).then_some(()));
    cluster.kill(0);
    cluster.heal();
    assert!(!is_gone(&cluster, long));
}

#[test]
fn lease_survives_failover_then_expires_on_all_members() {
    const TTL_SECS: i64 = 10;
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let follower = cluster.follower();
    let id = cluster.call_with_retry(follower, &grant(TTL_SECS, 0)).id;
    cluster.call_with_retry(follower, &put_leased("leased", "", id));
    let times = cluster.call_with_retry(follower, &LeaseTimeToLiveRequest { id, keys: true });
    assert_eq!(
        (times.granted_ttl, &times.keys[..]),
        (TTL_SECS, &["leased".into()][..]),
        "{times:?}"
    );

    let renewed = Instant::now();
    let client = cluster.server(follower).client();
    let mut renewals = keep_alive(&client);
    renewals.send(&LeaseKeepAliveRequest { id });
    assert_eq!(renewals.recv().ttl, TTL_SECS);
    cluster.kill(leader);
    for member in cluster.running() {
        until_slowly("the lease to expire", || {
            cluster.try_call(member, &key("leased")).ok().filter(|response| response.count == 0)
        });
        assert!(
            renewed.elapsed() >= Duration::from_secs(TTL_SECS as u64),
            "the lease expired early on {}",
            name(member)
        );
    }
    cluster.heal();
    assert_eq!(cluster.call_with_retry(leader, &key("leased")).count, 0);
    assert_eq!(cluster.call_with_retry(leader, &LeaseTimeToLiveRequest { id, keys: true }).ttl, -1);
    cluster.wait_converged();
}
