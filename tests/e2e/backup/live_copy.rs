//! `kubeadm upgrade` copies the data directory of a running member with `cp -r`.

use bramble::pb::etcdserverpb::DefragmentRequest;

use super::*;
use crate::support::dataset::hash;
use crate::support::requests::put;

#[test]
fn live_copy_starts_despite_released_segments() {
    let server = populated(under_test());
    let mut copy = Server::builder().prepare();
    let from = server.data_dir().join("member");
    let to = copy.data_dir().join("member");
    fs::create_dir_all(&to).unwrap();
    run(Path::new("cp"), &["-r", text(&from.join("snap")), text(&to)]).success();
    let client = server.client();
    (0..170).for_each(|n| drop(client.call(&put("key", vec![n; 100_000]))));
    // This waits for a checkpoint.
    client.call(&DefragmentRequest {});
    client.call(&put("last", "write"));
    fs::create_dir(to.join("wal")).unwrap();
    for entry in fs::read_dir(from.join("wal")).unwrap().map(Result::unwrap) {
        // The segment that is being preallocated may be renamed at any moment.
        if entry.path().extension() != Some("tmp".as_ref()) {
            fs::copy(entry.path(), to.join("wal").join(entry.file_name())).unwrap();
        }
    }
    copy.restart();
    assert_eq!(hash(&copy.client()), hash(&client));
}
