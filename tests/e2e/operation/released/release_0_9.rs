//! Fixtures of release 26275405: a server's description, the settings of a switch, the records of
//! unfinished commands and of remaining steps, and the tagged snapshots of the volumes.

use super::{
    assert_serves_the_key, check_description, check_killed, insert_card, start_servers, unpack,
};
use crate::e2e::operation::site::Site;
use crate::e2e::operation::table::{self, Row};
use crate::e2e::operation::volumes::{RESTIC, RESTORE, RUN, has_restic};

const DESCRIBED: &str = "26275405-described-backup";
/// Each has a board's card and disks after the row's command was killed.
const KILLED: [(&str, &Row); 5] = [
    ("26275405-64bit-backup-killed", &table::BACKUP_ON_TRIAL),
    ("26275405-64bit-restore-killed", &table::RESTORE_WITHOUT_STORE),
    ("26275405-64bit-disk-killed", &table::MOVE_WITHOUT_STORE),
    ("26275405-64bit-install-killed", &table::INSTALL_CONFIGURED),
    ("26275405-64bit-switch-killed", &table::SWITCH_CONVERTED),
];
/// A server's card after `k3s switch --yes`, which has left the store open.
const OPEN: &str = "26275405-64bit-open";
/// A server's card after `k3s switch --yes --tls --low-wear`.
const LOW_WEAR: &str = "26275405-64bit-low-wear";
/// The cards of two k3s servers in a cluster, each with its board's number appended.
const SERVER: &str = "26275405-64bit-server-pi";
/// The owner's directory of that cluster.
const DIRECTORY: &str = "26275405-cluster-init";
/// A new card whose backups have not resumed, and whose k3s has run since before a restore.
const REMAINING: &str = "26275405-64bit-remaining";
/// A backup disk with three snapshots of the volumes. Only the oldest has [`PHOTO`], which the
/// second one awaits. The second has the good copy of [`NOTES`], because the third is incomplete.
const VOLUMES: &str = "26275405-volumes";
/// The new card that has taken the last two of those snapshots. It still awaits [`PHOTO`].
const AWAITING: &str = "26275405-64bit-awaiting";

pub(super) const PHOTO: &str = "/var/lib/rancher/k3s/storage/pvc-1_shop_data/photo";
const NOTES: &str = "/var/lib/rancher/k3s/storage/pvc-2_blog_data/notes";
/// Lists the drop-ins that a switch has given k3s.
const LIST_DROP_INS: &str = "find /etc -name bramble.yaml -o -name bramble.conf";

fn boot_card(fixture: &str) -> Option<Site> {
    let site = Site::boot()?;
    insert_card(&site, 1, fixture);
    site.ok("systemctl start bramble; systemctl start k3s");
    assert_serves_the_key(&site);
    Some(site)
}

/// Returns the status once it has the finding `id`. After a boot, the first status may not wait for
/// the inspection of the board.
fn await_finding(site: &Site, id: &str) -> String {
    site.eventually(&format!(
        "bramble status -w json >status || true; grep -q {id} status; cat status"
    ))
}

/// Asserts that `k3s leave` returns the key to SQLite, and removes the release's drop-ins.
fn assert_leaves(site: &Site) {
    assert_ne!(site.ok(LIST_DROP_INS), "");
    site.ok(table::LEAVE);
    assert_eq!(site.ok("./k3s datastore"), "sqlite\n");
    site.prints("./k3s keys", &["/registry/pods/0\n"]);
    assert_eq!(site.ok(LIST_DROP_INS), "");
}

#[test]
fn system_description_sets_up_a_new_card() {
    check_description(DESCRIBED);
}

#[test]
fn system_slow_unfinished_commands_block_others_and_continue() {
    check_killed(&KILLED);
}

#[test]
fn system_open_server_switches_again_and_leaves() {
    check_open(OPEN);
}

pub(super) fn check_open(fixture: &str) {
    let Some(site) = boot_card(fixture) else { return };
    site.ok(table::SWITCH);
    assert_serves_the_key(&site);
    assert_leaves(&site);
}

#[test]
fn system_second_switch_keeps_low_wear_and_the_keys() {
    check_low_wear(LOW_WEAR);
}

