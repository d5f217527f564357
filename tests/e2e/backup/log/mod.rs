//! The backup log in a directory, and restores that replay it.

mod deleted;
mod model;

use std::time::{Duration, SystemTime};

use super::scheduled::{age_keys, request};
use super::*;
use crate::support::corruption::change_boot_id;
use crate::support::dataset::{dump, hash};
use crate::support::http;
use crate::support::requests::*;
use crate::support::volume::Volume;

pub(super) const EVERY_SECOND: &str = "--backup-log-interval=1s";

/// Starts a server whose log continues a full backup at revision 2.
fn start(dir: &Path, flags: &[&str]) -> Server {
    let builder = Server::builder().flag(format!("--backup-dir={}", text(dir))).flag(EVERY_SECOND);
    let server = flags.iter().fold(builder, |builder, flag| builder.flag(*flag)).start();
    server.client().call(&put("first", "1"));
    request(&server).unwrap();
    server
}

pub(super) fn wait_for_metric(server: &Server, sample: &str) {
    until(sample, || {
        http::get(server, "/metrics")
            .body
            .contains(&format!("\nbramble_backup_{sample}\n"))
            .then_some(())
    });
}

/// Writes a key, and waits until the backups have it.
pub fn put_and_wait(server: &Server, key: &str) {
    server.client().call(&put(key, "1"));
    wait_for_metric(server, "unsaved_revisions 0");
}

/// The sorted entries of `dir` whose names contain `part`.
fn entries(dir: &Path, part: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let mut paths = Vec::from_iter(
        all.filter(|entry| entry.file_name().to_str().unwrap().contains(part))
            .map(|entry| entry.path()),
    );
    paths.sort();
    paths
}

/// The pieces of all logs, oldest first.
pub(super) fn pieces(dir: &Path) -> Vec<PathBuf> {
    entries(dir, ".log")
        .iter()
        .flat_map(|log| entries(log, ".gz"))
        .filter(|path| !text(path).ends_with(".part"))
        .collect()
}

fn try_restore(place: &str, flags: &[&str]) -> (Server, Output) {
    let server = Server::builder().prepare();
    let output =
        bramble(&[&["snapshot", "restore", place], &server.restore_flags()[..], flags].concat());
    (server, output)
}

/// Returns the restored server and the command's messages.
#[track_caller]
pub(super) fn restore(place: &str, flags: &[&str]) -> (Server, String) {
    let (mut server, output) = try_restore(place, flags);
    output.success();
    server.restart();
    (server, output.stderr)
}

fn keys(server: &Server) -> String {
    let kvs = server.client().call(&everything()).kvs;
    Vec::from_iter(kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key))).join(" ")
}

#[test]
fn encrypted_log_has_everything_and_survives_restarts() {
    let mount = TempDir::new().unwrap();
    let dir = mount.path().join("bramble");
    fs::create_dir(&dir).unwrap();
    let (recipient, identity) = age_keys(mount.path());
    let mut server = start(&dir, &[&format!("--backup-recipient={recipient}"), "--bcrypt-cost=4"]);
    server.client().call(&delete("first"));
    populate(&server.client());
    put_and_wait(&server, "sent");
    assert!(
        http::get(&server, "/status")
            .body
            .contains("a restore would lose nothing; the backup log is sent every 1 s")
    );
    let before = fingerprint(&dir);
    server.kill();
    server.restart();
    wait_for_metric(&server, "unsaved_revisions 0");
    server.terminate();
    assert_eq!(fingerprint(&dir), before, "nothing is sent without a change");

    server.add_flag("--backup-log-interval=1h");
    server.restart();
    wait_for_metric(&server, "unsaved_revisions 0");
    server.client().call(&put("sent at the shutdown", "1"));
    wait_for_metric(&server, "unsaved_revisions 1");
    let root = enable_auth(&server.client());
    let expected = (dump(&root), hash(&root));
    server.terminate();
    assert_eq!(entries(&dir, ".db.gz").len(), 1);
    assert!(
        pieces(&dir)
            .iter()
            .all(|piece| fs::read(piece).unwrap().starts_with(b"age-encryption.org/"))
    );
    try_restore(text(mount.path()), &[]).1.failure(1, "--identity");
    let (restored, messages) = restore(text(mount.path()), &["--identity", text(&identity)]);
    assert!(!messages.contains("Warning"), "{messages}");
    assert!(restored.client().try_call(&everything()).is_err(), "auth is on");
    let root = restored.client().login("root", "root");
    assert_eq!((dump(&root), hash(&root)), expected);
}

