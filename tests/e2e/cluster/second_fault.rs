//! With a second fault, a repair or a restart neither ends the quorum, nor splits the cluster, nor
//! erases the last good copy.

use std::fs;
use std::path::Path;

use super::repair::{
    VALUE, assert_is_refused, assert_is_replaced, assert_keeps_ids, cluster_with_value,
    falsify_value, kill_and_ruin_wal,
};
use crate::support::cluster::members::{Address, Cluster, until_slowly};
use crate::support::cluster::net::{Id, LinkConditions};
use crate::support::corruption::{corrupt_text, db_path, ruin_wal, store_files};
use crate::support::http::get;
use crate::support::requests::{key, put};
use crate::support::snapshot::Snapshot;
use crate::support::{Server, command, under_test};

/// Three members that have [`VALUE`] only in their checkpoints, as in any store of some age. The
/// state takes several chunks.
fn aged_cluster(flags: &[&str]) -> Cluster {
    let mut cluster = cluster_with_value(flags);
    cluster.call_with_retry(0, &put("large", "v".repeat(1_200_000)));
    let snapshot = Snapshot::own(cluster.server(0));
    switch_off(&mut cluster);
    for member in 0..3 {
        cluster.wipe(member);
        snapshot.restore_with(&under_test(), cluster.server(member), &[]).success();
    }
    assert_keeps_ids(&mut cluster, &[0, 1, 2]);
    cluster
}

fn switch_off(cluster: &mut Cluster) {
    cluster.running().into_iter().for_each(|member| cluster.kill(member));
}

fn corrupt_checkpoint(cluster: &Cluster, member: Id) {
    let db = db_path(cluster.server(member).data_dir());
    assert!(corrupt_text(&db, VALUE) > 0);
    // The row may be in the first pages, whose copy would repair it.
    corrupt_text(&db.with_extension("head"), VALUE);
}

fn copy(from: &Path, to: &Path) {
    command::run(Path::new("cp"), &["-aT", from.to_str().unwrap(), to.to_str().unwrap()]).success();
}

/// Exchanges the data directory of a stopped member with `other`.
fn swap_disk(cluster: &Cluster, member: Id, other: &Path) {
    let own = cluster.server(member).data_dir();
    let aside = own.with_extension("aside");
    [(own, &*aside), (other, own), (&aside, other)]
        .into_iter()
        .for_each(|(from, to)| fs::rename(from, to).unwrap());
}

fn wait_for_finding(cluster: &Cluster, member: Id, text: &str) {
    until_slowly(text, || get(cluster.server(member), "/status").body.contains(text).then_some(()));
}

#[test]
fn two_corrupt_checkpoints_heal_from_a_lagging_member() {
    let mut cluster = aged_cluster(&[]);
    cluster.kill(2);
    cluster.call_with_retry(0, &put("newer", ""));
    switch_off(&mut cluster);
    for member in [0, 1] {
        corrupt_checkpoint(&cluster, member);
        cluster.spawn(member);
        cluster
            .server(member)
            .wait_for_phase("because its checkpoint is corrupt. No peer responds");
    }
    let damaged = fs::read(db_path(cluster.server(0).data_dir())).unwrap();
    assert_keeps_ids(&mut cluster, &[2]);
    cluster.wait_converged();
    assert_eq!(cluster.call_with_retry(2, &key("newer")).count, 1);
    assert_eq!(cluster.call_with_retry(0, &key("k")).kvs[0].value, VALUE);
    assert!(
        fs::read(db_path(&cluster.server(0).data_dir().join("member/damaged"))).unwrap() == damaged
    );
    wait_for_finding(&cluster, 0, "fetched the state from a peer");
}

