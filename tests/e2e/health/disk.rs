//! Disks that are slow, hang, forget or corrupt, and the history that survives a restart.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{
    assert_metric, expect, expect_cleared, expect_healthy, find, run_remedy_in, status, sync, text,
};
use crate::support::command::Running;
use crate::support::corruption::{change_boot_id, corrupt_text, segments};
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::requests::{key, put};
use crate::support::wait::until;
use crate::support::wall_clock::WallClock;
use crate::support::{Server, skipped, under_test};

fn start_with_clock(clock: &WallClock, data_dir: PathBuf, flag: &str) -> Server {
    let builder = Server::builder().data_dir(data_dir).flag(flag);
    clock.env().into_iter().fold(builder, |builder, (name, value)| builder.env(name, value)).start()
}

/// Makes the system call `call` of `server` misbehave as `how` says, until the result is
/// terminated.
fn inject(server: &Server, call: &str, how: &str) -> Option<Running> {
    if Command::new("strace").arg("-V").output().is_err() {
        skipped("strace is not installed");
        return None;
    }
    let mut command = Command::new("strace");
    command.args(["-f", "-o", "/dev/null", "-p", &server.pid().to_string()]);
    command.args([format!("--trace={call}"), format!("--inject={call}:{how}")]);
    Some(Running::start(command, ""))
}

#[test]
fn system_long_syncs_are_reported_until_they_are_rare() {
    let Some(slow) = SlowVolume::mount() else { return };
    let server = Server::builder().data_dir(slow.volume.path().join("data")).start();
    slow.set_flush_time(Duration::from_millis(1100));
    sync(&server, 3);
    slow.set_flush_time(Duration::ZERO);
    expect(&server, "sync-slow", "warning", "syncs took over a second");
    sync(&server, 100);
    expect_healthy(&server);
}

/// The member runs briefly on each of 16 days.
#[test]
fn system_syncs_that_slow_over_weeks_are_reported() {
    let Some((slow, clock)) = SlowVolume::mount().zip(WallClock::new()) else { return };
    let mut server = start_with_clock(&clock, slow.volume.path().join("data"), "--log-level=info");
    let mut day = 0;
    let mut run_days = |server: &mut Server, days: usize, flush_millis: u64| {
        for _ in 0..days {
            slow.set_flush_time(Duration::from_millis(flush_millis));
            sync(server, 20);
            slow.set_flush_time(Duration::ZERO);
            server.terminate();
            day += 1;
            clock.set(day);
            server.restart();
        }
    };
    run_days(&mut server, 12, 0);
    run_days(&mut server, 2, 60);
    expect(&server, "sync-trend", "warning", "over the last weeks");
    run_days(&mut server, 2, 0);
    expect_cleared(&server, "sync-trend");
}

#[test]
fn system_status_answers_while_reads_of_the_disk_hang() {
    let server = Server::start();
    sync(&server, 1);
    assert_eq!(status(&server)["keys"], 1);
    let Some(strace) = inject(&server, "statfs", "delay_enter=40s") else { return };
    expect(&server, "read-pending", "warning", "outdated");
    assert_eq!(status(&server)["keys"], 1);
    assert_metric(&server, "bramble_health_status 1");
    strace.kill();
    expect_healthy(&server);
}

#[test]
fn system_scrub_that_cannot_run_is_reported() {
    let server = Server::builder().flag("--scrub-interval=1s").start();
    let Some(strace) = inject(&server, "openat", "error=EMFILE") else { return };
    expect(&server, "scrub-failing", "warning", "could not run");
    strace.terminate();
    expect_healthy(&server);
}

