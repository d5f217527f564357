//! Tests `bramble restore`'s choice of a backup, and its refusals.

use super::{Board, NODE_PASSWORD, PUBLIC_KEY, TOKEN};
use crate::e2e::cluster::setup::boards::Boards;
use crate::support::kubernetes::objects::lease_renewed_days_ago;
use crate::support::wait::DEADLINE;

#[test]
fn system_restore_changes_nothing_without_a_good_backup_and_consent() {
    let Some(board) = Board::boot() else { return };
    board.run("bramble restore --yes").failure(1, "has no usable scheduled backup");
    board.ok("bramble put a 1; bramble snapshot save good.db; head -c 9000 good.db >cut.db; bramble put b 1; bramble backup");
    let pid = board.ok("cat /run/service/pid");

    board.prints(
        "bramble restore --yes",
        &["Nothing to restore", "Not chosen: /var/lib/bramble-backups/board-"],
    );
    board.prints(
        "bramble restore good.db --dry-run",
        &["intact, 2 keys at revision 3", "1 key at revision 2, taken", "Lost: all"],
    );
    board.run("bramble restore good.db").failure(1, "add --yes");
    board.run("bramble restore cut.db --yes").failure(1, "cannot restore /root/cut.db");
    board.run("bramble restore missing.db --yes").failure(1, "missing.db");
    board.run("bramble restore *.db --yes").failure(128, "takes one FILE");
    board.run("bramble restore \"\" --yes").failure(128, "takes one FILE");
    board.run("mkdir /var/lib/bramble/stray; bramble restore good.db --yes").failure(1, "stray");
    assert_eq!(board.ok("rmdir /var/lib/bramble/stray; cat /run/service/pid"), pid);
    assert_eq!(
        board.ok("ls /var/lib /var/lib/bramble | xargs"),
        "/var/lib: bramble bramble-backups /var/lib/bramble: member\n"
    );

    board.ok("systemctl stop bramble");
    let mut outside_systemd = board.0.start("ssh pi1 'bramble --data-dir=/var/lib/bramble 2>&1'");
    assert!(outside_systemd.wait_for(DEADLINE, |log| log.contains("ready to serve")));
    board.run("bramble restore good.db --yes").failure(1, "in use by a running member");
    let keys = board.ok("bramble --endpoints=127.0.0.1:2379 get \"\" --prefix --keys-only | xargs");
    assert_eq!(keys, "a b\n");
}

#[test]
fn system_restore_of_a_disk_names_its_later_backups() {
    let Some(board) = Board::boot() else { return };
    board.ok(
        "bramble put a 1; bramble backup /mnt/usb; bramble put b 1; echo ETCD_NAME=renamed >/etc/default/bramble; mkdir /mnt/usb/all; bramble backup /mnt/usb/all/other",
    );
    board.ok("systemctl stop bramble; rm -r /var/lib/bramble/member");
    for command in ["restore /mnt/usb --yes", "snapshot status /mnt/usb", "snapshot list /mnt/usb"]
    {
        board
            .run(&format!("bramble {command}"))
            .failure(1, "two directories: /mnt/usb/all/other ends");
    }
    // Release 0.10.0 left no pointer.
    board.ok("rm /mnt/usb/bramble/*.moved");
    board.prints("bramble restore /mnt/usb/bramble --dry-run", &["Restoring: /mnt/usb/bramble/"]);
    board.ok("bramble restore /mnt/usb/all/other --yes");
    assert_eq!(board.keys(), "a b");
    board.prints(
        "sleep 1; bramble backup /mnt/usb; bramble restore /mnt/usb --yes",
        &["Nothing to restore"],
    );
}

