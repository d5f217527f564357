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
