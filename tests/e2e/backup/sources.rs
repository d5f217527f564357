//! Sources and targets other than a snapshot file: streams, links, directories and checkpoints.

use std::io::Write;
use std::os::unix::fs::{FileTypeExt, symlink};
use std::process::{Command, Stdio};

use super::encodings::{IDENTITY, RECIPIENT};
use super::*;
use crate::support::dataset::dump;
use crate::support::requests::put;

/// Runs `script` in `dir`, with the binary as `$0`.
fn shell(dir: &Path, script: &str, args: &[&str]) -> Output {
    let script = format!("set -e -o pipefail; cd '{}'; {script}", text(dir));
    run(Path::new("bash"), &[&["-c", &script, text(&under_test())], args].concat())
}

#[test]
fn save_writes_into_streams_and_replaces_links() {
    let server = populated(under_test());
    let expected = Snapshot::of(&server);
    let dir = expected.dir.path();
    // The links stand in for /dev/stdout and /dev/fd/3, which a faulty rename would destroy.
    symlink("/proc/self/fd/1", dir.join("stdout")).unwrap();
    symlink("/proc/self/fd/3", dir.join("third")).unwrap();
    for script in [
        "save - >out",
        "save - | cat >out",
        "save stdout >out",
        "save stdout | cat >out",
        "save third 3>out",
        "mkfifo fifo; cat fifo >out & save fifo; wait",
        "echo old >out; chmod 444 out; save out",
        "echo old >monday; ln -s monday out; save out; grep -q old monday",
        "ln -s nowhere out; save out",
        "ln -s . out; save out",
    ] {
        let script = format!(
            "url=$1; save() {{ \"$0\" --endpoints \"$url\" snapshot save \"$1\"; }}; {script}"
        );
        shell(dir, &script, &[&server.url()]).success();
        assert!(fs::read(dir.join("out")).unwrap() == expected.bytes(), "{script}");
        fs::remove_file(dir.join("out")).unwrap();
    }
    assert!(dir.join("stdout").is_symlink() && dir.join("third").is_symlink());
    assert!(fs::metadata(dir.join("fifo")).unwrap().file_type().is_fifo());
    let db = server.data_dir().join("member/snap/db");
    bramble(&["--endpoints", &server.url(), "snapshot", "save", text(&db)])
        .failure(5, "a member's database");
}

#[test]
fn pipes_carry_plain_and_encrypted_snapshots() {
    let server = populated(under_test());
    let snapshot = Snapshot::of(&server);
    let dir = snapshot.dir.path();
    let expected = bramble(&["snapshot", "status", &snapshot.path]).success();
    for (number, flags) in ["", &format!("--recipient {RECIPIENT}")].into_iter().enumerate() {
        let pipe = |reader: &str| {
            let script = format!(
                "\"$0\" --endpoints \"$1\" snapshot save - {flags} | \"$0\" snapshot {reader} --identity \"$2\""
            );
            shell(dir, &script, &[&server.url(), IDENTITY]).success()
        };
        assert_eq!(pipe("status -"), expected);
        assert_eq!(pipe("status /dev/stdin"), expected);
        pipe(&format!("restore - --data-dir data{number}"));
        let restored = Server::builder().data_dir(dir.join(format!("data{number}"))).start();
        assert_eq!(dump(&restored.client()), dump(&server.client()));
    }
    for (source, cause) in
        [("true", "is empty"), ("head -c 9000", "is truncated"), ("head -c -32", "missing hash")]
    {
        shell(
            dir,
            &format!("{source} <snapshot.db | \"$0\" snapshot restore - --data-dir cut"),
            &[],
        )
        .failure(1, cause);
        assert!(!dir.join("cut").exists());
    }
}

#[test]
fn killed_reader_leaves_no_plaintext() {
    let server = Server::start();
    let mut random = crate::support::random::Random::from_seed(1);
    server
        .client()
        .call(&put("key", (0..1 << 20).map(|_| random.next() as u8).collect::<Vec<u8>>()));
    let backup =
        bramble(&["--endpoints", &server.url(), "snapshot", "save", "-", "--recipient", RECIPIENT])
            .stdout;
    let scratch = TempDir::new().unwrap();
    let mut command = Command::new(under_test());
    command.args(["snapshot", "status", "-", "--identity", IDENTITY]).env("TMPDIR", scratch.path());
    let mut reader = command.stdin(Stdio::piped()).spawn().unwrap();
    // This returns when the reader has unpacked all but a few buffers.
    reader.stdin.as_mut().unwrap().write_all(&backup[..backup.len() - 1]).unwrap();
    let descriptors = fs::read_dir(format!("/proc/{}/fd", reader.id())).unwrap();
    let files: Vec<PathBuf> =
        descriptors.map(|entry| fs::read_link(entry.unwrap().path()).unwrap()).collect();
    reader.kill().unwrap();
    reader.wait().unwrap();
    assert!(files.iter().any(|file| text(file).starts_with("/memfd:snapshot")), "{files:?}");
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
}

#[test]
fn member_directory_is_a_source_under_any_name() {
    let mut server = populated(under_test());
    let expected = dump(&server.client());
    let online = Snapshot::of(&server);
    server.kill();
    let old = server.data_dir().join("member.old");
    fs::rename(server.data_dir().join("member"), &old).unwrap();
    let before = fingerprint(&old);

    assert!(bramble(&["verify", "--data-dir", text(&old)]).success().contains("is intact"));
    let saved = bramble(&["snapshot", "save", "-", "--data-dir", text(&old)]);
    assert!(
        saved.stdout == online.bytes() && saved.stderr.contains("keys at revision 15"),
        "{}",
        saved.stderr
    );
    assert_eq!(
        bramble(&["snapshot", "status", text(&old)]).success(),
        bramble(&["snapshot", "status", &online.path]).success()
    );
    bramble(&["migrate", "--from", text(&old), "--data-dir", text(server.data_dir())])
        .failure(1, "already is a store of Bramble");
    let restore =
        || bramble(&[&["snapshot", "restore", text(&old)], &server.restore_flags()[..]].concat());
    restore().success();
    restore().failure(1, "not empty");
    assert_eq!(fingerprint(&old), before);
    server.restart();
    assert_eq!(dump(&server.client()), expected);
}

