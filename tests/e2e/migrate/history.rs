//! A workload of the requests that kine supports, and a text dump by which kine and Bramble are
//! compared.

use std::fmt::Write;

use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use bramble::pb::etcdserverpb::{RangeRequest, WatchCreateRequest};
use bramble::pb::mvccpb::KeyValue;

use crate::support::kubernetes::kine::BOOTSTRAP_KEY;
use crate::support::random::Random;
use crate::support::requests::*;
use crate::support::{Client, Code};

pub const COMPACT_REV_KEY: &str = "compact_rev_key";
/// The key of the workload's last write.
const LAST_KEY: &str = "/registry/last";

/// Makes about `steps` writes to `keys` keys: puts with and without leases, deletes, and two
/// compactions.
pub fn populate(client: &Client, random: &mut Random, steps: u64, keys: u64) {
    client.call(&put(BOOTSTRAP_KEY, (0..=255).cycle().take(9000).collect::<Vec<u8>>()));
    for step in 0..steps {
        let name = format!("/registry/pods/{}", random.below(keys));
        // A record of more than 4061 bytes continues on overflow pages.
        let length = [
            0,
            random.below(200),
            random.below(200),
            3990 + random.below(80),
            random.below(13_000),
        ];
        let value = format!("{step},")
            .bytes()
            .cycle()
            .take(length[random.below(5) as usize] as usize)
            .collect::<Vec<u8>>();
        let revision = match random.below(6) {
            0 => client.call(&then(vec![key(&name).op(), delete(&name).op()])).revision(),
            1 => client
                .call(&put_leased(&name, value, client.call(&grant(3600 << random.below(2), 0)).id))
                .revision(),
            _ => client.call(&put(&name, value)).revision(),
        };
        if step == steps / 3 || step == steps / 2 {
            compact_like_apiserver(client, revision);
        }
    }
    client.call(&put(LAST_KEY, "1"));
}

/// Claims and makes a compaction as kube-apiserver does.
#[track_caller]
pub fn compact_like_apiserver(client: &Client, revision: i64) {
    let version = client.call(&key(COMPACT_REV_KEY)).kvs.first().map_or(0, |kv| kv.version);
    let is_unclaimed = cmp(COMPACT_REV_KEY, CompareResult::Equal, TargetUnion::Version(version));
    let claim = txn(
        vec![is_unclaimed],
        vec![put(COMPACT_REV_KEY, revision.to_string()).op()],
        vec![key(COMPACT_REV_KEY).op()],
    );
    assert!(client.call(&claim).succeeded);
    client.call(&compact(revision));
}

/// Describes the key-values at every revision that is not compacted, and the events between them.
/// It omits versions, which kine lacks, except that of [`COMPACT_REV_KEY`].
pub fn dump(client: &Client) -> String {
    let last = client.call(&key(LAST_KEY));
    let mut text = format!("revision {}\n", last.revision());
    let mut revision = last.revision();
    let mut newer = Vec::new();
    while let Some(kvs) = read_at(client, revision) {
        writeln!(text, "at {revision}: {} keys", kvs.len()).unwrap();
        kvs.iter()
            .filter(|kv| !newer.contains(*kv))
            .for_each(|kv| writeln!(text, "  {}", describe(kv)).unwrap());
        (revision, newer) = (revision - 1, kvs);
    }
    writeln!(text, "compacted at {}", revision + 1).unwrap();
    let mut watch = Watch::open(client);
    watch.create(WatchCreateRequest {
        start_revision: revision + 2,
        prev_kv: true,
        ..watch_prefix("/registry/")
    });
    while revision < last.kvs[0].mod_revision {
        for event in watch.recv().events {
            let kind = event.r#type().as_str_name();
            let kv = event.kv.unwrap();
            let previous = event.prev_kv.map(|kv| (kv.mod_revision, crc32c::crc32c(&kv.value)));
            writeln!(text, "{kind} {:?} at {}, after {previous:?}", kv.key, kv.mod_revision)
                .unwrap();
            revision = kv.mod_revision;
        }
    }
    text
}

/// Returns `None` if `revision` is compacted.
fn read_at(client: &Client, revision: i64) -> Option<Vec<KeyValue>> {
    let mut kvs = match client.try_call(&RangeRequest { revision, ..prefix("/") }) {
        Ok(response) => response.kvs,
        Err(status) => {
            assert_eq!(status.code, Code::OutOfRange, "{status:?}");
            return None;
        }
    };
    // kine cannot list all keys at once.
    kvs.extend(client.call(&RangeRequest { revision, ..key(COMPACT_REV_KEY) }).kvs);
    Some(kvs)
}

fn describe(kv: &KeyValue) -> String {
    let KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
    let version =
        if key == COMPACT_REV_KEY { format!(" version {version}") } else { String::new() };
    let length = value.len();
    let crc = crc32c::crc32c(value);
    format!(
        "{key:?} create {create_revision} mod {mod_revision}{version} lease {lease}, {length} bytes, CRC {crc:08x}"
    )
}

/// Asserts that two dumps are equal, and shows only their first difference.
#[track_caller]
pub fn assert_same(actual: &str, expected: &str) {
    for (number, (actual, expected)) in actual.lines().zip(expected.lines()).enumerate() {
        assert_eq!(actual, expected, "line {}", number + 1);
    }
    assert_eq!(actual.lines().count(), expected.lines().count());
}
