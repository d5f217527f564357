//! HashKV on the members of a cluster.

use bramble::pb::etcdserverpb::{DefragmentRequest, HashKvRequest};

use crate::support::cluster::members::{Cluster, until_slowly};
use crate::support::requests::{compact, delete, put};

#[test]
fn hash_is_unchanged_by_compaction_at_its_revision_and_defragmentation() {
    let cluster = Cluster::start(3);
    let hash = |member, revision| {
        let response = cluster.call_with_retry(member, &HashKvRequest { revision });
        (response.hash, response.compact_revision, response.hash_revision)
    };
    for round in 0..2 {
        for n in 0..8 {
            cluster.call_with_retry(0, &put(format!("k{}", n % 3), format!("{round}/{n}")));
        }
        let revision = cluster.call_with_retry(0, &delete("k0")).header.unwrap().revision;
        // The other members are not asked before the compaction.
        let before = hash(0, revision);
        until_slowly("the compaction", || {
            let result = cluster.try_call(0, &compact(revision));
            result
                .map_or_else(|status| status.message.ends_with("has been compacted"), |_| true)
                .then_some(())
        });
        for member in 0..3 {
            until_slowly("the member to compact", || (hash(member, 0).1 == revision).then_some(()));
            cluster.server(member).client().call(&DefragmentRequest {});
            assert_eq!(hash(member, revision), before, "member {member} in round {round}");
        }
    }
}
