//! Startup checks. A failed startup exits with 1 and logs one error that names the problem.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bramble::pb::etcdserverpb::WatchCreateRequest;

use super::failed_startup;
use crate::support::corruption::db_path;
use crate::support::kubernetes::objects;
use crate::support::requests::{Watch, put, watch as watch_key};
use crate::support::server::{Ports, free_port};
use crate::support::wait::until;
use crate::support::{Certs, Server};

/// Asserts that startup fails with exactly one error, in the last log line, and returns that line.
#[track_caller]
fn only_error(dir: &Path, args: &[String]) -> String {
    let mut all =
        vec!["--name=m1".to_owned(), format!("--data-dir={}", dir.join("data").display())];
    all.extend_from_slice(args);
    let (code, log) = failed_startup(dir, &all);
    let errors: Vec<&String> = log.iter().filter(|line| line.contains(" ERROR ")).collect();
    assert_eq!((code, errors.len()), (Some(1), 1), "{args:?}: {log:#?}");
    assert_eq!(Some(errors[0]), log.last());
    errors[0].clone()
}

fn listen_flags(scheme: &str) -> Vec<String> {
    let url = format!("{scheme}://127.0.0.1:{}", free_port());
    let peers = "--listen-peer-urls=http://127.0.0.1:0".to_owned();
    vec![format!("--listen-client-urls={url}"), format!("--advertise-client-urls={url}"), peers]
}

#[test]
fn invalid_tls_files_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certs::create(&dir.path().join("certs"));
    let other = Certs::create(&dir.path().join("other"));
    let (cert, key) = certs.pair("server");
    let cert = cert.display().to_string();
    let key = key.display().to_string();
    let other_key = other.pair("server").1.display().to_string();
    let empty = dir.path().join("empty").display().to_string();
    let nowhere = dir.path().join("nowhere").display().to_string();
    fs::write(&empty, "").unwrap();
    let malformed = dir.path().join("malformed").display().to_string();
    fs::write(&malformed, fs::read_to_string(&cert).unwrap().replace('M', "!")).unwrap();
    let pair =
        |cert: &str, key: &str| vec![format!("--cert-file={cert}"), format!("--key-file={key}")];
    let with_ca = |ca: &str| [pair(&cert, &key), vec![format!("--trusted-ca-file={ca}")]].concat();
    let ca = certs.ca().display().to_string();
    let with_list = |list: &str| [with_ca(&ca), vec![format!("--client-crl-file={list}")]].concat();
    for (flags, named) in [
        (pair(&nowhere, &key), &nowhere),
        (pair(&cert, &nowhere), &nowhere),
        (pair(&empty, &key), &empty),
        (pair(&cert, &empty), &empty),
        (pair(&malformed, &key), &malformed),
        (pair(&key, &key), &key),
        (pair(&cert, &cert), &cert),
        (pair(&cert, &other_key), &other_key),
        (with_ca(&nowhere), &nowhere),
        (with_ca(&key), &key),
        (with_list(&nowhere), &nowhere),
        (with_list(&cert), &cert),
    ] {
        let error = only_error(dir.path(), &[listen_flags("https"), flags.clone()].concat());
        assert!(error.contains(named.as_str()), "{flags:?}: {error}");
    }
    let error = only_error(dir.path(), &listen_flags("https"));
    assert!(error.contains("--cert-file"), "{error}");
    assert!(
        !dir.path().join("data").exists(),
        "the data directory was created before the TLS files were checked"
    );
}

#[test]
fn address_in_use_is_reported() {
    let server = Server::start();
    let dir = tempfile::tempdir().unwrap();
    let url = server.url();
    let error = only_error(
        dir.path(),
        &[format!("--listen-client-urls={url}"), format!("--advertise-client-urls={url}")],
    );
    assert!(
        error.contains(&format!("cannot listen on {url}: address already in use (os error 98)")),
        "{error}"
    );
}

#[test]
fn unusable_data_dir_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    // Not even root may write to /proc.
    for path in [
        file.display().to_string(),
        file.join("below").display().to_string(),
        "/proc/data".to_owned(),
    ] {
        let error = only_error(
            dir.path(),
            &[listen_flags("http"), vec![format!("--data-dir={path}")]].concat(),
        );
        assert!(error.contains(&format!("cannot create {path}: ")), "{error}");
    }
}

#[test]
fn locked_data_dir_reports_the_owner() {
    let server = Server::start();
    let dir = tempfile::tempdir().unwrap();
    let data = format!("--data-dir={}", server.data_dir().display());
    let (code, log) = failed_startup(dir.path(), &[listen_flags("http"), vec![data]].concat());
    assert_eq!(code, Some(1));
    assert!(
        log.iter()
            .any(|line| line.contains("waiting for another process to release the data directory")),
        "{log:?}"
    );
    assert!(log.last().unwrap().contains("the data directory is in use by process "), "{log:?}");
    server.client().call(&put("a", "1"));
}

#[test]
fn changed_wal_dir_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let wal = |name: &str| format!("--wal-dir={}", dir.path().join(name).display());
    let mut server = Server::builder().flag(wal("wal")).start();
    server.client().call(&put("a", "1"));
    assert!(dir.path().join("wal").read_dir().unwrap().next().is_some());
    server.terminate();
    let data = format!("--data-dir={}", server.data_dir().display());
    for flags in [vec![], vec![wal("elsewhere")]] {
        let (code, log) =
            failed_startup(dir.path(), &[listen_flags("http"), vec![data.clone()], flags].concat());
        assert_eq!(code, Some(1), "{log:#?}");
        let error = log.last().unwrap();
        assert!(error.contains("holds no WAL") && error.contains("is --wal-dir right?"), "{error}");
    }
    server.restart();
    assert_eq!(server.client().call(&crate::support::requests::everything()).count, 1);
}

