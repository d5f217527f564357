//! `k3s switch --ssh` and `k3s leave --ssh` on servers that a playbook or their owner has changed.

use super::site::{BOARDS, Site};
use super::start::{Start, install_on_etcd};
use super::table::{LEAVE_ALL, SWITCH_ALL};

#[test]
fn system_slow_write_to_etcd_during_the_hold_is_kept() {
    let Some(mut site) = Start::Etcd.boot() else { return };
    site.on_all("bramble k3s step prepare pi?");
    site.on_all("bramble k3s step hold");
    site.ok("bramble k3s step convert");
    site.on_all("./k3s spawn");
    site.write();
    site.on_all("systemctl stop k3s");
    site.prints(SWITCH_ALL, &["Converted"]);
    site.assert_has_reached("bramble");
}

/// Takes both boards by hand to the stage `installed`, with `pi1` as the founder.
fn installed() -> Option<Site> {
    let site = Start::Etcd.boot()?;
    site.on_all("bramble k3s step prepare pi?");
    site.on_all("bramble k3s step hold");
    site.ok("bramble k3s step convert");
    site.on_all("bramble k3s step retire");
    site.on_all("bramble k3s step install");
    Some(site)
}

#[test]
fn system_write_to_bramble_during_the_hold_is_kept() {
    let Some(mut site) = installed() else { return };
    site.write();
    site.on_all("systemctl stop bramble");
    site.run_on(2, "bramble k3s step revert").failure(1, "stage is started");
    site.prints(LEAVE_ALL, &["Restoring Bramble's data"]);
    site.assert_has_reached("etcd");
}

/// Only the stopped store shows a deletion.
#[test]
fn system_slow_deletion_during_the_hold_is_not_reverted() {
    let Some(site) = installed() else { return };
    site.ok("bramble del /registry/pods/0");
    site.run_on(2, "bramble k3s step revert").failure(1, "may lack writes");
    site.ok(LEAVE_ALL);
    assert!(!site.eventually("./k3s keys").contains("/registry/pods/0"));
}

#[test]
fn system_slow_unused_cluster_is_reverted() {
    let Some(site) = installed() else { return };
    site.prints(LEAVE_ALL, &["Putting the old etcd back"]);
    site.assert_has_reached("etcd");
}

#[test]
fn system_slow_leave_cleans_up_after_uninstalled_servers() {
    let Some(site) = Start::Etcd.boot() else { return };
    site.ok(SWITCH_ALL);
    site.on_all("./k3s uninstall");
    // The leases of real API servers expire.
    site.ok("bramble del /registry/masterleases/ --prefix");
    let problems = site.problems(1);
    assert!(problems.iter().any(|finding| finding.id.starts_with("k3s-")), "{problems:?}");
    // A stopped store cannot tell whether a server on another machine uses it.
    site.on_all("systemctl stop bramble");
    site.refuses(LEAVE_ALL, 1, "systemctl start bramble");
    site.on_all("systemctl start --no-block bramble");
    site.eventually("bramble put a 1");
    site.eventually("bramble k3s leave --ssh --yes");
    site.on_all("test ! -e /etc/bramble-cluster; test -e /run/service/disabled; test -d /var/lib/bramble.old-1");

    install_on_etcd(&site);
    site.eventually("./k3s put /registry/pods/new");
    site.ok(SWITCH_ALL);
    assert_eq!(
        site.ok("bramble get /registry/pods/ --prefix --keys-only").trim(),
        "/registry/pods/new"
    );
}

#[test]
fn system_leave_refuses_a_flag_that_names_a_dead_server() {
    let Some(site) = Start::Cluster.boot() else { return };
    let url = "https://10.79.0.3:6443";
    site.on_all(&format!(
        "sed -i '/^ExecStart/s|$|--server={url}|' /etc/systemd/system/k3s.service"
    ));
    site.refuses(LEAVE_ALL, 1, url);
}

/// k3s would list Bramble's files as its own snapshots.
#[test]
fn system_slow_leave_names_the_backups_among_the_snapshots() {
    let Some(site) = Start::Etcd.boot() else { return };
    site.on_all("echo etcd-snapshot-dir: /mnt/usb >/etc/rancher/k3s/config.yaml");
    site.ok(SWITCH_ALL);
    site.prints(&format!("{LEAVE_ALL} --dry-run"), &["/mnt/usb/bramble"]);
}

#[test]
fn system_slow_directory_is_accepted_after_a_replacement() {
    let Some(site) = Start::Etcd.boot() else { return };
    site.boards.sh("bramble cluster replace pi1 --yes; cp -a bramble-cluster copy").success();
    site.boards.sh(&format!("bramble cluster init {BOARDS} --out copy")).success();
    site.ok(SWITCH_ALL);
    site.assert_has_reached("bramble");
}