#[test]
fn power_cut_is_a_note_and_then_history() {
    for flag in ["--log-level=info", "--wal-page-size=16384"] {
        let mut server = Server::builder().flag(flag).start();
        sync(&server, 1);
        server.kill();
        server.restart();
        assert!(
            find(&server, "power-cut").is_none()
                && text(&server).contains("\npower cut none recorded\n"),
            "a kill is none"
        );
        server.kill();
        change_boot_id(server.data_dir());
        server.restart();
        expect(&server, "power-cut", "note", "has recovered");
        let log = server.data_dir().join("member/repair.json");
        until("the power cut to be saved", || {
            fs::read_to_string(&log).unwrap().contains("last_power_cut").then_some(())
        });
        server.kill();
        server.restart();
        assert!(find(&server, "power-cut").is_none());
        assert!(text(&server).contains(" ago; 1 in all\n"), "{}", text(&server));
        assert_metric(&server, "bramble_power_cuts_total 1");
    }
}

#[test]
fn system_repair_and_scrub_are_remembered_under_any_clock() {
    let Some(clock) = WallClock::new() else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut server = start_with_clock(&clock, dir.path().join("data"), "--scrub-interval=1s");
    server.client().call(&put("key", "a value to damage"));
    sync(&server, 3);
    let segments = segments(&server.data_dir().join("member/wal"));
    assert!(
        segments.iter().map(|segment| corrupt_text(segment, "a value to damage")).sum::<usize>()
            > 0
    );
    expect(&server, "corruption-repaired", "warning", "If it happens again, replace the disk");
    server.terminate();
    server.add_flag("--scrub-interval=0");
    clock.set(3);
    server.restart();
    expect(&server, "corruption-repaired", "note", "corrupt data was repaired");
    let page = text(&server);
    assert!(
        page.contains("\nintegrity corruption found 3 days ago (wrote a checkpoint")
            && page.contains("last passed 3 days ago"),
        "{page}"
    );
    for days in [40, -400, -19_999] {
        clock.set(days);
        assert!(
            find(&server, "corruption-repaired").is_none()
                && status(&server)["health"] == "healthy",
            "{days}"
        );
    }
    assert!(text(&server).contains("last passed at an unknown time"));
}

/// Expects the finding and the log line for a store in `volatile`, and follows the advice.
fn move_store_to_a_disk(volatile: &Path, id: &str, part: &str) {
    let server = Server::builder().data_dir(volatile.join("data")).start();
    sync(&server, 1);
    assert!(
        server.log().lines().any(|line| line.contains("warn") && line.contains(part)),
        "{}",
        server.log()
    );
    let dir = tempfile::tempdir().unwrap();
    run_remedy_in(dir.path(), &server, &expect(&server, id, "warning", part));
    let mut moved = Server::builder().prepare();
    let mut restore = Command::new(under_test());
    restore
        .args(["snapshot", "restore", "bramble.db", "--data-dir"])
        .arg(moved.data_dir())
        .current_dir(dir.path());
    restore.args(moved.restore_flags());
    Running::start(restore, "").finish().success();
    moved.restart();
    assert_eq!(moved.client().call(&key("key")).count, 1);
    assert_eq!(status(&moved)["health"], "healthy");
}

#[test]
fn store_in_memory_is_moved_to_a_disk() {
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    move_store_to_a_disk(memory.path(), "store-in-memory", "a reboot loses it");
    let server =
        Server::builder().flag(format!("--wal-dir={}/wal", memory.path().display())).start();
    expect(&server, "store-in-memory", "warning", "/wal is in memory");
}

/// As on Raspberry Pi OS, the upper layer is in memory.
#[test]
fn system_store_on_an_overlay_is_moved_to_a_disk() {
    struct Mount(PathBuf);
    impl Drop for Mount {
        fn drop(&mut self) {
            let _ = Command::new("umount").arg("-l").arg(&self.0).status();
        }
    }
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    ["lower", "upper", "work", "root"]
        .iter()
        .for_each(|name| fs::create_dir(memory.path().join(name)).unwrap());
    let options = "lowerdir=lower,upperdir=upper,workdir=work";
    let mounted = Command::new("mount")
        .args(["-t", "overlay", "-o", options, "overlay", "root"])
        .current_dir(&memory)
        .output();
    if !mounted.is_ok_and(|output| output.status.success()) {
        return skipped("cannot mount an overlay");
    }
    let root = Mount(memory.path().join("root"));
    move_store_to_a_disk(&root.0, "store-on-overlay", "on an overlay file system");
}
