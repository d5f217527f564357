//! Directories in states that etcd reaches rarely or only by corruption, written by the test.

use bramble::pb::authpb::permission::Type;
use bramble::pb::etcdserverpb::AuthEnableRequest;
use prost::Message;

use super::*;
use crate::robustness::fuzz::targets::etcd_files::*;
use crate::support::requests::*;
use crate::support::server::free_port;

/// A peer URL at which nothing listens.
fn free_url() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

/// An entry that holds `request` in the field `field`.
fn entry_of(user: &str, field: u32, request: &impl Message) -> Vec<u8> {
    [
        nested(field, request.encode_to_vec()),
        nested(100, [number(1, 1), nested(2, user), number(3, 100)].concat()),
    ]
    .concat()
}

fn put_entry(key: &str) -> Vec<u8> {
    entry_of("", 4, &put(key, "x".repeat(1500)))
}

fn v2_entry(method: &str, path: &str) -> Vec<u8> {
    [number(1, 1), nested(2, method), nested(3, path), nested(4, ""), number(5, 0)].concat()
}

/// A sole voter whose database includes entry 2, which put the key `stored`.
fn member(minor: u8) -> EtcdFiles {
    let mut files = EtcdFiles::new(minor);
    let json = member_json(&free_url(), false);
    files.conf_change(1, 1, ADD_VOTER, MEMBER, &json);
    files.entry(2, 2, &put_entry("stored"));
    files.hard_state(2, 2);
    files.put("members", format!("{MEMBER:x}"), json);
    files.row(2, "stored");
    files.applied(2);
    files
}

fn prepared(files: &EtcdFiles) -> Server {
    let server = Server::builder().prepare();
    files.write(server.data_dir());
    server
}

#[track_caller]
fn started(files: &EtcdFiles) -> Server {
    let mut server = prepared(files);
    server.restart();
    server
}

#[track_caller]
fn assert_keys(files: &EtcdFiles, expected: &[&str]) {
    let server = started(files);
    let keys: Vec<_> =
        server.client().call(&everything()).kvs.into_iter().map(|kv| kv.key).collect();
    assert_eq!(keys, expected);
    let header = server.client().call(&put("later", "")).header.unwrap();
    assert_eq!((header.cluster_id, header.member_id), (CLUSTER, MEMBER));
}

#[test]
fn replaced_entries_and_a_torn_write_are_dropped() {
    let mut files = member(7);
    (3..6).for_each(|index| files.entry(2, index, &put_entry(&format!("old{index}"))));
    files.next_wal_file();
    files.entry(3, 4, &put_entry("new4"));
    files.hard_state(3, 2);
    let torn = (files.last_wal_file().len() + 32).next_multiple_of(512);
    files.entry(3, 5, &put_entry("torn"));
    files.entry(3, 6, &put_entry("after the torn one"));
    files.hard_state(3, 4);
    files.last_wal_file()[torn..torn + 512].fill(0);
    assert_keys(&files, &["new4", "old3", "stored"]);
}

#[test]
fn received_snapshot_replaces_the_database_and_a_conflicting_log() {
    for minor in [4, 7] {
        let mut files = member(minor);
        (3..7).for_each(|index| files.entry(3, index, &put_entry("stale")));
        let mut received = files.clone();
        received.row(3, "received");
        received.applied(4);
        files.snap.insert(format!("{:016x}.snap.db", 4), received.database());
        files.snapshot_with_store(2, 4, v2_store(&free_url(), "").as_bytes());
        // Without the commit index the snapshot does not count yet.
        assert_keys(&files, &["stale", "stored"]);
        files.hard_state(4, 4);
        assert_keys(&files, &["received", "stored"]);
        files.entry(4, 5, &put_entry("tail"));
        assert_keys(&files, &["received", "stored", "tail"]);
    }
}

#[test]
fn members_and_keys_may_be_only_in_the_wal() {
    for minor in 4..=7 {
        let mut files = EtcdFiles::new(minor);
        files.conf_change(1, 1, ADD_VOTER, MEMBER, &member_json(&free_url(), false));
        files.entry(2, 2, &put_entry("unapplied"));
        files.hard_state(2, 2);
        assert_keys(&files, &["unapplied"]);
    }
}

#[test]
fn database_may_be_ahead_of_the_wal() {
    for minor in [4, 7] {
        let mut files = member(minor);
        files.row(3, "ahead");
        files.applied(3);
        assert_keys(&files, &["ahead", "stored"]);
    }
}

