//! Scheduled backups to a directory, which may be missing, full or hung, or hold the backups of
//! another store.

use std::os::unix::fs::PermissionsExt;

use bramble::pb::etcdserverpb::{CompactionRequest, StatusRequest};

use super::*;
use crate::support::corruption::change_boot_id;
use crate::support::dataset::dump;
use crate::support::http;
use crate::support::requests::*;
use crate::support::volume::Volume;

fn prepare(dir: &Path) -> Server {
    let builder = Server::builder().flag(format!("--backup-dir={}", text(dir)));
    builder.flag("--backup-interval=1s").flag("--backup-retention=2").prepare()
}

fn start(dir: &Path) -> Server {
    let mut server = prepare(dir);
    server.restart();
    server
}

/// Starts `server` with an interval so long that only startup and [`request`] cause backups.
fn start_on_request(server: &mut Server) {
    server.add_flag("--backup-interval=100h");
    server.restart();
}

/// Asks for a backup as `bramble backup` does, and returns the member's answer.
pub fn request(server: &Server) -> Result<String, String> {
    let member = server.data_dir().join("member");
    fs::write(member.join("backup-request"), "").unwrap();
    until("the request to be accepted", || (!member.join("backup-request").exists()).then_some(()));
    until("the result", || {
        serde_json::from_slice(&fs::read(member.join("backup-result")).ok()?).ok()
    })
}

/// Changes the store and takes a backup, `count` times.
fn take_backups(server: &Server, count: usize) {
    for _ in 0..count {
        server.client().call(&put("a", "1"));
        request(server).unwrap();
    }
}

/// The history and revision of each backup that `snapshot list` finds.
fn listed(dir: &Path) -> Vec<(u64, u64)> {
    let rows: Vec<serde_json::Value> =
        serde_json::from_str(&bramble(&["snapshot", "list", text(dir), "-w", "json"]).success())
            .unwrap();
    rows.iter()
        .map(|row| (row["history"].as_u64().unwrap(), row["revision"].as_u64().unwrap()))
        .collect()
}

fn status(server: &Server) -> String {
    http::get(server, "/status").body
}

/// A new key pair of the age tool: the recipient, and the path of the identity file in `dir`.
pub(super) fn age_keys(dir: &Path) -> (String, PathBuf) {
    use age::secrecy::ExposeSecret;
    #[allow(deprecated, reason = "this is the kind of key that age-keygen makes")]
    let identity = age::x25519::Identity::generate();
    #[allow(deprecated, reason = "likewise")]
    let recipient = identity.to_public().to_string();
    let secret = identity.to_string();
    let path = dir.join(&recipient);
    fs::write(&path, secret.expose_secret()).unwrap();
    (recipient, path)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_file())
        .collect();
    paths.sort();
    paths
}

/// Waits until an attempt that began after this call finds the newest backup up to date.
pub(super) fn wait_until_current(server: &Server) {
    let count = || server.log().matches("no backup is needed").count();
    let before = count();
    until("an up-to-date backup", || (count() >= before + 2).then_some(()));
}

pub(super) fn assert_failing_but_serving(server: &Server, cause: &str) {
    until(cause, || http::get(server, "/status").body.contains(cause).then_some(()));
    assert!(server.log().contains(cause), "{cause}");
    assert!(http::get(server, "/metrics").body.contains("\nbramble_backup_failing 1\n"));
    assert_eq!(http::get(server, "/readyz").status, 200);
    let client = server.client();
    assert_eq!(client.call(&StatusRequest {}).errors, [""; 0]);
    client.call(&CompactionRequest {
        revision: client.call(&put("still", "serving")).revision(),
        physical: true,
    });
}

#[test]
fn backups_follow_changes_and_rotate() {
    let dir = TempDir::new().unwrap();
    let mut server = start(dir.path());
    populate(&server.client());
    wait_until_current(&server);
    let first = files(dir.path());
    server.kill();
    server.restart();
    wait_until_current(&server);
    assert_eq!(files(dir.path()), first, "a restart changes nothing");
    // Neither a lease nor a corrupt backup changes the revision.
    server.client().call(&grant(600, 99));
    wait_until_current(&server);
    let second = files(dir.path()).pop().unwrap();
    assert!(!first.contains(&second));
    fs::write(&second, "rotten").unwrap();
    wait_until_current(&server);
    let [older, newest] = &files(dir.path())[..] else { panic!("{:?}", files(dir.path())) };
    assert_eq!(
        (older, fs::metadata(newest).unwrap().permissions().mode() & 0o777),
        (&second, 0o600)
    );
    let unpacked = run(Path::new("gzip"), &["-dc", text(newest)]).stdout;
    assert_eq!(dump(&Snapshot::with_bytes(&unpacked).on_etcd().client()), dump(&server.client()));
    assert!(http::get(&server, "/status").body.contains("ago at revision 15"));
    assert!(http::get(&server, "/metrics").body.contains("\nbramble_backup_failures_total 0\n"));
}

