//! A new card's command says what it has left undone, and the status warns until that is done.

use super::site::{BOARDS, Site, THREE_BOARDS};
use super::start::{Start, set_up_servers, wipe_card};

fn warns(site: &Site, id: &str) -> bool {
    site.problems(1).iter().any(|finding| finding.id == id)
}

#[test]
fn system_status_asks_for_k3s_restart_until_it_is_seen_or_given_up() {
    let Some(site) = Start::BackedUp.boot() else { return };
    for end in ["systemctl restart k3s", "rm /var/lib/bramble-remaining-1.k3s-restart"] {
        site.ok("bramble restore saved.db --yes; systemctl restart bramble");
        assert!(warns(&site, "k3s-restart"));
        site.ok(end);
        assert!(!warns(&site, "k3s-restart"));
    }
    site.ok("systemctl stop k3s; bramble restore saved.db --yes; systemctl start k3s");
    assert!(!warns(&site, "k3s-restart"));
}

#[test]
fn system_status_warns_of_backups_that_have_not_resumed() {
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
    site.run("bramble restore saved.db --yes").failure(1, "k3s will not start");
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
fn system_removal_is_reported_in_eight_lines() {
    let Some(site) = Site::boot_with(THREE_BOARDS) else { return };
    set_up_servers(&site, THREE_BOARDS);
    let output = site.ok("bramble cluster remove pi3 --ssh 2>&1");
    assert!(output.lines().count() <= 8 && output.contains("pi3 is removed"), "{output}");
}
