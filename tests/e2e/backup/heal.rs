//! A single member repairs its checkpoint from its last backup and its own WAL, and only if that
//! loses nothing.

use std::os::unix::fs::FileExt;

use bramble::pb::etcdserverpb::{
    CompactionRequest, LeaseRevokeRequest, MemberListRequest, MemberUpdateRequest,
};

use super::log::{EVERY_SECOND, put_and_wait};
use super::scheduled::{age_keys, request};
use super::*;
use crate::support::corruption::{
    change_boot_id, corrupt_text, db_path, ruin, segments, store_files,
};
use crate::support::dataset::dump;
use crate::support::interrupt::Interrupter;
use crate::support::requests::*;
use crate::support::server::Builder;
use crate::support::volume::Volume;

const OLD_VALUE: &str = "only in the checkpoint and the backup";
const ATTEMPT: &str = "rebuilding the checkpoint from the last backup";

/// A killed member with writes before and after its backup. Its WAL does not reach back to the
/// first of them.
struct Rig {
    server: Server,
    backups: TempDir,
    expected: String,
}

impl Rig {
    fn new(builder: Builder) -> Rig {
        let source = Server::start();
        // A short value would also be in `db.head`.
        source.client().call(&put("old", OLD_VALUE.repeat(2000)));
        let backups = TempDir::new().unwrap();
        let mut server =
            builder.flag(format!("--backup-default-dir={}", text(backups.path()))).prepare();
        Snapshot::own(&source).restore_with(&under_test(), &server, &[]).success();
        server.restart();
        let client = server.client();
        for lease in [1, 2] {
            client.call(&grant(9000, lease));
            client.call(&put_leased(format!("lease{lease}"), "1", lease));
        }
        request(&server).unwrap();
        client.call(&LeaseRevokeRequest { id: 1 });
        populate(&client);
        let mut rig = Rig { server, backups, expected: String::new() };
        rig.kill();
        rig
    }

    fn state(&self) -> String {
        let client = self.server.client();
        format!("{}{:?}", dump(&client), client.call(&MemberListRequest::default()).members)
    }

    fn kill(&mut self) {
        self.expected = self.state();
        self.server.kill();
    }

    fn db(&self) -> PathBuf {
        db_path(self.server.data_dir())
    }

    fn member(&self) -> PathBuf {
        self.server.data_dir().join("member")
    }

    fn newest_backup(&self) -> PathBuf {
        fs::read_dir(&self.backups).unwrap().map(|entry| entry.unwrap().path()).max().unwrap()
    }

    #[track_caller]
    fn assert_heals(&mut self) {
        self.server.restart();
        assert_eq!(self.state(), self.expected);
    }

    #[track_caller]
    fn assert_refuses(&mut self, cause: &str) {
        let before = store_files(self.server.data_dir());
        assert_refuses_to_start(&mut self.server, cause);
        assert!(self.server.log().lines().last().unwrap().contains(cause), "{cause}");
        assert!(store_files(self.server.data_dir()) == before);
    }
}

fn replace_dir(from: &Path, to: &Path) {
    fs::remove_dir_all(to).unwrap();
    run(Path::new("cp"), &["-a", text(from), text(to)]).success();
}

fn copy_of(dir: &Path) -> TempDir {
    let copy = TempDir::new().unwrap();
    replace_dir(dir, copy.path());
    copy
}

#[test]
fn any_damage_to_the_checkpoint_is_repaired_until_the_disk_counts_as_failing() {
    let mut rig = Rig::new(Server::builder());
    let open = |db: &Path| fs::File::options().write(true).open(db).unwrap();
    let length = |db: &Path| fs::metadata(db).unwrap().len() as usize;
    let metas = 2 * rustix::param::page_size();
    let damages: [&dyn Fn(&Path); 10] = [
        &|db| assert!(corrupt_text(db, OLD_VALUE) > 0),
        &ruin,
        &|db| fs::remove_file(db).unwrap(),
        &|db| fs::remove_dir_all(db.parent().unwrap()).unwrap(),
        &|db| fs::write(db, vec![0; length(db)]).unwrap(),
        &|db| open(db).set_len(0).unwrap(),
        &|db| open(db).set_len(100).unwrap(),
        &|db| open(db).set_len(metas as u64).unwrap(),
        &|db| open(db).write_all_at(&vec![0xff; length(db) - metas], metas as u64).unwrap(),
        &|db| {
            ["", "head"]
                .into_iter()
                .for_each(|suffix| fs::write(db.with_extension(suffix), [0xa5; 9000]).unwrap())
        },
    ];
    for (count, damage) in (1..).zip(damages) {
        damage(&rig.db());
        rig.assert_heals();
        assert_eq!(rig.server.log().matches(ATTEMPT).count(), count);
        assert!(
            crate::support::http::get(&rig.server, "/status")
                .body
                .contains("corrupt data was repaired")
        );
        if count % 4 == 0 {
            request(&rig.server).unwrap();
        }
        if count != 8 {
            rig.server.client().call(&put("round", count.to_string()));
        }
        rig.kill();
    }
    ruin(&rig.db());
    rig.assert_refuses("already rebuilt 10 times");
}

