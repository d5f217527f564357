//! Data directories of release f171c9a (checkpoint format 2, WAL format 3 and the boot marker) and
//! of later ones (the checkpoint's digest, `db.head` and folded segments).

use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use bramble::pb::etcdserverpb::RangeRequest;

use super::{add_user, assert_user_is_confined, describe, describe_auth};
use crate::support::corruption::db_path;
use crate::support::dataset::populate;
use crate::support::requests::{Revision as _, enable_auth, key, put};
use crate::support::snapshot::Snapshot;
use crate::support::{Client, Server, fixtures, under_test};

/// `wal3` has 16 KiB pages, and `auth` has checkpoint format 2. A `killed` server ran under another
/// boot id, so its directory looks as it does after a power cut. Without `wal3`, recovery then
/// skips revisions. In `skipped`, the release has already done so, and has then run as in `wal3`.
const CASES: [&str; 25] = [
    "f171c9a-64bit-wal3-clean",
    "f171c9a-64bit-wal3-killed",
    "f171c9a-64bit-auth-clean",
    "f171c9a-64bit-auth-killed",
    "f171c9a-64bit-auth-wal3-killed",
    "0.3.0-64bit-auth-clean",
    "0.3.0-64bit-auth-killed",
    "3f2e32f-64bit-auth-clean",
    "3f2e32f-64bit-folded-killed",
    "b71f30b1-64bit-auth-clean",
    "b71f30b1-64bit-folded-killed",
    "9bfe48e7-64bit-auth-clean",
    "9bfe48e7-64bit-folded-killed",
    "5cf61663-64bit-auth-clean",
    "5cf61663-64bit-folded-killed",
    "4e14aded-64bit-auth-clean",
    "4e14aded-64bit-folded-killed",
    "ee43edfb-64bit-auth-clean",
    "ee43edfb-64bit-folded-killed",
    "26275405-64bit-auth-clean",
    "26275405-64bit-folded-killed",
    "26275405-64bit-skipped-killed",
    "fc0397bc-64bit-auth-clean",
    "fc0397bc-64bit-folded-killed",
    "fc0397bc-64bit-skipped-killed",
];

fn administrator(server: &Server, case: &str) -> Client {
    if case.contains("auth") { server.client().login("root", "root") } else { server.client() }
}

fn contents(administrator: &Client) -> String {
    describe(administrator) + &describe_auth(administrator)
}

/// The recorded contents are compacted after a power cut, because releases up to 0.9 did that.
/// Checks that the member has kept the history, and then compacts alike.
fn compact_after_a_skip(administrator: &Client) {
    let current = administrator.call(&key("a")).header.unwrap().revision;
    if current > 1_000_000 {
        let mut before_the_skip = key("a");
        before_the_skip.revision = current - 1_000_000;
        administrator.call(&before_the_skip);
        administrator.call(&crate::support::requests::compact(current));
    }
}

#[test]
fn data_directories_open_intact() {
    for case in CASES {
        let mut server = Server::builder().prepare();
        fixtures::unpack(case, server.data_dir());
        server.restart();
        let client = administrator(&server, case);
        if !case.contains("skipped") {
            compact_after_a_skip(&client);
        }
        assert_eq!(contents(&client), fixtures::expected(case), "{case}");
        client.call(&put("new", "value"));
        let written = contents(&client);
        server.terminate();
        server.restart();
        let client = administrator(&server, case);
        assert_eq!(client.call(&key("new")).kvs[0].value, "value", "{case}");
        assert_eq!(contents(&client), written, "{case}");
        if case.contains("auth") {
            assert_user_is_confined(&server.client(), "early");
            assert_user_is_confined(&server.client(), "late");
        }
    }
}

#[test]
fn gap_of_a_power_cut_stays_a_gap() {
    let mut server = Server::builder().prepare();
    fixtures::unpack("fc0397bc-64bit-skipped-killed", server.data_dir());
    server.restart();
    let client = server.client();
    let gap_end = client.call(&key("after-skip")).kvs[0].mod_revision - 1;
    let is_readable = |revision| client.try_call(&RangeRequest { revision, ..key("a") }).is_ok();
    let revisions = [gap_end - 1_000_000, gap_end - 999_999, gap_end - 1, gap_end];
    assert_eq!(revisions.map(is_readable), [true, false, false, true]);
}

