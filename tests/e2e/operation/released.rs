//! Fixtures of release 5cf61663: a server's description in its backups, and the records of its
//! unfinished commands. The submodules test those of later releases.

mod release_0_10;
mod release_0_7;
mod release_0_8;
mod release_0_9;

use std::path::PathBuf;

use super::new_card::assert_is_customised;
use super::site::{Site, UNFINISHED};
use super::table::{self, Row};
use crate::e2e::cluster::setup::boards::ERASE_CARD;
use crate::support::fixtures;

const DESCRIBED: &str = "5cf61663-described-backup";
/// Each has a board's card and disks after the row's command was killed.
const KILLED: [(&str, &Row); 4] = [
    ("5cf61663-64bit-backup-killed", &table::BACKUP_ON_TRIAL),
    ("5cf61663-64bit-restore-killed", &table::RESTORE_WITHOUT_STORE),
    ("5cf61663-64bit-disk-killed", &table::MOVE_WITHOUT_STORE),
    ("5cf61663-64bit-install-killed", &table::INSTALL_CONFIGURED),
];

const CARD: &str = "etc var/lib";

/// The archive that the release in `RELEASE` gets in the place of an earlier release's `fixture`.
fn archive_to_write(fixture: &str) -> PathBuf {
    let (_, kind) = fixture.split_once('-').expect("a fixture's name starts with its commit");
    fixtures::path(&format!("{}-{kind}.tar.gz", fixtures::release_to_write()))
}

fn pack(site: &Site, number: u8, fixture: &str, paths: &str) {
    site.run_on(number, "systemctl stop k3s; systemctl stop bramble").success();
    let pack = format!(
        "tar --sparse --hole-detection=raw --numeric-owner --exclude=root/k3s -czC / {paths}"
    );
    site.boards
        .sh(&format!("enter pi{number} '{pack}' >'{}'", archive_to_write(fixture).display()))
        .success();
}

fn unpack(site: &Site, number: u8, fixture: &str) {
    site.boards
        .sh(&format!(
            "enter pi{number} 'tar -xzC /' <'{}.tar.gz'",
            fixtures::path(fixture).display()
        ))
        .success();
}

/// Replaces the store and the settings of a board, and starts its member. It does not wait, because
/// the member may lack a quorum.
fn insert_card(site: &Site, number: u8, fixture: &str) {
    site.run_on(number, ERASE_CARD).success();
    unpack(site, number, fixture);
    site.run_on(number, "systemctl daemon-reload; systemctl start --no-block bramble").success();
}

/// Packs the cards of both servers, each as `server` with its board's number, and the owner's
/// `directory` of their cluster.
fn pack_servers(site: &Site, server: &str, directory: &str) {
    for number in [1, 2] {
        pack(site, number, &format!("{server}{number}"), CARD);
    }
    site.boards
        .sh(&format!(
            "tar --numeric-owner -czf '{}' bramble-cluster",
            archive_to_write(directory).display()
        ))
        .success();
}

/// Starts Bramble and k3s from the fixtures of [`pack_servers`].
fn start_servers(site: &Site, server: &str, directory: &str) {
    site.boards
        .sh(&format!(
            "rm -r bramble-cluster; tar -xzf '{}.tar.gz'",
            fixtures::path(directory).display()
        ))
        .success();
    for number in [1, 2] {
        insert_card(site, number, &format!("{server}{number}"));
    }
    site.on_all("systemctl start bramble; systemctl start k3s");
}

#[track_caller]
fn assert_serves_the_key(site: &Site) {
    site.assert_has_reached("bramble");
    site.prints("./k3s keys", &["/registry/pods/0\n"]);
}

#[test]
fn system_description_sets_up_a_new_card() {
    check_description(DESCRIBED);
}

/// Restores the backup disk of a customised server on a new card.
fn check_description(fixture: &str) {
    let Some(site) = Site::boot() else { return };
    unpack(&site, 1, fixture);
    site.prints("bramble restore /mnt/usb --yes", &["v1.34.1+k3s1", "ETCD_LOG_OUTPUTS"]);
    assert_is_customised(&site, 1);
    site.prints(
        "cat /etc/rancher/node/password /etc/rancher/k3s/config.yaml",
        &["pi1\n", "node-ip: 10.79.0.1\n"],
    );
    site.ok("./k3s install");
    assert_serves_the_key(&site);
}

#[test]
fn system_slow_unfinished_commands_block_others_and_continue() {
    check_killed(&KILLED);
}

/// Continues the killed command in each fixture.
fn check_killed(killed: &[(&str, &Row)]) {
    for (fixture, row) in killed {
        println!("{fixture}");
        let Some(site) = Site::boot() else { return };
        site.ok(&format!("{ERASE_CARD}; rm -r pi1"));
        unpack(&site, 1, fixture);
        site.ok("systemctl daemon-reload; systemctl start k3s");
        if row.serves {
            site.ok("systemctl start bramble");
        }
        let finding = site.unfinished(1).expect("the status reports the killed command");
        assert!(finding.id == row.finding && finding.command.contains(row.line), "{finding:?}");
        // A leave may follow an unfinished switch.
        let blocked = if row.blocks.contains(&table::LEAVE) { table::LEAVE } else { table::DISK };
        site.refuses(blocked, 1, UNFINISHED);
        site.obey_status();
        assert_serves_the_key(&site);
    }
}
