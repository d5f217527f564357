//! Runs the static board binaries under CPU emulation, to catch bugs that depend on the word size,
//! the C library or the implementation of atomics.
//!
//! `BOARDS` lists the binaries, which `cross/emulate.sh` prepares. `make test-dist` covers all of
//! them.

mod erratum;
mod sandbox;
mod year_2038;

use std::path::PathBuf;

use bramble::pb::etcdserverpb::{DefragmentRequest, LeaseTimeToLiveRequest, StatusRequest};

use crate::support::requests::{Revision, compact, everything, grant, key, put, put_leased};
use crate::support::server::Builder;
use crate::support::wait::DEADLINE;
use crate::support::{Etcdctl, Security, Server, Version};

/// Returns the binaries listed in `BOARDS`. Reports the test as skipped if there are none.
pub fn binaries() -> Vec<PathBuf> {
    let named = std::env::var("BOARDS").unwrap_or_default();
    if named.is_empty() {
        crate::support::skipped(
            "BOARDS lists no board binary; `make test-system` and `make dist-test` set it",
        );
    }
    named.split_whitespace().map(PathBuf::from).collect()
}

/// Returns one server builder per board binary.
fn boards() -> impl Iterator<Item = Builder> {
    binaries()
        .into_iter()
        .inspect(|path| println!("on {}", path.display()))
        .map(|path| Server::builder().binary(path))
}

#[test]
fn system_cross_released_data_directories_open() {
    for binary in binaries() {
        let bits = if binary.ends_with("armv6") || binary.ends_with("armv7") { 32 } else { 64 };
        crate::compat::released_formats::assert_fixtures_open(
            || Server::builder().binary(binary.clone()),
            bits,
        );
    }
}

#[test]
fn system_cross_data_survives_shutdown_and_kill() {
    for board in boards() {
        let mut server = board.security(Security::Mutual).start();
        let etcdctl = Etcdctl::new(Version::V37, &server);
        let mut watch = etcdctl.spawn(&["watch", "--prefix", "/pi/", "--rev=1"], "");
        assert_eq!(etcdctl.stdout(&["put", "/pi/1", "raspberry"]), "OK\n");
        assert!(
            watch.wait_for(DEADLINE, |seen| seen == "PUT\n/pi/1\nraspberry\n"),
            "{:?}",
            watch.output_so_far()
        );
        assert!(server.terminate().code().is_none(), "the server must exit by the signal");
        server.restart();
        assert_eq!(etcdctl.stdout(&["put", "/pi/2", "blackberry"]), "OK\n");
        server.kill();
        server.restart();
        assert_eq!(
            etcdctl.stdout(&["get", "--prefix", "/pi/"]),
            "/pi/1\nraspberry\n/pi/2\nblackberry\n"
        );
    }
}

/// A checkpoint of several megabytes survives compaction, defragmentation and a restart.
#[test]
fn system_cross_checkpoint_round_trips() {
    const KEYS: usize = 60;
    let value = |n: usize| vec![n as u8; 100_000];
    for board in boards() {
        let mut server = board.start();
        let client = server.client();
        for round in 0..2 {
            for n in 0..KEYS {
                client.call(&put(format!("{n:02}"), value(n + round)));
            }
        }
        client.call(&compact(client.call(&key("00")).revision()));
        client.call(&DefragmentRequest {});
        let status = client.call(&StatusRequest {});
        assert!((6_000_000..12_000_000).contains(&status.db_size), "{status:?}");
        server.terminate();
        server.restart();
        let found = server.client().call(&everything());
        let is_intact = |(n, kv): (usize, &bramble::pb::mvccpb::KeyValue)| kv.value == value(n + 1);
        assert!(found.kvs.len() == KEYS && found.kvs.iter().enumerate().all(is_intact));
    }
}

/// Covers each path of the 32-bit `memcpy`: blocks, words and bytes. The key's length shifts the
/// value's alignment.
#[test]
fn system_cross_values_of_every_short_length_and_alignment_round_trip() {
    let rows = |shift: usize| {
        (0..100u8).map(move |length| {
            (format!("{shift}/{length:0width$}", width = 2 + shift), Vec::from_iter(1..=length))
        })
    };
    for board in boards() {
        let mut server = board.start();
        let client = server.client();
        for (key, value) in (0..4).flat_map(rows) {
            client.call(&put(key, value));
        }
        server.terminate();
        server.restart();
        let found = server.client().call(&everything()).kvs;
        let found: Vec<_> = found
            .iter()
            .map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv.value.to_vec()))
            .collect();
        assert_eq!(found, (0..4).flat_map(rows).collect::<Vec<_>>());
    }
}

/// Uses a lease ID and a TTL that exceed 32 bits, and a quota that a 32-bit process cannot map.
#[test]
fn system_cross_64_bit_values_are_not_truncated() {
    const ID: i64 = 0x7123_4567_89ab_cdef;
    const TTL: i64 = 9_000_000_000;
    for board in boards() {
        let mut server = board.flag("--quota-backend-bytes=8589934592").start();
        let client = server.client();
        assert_eq!(client.call(&grant(TTL, ID)).ttl, TTL);
        client.call(&put_leased("k", "v", ID));
        let quota = client.call(&StatusRequest {}).db_size_quota;
        assert!(
            quota == 8 << 30 || (256 << 20..2 << 30).contains(&quota),
            "quota {quota} is neither the requested size nor a mappable one"
        );
        server.kill();
        server.restart();
        let client = server.client();
        assert_eq!(client.call(&key("k")).kvs[0].lease, ID);
        let left = client.call(&LeaseTimeToLiveRequest { id: ID, keys: true });
        assert!(left.granted_ttl == TTL && left.ttl > TTL - 3600 && left.keys == ["k"], "{left:?}");
    }
}
