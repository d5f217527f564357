//! The `snapshot` commands: their output, their flags and bad input.

use std::io::{Cursor, Write};
use std::os::unix::fs::{PermissionsExt, symlink};

use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{AlarmRequest, AlarmType};

use super::*;
use crate::support::dataset::dump;
use crate::support::requests::*;
use crate::support::without_patch_release;

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Like Go's zip writer, which k3s uses, this puts the sizes after the data.
fn zip(files: &[&[u8]]) -> Vec<u8> {
    let mut archive = Cursor::new(Vec::new());
    let mut writer = zip::ZipWriter::new_stream(&mut archive);
    for (number, bytes) in files.iter().enumerate() {
        writer
            .start_file(format!("etcd-snapshot-{number}"), zip::write::SimpleFileOptions::default())
            .unwrap();
        writer.write_all(bytes).unwrap();
    }
    writer.finish().unwrap();
    archive.into_inner()
}

#[test]
fn save_and_status_output_matches_etcd() {
    for server in [Server::start(), populated(under_test()), populated(oracle("etcd"))] {
        let snapshot = Snapshot::unwritten();
        let save = ["--endpoints", &server.url(), "snapshot", "save", &snapshot.path];
        assert_eq!(run(&oracle("etcdctl"), &save).success(), bramble(&save).success());
        assert_eq!(fs::metadata(&snapshot.path).unwrap().permissions().mode() & 0o777, 0o600);
        for format in ["simple", "json", "table", "fields", "protobuf", "nonsense"] {
            let status = ["-w", format, "snapshot", "status", &snapshot.path];
            let ours = bramble(&status);
            let theirs = run(&oracle("etcdutl"), &status);
            assert_eq!((ours.code, ours.text()), (theirs.code, theirs.text()), "{format}");
        }
    }
}

#[test]
fn etcdutl_alias_accepts_etcdutl_arguments() {
    let snapshot = Snapshot::of(&populated(under_test()));
    let [etcdutl, data] = ["etcdutl", "data"].map(|name| snapshot.dir.path().join(name));
    symlink(under_test(), &etcdutl).unwrap();
    let version = |program: &Path| without_patch_release(&run(program, &["version"]).success());
    assert!(version(&etcdutl).starts_with(&version(&oracle("etcdutl"))));
    let restore =
        ["--timeout=1s", "--data-dir", text(&data), "snapshot", "restore", &snapshot.path];
    for wrong in [
        "--mark-compacted",
        "--bump-revision=5",
        "--name=other",
        "--initial-cluster=default=http://127.0.0.1:1",
        "extra",
    ] {
        let args = [&restore[..], &[wrong]].concat();
        let ours = run(&etcdutl, &args);
        let theirs = run(&oracle("etcdutl"), &args);
        let error = theirs.stderr.lines().last().unwrap();
        ours.failure(theirs.code.unwrap(), error.split(" (").next().unwrap());
    }
    assert_eq!(run(&etcdutl, &restore).success(), "");
    let header = Server::builder().data_dir(data).start().client().call(&key("a")).header.unwrap();
    assert_eq!(
        (header.cluster_id, header.member_id),
        (0xcdf8_1819_4e3a_8c32, 0x8e9e_05c5_2164_694d),
        "etcd's default ids"
    );
}

#[test]
fn abbreviations_keep_their_meaning() {
    for (short, long) in
        [("s", "status"), ("ver", "version"), ("sn", "snapshot"), ("veri", "verify")]
    {
        assert_eq!(bramble(&[short, "--help"]).success(), bramble(&[long, "--help"]).success());
    }
}

#[test]
fn compressed_snapshots_and_etcds_own_db_file_are_restored() {
    let mut etcd = populated(oracle("etcd"));
    let expected = dump(&etcd.client());
    let plain = Snapshot::of(&etcd);
    let status = |snapshot: &Snapshot| bramble(&["snapshot", "status", &snapshot.path]).success();
    for snapshot in
        [gzip(&plain.bytes()), zip(&[&plain.bytes()])].map(|bytes| Snapshot::with_bytes(&bytes))
    {
        assert_eq!(dump(&snapshot.on_bramble().client()), expected);
        assert_eq!(status(&snapshot), status(&plain));
    }
    etcd.terminate();
    let db = Snapshot::with_bytes(&fs::read(etcd.data_dir().join("member/snap/db")).unwrap());
    assert_eq!(
        dump(&db.serve_with(&under_test(), under_test(), &["--skip-hash-check"]).client()),
        expected
    );
}

