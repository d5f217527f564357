//! A small data set with every kind of replicated data, and a text dump by which two stores are
//! compared.

use std::fmt::Write;

use bramble::pb::etcdserverpb::{
    CompactionRequest, DefragmentRequest, HashKvRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, RangeRequest,
};

use super::requests::*;
use super::{Client, Code};

/// Writes overwrites, deletions, transactions, leases and a compaction. On Bramble, the last writes
/// are only in the WAL.
pub fn populate(client: &Client) {
    for (ttl, id) in [(3600, 7), (7200, 0x7123_4567_89ab_cdef), (5000, 9)] {
        client.call(&grant(ttl, id));
    }
    for request in [
        put("a", "1"),
        put("a", "2"),
        put("gone", "x"),
        put(b"\0\xff", ""),
        put("large", "0123456789".repeat(900)),
    ] {
        client.call(&request);
    }
    client.call(&delete("gone"));
    let compacted = client.call(&put_leased("leased", "1", 7)).revision();
    client.call(&put_leased("revoked", "1", 9));
    client.call(&then(vec![put("t1", "1").op(), delete("a").op(), put("t2", "2").op()]));
    client.call(&CompactionRequest { revision: compacted, physical: true });
    client.call(&DefragmentRequest {});
    client.call(&LeaseRevokeRequest { id: 9 });
    client.call(&grant(4000, 11));
    for request in
        [put("a", "3"), put_leased("t1", "2", 11), put("/relaxed/1", "1"), put("/relaxed/2", "2")]
    {
        client.call(&request);
    }
}

/// Describes the revision, the compaction point, each retained change, and the leases.
pub fn dump(client: &Client) -> String {
    let current = client.call(&key("a")).revision();
    let mut text = format!("revision {current}\n");
    let mut newer = Vec::new();
    for revision in (1..=current).rev() {
        let kvs = match client.try_call(&RangeRequest { revision, ..everything() }) {
            Ok(response) => response.kvs,
            Err(status) => {
                assert_eq!(status.code, Code::OutOfRange, "{status:?}");
                writeln!(text, "compacted at {}", revision + 1).unwrap();
                break;
            }
        };
        if kvs != newer {
            writeln!(text, "at {revision}: {} keys", kvs.len()).unwrap();
        }
        for kv in kvs.iter().filter(|kv| !newer.contains(*kv)) {
            write!(
                text,
                "  {:?} create {} mod {} version {}",
                kv.key, kv.create_revision, kv.mod_revision, kv.version
            )
            .unwrap();
            writeln!(
                text,
                " lease {:x}, {} bytes, CRC {:08x}",
                kv.lease,
                kv.value.len(),
                crc32c::crc32c(&kv.value)
            )
            .unwrap();
        }
        newer = kvs;
    }
    let mut leases: Vec<i64> =
        client.call(&LeaseLeasesRequest {}).leases.iter().map(|lease| lease.id).collect();
    leases.sort_unstable();
    for id in leases {
        let mut lease = client.call(&LeaseTimeToLiveRequest { id, keys: true });
        lease.keys.sort();
        writeln!(text, "lease {id:x}: TTL {}, keys {:?}", lease.granted_ttl, lease.keys).unwrap();
    }
    text
}

/// HashKV at the current revision, with the compacted revision and the hashed one.
pub fn hash(client: &Client) -> (u32, i64, i64) {
    let response = client.call(&HashKvRequest { revision: 0 });
    (response.hash, response.compact_revision, response.hash_revision)
}