#[test]
fn wal_outlasts_checkpoints_restarts_and_power_cuts() {
    // A log would start a new chain after each power cut, and so move the anchor.
    let builder = Server::builder().flag("--backup-log-interval=0");
    let mut rig = Rig::new(builder.flag("--snapshot-catchup-entries=1"));
    for _ in 0..3 {
        change_boot_id(rig.server.data_dir());
        rig.server.restart();
        let client = rig.server.client();
        // More would cause an early backup.
        for n in 0..8 {
            let revision =
                client.call(&put(format!("large{}", n % 3), vec![n; 1_000_000])).revision();
            client.call(&CompactionRequest { revision, physical: true });
        }
        rig.kill();
    }
    ruin(&rig.db());
    rig.assert_heals();

    enable_auth(&rig.server.client());
    rig.server.terminate();
    ruin(&rig.db());
    rig.server.restart();
    assert_eq!(
        rig.server.client().try_call(&key("a")).unwrap_err().message,
        "etcdserver: user name is empty"
    );
    rig.server.kill();

    ruin(&rig.db());
    let mut segments = segments(&rig.member().join("wal"));
    segments.sort();
    for (lost, cause) in [(&segments[3], "is corrupt"), (&segments[5], "is missing")] {
        if cause == "is missing" {
            fs::remove_file(lost).unwrap()
        } else {
            ruin(lost)
        }
        rig.assert_refuses(&format!(
            "the WAL does not continue that backup ({} {cause}",
            text(lost)
        ));
    }
}

#[test]
fn log_bridges_a_gap_in_the_wal_unless_the_membership_has_changed() {
    let mut rig = Rig::new(Server::builder().flag(EVERY_SECOND));
    rig.server.restart();
    put_and_wait(&rig.server, "before the backup");
    request(&rig.server).unwrap();
    let lose_old_files = |rig: &mut Rig| {
        (0..5).for_each(|n| _ = rig.server.client().call(&put("large", vec![n; 1_000_000])));
        put_and_wait(&rig.server, "sent");
        rig.server.client().call(&put("unsent", "1"));
        rig.kill();
        let segments = segments(&rig.member().join("wal"));
        segments
            .iter()
            .filter(|path| Some(*path) != segments.iter().max())
            .for_each(|path| fs::remove_file(path).unwrap());
        ruin(&rig.db());
    };
    lose_old_files(&mut rig);
    rig.assert_heals();
    let id = rig.server.client().call(&key("a")).header.unwrap().member_id;
    rig.server
        .client()
        .call(&MemberUpdateRequest { id, peer_ur_ls: vec!["http://127.0.0.1:1".into()] });
    lose_old_files(&mut rig);
    rig.assert_refuses("the WAL does not continue that backup");
}

#[test]
fn long_burst_stays_repairable_and_is_followed_by_a_backup() {
    let mut rig = Rig::new(Server::builder());
    rig.server.restart();
    let path = rig.member().join("anchor");
    let first = fs::read(&path).unwrap();
    let mut random = crate::support::random::Random::from_seed(1);
    let value = random.bytes(1 << 20);
    let write_and_heal = |rig: &mut Rig, mib: usize| {
        let client = rig.server.client();
        for _ in 0..mib {
            client.call(&compact(client.call(&put("large", &value)).revision()));
        }
        rig.kill();
        ruin(&rig.db());
        rig.assert_heals();
    };
    write_and_heal(&mut rig, 100);
    until("an early backup", || (fs::read(&path).unwrap() != first).then_some(()));
    write_and_heal(&mut rig, 10);
}

#[test]
fn kill_at_any_step_loses_nothing() {
    let mut rig = Rig::new(Server::builder());
    ruin(&rig.db());
    let damaged = copy_of(&rig.member());
    let interrupter = Interrupter::new();
    for step in 1.. {
        replace_dir(damaged.path(), &rig.member());
        let builder = Server::builder().flag(format!("--backup-dir={}", text(rig.backups.path())));
        let log = interrupter.run(builder, rig.server.data_dir(), step, "starting member");
        rig.assert_heals();
        rig.server.kill();
        if log.contains("starting member") {
            return assert!(step > 10 && log.contains(ATTEMPT), "the library missed the calls");
        }
    }
}