#[test]
fn system_restore_of_an_abandoned_directory_names_the_next_destination() {
    const DEEP: &str = "/mnt/new/a/b/c/d/e/f";
    let Some(board) = Board::boot() else { return };
    board.ok(
        "new-disk /mnt/new; mkdir -p /mnt/new/a/b/c/d/e; bramble put a 1; bramble backup /mnt/usb",
    );
    board.ok(&format!(
        "bramble backup --off; bramble backup {DEEP}; bramble put b 1; bramble backup"
    ));
    board.reinstall();
    let advice = format!("`sudo bramble restore {DEEP}`");
    board.run("bramble restore /mnt/usb --yes").failure(1, &advice);

    board.ok("mv /mnt/new/a /mnt/new/away");
    board
        .run("bramble restore /mnt/usb --yes")
        .failure(1, "`sudo bramble restore /mnt/usb --at 2`");
    board.prints("bramble restore /mnt/usb --at 2 --dry-run", &["1 key at revision 2"]);
    board.ok(&format!("mv /mnt/new/away /mnt/new/a; bramble restore {DEEP} --yes"));
    assert_eq!(board.keys(), "a b");

    // After a return to the first disk, its backups need no other.
    board.ok(&format!("bramble backup /mnt/usb; bramble backup {DEEP}; bramble backup /mnt/usb"));
    board.reinstall();
    board.ok("umount /mnt/new; bramble restore /mnt/usb --yes");
    assert_eq!(board.keys(), "a b");
}

#[test]
fn system_every_reader_of_an_abandoned_directory_refuses_a_later_state() {
    const LATER: &str = "revision 3 is saved in the backups in /mnt/new/bramble";
    let Some(board) = Board::boot() else { return };
    board
        .ok("new-disk /mnt/new; bramble put a 1; bramble backup /mnt/usb; bramble backup /mnt/new");
    board.ok("bramble put b 1; bramble backup; sleep 2");
    board.prints("bramble restore /mnt/usb", &["Nothing to restore"]);
    board.reinstall();
    for command in [
        "restore /mnt/usb --yes --at 3",
        "restore /mnt/usb --yes --at 0s",
        "restore /mnt/usb --yes --history 1",
        "snapshot status /mnt/usb",
        "snapshot restore /mnt/usb --at 0s --data-dir copy",
        "registry get pods shop/web --backup /mnt/usb --at 0s",
        "registry deleted --backup /mnt/usb",
    ] {
        board.run(&format!("bramble {command}")).failure(1, LATER);
    }
    board.ok("test ! -e copy/member; bramble snapshot status /mnt/usb --at 2");
    let instead = "bramble restore /mnt/new/bramble --no-resume --at 3";
    board.run("bramble restore /mnt/usb --at 3 --no-resume --yes").failure(1, instead);
    board.ok(&format!("{instead} --yes"));
    assert_eq!(board.keys(), "a b");
}

#[test]
fn system_old_image_of_a_card_is_not_the_newest_after_a_move() {
    let Some(board) = Board::boot() else { return };
    board.ok("new-disk /mnt/new; bramble put a 1; bramble backup /mnt/usb; systemctl stop bramble");
    board.ok("cp -a /var/lib/bramble image; systemctl start bramble; bramble backup /mnt/new");
    board.ok("bramble put b 1; bramble backup; systemctl stop bramble; rm -r /var/lib/bramble/*");
    board.ok("cp -a image/. /var/lib/bramble; grep -rl /mnt/new /etc | xargs sed -i s,/mnt/new,/mnt/usb,g");
    board.ok("systemctl daemon-reload");
    board.run("bramble restore --yes").failure(1, "`sudo bramble restore /mnt/new/bramble`");
}

#[test]
fn system_old_image_of_a_disk_is_not_adopted_while_the_later_backups_are_away() {
    let Some(board) = Board::boot() else { return };
    board.ok("new-disk /mnt/new; new-disk /mnt/ssd; bramble put a 1; bramble disk /mnt/ssd --yes");
    board.ok("bramble backup /mnt/usb; systemctl stop bramble; cp -a /mnt/ssd/bramble-store /mnt/ssd/image");
    board.ok("systemctl start bramble; bramble backup /mnt/new; bramble put b 1; bramble backup");
    board.reinstall();
    board.ok("umount /mnt/new");
    board.prints("bramble disk /mnt/ssd --dry-run", &["Adopting"]);
    board.ok("cd /mnt/ssd; rm -r bramble-store; mv image bramble-store");
    board.run("bramble disk /mnt/ssd --yes").failure(1, "/mnt/new/bramble may be later");
}

