//! Fixtures of release 5cf61663: a server's description in its backups, and the records of its
//! unfinished commands.

mod release_0_7;
mod release_0_8;

use super::interrupted::interrupt;
use super::new_card::{assert_is_customised, customise};
use super::site::{Site, UNFINISHED};
use super::start::Start;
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

fn boot_released(start: Start, version: &str) -> Site {
    let site = start.boot().unwrap();
    site.prints("bramble --version", &[&format!("bramble {version}\n")]);
    site
}

fn pack(site: &Site, number: u8, fixture: &str, paths: &str) {
    site.run_on(number, "systemctl stop k3s; systemctl stop bramble").success();
    let pack = format!(
        "tar --sparse --hole-detection=raw --numeric-owner --exclude=root/k3s -czC / {paths}"
    );
    site.boards
        .sh(&format!("enter pi{number} '{pack}' >'{}.tar.gz'", fixtures::path(fixture).display()))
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

#[track_caller]
fn assert_serves_the_key(site: &Site) {
    site.assert_has_reached("bramble");
    site.prints("./k3s keys", &["/registry/pods/0\n"]);
}

#[test]
fn system_description_sets_up_a_new_card() {
    let Some(site) = Site::boot() else { return };
    unpack(&site, 1, DESCRIBED);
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
fn system_unfinished_commands_block_others_and_continue() {
    for (fixture, row) in KILLED {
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
        site.refuses(table::LEAVE, 1, UNFINISHED);
        site.obey_status();
        assert_serves_the_key(&site);
    }
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_fixtures() {
    let site = boot_released(Start::Switched, "0.6.0");
    customise(&site, 1);
    site.ok("bramble backup /mnt/usb");
    pack(&site, 1, DESCRIBED, "mnt/usb");
    drop(site);
    for (fixture, row) in KILLED {
        pack(&interrupt(row).unwrap().site, 1, fixture, "etc mnt root var/lib");
    }
}