/// A second process would append to the WAL at the offset that it read, overwriting newer entries.
#[test]
fn wal_dir_cannot_be_shared() {
    let dir = tempfile::tempdir().unwrap();
    let wal = format!("--wal-dir={}", dir.path().join("wal").display());
    let mut server = Server::builder().flag(&wal).start();
    server.client().call(&put("a", "1"));
    for _ in 0..2 {
        let error = only_error(dir.path(), &[listen_flags("http"), vec![wal.clone()]].concat());
        assert!(error.contains("holds the WAL of another store"), "{error}");
    }
    // Two members bootstrap at the same time, and the other one locked the WAL first.
    fs::create_dir_all(dir.path().join("data/member")).unwrap();
    let (code, log) = failed_startup(
        dir.path(),
        &[
            listen_flags("http"),
            vec![wal, format!("--data-dir={}", dir.path().join("data").display())],
        ]
        .concat(),
    );
    assert!(
        code == Some(1)
            && log.last().unwrap().contains("the WAL directory is in use by another process"),
        "{log:?}"
    );
    server.client().call(&put("a", "2"));
    server.terminate();
    server.restart();
    assert_eq!(server.client().call(&crate::support::requests::everything()).kvs[0].value, "2");
}

/// A client that has seen later revisions than the backup must not mistake new events for those.
#[test]
fn restored_backup_never_reuses_revisions() {
    let mut server = Server::start();
    let dir = tempfile::tempdir().unwrap();
    let copy = |from: &Path, to: &Path| {
        let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap();
        assert!(copied.success());
    };
    server.client().call(&put("a", "1"));
    server.terminate();
    copy(server.data_dir(), &dir.path().join("copy"));
    server.restart();
    let seen = (2..9)
        .map(|n| server.client().call(&put("a", n.to_string())).header.unwrap().revision)
        .max()
        .unwrap();
    server.terminate();
    // Restore the same backup twice: revisions issued after the first restore must not repeat
    // either.
    let mut restore = |seen: i64| {
        fs::remove_dir_all(server.data_dir()).unwrap();
        copy(&dir.path().join("copy"), server.data_dir());
        fs::write(server.data_dir().join("restored"), "").unwrap();
        server.restart();
        let client = server.client();
        let kept = client.call(&crate::support::requests::everything());
        assert_eq!((kept.count, kept.kvs[0].value.as_ref()), (1, &b"1"[..]));
        let mut watch = Watch::open(&client);
        watch.create(WatchCreateRequest { start_revision: seen + 1, ..watch_key("a") });
        assert!(watch.recv().compact_revision > seen);
        let next = client.call(&put("a", "after")).header.unwrap().revision;
        assert!(next > seen + 1, "{next}");
        // Revisions are skipped only once.
        server.terminate();
        server.restart();
        assert_eq!(server.client().call(&put("a", "again")).header.unwrap().revision, next + 1);
        server.terminate();
        next + 1
    };
    let seen = restore(seen);
    assert!((20_000_000..40_000_000).contains(&seen), "{seen}");
    restore(seen);
}

#[test]
fn restored_directory_with_new_file_times_is_dated_by_its_leases() {
    let mut server = Server::start();
    server
        .client()
        .call(&put("/registry/leases/kube-system/a", objects::lease_renewed_days_ago(30)));
    server
        .client()
        .call(&put("/registry/leases/kube-system/abandoned", objects::lease_renewed_days_ago(900)));
    server.client().call(&put("/registry/leases/kube-system/encrypted", "k8s:enc:aescbc:v1:"));
    server.terminate();
    fs::write(server.data_dir().join("restored"), "").unwrap();
    server.restart();
    assert_eq!(server.client().call(&put("a", "1")).header.unwrap().revision / 1_000_000, 103);
}

#[test]
fn restored_directory_without_leases_is_dated_by_its_checkpoint() {
    let mut server = Server::start();
    server.terminate();
    let month_ago = std::time::SystemTime::now() - std::time::Duration::from_hours(30 * 24);
    fs::File::open(db_path(server.data_dir())).unwrap().set_modified(month_ago).unwrap();
    fs::write(server.data_dir().join("restored"), "").unwrap();
    server.restart();
    assert_eq!(server.client().call(&put("a", "1")).header.unwrap().revision / 1_000_000, 103);
}

#[test]
fn failed_bootstrap_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let Ports { peer, .. } = Ports::free();
    let mine = format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}");
    let alone = format!("--initial-cluster=m1=http://127.0.0.1:{peer}");
    for (flags, expected) in [
        (
            vec!["--initial-cluster-state=existing".to_owned()],
            "could not retrieve cluster information",
        ),
        (vec!["--discovery=http://127.0.0.1:1/token".to_owned()], "is not supported"),
    ] {
        let cluster =
            if expected.starts_with("could") { vec![mine.clone(), alone.clone()] } else { vec![] };
        let error = only_error(dir.path(), &[listen_flags("http"), cluster, flags].concat());
        assert!(error.contains(expected), "{error}");
        assert!(!dir.path().join("data").exists(), "the failed startup left a data directory");
    }
}

#[test]
fn loose_data_dir_permissions_log_a_warning() {
    let mut server = Server::start();
    server.terminate();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(server.data_dir()), 0o700);
    fs::set_permissions(server.data_dir(), fs::Permissions::from_mode(0o755)).unwrap();
    server.restart();
    until("the warning", || server.log().contains("it should be 0700").then_some(()));
}
