//! Tests of the cache and the address file, with scripted lookups and a manual clock.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::pin::pin;

use futures_lite::future::{block_on, poll_once};

use super::NameService::{Dns, Mdns};
use super::cache::{FAILURE_TTL, MAX_ENTRIES, MAX_THREADS, STALE_AFTER};
use super::testing::{MockResolver, down, host, hosts, until};
use super::*;

const WAIT: Duration = Duration::from_secs(3);

/// An address file of format 1. Every later release must read it.
const FORMAT_1: &str = "bramble-peer-addresses 1\ndns 10.0.0.2 pi2.lan\ndns pi2.lan 10.0.0.2 fd00::2\n\
                        mdns pi3.local 10.0.0.3 fe80::3%2\ncrc32c 85d17386\n";

fn lookup(mock: &MockResolver, name: &str) -> Answer {
    block_on(mock.resolver.addresses(&host(name), WAIT))
}

/// Looks up `name` while DNS is stalled, and expects the caller to wait for exactly `time`.
fn lookup_taking(mock: &MockResolver, name: &str, time: Duration) -> Answer {
    let name = host(name);
    let step = Duration::from_millis(1);
    let mut answer = pin!(mock.resolver.addresses(&name, WAIT));
    for step in [time - step, step] {
        assert_eq!(block_on(poll_once(&mut answer)), None);
        mock.timers.advance(step);
    }
    block_on(answer)
}

fn lookup_peer(mock: &MockResolver, name: &str) -> Answer {
    let answer = lookup(mock, name);
    mock.resolver.mark_as_peer(&host(name));
    mock.settle();
    answer
}

#[test]
fn slow_lookup_is_shared_and_outlives_its_callers() {
    let mock = MockResolver::new();
    mock.set(Dns, "pi2", Ok("10.0.0.2"));
    mock.stall(true);
    for _ in 0..3 {
        assert_eq!(
            lookup_taking(&mock, "pi2", WAIT).error.unwrap().to_string(),
            "DNS has not responded yet"
        );
    }
    mock.stall(false);
    mock.settle();
    assert_eq!(lookup(&mock, "pi2"), Answer { last_known: hosts("10.0.0.2"), ..Answer::default() });
    assert_eq!(mock.script().lookups.len(), 1);
}

#[test]
fn stale_answer_is_served_until_the_new_one_arrives() {
    let mock = MockResolver::new();
    mock.set(Dns, "pi2", Ok("10.0.0.2"));
    lookup(&mock, "pi2");
    mock.set(Dns, "pi2", Ok("10.0.0.9"));
    mock.expire();
    mock.stall(true);
    assert_eq!(lookup_taking(&mock, "pi2", STALE_AFTER).valid(), hosts("10.0.0.2"));
    assert_eq!(
        lookup(&mock, "pi2").valid(),
        hosts("10.0.0.2"),
        "a later caller does not wait again"
    );
    mock.stall(false);
    mock.settle();
    assert_eq!(lookup(&mock, "pi2").valid(), hosts("10.0.0.9"));
}

#[test]
fn outage_keeps_an_answer_and_a_denial_withdraws_it() {
    let mock = MockResolver::new();
    let steps = [
        (Ok("10.0.0.2"), "10.0.0.2"),
        (Err(down()), "10.0.0.2"),
        (Err(LookupError::NotFound), ""),
        (Err(down()), ""),
        (Ok("10.0.0.2"), "10.0.0.2"),
    ];
    for (result, valid) in steps {
        mock.set(Dns, "pi2", result.clone());
        mock.expire();
        let answer = lookup(&mock, "pi2");
        assert_eq!((answer.valid(), &answer.error), (&hosts(valid)[..], &result.err()));
        assert_eq!(answer.last_known, hosts("10.0.0.2"));
    }
}