#[test]
fn bad_file_is_reported_and_leaves_no_files() {
    let source = populated(under_test());
    let snapshot = Snapshot::of(&source);
    let good = snapshot.bytes();
    let cut = |bytes: &[u8], count: usize| bytes[..bytes.len() - count].to_vec();
    let mut flipped = good.clone();
    flipped[4 * 4096] ^= 1;
    let with = |bucket: &str, key: &[u8], value: &[u8]| {
        snapshot
            .rewritten(4096, |buckets| {
                drop(buckets.entry(bucket.into()).or_default().insert(key.into(), value.into()))
            })
            .bytes()
    };
    let last_row = b"\0\0\0\0\0\0\x01\0_\0\0\0\0\0\0\0\0";
    let cases = [
        (Vec::new(), "is empty"),
        (b"<html>not found</html>".to_vec(), "no bbolt header"),
        (b"SQLite format 3\0".to_vec(), "SQLite"),
        (fs::read(source.data_dir().join("member/snap/db")).unwrap(), "a Bramble checkpoint"),
        (cut(&good, 4096), "is truncated: it has"),
        (cut(&good, 32), "snapshot missing hash"),
        (flipped, "do not match its sha256"),
        (cut(&gzip(&good), 3), "compressed file is truncated"),
        (cut(&zip(&[&good]), 30), "zip archive is truncated"),
        (zip(&[&good, &good]), "2 entries"),
        ([gzip(&good), gzip(&[0; 1 << 20]).repeat(10_000)].concat(), "more than 64 MiB follow"),
        (
            snapshot.rewritten(4096, |buckets| drop(buckets.remove(&b"key"[..]))).bytes(),
            "without the buckets",
        ),
        (with("meta", b"storageVersion", b"3.8.0"), "storage version 3.8"),
        (with("key", b"short", b""), "revision is malformed"),
        (with("key", last_row, b"\xff"), "revision 256 cannot be decoded"),
        (with("key", last_row, b"\x0a\x01k"), "revision 256 is inconsistent"),
        (with("lease", b"12345678", b"\x08\x01"), "lease is malformed"),
    ];
    let target = Server::builder().prepare();
    for (bytes, cause) in cases {
        Snapshot::with_bytes(&bytes).restore_with(&under_test(), &target, &[]).failure(1, cause);
        assert!(!target.data_dir().exists(), "{cause}");
    }
    let overflow = ["--bump-revision=9223372036854775807", "--mark-compacted"];
    snapshot.restore_with(&under_test(), &target, &overflow).failure(1, "too large");
}

#[test]
fn alarms_and_missing_leases_do_not_block_the_restored_member() {
    let source = populated(under_test());
    source.client().call(&grant(600, -3));
    source.client().call(&put_leased("negative", "id", -3));
    source.client().call(&AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 5,
        alarm: AlarmType::Nospace.into(),
    });
    let drop_lease = |buckets: &mut Buckets| {
        drop(buckets.get_mut(&b"lease"[..]).unwrap().remove(&7_i64.to_be_bytes()[..]))
    };
    let mut server = Server::builder().prepare();
    let warnings = Snapshot::of(&source)
        .rewritten(4096, drop_lease)
        .restore_with(&under_test(), &server, &[])
        .stderr;
    assert!(
        warnings.contains("NOSPACE alarm") && warnings.contains("1 key without a lease"),
        "{warnings}"
    );
    server.restart();
    server.client().call(&put("writable", "yes"));
    assert_eq!(
        ["leased", "negative"].map(|name| server.client().call(&key(name)).kvs[0].lease),
        [0, -3]
    );
}

#[test]
fn existing_data_is_never_overwritten() {
    let mut server = populated(under_test());
    let snapshot = Snapshot::of(&server);
    server.kill();
    let before = (fingerprint(server.data_dir()), snapshot.bytes());
    snapshot.restore_with(&under_test(), &server, &[]).failure(1, "not empty");
    let wal_dir = format!("--wal-dir={}/member/wal", text(server.data_dir()));
    snapshot
        .restore_with(&under_test(), &Server::builder().prepare(), &[&wal_dir])
        .failure(1, "not empty");
    let save = |path| {
        bramble(&[
            "--endpoints",
            &server.url(),
            "--command-timeout=100ms",
            "snapshot",
            "save",
            path,
        ])
    };
    save(&snapshot.path).failure(5, "deadline exceeded");
    save(text(server.data_dir())).failure(5, "not a regular file");
    assert!((fingerprint(server.data_dir()), snapshot.bytes()) == before);
    assert_eq!(fs::read_dir(snapshot.dir.path()).unwrap().count(), 1);
}

#[test]
fn interrupted_restore_does_not_start_and_can_be_repeated() {
    let source = populated(under_test());
    let snapshot = Snapshot::of(&source);
    // SIGXFSZ kills the restore while it writes the checkpoint, or the WAL. The limits are in
    // blocks of 512 bytes.
    for (limit, wal_dir) in
        [(16, String::new()), (1000, String::new()), (1000, format!("{}.wal", snapshot.path))]
    {
        let mut server = Server::builder().flag(format!("--wal-dir={wal_dir}")).prepare();
        let script = format!("ulimit -c 0; ulimit -f {limit}; exec \"$0\" snapshot restore \"$@\"");
        let binary = under_test();
        let killed = run(
            Path::new("sh"),
            &[&["-c", &script, text(&binary), &snapshot.path], &server.restore_flags()[..]]
                .concat(),
        );
        assert_eq!(killed.code, None, "{}", killed.stderr);
        assert_refuses_to_start(&mut server, "has not finished");
        snapshot.restore_with(&binary, &server, &[]).success();
        server.restart();
        assert_eq!(dump(&server.client()), dump(&source.client()));
    }
}
