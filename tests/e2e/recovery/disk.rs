//! `bramble disk`. The disks are in memory, so each change needs `--yes`.

use super::{Board, TOKEN};
use crate::support::skipped;

#[test]
fn system_disk_moves_the_store_and_a_new_card_adopts_it() {
    let Some(board) = Board::boot() else { return };
    board.run_k3s("old");
    board.ok("mkdir /mnt/ssd; mount -t tmpfs none /mnt/ssd; bramble backup /mnt/usb");
    board.prints(
        "bramble disk /mnt/ssd --yes",
        &["Moving", "fstab does not list", "serves the store in /mnt/ssd/bramble-store"],
    );
    board.prints("bramble put a 1; bramble disk /mnt/ssd", &["already"]);
    let keys = board.keys();

    board.ok("echo ETCD_NAME=renamed >/etc/default/bramble; sed -i s/999/998/g /etc/passwd");
    board.reinstall();
    board
        .prints("bramble disk /mnt/ssd --yes", &["Adopting", "Backups resume to /mnt/usb/bramble"]);
    assert_eq!(board.keys(), keys);
    board.prints(
        &format!("cat {TOKEN}; bramble backup"),
        &["server:old", "/mnt/usb/bramble/renamed-"],
    );
    assert_eq!(
        board.ok("stat -c %u /mnt/ssd/bramble-store/member/snap/db /mnt/usb/bramble | xargs"),
        "998 998\n"
    );
    board.ok("bramble disk /var/lib/bramble --yes; umount /mnt/ssd; systemctl restart bramble");
    assert_eq!(board.keys(), keys);
}

#[test]
fn system_disk_adopts_no_store_that_its_backups_have_overtaken() {
    let Some(board) = Board::boot() else { return };
    board.ok(
        "mkdir /mnt/ssd; mount -t tmpfs none /mnt/ssd; bramble put a 1; systemctl stop bramble",
    );
    board.ok("cp -a /var/lib/bramble/. /mnt/ssd/bramble-store; systemctl start bramble");
    board.ok("bramble put b 1; bramble backup /mnt/usb");
    board.reinstall();
    board.run("bramble disk /mnt/ssd --yes").failure(1, "`sudo bramble restore /mnt/usb/bramble`");
    board.ok("log=$(ls /mnt/usb/bramble/*.db.gz | sed s/db.gz/log/); rm -rf $log; ln -s $log $log");
    board.run("bramble disk /mnt/ssd --yes").failure(1, "/mnt/usb/bramble may be later");
    board.prints("bramble disk /mnt/ssd --keep disk --dry-run", &["Adopting"]);
    board.ok("rm /mnt/usb/bramble/*.log; bramble restore /mnt/usb/bramble --yes");
    assert_eq!(board.keys(), "a b");
}

#[test]
fn system_new_card_takes_the_furthest_of_a_log_and_a_disk() {
    let Some(board) = Board::boot() else { return };
    let copy_store = "systemctl stop bramble; rm -rf /mnt/ssd/*; cp -a /var/lib/bramble/. /mnt/ssd/bramble-store";
    board.ok("mkdir /mnt/ssd; mount -t tmpfs /dev/sdx1 /mnt/ssd; bramble put a 1; bramble backup /mnt/usb");
    board.ok(&format!(
        "{copy_store}; systemctl start bramble; bramble put b 1; systemctl stop bramble"
    ));
    board.reinstall();
    board.run("bramble disk /mnt/ssd --yes").failure(1, "`sudo bramble restore /mnt/usb/bramble`");

    board.ok(&format!("bramble restore /mnt/usb --no-resume --yes; bramble put c 1; {copy_store}"));
    board.reinstall();
    board.run("bramble restore /mnt/usb --yes").failure(1, "`sudo bramble disk /mnt/ssd`");
    board.ok("bramble disk /mnt/ssd --yes");
    assert_eq!(board.keys(), "a b c");
}

#[test]
fn system_new_card_names_its_backups_after_other_settings() {
    let Some(board) = Board::boot() else { return };
    board.ok("mkdir /mnt/ssd; mount -t tmpfs /dev/sdx1 /mnt/ssd; bramble put a 1; bramble backup /mnt/usb/other");
    board.reinstall();
    for command in ["disk /mnt/ssd --yes", "backup /mnt/usb", "backup --off"] {
        board.ok(&format!("bramble {command}"));
        board.prints("bramble status -w json", &["sudo bramble restore /mnt/usb/other"]);
    }
    board.ok("touch /mnt/usb/other/earlier-name-probe");
    board.prints(
        "bramble backup /mnt/usb/other; bramble status -w json",
        &["destination has backups"],
    );
    let status = board.ok("bramble restore --yes >/dev/null; bramble status -w json");
    assert!(!status.contains("The store is empty"), "{status}");
}

#[test]
fn system_backup_of_a_new_cards_empty_store_hides_no_other() {
    let Some(board) = Board::boot() else { return };
    board.ok(
        "new-disk /mnt/ssd; bramble put a 1; bramble backup /mnt/usb; bramble disk /mnt/ssd --yes",
    );
    board.reinstall();
    board.ok("bramble put b 1; bramble put b 2; bramble del b; bramble backup /mnt/usb/other");
    board.prints("bramble status -w json", &["sudo bramble disk /mnt/ssd"]);
    board.ok("bramble disk /mnt/ssd --yes");
    assert_eq!(board.keys(), "a");
}

