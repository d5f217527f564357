//! Fixtures of release fc0397bc, of the same kinds as those of 26275405. Each volume has its own
//! snapshots. The ignored tests write these kinds for a new release.

use std::fs;

use serde_json::{Value, json};

use super::release_0_9::{PHOTO, check_low_wear, check_open, check_remaining, check_servers};
use super::{CARD, check_description, check_killed, pack, pack_servers, unpack};
use crate::e2e::operation::interrupted::interrupt;
use crate::e2e::operation::new_card::customise;
use crate::e2e::operation::site::Site;
use crate::e2e::operation::start::Start;
use crate::e2e::operation::table::{self, Row};
use crate::e2e::operation::volumes::{RESTORE, RUN, STATUS, has_restic, persistent_volume};
use crate::support::fixtures;

const DESCRIBED: &str = "fc0397bc-described-backup";
const KILLED: [(&str, &Row); 5] = [
    ("fc0397bc-64bit-backup-killed", &table::BACKUP_ON_TRIAL),
    ("fc0397bc-64bit-restore-killed", &table::RESTORE_WITHOUT_STORE),
    ("fc0397bc-64bit-disk-killed", &table::MOVE_WITHOUT_STORE),
    ("fc0397bc-64bit-install-killed", &table::INSTALL_CONFIGURED),
    ("fc0397bc-64bit-switch-killed", &table::SWITCH_CONVERTED),
];
const OPEN: &str = "fc0397bc-64bit-open";
const LOW_WEAR: &str = "fc0397bc-64bit-low-wear";
const SERVER: &str = "fc0397bc-64bit-server-pi";
const DIRECTORY: &str = "fc0397bc-cluster-init";
/// A new card whose backups have not resumed.
const REMAINING: &str = "fc0397bc-64bit-remaining";
/// A backup disk with two copies of one claim's volume. In the second, [`PHOTO`] is sparse.
const VOLUMES: &str = "fc0397bc-volumes";

#[test]
fn system_description_sets_up_a_new_card() {
    check_description(DESCRIBED);
}

#[test]
fn system_unfinished_commands_block_others_and_continue() {
    check_killed(&KILLED);
}

#[test]
fn system_open_server_switches_again_and_leaves() {
    check_open(OPEN);
}

#[test]
fn system_second_switch_keeps_low_wear_and_the_keys() {
    check_low_wear(LOW_WEAR);
}

#[test]
fn system_servers_obey_their_clusters_directory() {
    check_servers(SERVER, DIRECTORY);
}

#[test]
fn system_remaining_steps_are_reported_until_they_are_done() {
    check_remaining(REMAINING);
}

#[test]
fn system_copies_of_format_2_are_restored() {
    check_copies_of_format_2("volumes-2");
    check_copies_of_format_2(VOLUMES);
}

#[test]
fn system_slow_record_of_saved_volumes_counts_unless_the_last_run_has_failed() {
    let Some(site) = Site::boot().filter(has_restic) else { return };
    unpack(&site, 1, VOLUMES);
    site.ok("bramble restore /mnt/usb --yes; ./k3s install");
    let shows = |text| site.ok(&format!("{STATUS} | grep '{text} saved'"));
    shows("1 of 1");
    let record = fs::read_to_string(fixtures::path("volumes-saved-1-repository.json")).unwrap();
    let mut record: Value = serde_json::from_str(&record).unwrap();
    record["names"] = json!([site.ok(&format!("basename $(dirname {PHOTO})")).trim()]);
    record["repository"] = site.ok("sha256sum /mnt/usb/volumes/config")[..64].into();
    record["in_use"] = json!([]);
    record["is_damaged"] = false.into();
    site.ok(&format!(
        "cd /var/lib/bramble-volumes; rm saved-2.json; echo '{record}' >saved-1.json; echo exit-code >result"
    ));
    shows("0 of 1");
    site.ok("echo success >/var/lib/bramble-volumes/result");
    shows("1 of 1");
    site.ok(&format!("{RUN}; test ! -e /var/lib/bramble-volumes/saved-1.json"));
    shows("1 of 1");
    site.prints(&format!("{RESTORE} shop/data --dry-run"), &["from copy 3 ", "select copy 1 "]);
}

fn check_copies_of_format_2(fixture: &str) {
    let Some(site) = Site::boot().filter(has_restic) else { return };
    unpack(&site, 1, fixture);
    site.ok("bramble restore /mnt/usb --yes");
    assert_eq!(
        site.ok(&format!("head -n 1 {PHOTO}; stat -c %u:%a:%s {PHOTO}")),
        "second\n1000:640:16777216\n"
    );
    assert_eq!(
        site.ok(&format!("rm {PHOTO}; {RESTORE} shop/data --at 1 >/dev/null; cat {PHOTO}")),
        "first\n"
    );
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_described_backup_and_killed_commands() {
    let site = Start::Switched.boot().unwrap();
    customise(&site, 1);
    site.ok("bramble backup /mnt/usb");
    pack(&site, 1, DESCRIBED, "mnt/usb");
    drop(site);
    for (fixture, row) in KILLED {
        pack(&interrupt(row).unwrap().site, 1, fixture, "etc mnt root var/lib");
    }
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_switched_cards() {
    for (fixture, flags) in [(OPEN, "--no-tls"), (LOW_WEAR, "--tls --low-wear")] {
        let site = Start::Sqlite.boot().unwrap();
        site.ok(&format!("bramble k3s switch --yes {flags}"));
        pack(&site, 1, fixture, CARD);
    }
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_servers() {
    let site = Start::Cluster.boot().unwrap();
    site.ok(table::SYNC);
    pack_servers(&site, SERVER, DIRECTORY);
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_remaining_steps() {
    const RESTORE_COPY: &str = "bramble restore copy.db.gz --yes";
    let site = Start::NewCard.boot().unwrap();
    site.ok(&format!("cp $(ls /mnt/usb/bramble/*.gz | tail -n 1) copy.db.gz; {RESTORE_COPY}"));
    site.ok(&format!("./k3s install; {RESTORE_COPY}"));
    site.ok("cd /var/lib; ls bramble-remaining-1.backups");
    pack(&site, 1, REMAINING, CARD);
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_volumes() {
    let site = Start::Switched.boot().unwrap();
    site.ok(&format!("echo node-name: pi1 >/etc/rancher/k3s/config.yaml; install -D -o 1000 -m 640 /dev/null {PHOTO}"));
    let volume = persistent_volume("data", PHOTO.trim_end_matches("/photo"), "pi1");
    site.ok(&format!(
        "bramble put /registry/persistentvolumes/data '{volume}'; bramble backup /mnt/usb"
    ));
    site.ok(&format!("echo first >{PHOTO}; {RUN}; echo second >{PHOTO}; truncate -s 16M {PHOTO}; {RUN}; bramble backup"));
    pack(&site, 1, VOLUMES, "mnt/usb");
}
