//! The backup log in `bramble backup` and `bramble restore`, and restores that lose nothing.

use super::{Board, PUBLIC_KEY};
use crate::support::wait::until;

/// A board with the key `a` in a full backup, which sends its changes every second.
fn board_with_log(flags: &str) -> Option<Board> {
    let board = Board::boot()?;
    board.ok("bramble put a 1; echo ETCD_BACKUP_LOG_INTERVAL=1s >/etc/default/bramble");
    board.prints(&format!("bramble backup /mnt/usb {flags}"), &["every 1s"]);
    Some(board)
}

/// Runs `script`, and waits for the piece with its changes. Returns that piece's path.
fn send(board: &Board, script: &str) -> String {
    board.ok(script);
    let find =
        format!("find /mnt/usb -path \"*.log/*-rev{}-*\" ! -name \"*.part\"", board.revision());
    until("the piece", || board.run(&find).text().lines().next().map(str::to_owned))
}

#[test]
fn system_every_destination_gets_the_log() {
    let Some(board) = Board::boot() else { return };
    board
        .prints("bramble put a 1; bramble backup /mnt/usb/own", &["Changes are sent every 10s.\n"]);
    send(&board, "bramble put b 1; systemctl restart bramble");
    board.prints(
        "sed -i s/999/998/g /etc/passwd; bramble backup /mnt/usb/own",
        &["now go to /mnt/usb/own."],
    );
    assert_eq!(
        board.ok(
            "stat -c %u /mnt/usb/own/board-000001*.log/. /mnt/usb/own/board-000001*.log/* | uniq"
        ),
        "998\n"
    );
    board.prints("bramble backup /var/lib/bramble-backups", &["Changes are sent every 120s.\n"]);
    board.ok("bramble put c 1; systemctl restart bramble; ls /var/lib/bramble-backups/*.log/*.gz");
}

#[test]
fn system_restore_replays_the_log_up_to_a_missing_piece() {
    let Some(board) = board_with_log(&format!("--recipient {PUBLIC_KEY}")) else { return };
    let pieces = ["b", "c", "d"].map(|key| send(&board, &format!("bramble put {key} 1")));
    board.ok("kill -9 $(cat /run/service/pid)");
    board.reinstall();
    let restore = "bramble restore /mnt/usb --identity key.txt";
    board.prints(
        &format!("mv {} piece; {restore} --dry-run", pieces[1]),
        &["2 keys at revision 3", "is missing"],
    );
    board.prints(
        &format!("mv piece {}; {restore} --yes", pieces[1]),
        &["and its log, 4 keys at revision 5"],
    );
    assert_eq!(board.keys(), "a b c d");

    send(&board, "bramble put e 1");
    board.reinstall();
    board.ok(&format!("{restore} --yes"));
    assert_eq!(board.keys(), "a b c d e");
}

#[test]
fn system_restore_at_a_moment_undoes_a_deletion() {
    let Some(board) = board_with_log("") else { return };
    send(&board, "bramble put b 1; bramble put c 1");
    // Names have whole seconds.
    let time = board.ok("sleep 1; date -u +%FT%TZ");
    send(&board, "bramble del a z");
    let before = board.footprint();
    board.prints("bramble restore --yes", &["Nothing to restore"]);
    board.run("bramble restore --at 24h --yes").failure(1, "no backup reaches back");
    board.run("bramble restore --at noon --yes").failure(128, "expected a revision");
    board
        .run("bramble restore /var/lib/bramble --at 3 --yes")
        .failure(128, "needs scheduled backups");
    board.prints("bramble restore --at 99 --dry-run", &["lack revision 99"]);
    board.prints(
        "bramble restore /mnt/usb/bramble/*.db.gz --dry-run",
        &["1 key at revision 2", "add --at 5"],
    );
    board.prints(
        "bramble restore /mnt/usb/bramble/*.db.gz --at 4 --dry-run",
        &["3 keys at revision 4"],
    );
    assert_eq!(board.footprint(), before);
    for (at, keys) in [("3", "a b"), (time.trim(), "a b c")] {
        let seen = board.revision();
        board.ok(&format!("bramble restore --at {at} --yes"));
        assert_eq!(board.keys(), keys);
        assert!(board.revision() > seen);
    }
}

#[test]
fn system_rewind_warns_if_the_log_is_not_sent_in_time() {
    const REWIND: &str = "bramble restore --at 2 --dry-run";
    const WARNING: &str = "the backups may lack the last two minutes";
    let Some(board) = board_with_log("") else { return };
    assert!(!board.ok(REWIND).contains(WARNING));
    board.prints(
        &format!(
            "trap \"fsfreeze -u /mnt/usb\" EXIT; fsfreeze -f /mnt/usb; bramble put b 1; {REWIND}"
        ),
        &[WARNING],
    );
}