pub(super) fn check_low_wear(fixture: &str) {
    const KEYS: &str = "sha256sum /etc/bramble-k3s/*.key";
    let Some(site) = boot_card(fixture) else { return };
    let keys = site.ok(KEYS);
    site.ok(table::SWITCH);
    assert_serves_the_key(&site);
    assert_eq!(site.ok(KEYS), keys);
    site.prints(
        "grep -z ^ETCD_RELAXED_PREFIXES= /proc/$(cat /run/service/pid)/environ",
        &["/registry/events/"],
    );
    assert_leaves(&site);
}

#[test]
fn system_servers_obey_their_clusters_directory() {
    check_servers(SERVER, DIRECTORY);
}

pub(super) fn check_servers(server: &str, directory: &str) {
    let Some(mut site) = Site::boot() else { return };
    start_servers(&site, server, directory);
    assert_serves_the_key(&site);
    site.ok(table::SYNC);
    assert_eq!(site.boards.voters(2), ["pi1", "pi2"]);
    site.write();
    site.assert_has_reached("bramble");
}

#[test]
fn system_remaining_steps_are_reported_until_they_are_done() {
    check_remaining(REMAINING);
}

pub(super) fn check_remaining(fixture: &str) {
    let Some(site) = boot_card(fixture) else { return };
    let status = await_finding(&site, "off-board-backups-ended");
    assert!(status.contains("/mnt/usb/bramble"), "{status}");
    // The card of 0.9.0 also has the record of a step that later releases take themselves.
    assert!(!status.contains("k3s-restart"), "{status}");
    site.ok("bramble backup /mnt/usb");
    assert_eq!(site.ok("find /var/lib -name 'bramble-remaining-*.backups'"), "");
}

#[test]
fn system_slow_tags_select_the_good_copy_of_each_volume() {
    let Some(site) = Site::boot().filter(has_restic) else { return };
    unpack(&site, 1, VOLUMES);
    site.ok("bramble restore /mnt/usb --yes");
    assert_eq!(site.ok(&format!("cat {PHOTO} {NOTES}")), "first card\ncomplete\n");
    assert_eq!(site.ok(&format!("stat -c %u:%a {PHOTO}")), "1000:640\n");
    site.ok("./k3s install");
    assert_serves_the_key(&site);
}

#[test]
fn system_slow_snapshots_of_all_volumes_expire_once_each_has_its_own() {
    let Some(site) = Site::boot().filter(has_restic) else { return };
    unpack(&site, 1, VOLUMES);
    let count =
        || site.ok(&format!("{RESTIC} snapshots --host pi1 --json | grep -o short_id | wc -l"));
    site.ok(&format!("bramble restore /mnt/usb --yes; ./k3s install; {RUN}"));
    // An incomplete snapshot stays too, because it may have the newest files.
    assert_eq!(count(), "3\n");
    // These stand for the copies of the next month. The card's record would prove it older than those.
    site.ok("rm /var/lib/bramble-volumes/saved-2.json");
    site.ok(&format!(
        "for night in 7 14 21 26 27 28 29; do for dir in $(dirname {PHOTO} {NOTES}); do {RESTIC} backup $dir --host bramble@pi1 \
         --tag bramble-volumes,bramble-copy-2=$night,bramble-night=$night,bramble-name=$(basename $dir); done; done; {RUN}"
    ));
    assert_eq!(count(), "0\n");
}

#[test]
fn system_awaited_volume_is_filled_and_the_other_is_kept() {
    let Some(site) = Site::boot().filter(has_restic) else { return };
    unpack(&site, 1, VOLUMES);
    insert_card(&site, 1, AWAITING);
    // The snapshots belong to the name of the host that has written the fixture.
    site.ok("echo node-name: pi1 >/etc/rancher/k3s/config.yaml");
    site.ok("systemctl start bramble; systemctl start k3s");
    await_finding(&site, "volumes-not-restored");
    // The record says that this volume's files are younger than the card, so the owner must choose.
    site.run(RESTORE).failure(1, "pvc-2_blog_data");
    assert_eq!(site.ok(&format!("cat {PHOTO} {NOTES}")), "first card\nincomplete\n");
}