#[test]
fn older_forked_and_damaged_backups_are_refused_once() {
    let mut rig = Rig::new(Server::builder());
    let older = fs::read(rig.newest_backup()).unwrap();
    rig.server.restart();
    // The fork has the same name, ids and revision.
    let fork_point = Snapshot::own(&rig.server);
    rig.server.client().call(&put("side", "original"));
    request(&rig.server).unwrap();
    rig.kill();
    let mut fork = Server::builder().ports(rig.server.ports()).prepare();
    fork_point.restore_with(&under_test(), &fork, &[]).success();
    fork.restart();
    fork.client().call(&put("side", "fork"));
    let forked = Snapshot::own(&fork).bytes();
    fork.kill();

    let path = rig.newest_backup();
    let good = fs::read(&path).unwrap();
    let cases = [
        (&older[..], "another state"),
        (&forked, "another state"),
        (&good[..good.len() / 2], "truncated"),
    ];
    for (count, (bytes, cause)) in (1..).zip(cases) {
        fs::write(&path, bytes).unwrap();
        ruin(&rig.db());
        rig.assert_refuses(cause);
        let record = fingerprint(&rig.member().join("repair.json"));
        (0..2).for_each(|_| rig.assert_refuses(cause));
        assert_eq!(rig.server.log().matches(ATTEMPT).count(), count);
        assert_eq!(fingerprint(&rig.member().join("repair.json")), record);
    }
    fs::write(&path, good).unwrap();
    ruin(&rig.db());
    rig.assert_heals();
}

#[test]
fn outdated_files_never_take_the_member_back() {
    let mut rig = Rig::new(Server::builder());
    let image = copy_of(&rig.member());
    rig.server.restart();
    rig.server.client().call(&put("later", "1"));
    request(&rig.server).unwrap();
    rig.server.terminate();
    replace_dir(&image.path().join("wal"), &rig.member().join("wal"));
    fs::remove_dir_all(rig.member().join("snap")).unwrap();
    assert_refuses_to_start(&mut rig.server, "lacks entry");

    replace_dir(image.path(), &rig.member());
    change_boot_id(rig.server.data_dir());
    ruin(&rig.db());
    rig.assert_refuses("and the member had reached");
}

#[test]
fn member_waits_for_an_absent_backup_unless_repairs_are_off() {
    let mut rig = Rig::new(Server::builder());
    let mounted = copy_of(rig.backups.path());
    fs::remove_file(rig.newest_backup()).unwrap();
    ruin(&rig.db());
    rig.server.spawn();
    rig.server.wait_for_phase("may repair it without loss");
    fs::remove_dir_all(&rig.backups).and_then(|()| fs::rename(&mounted, &rig.backups)).unwrap();
    rig.server.wait_ready();
    assert_eq!(rig.state(), rig.expected);
    rig.kill();
    ruin(&rig.db());
    rig.server.add_flag("--on-corruption=stop");
    rig.assert_refuses("Restore a backup");
}

#[test]
fn encrypted_backup_repairs_once_it_is_decrypted() {
    let dir = TempDir::new().unwrap();
    let (recipient, identity) = age_keys(dir.path());
    let mut rig = Rig::new(Server::builder().flag(format!("--backup-recipient={recipient}")));
    ruin(&rig.db());
    rig.server.spawn();
    rig.server.wait_for_phase("restore --identity");
    rig.server.kill();
    #[allow(deprecated, reason = "this is the kind of key that age-keygen makes")]
    let identity: age::x25519::Identity = fs::read_to_string(identity).unwrap().parse().unwrap();
    let encrypted = rig.newest_backup();
    fs::write(
        encrypted.with_extension(""),
        age::decrypt(&identity, &fs::read(&encrypted).unwrap()).unwrap(),
    )
    .unwrap();
    rig.assert_heals();
}

#[test]
fn system_repair_waits_for_free_space() {
    let Some(volume) = Volume::mount(160 << 20) else { return };
    let mut rig = Rig::new(Server::builder().data_dir(volume.path().join("data")));
    rig.server.restart();
    (0..4)
        .for_each(|n| _ = rig.server.client().call(&put(format!("large{n}"), "v".repeat(1 << 20))));
    rig.kill();
    ruin(&rig.db());
    let filler = volume.fill();
    rig.server.spawn();
    rig.server.wait_for_phase("are free");
    rig.server.kill();
    let file = fs::File::options().write(true).open(&filler).unwrap();
    while bramble_core::host::free_bytes(volume.path()).unwrap() < 1 << 20 {
        file.set_len(file.metadata().unwrap().len() - (256 << 10))
            .and_then(|()| file.sync_all())
            .unwrap();
    }
    (0..2).for_each(|_| rig.assert_refuses("once you have freed some space"));
    assert_eq!(rig.server.log().matches(ATTEMPT).count(), 2);
    file.set_len(0).and_then(|()| file.sync_all()).unwrap();
    rig.assert_heals();
}
