//! `bramble backup`: its settings, and what happens when they do not work.

use super::{Board, PUBLIC_KEY, SECRET_KEY, TOKEN};

#[test]
fn system_backup_keeps_only_proven_settings() {
    let Some(board) = Board::boot() else { return };
    board.prints("bramble backup /mnt/usb", &["is writable", "now go to /mnt/usb/bramble", "not encrypted"]);
    assert_eq!(board.ok("stat -c %u:%a /mnt/usb/bramble /etc/bramble-backup/backup.env | xargs"), "999:700 0:600\n");
    board.ok("bramble put a 1; mkdir /mnt/full; mount -t tmpfs -o size=4k none /mnt/full; echo x >/mnt/full/file");
    board.run("bramble backup /mnt/full").failure(1, "The previous settings are back in force");

    let pid = board.ok("cat /run/service/pid");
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
    board.prints("bramble backup", &["/mnt/usb/bramble/board-"]);
    assert_eq!(board.ok("cat /run/service/pid"), pid);
    board.run("systemctl stop bramble; bramble backup").failure(1, "it is not running");
}

#[test]
fn system_backup_stays_encrypted_until_told_otherwise() {
    let Some(board) = Board::boot() else { return };
    board.ok("echo ETCD_BACKUP_DIR=/mnt/usb >/etc/default/bramble; systemctl restart bramble; bramble put a 1");
    board.prints("bramble backup", &["/mnt/usb/board-"]);
    board.prints(&format!("bramble backup --recipient {PUBLIC_KEY}"), &["/mnt/usb/board-", ".db.gz.age"]);
    board.prints("bramble backup --off", &["are off"]);
    board.run("bramble backup").failure(1, "backups are off");
    board.prints("bramble backup /var/lib/bramble-backups", &[".db.gz.age", "same device as the store"]);
    board.prints("bramble backup --no-encryption", &["not encrypted"]);
    board.ok("bramble snapshot status /var/lib/bramble-backups/*.gz");
}

#[test]
fn system_backup_follows_the_k3s_token() {
    let Some(board) = Board::boot() else { return };
    board.prints("bramble put a 1; bramble backup /mnt/usb", &["No k3s token"]);
    for token in ["installed", "rotated"] {
        board.prints(&format!("mkdir -p $(dirname {TOKEN}); echo {token} >{TOKEN}; bramble backup"), &["files have changed"]);
        board.ok(&format!(
            "bramble snapshot files $(ls /mnt/usb/bramble/* | tail -1) --extract {token}; cmp {TOKEN} {token}{TOKEN}"
        ));
    }
    assert!(!board.ok("bramble backup").contains("Restarting"));
    board.ok(&format!("rm {TOKEN}; systemctl restart bramble"));
    assert_eq!(board.keys(), "a");
}
