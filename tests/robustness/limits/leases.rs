//! Twenty thousand leases with one key each: renewal, expiry and revocation.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest};

use super::{report, report_memory, with_concurrent_client};
use crate::support::requests::{
    Revision, Watch, grant, keep_alive, prefix, put_leased, watch_prefix,
};
use crate::support::{Client, Server};

const LEASES: i64 = 20_000;

fn grant_all(client: &Client, ttl: i64) {
    let started = Instant::now();
    let grants: Vec<_> = (1..=LEASES).map(|id| grant(ttl, id)).collect();
    assert!(client.call_all(&grants, 500).iter().all(Result::is_ok));
    report(format!("{LEASES} leases granted"), format!("{:.2?}", started.elapsed()));
    let started = Instant::now();
    let puts: Vec<_> =
        (1..=LEASES).map(|id| put_leased(format!("leased/{id:06}"), "", id)).collect();
    assert!(client.call_all(&puts, 500).iter().all(Result::is_ok));
    report(format!("{LEASES} keys attached"), format!("{:.2?}", started.elapsed()));
}

/// Renews every lease over one stream.
fn renew_all(client: &Client, ttl: i64) {
    let mut stream = keep_alive(client);
    for id in 1..=LEASES {
        stream.send(&LeaseKeepAliveRequest { id });
    }
    for id in 1..=LEASES {
        let response = stream.recv();
        assert_eq!((response.id, response.ttl), (id, ttl), "responses must arrive in order");
    }
}

/// Reads events until every leased key is deleted, each in its own revision.
fn expect_all_deleted(deletions: &mut Watch) {
    let mut gone = BTreeSet::new();
    let mut newest = 0;
    while gone.len() < LEASES as usize {
        for event in deletions.events().events {
            let kv = event.kv.unwrap();
            if event.r#type == 1 {
                assert!(kv.mod_revision > newest, "two leases were revoked in one revision");
                newest = kv.mod_revision;
                assert!(gone.insert(kv.key.to_vec()), "a key was deleted twice");
            }
        }
    }
}

#[test]
#[ignore = "takes about a minute: make soak SUITE=limits"]
fn soak_many_leases_are_renewed_and_expire_together() {
    const TTL: i64 = 20;
    let mut server = Server::start();
    let client = server.client();
    report_memory(&server, "idle");
    let mut deletions = Watch::open(&client);
    deletions.create(watch_prefix("leased/"));
    with_concurrent_client(&server, "while leases are granted", || grant_all(&client, TTL));
    report_memory(&server, "with 20,000 leases and keys");
    let started = Instant::now();
    with_concurrent_client(&server, "while leases are renewed", || {
        (0..3).for_each(|_| renew_all(&client, TTL))
    });
    let renewals = 3.0 * LEASES as f64 / started.elapsed().as_secs_f64();
    report("renewals over one stream", format!("{renewals:.0}/s"));
    // Each renewal resets the TTL, also after a restart.
    server.kill();
    let started = Instant::now();
    server.restart();
    report("start with 20,000 leases and keys after kill -9", format!("{:.2?}", started.elapsed()));
    let client = server.client();
    renew_all(&client, TTL);
    let renewed = Instant::now();
    assert_eq!(client.call(&LeaseLeasesRequest {}).leases.len(), LEASES as usize);
    assert_eq!(client.call(&prefix("leased/")).count, LEASES);
    let revision = super::revision_of(&client);
    let mut deletions = Watch::open(&client);
    deletions.create(watch_prefix("leased/"));
    while renewed.elapsed() < Duration::from_secs(TTL as u64 - 2) {
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(super::revision_of(&client), revision, "a lease expired early");
    with_concurrent_client(&server, "while all leases expire", || {
        expect_all_deleted(&mut deletions)
    });
    report(
        "all 20,000 were revoked after their TTL within",
        format!("{:.1?}", renewed.elapsed() - Duration::from_secs(TTL as u64)),
    );
    assert_eq!(client.call(&prefix("leased/")).count, 0);
    assert_eq!(client.call(&LeaseLeasesRequest {}).leases, []);
    report_memory(&server, "after their expiry");
}

#[test]
fn each_of_many_revocations_has_its_own_revision() {
    let server = Server::start();
    let client = server.client();
    grant_all(&client, 9_000);
    let before = client.call(&prefix("leased/")).revision();
    let mut deletions = Watch::open(&client);
    deletions.create(watch_prefix("leased/"));
    let started = Instant::now();
    let revokes: Vec<_> = (1..=LEASES).map(|id| LeaseRevokeRequest { id }).collect();
    assert!(client.call_all(&revokes, 500).iter().all(Result::is_ok));
    report(format!("{LEASES} leases revoked"), format!("{:.2?}", started.elapsed()));
    expect_all_deleted(&mut deletions);
    let after = client.call(&prefix("leased/"));
    assert_eq!((after.count, after.revision()), (0, before + LEASES));
    report_memory(&server, "after 20,000 revocations");
}
