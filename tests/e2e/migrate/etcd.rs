//! Migrations from etcd's data directory and from snapshots, and the way back to etcd.

use std::path::Path;

use super::fixtures::Fixture;
use super::{assert_refused, fingerprint, migrate, migrated};
use crate::support::command::run;
use crate::support::dataset::{dump, hash, populate};
use crate::support::requests::*;
use crate::support::server::free_port;
use crate::support::snapshot::Snapshot;
use crate::support::{Certs, Server, fixtures, oracle, under_test};

fn populated_etcd() -> Server {
    let etcd = Server::builder().binary(oracle("etcd")).start();
    populate(&etcd.client());
    etcd
}

/// Writes to `bramble`, kills it, and returns to etcd with the steps of `docs/migration.md`.
fn assert_returns_to_etcd(mut bramble: Server) {
    let client = bramble.client();
    client.call(&grant(9000, 77));
    client.call(&put_leased("written after the switch", "1", 77));
    client.call(&then(vec![put("a", "new").op(), delete("large").op()]));
    let expected = dump(&client);
    bramble.kill();

    let snapshot = Snapshot::unwritten();
    run(
        &under_test(),
        &["snapshot", "save", &snapshot.path, "--data-dir", bramble.data_dir().to_str().unwrap()],
    )
    .success();
    let mut etcd = Server::builder().binary(oracle("etcd")).prepare();
    snapshot.restore_with(&oracle("etcdutl"), &etcd, &[]).success();
    etcd.restart();
    assert_eq!(dump(&etcd.client()), expected);
}

#[test]
fn snapshots_of_every_version() {
    for name in ["etcd-3.4", "etcd-3.5", "etcd-3.6"] {
        let mut server = Server::builder().prepare();
        assert!(
            migrate(&fixtures::path(&format!("{name}.db.gz")), &server, &[])
                .success()
                .contains("Source: etcd snapshot")
        );
        server.restart();
        assert_eq!(dump(&server.client()), fixtures::expected(name), "{name}");
    }
    let etcd = populated_etcd();
    let snapshot = Snapshot::of(&etcd);
    let server = migrated(Path::new(&snapshot.path));
    assert_eq!(
        (dump(&server.client()), hash(&server.client())),
        (dump(&etcd.client()), hash(&etcd.client()))
    );
}

#[test]
fn killed_etcd_and_back() {
    let mut etcd = populated_etcd();
    let expected = dump(&etcd.client());
    let header = etcd.client().call(&key("a")).header.unwrap();
    assert_refused(etcd.data_dir(), &[], "in use");
    etcd.kill();
    assert_refused(&etcd.data_dir().join("member/snap/db"), &[], "Name the whole data directory");
    assert_refused(etcd.data_dir(), &["--drop-history"], "applies only to kine's SQLite file");
    assert_refused(etcd.data_dir(), &["--quota-backend-bytes=1000"], "exceeds the quota");

    let mut bramble = Server::builder().ports(etcd.ports()).prepare();
    let before = fingerprint(etcd.data_dir());
    migrate(&etcd.data_dir().join("member"), &bramble, &["--dry-run"]).success();
    assert!(!bramble.data_dir().exists());
    migrate(etcd.data_dir(), &bramble, &[]).success();
    assert_eq!(fingerprint(etcd.data_dir()), before);
    bramble.restart();
    assert_eq!(dump(&bramble.client()), expected);
    let own = bramble.client().call(&key("a")).header.unwrap();
    assert_eq!((own.cluster_id, own.member_id), (header.cluster_id, header.member_id));

    assert_returns_to_etcd(bramble);
}

#[test]
fn outdated_target_is_not_reported_as_migrated() {
    let mut etcd = populated_etcd();
    let bramble = Server::builder().prepare();
    etcd.terminate();
    migrate(etcd.data_dir(), &bramble, &[]).success();
    assert!(migrate(etcd.data_dir(), &bramble, &[]).success().contains("Already migrated"));
    // A grant changes neither the revision nor the number of keys.
    etcd.restart();
    etcd.client().call(&grant(9000, 77));
    etcd.kill();
    migrate(etcd.data_dir(), &bramble, &[]).failure(1, "holds an earlier migration");
}

#[test]
fn running_etcd_is_detected_at_an_https_url() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certs::create(dir.path());
    let (cert, key) = certs.pair("server");
    let files = [("cert", cert), ("key", key), ("trusted-ca", certs.ca())];
    let tls = files.map(|(name, path)| format!("--peer-{name}-file={}", path.display()));
    let urls = [(); 2].map(|()| format!("https://127.0.0.1:{}", free_port()));
    let mut members = [0, 1].map(|member| {
        let flags = [
            format!("--name=m{member}"),
            format!("--listen-peer-urls={}", urls[member]),
            format!("--initial-advertise-peer-urls={}", urls[member]),
            format!("--initial-cluster=m0={},m1={}", urls[0], urls[1]),
        ];
        flags
            .iter()
            .chain(&tls)
            .fold(Server::builder().binary(oracle("etcd")), |builder, flag| builder.flag(flag))
            .prepare()
    });
    members.iter_mut().for_each(Server::spawn);
    members.iter_mut().for_each(Server::wait_ready);
    members[0].kill();

    assert_refused(members[0].data_dir(), &[], "may be etcd");
    assert_refused(
        members[0].data_dir(),
        &tls.each_ref().map(String::as_str),
        "etcd is still running",
    );
    members[1].kill();
    migrate(members[0].data_dir(), &Server::builder().prepare(), &[]).success();
}

#[test]
fn kine_and_on_to_etcd() {
    assert_returns_to_etcd(migrated(&Fixture::killed().database));
}