#[test]
fn refused_membership_changes_stay_refused() {
    for minor in [5, 7] {
        let mut files = member(minor);
        let [first, second, moved] = [(); 3].map(|()| free_url());
        if minor == 5 {
            // A restore leaves the members of the old cluster in the database.
            files.put("members", "99", member_json(&free_url(), false));
        }
        files.conf_change(2, 3, ADD_LEARNER, 2, &member_json(&first, true));
        files.conf_change(2, 4, ADD_LEARNER, 3, &member_json(&second, true));
        files.conf_change(2, 5, ADD_VOTER, 4, &member_json(&first, false));
        files.conf_change(2, 6, REMOVE, 5, "");
        files.conf_change(2, 7, UPDATE, 2, &member_json(&moved, false));
        let members =
            started(&files).client().call(&MemberListRequest { linearizable: true }).members;
        let others: Vec<_> = members
            .into_iter()
            .filter(|m| m.id != MEMBER)
            .map(|m| (m.id, m.peer_ur_ls, m.is_learner))
            .collect();
        assert_eq!(others, [(2, vec![moved], true)]);
    }
}

/// A member with auth enabled in the tail, up to entry 9. The user `app` may write keys that start
/// with `app/`.
fn member_with_auth(minor: u8) -> EtcdFiles {
    let mut files = member(minor);
    let entries = [
        entry_of("", 1100, &user_add("root", "plain-secret")),
        entry_of("", 1104, &grant_role("root", "root")),
        entry_of("", 1100, &user_add("app", "")),
        entry_of("", 1200, &role_add("app")),
        entry_of("", 1203, &grant_permission("app", Type::Write, "app/", "app0")),
        entry_of("", 1104, &grant_role("app", "app")),
        entry_of("", 1000, &AuthEnableRequest {}),
    ];
    (3..).zip(entries).for_each(|(index, entry)| files.entry(2, index, &entry));
    files
}

#[test]
fn plain_passwords_are_hashed_and_not_copied() {
    let mut files = member_with_auth(4);
    files.entry(2, 10, &entry_of("", 1012, &authenticate("root", "plain-secret")));
    // With a learner, the committed entries are copied to the new WAL.
    files.conf_change(2, 11, ADD_LEARNER, 2, &member_json(&free_url(), true));
    let mut server = started(&files);
    server.client().login("root", "plain-secret").call(&put("key", ""));
    server.terminate();
    let wal = fs::read(server.data_dir().join("member/wal/1/0000000000000001.wal")).unwrap();
    let has = |text: &[u8]| wal[..1 << 16].windows(text.len()).any(|window| window == text);
    assert!(has(b"app0") && !has(b"plain-secret"));
}

#[test]
fn transaction_that_only_some_releases_deny_is_refused() {
    let with_nested_put = |minor, key| {
        let mut files = member_with_auth(minor);
        files.entry(2, 10, &entry_of("app", 6, &then(vec![then(vec![put(key, "").op()]).op()])));
        files
    };
    assert_refused(&mut prepared(&with_nested_put(5, "other")), "only some patch releases");
    for (minor, name, count) in [(5, "app/key", 1), (7, "other", 0)] {
        let server = started(&with_nested_put(minor, name));
        assert_eq!(server.client().login("root", "plain-secret").call(&key(name)).count, count);
    }
}

#[test]
fn v2_keys_count_until_they_expire() {
    const PAST: u64 = 1_000_000_000_000_000_000;
    const FUTURE: u64 = 9_000_000_000_000_000_000;
    // Later fields replace earlier ones.
    let with = |entry: Vec<u8>, field, value| [entry, number(field, value)].concat();
    let set = |path, expiry| with(v2_entry("PUT", path), 9, expiry);
    let mkdir = |path, expiry| with(set(path, expiry), 5, 1);
    let sync = |time| with(v2_entry("SYNC", ""), 15, time);
    let cases = [
        (
            true,
            vec![set("/1/network/subnets/a", PAST), with(v2_entry("POST", "/1/queue"), 9, PAST)],
        ),
        (true, vec![set("/1/a", 0), set("/1/a", FUTURE), sync(FUTURE)]),
        (true, vec![mkdir("/1/d", PAST), set("/1/d/a", 0)]),
        (true, vec![set("/1/d/a", 0), v2_entry("DELETE", "/1/d/a")]),
        (false, vec![set("/1/a", FUTURE), sync(FUTURE - 1)]),
        (false, vec![set("/1/a", PAST), set("/1/a", 0)]),
        (false, vec![set("/1/d/a", PAST), set("/1/d/b", 0)]),
        // The second request fails, because the path exists.
        (false, vec![set("/1/a", 0), with(set("/1/a", PAST), 8, 0)]),
        (false, vec![set("/1/d/a", 0), mkdir("/1/d", PAST)]),
        // The directory loses its expiry.
        (false, vec![mkdir("/1/d", PAST), set("/1/d/a", 0), with(mkdir("/1/d", 0), 8, 1)]),
        (false, vec![mkdir("/1/d", PAST), sync(PAST), set("/1/d/a", 0)]),
        (
            false,
            vec![mkdir("/1/d", PAST), with(v2_entry("DELETE", "/1/d"), 5, 1), set("/1/d/a", 0)],
        ),
    ];
    let check = |is_empty, files: &EtcdFiles| match is_empty {
        true => assert_keys(files, &["stored"]),
        false => assert_refused(&mut prepared(files), "keys of the v2 API"),
    };
    for (is_empty, entries) in cases {
        let mut files = member(4);
        (3..).zip(entries).for_each(|(index, entry)| files.entry(2, index, &entry));
        check(is_empty, &files);
    }
    for (is_empty, year) in [(true, "2001"), (false, "2200"), (false, "0001")] {
        let mut files = member(4);
        let keys = format!(
            r#""d":{{"Children":{{"a":{{"ExpireTime":"{year}-01-01T00:00:00.5+01:00"}}}}}}"#
        );
        files.snapshot_with_store(2, 2, v2_store(&free_url(), &keys).as_bytes());
        check(is_empty, &files);
    }
}