/// Outside its sandbox, the service's user cannot reach the default directory.
#[test]
fn system_move_from_the_default_directory_leaves_a_pointer() {
    let Some(board) = Board::boot() else { return };
    board.ok("bramble put a 1; bramble backup; cd /var/lib; mkdir -p private; chmod 700 private");
    board.ok("cd /var/lib; mv bramble-backups private; chown 61184 private/bramble-backups; ln -s private/bramble-backups .");
    board.prints("bramble backup /mnt/usb; cat /var/lib/bramble-backups/*.moved", &["moved 1"]);
}

#[test]
fn system_pointer_precedes_the_first_backup_after_a_pause() {
    let Some(board) = Board::boot() else { return };
    board.ok("new-disk /mnt/new; bramble put a 1; bramble backup /mnt/usb; bramble backup --off");
    board.ok("mkdir /mnt/new/bramble; mount -o remount,bind,ro /mnt/new");
    board.run("bramble backup /mnt/new").failure(1, "previous settings are back");
    board.run("ls /mnt/usb/bramble/*.moved").failure(2, "No such file");

    // The command is killed once a restart would send a backup there.
    board.ok("mount -o remount,bind,rw /mnt/new");
    let kill =
        "strace -o /dev/null -P /run/systemd/system/bramble.service.d -e inject=fsync:signal=KILL";
    assert_eq!(board.run(&format!("{kill} bramble backup /mnt/new || exit")).code, Some(128 + 9));
    board.prints("cat /mnt/usb/bramble/*.moved", &["/mnt/new/bramble"]);
}

#[test]
fn system_move_without_a_pointer_stands_but_fails() {
    let Some(board) = Board::boot() else { return };
    board.ok("new-disk /mnt/new; bramble put a 1; bramble backup /mnt/usb");
    board.ok("for file in /mnt/usb/bramble/*.db.gz; do mkdir -p $file.moved/taken; done");
    board.run("bramble backup /mnt/new").failure(1, "cannot mark the backups in /mnt/usb/bramble");
    board.prints("bramble backup", &["/mnt/new/bramble/"]);
}

#[test]
fn system_removed_member_is_not_the_newest_while_the_others_are_down() {
    let Some(boards) = Boards::boot(3) else { return };
    boards.sh("bramble cluster init pi1 pi2 pi3 --ssh").success();
    boards.on(3, "bramble put a 1; bramble backup").success();
    boards.sh("bramble cluster remove pi3 --ssh --yes").success();
    boards.on(2, "bramble put b 1; bramble backup; systemctl stop bramble").success();
    boards.on(1, "systemctl stop bramble").success();
    let member = boards.on(2, "bramble restore --yes").success();
    assert!(member.contains("other members may have later writes"), "{member}");
    boards.on(3, "bramble restore --yes").failure(1, "was removed from its cluster");
    let advised = boards.on(3, "bramble restore --at 2 --dry-run").success();
    assert!(advised.contains("Restoring: /var/lib/bramble-backups/pi3-"), "{advised}");
}

#[test]
fn system_restore_never_repeats_a_revision_and_can_be_undone() {
    let Some(board) = Board::boot() else { return };
    board.ok("bramble put a 1; bramble snapshot save a.db; bramble put b 1");
    // The third time, the store that could show the revisions in use is gone.
    for before in ["", "", "systemctl stop bramble; rm -r /var/lib/bramble;"] {
        board.ok("bramble put c 1");
        let seen = board.revision();
        board.prints(
            &format!("{before} bramble restore a.db --yes"),
            &["Restored 1 key at", "restart kube-apiserver"],
        );
        assert_eq!(board.keys(), "a");
        assert!(board.revision() > seen + 1_000_000, "{seen}");
        board.run(&format!("bramble get a --rev={seen}")).failure(1, "compacted");
    }
    board.ok("bramble restore /var/lib/bramble.old-1 --yes");
    assert_eq!(board.keys(), "a b c");
    board.ok("for n in 1 2 3; do bramble verify --data-dir /var/lib/bramble.old-$n; done");
}

