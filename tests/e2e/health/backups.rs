//! Backups and certificates, and the installations that must not nag.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use super::{assert_metric, expect, expect_cleared, expect_healthy, find, status, sync, text};
use crate::support::requests::put;
use crate::support::wait::until;
use crate::support::wall_clock::WallClock;
use crate::support::{Security, Server};

#[test]
fn default_installations_only_get_notes() {
    let bare = Server::start();
    assert!(expect(&bare, "backups-off", "note", "set --backup-dir")["command"].is_null());
    let dir = tempfile::tempdir().unwrap();
    let mut service = Server::builder().env("ETCD_BACKUP_DEFAULT_DIR", dir.path()).start();
    assert_eq!(
        expect(&service, "backup-same-device", "note", "another disk")["command"],
        "sudo bramble backup /mnt/usb"
    );
    for server in [&bare, &service] {
        let status = status(server);
        assert!(
            status["health"] == "healthy" && status["findings"].as_array().unwrap().len() == 1,
            "{status}"
        );
        assert_metric(server, "bramble_health_status 0");
    }
    let other_device = tempfile::tempdir_in("/dev/shm").unwrap();
    service.terminate();
    service.add_flag(format!("--backup-dir={}", other_device.path().display()));
    service.add_flag("--backup-interval=1s");
    service.restart();
    sync(&service, 1);
    until("a backup", || status(&service)["backups"]["revision"].as_i64());
    // An ordinary user has no other device than memory.
    expect(&service, "backup-volatile", "warning", "a reboot loses it");
    assert_eq!(status(&service)["findings"].as_array().unwrap().len(), 1);
}

#[test]
fn token_is_missing_then_outdated_then_right() {
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token");
    let builder = Server::builder()
        .flag(format!("--backup-dir={}", dir.path().display()))
        .flag("--backup-interval=1s");
    let mut server = builder.flag(format!("--backup-include={}", token.display())).start();
    // The SHA-256 of "abc" starts with these digits.
    server.client().call(&put("/bootstrap/ba7816bf8f01", "encrypted"));
    expect(&server, "backup-token", "warning", "lacks k3s's token");
    fs::write(&token, "K10f00d::server:old\n").unwrap();
    expect(&server, "backup-token", "warning", "does not fit the store");
    fs::write(&token, "K10f00d::server:abc\n").unwrap();
    server.client().call(&put("/bootstrap/of-another-program", ""));
    expect_healthy(&server);

    server.terminate();
    server.add_flag("--backup-interval=12h");
    server.restart();
    server.client().call(&put("/bootstrap/0123456789ab", "rotated"));
    expect(&server, "backup-token", "warning", "does not fit the store");
}

#[test]
fn backups_fail_grow_old_and_recover() {
    let dir = tempfile::tempdir().unwrap();
    let destination = dir.path().join("backups");
    let token = dir.path().join("token");
    fs::create_dir(&destination).unwrap();
    let start = |destination: &std::path::Path| {
        Server::builder()
            .flag(format!("--backup-dir={}", destination.display()))
            .flag("--backup-interval=1s")
    };
    let empty = start(dir.path()).start();
    let server = start(&destination).flag(format!("--backup-include={}", token.display())).start();
    expect(&server, "backup-attention", "warning", "backups lack");
    fs::write(&token, "secret").unwrap();
    sync(&server, 1);
    expect_cleared(&server, "backup-attention");
    until("a backup", || status(&server)["backups"]["revision"].as_i64());

    fs::rename(&destination, dir.path().join("unmounted")).unwrap();
    expect(&server, "backup-failing", "warning", "The last scheduled backup failed");
    expect(&server, "backup-old", "warning", "although one is due every 1 s");
    assert!(find(&empty, "backup-old").is_none(), "a store without keys needs no backup");
    fs::rename(dir.path().join("unmounted"), &destination).unwrap();
    expect_healthy(&server);
}

#[test]
fn system_backups_are_listed_when_the_clock_is_behind() {
    let Some(clock) = WallClock::new() else { return };
    let dir = tempfile::tempdir().unwrap();
    let builder = Server::builder()
        .flag(format!("--backup-dir={}", dir.path().display()))
        .flag("--backup-interval=1s");
    let mut server = clock
        .env()
        .into_iter()
        .fold(builder, |builder, (name, value)| builder.env(name, value))
        .start();
    sync(&server, 1);
    until("a backup", || status(&server)["backups"]["revision"].as_i64());
    server.terminate();
    server.add_flag("--backup-interval=12h");
    clock.set(-240);
    server.restart();
    until("the backup to be listed", || {
        text(&server).contains("last good at revision 2, dated after").then_some(())
    });
    assert_eq!(status(&server)["health"], "healthy");
}

#[test]
fn certificate_expires_and_is_renewed() {
    let server = Server::builder().security(Security::Mutual).start();
    let ca_file = server.certs().unwrap().ca();
    let original = fs::read_to_string(&ca_file).unwrap();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let trust_until = |not_after: std::time::SystemTime| {
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.not_after = not_after.into();
        fs::write(&ca_file, original.clone() + &ca.self_signed(&key).unwrap().pem()).unwrap();
    };
    let now = std::time::SystemTime::now();
    let day = std::time::Duration::from_secs(86_400);
    trust_until(now + 29 * day);
    expect(&server, "certificate-expiry", "warning", "expires at");
    trust_until(now - day);
    expect(&server, "certificate-expiry", "critical", "expired at");
    trust_until(now + 365 * day);
    expect_healthy(&server);
}
