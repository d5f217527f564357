//! `--restore-if-empty` fills an empty single member from its own newest backup, and never lets it
//! start empty.

use bramble::pb::etcdserverpb::MemberAddRequest;
use bramble::pb::mvccpb::KeyValue;

use super::log::{EVERY_SECOND, pieces, put_and_wait};
use super::scheduled::{age_keys, request};
use super::*;
use crate::support::corruption::ruin_wal;
use crate::support::interrupt::Interrupter;
use crate::support::requests::*;
use crate::support::server::{Builder, free_port};
use crate::support::volume::Volume;

const FLAG: &str = "--restore-if-empty";

fn builder(backups: &Path) -> Builder {
    Server::builder().flag(format!("--backup-dir={}", text(backups))).flag("--backup-retention=2")
}

fn keys(server: &Server) -> Vec<KeyValue> {
    server.client().call(&everything()).kvs
}

fn full_backups(dir: &Path) -> Vec<PathBuf> {
    fingerprint(dir).into_keys().filter(|path| text(path).ends_with(".db.gz")).collect()
}

/// The backups of a member that is gone, and its keys.
fn backed_up() -> (TempDir, Vec<KeyValue>) {
    let backups = TempDir::new().unwrap();
    let server = builder(backups.path()).start();
    populate(&server.client());
    request(&server).unwrap();
    (backups, keys(&server))
}

fn add_learner(server: &Server) {
    server.client().call(&MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
        is_learner: true,
    });
}

#[track_caller]
fn assert_waits(server: &mut Server, cause: &str) {
    server.spawn();
    server.wait_for_phase(cause);
    server.kill();
}

#[test]
fn each_boot_continues_the_last_and_prunes_its_backups() {
    let (backups, mut expected) = backed_up();
    let mut seen = 0;
    for boot in 0..3 {
        let server = builder(backups.path()).flag(FLAG).start();
        assert_eq!(keys(&server), expected);
        assert!(server.client().call(&put("boot", boot.to_string())).revision() > seen + 1_000_000);
        request(&server).unwrap();
        expected = keys(&server);
        seen = server.client().call(&put("lost", "after the backup")).revision();
    }
    assert_eq!(full_backups(backups.path()).len(), 3, "the first backup and the two newest");
}

#[test]
fn log_is_replayed_whole_or_not_at_all() {
    let (backups, mut expected) = backed_up();
    let boot = || builder(backups.path()).flag(FLAG).flag(EVERY_SECOND);
    for round in 0..2 {
        let mut server = boot().start();
        assert_eq!(keys(&server), expected);
        put_and_wait(&server, "sent");
        server.client().call(&put("sent by the shutdown", round.to_string()));
        expected = keys(&server);
        server.terminate();
    }
    let last = pieces(backups.path()).pop().unwrap();
    let good = fs::read(&last).unwrap();
    fs::write(&last, &good[..20]).unwrap();
    assert_waits(&mut boot().prepare(), "the replay ends at");
    fs::write(&last, good).unwrap();

    let mut server = boot().start();
    put_and_wait(&server, "alone");
    add_learner(&server);
    server.terminate();
    assert_waits(&mut boot().prepare(), "the backup of a cluster");
}

#[test]
fn store_with_data_or_damage_is_left_alone() {
    let (backups, _) = backed_up();
    let mut server = builder(backups.path()).flag(FLAG).start();
    request(&server).unwrap();
    let revision = server.client().call(&put("after", "the backup")).revision();
    server.kill();
    fs::write(server.data_dir().join("member/filling"), "").unwrap();
    server.restart();
    assert_eq!(server.client().call(&key("after")).revision(), revision);
    server.kill();
    let member = server.data_dir().join("member");
    ruin_wal(&member.join("wal"));
    assert_refuses_to_start(&mut server, "is corrupt");
    ["wal", "snap"].into_iter().for_each(|dir| fs::remove_dir_all(member.join(dir)).unwrap());
    assert_refuses_to_start(&mut server, "holds no WAL");
}