#[test]
fn system_new_card_takes_no_unreadable_directory_for_an_empty_one() {
    let Some(board) = Board::boot() else { return };
    board.ok("mkdir /mnt/ssd; mount -t tmpfs /dev/sdx1 /mnt/ssd; bramble put a 1; bramble backup /mnt/usb");
    board.ok("systemctl stop bramble; cp -a /var/lib/bramble/. /mnt/ssd/bramble-store");
    board.reinstall();
    board.ok("ln -s bramble /mnt/ssd/bramble; ln -s bramble-store /mnt/usb/bramble-store");
    board.run("bramble disk /mnt/ssd --yes").failure(1, "/mnt/ssd/bramble may be later");
    board.ok("rm /mnt/ssd/bramble; mv /mnt/ssd/bramble-store /mnt/ssd/away; ln -s bramble-store /mnt/ssd/bramble-store");
    board.run("bramble restore /mnt/usb --yes").failure(1, "the store on /mnt/ssd may be later");

    // Without these capabilities, root cannot list the directory, as on a share.
    let squashed = "setpriv --bounding-set=-dac_override,-dac_read_search bramble";
    board.ok("rm /mnt/*/bramble-store; mv /mnt/ssd/away /mnt/ssd/bramble-store; mkdir -m 0 /mnt/usb/lost+found");
    board.prints(&format!("{squashed} disk /mnt/ssd --dry-run"), &["Adopting", "/mnt/usb/bramble"]);
}

#[test]
fn system_slow_disk_takes_no_hung_mount_for_an_empty_one() {
    let Some(board) = Board::boot() else { return };
    if board.run("command -v ntfs-3g").code != Some(0) {
        return skipped("install ntfs-3g");
    }
    board.ok(
        "mkdir /mnt/ssd; mount -t tmpfs none /mnt/ssd; bramble put a 1; systemctl stop bramble",
    );
    board.ok("cp -a /var/lib/bramble/. /mnt/ssd/bramble-store");
    board.reinstall();
    board.ok("truncate -s 10M image; mkntfs -qFf image; mkdir /mnt/nas");
    let hang = "ntfs-3g -o no_detach image /mnt/nas >/dev/null 2>&1 & driver=$!; \
                until grep -q /mnt/nas /proc/mounts; do sleep 0.1; done; ls /mnt/nas; \
                trap \"kill -CONT $driver\" EXIT; kill -STOP $driver";
    board
        .run(&format!("{hang}; bramble disk /mnt/ssd --yes"))
        .failure(1, "/mnt/nas may be later (its mount has not responded)");
}

#[test]
fn system_disk_overwrites_no_store() {
    let Some(board) = Board::boot() else { return };
    // The disk was once mounted as the data directory.
    board.ok("bramble put a 1; bramble put b 1; systemctl stop bramble; cp -a /var/lib/bramble/. /mnt/usb; chmod 700 /mnt/usb");
    board.reinstall();
    board.ok("bramble put c 1; mkdir /mnt/small; mount -t tmpfs -o size=16k none /mnt/small; mkdir -m 700 /mnt/closed");
    let before = board.footprint();
    for (arguments, cause) in [
        ("/mnt/usb --yes", "`sudo bramble disk /mnt/usb --keep disk`"),
        ("/mnt/small", "add --yes"),
        ("/mnt/small --keep disk", "does not exist"),
        ("/mnt/small --keep both", "expected present or disk"),
        ("/mnt/absent", "Mount the disk first"),
        ("/mnt/closed", "sudo chmod o+x /mnt/closed"),
        ("/opt --dry-run", "no disk is mounted"),
        ("/root", "below /mnt"),
        ("key.txt", "not a directory"),
    ] {
        board.run(&format!("bramble disk {arguments}")).failure(1, cause);
    }
    board.prints(
        "bramble disk /mnt/usb --keep disk --dry-run",
        &["1 key at revision 2", "2 keys at revision 3"],
    );
    assert_eq!(board.footprint(), before);
    board.run("bramble disk /mnt/small --yes").failure(1, "keeps its present store");

    board.ok("bramble disk /mnt/usb --keep disk --yes");
    assert_eq!(board.keys(), "a b");
    assert!(board.revision() > 20_000_000);
    board.prints("bramble verify --data-dir /var/lib/bramble.old-1", &["1 key"]);
    board.reinstall();
    board.ok("bramble put d 1; bramble disk /mnt/usb --keep present --yes");
    assert_eq!(board.keys(), "d");
    board.prints("bramble verify --data-dir /mnt/usb/bramble-store.old-1", &["2 keys"]);
}

#[test]
fn system_missing_disk_serves_nothing_until_a_restore() {
    let Some(board) = Board::boot() else { return };
    board.ok("bramble put a 1; bramble disk /mnt/usb --yes; bramble put b 1; bramble backup; mv /etc/bramble-disk.env .");
    assert!(!board.reboot(), "lost settings must not bring the card's store back");
    board.prints("bramble status 2>&1 || true", &["sudo bramble disk /mnt/usb/bramble-store"]);
    board.ok("systemctl stop bramble; mv bramble-disk.env /etc; umount /mnt/usb");
    assert!(!board.reboot());
    board.run("bramble restore --yes").failure(1, "`sudo bramble disk /var/lib/bramble`");
    board.prints(
        "bramble disk /var/lib/bramble --yes",
        &["gives up its missing store", "Next: sudo bramble restore"],
    );
    assert!(!board.reboot());
    board.ok("bramble restore --yes; rmdir /mnt/usb");
    assert_eq!(board.keys(), "a b");
}
