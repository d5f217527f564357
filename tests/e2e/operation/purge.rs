//! The package's `postrm purge` against the table of the paths that the commands write.

use std::fs;
use std::path::Path;

use super::site::Site;

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../src/commands/board/machine/paths.rs");
const POSTRM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../package/deb/postrm");

/// The backups may be the last copy of the data.
const BACKUPS: &str = "/var/lib/bramble-backups";
/// dpkg itself removes this file.
const CONFFILE: &str = "/etc/default/bramble";
/// A server without a member needs these certificates, but not the package.
const CLIENT: &str = "/etc/bramble-client";
/// Without the hold, k3s could start on an outdated datastore.
const HOLD: &str = "/etc/systemd/system/k3s.service.d/bramble-hold.conf";
/// A reinstalled package needs this record in order to lift the hold.
const HOLD_RECORD: &str = "/var/lib/bramble-handover";
/// These entries stand for files that have the name of a command or a step as their extension.
const RECORDS: [&str; 3] =
    ["/var/lib/bramble-journal-1", "/var/lib/bramble-unfinished-1", "/var/lib/bramble-remaining-1"];

fn paths() -> Vec<String> {
    let parse =
        |line: &str| Some(line.split_once(": &str = \"")?.1.strip_suffix("\";")?.to_owned());
    let table = fs::read_to_string(TABLE).unwrap();
    let constants = table.lines().filter(|line| line.starts_with("pub const "));
    let paths = constants.map(|line| parse(line).unwrap_or_else(|| panic!("not a path: {line}")));
    paths
        .map(|path| if RECORDS.contains(&path.as_str()) { path + ".restore" } else { path })
        .collect()
}

/// Purges the package, and asserts that exactly those of `paths` remain that are within `kept`.
#[track_caller]
fn assert_purge_keeps(site: &Site, paths: &[String], kept: &[&str]) {
    site.boards.sh(&format!("enter pi1 'cat >postrm; sh postrm purge' <'{POSTRM}'")).success();
    let remaining =
        site.ok(&format!("for path in {}; do [ ! -e $path ] || echo $path; done", paths.join(" ")));
    let expected =
        paths.iter().filter(|path| kept.iter().any(|kept| Path::new(path).starts_with(kept)));
    assert_eq!(Vec::from_iter(remaining.lines()), Vec::from_iter(expected));
}

#[test]
fn system_purge_removes_what_the_commands_write() {
    let Some(site) = Site::boot() else { return };
    let paths = paths();
    assert!(paths.iter().any(|path| path == HOLD), "{paths:?}");
    // The board has no dpkg database. `prerm` leaves this directory once it has saved the store.
    site.ok("ln -s /bin/true /run/bin/deb-systemd-helper; systemctl stop bramble; mkdir -p /var/lib/private/bramble-last");
    for path in &paths {
        assert!(
            ["/etc/", "/run/", "/var/lib/"].iter().any(|own| path.starts_with(own)),
            "the board shares {path} with its host"
        );
    }
    site.ok(&format!("mkdir -p $(dirname {0}); touch {0}", paths.join(" ")));
    assert_purge_keeps(&site, &paths, &[BACKUPS, CONFFILE, CLIENT, HOLD, HOLD_RECORD]);
    site.ok(&format!("rm {HOLD}"));
    assert_purge_keeps(&site, &paths, &[BACKUPS, CONFFILE, CLIENT]);
}
