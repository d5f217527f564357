//! `etcdutl defrag` and `etcdutl hashkv`, compared with etcd's.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use bramble::pb::etcdserverpb::{CompactionRequest, HashKvRequest};
use tempfile::TempDir;

use crate::support::command::{Output, Running, run};
use crate::support::requests::{compact, delete, key, put};
use crate::support::snapshot::Snapshot;
use crate::support::wait::until;
use crate::support::{Server, oracle, skipped, under_test};

/// A link named `etcdutl` to the binary under test.
struct Etcdutl(TempDir);

impl Etcdutl {
    fn new() -> Etcdutl {
        let etcdutl = Etcdutl(TempDir::new().unwrap());
        symlink(under_test(), etcdutl.path()).unwrap();
        etcdutl
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("etcdutl")
    }

    fn run(&self, args: &[&str]) -> Output {
        run(&self.path(), args)
    }

    fn start_defrag(&self, server: &Server) -> Running {
        let mut command = Command::new(self.path());
        command.args(["--timeout=0", "--data-dir", data_dir(server), "defrag"]);
        Running::start(command, "")
    }
}

fn data_dir(server: &Server) -> &str {
    server.data_dir().to_str().unwrap()
}

fn db(server: &Server) -> String {
    format!("{}/member/snap/db", data_dir(server))
}

fn hash(server: &Server) -> u32 {
    server.client().call(&HashKvRequest { revision: 0 }).hash
}

/// Every file and directory in `dir`, sorted.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut paths: Vec<PathBuf> =
        entries.flat_map(|path| [tree(&path), vec![path]].concat()).collect();
    paths.sort();
    paths
}

#[test]
fn hashkv_matches_for_databases_and_snapshots() {
    let own = Etcdutl::new();
    let mut servers = [Server::builder().binary(oracle("etcd")).start(), Server::start()];
    for server in &servers {
        let client = server.client();
        for number in 0..8 {
            client.call(&put(format!("key{}", number % 3), number.to_string()));
        }
        client.call(&delete("key1"));
        client.call(&CompactionRequest { physical: true, ..compact(5) });
        client.call(&put("last", "only in the WAL"));
    }
    let snapshots = servers.each_ref().map(Snapshot::of);
    let [etcd, bramble] = &mut servers;
    own.run(&["hashkv", &db(bramble), "--timeout=1ms"]).failure(1, "in use by a running member");
    own.run(&["hashkv", &db(etcd), "--timeout=1ms"]).failure(1, "in use");
    etcd.terminate();
    bramble.kill();
    let formats = ["-wjson", "-wfields", "-wtable", "-wprotobuf", "-wnonsense"];
    for flag in
        ["--rev=0", "--rev=4", "--rev=5", "--rev=9", "--rev=99", "--rev=-1", "--rev=x", "surplus"]
            .iter()
            .chain(&formats)
    {
        let expected = run(&oracle("etcdutl"), &["hashkv", &db(etcd), flag]);
        for file in [&db(etcd), &db(bramble), &snapshots[0].path, &snapshots[1].path] {
            let actual = own.run(&["hashkv", file, flag]);
            assert_eq!(
                (actual.code, actual.text()),
                (expected.code, expected.text()),
                "{file} {flag}: {}",
                actual.stderr
            );
            assert!(
                !expected.stderr.contains("mvcc") || actual.stderr == expected.stderr,
                "{}",
                actual.stderr
            );
        }
    }
    let missing = format!("{}/missing", data_dir(etcd));
    for args in
        [&["hashkv"][..], &["hashkv", &missing], &["defrag"], &["defrag", "--data-dir", &missing]]
    {
        assert_eq!(
            [own.run(args).code, run(&oracle("etcdutl"), args).code],
            [Some(1); 2],
            "{args:?}"
        );
    }
    let before = tree(etcd.data_dir());
    own.run(&["defrag", "--data-dir", data_dir(etcd)]).failure(1, "etcd");
    assert_eq!(tree(etcd.data_dir()), before);
}