#[test]
fn system_restore_on_new_cards_never_repeats_a_revision() {
    let Some(board) = Board::boot() else { return };
    let lease: String =
        lease_renewed_days_ago(1).iter().map(|byte| format!("\\{byte:03o}")).collect();
    board.ok("bramble put a 1; bramble snapshot save plain.db");
    board.ok(&format!(
        "printf \"{lease}\" | bramble put /registry/leases/a/b; bramble snapshot save kubernetes.db"
    ));
    let mut seen = board.revision();
    // Only the Lease dates a copy that has lost its modification time.
    for (copy, least) in [("cp -p plain.db", 20_000_000), ("cp kubernetes.db", 31_000_000)] {
        for _ in 0..2 {
            board.reinstall();
            board.ok(&format!("{copy} copy.db; bramble restore copy.db --yes"));
            assert!(
                (seen.max(least) + 1..40_000_000).contains(&board.revision()),
                "{copy}: {seen}"
            );
            board.ok("bramble put b 1");
            seen = board.revision();
        }
    }
}

#[test]
fn system_restore_warns_of_a_wrong_clock_and_a_high_revision() {
    let Some(board) = Board::boot() else { return };
    board.ok("bramble put a 1; bramble snapshot save a.db; touch stranger-000001-20260601T000000Z-rev1798432540716661.db.gz");
    assert!(!board.ok("bramble restore a.db --dry-run").contains("Warning"));
    for (time, revision) in [("tomorrow", 20_000_002), ("1970-01-02", 40_000_002)] {
        board.prints(
            &format!("touch -d {time} a.db; bramble restore a.db --yes"),
            &["age is unknown"],
        );
        assert_eq!(board.revision(), revision);
    }
    // Release 0.3.0 has left this record.
    board.ok("echo 1798432540716661 >/var/lib/bramble-restore/revision");
    board.prints("bramble restore a.db --yes", &["--watch-cache=false"]);
    assert!(board.revision() >= 1_798_432_560_716_661);
}

#[test]
fn system_restore_and_the_restored_file_know_of_each_other() {
    let Some(board) = Board::boot() else { return };
    board.ok("bramble put a 1; bramble snapshot save a.db; systemctl stop bramble; cp -a /var/lib/bramble/member .");
    let put_back =
        "cp -r member /var/lib/bramble; touch /var/lib/bramble/restored; systemctl start bramble";
    let mut seen = 0;
    for restore in [put_back, "bramble restore a.db --yes", put_back] {
        board.ok(&format!("systemctl stop bramble; rm -r /var/lib/bramble/member; {restore}"));
        assert!(board.revision() >= seen + 20_000_000, "{restore}");
        seen = board.revision();
    }
}

#[test]
fn system_restore_takes_the_newest_good_state() {
    let Some(board) = Board::boot() else { return };
    board.ok("bramble put a 1; bramble backup; bramble put b 1; bramble backup; bramble put c 1");
    board.corrupt_wal();
    board.ok("systemctl start --no-block bramble; cp -a /var/lib/bramble-backups saved");
    board.prints(
        "bramble restore saved/*-rev2.db.gz --dry-run",
        &["a salvage of the present store is newer"],
    );
    board.prints(
        "bramble restore --yes",
        &["Present store: corrupt", "Restoring: a salvage", "\"z\""],
    );
    assert_eq!(board.keys(), "a b c");

    board.ok(
        "systemctl stop bramble; cd /var/lib/bramble/member; shred --exact -n1 snap/db* wal/*.wal",
    );
    board.ok("truncate -s -20 saved/*-rev3.db.gz");
    board
        .run("mkdir full; mount -t tmpfs -o size=4k none full; TMPDIR=full bramble restore saved --yes")
        .failure(1, "cannot inspect the store");
    board.prints(
        "bramble restore saved --yes",
        &["Present store: unreadable", "Skipping the damaged backup"],
    );
    assert_eq!(board.keys(), "a b", "the earlier backup's log reaches the damaged one");
}

