//! The write statistics of the status page.

use bramble::pb::etcdserverpb::CompactionRequest;
use serde_json::json;

use super::{status, sync};
use crate::support::Server;
use crate::support::requests::{Revision, put};
use crate::support::volume::Volume;
use crate::support::wait::until;

#[test]
fn replayed_rows_are_no_new_writes() {
    let mut server = Server::start();
    sync(&server, 20);
    server.kill();
    server.restart();
    assert_eq!(status(&server)["writesByPrefix"], json!([]));
    let revision = server.client().call(&put("new/key", "value")).revision();
    let expected = json!([{"prefix": "new/", "writes": 1}]);
    assert_eq!(status(&server)["writesByPrefix"], expected);
    // This frees most of the replayed rows, and checkpoints the rest.
    server.client().call(&CompactionRequest { revision, physical: true });
    until("the checkpoint to be counted", || {
        (status(&server)["writesByPrefix"] == expected).then_some(())
    });
}

/// Each checkpoint changes a few blocks in large page cache folios, for which Linux 6.16 and later
/// charge in full.
#[test]
fn system_own_bytes_never_exceed_the_devices() {
    let Some(volume) = Volume::mount(128 << 20) else { return };
    let server = Server::builder().data_dir(volume.path().join("data")).start();
    let client = server.client();
    (0..60).for_each(|n| drop(client.call(&put(format!("key{n}"), vec![b'x'; 100_000]))));
    for n in 0..20 {
        let revision = client.call(&put(format!("key{n}"), "small")).revision();
        client.call(&CompactionRequest { revision, physical: true });
        let status = status(&server);
        let own = status["writtenBytes"].as_u64().unwrap();
        assert!(
            (6_000_000..=status["device"]["writtenBytes"].as_u64().unwrap()).contains(&own),
            "{status}"
        );
    }
}
