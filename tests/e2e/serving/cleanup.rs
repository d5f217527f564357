//! With `--auto-disarm-nospace`, a full store admits the puts with which Kubernetes frees space,
//! and compacts its history.

use bramble::pb::etcdserverpb::TxnRequest;
use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};

use super::nospace::{AUTO_DISARM, QUOTA, exceed_quota};
use crate::support::cluster::members::{Cluster, until_slowly};
use crate::support::requests::*;
use crate::support::{Client, Code, Server, under_test};

pub const COMPACTION_KEY: &str = "compact_rev_key";
const POD: &str = "/registry/pods/default/web";
const LEASE: &str = "/registry/leases/kube-system/kube-scheduler";
/// Objects whose metadata has only a creation timestamp, or only a deletion timestamp.
const RUNNING: &[u8] = b"k8s\0\x12\x06\x0a\x04\x42\x02\x08\x01";
const TERMINATING: &[u8] = b"k8s\0\x12\x06\x0a\x04\x4a\x02\x08\x01";

/// A write as kube-apiserver sends it.
pub fn update(client: &Client, name: &str, value: impl AsRef<[u8]>) -> TxnRequest {
    let revision = client.call(&key(name)).kvs.first().map_or(0, |kv| kv.mod_revision);
    txn(
        vec![cmp(name, CompareResult::Equal, TargetUnion::ModRevision(revision))],
        vec![put(name, value).op()],
        vec![key(name).op()],
    )
}

pub fn is_admitted(client: &Client, request: &TxnRequest) -> bool {
    client
        .try_call(request)
        .inspect_err(|error| assert_eq!(error.code, Code::ResourceExhausted))
        .is_ok_and(|response| response.succeeded)
}

fn fill(client: &Client) {
    client.call(&then(vec![put(POD, RUNNING).op(), put(LEASE, "").op()]));
    exceed_quota(client);
}

#[test]
fn only_cleanup_is_admitted_and_only_with_the_flag() {
    for has_flag in [false, true] {
        let mut server =
            Server::builder().flag(QUOTA).flag(format!("{AUTO_DISARM}={has_flag}")).start();
        let client = server.client();
        fill(&client);
        let cases: [(&str, &[u8], bool); 10] = [
            (POD, RUNNING, false),
            (POD, br#"{"metadata": {"deletionTimestamp": null}, "deletionTimestamp": "x"}"#, false),
            (POD, br#"{"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}"#, true),
            (POD, TERMINATING, true),
            ("/registry/pods/default/new", TERMINATING, false),
            (LEASE, b"renewed", true),
            (LEASE, &[0; 5000], false),
            ("/registry/leases/default/new", b"", false),
            (COMPACTION_KEY, &[b'1'; 20], false),
            (COMPACTION_KEY, b"12", true),
        ];
        for (number, (name, value, is_cleanup)) in cases.into_iter().enumerate() {
            assert_eq!(
                is_admitted(&client, &update(&client, name, value)),
                has_flag && is_cleanup,
                "case {number}"
            );
        }
        assert!(!is_admitted(
            &client,
            &TxnRequest { failure: vec![put("other", "").op()], ..update(&client, LEASE, "") }
        ));
        // The log alone decides the replay.
        server.kill();
        server.add_flag(format!("{AUTO_DISARM}={}", !has_flag));
        server.restart();
        assert_eq!(
            server.client().call(&key(POD)).kvs[0].value,
            if has_flag { TERMINATING } else { RUNNING }
        );
    }
}

#[test]
fn reserve_is_bounded_between_compactions_and_in_all() {
    let server = Server::builder().flag(QUOTA).flag(AUTO_DISARM).start();
    let client = server.client();
    fill(&client);
    let large = format!(r#"{{"metadata": {{"deletionTimestamp": "{}"}}}}"#, "x".repeat(1_000_000));
    let rounds = (1..=6).map(|revision| {
        client.call(&compact(revision));
        (0..9).take_while(|_| is_admitted(&client, &update(&client, POD, &large))).count()
    });
    assert_eq!(rounds.collect::<Vec<_>>(), [4, 4, 4, 4, 0, 0]);
    assert!(is_admitted(&client, &update(&client, COMPACTION_KEY, "6")));
}

#[test]
fn cluster_with_a_member_down_resumes_without_a_clients_compaction() {
    let mut cluster = Cluster::of(under_test(), 3, &[QUOTA, AUTO_DISARM]);
    let follower = cluster.follower();
    let absent = (0..3).find(|member| ![follower, cluster.leader()].contains(member)).unwrap();
    let client = cluster.server(follower).client();
    fill(&client);
    cluster.kill(absent);
    // The follower then has no report of the absent member.
    cluster.terminate(follower);
    cluster.spawn(follower);
    cluster.call_with_retry(follower, &key(POD));
    let client = cluster.server(follower).client();
    cluster.call_with_retry(follower, &update(&client, COMPACTION_KEY, "1"));
    cluster.call_with_retry(follower, &update(&client, POD, TERMINATING));
    cluster.call_with_retry(follower, &delete_range("key", "key999"));
    until_slowly("writes to resume", || client.try_call(&put("k", vec![0; 100_000])).ok());
    cluster.spawn(absent);
    cluster.wait_ready();
    cluster.wait_converged();
    assert_eq!(cluster.call_with_retry(absent, &key(POD)).kvs[0].value, TERMINATING);
}