#[test]
fn at_undoes_a_deletion() {
    let dir = TempDir::new().unwrap();
    let place = text(dir.path());
    let server = start(dir.path(), &[]);
    put_and_wait(&server, "namespace");
    let listed: serde_json::Value =
        serde_json::from_str(&bramble(&["snapshot", "list", place, "-w", "json"]).success())
            .unwrap();
    assert_eq!((&listed[0]["revision"], &listed[0]["log"]["revision"]), (&2.into(), &3.into()));
    let time = listed[0]["log"]["time"].as_str().unwrap();
    assert!(bramble(&["snapshot", "list", place]).success().contains(time));
    let moment: jiff::Timestamp = time.parse().unwrap();
    until("that time", || {
        (SystemTime::now() > SystemTime::UNIX_EPOCH + moment.as_duration().unsigned_abs())
            .then_some(())
    });
    server.client().call(&delete("namespace"));
    put_and_wait(&server, "later");
    request(&server).unwrap();
    for (at, expected) in [
        ("2", "first"),
        ("3", "first namespace"),
        (time, "first namespace"),
        ("4", "first"),
        ("2200-01-01 01:00+01:00", "first later"),
    ] {
        assert_eq!(keys(&restore(place, &["--at", at]).0), expected, "{at}");
    }
    assert!(restore(place, &["--at=99"]).1.contains("the backups lack revision 99"));
    for at in ["--at=1", "--at=1d"] {
        try_restore(place, &[at]).1.failure(1, "the earliest state is revision 2 of 2");
    }
    for at in [
        "--at=",
        "--at=0",
        "--at=-5m",
        "--at=2027-01-32T08:00:00",
        "--at=9999w",
        "--at=1900-01-01T00:00:00Z",
    ] {
        assert!(
            try_restore(place, &[at]).1.stderr.contains("invalid --at: expected a revision"),
            "{at}"
        );
    }
    let full = entries(dir.path(), ".db.gz").remove(0);
    assert_eq!(keys(&restore(text(&full), &["--at=3"]).0), "first namespace");
    assert!(try_restore("other.db", &["--at=3"]).1.stderr.contains("--at needs scheduled backups"));
    assert!(
        bramble(&["snapshot", "status", place, "--at=4", "-w", "json"])
            .success()
            .contains(r#""revision":4,"totalKey":1"#)
    );
    assert!(restore(place, &["--at=2200-01-01T00:00:00Z"]).1.contains("is in the future"));
    for (name, flag) in [
        ("m1-010001-20270115T080000Z-rev2.db.gz", "--history"),
        ("m2-000001-20270115T080000Z-rev2.db.gz", "--member"),
    ] {
        fs::write(dir.path().join(name), "").unwrap();
        try_restore(place, &[]).1.failure(1, flag);
    }
    fs::write(&entries(dir.path(), "-rev5.db.gz")[0], "rotten").unwrap();
    assert_eq!(keys(&restore(place, &["--member=m1", "--history=1"]).0), "first later");
    bramble(&["snapshot", "status", place, "--member=m1", "--history=1"]).failure(1, "-rev5.db.gz");
}

#[test]
fn bad_piece_ends_the_replay_and_a_lost_one_starts_a_new_chain() {
    let [dir, other_dir] = [(); 2].map(|()| TempDir::new().unwrap());
    let mut server = start(dir.path(), &["--backup-retention=1"]);
    let other = start(other_dir.path(), &[]);
    for key in ["x", "y", "z"] {
        put_and_wait(&server, key);
        put_and_wait(&other, &key.repeat(2));
    }
    server.kill();
    let status = |at: &[&str]| bramble(&[&["snapshot", "status", text(dir.path())], at].concat());
    status(&[]).success();
    let second = &pieces(dir.path())[1];
    let intact = fs::read(second).unwrap();
    let foreign = fs::read(&pieces(other_dir.path())[1]).unwrap();
    for (bytes, cause) in [
        (Some(&intact[..intact.len() - 1]), "damaged"),
        (Some(&foreign[..]), "another backup"),
        (None, "piece 2 is missing"),
    ] {
        bytes.map_or_else(|| fs::remove_file(second), |bytes| fs::write(second, bytes)).unwrap();
        let (restored, messages) = restore(text(dir.path()), &[]);
        assert!(
            messages.starts_with("Warning: the replay ends at revision 3 of ")
                && messages.contains(cause),
            "{messages}"
        );
        assert_eq!(keys(&restored), "first x");
        status(&[]).failure(1, "a restore would lack");
        status(&["--at=3"]).success();
    }
    assert!(bramble(&["snapshot", "list", text(dir.path())]).stderr.contains("lacks piece 2"));
    server.restart();
    until("the old chain to be removed", || {
        entries(dir.path(), "m1-000001").is_empty().then_some(())
    });
    assert_eq!(keys(&restore(text(dir.path()), &[]).0), "first x y z");
}

#[test]
fn long_log_causes_a_full_backup() {
    let dir = TempDir::new().unwrap();
    let mut server = start(dir.path(), &[]);
    put_and_wait(&server, "x");
    server.kill();
    fs::File::options()
        .write(true)
        .open(&pieces(dir.path())[0])
        .unwrap()
        .set_len(64 << 20)
        .unwrap();
    server.restart();
    until("a new chain", || entries(dir.path(), "m1-000002").pop());
    until("the reason", || server.log().contains("the log is long").then_some(()));
}

#[test]
fn absent_destination_is_reported_and_a_gap_starts_a_new_chain() {
    let mount = TempDir::new().unwrap();
    let [dir, away] = ["backups", "away"].map(|name| mount.path().join(name));
    fs::create_dir(&dir).unwrap();
    let server = start(&dir, &[]);
    put_and_wait(&server, "x");
    for (is_compacted, chains) in [(false, 1), (true, 2)] {
        fs::rename(&dir, &away).unwrap();
        server.client().call(&delete("x"));
        let revision = server.client().call(&put("y", "1")).revision();
        wait_for_metric(&server, "log_failing 1");
        let status = http::get(&server, "/status").body;
        assert!(
            status.contains("would lose the changes of the last")
                && status.contains("The backup log is"),
            "{status}"
        );
        if is_compacted {
            server.client().call(&compact(revision));
        }
        fs::rename(&away, &dir).unwrap();
        put_and_wait(&server, "x");
        wait_for_metric(&server, "log_failing 0");
        assert_eq!(entries(&dir, ".db.gz").len(), chains);
        assert_eq!(dump(&restore(text(&dir), &[]).0.client()), dump(&server.client()));
    }
}

#[test]
fn system_log_catches_up_with_the_compactions_during_a_hang() {
    let Some(volume) = Volume::mount(64 << 20) else { return };
    let server = start(volume.path(), &[]);
    let mut frozen = volume.freeze(Duration::from_secs(3));
    let mut rounds = 0;
    while frozen.is_active() {
        rounds += 1;
        server
            .client()
            .call(&compact(server.client().call(&put("x", rounds.to_string())).revision()));
    }
    put_and_wait(&server, "y");
    assert_eq!(dump(&restore(text(volume.path()), &[]).0.client()), dump(&server.client()));
}

/// The store loses a write that the log has: at a power cut, or because an old image of its card is
/// put back.
#[test]
fn store_that_went_back_does_not_continue_the_log() {
    for (is_power_cut, lost_writes) in [(true, 1), (false, 1), (false, 3)] {
        let dir = TempDir::new().unwrap();
        let mut server = start(dir.path(), &[]);
        let [member, image] = ["member", "member.image"].map(|name| server.data_dir().join(name));
        server.kill();
        run(Path::new("cp"), &["-a", text(&member), text(&image)]).success();
        server.restart();
        (0..lost_writes).for_each(|_| put_and_wait(&server, "lost"));
        server.kill();
        fs::remove_dir_all(&member).unwrap();
        fs::rename(&image, &member).unwrap();
        if is_power_cut {
            change_boot_id(server.data_dir());
        }
        server.add_flag(format!("--backup-dir={}/unmounted", text(dir.path())));
        server.restart();
        server.client().call(&put("instead", "1"));
        wait_for_metric(&server, "failing 1");
        server.terminate();
        server.add_flag(format!("--backup-dir={}", text(dir.path())));
        server.restart();
        until("a new chain", || (entries(dir.path(), ".db.gz").len() == 2).then_some(()));
        put_and_wait(&server, "x");
        assert_eq!(keys(&restore(text(dir.path()), &["--history=2"]).0), "first instead x");
        assert_eq!(keys(&restore(text(dir.path()), &["--history=1"]).0), "first lost");
        assert!(http::get(&server, "/status").body.contains("bramble restore --history 1"));
        try_restore(text(dir.path()), &[]).1.failure(1, "it went back to revision");
    }
}

#[test]
fn log_continues_across_a_power_cut_that_has_lost_nothing() {
    let dir = TempDir::new().unwrap();
    let mut server = start(dir.path(), &[]);
    put_and_wait(&server, "saved");
    let last = server.client().call(&put("unsaved", "")).revision();
    server.kill();
    change_boot_id(server.data_dir());
    server.restart();
    put_and_wait(&server, "later");
    assert_eq!(entries(dir.path(), ".db.gz").len(), 1);
    let at = format!("--at={last}");
    assert_eq!(keys(&restore(text(dir.path()), &[&at]).0), "first saved unsaved");
    assert_eq!(keys(&restore(text(dir.path()), &[]).0), "first later saved unsaved");
}

#[test]
fn power_cuts_do_not_shorten_the_span() {
    let dir = TempDir::new().unwrap();
    let mut server = start(dir.path(), &["--backup-retention=3"]);
    server.client().call(&delete("first"));
    for _ in 0..5 {
        server.kill();
        change_boot_id(server.data_dir());
        server.restart();
        put_and_wait(&server, "later");
    }
    assert_eq!(keys(&restore(text(dir.path()), &["--at=2"]).0), "first");
    assert_eq!(keys(&restore(text(dir.path()), &[]).0), "later");
}

#[test]
fn early_chains_of_the_last_day_stay() {
    let dir = TempDir::new().unwrap();
    let server = start(dir.path(), &["--backup-retention=2"]);
    for _ in 0..6 {
        put_and_wait(&server, "x");
        request(&server).unwrap();
    }
    assert_eq!((entries(dir.path(), ".db.gz").len(), pieces(dir.path()).len()), (7, 6));
}

#[test]
fn system_early_chains_of_the_last_day_leave_half_of_the_space_free() {
    let Some(volume) = Volume::mount(32 << 20) else { return };
    let server = start(volume.path(), &["--backup-retention=2"]);
    let mut random = crate::support::random::Random::from_seed(1);
    server.client().call(&put("large", random.bytes(1 << 20)));
    while !server.log().contains("deleting a") {
        server.client().call(&put("x", "1"));
        request(&server).unwrap();
    }
    assert!(!server.log().contains("to make room"));
    let fulls = entries(volume.path(), ".db.gz");
    assert!(fulls.len() > 6 && text(&fulls[0]).contains("m1-000001-"), "{fulls:?}");
}

#[test]
fn truncated_file_starts_a_new_chain() {
    for (is_full_backup, is_restarted) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let mount = TempDir::new().unwrap();
        let [dir, away] = ["backups", "away"].map(|name| mount.path().join(name));
        fs::create_dir(&dir).unwrap();
        let mut server = start(&dir, &[]);
        put_and_wait(&server, "x");
        fs::rename(&dir, &away).unwrap();
        server.client().call(&put("y", "1"));
        wait_for_metric(&server, "log_failing 1");
        let path = if is_full_backup { entries(&away, ".db.gz") } else { pieces(&away) }.remove(0);
        fs::File::options()
            .write(true)
            .open(&path)
            .unwrap()
            .set_len(path.metadata().unwrap().len() - 1)
            .unwrap();
        if is_restarted {
            server.kill();
            server.restart();
        }
        fs::rename(&away, &dir).unwrap();
        put_and_wait(&server, "z");
        assert_eq!(keys(&restore(text(&dir), &[]).0), "first x y z");
    }
}

