//! `bramble restore` on a new card: the backups resume, and the operator chooses between histories.

use super::{Board, NODE_PASSWORD, PUBLIC_KEY, TOKEN};

#[test]
fn system_new_card_is_one_command() {
    let Some(board) = Board::boot() else { return };
    board.run_k3s("old");
    board.ok(&format!("bramble backup /mnt/usb --recipient {PUBLIC_KEY}"));
    board.ok("echo ETCD_NAME=renamed >/etc/default/bramble; sed -i s/999/998/g /etc/passwd");
    board.reinstall();
    let restore = "bramble restore /mnt/usb --identity key.txt";
    let before = board.footprint();
    board.prints(
        &format!("{restore} --dry-run --no-files"),
        &["token is missing or does not fit", "Backups will resume"],
    );
    assert!(!board.ok(&format!("{restore} --dry-run --no-resume")).contains("resume"));
    assert_eq!(board.footprint(), before);

    assert!(!board.ok(&format!("{restore} --yes")).contains("Warning"));
    assert_eq!(
        board.ok(&format!("cat {NODE_PASSWORD}; stat -c %u /mnt/usb/bramble")),
        "old\n998\n"
    );
    board.prints(
        "bramble snapshot files /mnt/usb/bramble/renamed-*.db.gz.age --identity key.txt",
        &[TOKEN, NODE_PASSWORD],
    );
    assert!(board.reboot());
    board.prints("bramble backup", &["/mnt/usb/bramble/renamed-"]);
}

#[test]
fn system_second_new_card_gets_the_writes_made_under_another_name() {
    let Some(board) = Board::boot() else { return };
    board.run_k3s("old");
    board.ok("bramble backup /mnt/usb");
    for key in ["first", "second"] {
        let keys = board.keys();
        board.ok("echo ETCD_NAME=raspberrypi >/etc/default/bramble");
        board.reinstall();
        board.ok("bramble restore /mnt/usb --yes; : >/etc/default/bramble");
        assert_eq!(board.keys(), keys);
        assert!(board.reboot());
        board.ok(&format!("bramble put {key} 1; bramble backup"));
        board.prints("bramble snapshot files /mnt/usb", &[TOKEN]);
    }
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
