//! Strict reconfiguration checks, and rebuilding a cluster in place.

use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};

use crate::support::cluster::members::{Address, Cluster, until_slowly};
use crate::support::requests::{key, put};
use crate::support::server::free_port;
use crate::support::{Code, Status, under_test};

/// How long members must have been connected before the membership may change.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

/// Only a lower bound on the time is asserted, which a slow machine cannot break.
#[test]
fn membership_changes_wait_for_stable_connections() {
    let mut cluster = Cluster::at(&[(); 3].map(|()| Address::direct()), under_test(), &[]);
    // The restarted members have never been connected to the third, however long the requests take.
    (0..3).for_each(|member| cluster.kill(member));
    (0..2).for_each(|member| cluster.spawn(member));
    cluster.wait_ready();
    let leader = cluster.leader();
    let follower = cluster.follower();
    let add = MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
        is_learner: true,
    };
    let remove = MemberRemoveRequest { id: cluster.id(follower) };
    let [at_leader, at_follower] = [leader, follower].map(|member| {
        // The member must know that all others have started, or it reports that instead.
        cluster.call_with_retry(member, &key("a"));
        cluster.server(member).client()
    });
    let results = [
        at_leader.try_call(&add).map(drop),
        at_follower.try_call(&add).map(drop),
        at_follower.try_call(&remove).map(drop),
    ];
    let unhealthy = Err(Status::new(Code::Unavailable, "etcdserver: unhealthy cluster"));
    assert_eq!(results, [(); 3].map(|()| unhealthy.clone()));

    let started = Instant::now();
    cluster.spawn(2);
    // An attempt may take effect without a response.
    let is_added = |member| {
        cluster
            .try_call(member, &add)
            .err()
            .is_none_or(|status| status.message.contains("already exists"))
    };
    until_slowly("the learner to be added", || {
        (is_added(leader) || is_added(follower)).then_some(())
    });
    assert!(started.elapsed() >= HEALTHY_AFTER);
}

#[test]
fn cluster_can_be_rebuilt_in_place() {
    let mut cluster = Cluster::start(3);
    cluster.call_with_retry(0, &put("old", ""));
    let rebuild = |cluster: &mut Cluster, member| {
        cluster.kill(member);
        cluster.wipe(member);
        cluster.add_flag(member, "--initial-cluster-token=rebuilt");
        cluster.spawn(member);
    };
    rebuild(&mut cluster, 0);
    // Bramble's text and etcd's.
    let reasons = ["the other members belong to cluster", "cluster ID mismatch"];
    until_slowly("the reason to be logged", || {
        reasons.iter().find(|reason| cluster.server(0).log().contains(**reason))
    });
    rebuild(&mut cluster, 1);
    rebuild(&mut cluster, 2);
    cluster.wait_ready();
    assert_eq!(cluster.call_with_retry(0, &key("old")).count, 0);
    cluster.call_with_retry(0, &put("new", ""));
    assert_eq!(
        cluster.wait_converged(),
        cluster.call_with_retry(2, &key("new")).kvs[0].mod_revision
    );
}