#[test]
fn etcds_member_directory_is_migrated_under_any_name() {
    let mut etcd = populated(oracle("etcd"));
    let expected = dump(&etcd.client());
    etcd.terminate();
    let dir = TempDir::new().unwrap();
    let old = etcd.data_dir().join("member.old");
    fs::rename(etcd.data_dir().join("member"), &old).unwrap();
    bramble(&["snapshot", "restore", text(&old), "--data-dir", text(dir.path())])
        .failure(1, "`bramble migrate` converts");
    bramble(&["migrate", "--from", text(&old), "--data-dir", text(dir.path())]).success();
    assert_eq!(dump(&Server::builder().data_dir(dir.path().to_owned()).start().client()), expected);
}

#[test]
fn copy_of_the_checkpoint_is_restored_only_after_a_clean_shutdown() {
    let mut server = populated(under_test());
    let copy = |server: &Server| fs::read(server.data_dir().join("member/snap/db")).unwrap();
    let mut target = Server::builder().prepare();
    let restore = |bytes: &[u8]| {
        Snapshot::with_bytes(bytes).restore_with(&under_test(), &target, &["--skip-hash-check"])
    };
    server.terminate();
    let db = copy(&server);
    let mut corrupt = db.clone();
    corrupt[2 * 4096..].iter_mut().step_by(64).for_each(|byte| *byte ^= 1);
    restore(&corrupt).failure(1, "corrupt");
    restore(&db[..3 * 4096]).failure(1, "cannot restore");
    restore(&super::commands::gzip(&db)).failure(1, "Unpack it");

    let young = Server::start();
    young.client().call(&put("only", "in the WAL"));
    restore(&copy(&young)).failure(1, "has never had a key");

    // The start alone outdates the checkpoint, and a crash leaves it so.
    server.restart();
    server.client().call(&put("later", "in the WAL"));
    restore(&copy(&server)).failure(1, "sudo bramble restore");
    server.kill();
    restore(&copy(&server)).failure(1, "up to the last hour of writes");

    // A shutdown is also recorded if an earlier checkpoint has every write.
    server.restart();
    let expected = dump(&server.client());
    server.client().call(&bramble::pb::etcdserverpb::DefragmentRequest {});
    restore(&copy(&server)).failure(1, "sudo bramble restore");
    server.terminate();
    let restored = restore(&copy(&server));
    assert!(restored.code == Some(0) && !restored.stderr.contains("hour"), "{restored:?}");
    target.restart();
    assert_eq!(dump(&target.client()), expected);
}

#[test]
fn offline_commands_say_to_stop_a_running_member() {
    for (binary, advice) in [(under_test(), "Stop it first"), (oracle("etcd"), "Stop etcd first")] {
        let server = populated(binary);
        let snapshot = Snapshot::of(&server);
        let data = text(server.data_dir());
        let member = format!("{data}/member");
        let db = format!("{member}/snap/db");
        let new = format!("{}.new", snapshot.path);
        let refused = |args: &[&str]| bramble(args).failure(1, advice);
        for dir in [data, &member] {
            refused(&["snapshot", "restore", &snapshot.path, "--data-dir", dir]);
            refused(&["migrate", "--from", &snapshot.path, "--data-dir", dir, "--dry-run"]);
            refused(&["snapshot", "save", &new, "--data-dir", dir]);
            refused(&["verify", "--data-dir", dir]);
            refused(&["verify", "--data-dir", dir, "--salvage", &new]);
        }
        for source in [data, &member, &db] {
            refused(&["snapshot", "status", source]);
            refused(&["snapshot", "restore", source, "--skip-hash-check", "--data-dir", &new]);
            refused(&["migrate", "--from", source, "--data-dir", &new]);
            refused(&["registry", "ls", "--backup", source]);
        }
        // The operator has moved the files away, but forgotten to stop the member.
        fs::rename(&member, format!("{member}.old")).unwrap();
        refused(&["snapshot", "restore", &snapshot.path, "--data-dir", data]);
        fs::rename(format!("{member}.old"), &member).unwrap();
        assert!(!Path::new(&new).exists());
        server.client().call(&put("still", "serving"));
    }
}

#[test]
fn wal_directory_of_a_running_member_is_refused() {
    let dir = TempDir::new().unwrap();
    let wal_dir = format!("--wal-dir={}", text(dir.path()));
    let server = Server::builder().flag(wal_dir.clone()).start();
    Snapshot::of(&server)
        .restore_with(&under_test(), &Server::builder().prepare(), &[&wal_dir])
        .failure(1, "Stop it first");
}

#[test]
fn saving_a_store_that_never_had_a_key_warns() {
    let mut server = Server::start();
    server.terminate();
    let snapshot = Snapshot::unwritten();
    let output =
        bramble(&["snapshot", "save", &snapshot.path, "--data-dir", text(server.data_dir())]);
    assert_eq!(output.success(), format!("Snapshot saved at {}\n", snapshot.path));
    assert!(
        output
            .stderr
            .starts_with("Saved 0 keys at revision 1\nWarning: this store has never had a key"),
        "{}",
        output.stderr
    );
}
