//! The status names the directory that locks the service out, and a command that lasts.

use super::site::Site;
use super::start::Start;

const AS_SERVICE: &str = "setpriv --reuid=999 --regid=999 --clear-groups";

/// Runs the commands of the status, and returns them. These boards run the service as root.
fn repair(site: &Site) -> Vec<String> {
    let lost = || site.problems(1).into_iter().filter(|finding| finding.id == "access-lost");
    let commands = Vec::from_iter(lost().map(|finding| finding.command));
    for command in &commands {
        site.ok(command);
    }
    assert_eq!(lost().count(), 0);
    site.ok(&format!("{AS_SERVICE} sh -c 'ls /mnt/usb/bramble /mnt/ssd/bramble-store/member/wal'"));
    commands
}

#[test]
fn system_changed_owner_and_closed_mount_point_are_repaired_for_good() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok("echo default-local-storage-path: /mnt/usb >/etc/rancher/k3s/config.yaml");
    site.prints("bramble disk /mnt/usb --dry-run", &["sudo chown bramble /mnt/usb"]);
    site.prints("bramble backup /mnt/usb", &["sudo chown bramble /mnt/usb"]);
    assert!(!site.ok("bramble disk /mnt/ssd --yes").contains("chown"));

    let expected = ["sudo bramble disk /mnt/ssd/bramble-store", "sudo bramble backup /mnt/usb"];
    site.ok("chown -R 1000:1000 /mnt/usb /mnt/ssd");
    assert_eq!(repair(&site), expected);

    site.ok("chmod 700 /mnt/usb /mnt/ssd");
    assert_eq!(repair(&site), ["sudo chmod o+x /mnt/ssd", "sudo chown bramble /mnt/usb"]);
    site.ok("chmod 700 /mnt/usb");
    assert_eq!(repair(&site), [""; 0]);
    assert!(!site.ok("bramble backup /mnt/usb").contains("chown"));

    site.ok("systemctl stop bramble; chown -R 1000:1000 /mnt/ssd");
    assert_eq!(repair(&site), expected[..1]);
    site.assert_serves_all();
}