#[test]
fn copy_of_a_checkpoint_is_refused_only_if_it_records_a_running_member() {
    let dir = tempfile::tempdir().unwrap();
    fixtures::unpack("stopped-at1", dir.path());
    fixtures::unpack("fc0397bc-64bit-auth-clean", dir.path());
    let restore = |file: &str| {
        let copy = Snapshot::unwritten();
        fs::copy(dir.path().join(file), &copy.path).unwrap();
        copy.restore_with(&under_test(), &Server::builder().prepare(), &["--skip-hash-check"])
    };
    restore("copies/running.db").failure(1, "a member that was running");
    let stopped = restore("copies/stopped.db");
    assert!(stopped.code == Some(0) && !stopped.stderr.contains("hour"), "{stopped:?}");
    restore("member/snap/db").failure(0, "Unless the member had been stopped cleanly");
}

/// The checkpoint's first flash page is destroyed, so the member starts only if it can still read
/// `db.head` and the digest.
#[test]
fn stored_head_repairs_the_checkpoint() {
    for case in CASES
        .into_iter()
        .filter(|case| case.ends_with("auth-clean") && !case.starts_with("f171c9a"))
    {
        let mut server = Server::builder().prepare();
        fixtures::unpack(case, server.data_dir());
        let db = fs::File::options().write(true).open(db_path(server.data_dir())).unwrap();
        db.write_all_at(&[0xa5; 16 << 10], 0).unwrap();
        server.restart();
        assert_eq!(contents(&administrator(&server, case)), fixtures::expected(case));
    }
}

/// Writes a script that runs the binary under test in a mount namespace with a fixed boot id. A
/// fixture with the real boot id would open differently before and after this machine's next
/// reboot.
pub(super) fn under_another_boot_id(dir: &Path) -> PathBuf {
    let boot_id = dir.join("boot_id");
    fs::write(&boot_id, "00000000-0000-4000-8000-000000000001\n").unwrap();
    let mount = format!("mount --bind {} /proc/sys/kernel/random/boot_id", boot_id.display());
    let text = format!(
        "#!/bin/sh\nexec unshare --mount sh -ec '{mount}; exec \"$@\"' sh {} \"$@\"\n",
        under_test().display()
    );
    let script = dir.join("bramble");
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    script
}

/// Puts the user `early` in the checkpoint. The user `late`, a denied put and the end of the data
/// set are only in the WAL.
fn populate_with_auth(server: &Server) {
    add_user(&enable_auth(&server.client()), "early");
    let root = server.client().login("root", "root");
    populate(&root);
    add_user(&root, "late").fail(&put("early/k", "denied"));
}

/// Writes until some entries exist only in a folded segment.
fn write_until_folded(server: &Server) {
    let client = server.client();
    let is_folded = |path: PathBuf| {
        path.extension().is_some_and(|kind| kind == "fold") && !path.with_extension("wal").exists()
    };
    while !fs::read_dir(server.data_dir().join("member/wal"))
        .unwrap()
        .any(|entry| is_folded(entry.unwrap().path()))
    {
        client.call(&put("filler", "1"));
    }
}

/// Makes the server skip revisions, and writes once more. `dir` is that of
/// [`under_another_boot_id`].
fn recover_from_power_cut(server: &mut Server, dir: &Path) {
    server.kill();
    fs::write(dir.join("boot_id"), "00000000-0000-4000-8000-000000000002\n").unwrap();
    // With this flag, the next power cut causes no second skip.
    server.add_flag("--wal-page-size=16384");
    server.restart();
    assert!(server.client().call(&put("after-skip", "1")).revision() > 1_000_000);
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_fixtures() {
    let dir = tempfile::tempdir().unwrap();
    let binary = under_another_boot_id(dir.path());
    for kind in ["auth-clean", "folded-killed", "skipped-killed"] {
        let case = &format!("{}-64bit-{kind}", fixtures::release_to_write());
        let mut server = Server::builder().binary(binary.clone()).flag("--bcrypt-cost=4").start();
        if case.contains("auth") {
            populate_with_auth(&server)
        } else {
            populate(&server.client())
        }
        if case.contains("folded") {
            write_until_folded(&server);
        }
        if case.contains("skipped") {
            recover_from_power_cut(&mut server, dir.path());
        }
        if case.ends_with("clean") {
            _ = server.terminate()
        } else {
            server.kill()
        }
        fixtures::pack(case, server.data_dir());
        server.set_binary(under_test());
        server.restart();
        let client = administrator(&server, case);
        if !case.contains("skipped") {
            compact_after_a_skip(&client);
        }
        fixtures::set_expected(case, &contents(&client));
    }
}
