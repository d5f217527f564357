//! `--drop-history`, for a kine database whose compaction has stalled.

use std::path::Path;

use bramble::pb::etcdserverpb::{RangeRequest, WatchCreateRequest};
use bramble::pb::mvccpb::event::EventType;
use tempfile::TempDir;

use super::fixtures::Fixture;
use super::history::compact_like_apiserver;
use super::{assert_refused, fingerprint, migrate, migrated};
use crate::support::command::run;
use crate::support::requests::*;
use crate::support::{Code, Server, fixtures, under_test};

#[test]
fn current_state_equals_that_of_a_full_migration() {
    for fixture in [Fixture::clean(), Fixture::killed()] {
        let expected = migrated(&fixture.database).client().call(&everything());
        let revision = expected.revision();
        let mut server = Server::builder().prepare();
        let before = fingerprint(fixture.dir.path());
        let report = migrate(&fixture.database, &server, &["--drop-history"]).success();
        assert!(
            report.contains(&format!("at revision {revision}, compacted at {revision};")),
            "{report}"
        );
        assert!(
            migrate(&fixture.database, &server, &["--drop-history"])
                .success()
                .contains("Already migrated")
        );
        migrate(&fixture.database, &server, &[]).failure(1, "holds an earlier migration");
        assert_eq!(fingerprint(fixture.dir.path()), before);

        server.restart();
        let client = server.client();
        assert!(client.call(&RangeRequest { revision, ..everything() }).kvs == expected.kvs);
        let older = client.try_call(&RangeRequest { revision: revision - 1, ..everything() });
        assert_eq!(older.unwrap_err().code, Code::OutOfRange);
        assert_eq!(client.call(&put("new", "")).revision(), revision + 1);
        compact_like_apiserver(&client, revision + 1);
    }
}

#[test]
fn refusal_names_the_flag_only_if_it_helps() {
    let fixture = Fixture::clean();
    let server = Server::builder().prepare();
    assert_refused(&fixture.database, &["--quota-backend-bytes=50000"], "Add --drop-history");
    assert_refused(
        &fixture.database,
        &["--quota-backend-bytes=5000"],
        "reject writes. Raise --quota-backend-bytes",
    );
    migrate(&fixture.database, &server, &["--quota-backend-bytes=50000", "--drop-history"])
        .success();
    assert_refused(
        &fixtures::path("etcd-3.6.db.gz"),
        &["--drop-history"],
        "applies only to kine's SQLite file",
    );
}

/// Writes a database of 300,000 rows: 1,000 keys that are updated, and a key that is created and
/// deleted between updates.
fn write_bloated(database: &Path) {
    let sql = "CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER, deleted INTEGER,
            create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);
        WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 300000)
        INSERT INTO kine SELECT id, iif(id % 3 = 1, printf('/leases/%d', id % 3000), printf('/events/%0200d', (id - 1) / 3)),
            id % 3 = 2 OR id < 3000, id % 3 = 0, id % 3000, 0, 0, CAST(id AS BLOB), NULL FROM n";
    run(Path::new("sqlite3"), &[database.to_str().unwrap(), sql]).success();
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_memory_does_not_grow_with_the_history() {
    let dir = TempDir::new().unwrap();
    let database = dir.path().join("state.db");
    write_bloated(&database);
    let mut server = Server::builder().prepare();
    // The names of the deleted keys alone take 20 MB.
    let binary = under_test();
    let limited = |flags: &[&str]| {
        let command = ["--data=16000000", binary.to_str().unwrap()];
        run(
            Path::new("prlimit"),
            &[&command[..], &super::arguments(&database, &server, flags)].concat(),
        )
    };
    limited(&["--quota-backend-bytes=1000000"]).failure(1, "Add --drop-history");
    limited(&["--quota-backend-bytes=1000000", "--drop-history"]).success();

    server.restart();
    let client = server.client();
    let all = client.call(&everything());
    assert_eq!((all.count, all.revision()), (1000, 300_000));
    assert!(all.kvs.iter().all(|kv| kv.version == 100 && kv.value == kv.mod_revision.to_string()));
    // The last row is a delete, which a watch from the compacted revision must receive.
    let mut watch = Watch::open(&client);
    watch.create(WatchCreateRequest { start_revision: 300_000, ..watch_prefix("/events/") });
    assert_eq!(watch.events().events[0].r#type(), EventType::Delete);
}
