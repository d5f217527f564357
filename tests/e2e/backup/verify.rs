//! `verify`, `verify --salvage` and `snapshot save --data-dir` on a stopped member.

use bramble::pb::etcdserverpb::{CompactionRequest, DefragmentRequest, LeaseRevokeRequest};

use super::*;
use crate::support::dataset::dump;
use crate::support::requests::*;

const DB: &str = "member/snap/db";
const HEAD: &str = "member/snap/db.head";
const SEGMENT: &str = "member/wal/0000000000000001.wal";

/// Runs a command on the data directory and asserts that it changes nothing there.
fn offline(server: &Server, args: &[&str]) -> Output {
    let before = fingerprint(server.data_dir());
    let output = bramble(&[args, &["--data-dir", text(server.data_dir())]].concat());
    assert_eq!(fingerprint(server.data_dir()), before);
    output
}

/// Salvages a corrupt member, asserts that the report contains each line of `loss`, and serves the
/// result.
#[track_caller]
fn salvage(server: &Server, flags: &[&str], loss: &str) -> Server {
    let snapshot = Snapshot::unwritten();
    offline(server, &["verify"]).failure(3, "--salvage");
    offline(server, &["snapshot", "save", &snapshot.path]).failure(3, "--salvage");
    let report =
        offline(server, &[&["verify", "--salvage", &snapshot.path], flags].concat()).success();
    loss.lines().for_each(|loss| assert!(report.contains(&format!("Lost: {loss}")), "{report}"));
    assert_eq!(fs::read_dir(snapshot.dir.path()).unwrap().count(), 1, "scratch files remain");
    snapshot.on_bramble()
}

