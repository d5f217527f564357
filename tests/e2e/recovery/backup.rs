//! `bramble backup`: its settings, and what happens when they do not work.

use super::{Board, Boards, NODE_PASSWORD, PUBLIC_KEY, SECRET_KEY, TOKEN};
use crate::support::wait::until;

#[test]
fn system_backup_keeps_only_proven_settings() {
    let Some(board) = Board::boot() else { return };
    board.prints(
        "bramble backup /mnt/usb",
        &["is writable", "now go to /mnt/usb/bramble", "not encrypted"],
    );
    assert_eq!(
        board.ok("stat -c %u:%a /mnt/usb/bramble /etc/bramble-backup/backup.env | xargs"),
        "999:700 0:600\n"
    );
    board.ok("bramble put a 1; mkdir /mnt/full; mount -t tmpfs -o size=4k none /mnt/full; echo x >/mnt/full/file");
    board
        .run("bramble backup /mnt/full --yes")
        .failure(1, "The previous settings are back in force");

    let before = board.footprint();
    for (arguments, code, cause) in [
        ("/mnt/unmounted/bramble", 1, "/mnt/unmounted does not exist"),
        ("/root", 1, "cannot keep backups below /root"),
        ("/var/lib/bramble/backups", 1, "cannot keep backups below /var/lib/bramble"),
        ("ftp://host/dir", 1, "invalid bucket URL"),
        ("/mnt/a /mnt/b", 128, "takes one DIR"),
        ("/mnt/usb --off", 128, "--off takes no destination"),
        (&format!("--recipient {SECRET_KEY}"), 128, "--recipient"),
    ] {
        let output = board.run(&format!("bramble backup {arguments}"));
        output.failure(code, cause);
        assert!(!output.stderr.contains(SECRET_KEY));
    }
    board.prints(
        "bramble backup /mnt/usb/other --dry-run",
        &["send backups to /mnt/usb/other, with a restart"],
    );
    board.prints("bramble backup /mnt/usb; test ! -e /mnt/full/bramble", &["without a restart"]);
    board.prints("bramble backup", &["/mnt/usb/bramble/board-"]);
    assert_eq!(board.footprint(), before);
    board.run("systemctl stop bramble; bramble backup").failure(1, "it is not running");
    board.prints(
        "systemctl start bramble; umount -l /mnt; bramble backup /mnt/absent --dry-run",
        &["no disk is mounted"],
    );
}

#[test]
fn system_backup_stays_encrypted_until_told_otherwise() {
    let Some(board) = Board::boot() else { return };
    board.ok("echo ETCD_BACKUP_DIR=/mnt/usb >/etc/default/bramble; systemctl restart bramble; bramble put a 1");
    board.prints("bramble backup", &["/mnt/usb/board-"]);
    board.prints(
        &format!("bramble backup --recipient {PUBLIC_KEY}"),
        &["/mnt/usb/board-", ".db.gz.age"],
    );
    board.prints("bramble backup --off", &["are off"]);
    board.run("bramble backup").failure(1, "backups are off");
    board.prints(
        "bramble backup /var/lib/bramble-backups",
        &[".db.gz.age", "same device as the store"],
    );
    board.prints("bramble backup --no-encryption", &["not encrypted"]);
    board.ok("bramble snapshot status /var/lib/bramble-backups/*.gz");
}

#[test]
fn system_backup_follows_the_k3s_token() {
    let Some(board) = Board::boot() else { return };
    let pid = board.ok("cat /run/service/pid");
    let extract = "rm -rf out; bramble snapshot files $(ls /var/lib/bramble-backups/*.db.gz | tail -1) --extract out";
    for password in ["installed", "rotated"] {
        board.run_k3s(password);
        let compare =
            format!("{extract}; cmp {TOKEN} out{TOKEN}; cmp {NODE_PASSWORD} out{NODE_PASSWORD}");
        until("a backup with the token", || (board.run(&compare).code == Some(0)).then_some(()));
    }
    assert_eq!(
        board.ok("bramble backup --refresh-files; stat -c %a /var/lib/bramble/member.files"),
        "600\n"
    );
    // A restore holds this lock while it replaces the copy.
    board.ok("echo damaged >/var/lib/bramble/member.files");
    let refresh = "flock /run/bramble-files.lock timeout 2 bramble backup --refresh-files";
    assert_eq!(board.run(refresh).code, Some(124));
    board.ok("grep -qx damaged /var/lib/bramble/member.files; bramble backup");
    board.prints(
        &format!("rm {TOKEN}; bramble put a 1; bramble backup; {extract}; cat out{TOKEN}"),
        &["server:rotated"],
    );
    assert_eq!(board.ok("cat /run/service/pid"), pid);
}

/// Without these capabilities, root has the rights that NFS's `root_squash` leaves it.
#[test]
fn system_backup_and_restore_work_for_a_squashed_root() {
    let Some(board) = Board::boot() else { return };
    let squashed = "setpriv --bounding-set=-chown,-dac_override,-dac_read_search,-fowner bramble";
    // A server that this command starts would inherit its limits.
    board.ok("bramble backup /mnt/usb; rmdir /mnt/usb/bramble");
    board.ok(&format!("bramble put a 1; {squashed} backup /mnt/usb; bramble put b 1"));
    assert_eq!(board.ok("stat -c %u:%a /mnt/usb/bramble"), "999:700\n");
    board.reinstall();
    board.ok("chown -R 999 /mnt/usb/bramble");
    board.prints(&format!("{squashed} restore /mnt/usb/bramble/*.db.gz --dry-run"), &["1 key at"]);
    board.prints(&format!("{squashed} restore /mnt/usb --yes --no-resume"), &["Restored 2 keys"]);
    assert_eq!(board.keys(), "a b");
}

#[test]
fn system_backup_and_disk_ask_before_they_pause_a_cluster() {
    let Some(boards) = Boards::boot(3) else { return };
    boards.sh("bramble cluster init pi1 pi2 pi3 --ssh").success();
    let board = Board::with_disk(boards);
    board.ok("bramble put a 1; bramble backup /mnt/usb; bramble disk /mnt/usb --yes");
    board.prints(
        "bramble restore --history 1 --dry-run",
        &["a real run would refuse", "Restoring: /mnt/usb/bramble/pi1-"],
    );
    board.0.on(3, "systemctl stop bramble").success();
    until("a leader", || (board.run("bramble put b 1").code == Some(0)).then_some(()));
    let before = board.footprint();
    board.run("bramble backup /mnt/usb/other").failure(1, "add --yes");
    board.prints(
        "bramble disk /var/lib/bramble --dry-run",
        &["no quorum while this member restarts"],
    );
    board.ok("bramble backup; bramble backup /mnt/usb");
    assert_eq!(board.footprint(), before);
}

#[test]
fn system_subcommands_and_remote_endpoints_change_nothing() {
    let Some(board) = Board::boot() else { return };
    board.ok("bramble put a 1; bramble backup --endpoints 127.0.0.1:2379");
    let before = board.footprint();
    board.run("cd /mnt/usb; bramble backup list").failure(128, "sudo bramble snapshot list");
    board.run("cd /mnt/usb; bramble backup off").failure(128, "sudo bramble backup --off");
    board.prints("bramble snapshot list", &["board-000001"]);
    for command in ["backup", "restore --at 2 --yes", "registry ls --at 2"] {
        board
            .run(&format!("bramble {command} --endpoints 192.0.2.1:2379"))
            .failure(128, "names another machine");
    }
    assert_eq!(board.footprint(), before);
}
