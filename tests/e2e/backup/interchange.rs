//! Snapshots move between Bramble and etcd, between architectures and between clusters.

use bramble::pb::etcdserverpb::{
    CompactionRequest, DefragmentRequest, SnapshotRequest, SnapshotResponse,
};

use super::*;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::dataset::{dump, hash};
use crate::support::requests::*;
use crate::support::{Client, fixtures};

const BUMP: [&str; 2] = ["--bump-revision=1000000000", "--mark-compacted"];

fn assert_compacts_and_defragments(client: &Client) {
    let before = client.call(&everything()).kvs;
    client.call(&put("probe", ""));
    let revision = client.call(&delete("probe")).revision();
    client.call(&CompactionRequest { revision, physical: true });
    client.call(&DefragmentRequest {});
    assert!(client.call(&everything()).kvs == before);
}

/// Moves the store from Bramble to etcd and back, and compares `describe` at each step.
fn assert_round_trip(source: &Server, describe: impl Fn(&Client) -> String) {
    let etcd = Snapshot::of(source).on_etcd();
    let back = Snapshot::of(&etcd).on_bramble();
    for client in [etcd.client(), back.client()] {
        assert_eq!(describe(&client), describe(&source.client()));
        assert_compacts_and_defragments(&client);
    }
}

fn dump_and_hash(client: &Client) -> String {
    format!("{}{:?}", dump(client), hash(client))
}

#[test]
fn empty_store_round_trips() {
    assert_round_trip(&Server::start(), dump_and_hash);
}

#[test]
fn history_leases_and_the_largest_values_round_trip() {
    let server = populated(under_test());
    for byte in [1, 2] {
        server.client().call(&put("huge", vec![byte; 1_572_800]));
    }
    assert_round_trip(&server, dump_and_hash);
}

#[test]
fn tree_of_three_levels_round_trips() {
    let server = Server::start();
    let puts: Vec<_> =
        (0..2500).map(|n| put(format!("{}", n % 300), vec![n as u8; 2000])).collect();
    assert!(server.client().call_all(&puts, 100).iter().all(Result::is_ok));
    assert_round_trip(&server, |client| format!("{:?}", hash(client)));
}

#[test]
fn store_compacted_at_a_deletion_round_trips() {
    let server = populated(under_test());
    server.client().call(&compact(server.client().call(&delete("a")).revision()));
    assert_round_trip(&server, dump);
}

#[test]
fn revision_without_row_round_trips() {
    let mut server = Server::builder().flag("--relaxed-prefixes=/relaxed/").start();
    server.client().call(&put("/relaxed/key", "value"));
    server.kill();
    server.restart();
    assert_eq!(server.client().call(&key("a")).revision(), 1002);
    assert_round_trip(&server, dump);
}

#[test]
fn all_restore_methods_give_the_same_store() {
    let snapshot = Snapshot::of(&populated(oracle("etcd")));
    for flags in [&[][..], &BUMP] {
        let expected =
            dump(&snapshot.serve_with(&oracle("etcdutl"), oracle("etcd"), flags).client());
        for tool in [under_test(), oracle("etcdutl")] {
            let mut server = snapshot.serve_with(&tool, under_test(), flags);
            assert_eq!(dump(&server.client()), expected, "{tool:?} {flags:?}");
            server.client().call(&put("later", "write"));
            let later = dump(&server.client());
            server.kill();
            server.restart();
            assert_eq!(dump(&server.client()), later);
        }
    }
}

#[test]
fn bumped_store_round_trips() {
    assert_round_trip(
        &Snapshot::of(&populated(under_test())).serve_with(&under_test(), under_test(), &BUMP),
        dump,
    );
}

#[test]
fn etcds_snapshot_with_16_kib_pages_is_restored() {
    // etcd keeps the page size of the file that it was restored from.
    let etcd = Snapshot::of(&populated(under_test())).rewritten(16 << 10, |_| {}).on_etcd();
    (0..40).for_each(|n| {
        drop(etcd.client().call(&put(format!("{n}"), vec![n; 1000 * usize::from(n)])))
    });
    let snapshot = Snapshot::of(&etcd);
    assert_eq!(snapshot.database().page_bytes(), 16 << 10);
    assert_eq!(dump_and_hash(&snapshot.on_bramble().client()), dump_and_hash(&etcd.client()));
    assert_compacts_and_defragments(&etcd.client());
}

#[test]
fn system_cross_snapshots_move_between_architectures() {
    for binary in crate::e2e::boards::binaries() {
        let mut board = Snapshot::of(&populated(oracle("etcd"))).serve_with(
            &binary,
            binary.clone(),
            &["--bump-revision=5000000000", BUMP[1]],
        );
        board.client().call(&put("huge", vec![1; 1_572_800]));
        assert_round_trip(&board, dump_and_hash);
        let expected = dump_and_hash(&board.client());
        board.kill();
        let snapshot = Snapshot::unwritten();
        run(&binary, &["snapshot", "save", &snapshot.path, "--data-dir", text(board.data_dir())])
            .success();
        assert_eq!(dump_and_hash(&snapshot.on_bramble().client()), expected);
    }
}

