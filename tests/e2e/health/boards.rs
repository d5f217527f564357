//! The remedies that need the packaged service and `bramble cluster`.

use std::time::Duration;

use serde_json::Value;

use crate::e2e::cluster::setup::boards::Boards;
use crate::support::cluster::members::until_slowly;
use crate::support::wait::{DEADLINE, until_within};

const MOUNT_USB: &str = "echo bramble:x:999:999::/:/bin/false >/etc/passwd; mount -t tmpfs none /mnt; new-disk /mnt/usb";

fn status(boards: &Boards, number: u8) -> Value {
    serde_json::from_str(&boards.on(number, "bramble status -w json").success()).unwrap()
}

/// Waits for a finding on a board, whose server may be down, and returns its command.
fn remedy(boards: &Boards, number: u8, id: &str) -> String {
    until_slowly(id, || {
        let page = boards.on(number, "bramble status -w json || bramble status --check -w json");
        let status: Value = serde_json::from_slice(&page.stdout).ok()?;
        let finding = status["findings"].as_array()?.iter().find(|finding| finding["id"] == id)?;
        finding["command"].as_str().map(str::to_owned)
    })
}

/// Waits until a board has only these findings, besides the one for its tmpfs. Members reload
/// certificates once a minute.
fn expect_findings(boards: &Boards, number: u8, ids: &[&str]) {
    until_within(&format!("only {ids:?}"), 2 * DEADLINE, Duration::from_millis(200), || {
        let status = status(boards, number);
        let found = status["findings"].as_array()?.iter().map(|finding| &finding["id"]);
        found.filter(|id| *id != "store-in-memory").eq(ids).then_some(())
    });
}

#[test]
#[ignore = "soak test: make soak SUITE=health"]
fn soak_printed_commands_renew_and_replace() {
    let Some(mut boards) = Boards::boot(3) else { return };
    boards
        .sh("bramble cluster init pi1=10.79.0.1 pi2=10.79.0.2 pi3=10.79.0.3 --days 20 --ssh")
        .success();
    boards.sh(&remedy(&boards, 1, "certificate-expiry")).success();
    expect_findings(&boards, 2, &["backup-same-device"]);

    boards.destroy(3);
    let replace = remedy(&boards, 2, "member-down");
    assert_eq!(replace, "bramble cluster replace pi3 --ssh");
    boards.boot_new_card(3);
    boards.sh(&replace).success();
    (1..=3).for_each(|number| expect_findings(&boards, number, &["backup-same-device"]));
}

#[test]
fn system_printed_commands_turn_backups_on_and_move_them() {
    let Some(boards) = Boards::boot(1) else { return };
    boards.on(1, MOUNT_USB).success();
    until_slowly("the service", || {
        boards.on(1, "bramble put a b").text().contains("OK").then_some(())
    });
    boards.on(1, "bramble backup --off").success();
    boards.on(1, &remedy(&boards, 1, "backups-off")).success();
    expect_findings(&boards, 1, &["backup-same-device"]);
    boards.on(1, &remedy(&boards, 1, "backup-same-device")).success();
    expect_findings(&boards, 1, &[]);
}

#[test]
fn system_printed_commands_bring_back_a_mount_and_finish_a_restore() {
    let Some(boards) = Boards::boot(1) else { return };
    boards
        .on(1, "bramble put a b; bramble snapshot save \"my copy.db\"; systemctl stop bramble")
        .success();
    boards.on(1, "mv /var/lib/bramble ssd; mkdir /var/lib/bramble").success();
    boards.on(1, "echo /root/ssd /var/lib/bramble none bind >/etc/fstab").success();
    boards.on(1, &remedy(&boards, 1, "mount-missing")).success();
    assert_eq!(boards.on(1, "bramble get a; bramble del a").success(), "a\nb\n1\n");

    // The new store does not fit, so the restore stops halfway.
    boards
        .on(1, "systemctl stop bramble; mount -t tmpfs -o nr_inodes=4 none /var/lib/bramble")
        .success();
    boards.on(1, "bramble restore --yes \"my copy.db\"").failure(1, "no space left");
    boards.on(1, "mount -o remount,nr_inodes=1000 none /var/lib/bramble").success();
    boards
        .on(1, &format!("cd /; {}", remedy(&boards, 1, "restore-unfinished").replace('\'', "\"")))
        .success();
    assert_eq!(boards.on(1, "bramble get a").success(), "a\nb\n");
}

#[test]
fn system_printed_commands_bring_boards_into_agreement() {
    let Some(boards) = Boards::boot(2) else { return };
    boards.sh("bramble cluster init pi1=10.79.0.1 pi2=10.79.0.2 --ssh").success();
    boards
        .on(1, "grep -qz ETCD_DEFAULT_MEMBER_LOCAL_ADDR=true /proc/$(cat /run/service/pid)/environ")
        .success();
    let usual = ["backup-same-device", "no-fault-tolerance"];
    boards
        .on(1, &format!("echo {} app >>/etc/bramble-cluster/revoked.txt", "a".repeat(64)))
        .success();
    boards.on(2, "sed -i /^pi1=/d /etc/bramble-cluster/boards.txt").success();
    let sync = remedy(&boards, 2, "member-not-listed");
    (1..=2).for_each(|number| assert_eq!(remedy(&boards, number, "revocation-missed"), sync));
    boards.sh(&sync).success();
    (1..=2).for_each(|number| expect_findings(&boards, number, &usual));

    boards.readdress(&[(2, "10.79.0.22")]);
    assert_eq!(remedy(&boards, 2, "address-changed"), "bramble cluster move pi2=10.79.0.22 --ssh");
    boards.on(2, "systemctl stop bramble; systemctl start --no-block bramble").success();
    boards.sh(&remedy(&boards, 2, "address-changed")).success();
    expect_findings(&boards, 2, &usual);
}

#[test]
fn system_printed_commands_follow_the_loss_of_the_board_with_the_backups() {
    let Some(boards) = Boards::boot(2) else { return };
    (1..=2).for_each(|number| drop(boards.on(number, MOUNT_USB).success()));
    boards.sh("bramble cluster init pi1=10.79.0.1 pi2=10.79.0.2 --ssh").success();
    boards.on(2, "bramble backup /mnt/usb --yes").success();
    until_slowly("the record", || {
        (boards.on(1, "grep off_board /var/lib/bramble/member/repair.json").code == Some(0))
            .then_some(())
    });
    boards.on(2, "systemctl stop bramble").success();
    until_slowly("the loss of the leader", || (status(&boards, 1)["leader"] == "0").then_some(()));
    boards.on(1, "bramble cluster recover --yes").success();
    boards.on(1, &remedy(&boards, 1, "off-board-backups-ended")).success();
    boards
        .sh(&remedy(&boards, 1, "board-not-member").replace(" rejoin ", " rejoin --yes "))
        .success();
    expect_findings(&boards, 1, &["no-fault-tolerance"]);

    boards
        .on(2, "systemctl stop bramble; cd /var/lib/bramble; rm -r member; mkdir member.restoring")
        .success();
    assert_eq!(remedy(&boards, 2, "restore-unfinished"), "sudo bramble cluster rejoin");
}