#[test]
fn missing_directory_is_reported_and_not_created() {
    let mount = TempDir::new().unwrap();
    let dir = mount.path().join("backups");
    let server = start(&dir);
    assert_failing_but_serving(&server, "does not exist: mount its disk, or correct the path");
    fs::create_dir(&dir).unwrap();
    wait_until_current(&server);
    assert!(http::get(&server, "/metrics").body.contains("\nbramble_backup_failing 0\n"));
}

#[test]
fn system_full_destination_keeps_the_old_backups() {
    let Some(volume) = Volume::mount(16 << 20) else { return };
    let server = start(volume.path());
    server.client().call(&put("a", "1"));
    wait_until_current(&server);
    let before = files(volume.path());
    let filler = volume.fill();
    let mut random = crate::support::random::Random::from_seed(1);
    server.client().call(&put("a", (0..500_000).map(|_| random.next() as u8).collect::<Vec<u8>>()));
    assert_failing_but_serving(&server, "no space left");
    assert!(before.iter().all(|backup| backup.exists()));
    fs::remove_file(filler).unwrap();
    wait_until_current(&server);
    assert_eq!(files(volume.path()).len(), 2);
}

#[test]
fn hung_destination_blocks_neither_requests_nor_shutdown() {
    let dir = TempDir::new().unwrap();
    let mut server = start(dir.path());
    server.client().call(&put("a", "1"));
    wait_until_current(&server);
    server.terminate();
    // Opening a FIFO blocks like a dead network mount. Its size must not give it away first.
    let ledger = server.data_dir().join("member/backups.json");
    fs::write(&ledger, fs::read_to_string(&ledger).unwrap().replace(r#""bytes""#, r#""ignored""#))
        .unwrap();
    let fifo = dir.path().join("fifo");
    run(Path::new("mkfifo"), &[text(&fifo)]).success();
    fs::rename(fifo, &files(dir.path())[0]).unwrap();
    server.restart();
    assert_failing_but_serving(&server, "has not responded");
    assert!(request(&server).unwrap_err().contains("has not responded"));
    assert_eq!(server.terminate().code(), None, "it ends by the signal");
}

#[test]
fn impossible_settings_are_refused() {
    for (name, value, cause) in [
        ("INTERVAL", "0", "must be at least 1s"),
        ("RETENTION", "0", "must be at least 1"),
        ("URL", "s3://id:HUSH@bucket", "invalid --backup-url"),
        ("RECIPIENT", "AGE-SECRET-KEY-1HUSH", "takes public keys"),
        ("RECIPIENT", "age1typo", "invalid --backup-recipient"),
        ("INCLUDE", "token", "must be absolute"),
    ] {
        let mut server = Server::builder()
            .flag("--backup-dir=.")
            .env(&format!("ETCD_BACKUP_{name}"), value)
            .prepare();
        assert_refuses_to_start(&mut server, cause);
        assert!(!server.log().contains("HUSH"), "{}", server.log());
    }
}

#[test]
fn reinstalled_and_restored_stores_keep_the_earlier_backups() {
    let dir = TempDir::new().unwrap();
    let mut server = prepare(dir.path());
    start_on_request(&mut server);
    request(&server).unwrap();
    (0..20).for_each(|_| _ = server.client().call(&put("a", "1")));
    take_backups(&server, 2);
    let lost = files(dir.path());
    assert!(!status(&server).contains("far behind"));

    server.kill();
    fs::remove_dir_all(server.data_dir()).unwrap();
    server.restart();
    until("the warning", || status(&server).contains("is far behind its backup").then_some(()));
    assert!(server.log().contains(text(&lost[1])) && status(&server).contains("none yet"));
    take_backups(&server, 3);
    assert_eq!(listed(dir.path()), [(1, 22), (1, 23), (2, 2), (2, 3), (2, 4)]);

    server.kill();
    fs::remove_dir_all(server.data_dir()).unwrap();
    let snapshot = Snapshot::with_bytes(&fs::read(&lost[1]).unwrap());
    snapshot
        .restore_with(&under_test(), &server, &["--bump-revision=1000", "--mark-compacted"])
        .success();
    server.restart();
    request(&server).unwrap();
    take_backups(&server, 3);
    assert_eq!(
        listed(dir.path()),
        [(1, 22), (1, 23), (2, 2), (2, 3), (2, 4), (3, 1023), (3, 1025), (3, 1026)]
    );
    assert!(!status(&server).contains("far behind"));
}

#[test]
fn backup_of_an_unused_store_after_a_power_cut_is_no_lost_data() {
    let dir = TempDir::new().unwrap();
    let mut server = prepare(dir.path());
    start_on_request(&mut server);
    server.kill();
    change_boot_id(server.data_dir());
    server.restart();
    request(&server).unwrap();
    assert_eq!(listed(dir.path()), [(1, 1_000_001)]);

    server.kill();
    fs::remove_dir_all(server.data_dir()).unwrap();
    server.restart();
    take_backups(&server, 1);
    assert!(!status(&server).contains("far behind"));
}

#[test]
fn old_image_of_the_card_keeps_the_later_backups() {
    let dir = TempDir::new().unwrap();
    let image = TempDir::new().unwrap();
    let mut server = prepare(dir.path());
    start_on_request(&mut server);
    take_backups(&server, 1);
    server.terminate();
    run(Path::new("cp"), &["-a", text(&server.data_dir().join("member")), text(image.path())])
        .success();
    server.restart();
    take_backups(&server, 1);
    server.terminate();
    fs::remove_dir_all(server.data_dir().join("member")).unwrap();
    run(Path::new("cp"), &["-a", text(&image.path().join("member")), text(server.data_dir())])
        .success();
    server.restart();
    request(&server).unwrap();
    take_backups(&server, 3);
    assert_eq!(listed(dir.path()), [(1, 2), (1, 3), (2, 2), (2, 4), (2, 5)]);
}

#[test]
fn second_conversion_continues_the_backups_of_the_same_kubernetes() {
    // A Namespace with nothing but a UID of one byte.
    let namespace = |uid: u8| {
        put(
            "/registry/namespaces/kube-system",
            [&b"k8s\0\x12\x05\x0a\x03\x2a\x01"[..], &[uid]].concat(),
        )
    };
    for (uid, is_continued) in [(b'a', true), (b'b', false)] {
        let dir = TempDir::new().unwrap();
        let mut first = prepare(dir.path());
        start_on_request(&mut first);
        first.client().call(&namespace(b'a'));
        request(&first).unwrap();
        first.client().call(&namespace(uid));
        let snapshot = Snapshot::unwritten();
        bramble(&["snapshot", "save", &snapshot.path, "--endpoints", &first.url()]).success();
        first.terminate();

        let mut second = prepare(dir.path());
        bramble(&[&["migrate", "--from", &snapshot.path], &second.restore_flags()[..]].concat())
            .success();
        start_on_request(&mut second);
        take_backups(&second, 1);
        let output = bramble(&["snapshot", "status", text(dir.path()), "-w", "json"]);
        if is_continued {
            assert!(output.success().contains(r#""revision":4"#));
        } else {
            output.failure(1, "it was converted at revision 3");
        }
    }
}

#[test]
fn new_settings_cause_a_backup_at_startup() {
    let dir = TempDir::new().unwrap();
    let disk = TempDir::new().unwrap();
    let mut server = Server::builder()
        .env("ETCD_BACKUP_DEFAULT_DIR", dir.path())
        .env("ETCD_BACKUP_DIR", "")
        .start();
    assert!(!server.log_once_ready().contains("unrecognized"));
    assert!(request(&server).unwrap().contains("is writable; the store has no keys"));
    assert_eq!(files(dir.path()), [] as [PathBuf; 0]);
    assert!(
        status(&server)
            .contains(&format!("to {}, which is on the store's own device", text(dir.path())))
    );
    server.terminate();
    server.add_flag(format!("--backup-dir={}", text(disk.path())));
    server.restart();
    take_backups(&server, 1);
    assert!(request(&server).unwrap().ends_with("-rev2.db.gz is intact and up to date"));

    server.terminate();
    server.add_flag(format!("--backup-recipient={}", age_keys(dir.path()).0));
    server.restart();
    until("an encrypted backup", || {
        files(disk.path()).iter().any(|file| text(file).ends_with("-rev2.db.gz.age")).then_some(())
    });
    server.terminate();
    server.add_flag(format!("--backup-dir={}", text(&disk.path().join("typo"))));
    server.restart();
    assert!(request(&server).unwrap_err().contains("typo does not exist"));
}

#[test]
fn interrupted_probe_is_cleaned_up() {
    let dir = TempDir::new().unwrap();
    let mut server = prepare(dir.path());
    start_on_request(&mut server);
    take_backups(&server, 1);
    server.terminate();
    let probes = ["m1-probe", "m1-probe.part", "m2-probe"].map(|name| dir.path().join(name));
    for probe in &probes {
        fs::write(probe, "").unwrap();
    }
    server.restart();
    take_backups(&server, 1);
    assert_eq!(probes.map(|probe| probe.exists()), [false, false, true]);
}

#[test]
fn periods_keep_backups_beside_the_count() {
    let dir = TempDir::new().unwrap();
    let mut server = prepare(dir.path());
    server.add_flag("--backup-retention=1");
    server.add_flag("--backup-keep-daily=3");
    // The store's list names backups of earlier days, of which only the names matter.
    let days = ["20260601T01", "20260602T01", "20260602T23", "20260609T01"];
    let names: Vec<String> = (1..)
        .zip(days)
        .map(|(sequence, hour)| format!("m1-{sequence:06}-{hour}0000Z-rev1.db.gz"))
        .collect();
    start_on_request(&mut server);
    server.terminate();
    names.iter().for_each(|name| fs::write(dir.path().join(name), "").unwrap());
    fs::write(
        server.data_dir().join("member/backups.json"),
        serde_json::json!({"version": 1, "names": names}).to_string(),
    )
    .unwrap();
    server.restart();
    take_backups(&server, 1);
    let kept = files(dir.path());
    assert_eq!(
        (kept.len(), &kept[..2]),
        (3, &[dir.path().join(&names[2]), dir.path().join(&names[3])][..])
    );
}

#[test]
fn encrypted_backups_carry_files_and_are_verified_without_the_key() {
    let dir = TempDir::new().unwrap();
    let secrets = TempDir::new().unwrap();
    let keys = [age_keys(secrets.path()), age_keys(secrets.path())];
    fs::write(secrets.path().join("token"), "first").unwrap();
    fs::write(secrets.path().join("blank"), "\n").unwrap();
    fs::create_dir_all(secrets.path().join("pki/etcd")).unwrap();
    fs::write(secrets.path().join("pki/etcd/ca.key"), "key").unwrap();
    let builder = Server::builder()
        .env("CREDENTIALS_DIRECTORY", secrets.path())
        .flag(format!("--backup-dir={}", text(dir.path())));
    let builder = keys.iter().fold(builder, |builder, (recipient, _)| {
        builder.flag(format!("--backup-recipient={recipient}"))
    });
    let builder = builder
        .flag(format!("--backup-include=/k3s/token=token,/etc/pki={}/pki", text(secrets.path())));
    let server = builder.flag("--backup-include=/gone=gone,/blank=blank").start();
    populate(&server.client());
    let summary = request(&server).unwrap();
    assert!(
        summary.contains(".db.gz.age is") && summary.contains("Warning: backups lack /gone"),
        "{summary}"
    );
    assert!(status(&server).contains("warning   The backups need attention: backups lack /blank"));
    assert!(request(&server).unwrap().contains("is intact and up to date"));

    let newest = || files(dir.path()).pop().unwrap();
    let mut rotten = fs::read(newest()).unwrap();
    *rotten.last_mut().unwrap() ^= 1;
    fs::write(newest(), rotten).unwrap();
    assert!(request(&server).unwrap().contains("is saved and verified"));
    fs::write(secrets.path().join("token"), "second").unwrap();
    assert!(request(&server).unwrap().contains("is saved and verified"));

    let extracted = secrets.path().join("extracted");
    bramble(&[
        "snapshot",
        "files",
        text(&newest()),
        "--identity",
        text(&keys[0].1),
        "--extract",
        text(&extracted),
    ])
    .success();
    let contents = ["k3s/token", "etc/pki/etcd/ca.key"]
        .map(|path| fs::read_to_string(extracted.join(path)).unwrap());
    assert_eq!(contents, ["second", "key"]);
    let mut restored = Server::builder().prepare();
    let snapshot = Snapshot::with_bytes(&fs::read(newest()).unwrap());
    snapshot.restore_with(&under_test(), &restored, &["--identity", text(&keys[1].1)]).success();
    restored.restart();
    assert_eq!(dump(&restored.client()), dump(&server.client()));
}

#[test]
fn system_backups_leave_room_on_the_stores_disk() {
    let Some(volume) = Volume::mount(64 << 20) else { return };
    let elsewhere = TempDir::new().unwrap();
    let builder = Server::builder().data_dir(volume.path().join("data"));
    let mut server = builder.flag(format!("--backup-default-dir={}", text(volume.path()))).start();
    server.client().call(&put("a", "1"));
    assert!(request(&server).unwrap_err().contains("are reserved for the member's data"));
    server.terminate();
    server.add_flag(format!("--backup-dir={}", text(elsewhere.path())));
    server.restart();
    request(&server).unwrap();
    assert!(!status(&server).contains("own device"));
}

#[test]
fn system_old_backups_make_room_but_the_last_good_one_stays() {
    // With less than 128 MiB free, the WAL prepares no spare in advance, which would take the space
    // that this test leaves.
    let Some(volume) = Volume::mount(136 << 20) else { return };
    let dir = volume.path().join("backups");
    fs::create_dir(&dir).unwrap();
    let mut server = Server::builder()
        .data_dir(volume.path().join("data"))
        .flag(format!("--backup-dir={}", text(&dir)))
        .prepare();
    start_on_request(&mut server);
    let client = server.client();
    let mut random = crate::support::random::Random::from_seed(1);
    let mut grow = |name| {
        client.call(&put(name, (0..1_000_000).map(|_| random.next() as u8).collect::<Vec<u8>>()))
    };
    request(&server).unwrap();
    grow("key1");
    take_backups(&server, 2);
    let filler = fs::File::create(volume.path().join("filler")).unwrap();
    let leave_half_a_megabyte = || {
        filler.set_len(0).unwrap();
        let stat = rustix::fs::statvfs(&dir).unwrap();
        rustix::fs::fallocate(
            &filler,
            rustix::fs::FallocateFlags::empty(),
            0,
            stat.f_bavail * stat.f_frsize - (64 << 20) - 500_000,
        )
        .unwrap();
    };
    let assert_refused = || {
        let before = files(&dir);
        client.call(&put("a", "1"));
        leave_half_a_megabyte();
        assert!(request(&server).unwrap_err().contains("reserved"));
        assert_eq!(files(&dir), before);
    };
    let before = files(&dir);
    let newest = before.last().unwrap();
    let intact = fs::read(newest).unwrap();
    fs::write(newest, vec![0; intact.len()]).unwrap();
    assert_refused();
    fs::write(newest, intact).unwrap();
    take_backups(&server, 1);
    assert!(files(&dir).starts_with(&before[1..]));
    // Deleting all the older ones would not be enough.
    ["key2", "key3", "key4", "key5"].into_iter().for_each(|name| drop(grow(name)));
    client.call(&CompactionRequest { revision: 2, physical: true });
    assert_refused();
    let revision = client.call(&delete_range("key", "key9")).revision();
    client.call(&CompactionRequest { revision, physical: true });
    leave_half_a_megabyte();
    let before = files(&dir);
    take_backups(&server, 1);
    assert!(files(&dir).starts_with(&before));
}

#[test]
fn list_shows_every_member_and_changes_nothing() {
    let dir = TempDir::new().unwrap();
    assert!(
        bramble(&["snapshot", "list", text(dir.path())])
            .stderr
            .contains("has no scheduled backups")
    );
    let names =
        ["pi-2-010001-20261225T120000Z-rev7.db.gz.age", "pi-000009-20260101T000000Z-rev80.db.gz"];
    for name in names.iter().chain(&["pi-000010-20260102T000000Z-rev81.db.gz.part", "notes.txt"]) {
        fs::write(dir.path().join(name), "12345").unwrap();
    }
    let before = fingerprint(dir.path());
    let table = bramble(&["snapshot", "list", text(dir.path())]).success();
    let rows: Vec<String> =
        table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    let expected = [
        "MEMBER HISTORY TIME REVISION SIZE NAME".to_owned(),
        format!("pi 1 2026-01-01T00:00:00Z 80 5 B {}", names[1]),
        format!("pi-2 2 2026-12-25T12:00:00Z 7 5 B {}", names[0]),
    ];
    assert_eq!(rows, expected);
    let json = bramble(&["snapshot", "list", text(dir.path()), "-w", "json"]).success();
    assert!(json.contains(r#""sequence":10001,"time":"2026-12-25T12:00:00Z","revision":7,"bytes":5,"encrypted":true"#), "{json}");
    assert_eq!(fingerprint(dir.path()), before);
    bramble(&["snapshot", "list", text(&dir.path().join("typo"))]).failure(1, "does not exist");
    bramble(&["snapshot", "list", "ftp://127.0.0.1/x"]).failure(1, "must start with s3://");
}
