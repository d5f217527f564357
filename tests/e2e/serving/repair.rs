//! A single member repairs itself whenever that loses nothing, at startup and while it runs.

use std::fs;
use std::os::unix::fs::FileExt;

use bramble::pb::etcdserverpb::{CompactionRequest, DefragmentRequest};

use crate::support::corruption::{corrupt_text, db_path, ruin, segments, store_files};
use crate::support::http::get;
use crate::support::requests::{key, put};
use crate::support::snapshot::Snapshot;
use crate::support::volume::Volume;
use crate::support::wait::until;
use crate::support::{Server, under_test};

const KEYS: usize = 20;

fn value(n: usize) -> String {
    format!("value number {n:03} {}", "v".repeat(500))
}

/// Writes the keys, with a checkpoint after every five.
fn fill(server: &Server) {
    let client = server.client();
    for n in 0..KEYS {
        let revision = client.call(&put(format!("key{n}"), value(n))).header.unwrap().revision;
        if n % 5 == 0 {
            client.call(&CompactionRequest { revision, physical: true });
        }
    }
}

/// A running member whose WAL, as after a day, does not reach back to the first write.
fn restored_member() -> Server {
    let source = Server::start();
    // A small checkpoint would fit into `db.head`, and could be rebuilt from that alone.
    source.client().call(&put("restored", "only in the checkpoint".repeat(1000)));
    let mut server = Server::builder().prepare();
    Snapshot::own(&source).restore_with(&under_test(), &server, &[]).success();
    server.restart();
    fill(&server);
    server
}

#[track_caller]
fn assert_has_all_keys(server: &Server) {
    (0..KEYS).for_each(|n| {
        assert_eq!(server.client().call(&key(format!("key{n}"))).kvs[0].value, value(n))
    });
}

fn wait_for_repair(server: &Server, repair: &str) {
    until(repair, || get(server, "/status").body.contains(repair).then_some(()));
}

fn corrupt_wal_entry(server: &Server, n: usize) {
    let segments = segments(&server.data_dir().join("member/wal"));
    assert!(segments.iter().map(|segment| corrupt_text(segment, &value(n))).sum::<usize>() > 0);
}

#[test]
fn lost_meta_pages_and_covered_wal_entries_are_repaired_at_startup() {
    let mut server = restored_member();
    let revision = server.client().call(&key("k")).header.unwrap().revision;
    let overwrite = |server: &Server, at, len| {
        let file = fs::File::options().write(true).open(db_path(server.data_dir())).unwrap();
        file.write_all_at(&vec![0xff; len], at).unwrap();
    };
    let page = rustix::param::page_size();
    let damages: [&dyn Fn(&Server); 4] = [
        &|server| overwrite(server, 0, page),
        &|server| overwrite(server, page as u64, page),
        &|server| overwrite(server, 0, 16 << 10),
        &|server| corrupt_wal_entry(server, 2),
    ];
    for (count, damage) in (1..).zip(damages) {
        server.kill();
        damage(&server);
        server.restart();
        assert_has_all_keys(&server);
        let response = server.client().call(&key("restored"));
        assert_eq!(
            (response.count, response.header.unwrap().revision),
            (1, revision),
            "damage {count}"
        );
        assert!(
            get(&server, "/status").body.contains("corrupt data was repaired"),
            "damage {count}"
        );
    }
}

#[test]
fn member_never_goes_back_in_time() {
    let mut server = restored_member();
    server.kill();
    ruin(&db_path(server.data_dir()));
    let before = store_files(server.data_dir());
    assert!(refusal(&mut server).contains("run `bramble verify --data-dir /"), "{}", server.log());
    assert!(store_files(server.data_dir()) == before);
}

/// Starts a member that is to exit, and returns its last line.
fn refusal(server: &mut Server) -> String {
    server.spawn();
    until("the server to exit", || server.has_exited().then_some(()));
    server.kill();
    server.log().lines().last().unwrap().to_owned()
}

#[test]
fn erased_checkpoint_is_reported_and_never_starts_empty() {
    let mut server = Server::start();
    fill(&server);
    server.kill();
    fs::write(db_path(server.data_dir()), [0; 8192]).unwrap();
    server.restart();
    assert_has_all_keys(&server);
    wait_for_repair(&server, "replayed the WAL from its first entry");
    server.terminate();

    let member = server.data_dir().join("member");
    let signs = ["repair.json", "boot", "snap/db.head"]
        .map(|name| (name, fs::read(member.join(name)).unwrap()));
    for (name, contents) in signs.into_iter().chain([("snap/db", vec![0; 1 << 20])]) {
        fs::remove_dir_all(&member).and_then(|()| fs::create_dir_all(member.join("snap"))).unwrap();
        fs::write(member.join(name), contents).unwrap();
        assert!(refusal(&mut server).contains("holds no WAL"), "{name}");
    }
}

