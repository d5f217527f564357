//! Put and DeleteRange.

use bramble::pb::etcdserverpb::{DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest};

use crate::support::Server;
use crate::support::requests::{
    Revision, delete, delete_range, everything, grant, key, put, put_leased,
};

#[test]
fn version_increments_until_delete() {
    let server = Server::start();
    let client = server.client();
    let assert_metadata = |create, modified, version| {
        let kv = client.call(&key("a")).kvs[0].clone();
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (create, modified, version));
    };
    assert_eq!(client.call(&put("a", "1")).revision(), 2);
    assert_metadata(2, 2, 1);
    assert_eq!(client.call(&put("a", "1")).revision(), 3, "the same value is a new revision too");
    assert_metadata(2, 3, 2);
    client.call(&delete("a"));
    client.call(&put("a", "1"));
    assert_metadata(5, 5, 1);
}

#[test]
fn prev_kv_is_returned_on_request() {
    let server = Server::start();
    let client = server.client();
    client.call(&grant(600, 7));
    let with_prev_kv = |value| PutRequest { prev_kv: true, ..put("a", value) };
    assert_eq!(client.call(&with_prev_kv("1")).prev_kv, None);
    client.call(&put_leased("a", "2", 7));
    let previous = client.call(&with_prev_kv("3")).prev_kv.unwrap();
    assert_eq!(
        (previous.value.as_ref(), previous.version, previous.mod_revision, previous.lease),
        (&b"2"[..], 2, 3, 7)
    );
    assert_eq!(client.call(&put("a", "4")).prev_kv, None);
    client.call(&put("b", "1"));
    let gone = client.call(&DeleteRangeRequest { prev_kv: true, ..delete_range("a", "c") });
    let previous: Vec<_> =
        gone.prev_kvs.iter().map(|kv| (kv.key.as_ref(), kv.value.as_ref())).collect();
    assert_eq!(previous, [(&b"a"[..], &b"4"[..]), (b"b", b"1")], "in key order");
    assert_eq!(client.call(&delete_range("a", "c")).prev_kvs, []);
}

#[test]
fn ignore_value_and_ignore_lease() {
    let server = Server::start();
    let client = server.client();
    client.call(&grant(600, 7));
    client.call(&grant(600, 8));
    client.call(&put_leased("a", "1", 7));
    assert_eq!(
        client.call(&PutRequest { ignore_lease: true, ..put("a", "2") }).prev_kv,
        None,
        "prev_kv was not requested"
    );
    let kv = client.call(&key("a")).kvs[0].clone();
    assert_eq!((kv.value.as_ref(), kv.lease, kv.version), (&b"2"[..], 7, 2));
    client.call(&PutRequest { ignore_value: true, ..put_leased("a", "", 8) });
    let kv = client.call(&key("a")).kvs[0].clone();
    assert_eq!((kv.value.as_ref(), kv.lease, kv.version), (&b"2"[..], 8, 3));
    client.call(&PutRequest { ignore_value: true, ..put("a", "") });
    let kv = client.call(&key("a")).kvs[0].clone();
    assert_eq!(
        (kv.value.as_ref(), kv.lease),
        (&b"2"[..], 0),
        "a put without a lease detaches the key"
    );
    let keys = |id| client.call(&LeaseTimeToLiveRequest { id, keys: true }).keys.len();
    assert_eq!((keys(7), keys(8)), (0, 0));
}

#[test]
fn delete_takes_one_revision_unless_empty() {
    let server = Server::start();
    let client = server.client();
    for name in ["a", "b", "c", "d"] {
        client.call(&put(name, ""));
    }
    let nothing = client.call(&delete("missing"));
    assert_eq!((nothing.deleted, nothing.revision()), (0, 5));
    let inverted = client.call(&delete_range("c", "a"));
    assert_eq!((inverted.deleted, inverted.revision()), (0, 5));
    let three = client.call(&delete_range("b", "\0"));
    assert_eq!((three.deleted, three.revision()), (3, 6));
    let one = client.call(&delete("a"));
    assert_eq!((one.deleted, one.revision()), (1, 7));
    assert_eq!(client.call(&delete_range("\0", "\0")).deleted, 0);
    assert_eq!(client.call(&everything()).revision(), 7);
}

/// Flash wears per page written. A put appends a WAL frame of a few hundred bytes to a preallocated
/// file, so the kernel should write only the page that holds the frame, and occasionally the next
/// one.
#[test]
fn small_put_dirties_few_pages() {
    const PUTS: u64 = 100;
    let server = Server::start();
    let client = server.client();
    let written = || -> u64 {
        let io = std::fs::read_to_string(format!("/proc/{}/io", server.pid())).unwrap();
        io.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap()
    };
    // The server's other writes, such as those of its start, may fall into any one batch.
    let batch = |_| {
        let before = written();
        for _ in 0..PUTS {
            client.call(&put("k", "x".repeat(400)));
        }
        (written() - before) / PUTS
    };
    let each = (0..5).map(batch).min().unwrap();
    assert!(each <= 16 * 1024, "{each} bytes written per 400-byte put");
}