fn change(server: &Server, file: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let path = server.data_dir().join(file);
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Flips a bit in each occurrence of the value `MARKER`.
fn corrupt_marker(server: &Server, file: &str) {
    change(server, file, |bytes| {
        let end = bytes.len().min(1 << 20);
        while let Some(offset) = bytes[..end].windows(6).position(|window| window == b"MARKER") {
            bytes[offset] ^= 1;
        }
    });
}

/// A member at revision 15 whose WAL does not reach back to the first write, as after recycling.
fn long_running() -> Server {
    Snapshot::own(&populated(under_test())).on_bramble()
}

#[test]
fn stopped_member_is_verified_and_saved_with_its_wal() {
    let no_checkpoint = Server::start();
    no_checkpoint.client().call(&put("a", "1"));
    for (mut server, is_killed) in
        [(no_checkpoint, true), (populated(under_test()), true), (populated(under_test()), false)]
    {
        let online = Snapshot::own(&server);
        let stopped = Snapshot::unwritten();
        bramble(&["verify", "--data-dir", text(server.data_dir())])
            .failure(1, "in use by a running member");
        if is_killed {
            server.kill()
        } else {
            _ = server.terminate()
        }
        assert!(offline(&server, &["verify"]).success().contains("is intact"));
        offline(&server, &["snapshot", "save", &stopped.path]).success();
        assert!(stopped.bytes() == online.bytes());
        offline(&server, &["verify", "--salvage", &stopped.path]).failure(1, "does not overwrite");
        bramble(&["verify", "--data-dir", text(stopped.dir.path())])
            .failure(1, "not a readable data directory");
    }
}

#[test]
fn corrupt_wal_is_salvaged_up_to_the_corruption() {
    let mut server = populated(under_test());
    let expected = dump(&server.client());
    ["MARKER", "later", "last"]
        .iter()
        .for_each(|value| drop(server.client().call(&put("key", value))));
    server.kill();
    corrupt_marker(&server, SEGMENT);
    let loss = "all writes after revision 15 (at least 3 log entries\nwrites to the keys \"key\", and possibly others";
    assert_eq!(dump(&salvage(&server, &[], loss).client()), expected);
    fs::remove_file(server.data_dir().join(SEGMENT)).unwrap();
    assert_eq!(
        salvage(&server, &[], "any writes after revision 10").client().call(&key("t2")).revision(),
        10
    );
}

#[test]
fn destroyed_checkpoint_is_rebuilt_only_from_a_complete_wal() {
    let mut young = populated(under_test());
    let mut old = long_running();
    let expected = dump(&young.client());
    for server in [&mut young, &mut old] {
        server.kill();
        change(server, DB, |bytes| bytes.fill(0x55));
        fs::remove_file(server.data_dir().join(HEAD)).unwrap();
    }
    assert_eq!(dump(&salvage(&young, &[], "nothing").client()), expected);
    offline(&old, &["verify", "--allow-gaps", "--salvage", &Snapshot::unwritten().path])
        .failure(1, "nothing can be salvaged");
}

#[test]
fn corruption_in_the_last_commit_is_repaired_from_the_previous_one() {
    let mut server = long_running();
    server.client().call(&put("key", "MARKER"));
    let expected = dump(&server.client());
    server.terminate();
    let intact = fs::read(server.data_dir().join(DB)).unwrap();
    corrupt_marker(&server, DB);
    assert_eq!(dump(&salvage(&server, &[], "nothing").client()), expected);
    for meta_page in [0, rustix::param::page_size()] {
        change(&server, DB, |bytes| {
            bytes.clone_from(&intact);
            bytes[meta_page..][..512].fill(0x55);
        });
        assert_eq!(dump(&salvage(&server, &[], "nothing").client()), expected);
    }
}

#[test]
fn old_corrupt_row_needs_a_rollback_or_gaps() {
    for is_compacted in [false, true] {
        let mut server = long_running();
        let client = server.client();
        let before = client.call(&everything()).kvs;
        client.call(&then(vec![put("half", "of a transaction").op(), put("lost", "MARKER").op()]));
        client.call(&put("later", "write"));
        client.call(&LeaseRevokeRequest { id: 7 });
        if is_compacted {
            client.call(&compact(18));
        }
        client.call(&DefragmentRequest {});
        client.call(&put("only", "in the WAL"));
        let mut after = client.call(&everything()).kvs;
        server.kill();
        corrupt_marker(&server, DB);
        fs::remove_file(server.data_dir().join(HEAD)).unwrap();
        if is_compacted {
            offline(&server, &["verify", "--salvage", &Snapshot::unwritten().path])
                .failure(1, "--allow-gaps");
        } else {
            let loss = "all writes after revision 15\nwrites to the keys \"half\", \"later\"";
            assert_eq!(salvage(&server, &[], loss).client().call(&everything()).kvs, before);
        }
        after.retain(|kv| kv.key != "lost");
        let with_gaps = salvage(
            &server,
            &["--allow-gaps"],
            "writes between revisions 16 and 17\nwrites to the keys \"lost\",",
        );
        assert_eq!(with_gaps.client().call(&everything()).kvs, after);
    }
}

#[test]
fn salvage_never_hides_the_loss_of_a_page() {
    let mut server = long_running();
    (0..12).for_each(|n| {
        drop(server.client().call(&put(format!("{n}"), vec![n + 1; 700 * usize::from(n)])))
    });
    server.client().call(&DefragmentRequest {});
    server.client().call(&put("last", "write"));
    let expected = Snapshot::own(&server).bytes();
    server.terminate();
    let intact = fs::read(server.data_dir().join(DB)).unwrap();
    fs::remove_file(server.data_dir().join(HEAD)).unwrap();
    for offset in (0..intact.len()).step_by(4096) {
        change(&server, DB, |bytes| {
            bytes.clone_from(&intact);
            bytes[offset..][..4096].fill(0x55);
        });
        let snapshot = Snapshot::unwritten();
        let report = bramble(&[
            "verify",
            "--allow-gaps",
            "--salvage",
            &snapshot.path,
            "--data-dir",
            text(server.data_dir()),
        ])
        .success();
        assert!(
            !report.contains("Lost: nothing") || snapshot.bytes() == expected,
            "at {offset}: {report}"
        );
    }
}

#[test]
fn first_flash_page_is_salvaged_from_its_copy_or_the_leaves() {
    // After a kill, the destroyed pages include the only leaf with the checkpoint's position.
    for is_killed in [false, true] {
        let mut server = long_running();
        let client = server.client();
        (0..50).for_each(|n| drop(client.call(&put(format!("key{n}"), "v".repeat(4000)))));
        client.call(&DefragmentRequest {});
        client.call(&put("newer", "write"));
        let expected = dump(&client);
        if is_killed {
            server.kill()
        } else {
            _ = server.terminate()
        }
        change(&server, DB, |bytes| bytes[..16 << 10].fill(0xff));
        assert_eq!(dump(&salvage(&server, &[], "nothing").client()), expected);

        fs::remove_file(server.data_dir().join(HEAD)).unwrap();
        offline(&server, &["verify", "--salvage", &Snapshot::unwritten().path])
            .failure(1, "--allow-gaps");
        let kvs = salvage(&server, &["--allow-gaps"], "possibly writes at any revision")
            .client()
            .call(&everything())
            .kvs;
        assert!(kvs.iter().filter(|kv| kv.value.len() == 4000).count() >= 48, "{} keys", kvs.len());
        assert_eq!(kvs.iter().find(|kv| kv.key == "newer").map(|kv| kv.version), Some(1));
    }
}

#[test]
fn stale_leaves_never_bring_keys_back_silently() {
    let mut server = long_running();
    let client = server.client();
    for round in 0..4 {
        (0..40).for_each(|n| drop(client.call(&put(format!("{round}/{n}"), "v".repeat(600)))));
        client.call(&CompactionRequest {
            revision: client.call(&put("tick", "")).revision(),
            physical: true,
        });
        (0..30).for_each(|n| drop(client.call(&delete(format!("{round}/{n}")))));
        client.call(&CompactionRequest {
            revision: client.call(&put("tick", "")).revision(),
            physical: true,
        });
    }
    let expected = Snapshot::own(&server).bytes();
    let live = client.call(&everything()).kvs;
    server.terminate();
    fs::remove_file(server.data_dir().join(HEAD)).unwrap();
    change(&server, DB, |bytes| bytes[..2 * rustix::param::page_size()].fill(0));
    let snapshot = Snapshot::unwritten();
    let report =
        offline(&server, &["verify", "--allow-gaps", "--salvage", &snapshot.path]).success();
    assert!(
        report.contains("deleted keys may be back") || snapshot.bytes() == expected,
        "{report}"
    );
    let salvaged = snapshot.on_bramble().client().call(&everything()).kvs;
    assert!(live.iter().all(|kv| salvaged.contains(kv)), "{report}");
}

#[test]
fn corrupt_row_that_is_compacted_is_no_loss() {
    for is_deleted in [false, true] {
        let mut server = long_running();
        let client = server.client();
        client.call(&put("key", "MARKER"));
        if is_deleted {
            client.call(&delete("key"));
        } else {
            client.call(&put("key", "newer"));
        }
        let revision = client.call(&put("other", "write")).revision();
        client.call(&DefragmentRequest {});
        client.call(&CompactionRequest { revision, physical: false });
        let expected = client.call(&everything()).kvs;
        server.kill();
        corrupt_marker(&server, DB);
        fs::remove_file(server.data_dir().join(HEAD)).unwrap();
        assert_eq!(salvage(&server, &[], "nothing").client().call(&everything()).kvs, expected);
    }
}

#[test]
fn salvage_reports_losses_that_do_not_prevent_a_start() {
    // Without isolated pages, the log stays in its first segment.
    let mut server = Server::builder().flag("--wal-page-size=0").prepare();
    Snapshot::own(&populated(under_test())).restore_with(&under_test(), &server, &[]).success();
    server.restart();
    let report = |server: &Server| {
        offline(server, &["verify", "--salvage", &Snapshot::unwritten().path]).success()
    };
    server.client().call(&put("key", "MARKER"));
    server.kill();
    assert!(report(&server).contains("Lost: nothing"));
    let db = fs::read(server.data_dir().join(DB)).unwrap();
    let wal = fs::read(server.data_dir().join(SEGMENT)).unwrap();
    corrupt_marker(&server, SEGMENT);
    assert!(report(&server).contains("writes after revision 15"), "{}", report(&server));

    // The card loses a checkpoint's meta page, the copy of it, and the end of the WAL.
    change(&server, SEGMENT, |bytes| bytes.clone_from(&wal));
    server.restart();
    server.client().call(&put("later", "write"));
    server.terminate();
    change(&server, DB, |bytes| {
        bytes[..2 * rustix::param::page_size()]
            .copy_from_slice(&db[..2 * rustix::param::page_size()])
    });
    fs::remove_file(server.data_dir().join(HEAD)).unwrap();
    fs::remove_file(server.data_dir().join(SEGMENT)).unwrap();
    fs::write(server.data_dir().join(SEGMENT), wal).unwrap();
    let snapshot = Snapshot::unwritten();
    let report = offline(&server, &["verify", "--salvage", &snapshot.path]).success();
    let has_write = !snapshot.on_bramble().client().call(&key("later")).kvs.is_empty();
    assert!(has_write || !report.contains("Lost: nothing"), "{report}");
    assert!(report.contains("Lost: any writes after revision 17"), "{report}");
}
