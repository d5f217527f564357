//! After an error of the disk, the first advice is to reboot, because the store may be intact.

use std::path::Path;
use std::process::Command;

use bramble::pb::etcdserverpb::DefragmentRequest;

use crate::support::command::{self, Output};
use crate::support::corruption::{db_path, segments};
use crate::support::requests::{key, put};
use crate::support::{Server, skipped, under_test};

/// Runs the binary with `args`, and makes `calls` on `file` fail with `errno`.
fn run_with_error(file: &Path, calls: &str, errno: &str, args: &[&str]) -> Output {
    let binary = under_test();
    let inject = format!("--inject={calls}:error={errno}");
    let strace =
        ["-f", "-o", "/dev/null", "-P", file.to_str().unwrap(), &inject, binary.to_str().unwrap()];
    command::run(Path::new("strace"), &[&strace[..], args].concat())
}

#[track_caller]
fn assert_advises_reboot_first(output: &Output) {
    let line = output.stderr.lines().last().unwrap_or_default();
    let advice = line
        .find("check the power supply and the card (`dmesg`), and reboot")
        .unwrap_or_else(|| panic!("{output:?}"));
    assert_eq!(line.matches("reboot").count(), 1, "{line}");
    assert!(line[..advice].contains("(os error "), "{line}");
    assert!(
        !["Restore", "restore", "salvage", "Start the member"]
            .iter()
            .any(|word| line[..advice].contains(word)),
        "{line}"
    );
}

#[test]
fn system_disk_errors_advise_a_reboot_first() {
    if Command::new("strace").arg("-V").output().is_err() {
        return skipped("strace is not installed");
    }
    let mut server = Server::start();
    server.client().call(&put("checkpointed", "v"));
    server.client().call(&DefragmentRequest {});
    server.client().call(&put("logged", "v"));
    server.kill();
    let data_dir = format!("--data-dir={}", server.data_dir().display());
    let any_port =
        ["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"];
    let serve = [&data_dir, any_port[0], any_port[1], "--advertise-client-urls=http://127.0.0.1:1"];
    let db = db_path(server.data_dir());
    let segment = segments(&server.data_dir().join("member/wal")).pop().unwrap();
    for (file, calls, errno) in [
        (&db, "read,pread64", "EIO"),
        (&db, "?open,openat", "EROFS"),
        (&segment, "read,pread64", "EIO"),
        (&segment, "pwrite64,?pwritev2,fdatasync", "EIO"),
        (&segment, "pwrite64,?pwritev2,fdatasync", "EROFS"),
    ] {
        let output = run_with_error(file, calls, errno, &serve);
        assert_advises_reboot_first(&output);
        assert!(errno == "EIO" || !output.stderr.contains("corrupt"), "{}", output.stderr);
    }
    assert_advises_reboot_first(&run_with_error(
        &db,
        "read,pread64",
        "EIO",
        &["verify", &data_dir],
    ));
    server.restart();
    assert_eq!(
        ["checkpointed", "logged"].map(|name| server.client().call(&key(name)).count),
        [1, 1]
    );
}