#[test]
fn system_restore_offers_the_lost_store_beside_the_reinstalled_one() {
    let Some(board) = Board::boot() else { return };
    board.ok("for key in a b c d e; do bramble put $key 1; done; bramble backup /mnt/usb");
    board.reinstall();
    board.ok("for n in $(seq 9); do bramble put fresh $n; done; bramble backup /mnt/usb");
    board.ok(
        "cd /mnt/usb/bramble; for name in board-0000*.gz; do cp $name shop-${name#board-}; done",
    );
    for command in
        ["restore --yes", "snapshot restore /mnt/usb --member board", "registry ls --member board"]
    {
        board.run(&format!("bramble {command}")).failure(1, "several histories could be meant");
    }
    board.prints(
        "sleep 2; bramble restore --at 0s --dry-run",
        &["Restoring: /mnt/usb/bramble/board-01"],
    );
    board.prints(
        "bramble restore --history 1 --yes",
        &["5 keys at revision 6", "Not chosen: /mnt/usb/bramble/board-01"],
    );
    assert_eq!(board.keys(), "a b c d e");

    board.ok("echo ETCD_NAME=renamed >/etc/default/bramble");
    board.reinstall();
    board.run("bramble restore /mnt/usb --yes").failure(1, "has the backups of board, shop");
    board
        .run("bramble restore /mnt/usb --member nobody --yes")
        .failure(1, "has the backups of board, shop");
    board.ok("bramble restore /mnt/usb --member shop --yes");
    assert_eq!(board.keys(), "a b c d e");
    board.prints("bramble member list", &[", renamed, "]);
}

#[test]
fn system_restore_replays_the_wal_onto_an_encrypted_backup() {
    let Some(board) = Board::boot() else { return };
    // After a restore, the WAL does not reach back to the first write.
    board.ok("bramble put a 1; bramble snapshot save a.db; bramble restore a.db --yes");
    board.ok(&format!("bramble backup /mnt/usb --recipient {PUBLIC_KEY}; bramble put b 1; kill -9 $(cat /run/service/pid)"));
    board.ok("systemctl stop bramble; rm /var/lib/bramble/member/snap/db*");
    let phrases = ["the last backup and the present store's WAL, 2 keys", "Lost: nothing"];
    board.prints("bramble restore --identity key.txt --dry-run", &phrases);
    board.prints("bramble restore --identity key.txt --member board --dry-run", &phrases);
    board.ok("systemctl start --no-block bramble");
    board.run("bramble restore --yes").failure(1, "--identity");
    board.prints("bramble restore --identity key.txt --yes", &phrases);
    assert_eq!(board.keys(), "a b");
}

#[test]
fn system_restore_puts_back_only_kubernetes_files() {
    let Some(board) = Board::boot() else { return };
    let write = |path: &str, text: &str| {
        board.ok(&format!("mkdir -p $(dirname {path}); echo {text} >{path}"))
    };
    let pki = ["ca.crt", "apiserver.crt", "etcd/ca.key"]
        .map(|name| format!("/etc/kubernetes/pki/{name}"));
    pki.iter()
        .map(String::as_str)
        .chain([TOKEN, "/etc/cron.d/job"])
        .for_each(|path| _ = write(path, "old"));
    board.ok("echo ETCD_BACKUP_INCLUDE=/etc/cron.d/job >/etc/default/bramble; bramble put a 1");
    board.ok(&format!(
        "bramble backup /mnt/usb --recipient {PUBLIC_KEY}; rm -r /etc/cron.d /etc/default/bramble"
    ));
    board.reinstall();
    write(TOKEN, "new");

    board.run("bramble restore /mnt/usb --yes").failure(1, "--identity");
    let restore = "bramble restore /mnt/usb/bramble/board-00*.db.gz.age --identity key.txt --yes";
    board.ok(&format!("{restore} --no-files --no-resume; test ! -e /etc/kubernetes"));
    board.prints(
        restore,
        &[
            "Putting back: /etc/kubernetes/pki/apiserver.crt, /etc/kubernetes/pki/ca.crt",
            "install k3s",
        ],
    );
    assert_eq!(board.keys(), "a");
    assert_eq!(
        board.ok(&format!("cat {TOKEN} {TOKEN}.before-restore-1 {} | xargs", pki.join(" "))),
        "old new old old old\n"
    );
    assert_eq!(
        board.ok(&format!("stat -c %a {TOKEN} {} | xargs", pki.join(" "))),
        "600 644 644 600\n"
    );
    board.ok("test ! -e /etc/cron.d; grep old /var/lib/bramble-restore/files/etc/cron.d/job");

    write(&pki[1], "renewed");
    board.ok(&format!("{restore}; grep renewed {}", pki[1]));
}

