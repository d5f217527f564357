//! `bramble restore`, killed at every step and run again: its salvage, its revision and its files.
//! `tests/board-sim` kills the other commands.

use super::{Board, TOKEN};

/// The exit code of a shell whose command was killed.
const KILLED: Option<i32> = Some(128 + 9);

/// Calls `prepare`, kills `command` at one step and calls `check`, for every step in turn. Each
/// change to a file ends with `fsync`, and each call of `systemctl` with `wait4`.
fn kill_at_every_step(board: &Board, command: &str, prepare: impl Fn(), check: impl Fn()) {
    for call in ["fsync", "wait4"] {
        for count in 1.. {
            prepare();
            let strace = format!(
                "strace -o /dev/null -e trace={call} -e inject={call}:signal=KILL:when={count}"
            );
            let output = board.run(&format!("{strace} {command}"));
            // A `systemctl` that outlives its caller finishes first, as its job would in systemd's
            // queue.
            board.ok("while pgrep -f \"systemct[l] (stop|start|restart|daemon-reload)\"; do sleep 0.02; done");
            if output.code != KILLED {
                output.success();
                assert!(count > 3, "{command} made only {count} calls of {call}");
                break;
            }
            println!("killed at call {count} of {call}");
            check();
        }
    }
}

/// Returns a function that puts back `/var/lib` as it is now, with the service stopped.
fn save_card(board: &Board) -> impl Fn() {
    board.ok("systemctl stop bramble; cp -a /var/lib card");
    || _ = board.ok("systemctl stop bramble; rm -r /var/lib/*; cp -a card/. /var/lib")
}

#[test]
fn system_slow_killed_salvage_continues() {
    let Some(board) = Board::boot() else { return };
    board.ok("bramble put a 1; bramble backup; bramble put b 1");
    board.corrupt_wal();
    let old_files = "cat $(find /var/lib -name *.wal | xargs grep -l broken-value) | sha256sum";
    let old_hash = board.ok(old_files);
    kill_at_every_step(&board, "bramble restore --yes", save_card(&board), || {
        if board.reboot() {
            assert_eq!(board.keys(), "a b");
        }
        board.prints("bramble restore --yes", &["serves the restored store"]);
        assert_eq!(board.keys(), "a b");
        assert_eq!(board.ok(old_files), old_hash);
    });
}

#[test]
fn system_slow_killed_restore_continues() {
    let Some(board) = Board::boot() else { return };
    board.ok(&format!("mkdir -p $(dirname {TOKEN}); echo old >{TOKEN}; bramble put a 1"));
    board.ok(&format!(
        "bramble snapshot save a.db.gz --include {TOKEN}; bramble put b 1; echo new >{TOKEN}"
    ));
    kill_at_every_step(&board, "bramble restore a.db.gz --yes", save_card(&board), || {
        let served = board.reboot().then(|| board.keys());
        let expected = match served.as_deref() {
            None | Some("a b") => "a",
            // The rerun must keep what the restored store has acknowledged.
            Some("a") => {
                board.ok("bramble put c 1");
                "a c"
            }
            Some(other) => panic!("a reboot serves {other:?}"),
        };
        board.ok("bramble restore a.db.gz --yes");
        assert_eq!(board.keys(), expected);
        assert!((20_000_000..60_000_000).contains(&board.revision()));
        assert_eq!(board.ok(&format!("cat {TOKEN} {TOKEN}.before-restore-1 | xargs")), "old new\n");
        board.prints(
            "for dir in /var/lib/bramble.old-*; do bramble verify --data-dir $dir || true; done",
            &["2 keys"],
        );
    });
}

#[test]
fn system_rerun_reads_the_source_of_the_failed_restore() {
    const RESTORE: &str = "bramble restore \"/mnt/usb/a --b\" --no-resume --yes";
    let Some(board) = Board::boot() else { return };
    board.ok("bramble put a 1; bramble backup /mnt/usb; mkdir \"/mnt/usb/a --b\"; cp -a /mnt/usb/bramble \"/mnt/usb/a --b\"");
    board.ok("bramble put b 1; bramble backup");
    board.reinstall();
    board.ok("systemctl stop bramble; mount -t tmpfs -o size=4k none /var/lib/bramble");
    board.run(RESTORE).failure(1, "cannot write the new store");
    // The argument alone would now lead to these later backups, of another store.
    board.ok("touch \"/mnt/usb/a --b/other-000001-20260601T000000Z-rev9.db.gz\"");
    board.ok("mount -o remount,size=200m /var/lib/bramble");
    board.prints(RESTORE, &["Restoring: /mnt/usb/a --b/bramble/"]);
    assert_eq!(board.keys(), "a");
}

#[test]
fn system_restore_that_keeps_failing_bumps_once() {
    let Some(board) = Board::boot() else { return };
    board.ok(
        "bramble put a 1; bramble snapshot save a.db; systemctl stop bramble; mount -t tmpfs -o size=4k none /var/lib/bramble",
    );
    for _ in 0..3 {
        board.run("bramble restore a.db --yes").failure(1, "cannot write the new store");
    }
    board.ok("mount -o remount,size=200m /var/lib/bramble; bramble restore a.db --yes");
    assert!((20_000_000..40_000_000).contains(&board.revision()));
}
