//! Migrations from kine's SQLite file that succeed.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use bramble::pb::etcdserverpb::{
    LeaseLeasesRequest, LeaseTimeToLiveRequest, MemberListRequest, StatusRequest,
};

use super::fixtures::{Fixture, edit};
use super::history::{COMPACT_REV_KEY, assert_same, compact_like_apiserver, dump};
use super::{arguments, fingerprint, migrate, migrated};
use crate::support::command::run;
use crate::support::kubernetes::kine::BOOTSTRAP_KEY;
use crate::support::requests::*;
use crate::support::server::Ports;
use crate::support::{Server, dataset, skipped, under_test};

#[test]
fn every_revision_and_event_is_kept() {
    for fixture in [Fixture::clean(), Fixture::killed()] {
        assert_same(&dump(&migrated(&fixture.database).client()), &fixture.expected);
    }
}

/// [`migrated`] asserts that no file appears or changes.
#[test]
fn name_and_other_files_of_the_database_do_not_matter() {
    for fixture in [Fixture::clean(), Fixture::killed()] {
        fs::write(fixture.database.with_extension("db-shm"), [0xff; 32_768]).unwrap();
        fs::write(fixture.database.with_extension("db-journal"), [0; 512]).unwrap();
        fs::File::options().append(true).create(true).open(&fixture.wal).unwrap();
        let dir = fixture.dir.path().join("é %41?mode=rw#");
        fs::rename(fixture.dir.path().join("db"), &dir).unwrap();
        assert_same(&dump(&migrated(&dir).client()), &fixture.expected);
    }
}

#[test]
fn system_source_may_be_on_a_read_only_file_system() {
    if !rustix::process::geteuid().is_root() {
        return skipped("mounting needs root");
    }
    for fixture in [Fixture::clean(), Fixture::killed()] {
        let mut server = Server::builder().prepare();
        let binary = under_test();
        let script = r#"mount --bind -o ro "$0" "$0" && exec "$@""#;
        let dir = fixture.dir.path().to_str().unwrap();
        let command = ["--mount", "sh", "-c", script, dir, binary.to_str().unwrap()];
        let arguments = arguments(&fixture.database, &server, &[]);
        run(Path::new("unshare"), &[&command[..], &arguments].concat()).success();
        server.restart();
        assert_same(&dump(&server.client()), &fixture.expected);
    }
}

#[test]
fn clients_continue_where_they_were() {
    let fixture = Fixture::killed();
    let server = migrated(fixture.dir.path());
    let client = server.client();
    let before = client.call(&everything());
    assert!(
        before
            .kvs
            .iter()
            .filter(|kv| kv.create_revision == kv.mod_revision)
            .all(|kv| kv.version == 1)
    );
    assert!(before.kvs.iter().any(|kv| kv.version > 2));
    assert_eq!(client.call(&key(BOOTSTRAP_KEY)).kvs[0].value.len(), 9000);

    // kube-apiserver reuses a lease id that kine gave it.
    assert_eq!(
        client.call(&put_leased("/registry/events/new", "1", 3600)).revision(),
        before.revision() + 1
    );
    let lease = client.call(&LeaseTimeToLiveRequest { id: 3600, keys: true });
    assert_eq!(
        (lease.granted_ttl, lease.keys.len()),
        (3600, before.kvs.iter().filter(|kv| kv.lease == 3600).count() + 1)
    );

    compact_like_apiserver(&client, before.revision());
    assert_eq!(client.call(&key(COMPACT_REV_KEY)).kvs[0].version, 3);
}