/// Changes one byte, and keeps the size.
fn flip_byte(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn scrub_replaces_a_damaged_chain() {
    let keys_dir = TempDir::new().unwrap();
    let (recipient, identity) = age_keys(keys_dir.path());
    let encrypt = format!("--backup-recipient={recipient}");
    for (flag, is_piece) in [
        (EVERY_SECOND, true),
        (EVERY_SECOND, false),
        (&encrypt, true),
        (&encrypt, false),
        ("--backup-log-interval=0", false),
    ] {
        let dir = TempDir::new().unwrap();
        let server = start(dir.path(), &["--scrub-interval=1s", flag]);
        if flag != "--backup-log-interval=0" {
            put_and_wait(&server, "x");
            put_and_wait(&server, "y");
        }
        let scrubs = || server.log().matches("scrub passed").count();
        let before = scrubs();
        until("some scrubs", || (scrubs() > before + 1).then_some(()));
        let mut fulls = entries(dir.path(), ".db.gz");
        assert_eq!(fulls.len(), 1, "an intact chain stays: {flag}");

        flip_byte(&if is_piece { pieces(dir.path()).remove(0) } else { fulls.remove(0) });
        until("a new chain", || {
            (server.log().matches("saved a backup").count() == 2).then_some(())
        });
        assert!(server.log().contains("failed verification"));
        let flags = ["--identity", text(&identity)];
        bramble(&[&["snapshot", "status", text(dir.path())], &flags[..]].concat()).success();
        assert_eq!(keys(&restore(text(dir.path()), &flags).0), keys(&server));
    }
}

#[test]
fn scrub_replaces_a_chain_whose_last_files_have_vanished() {
    let keys_dir = TempDir::new().unwrap();
    let (recipient, identity) = age_keys(keys_dir.path());
    let encrypt = format!("--backup-recipient={recipient}");
    // The number of files that remain, of the full backup and its two pieces.
    for (flag, remaining) in [(EVERY_SECOND, 2), (&encrypt, 1), (EVERY_SECOND, 0)] {
        let dir = TempDir::new().unwrap();
        let server = start(dir.path(), &["--scrub-interval=1s", flag]);
        put_and_wait(&server, "x");
        put_and_wait(&server, "y");
        let files = [entries(dir.path(), ".db.gz"), pieces(dir.path())].concat();
        for path in &files[remaining..] {
            fs::remove_file(path).unwrap();
        }
        until("a new chain", || {
            (server.log().matches("saved a backup").count() == 2).then_some(())
        });
        let restored = restore(text(dir.path()), &["--identity", text(&identity)]).0;
        assert_eq!(keys(&restored), "first x y", "{remaining} files remained");
    }
}

#[test]
fn scrub_misses_no_piece_from_before_the_start() {
    let dir = TempDir::new().unwrap();
    let mut server = start(dir.path(), &[]);
    put_and_wait(&server, "x");
    server.terminate();
    server.add_flag("--scrub-interval=2s");
    server.restart();
    wait_for_metric(&server, "unsaved_revisions 0");
    fs::remove_file(&pieces(dir.path())[0]).unwrap();
    until("a new chain", || {
        entries(dir.path(), "m1-000002").pop().filter(|path| !text(path).ends_with(".part"))
    });
    assert_eq!(keys(&restore(text(dir.path()), &[]).0), "first x");
}

#[test]
fn scrub_finds_damage_in_an_encrypted_piece_from_before_the_start() {
    let dir = TempDir::new().unwrap();
    let (recipient, identity) = age_keys(dir.path());
    let mut server = start(dir.path(), &[&format!("--backup-recipient={recipient}")]);
    put_and_wait(&server, "x");
    server.terminate();
    flip_byte(&pieces(dir.path())[0]);
    server.add_flag("--scrub-interval=1s");
    server.restart();
    until("a new chain", || {
        entries(dir.path(), "m1-000002").pop().filter(|path| text(path).ends_with(".age"))
    });
    assert_eq!(keys(&restore(text(dir.path()), &["--identity", text(&identity)]).0), "first x");
}

#[test]
fn system_full_destination_recovers_by_itself() {
    let Some(volume) = Volume::mount(32 << 20) else { return };
    let server = start(volume.path(), &[]);
    let mut random = crate::support::random::Random::from_seed(1);
    server.client().call(&put("large", Vec::from_iter((0..500_000).map(|_| random.next() as u8))));
    for _ in 0..4 {
        put_and_wait(&server, "x");
        request(&server).unwrap();
    }
    let last_good = entries(volume.path(), ".db.gz").pop().unwrap();
    volume.fill();
    server.client().call(&put("more", Vec::from_iter((0..200_000).map(|_| random.next() as u8))));
    put_and_wait(&server, "y");
    assert!(last_good.exists() && server.log().contains("to make room"));
    assert_eq!(dump(&restore(text(volume.path()), &[]).0.client()), dump(&server.client()));
}

#[test]
fn system_backup_that_is_much_smaller_than_its_estimate_fits() {
    let Some(volume) = Volume::mount(32 << 20) else { return };
    let server = start(volume.path(), &["--backup-log-interval=0"]);
    let mut random = crate::support::random::Random::from_seed(1);
    server
        .client()
        .call(&put("large", Vec::from_iter((0..1_000_000).map(|_| random.next() as u8))));
    request(&server).unwrap();
    for _ in 0..50 {
        server.client().call(&put("zeros", vec![0; 1_000_000]));
    }
    request(&server).unwrap();
    assert!(!server.log().contains("to make room"));
}

#[test]
fn leases_and_events_share_pieces_and_are_not_lost() {
    let dir = TempDir::new().unwrap();
    let mut server = start(dir.path(), &[]);
    put_and_wait(&server, "x");
    let mut renewals = 0;
    until("a piece of renewals", || {
        renewals += 1;
        server.client().call(&put("/registry/leases/a/b", renewals.to_string()));
        pieces(dir.path()).get(1).map(drop)
    });
    let time = |piece: &PathBuf| {
        text(piece).rsplit('-').nth(2).unwrap().parse::<jiff::Timestamp>().unwrap().as_second()
    };
    let times = Vec::from_iter(pieces(dir.path()).iter().map(time));
    assert!(times[1] - times[0] > 5, "a slow machine only widens this gap: {times:?}");
    server.client().call(&put("/registry/events/a/b", "1"));
    assert!(http::get(&server, "/status").body.contains("would lose nothing"));
    let expected = dump(&server.client());
    server.terminate();
    assert_eq!(dump(&restore(text(dir.path()), &[]).0.client()), expected);
}
