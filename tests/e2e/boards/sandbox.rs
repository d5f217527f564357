//! Checks the server's system calls against the sandbox of `systemd/bramble.service`.
//!
//! A seccomp filter would see the emulator's calls instead of the board's, so these tests compare
//! qemu's trace with the filter as systemd expands it.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use bramble::pb::etcdserverpb::DefragmentRequest;
use regex_lite::Regex;

use super::binaries;
use crate::support::requests::{
    Revision, Watch, compact, grant, key, put, put_leased, watch_prefix,
};
use crate::support::server::{Builder, free_port};
use crate::support::wait::until;
use crate::support::{Etcdctl, Security, Server, Version, command, http, skipped, under_test};

const UNIT: &str = include_str!("../../../systemd/bramble.service");

/// Calls that only tune performance. `fadvise64` and `sync_file_range` have other names on 32-bit
/// ARM.
const ADVISORY: &str = "?fadvise64,?sync_file_range,madvise,memfd_create,fsetxattr,fgetxattr";

/// The values of a setting, one for each line that assigns it.
fn setting(name: &str) -> impl Iterator<Item = &'static str> {
    UNIT.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
}

/// Reports a skipped test unless all `tools` are installed.
fn has_tools(tools: &[&str]) -> bool {
    let missing = tools.iter().find(|tool| Command::new(tool).arg("-h").output().is_err());
    missing.inspect(|tool| skipped(&format!("{tool} is not installed"))).is_none()
}

/// The system calls that `name` stands for: a set such as `@sync`, or one call.
fn expand(name: &str) -> BTreeSet<String> {
    if !name.starts_with('@') {
        return BTreeSet::from([name.to_owned()]);
    }
    let listing = command::run(Path::new("systemd-analyze"), &["syscall-filter", name]).success();
    let members = listing
        .lines()
        .skip(1)
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    members.flat_map(expand).collect()
}

/// The system calls that the unit allows (systemd.exec(5), `SystemCallFilter=`).
fn allowed_calls() -> BTreeSet<String> {
    let mut allowed = expand("@default");
    for line in setting("SystemCallFilter") {
        let named: BTreeSet<String> =
            line.trim_start_matches('~').split_whitespace().flat_map(expand).collect();
        allowed = if line.starts_with('~') { &allowed - &named } else { &allowed | &named };
    }
    allowed
}

/// The calls in a qemu trace, with the names that systemd's libseccomp gives them on `arch`.
fn traced_calls(trace: &str, arch: &str) -> BTreeSet<String> {
    let call = Regex::new(r"(?m)(?:^|\d )(?:([a-z_][a-z_0-9]+)\(|Unknown syscall (\d+))").unwrap();
    let calls: BTreeSet<&str> = call
        .captures_iter(trace)
        .filter_map(|found| Some(found.get(1).or(found.get(2))?.as_str()))
        .collect();
    let rename = |call: &str| match (arch, call) {
        ("arm", "sync_file_range2") => "arm_sync_file_range".to_owned(),
        (_, number) if number.starts_with(|c: char| c.is_ascii_digit()) => {
            command::run(Path::new("scmp_sys_resolver"), &["-a", arch, number])
                .success()
                .trim()
                .to_owned()
        }
        _ => call.to_owned(),
    };
    calls.into_iter().map(rename).collect()
}

/// Uses the features that make system calls of their own, and calls `after_exit` after each of two
/// runs.
fn exercise(server: Builder, dir: &Path, mut after_exit: impl FnMut()) {
    let backups = dir.join("backups");
    fs::create_dir(&backups).unwrap();
    let _systemd = UnixDatagram::bind(dir.join("notify")).unwrap();
    let server = server.security(Security::Mutual).env("NOTIFY_SOCKET", dir.join("notify"));
    let mut server =
        server.flag(format!("--backup-dir={}", backups.display())).flag("--peer-auto-tls").start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.create(watch_prefix("k"));
    client.call(&grant(9_000, 1));
    client.call(&put_leased("k", "v", 1));
    watch.events();
    client.call(&compact(client.call(&put("large", vec![1; 600_000])).revision()));
    client.call(&DefragmentRequest {});
    assert_eq!(http::get(&server, "/metrics").status, 200);
    Etcdctl::new(Version::V37, &server).stdout(&[
        "snapshot",
        "save",
        dir.join("saved.db").to_str().unwrap(),
    ]);
    server.kill();
    after_exit();
    // The marker of a file-level restore makes startup sync the whole file system.
    fs::write(server.data_dir().join("restored"), "").unwrap();
    server.restart();
    assert_eq!(server.client().call(&key("large")).count, 1);
    // The first backup is taken at a start with data.
    until("a scheduled backup", || {
        fs::read_dir(&backups)
            .unwrap()
            .flatten()
            .find(|file| file.path().extension() == Some("gz".as_ref()))
    });
    // The server resolves and dials the learner, which never answers.
    Etcdctl::new(Version::V37, &server).stdout(&[
        "member",
        "add",
        "m2",
        "--learner",
        &format!("--peer-urls=http://localhost:{}", free_port()),
    ]);
    until("a dial", || server.log().contains("cannot connect to peer").then_some(()));
    assert!(server.terminate().code().is_none(), "the server must exit by the signal");
    after_exit();
}

#[test]
fn system_cross_unit_allows_every_system_call() {
    if !has_tools(&["systemd-analyze", "scmp_sys_resolver"]) {
        return;
    }
    let allowed = allowed_calls();
    assert!(allowed.contains("fdatasync") && !allowed.contains("chown"), "{allowed:?}");
    for binary in binaries() {
        let name = binary.file_name().unwrap().to_str().unwrap();
        let arch = if name.starts_with("armv") { "arm" } else { name };
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("trace");
        let mut trace = String::new();
        let server = Server::builder()
            .binary(binary.clone())
            .env("QEMU_STRACE", "1")
            .env("QEMU_LOG_FILENAME", &log);
        exercise(server, dir.path(), || {
            trace += &String::from_utf8_lossy(&fs::read(&log).unwrap())
        });

        let calls = traced_calls(&trace, arch);
        println!("{name}: {calls:?}");
        assert!(
            calls.iter().any(|call| call.ends_with("sync_file_range")),
            "the trace lacks the defragmentation"
        );
        assert_eq!(&calls - &allowed, BTreeSet::new(), "the unit denies these calls on {name}");
        let families = setting("RestrictAddressFamilies").collect::<String>();
        for socket in Regex::new(r"socket\(PF_(\w+)").unwrap().captures_iter(&trace) {
            assert!(
                families.split(' ').any(|family| family[3..] == socket[1]),
                "the unit denies AF_{}",
                &socket[1]
            );
        }
    }
}

/// An older unit file, or a container's filter, may deny them.
#[test]
fn system_cross_advisory_calls_may_be_denied() {
    if !has_tools(&["strace"]) {
        return;
    }
    for error in ["EPERM", "ENOSYS"] {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("bramble");
        let log = dir.path().join("trace");
        // With -D, the server keeps the script's process id.
        let strace = format!(
            "strace -D -f -qq -A -o '{}' -e 'trace={ADVISORY}' -e 'inject={ADVISORY}:error={error}'",
            log.display()
        );
        fs::write(
            &script,
            format!("#!/bin/sh\nexec {strace} '{}' \"$@\"\n", under_test().display()),
        )
        .unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        exercise(Server::builder().binary(script), dir.path(), || {});
        let trace = fs::read_to_string(log).unwrap();
        assert!(trace.contains("sync_file_range") && trace.contains("(INJECTED)"), "{trace}");
    }
}