#[test]
fn unusable_contents_are_refused() {
    type Defect = fn(&mut EtcdFiles);
    let cases: [(u8, &str, Defect); 15] = [
        (8, "storage version 3.8", |_| {}),
        (4, "cluster version 3.3", |files| files.put("cluster", "clusterVersion", "3.3.0")),
        (4, "keys of the v2 API", |files| files.entry(2, 3, &v2_entry("PUT", "/1/key"))),
        (5, "keys of the v2 API", |files| {
            files.snapshot_with_store(2, 2, v2_store(&free_url(), r#""key":{}"#).as_bytes())
        }),
        (7, "unknown version", |files| files.entry(2, 3, &nested(2001, number(1, 1000)))),
        (7, "wrong checksum", |files| files.last_wal_file()[600] ^= 1),
        (7, "later writes follow it", |files| {
            files.entry(2, 3, &put_entry("acknowledged"));
            files.hard_state(2, 2);
            files.entry(2, 4, &put_entry("next"));
            files.last_wal_file()[512..1024].fill(0);
        }),
        (7, "does not continue the checksum", |files| {
            let length = files.last_wal_file().len();
            files.entry(2, 3, &put_entry("lost"));
            files.last_wal_file().truncate(length);
            files.next_wal_file();
        }),
        (7, "missing from the WAL", |files| files.entry(2, 4, &put_entry("after a hole"))),
        (7, "but 9 was committed", |files| files.hard_state(2, 9)),
        (7, "is outdated", |files| {
            files.snapshot(2, 9);
            files.hard_state(2, 9);
        }),
        (5, ".snap is corrupt", |files| {
            files.snapshot_with_store(2, 9, b"{");
            files.hard_state(2, 9);
            files.applied(9);
        }),
        (7, "cannot be decoded", |files| {
            files.put("key", [&3_u64.to_be_bytes()[..], b"_", &[0; 8]].concat(), [0xff])
        }),
        (7, "has been removed", |files| {
            files.conf_change(2, 3, ADD_VOTER, 2, &member_json(&free_url(), false));
            files.conf_change(2, 4, REMOVE, MEMBER, "");
            files.hard_state(2, 4);
        }),
        (4, "has not finished joining", |files| *files = EtcdFiles::new(4)),
    ];
    for (minor, cause, defect) in cases {
        let mut files = member(minor);
        defect(&mut files);
        assert_refused(&mut prepared(&files), cause);
    }
}

#[test]
fn missing_and_truncated_files_never_give_an_empty_store() {
    let mut files = member(7);
    (0..2).for_each(|_| files.next_wal_file());
    let wal = |sequence| format!("wal/{}", EtcdFiles::wal_name(sequence));
    let cases = [
        ("snap/db".to_owned(), None, "snap/db is missing"),
        ("snap/db".to_owned(), Some(0), "no bbolt header"),
        ("snap/db".to_owned(), Some(8192), "truncated"),
        (wal(1), None, "a WAL file is missing"),
        (wal(0), Some(600), "cut short"),
    ];
    for (name, length, cause) in cases {
        let mut server = prepared(&files);
        let path = server.data_dir().join("member").join(name);
        match length {
            Some(length) => {
                fs::File::options().write(true).open(path).unwrap().set_len(length).unwrap()
            }
            None => fs::remove_file(path).unwrap(),
        }
        assert_refused(&mut server, cause);
    }
}

#[test]
fn data_beyond_the_quota_is_refused() {
    let mut files = member(7);
    files.entry(2, 3, &entry_of("", 4, &put("large", vec![1; 200_000])));
    let mut server = prepared(&files);
    server.add_flag("--quota-backend-bytes=100000");
    assert_refused(&mut server, "exceeds the quota");
}