#[test]
fn scrub_finding_heals_while_another_member_is_off() {
    let mut cluster = aged_cluster(&["--scrub-interval=1s"]);
    cluster.kill(2);
    cluster.kill(0);
    wait_for_finding(&cluster, 1, "1 of 3 voters working");
    corrupt_checkpoint(&cluster, 1);
    until_slowly("the scrub", || {
        cluster.server(1).log().contains("postponing the repair").then_some(())
    });
    cluster.spawn(0);
    cluster.wait_exited(1);
    assert_keeps_ids(&mut cluster, &[1]);
    cluster.call_with_retry(1, &put("after", ""));
    assert_eq!(cluster.call_with_retry(1, &key("k")).kvs[0].value, VALUE);
}

#[test]
fn unmounted_wal_disk_changes_nothing() {
    let mut cluster = cluster_with_value(&[]);
    let dir = tempfile::tempdir().unwrap();
    let [disk, stale, empty] = ["disk", "stale", "empty"].map(|name| dir.path().join(name));
    cluster.terminate(2);
    fs::rename(cluster.server(2).data_dir().join("member/wal"), &disk).unwrap();
    copy(&disk, &stale);
    let mount = |cluster: &mut Cluster, dir: &Path| {
        cluster.add_flag(2, &format!("--wal-dir={}", dir.display()))
    };
    mount(&mut cluster, &disk);
    assert_keeps_ids(&mut cluster, &[2]);
    cluster.call_with_retry(2, &put("newer", ""));
    cluster.terminate(2);
    // The last is the default place, as if the flag had been forgotten.
    for dir in [&empty, &stale, &cluster.server(2).data_dir().join("member/wal")] {
        mount(&mut cluster, dir);
        assert_is_refused(&mut cluster, 2, "Mount its disk");
    }
    mount(&mut cluster, &disk);
    assert_keeps_ids(&mut cluster, &[2]);
}

#[test]
fn boot_from_an_old_card_keeps_the_current_disk_valid() {
    let mut cluster = cluster_with_value(&["--election-timeout=5000"]);
    let member = cluster.follower();
    let card = tempfile::tempdir().unwrap();
    cluster.terminate(member);
    copy(cluster.server(member).data_dir(), card.path());
    cluster.spawn(member);
    for name in ["on the disk", "on the card"] {
        // The second write shows that the leader has the acknowledgement of the first.
        [name, "again"]
            .into_iter()
            .for_each(|name| _ = cluster.call_with_retry(member, &put(name, "")));
        cluster.terminate(member);
        swap_disk(&cluster, member, card.path());
        cluster.spawn(member);
        cluster.wait_exited(member);
        assert_keeps_ids(&mut cluster, &[member]);
        assert_eq!(cluster.call_with_retry(member, &key(name)).count, 1);
    }
}

#[test]
fn clone_never_evicts_the_original() {
    let mut cluster = Cluster::at(&[(); 3].map(|()| Address::direct()), under_test(), &[]);
    cluster.terminate(2);
    let [mut intact, mut damaged] = [(); 2].map(|()| {
        let clone = Server::builder()
            .flag("--name=m3")
            .flag(format!("--initial-advertise-peer-urls={}", cluster.peer_url(2)))
            .prepare();
        copy(cluster.server(2).data_dir(), clone.data_dir());
        clone
    });
    assert_keeps_ids(&mut cluster, &[2]);
    cluster.call_with_retry(2, &put("newer", ""));
    intact.spawn();
    until_slowly("the clone to exit", || intact.has_exited().then_some(()));
    intact.kill();
    intact.spawn();
    intact.wait_for_phase("a copy of that of a member that runs elsewhere");

    cluster.terminate(2);
    ruin_wal(&damaged.data_dir().join("member/wal"));
    damaged.spawn();
    damaged.wait_for_phase("No peer has reached it");
    assert_keeps_ids(&mut cluster, &[2]);
}