#[test]
fn failure_is_cached_briefly() {
    let mock = MockResolver::new();
    lookup(&mock, "pi2");
    mock.set(Dns, "pi2", Ok("10.0.0.2"));
    assert_eq!(lookup(&mock, "pi2").error, Some(LookupError::NotFound));
    mock.timers.advance(FAILURE_TTL);
    assert_eq!(lookup(&mock, "pi2").valid(), hosts("10.0.0.2"));
}

#[test]
fn entries_and_threads_are_bounded() {
    let mock = MockResolver::new();
    mock.set(Dns, "peer", Ok("10.0.0.2"));
    lookup_peer(&mock, "peer");
    mock.stall(true);
    let start = |n| block_on(poll_once(mock.resolver.query(Dns, &host(&format!("host{n}")), WAIT)));
    assert!((1..MAX_ENTRIES).all(|n| start(n).is_none()));
    assert!(start(MAX_ENTRIES).unwrap().error.unwrap().to_string().contains("in progress"));
    until(|| mock.script().lookups.len() > MAX_THREADS);
    assert_eq!(mock.script().lookups.len(), 1 + MAX_THREADS);
    mock.stall(false);
    mock.settle();
    assert_eq!(mock.script().lookups.len(), MAX_ENTRIES);
    // The new name evicts `host1`, which then needs another lookup. The peer stays.
    for name in ["new", "peer", "host2", "host1"] {
        lookup(&mock, name);
    }
    assert_eq!(mock.script().lookups.len(), MAX_ENTRIES + 2);
}

#[test]
fn local_name_prefers_mdns_unless_it_has_more_labels() {
    let mock = MockResolver::new();
    for name in [
        "both.local",
        "pi2.LOCAL.",
        "a.b.local",
        "pi2.lan",
        "down.cluster.local",
        "svc.cluster.local",
    ] {
        mock.set(Mdns, name, Ok("10.0.0.2"));
    }
    for name in ["both.local", "dns.local", "svc.cluster.local"] {
        mock.set(Dns, name, Ok("10.0.0.1"));
    }
    mock.set(Dns, "down.cluster.local", Err(down()));
    assert_eq!(lookup(&mock, "svc.cluster.local").valid(), hosts("10.0.0.1"));
    assert_eq!(lookup(&mock, "pi2.lan").error, Some(LookupError::NotFound));
    assert_eq!(lookup(&mock, "down.cluster.local").error, Some(down()));
    assert!(mock.script().lookups.iter().all(|query| query.source == Dns));
    assert_eq!(lookup(&mock, "both.local").valid(), hosts("10.0.0.2"));
    assert_eq!(lookup(&mock, "dns.local").valid(), hosts("10.0.0.1"));
    assert_eq!(lookup(&mock, "pi2.LOCAL.").valid(), hosts("10.0.0.2"));
    assert_eq!(lookup(&mock, "a.b.local").valid(), hosts("10.0.0.2"));
    assert_eq!(
        lookup(&mock, "off.local").error.unwrap().to_string(),
        "mDNS is silent, and no such host in DNS or /etc/hosts"
    );
}

#[test]
fn current_mdns_answer_beats_a_stale_dns_answer() {
    let mock = MockResolver::new();
    mock.set(Dns, "pi2.local", Ok("10.0.0.1"));
    lookup(&mock, "pi2.local");
    mock.set(Dns, "pi2.local", Err(down()));
    mock.expire();
    assert_eq!(lookup(&mock, "pi2.local").valid(), hosts("10.0.0.1"));
    mock.set(Mdns, "pi2.local", Ok("10.0.0.2"));
    mock.expire();
    assert_eq!(lookup(&mock, "pi2.local").valid(), hosts("10.0.0.2"));
}

#[test]
fn stale_mdns_answer_precedes_the_dns_answer_until_it_is_withdrawn() {
    let mock = MockResolver::new();
    mock.set(Dns, "pi2.local", Ok("10.0.0.1"));
    let steps = [
        (Ok("10.0.0.2"), "10.0.0.2"),
        (Err(down()), "10.0.0.2 10.0.0.1"),
        (Err(LookupError::NotFound), "10.0.0.1"),
    ];
    for (result, valid) in steps {
        mock.set(Mdns, "pi2.local", result);
        mock.expire();
        assert_eq!(lookup(&mock, "pi2.local").valid(), hosts(valid));
    }
}

