//! The commands' diagnosis of k3s, and their advice to its owner.

use super::interrupted::interrupt;
use super::site::{BOARDS, Site};
use super::start::{Start, wipe_card};
use super::table::{BACKUP, BACKUP_ON_TRIAL, SWITCH, SWITCH_ALL};

#[test]
fn system_joining_server_is_sent_to_cluster_add() {
    let Some(site) = Start::Sqlite.boot() else { return };
    site.ok("systemctl stop k3s; rm -r /var/lib/rancher/k3s/server/*");
    site.ok("echo server: https://10.79.0.2:6443 >/etc/rancher/k3s/config.yaml");
    site.refuses(SWITCH, 1, "cluster add");
}

#[test]
fn system_preloaded_images_do_not_make_an_agent() {
    let Some(site) = Start::NewCard.boot() else { return };
    site.ok("mkdir -p /var/lib/rancher/k3s/agent/images; bramble restore /mnt/usb --yes");
    site.prints("cat /var/lib/rancher/k3s/server/token", &["server:throwaway"]);
    site.prints(SWITCH, &["install it as it was"]);
}

#[test]
fn system_new_card_is_sent_to_the_store_on_its_disk() {
    let Some(site) = Start::BackedUp.boot() else { return };
    site.ok("bramble disk /mnt/ssd --yes");
    wipe_card(&site, 1);
    site.prints("bramble k3s status", &["run: sudo bramble disk /mnt/ssd"]);
}

#[test]
fn system_slow_way_back_to_one_board_and_to_sqlite_leaves_no_false_advice() {
    let Some(site) = Start::Cluster.boot() else { return };
    site.ok("install -D k3s /var/lib/rancher/k3s/storage/pvc/photo; bramble status");
    site.run_on(2, "./k3s uninstall").success();
    site.prints("bramble cluster remove pi2 --ssh --yes", &["any local volumes on pi2 stay"]);
    site.prints(
        "bramble k3s switch --low-wear --yes; bramble k3s switch --low-wear --yes",
        &["elections stay on"],
    );
    site.ok("bramble del /registry/masterleases/10.79.0.2; bramble k3s leave --yes");
    let status = site.run("bramble status 2>&1").text();
    assert!(status.contains("Nothing is wrong") && !status.contains("critical"), "{status}");
}

#[test]
fn system_disk_after_leave_awaits_no_restore() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok("bramble disk /mnt/ssd --yes; bramble k3s leave --yes");
    for place in ["/mnt/ssd", "/var/lib/bramble"] {
        site.prints(&format!("bramble disk {place} --yes"), &["The service stays off"]);
        let status = site.run("bramble status 2>&1").text();
        assert!(status.contains("Nothing is wrong") && !status.contains("critical"), "{status}");
    }
    site.ok("bramble k3s switch --yes; test -d /var/lib/bramble/member");
    site.assert_serves_all();
}

#[test]
fn system_switch_only_mentions_low_wear() {
    let Some(site) = Start::Sqlite.boot() else { return };
    site.prints("echo y | script -qec 'bramble k3s switch' /dev/null", &["--low-wear"]);
    site.assert_has_reached("bramble");
    site.run("grep -rE 'RELAXED|lazytime|commit' /etc/systemd/system").failure(1, "");
}

#[test]
fn system_etcd_with_a_separate_wal_is_sent_to_migrate() {
    let Some(site) = Site::boot() else { return };
    site.ok("systemctl disable --now bramble; ./k3s install --cluster-init=true --etcd-arg=wal-dir=/mnt/ssd/wal");
    site.refuses(SWITCH, 1, "--from-wal-dir");
    site.ok("systemctl stop k3s");
    site.refuses(SWITCH, 1, "--from-wal-dir");
}

#[test]
fn system_growth_warns_that_low_wear_ends() {
    let Some(site) = Start::Switched.boot() else { return };
    let init = format!("bramble cluster init {BOARDS} --ssh --dry-run");
    assert!(!site.ok(&init).contains("wear"));
    site.ok(&format!("{SWITCH} --low-wear"));
    site.prints(&init, &["Warning", "wear"]);
}

#[test]
fn system_members_of_a_cluster_get_no_mount_option() {
    let grow = format!("bramble cluster init {BOARDS} --ssh --yes");
    for (start, command) in [(Start::Switched, grow.as_str()), (Start::Etcd, SWITCH_ALL)] {
        let Some(site) = start.boot() else { return };
        // `lazytime` works on this kernel.
        site.on_all(
            "echo 6.1.0-rpi7-rpi-v8 >/run/release; mount --bind /run/release /proc/sys/kernel/osrelease",
        );
        let output = site.ok(command);
        assert!(!output.contains("lazytime"), "{output}");
        site.on_all(
            "! grep -qrE 'bramble-(lazytime|commit)|RELAXED' /etc/systemd/system/bramble.service.d",
        );
    }
}

#[test]
fn system_restore_shows_the_true_revision_with_low_wear() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(&format!("{SWITCH} --low-wear; systemctl stop k3s"));
    let revision = site.ok("bramble put a 1 -w fields | sed -n 's/^.Revision. : //p'");
    site.prints(
        "bramble restore saved.db --dry-run | grep 'Present store'",
        &[&format!("at revision {}.", revision.trim())],
    );
}

#[test]
fn system_dry_run_with_two_plans_ends_once() {
    let Some(state) = interrupt(&BACKUP_ON_TRIAL) else { return };
    assert_eq!(state.site.ok(&format!("{BACKUP} --dry-run")).matches("Dry run").count(), 1);
}