#[test]
fn system_restore_moves_a_separate_wal_and_a_mounted_store() {
    let Some(board) = Board::boot() else { return };
    board
        .ok("systemctl stop bramble; mount -t tmpfs none /var/lib/bramble; echo ETCD_WAL_DIR=/var/lib/wal >/etc/default/bramble");
    board.ok(
        "systemctl start bramble; bramble put a 1; bramble snapshot save a.db; bramble put b 1",
    );
    for _ in 0..2 {
        board.prints("bramble restore a.db --yes", &["Present store: intact"]);
        assert_eq!(board.keys(), "a");
    }
    board.prints(
        "bramble verify --data-dir /var/lib/bramble/member.old-1 --wal-dir /var/lib/wal.old-1",
        &["2 keys"],
    );
}

#[test]
fn system_restore_after_a_refill_asks_which_history() {
    let Some(board) = Board::boot() else { return };
    board.run_k3s("old");
    board.ok("bramble put a 1; bramble put b 1; bramble backup /mnt/usb");
    let keys = board.keys();
    board.reinstall();
    board.run_k3s("new");
    board.ok("for n in 1 2 3 4; do bramble put fresh $n; done");

    let refused = board.run("cd /mnt; bramble restore usb --yes");
    refused.failure(1, "several histories");
    let list = refused.text();
    assert!(
        list.contains("a) The present store: 2 keys")
            && list.contains("b) History 1 of board: 3 keys at revision 4, taken 2")
    );
    for (answer, result) in
        [('a', "Nothing to restore"), ('b', "Restoring: /mnt/usb"), ('y', "none was chosen")]
    {
        board.prints(
            &format!("echo {answer} | script -qc \"bramble restore /mnt/usb --dry-run\" /dev/null"),
            &[result],
        );
    }
    board.ok(&format!("{} --yes", list.lines().last().unwrap()));
    assert_eq!(board.keys(), keys);
    board.ok(&format!(
        "grep old {TOKEN}; grep old {NODE_PASSWORD}; cd $(dirname {TOKEN}); test ! -e tls; test -d tls.before-restore-1"
    ));
    board.prints("bramble restore --yes", &["Nothing to restore"]);
    board.prints(
        &format!("bramble restore /var/lib/bramble.old-1 --yes; cat {TOKEN}"),
        &["server:new"],
    );
}

#[test]
fn system_restore_keeps_the_only_token_that_fits() {
    let Some(board) = Board::boot() else { return };
    board.run_k3s("right");
    board.ok(&format!("echo wrong >{TOKEN}; bramble snapshot save a.db.gz --include {TOKEN}"));
    board.prints("bramble restore a.db.gz --dry-run", &["does not fit"]);
    assert!(
        !board
            .ok(&format!("echo right >{TOKEN}; bramble restore a.db.gz --yes; grep right {TOKEN}"))
            .contains("Warning")
    );
}

#[test]
fn system_last_backup_of_a_purge_is_restored() {
    let Some(board) = Board::boot() else { return };
    let save = "mkdir -p last; bramble backup --save-stopped last";
    board.ok(&format!("systemctl stop bramble; {save}; rmdir last; systemctl start bramble"));
    board
        .run(&format!("bramble put a 1; bramble backup; bramble put b 1; {save}"))
        .failure(1, "running member");
    board.ok(&format!(
        "systemctl stop bramble; {save}; mv last/* /var/lib/bramble-backups; rm -r /var/lib/bramble"
    ));
    board.ok("systemctl start bramble; bramble restore --yes");
    assert_eq!(board.keys(), "a b");
}
