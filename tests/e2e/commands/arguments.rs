//! Endpoint forms, and arguments that are not UTF-8. Each test runs etcdctl too, as the reference.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use crate::support::command::{Output, Running};
use crate::support::server::Ports;
use crate::support::wait::DEADLINE;
use crate::support::{Server, Version, oracle, under_test};

/// A command whose arguments are separated by spaces in `line`.
fn command(version: Version, endpoint: &str, line: &[u8]) -> Command {
    let mut command = Command::new(if matches!(version, Version::Own) {
        under_test()
    } else {
        oracle("etcdctl")
    });
    command.env_clear().args([
        "--endpoints",
        endpoint,
        "--dial-timeout=60s",
        "--command-timeout=60s",
    ]);
    command.args(line.split(|byte| *byte == b' ').map(OsStr::from_bytes));
    command
}

fn run(version: Version, endpoint: &str, line: &[u8]) -> Output {
    Running::start(command(version, endpoint, line), "").finish()
}

#[test]
fn endpoint_forms_match_etcdctl() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::free();
    let port = ports.client;
    let socket = format!("{}/a%20b", dir.path().display());
    let listen = format!("--listen-client-urls=http://127.0.0.1:{port},unix://{socket}");
    let _server = Server::builder().ports(ports).flag(listen).start();
    for endpoint in [
        format!(":{port}"),
        format!("[]:{port}"),
        format!("http://:{port}"),
        format!(" localhost:{port} ,"),
        format!("\"127.0.0.1:{port}\",\"localhost:{port}\""),
        format!("HTTP://me:secret@127.0.0.1:{port}?a#b"),
        format!("unix://{socket}?a"),
        format!("unix:{}/a b", dir.path().display()),
    ] {
        for version in [Version::V37, Version::Own] {
            let output = run(version, &endpoint, b"get a");
            assert_eq!(output.code, Some(0), "{endpoint}: {}", output.stderr);
        }
    }
    assert!(
        run(Version::Own, &format!(":{port}"), b"endpoint status")
            .success()
            .starts_with(&format!(":{port}, "))
    );
}

#[test]
fn keys_and_values_are_bytes() {
    let server = Server::start();
    let dir = tempfile::tempdir().unwrap();
    let txn = dir.path().join("txn");
    fs::write(&txn, b"value(\"k\\xfc\") = \"\\xff\"\n\nput k\xfd \"\\xfe\\x00\"\n\n\n").unwrap();
    let steps: [(&[u8], &[u8]); 9] = [
        (b"put k\xfc \xff", b"OK\n"),
        (b"txn", b"SUCCESS\n\nOK\n"),
        (b"get k\xfc k\xfe", b"k\xfc\n\xff\nk\xfd\n\xfe\0\n"),
        (b"get k\xfd --prefix --keys-only", b"k\xfd\n\n"),
        (b"lock l\xfc -- /bin/sh -c printf\t%.3s\t$ETCD_LOCK_KEY\t$0 \xfb", b"l\xfc/\xfb"),
        (b"role add r", b"Role r created\n"),
        (b"role grant-permission r read k\xfc k\xfd", b"Role r updated\n"),
        (
            b"role revoke-permission r k\xfc k\xfd",
            b"Permission of range [k\xfc, k\xfd) is revoked from role r\n",
        ),
        (b"del k\xfc --from-key", b"2\n"),
    ];
    for version in [Version::V37, Version::Own] {
        for (line, expected) in steps {
            let output = command(version, &server.url(), line)
                .stdin(fs::File::open(&txn).unwrap())
                .output()
                .unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.stdout, expected, "{}: {stderr}", line.escape_ascii());
        }
        run(version, &server.url(), b"role delete r").success();
        // The protocol sends names as strings.
        run(version, &server.url(), b"user add u\xfc:p").failure(1, "invalid UTF-8");

        let mut watch = command(version, &server.url(), b"watch --rev=1");
        watch.env("ETCDCTL_WATCH_KEY", OsStr::from_bytes(b"k\xfd"));
        let mut watch = Running::start(watch, "");
        assert!(
            watch.wait_for(DEADLINE, |text| text.contains("DELETE")),
            "{:?}",
            watch.output_so_far()
        );
        assert!(watch.output_so_far().stdout.starts_with(b"PUT\nk\xfd\n\xfe\0\n"));
    }
}

#[test]
fn paths_are_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &[u8]| dir.path().join(OsStr::from_bytes(name));
    let server = Server::builder()
        .env("ETCD_WAL_DIR", path(b"wal\xfc"))
        .env("ETCD_LOG_OUTPUTS", path(b"log\xfc"))
        .start();
    assert!(path(b"wal\xfc").is_dir() && path(b"log\xfc").is_file());
    let run_in_dir = |line: &[u8]| {
        let mut command = command(Version::Own, &server.url(), line);
        command.current_dir(dir.path());
        let output = Running::start(command, "").finish();
        output.success();
        output.stdout
    };
    assert!(run_in_dir(b"snapshot save db\xfc").starts_with(b"Snapshot saved at db\xfc\n"));
    run_in_dir(b"snapshot restore db\xfc --data-dir=restored\xfc");
    run_in_dir(b"verify --data-dir restored\xfc --salvage salvaged\xfc");
    run_in_dir(b"migrate --from salvaged\xfc --data-dir migrated\xfc");
    assert!(
        path(b"restored\xfc/member").is_dir()
            && path(b"salvaged\xfc").is_file()
            && path(b"migrated\xfc/member").is_dir()
    );
}

#[test]
fn mistyped_commands_fail_and_suggest_the_nearest() {
    for (line, expected) in [
        ("stauts", r#"unknown command "stauts" for "bramble". Did you mean `status`?"#),
        (
            "cluster instal1 pi1",
            r#"unknown command "instal1" for "bramble cluster". Did you mean `install`?"#,
        ),
        (
            "snapshot svae x.db",
            r#"unknown command "svae" for "bramble snapshot". Did you mean `save`?"#,
        ),
        ("member re\x1b", r#"unknown command "re\x1b" for "bramble member""#),
        ("registry nonsense", r#"unknown command "nonsense" for "bramble registry""#),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bramble-under-test"));
        command.env_clear().args(line.split(' '));
        let output = Running::start(command, "").finish();
        assert_eq!(
            (output.code, output.stderr.lines().next()),
            (Some(1), Some(&*format!("Error: {expected}")))
        );
    }
}
