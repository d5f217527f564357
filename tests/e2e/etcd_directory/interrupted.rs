//! A conversion is killed before each of its syncs, links, renames and removals in turn.

use bramble::pb::etcdserverpb::DefragmentRequest;

use super::*;
use crate::support::dataset::{dump, hash};
use crate::support::interrupt::Interrupter;
use crate::support::requests::put;

const CONVERTED: &str = "converted etcd's data directory";

/// The directory of a killed etcd, and the library.
struct Rig {
    etcd: Server,
    expected: (u32, i64, i64),
    interrupter: Interrupter,
}

impl Rig {
    fn new() -> Rig {
        let mut etcd = populated("etcd", &RARE_COMMITS);
        let expected = hash(&etcd.client());
        etcd.kill();
        Rig { etcd, expected, interrupter: Interrupter::new() }
    }

    /// Converts a copy of the directory, with a kill before `step`. Returns the stopped server and
    /// its log.
    fn convert(&self, step: usize) -> (Server, String) {
        let target = Server::builder().prepare();
        copy_dir(self.etcd.data_dir(), target.data_dir());
        let log = self.interrupter.run(Server::builder(), target.data_dir(), step, CONVERTED);
        (target, log)
    }
}

#[test]
fn every_interruption_keeps_the_original_and_is_completed() {
    let rig = Rig::new();
    let original = fs::read(rig.etcd.data_dir().join("member/snap/db")).unwrap();
    let wal = |server: &Server| {
        let files = fingerprint(&server.data_dir().join("member/wal")).into_iter();
        files
            .filter(|(path, _)| path.parent().unwrap().ends_with("wal"))
            .map(|(_, stamp)| stamp)
            .collect::<Vec<_>>()
    };
    for step in 1.. {
        let (mut server, log) = rig.convert(step);
        let snap = server.data_dir().join("member/snap");
        let is_original = |name| fs::read(snap.join(name)).is_ok_and(|bytes| bytes == original);
        assert!(is_original("db") || is_original("db.etcd"), "step {step}");
        server.restart();
        assert_eq!(hash(&server.client()), rig.expected, "step {step}");
        assert!(is_original("db.etcd") && wal(&server) == wal(&rig.etcd), "step {step}");
        if log.contains(CONVERTED) {
            return assert!(step > 6, "the library missed the calls");
        }
    }
}

/// A power cut may undo whatever has not been synced, so all that the new checkpoint needs is
/// synced before its rename.
#[test]
fn commit_follows_the_syncs_and_etcd_runs_until_then() {
    let rig = Rig::new();
    let (server, log) = rig.convert(0);
    let member = format!("{}/member/", server.data_dir().display());
    let steps: Vec<String> = log
        .lines()
        .filter_map(|line| Some(line.split_once("step: ")?.1.replace(&member, "")))
        .collect();
    let commit = steps.iter().position(|step| step == "rename snap/db").unwrap();
    let orders = [
        &["sync snap/db.1.new"][..],
        &["create wal/1", "sync wal"],
        &["rename wal/1/0000000000000001.wal", "sync wal/1"],
        &["link snap/db.etcd", "sync snap"],
    ];
    for order in orders {
        let mut before = steps[..commit].iter();
        assert!(
            order.iter().all(|wanted| before.any(|step| step == wanted)),
            "{order:?} in {steps:?}"
        );
    }
    assert_eq!(steps[commit + 1], "sync snap");

    let (mut server, _) = rig.convert(commit + 1);
    server.set_binary(oracle("etcd"));
    server.restart();
    assert_eq!(hash(&server.client()), rig.expected);
    // Defragmentation replaces the file, so the link from the first attempt is outdated.
    server.client().call(&put("later", "write"));
    server.client().call(&DefragmentRequest {});
    let expected = dump(&server.client());
    server.kill();
    let snap = server.data_dir().join("member/snap");
    let original = fs::read(snap.join("db")).unwrap();
    switch(&mut server);
    assert_eq!(dump(&server.client()), expected);
    assert!(fs::read(snap.join("db.etcd")).unwrap() == original);
}
