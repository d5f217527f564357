//! The Lock and Election services.
//!
//! `BRAMBLE_BIN=tests/oracle/bin/etcd` validates these tests against etcd, except those in
//! [`beyond_etcd`] and [`permissions`].

mod beyond_etcd;
mod election;
mod lock;
mod permissions;

use bramble::pb::etcdserverpb::RangeRequest;
use bramble::pb::v3electionpb::{CampaignRequest, LeaderRequest, LeaderResponse};
use bramble::pb::v3lockpb::{LockRequest, UnlockRequest};
use bytes::Bytes;

use crate::support::cluster::members::Cluster;
use crate::support::grpc::Stream;
use crate::support::requests::{OBSERVE, Unary, bytes, grant, prefix};
use crate::support::wait::until;
use crate::support::{Client, Code, Server, Status, under_test};

/// A lease TTL that outlasts every test.
const TTL_SECS: i64 = 3600;

/// Starts a server that has the leases 1 to `leases`.
fn start_with_leases(leases: i64) -> (Server, Client) {
    let server = Server::start();
    let client = server.client();
    grant_leases(&client, leases);
    (server, client)
}

/// Starts three members with a long election timeout, because an unplanned election could fail a
/// request that the tests cannot retry.
fn start_cluster(flags: &[&str]) -> Cluster {
    Cluster::of(under_test(), 3, &[&["--election-timeout=3000"], flags].concat())
}

fn grant_leases(client: &Client, leases: i64) {
    let requests: Vec<_> = (1..=leases).map(|id| grant(TTL_SECS, id)).collect();
    client
        .call_all(&requests, 256)
        .into_iter()
        .for_each(|granted| assert_eq!(granted.unwrap().ttl, TTL_SECS));
}

fn lock(name: &str, lease: i64) -> LockRequest {
    LockRequest { name: bytes(name), lease }
}

fn unlock(key: impl AsRef<[u8]>) -> UnlockRequest {
    UnlockRequest { key: bytes(key) }
}

fn campaign(name: &str, lease: i64, value: &str) -> CampaignRequest {
    CampaignRequest { name: bytes(name), lease, value: bytes(value) }
}

fn leader(name: &str) -> LeaderRequest {
    LeaderRequest { name: bytes(name) }
}

/// Sends a unary request without waiting for its response.
fn start<R: Unary>(client: &Client, request: &R) -> Stream<R, R::Response> {
    let mut call = client.open(R::PATH, &[]);
    call.try_send_last(request).unwrap();
    call
}

/// Starts a call, and waits until `name` has `keys` keys.
#[track_caller]
fn enqueue<R: Unary>(
    client: &Client,
    request: &R,
    name: &str,
    keys: i64,
) -> Stream<R, R::Response> {
    let call = start(client, request);
    wait_for_keys(client, name, keys);
    call
}

fn observe(client: &Client, name: &str) -> Stream<LeaderRequest, LeaderResponse> {
    let mut stream = client.open(OBSERVE, &[]);
    stream.try_send_last(&leader(name)).unwrap();
    stream
}

#[track_caller]
fn wait_for_keys(client: &Client, name: &str, count: i64) {
    let request = RangeRequest { count_only: true, ..prefix(format!("{name}/")) };
    until(&format!("{name} to have {count} keys"), || {
        (client.call(&request).count == count).then_some(())
    });
}

fn keys(client: &Client, name: &str) -> Vec<Bytes> {
    client.call(&prefix(format!("{name}/"))).kvs.into_iter().map(|kv| kv.key).collect()
}

/// Every error of these services has this code.
fn unknown(text: &str) -> Status {
    Status::new(Code::Unknown, text)
}
