//! A new card's command says what it has left undone, and the status warns until that is done.

use super::site::{BOARDS, Site, THREE_BOARDS};
use super::start::{Start, set_up_servers, wipe_card};
use crate::support::wait::until;

fn warns(site: &Site, id: &str) -> bool {
    site.problems(1).iter().any(|finding| finding.id == id)
}

/// Runs `script` on a board, and returns whether its k3s has another process afterwards. Asserts that
/// the command's dry run changes nothing, and announces just that.
fn restarts_k3s(site: &Site, number: u8, script: &str) -> bool {
    let process = || site.run_on(number, "cat /run/service/k3s.pid || true").success();
    let before = process();
    let plan = site.run_on(number, &format!("{script} --dry-run")).success();
    assert_eq!(process(), before);
    site.run_on(number, &format!("{script} --yes")).success();
    let has_restarted = process() != before;
    assert_eq!(plan.contains("k3s on this board then restarts"), has_restarted, "{plan}");
    has_restarted
}

#[test]
fn system_slow_restore_restarts_k3s_unless_that_is_stopped() {
    let Some(site) = Start::BackedUp.boot() else { return };
    assert!(restarts_k3s(&site, 1, "bramble restore saved.db"));
    site.ok("echo 'restart --no-block k3s' >/run/interrupt-at");
    site.run("bramble restore saved.db --yes");
    assert_eq!(site.unfinished(1).unwrap().id, "restore-unfinished");
    assert!(restarts_k3s(&site, 1, "bramble restore saved.db"), "the interrupted run continues");
    site.ok("systemctl stop k3s");
    assert!(!restarts_k3s(&site, 1, "bramble restore saved.db"));
}

#[test]
fn system_recover_and_rejoin_restart_k3s() {
    let Some(site) = Site::boot() else { return };
    set_up_servers(&site, BOARDS);
    site.run_on(2, "systemctl stop bramble").success();
    site.eventually("! bramble put key value --command-timeout=1s");
    assert!(restarts_k3s(&site, 1, "bramble cluster recover"));
    assert!(!restarts_k3s(&site, 1, "bramble cluster recover"), "nothing is forced");
    assert!(restarts_k3s(&site, 2, "bramble cluster rejoin pi1"));
}

#[test]
fn system_slow_status_warns_of_backups_that_have_not_resumed() {
    const ENDED: &str = "off-board-backups-ended";
    let Some(site) = Start::NewCard.boot() else { return };
    site.ok("cp $(ls /mnt/usb/bramble/*.gz | tail -n 1) copy.db.gz");
    site.prints("bramble restore copy.db.gz --yes", &["they used to go to /mnt/usb/bramble"]);
    assert!(warns(&site, ENDED));

    site.ok("./k3s install");
    wipe_card(&site, 1);
    site.ok("bramble restore /mnt/usb --yes --no-resume; ./k3s install");
    assert!(!warns(&site, ENDED));

    wipe_card(&site, 1);
    site.run("mount -o remount,ro /mnt/usb; bramble restore /mnt/usb --yes")
        .failure(1, "stay on this card");
    assert!(warns(&site, ENDED) && site.unfinished(1).is_none());
    site.ok("mount -o remount,rw /mnt/usb; bramble backup /mnt/usb; ! ls /var/lib/bramble-remaining-1.*");
    assert!(!warns(&site, ENDED));
}

#[test]
fn system_restore_without_the_token_fails_once_the_store_serves() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok("echo K10new::server:other >/var/lib/rancher/k3s/server/token");
    let process = site.ok("cat /run/service/k3s.pid");
    site.run("bramble restore saved.db --yes").failure(1, "k3s will not start");
    assert_eq!(site.ok("cat /run/service/k3s.pid"), process);
    assert!(site.unfinished(1).is_none());
    site.assert_serves_all();
    site.ok("bramble restore saved.db --yes --no-files");
}

