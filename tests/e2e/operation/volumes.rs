//! The nightly backup of the volumes, with the real restic. The manual's test runs its units.

use super::site::Site;
use super::start::{Start, wipe_card};
use crate::support::skipped;

const PHOTO: &str = "/var/lib/rancher/k3s/storage/pvc-1_shop_data/photo";
const PASSWORD: &str = "/etc/rancher/k3s/restic-password";
const SETTINGS: &str = "/etc/rancher/k3s/restic.env";
const RUN: &str = "bramble backup --volumes";
const WANTS: &str = "/etc/systemd/system/timers.target.wants";

pub fn has_restic(site: &Site) -> bool {
    let is_installed = site.run("command -v restic").code == Some(0);
    if !is_installed {
        skipped("install restic");
    }
    is_installed
}

fn boot() -> Option<Site> {
    let site = Start::Switched.boot().filter(has_restic)?;
    site.ok(&format!("install -D k3s {PHOTO}"));
    Some(site)
}

/// Restores a new card, and brings the files back with the printed line.
pub fn restore_with_files(site: &Site) {
    let output = site.ok("bramble restore /mnt/usb --yes");
    let (_, line) = output
        .lines()
        .find(|line| line.contains("The files of its volumes"))
        .unwrap()
        .split_once("Run: ")
        .unwrap();
    assert!(site.run("bramble k3s status").text().contains(line));
    site.ok(&line.replace("sudo apt install restic", ":"));
}

fn assert_files_return(site: &Site) {
    wipe_card(site, 1);
    restore_with_files(site);
    site.ok(&format!("cmp k3s {PHOTO}; ./k3s install"));
}

#[test]
fn system_volumes_return_from_the_backup_disk_or_a_named_repository() {
    let Some(site) = boot() else { return };
    site.run(RUN).failure(1, "go to no disk");
    site.prints(
        &format!("bramble backup /mnt/usb; {RUN}"),
        &["Created /etc/rancher/k3s/restic-password"],
    );
    assert_files_return(&site);

    site.ok(&format!("mv {PASSWORD} kept"));
    site.run(RUN).failure(1, "put its password in");
    site.ok(&format!("test ! -e {PASSWORD}; mv kept {PASSWORD}; rm -r /mnt/usb/volumes"));
    site.ok(&format!("echo RESTIC_REPOSITORY=/mnt/ssd/restic >{SETTINGS}; bramble backup; set -a; . {SETTINGS}; {RUN}"));
    assert_files_return(&site);

    site.ok("rm -r /var/lib/rancher/k3s/storage; ln -s /mnt/gone /var/lib/rancher/k3s/storage");
    site.run(RUN).failure(1, "mount its disk");
}

#[test]
fn system_status_warns_of_a_failed_or_old_run_of_an_enabled_timer() {
    let Some(site) = boot() else { return };
    let warns = |script: &str| {
        site.ok(script);
        site.run("bramble k3s status").text().contains("warning")
    };
    for unit in ["bramble-volumes", "volume-backup"] {
        let link = format!("{WANTS}/{unit}.timer");
        assert!(!warns(&format!(
            "mkdir -p {WANTS} /var/lib/bramble-volumes; echo exit-code >/var/lib/bramble-volumes/result"
        )));
        assert!(warns(&format!("ln -s timer {link}")));
        assert!(
            site.problems(1)
                .iter()
                .any(|finding| finding.command == format!("sudo systemctl start {unit}"))
        );
        assert!(!warns("echo success >/var/lib/bramble-volumes/result"));
        assert!(warns(&format!(
            "touch -h -d '49 hours ago' {link} /var/lib/bramble-volumes/result"
        )));
        assert!(!warns(&format!("rm {link}")));
    }
}