#[test]
fn snapshots_and_restored_directories_of_older_etcds_open() {
    for name in ["etcd-3.4", "etcd-3.5", "etcd-3.6"] {
        let snapshot =
            Snapshot::with_bytes(&fs::read(fixtures::path(&format!("{name}.db.gz"))).unwrap());
        assert_eq!(dump(&snapshot.on_bramble().client()), fixtures::expected(name), "{name}");
        let mut server = Server::builder().prepare();
        fixtures::unpack(name, server.data_dir());
        server.restart();
        assert_eq!(dump(&server.client()), fixtures::expected(name), "{name}");
    }
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_fixtures() {
    let [name, etcd, tool] =
        ["NAME", "ETCD", "ETCDUTL"].map(|variable| std::env::var(variable).unwrap());
    let server = populated(PathBuf::from(&etcd));
    let snapshot = Snapshot::of(&server);
    let target = Server::builder().prepare();
    fs::write(fixtures::path(&format!("{name}.db.gz")), commands::gzip(&snapshot.bytes())).unwrap();
    snapshot.restore_with(Path::new(&tool), &target, &[]).success();
    fixtures::pack(&name, target.data_dir());
    fixtures::set_expected(&name, &dump(&server.client()));
    // The other direction needs the binary, so it is checked only here.
    let back =
        Snapshot::of(&populated(under_test())).serve_with(Path::new(&tool), etcd.into(), &[]);
    assert_eq!(dump(&back.client()), fixtures::expected(&name));
    assert_compacts_and_defragments(&back.client());
}

#[test]
fn download_is_unaffected_by_writes_compaction_and_defragmentation() {
    let server = populated(under_test());
    let client = server.client();
    let overwrite = |byte| {
        (0..60)
            .map(|n| client.call(&put(format!("{n}"), vec![byte; 100_000])).revision())
            .max()
            .unwrap()
    };
    overwrite(1);
    let expected = hash(&client);
    let slow = Client::connect_with_window(&server.target(), 65_535).unwrap();
    let mut stream =
        slow.open::<SnapshotRequest, SnapshotResponse>("/etcdserverpb.Maintenance/Snapshot", &[]);
    stream.try_send_last(&SnapshotRequest {}).unwrap();
    let first = stream.recv();
    client.call(&CompactionRequest { revision: overwrite(2), physical: false });
    client.call(&DefragmentRequest {});
    let mut file = first.blob.to_vec();
    let mut remaining = first.remaining_bytes;
    while remaining > 0 {
        let response = stream.recv();
        remaining -= response.blob.len() as u64;
        assert!(
            response.remaining_bytes == remaining
                && response.blob.len() <= 32 << 10
                && response.header.is_none()
        );
        file.extend(response.blob);
    }
    file.extend(stream.recv().blob);
    assert_eq!(hash(&Snapshot::with_bytes(&file).on_bramble().client()), expected);
}

#[test]
fn three_members_are_restored_from_the_snapshot_of_any_member() {
    let mut cluster = Cluster::start(3);
    populate(&cluster.server(cluster.leader()).client());
    let expected = dump(&cluster.server(0).client());
    let learner = cluster.prepare(Address::free());
    cluster.join(learner, true);
    until("the learner to catch up", || {
        cluster.status(learner)?.header.filter(|header| header.revision == 15)
    });
    let snapshot = Snapshot::of(cluster.server(learner));
    assert!(Snapshot::of(cluster.server(2)).bytes() == snapshot.bytes());
    [learner, 2, 1].into_iter().for_each(|member| cluster.kill(member));
    assert!(
        Snapshot::of(cluster.server(0)).bytes() == snapshot.bytes(),
        "a backup needs no quorum"
    );
    cluster.kill(0);
    // Both tools must arrive at the same ids and log position.
    for (member, tool) in [under_test(), oracle("etcdutl"), under_test()].iter().enumerate() {
        cluster.wipe(member);
        snapshot
            .restore_with(tool, cluster.server(member), &["--initial-cluster-token=restored"])
            .success();
        cluster.spawn(member);
    }
    cluster.wait_ready();
    (0..3).for_each(|member| assert_eq!(dump(&cluster.server(member).client()), expected));
    let revision = cluster.call_with_retry(1, &put("later", "write")).revision();
    assert_eq!(cluster.wait_converged(), revision);
}

#[test]
fn restored_directory_that_etcd_has_used_is_converted() {
    let mut server = Snapshot::of(&populated(under_test())).on_etcd();
    server.client().call(&put("only", "in etcd's WAL"));
    let expected = dump(&server.client());
    server.kill();
    server.set_binary(under_test());
    server.restart();
    assert_eq!(dump(&server.client()), expected);
}

#[test]
fn conversion_interrupted_before_its_rename_is_repeated() {
    let source = populated(under_test());
    let mut server = Snapshot::of(&source).serve_with(&oracle("etcdutl"), under_test(), &[]);
    server.kill();
    let snap = server.data_dir().join("member/snap");
    fs::remove_file(snap.join("db")).unwrap();
    fs::hard_link(snap.join("db.etcd"), snap.join("db")).unwrap();
    fs::write(snap.join("db.1.new"), "half a checkpoint").unwrap();
    server.restart();
    assert_eq!(dump(&server.client()), dump(&source.client()));
}
