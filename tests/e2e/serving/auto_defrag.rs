//! `--auto-defrag`. The volumes are small, so that the members do not wait for the file to settle.

use crate::support::cluster::members::{Address, Cluster, until_slowly};
use crate::support::corruption::db_path;
use crate::support::requests::{Revision, compact, delete_range, key, put};
use crate::support::under_test;
use crate::support::volume::Volume;

#[test]
fn system_slow_members_return_the_space_of_a_burst_in_turn() {
    if Volume::mount(16 << 20).is_none() {
        return;
    }
    let addresses = [(); 3].map(|()| Address { disk: Some(160 << 20), ..Address::direct() });
    let cluster = Cluster::at(&addresses, under_test(), &["--auto-defrag", "--memory-limit=64MiB"]);
    for n in 0..150 {
        cluster.call_with_retry(0, &put(format!("key{n:03}"), vec![7; 500_000]));
    }
    cluster.wait_converged();
    cluster.call_with_retry(
        0,
        &compact(cluster.call_with_retry(0, &delete_range("key001", "key999")).revision()),
    );
    let mut spans = [0, 1, 2].map(|member| {
        let server = cluster.server(member);
        let time_of = |message: &str| {
            let line = until_slowly(message, || {
                server.log().lines().find(|line| line.contains(message)).map(str::to_owned)
            });
            serde_json::from_str::<serde_json::Value>(&line).unwrap()["ts"]
                .as_str()
                .unwrap()
                .to_owned()
        };
        let span = ["defragmenting: most of", "finished defragmenting"].map(time_of);
        assert!(db_path(server.data_dir()).metadata().unwrap().len() < 1 << 20);
        assert_eq!(cluster.call_with_retry(member, &key("key000")).kvs[0].value, vec![7; 500_000]);
        span
    });
    spans.sort();
    assert!(spans.as_flattened().is_sorted(), "{spans:?}");
}