#[test]
fn member_waits_for_its_destination() {
    let (backups, expected) = backed_up();
    let mount = TempDir::new().unwrap();
    let dir = mount.path().join("backups");
    let mut server = builder(&dir).flag(FLAG).prepare();
    assert_waits(&mut server, "does not exist");
    fs::create_dir(&dir).unwrap();
    fs::copy(
        &full_backups(backups.path())[0],
        dir.join("other-000001-20260601T000000Z-rev2.db.gz"),
    )
    .unwrap();
    server.spawn();
    server.wait_for_phase("no backup with this member's name");
    fs::remove_dir_all(&dir).and_then(|()| fs::rename(&backups, &dir)).unwrap();
    server.wait_ready();
    assert_eq!(keys(&server), expected);
}

#[test]
fn ambiguous_damaged_and_clusters_backups_are_not_restored() {
    let (backups, _) = backed_up();
    let first_history = full_backups(backups.path());
    let other = builder(backups.path()).start();
    other.client().call(&put("started", "empty"));
    request(&other).unwrap();
    let mut server = builder(backups.path()).flag(FLAG).prepare();
    assert_waits(&mut server, "does not continue");

    first_history.iter().for_each(|path| fs::remove_file(path).unwrap());
    other.client().call(&put("a", "1"));
    request(&other).unwrap();
    let newest = full_backups(backups.path()).pop().unwrap();
    fs::File::options().write(true).open(newest).unwrap().set_len(100).unwrap();
    assert_waits(&mut server, "truncated");
    request(&other).unwrap();

    add_learner(&other);
    request(&other).unwrap();
    assert!(!other.data_dir().join("member/anchor").exists());
    assert_waits(&mut server, "the backup of a cluster");

    server.add_flag("--restore-if-empty=false");
    server.restart();
    assert_eq!(keys(&server), []);
}

#[test]
fn settings_that_cannot_work_are_refused() {
    let (backups, _) = backed_up();
    assert_refuses_to_start(&mut Server::builder().flag(FLAG).prepare(), "needs --backup-dir");
    let encrypting =
        builder(backups.path()).flag(format!("--backup-recipient={}", age_keys(backups.path()).0));
    assert_refuses_to_start(&mut encrypting.flag(FLAG).prepare(), "has no secret key");
    let mut server = builder(backups.path()).flag(FLAG).prepare();
    server.add_flag(format!(
        "--initial-cluster=m1=http://127.0.0.1:{},m2=http://127.0.0.1:{}",
        server.ports().peer,
        free_port()
    ));
    assert_refuses_to_start(&mut server, "restores only a single member");
}

#[test]
fn kill_at_any_step_is_completed() {
    let (backups, expected) = backed_up();
    let interrupter = Interrupter::new();
    for step in 1.. {
        let mut server = builder(backups.path()).flag(FLAG).prepare();
        let interrupted = builder(backups.path()).flag(FLAG).ports(server.ports());
        let log = interrupter.run(interrupted, server.data_dir(), step, "starting member");
        server.restart();
        assert_eq!(keys(&server), expected, "step {step}");
        if log.contains("starting member") {
            return assert!(step > 10, "the library missed the calls");
        }
    }
}

#[test]
fn system_full_disk_leaves_no_partial_store() {
    let Some(volume) = Volume::mount(64 << 20) else { return };
    let (backups, expected) = backed_up();
    let filler = volume.path().join("filler");
    fs::write(
        &filler,
        vec![1; bramble_core::host::free_bytes(volume.path()).unwrap() as usize - (1 << 20)],
    )
    .unwrap();
    let mut server =
        builder(backups.path()).flag(FLAG).data_dir(volume.path().join("data")).prepare();
    (0..2).for_each(|_| assert_waits(&mut server, "no space left"));
    fs::remove_file(filler).unwrap();
    server.restart();
    assert_eq!(keys(&server), expected);
}

#[test]
fn backups_that_continue_under_another_name_are_not_passed_over() {
    let backups = TempDir::new().unwrap();
    let mut server = builder(backups.path()).prepare();
    for name in ["m1", "renamed"] {
        server.add_flag(format!("--name={name}"));
        server.restart();
        server.client().call(&put(name, "1"));
        request(&server).unwrap();
        server.terminate();
    }
    assert_waits(
        &mut builder(backups.path()).flag(FLAG).prepare(),
        "continues this member's backups",
    );
}