#[test]
fn stalled_dns_does_not_block_mdns() {
    let mock = MockResolver::new();
    mock.set(Mdns, "pi2.local", Ok("10.0.0.2"));
    mock.stall(true);
    assert_eq!(lookup(&mock, "pi2.local").valid(), hosts("10.0.0.2"));
    mock.stall(false);
}

#[test]
fn peers_survive_a_restart_and_the_file_changes_only_with_them() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(file::NAME);
    let first = MockResolver::new();
    first.resolver.persist_in(dir.path());
    first.set(Dns, "other", Ok("10.0.0.7"));
    lookup(&first, "other");
    lookup_peer(&first, "unknown");
    assert!(!path.exists());
    first.set(Dns, "pi2", Ok("10.0.0.2 10.0.1.2"));
    lookup_peer(&first, "pi2");
    // The open file keeps its inode number from being reused.
    let written = fs::File::open(&path).unwrap();
    let is_unchanged = || fs::metadata(&path).unwrap().ino() == written.metadata().unwrap().ino();
    for result in [Ok("10.0.1.2 10.0.0.2"), Err(down())] {
        first.set(Dns, "pi2", result);
        first.expire();
        lookup_peer(&first, "pi2");
    }
    assert!(is_unchanged());

    let second = MockResolver::new();
    second.resolver.persist_in(dir.path());
    second.set(Dns, "pi2", Err(down()));
    second.set(Dns, "other", Err(down()));
    assert_eq!(lookup_peer(&second, "pi2").valid(), hosts("10.0.0.2 10.0.1.2"));
    assert_eq!(lookup(&second, "other").valid(), []);
    assert!(is_unchanged());
    second.set(Dns, "pi2", Err(LookupError::NotFound));
    second.expire();
    lookup_peer(&second, "pi2");
    assert_eq!(file::load(&path), [], "a withdrawn answer must not return after a restart");
}

#[test]
fn saved_answer_never_overrides_a_newer_one() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(file::NAME), FORMAT_1).unwrap();
    let mock = MockResolver::new();
    lookup(&mock, "pi2.lan");
    mock.resolver.persist_in(dir.path());
    assert_eq!(lookup(&mock, "pi2.lan").valid(), []);
    mock.set(Mdns, "pi3.local", Ok("10.0.0.9"));
    assert_eq!(lookup_peer(&mock, "pi3.local").valid(), hosts("10.0.0.9"));
}

#[test]
fn file_keeps_the_most_recent_peers() {
    let dir = tempfile::tempdir().unwrap();
    let mock = MockResolver::new();
    for name in (0..=MAX_PEER_ENTRIES).map(|n| format!("pi{n}")) {
        mock.set(Dns, &name, Ok("10.0.0.2"));
        lookup_peer(&mock, &name);
    }
    mock.resolver.persist_in(dir.path());
    mock.settle();
    let records = file::load(&dir.path().join(file::NAME));
    assert_eq!(records.len(), MAX_PEER_ENTRIES);
    assert!(records.iter().all(|(query, _)| query.host != host("pi0")));
}

#[test]
fn format_1_is_stable_and_corruption_is_detected() {
    let records = file::decode(FORMAT_1.as_bytes()).unwrap();
    assert_eq!(
        records[2],
        (Query { source: Mdns, host: host("pi3.local") }, hosts("10.0.0.3 fe80::3%2"))
    );
    assert_eq!(file::encode(&records), FORMAT_1);
    for index in 0..FORMAT_1.len() {
        let mut bytes = FORMAT_1.as_bytes().to_vec();
        assert!(file::decode(&bytes[..index]).is_err(), "cut at {index}");
        bytes[index] ^= 1;
        assert!(file::decode(&bytes).is_err(), "changed at {index}");
    }
}
