//! Scheduled backups, and destinations that are missing, full or hung.

use std::os::unix::fs::PermissionsExt;

use bramble::pb::etcdserverpb::{CompactionRequest, StatusRequest};

use super::*;
use crate::support::dataset::dump;
use crate::support::http;
use crate::support::requests::*;
use crate::support::volume::Volume;

fn start(dir: &Path) -> Server {
    Server::builder()
        .flag(format!("--backup-dir={}", text(dir)))
        .flag("--backup-interval=1s")
        .flag("--backup-retention=2")
        .start()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file()).collect();
    paths.sort();
    paths
}

/// Waits until an attempt that began after this call finds the newest backup up to date.
fn wait_until_current(server: &Server) {
    let count = || server.log().matches("no backup is needed").count();
    let before = count();
    until("an up-to-date backup", || (count() >= before + 2).then_some(()));
}

fn assert_failing_but_serving(server: &Server, cause: &str) {
    until(cause, || http::get(server, "/status").body.contains(cause).then_some(()));
    assert!(server.log().contains(cause));
    assert!(http::get(server, "/metrics").body.contains("\nbramble_backup_failing 1\n"));
    assert_eq!(http::get(server, "/readyz").status, 200);
    let client = server.client();
    assert_eq!(client.call(&StatusRequest {}).errors, [""; 0]);
    client.call(&CompactionRequest { revision: client.call(&put("still", "serving")).revision(), physical: true });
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
    assert_eq!((older, fs::metadata(newest).unwrap().permissions().mode() & 0o777), (&second, 0o600));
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
    assert_failing_but_serving(&server, "does not exist: mount or create it");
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
    assert_failing_but_serving(&server, "No space left");
    assert!(before.iter().all(|backup| backup.exists()));
    fs::remove_file(filler).unwrap();
    wait_until_current(&server);
    assert_eq!(files(volume.path()).len(), 2);
}

#[test]
fn hung_destination_blocks_neither_requests_nor_shutdown() {
    let dir = TempDir::new().unwrap();
    // Opening a FIFO blocks like a dead network mount.
    run(Path::new("mkfifo"), &[text(&dir.path().join("m1-000001-19700101T000000Z-rev2.db.gz"))]).success();
    let mut server = start(dir.path());
    server.client().call(&put("a", "1"));
    assert_failing_but_serving(&server, "has not responded");
    assert_eq!(server.terminate().code(), None, "it ends by the signal");
}

#[test]
fn impossible_settings_are_refused() {
    for (flag, cause) in [("--backup-interval=0", "must be at least 1s"), ("--backup-retention=0", "must be at least 1")] {
        assert_refuses_to_start(&mut Server::builder().flag(flag).prepare(), cause);
    }
}