#[test]
fn report_has_the_counts_and_the_next_step() {
    let fixture = Fixture::clean();
    let mut server = Server::builder().prepare();
    let dry_run = migrate(&fixture.dir.path().join("db"), &server, &["--dry-run"]).success();
    assert!(!server.data_dir().exists());
    let real = migrate(&fixture.database, &server, &[]);
    let steps: Vec<&str> = real.stderr.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(steps, ["Converting", "Comparing"]);

    server.restart();
    let all = server.client().call(&everything());
    assert_eq!(server.client().call(&LeaseLeasesRequest {}).leases.len(), 1);
    let counts = format!("{} keys and 1 lease at revision {}", all.count, all.revision());
    for part in [
        "Source: kine SQLite database",
        &format!("Contents: {counts}, compacted at "),
        "has no -wal file",
        "Next: ",
    ] {
        assert!(
            dry_run.contains(part) && real.success().contains(part),
            "{part:?} in\n{dry_run}{}",
            real.text()
        );
    }
    assert!(real.text().contains(&format!("Migrated {counts}")) && !dry_run.contains("Migrated"));

    // The estimate that the quota check uses is close to the server's own figure.
    let kilobytes: i64 =
        dry_run.split_once("; about ").unwrap().1.split_once(" kB").unwrap().0.parse().unwrap();
    let in_use = server.client().call(&StatusRequest {}).db_size_in_use / 1000;
    assert!(
        (kilobytes * 9 / 10..kilobytes * 11 / 10 + 100).contains(&in_use),
        "{kilobytes} kB estimated, {in_use} kB in use"
    );
}

#[test]
fn a_torn_last_transaction_is_dropped() {
    let fixture = Fixture::killed();
    let complete = migrated(&fixture.database).client().call(&everything());
    // The file was reused, so frames of an earlier generation follow the current ones.
    edit(&fixture.wal, |wal| {
        let frames =
            wal[32..].chunks(24 + 4096).take_while(|frame| frame[8..16] == wal[16..24]).count();
        wal[32 + frames * (24 + 4096) - 1] ^= 1;
    });
    let torn = migrated(&fixture.database).client().call(&everything());
    assert_eq!((torn.revision(), torn.count), (complete.revision() - 1, complete.count - 1));
}

#[test]
fn ids_of_deleted_rows_are_not_used_again() {
    let fixture = Fixture::clean();
    // The last byte of page 3 is the value in `sqlite_sequence`.
    edit(&fixture.database, |file| {
        assert!(file[..3 * 4096].ends_with(b"kine\x36"));
        file[3 * 4096 - 1] = 100;
    });
    for flag in ["--drop-history=false", "--drop-history=true"] {
        let mut server = Server::builder().prepare();
        migrate(&fixture.database, &server, &[flag]).success();
        server.restart();
        assert_eq!(server.client().call(&put("new", "")).revision(), 101);
    }
}

#[test]
fn three_members_form_one_cluster() {
    let fixture = Fixture::killed();
    let ports = [(); 3].map(|()| Ports::free());
    let cluster = [0, 1, 2].map(|n| format!("pi{n}=http://127.0.0.1:{}", ports[n].peer)).join(",");
    let mut servers = [0, 1, 2].map(|n| {
        Server::builder()
            .ports(ports[n])
            .flag(format!("--name=pi{n}"))
            .flag(format!("--initial-cluster={cluster}"))
            .prepare()
    });
    for server in &mut servers {
        migrate(&fixture.database, server, &[]).success();
        server.spawn();
    }
    servers.iter_mut().for_each(Server::wait_ready);
    assert_eq!(servers[0].client().call(&MemberListRequest::default()).members.len(), 3);
    assert!(
        servers
            .iter()
            .all(|server| dataset::hash(&server.client()) == dataset::hash(&servers[0].client()))
    );
    assert!(
        fixture
            .expected
            .starts_with(&format!("revision {}\n", dataset::hash(&servers[0].client()).2))
    );
}

#[test]
fn system_root_gives_the_files_to_the_directory_owner() {
    if !rustix::process::geteuid().is_root() {
        return skipped("changing a file's owner needs root");
    }
    let fixture = Fixture::killed();
    let server = Server::builder().prepare();
    fs::create_dir(server.data_dir()).unwrap();
    chown(server.data_dir(), Some(61_234), Some(61_235)).unwrap();
    migrate(&fixture.database, &server, &[]).success();
    let files = fingerprint(server.data_dir());
    assert!(files.contains_key(&server.data_dir().join("member/snap/db")));
    for path in files.keys() {
        let metadata = fs::metadata(path).unwrap();
        assert_eq!((metadata.uid(), metadata.gid()), (61_234, 61_235), "{path:?}");
    }
}