#[test]
fn defrag_shrinks_a_stopped_member_and_survives_interruptions() {
    let own = Etcdutl::new();
    let mut server = Server::start();
    let client = server.client();
    let revisions = (0..40)
        .map(|number| client.call(&put(format!("key{}", number % 8), vec![number; 200_000])));
    let revision = revisions.map(|response| response.header.unwrap().revision).max().unwrap();
    client.call(&CompactionRequest { physical: true, ..compact(revision) });
    client.call(&put("last", "only in the WAL"));
    let expected = hash(&server);
    own.run(&["defrag", "--data-dir", data_dir(&server), "--timeout=1ms"])
        .failure(1, "in use by a running member");
    let size = |server: &Server| fs::metadata(db(server)).unwrap().len();
    let before = size(&server);

    let waiting = own.start_defrag(&server);
    until("the command to wait", || {
        waiting.output_so_far().stderr.contains("Waiting").then_some(())
    });
    server.kill();
    assert_eq!(waiting.finish().success(), "");
    assert!(size(&server) < before, "{} of {before} bytes", size(&server));

    let files = tree(server.data_dir());
    let inode = fs::metadata(db(&server)).unwrap().ino();
    let interrupted = own.start_defrag(&server);
    let has_copy = || {
        tree(server.data_dir())
            .iter()
            .any(|path| path.extension().is_some_and(|end| end == "compact"))
    };
    until("the copy", || {
        (has_copy() || fs::metadata(db(&server)).unwrap().ino() != inode).then_some(())
    });
    interrupted.kill();
    own.start_defrag(&server).finish().success();
    assert_eq!(tree(server.data_dir()), files);
    server.restart();
    assert_eq!(hash(&server), expected);

    // A corrupt file is left for startup to repair.
    server.terminate();
    let mut bytes = fs::read(db(&server)).unwrap();
    let at = bytes.windows(64).position(|window| window == [39; 64]).unwrap();
    bytes[at] ^= 1;
    fs::write(db(&server), &bytes).unwrap();
    own.start_defrag(&server).finish().failure(1, "Start the member first");
    assert!(fs::read(db(&server)).unwrap() == bytes);
}

#[test]
fn defrag_of_a_directory_needs_no_link() {
    let mut server = Server::start();
    server.client().call(&put("key", "value"));
    let expected = hash(&server);
    let defrag = |server: &Server| run(&under_test(), &["defrag", "--data-dir", data_dir(server)]);
    defrag(&server).failure(1, "in use by a running member");
    server.terminate();
    let inode = fs::metadata(db(&server)).unwrap().ino();
    assert_eq!(defrag(&server).success(), "");
    assert_ne!(fs::metadata(db(&server)).unwrap().ino(), inode);
    server.restart();
    assert_eq!(hash(&server), expected);
}

#[test]
fn system_defrag_as_root_keeps_the_owner() {
    const USER: u32 = 4711;
    if !rustix::process::geteuid().is_root() {
        return skipped("changing a file's owner needs root");
    }
    let mut server = Server::start();
    server.client().call(&put("key", "value"));
    server.terminate();
    // A restored directory lacks these.
    for name in ["member/lock", "member/snap/db.head"] {
        fs::remove_file(server.data_dir().join(name)).unwrap();
    }
    tree(server.data_dir()).iter().for_each(|path| lchown(path, Some(USER), Some(USER)).unwrap());
    Etcdutl::new().start_defrag(&server).finish().success();
    for path in tree(server.data_dir()) {
        let metadata = fs::symlink_metadata(&path).unwrap();
        assert_eq!([metadata.uid(), metadata.gid()], [USER; 2], "{path:?}");
    }
    server.restart();
    assert_eq!(server.client().call(&key("key")).count, 1);
}