#[test]
fn system_token_that_is_not_passed_on_fails_the_command() {
    let Some(site) = Start::Switched.boot() else { return };
    let init = format!("bramble cluster init {BOARDS} --ssh --yes");
    // `k3s step` cannot take its lock.
    site.run_on(2, "mkdir /run/bramble-handover.pid").success();
    site.run(&init).failure(1, "cannot pass k3s's token");
    site.run_on(2, "rmdir /run/bramble-handover.pid; mkdir -p /etc/rancher/k3s; echo token: other >/etc/rancher/k3s/config.yaml").success();
    site.run(&init).failure(1, "another cluster's token");
    site.run_on(2, "rm /etc/rancher/k3s/config.yaml").success();
    site.prints(&init, &["token is in place on pi2"]);
}

#[test]
fn system_slow_removal_is_reported_in_ten_lines() {
    let Some(site) = Site::boot_with(THREE_BOARDS) else { return };
    set_up_servers(&site, THREE_BOARDS);
    let output = site.ok("bramble cluster remove pi3 --ssh 2>&1");
    assert!(output.lines().count() <= 10 && output.contains("pi3 is removed"), "{output}");
}

#[test]
fn system_slow_removed_board_keeps_access_only_for_a_running_server() {
    let Some(site) = Site::boot_with(THREE_BOARDS) else { return };
    set_up_servers(&site, THREE_BOARDS);
    let can_read = |number: u8, dir: &str| {
        let tls = format!("--cacert={dir}/ca.crt --cert={dir}/client.crt --key={dir}/client.key");
        let read = format!("bramble --endpoints=https://10.79.0.1:2379 {tls} get key");
        site.run_on(number, &read).code == Some(0)
    };
    let installed = "/etc/bramble-cluster";
    site.run_on(3, &format!("cp -r {installed} old")).success();
    assert!(can_read(3, "old"));
    for _ in 0..2 {
        site.ok("bramble cluster remove pi3 --ssh");
        until("the old key to be refused", || (!can_read(3, "old")).then_some(()));
        assert!(can_read(3, installed));
        site.run_on(3, "grep 10.79.0.1:2379 /etc/rancher/k3s/config.yaml.d/bramble.yaml").success();
        // The board's own list of the members may be outdated by the next run.
        site.run_on(3, &format!("sed -i s/10.79.0.1/10.79.0.9/ {installed}/boards.txt")).success();
    }

    site.run_on(3, &format!("sed -i s/10.79.0.9/10.79.0.1/ {installed}/boards.txt")).success();
    site.run_on(3, "bramble cluster rejoin --yes").failure(1, "has revoked the keys of pi3");
    let status = site.run_on(3, "bramble k3s status").success();
    assert!(status.contains("uses the cluster's other members"), "{status}");
    site.run_on(3, "bramble restore --dry-run").failure(1, "still runs with a quorum");

    // This leaves the directory as a repetition does whose first step fails.
    site.boards.sh("bramble cluster remove pi3").success();
    site.prints("bramble cluster sync --ssh", &["The removal of pi3 has not finished"]);
    assert!(can_read(3, installed));
    site.ok("bramble cluster remove pi3 --ssh");

    let stop_k3s = "echo 7 k3s.service stop running >/run/service/jobs; db=/var/lib/rancher/k3s/server/db; rm -rf $db; \
        SERVICE_RESULT=success bramble backup --refresh-files; test ! -e $db/bramble-backup.db.gz";
    assert_eq!(site.run_on(3, stop_k3s).success(), "", "the outdated store is not copied");

    site.run_on(2, "systemctl stop k3s").success();
    site.ok("bramble cluster remove pi2 --ssh");
    until("the stopped server to be refused", || (!can_read(2, installed)).then_some(()));

    site.ok("bramble cluster revoke pi3 --ssh; bramble cluster remove pi3 --ssh");
    until("the revoked server to be refused", || (!can_read(3, installed)).then_some(()));
}

#[test]
fn system_slow_rewind_advises_init_only_on_a_board_without_a_cluster() {
    const RESTORE: &str = "bramble restore /mnt/usb/old.db.gz --yes";
    let Some(site) = Start::Cluster.boot() else { return };
    site.ok(
        "bramble backup; cp $(ls /var/lib/bramble-backups/*.db.gz | tail -n 1) /mnt/usb/old.db.gz",
    );
    site.ok("bramble cluster remove pi2 --ssh");
    let output = site.ok(RESTORE);
    assert!(!output.contains("cluster init"), "{output}");
    wipe_card(&site, 1);
    site.prints(RESTORE, &[&format!("bramble cluster init {BOARDS} --ssh")]);
}