#[test]
fn replaced_founder_without_its_disk_stays_down() {
    let mut cluster = Cluster::start(1);
    for _ in 0..2 {
        let member = cluster.prepare(Address::free());
        cluster.join(member, false);
    }
    cluster.wait_ready();
    kill_and_ruin_wal(&mut cluster, 0);
    assert_is_replaced(&mut cluster, 0);
    cluster.terminate(0);
    let disk = tempfile::tempdir().unwrap();
    swap_disk(&cluster, 0, disk.path());
    cluster.spawn(0);
    cluster.wait_exited(0);
    switch_off(&mut cluster);
    cluster.spawn(0);
    cluster.server(0).wait_for_phase("it has started without its data");
    swap_disk(&cluster, 0, disk.path());
    cluster.wait_exited(0);
    assert_keeps_ids(&mut cluster, &[0, 1, 2]);
}

#[test]
fn last_copy_outlasts_a_second_history_and_serves_when_that_ends() {
    let mut cluster = cluster_with_value(&["--snapshot-catchup-entries=50"]);
    (0..20).for_each(|_| _ = cluster.call_with_retry(0, &put("first history", "")));
    cluster.wait_converged();
    let term = |cluster: &Cluster| cluster.status(cluster.leader()).unwrap().raft_term;
    let old_term = term(&cluster);
    switch_off(&mut cluster);
    let disks = [1, 2].map(|member| (member, tempfile::tempdir().unwrap()));
    disks.iter().for_each(|(member, disk)| swap_disk(&cluster, *member, disk.path()));
    [1, 2].into_iter().for_each(|member| cluster.spawn(member));
    while term(&cluster) <= old_term {
        cluster.move_leader(cluster.follower());
    }
    cluster.spawn(0);
    cluster.wait_exited(0);
    let before = store_files(cluster.server(0).data_dir());

    // The leader would now send a snapshot.
    (0..150).for_each(|_| _ = cluster.call_with_retry(1, &put("second history", "")));
    cluster.spawn(0);
    wait_for_finding(&cluster, 1, "because it holds committed writes that the other members lack");
    assert!(before == store_files(cluster.server(0).data_dir()));

    [1, 2].into_iter().for_each(|member| cluster.kill(member));
    disks.iter().for_each(|(member, disk)| swap_disk(&cluster, *member, disk.path()));
    assert_keeps_ids(&mut cluster, &[1, 2]);
    assert_eq!(cluster.call_with_retry(0, &key("k")).kvs[0].value, VALUE);
}

#[test]
fn copy_of_a_wrong_member_does_not_outvote_the_right_one() {
    let mut cluster = aged_cluster(&[]);
    (0..3).for_each(|member| cluster.terminate(member));
    falsify_value(&cluster, 0);
    corrupt_checkpoint(&cluster, 2);
    assert_keeps_ids(&mut cluster, &[0, 2]);
    assert_eq!(cluster.call_with_retry(2, &key("k")).kvs[0].value, "wrong");
    cluster.add_flag(1, "--corrupt-check-time=1s");
    cluster.spawn(1);
    until_slowly("the comparison", || {
        cluster.server(1).log().contains("the members' data differs").then_some(())
    });
    assert!(!cluster.server(1).data_dir().join("member/verdict.diverged").exists());
}

#[test]
fn hashes_that_stay_incomparable_are_reported() {
    let mut cluster = cluster_with_value(&["--corrupt-check-time=1s"]);
    cluster.move_leader(0);
    cluster.isolate(2, true, true);
    [(1, 2), (2, 1)]
        .into_iter()
        .for_each(|(from, to)| cluster.set_link(from, to, LinkConditions::default()));
    cluster.call_with_retry(1, &put("unseen by m3", ""));
    let finding = "could not be compared with that of member m3";
    until_slowly("the finding", || {
        // As the leader, m2 would let m3 catch up.
        if cluster.leader() != 0 {
            cluster.move_leader(0);
            cluster.call_with_retry(1, &put("unseen by m3", ""));
        }
        get(cluster.server(1), "/status").body.contains(finding).then_some(())
    });
    cluster.heal();
    until_slowly("the end of the finding", || {
        (!get(cluster.server(1), "/status").body.contains(finding)).then_some(())
    });
}
