//! A full store in a cluster that still has a member of an earlier release.

use super::{RELEASE_0_3, released};
use crate::e2e::serving::cleanup::{COMPACTION_KEY, is_admitted, update};
use crate::e2e::serving::nospace::{AUTO_DISARM, QUOTA, exceed_quota};
use crate::support::cluster::members::{Cluster, until_slowly};
use crate::support::requests::{delete_range, put};
use crate::support::under_test;

#[test]
#[ignore = "builds the released binary: make test-upgrade"]
fn full_store_recovers_without_new_entries_beside_3f2e32f() {
    let mut cluster = Cluster::of(released(RELEASE_0_3), 3, &[QUOTA, AUTO_DISARM]);
    for member in [0, 1] {
        cluster.terminate(member);
        cluster.set_binary(member, under_test());
        cluster.spawn(member);
        cluster.wait_ready();
    }
    cluster.move_leader(0);
    let client = cluster.server(0).client();
    client.call(&put(COMPACTION_KEY, "0"));
    exceed_quota(&client);
    assert!(!is_admitted(&client, &update(&client, COMPACTION_KEY, "1")));
    client.call(&delete_range("key", "key999"));
    until_slowly("writes to resume", || {
        cluster.move_leader(0);
        client.try_call(&update(&client, COMPACTION_KEY, "1")).ok()
    });
    cluster.wait_converged();
}
