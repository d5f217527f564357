//! Runs the board binaries after 19 January 2038, when a 32-bit `time_t` overflows.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};

use super::binaries;
use crate::support::requests::{key, put};
use crate::support::wait::until;
use crate::support::wall_clock::WallClock;
use crate::support::{Security, Server, command, http, skipped};

const DAY: Duration = Duration::from_secs(86_400);
/// 2040-06-01, in days since 1970.
const FAKE_TODAY: u32 = 25_719;

/// Gives the test's client a certificate that is valid from the start of year `from` to the start
/// of year `to`.
fn issue_client_certificate(
    server: &Server,
    ca: &CertifiedIssuer<'_, KeyPair>,
    from: i32,
    to: i32,
) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(to, 1, 1));
    let (cert_file, key_file) = server.certs().unwrap().pair("client");
    fs::write(cert_file, params.signed_by(&key, ca).unwrap().pem()).unwrap();
    fs::write(key_file, key.serialize_pem()).unwrap();
}

/// Creates a CA, and adds it to those that the server trusts.
fn add_ca(server: &Server) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "future-ca");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap();
    let bundle = server.certs().unwrap().ca();
    fs::write(&bundle, fs::read_to_string(&bundle).unwrap() + &ca.pem()).unwrap();
    ca
}

fn backup_age(server: &Server) -> Option<Duration> {
    let metrics = http::get(server, "/metrics").body;
    let seconds =
        metrics.lines().find_map(|line| line.strip_prefix("bramble_backup_age_seconds "))?;
    Some(Duration::from_secs_f64(seconds.parse().unwrap()))
}

#[test]
fn system_cross_32_bit_binaries_work_in_2040() {
    let Some(clock) = WallClock::new() else { return };
    if !command::run(Path::new("sh"), &["-c", "ldd \"$(command -v qemu-arm)\""])
        .text()
        .contains("libc.so")
    {
        return skipped(
            "libfaketime needs a dynamically linked qemu-arm, as in Debian 12's qemu-user",
        );
    }
    let today = UNIX_EPOCH.elapsed().unwrap().as_secs() / DAY.as_secs();
    clock.set(i64::from(FAKE_TODAY) - today.cast_signed());
    for binary in
        binaries().into_iter().filter(|path| path.ends_with("armv6") || path.ends_with("armv7"))
    {
        let backups = tempfile::tempdir().unwrap();
        let server = Server::builder().binary(binary).security(Security::Mutual);
        let server = server
            .flag(format!("--backup-dir={}", backups.path().display()))
            .flag("--backup-interval=1000h");
        let mut server = clock
            .env()
            .into_iter()
            .fold(server, |server, (name, value)| server.env(name, value))
            .prepare();
        let ca = add_ca(&server);
        issue_client_certificate(&server, &ca, 2040, 2041);
        server.restart();
        server.client().call(&put("year", "2040"));

        assert!(
            server.log().lines().all(|line| line.contains(r#""ts":"2040-"#)),
            "{}",
            server.log()
        );
        let date = &http::get(&server, "/health").headers["date"];
        assert!(date.contains(" Jun 2040 "), "{date}");
        issue_client_certificate(&server, &ca, 2030, 2040);
        assert!(!server.is_serving(), "an expired certificate was accepted");
        issue_client_certificate(&server, &ca, 2040, 2041);

        // The first backup is taken at a start with data.
        server.kill();
        server.restart();
        let is_complete = |path: &PathBuf| path.extension() == Some("gz".as_ref());
        let backup = until("a backup", || {
            fs::read_dir(backups.path())
                .unwrap()
                .flatten()
                .map(|file| file.path())
                .find(is_complete)
        });
        assert!(backup.file_name().unwrap().to_str().unwrap().contains("-204006"), "{backup:?}");

        // The schedule continues from the newest backup's modification time.
        assert!(server.terminate().code().is_none(), "the server must exit by the signal");
        let written = UNIX_EPOCH + DAY * (FAKE_TODAY - 10);
        let files = fs::read_dir(backups.path()).unwrap().flatten().map(|file| file.path());
        for path in
            files.chain([server.data_dir().join("member/snap/db"), server.certs().unwrap().ca()])
        {
            File::open(path).unwrap().set_modified(written).unwrap();
        }
        server.restart();
        let age =
            until("the age of the backup", || backup_age(&server).filter(|age| *age >= DAY * 10));
        assert!(age < DAY * 12, "{age:?}");
        assert_eq!(server.client().call(&key("year")).kvs[0].value, "2040");
    }
}