#[test]
fn failed_repair_is_repeated_only_after_a_change() {
    let mut server = restored_member();
    server.kill();
    let db = db_path(server.data_dir());
    let mut repairable = fs::read(&db).unwrap();
    repairable[..4096].fill(0);
    ruin(&db);
    let attempts = |server: &Server| server.log().matches("rebuilding the checkpoint").count();
    (0..3).for_each(|_| assert!(refusal(&mut server).contains("Restore a backup")));
    assert_eq!(attempts(&server), 1);
    fs::write(&db, repairable).unwrap();
    server.restart();
    assert_has_all_keys(&server);
}

#[test]
fn system_repair_names_the_space_that_it_lacks() {
    let Some(volume) = Volume::mount(64 << 20) else { return };
    let mut server = Server::builder().data_dir(volume.path().join("data")).prepare();
    let source = Server::start();
    fill(&source);
    (0..4).for_each(|n| _ = source.client().call(&put(format!("large{n}"), "v".repeat(1 << 20))));
    Snapshot::own(&source).restore_with(&under_test(), &server, &[]).success();
    server.restart();
    server.terminate();
    fs::File::options()
        .write(true)
        .open(db_path(server.data_dir()))
        .unwrap()
        .write_all_at(&[0; 4096], 0)
        .unwrap();
    let filler = volume.path().join("filler");
    fs::write(
        &filler,
        vec![
            1;
            bramble_core::host::free_bytes(&volume.path().join("data")).unwrap() as usize
                - (1 << 20)
        ],
    )
    .unwrap();
    let message = refusal(&mut server);
    assert!(
        message.contains("MB of disk space") && !message.contains("Restore a backup"),
        "{message}"
    );
    fs::remove_file(filler).unwrap();
    server.restart();
    assert_has_all_keys(&server);
}

#[test]
fn scrub_repairs_the_wal_while_serving() {
    let mut server = Server::builder().flag("--scrub-interval=1s").start();
    (0..KEYS).for_each(|n| drop(server.client().call(&put(format!("key{n}"), value(n)))));
    corrupt_wal_entry(&server, 7);
    wait_for_repair(&server, "wrote a checkpoint that replaces the corrupt part of the WAL");
    assert!(get(&server, "/metrics").body.contains("\nbramble_corruptions_total 1\n"));
    server.kill();
    server.add_flag("--on-corruption=stop");
    server.restart();
    assert_has_all_keys(&server);
}

#[test]
fn scrub_stops_the_member_if_asked_to_and_loses_nothing() {
    let mut server =
        Server::builder().flag("--scrub-interval=1s").flag("--on-corruption=stop").start();
    (0..KEYS).for_each(|n| drop(server.client().call(&put(format!("key{n}"), value(n)))));
    corrupt_wal_entry(&server, 7);
    until("the server to exit", || server.has_exited().then_some(()));
    server.kill();
    assert!(
        server.log().lines().last().unwrap().contains("is corrupt at byte"),
        "{}",
        server.log()
    );
    server.restart();
    assert_has_all_keys(&server);
}

/// The image behind the volume changes, and the volume's page cache keeps the good copy.
#[test]
fn system_scrub_reads_the_device_and_rewrites_the_checkpoint_from_memory() {
    let Some(volume) = Volume::mount(64 << 20) else { return };
    let mut server =
        Server::builder().data_dir(volume.path().join("data")).flag("--scrub-interval=1s").start();
    fill(&server);
    server.client().call(&DefragmentRequest {});
    let passes = |server: &Server| server.log().matches("scrub passed").count();
    let idle_from = passes(&server) + 1;
    until("a scrub", || (passes(&server) >= idle_from).then_some(()));
    let before = volume.settle();
    until("two more scrubs", || (passes(&server) >= idle_from + 2).then_some(()));
    assert_eq!((volume.written() - before).bytes, 0, "a scrub writes nothing");

    assert!(corrupt_text(&volume.image(), &value(7)[..30]) > 0);
    wait_for_repair(&server, "rewrote the checkpoint from memory");
    server.kill();
    let db = fs::File::open(db_path(server.data_dir())).unwrap();
    rustix::fs::fadvise(&db, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    server.add_flag("--on-corruption=stop");
    server.restart();
    assert_has_all_keys(&server);
}
