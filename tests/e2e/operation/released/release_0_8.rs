//! Fixtures of release ee43edfb: the links in a server's description, the record of an unfinished
//! undo, and the volumes' repository.

use super::{assert_serves_the_key, unpack};
use crate::e2e::cluster::setup::boards::ERASE_CARD;
use crate::e2e::operation::site::Site;
use crate::e2e::operation::volumes::{RESTIC, has_restic};

/// The backup disk of a server whose volumes' directory is a link to another disk.
const DESCRIBED: &str = "ee43edfb-described-backup";
/// A backup disk after two runs of the volumes' timer. The backups carry the repository's password.
const VOLUMES: &str = "ee43edfb-volumes";
/// A server's card after an undo was killed while k3s was stopped.
const UNDO_KILLED: &str = "ee43edfb-64bit-undo-killed";

const STORAGE: &str = "/var/lib/rancher/k3s/storage";
const PHOTO: &str = "/var/lib/rancher/k3s/storage/pvc-1_shop_data/photo";
const NAMESPACE: &str = "/registry/namespaces/shop";

#[test]
fn system_recorded_link_is_printed_on_a_new_card() {
    let Some(site) = Site::boot() else { return };
    unpack(&site, 1, DESCRIBED);
    site.ok("mkdir /mnt/ssd/volumes");
    let output = site.ok("bramble restore /mnt/usb --yes");
    site.ok(output.split_once("is lost. Run: ").expect(&output).1.lines().next().unwrap());
    assert_eq!(site.ok(&format!("readlink {STORAGE}")), "/mnt/ssd/volumes\n");
    site.ok("./k3s install");
    assert_serves_the_key(&site);
}

#[test]
fn system_slow_volumes_return_from_the_released_repository() {
    let Some(site) = Site::boot().filter(has_restic) else { return };
    unpack(&site, 1, VOLUMES);
    site.prints(
        "bramble restore /mnt/usb --yes",
        &["recorded no read errors", "Restored 1 volume"],
    );
    assert_eq!(site.ok(&format!("cat {PHOTO}; stat -c %u:%a {PHOTO}")), "second night\n1000:640\n");
    site.ok(&format!("./k3s install; echo third night >{PHOTO}; bramble backup --volumes"));
    assert_eq!(
        site.ok(&format!("{RESTIC} dump latest --tag bramble-volumes {PHOTO}")),
        "third night\n"
    );
}

#[test]
fn system_unfinished_undo_continues() {
    let Some(site) = Site::boot() else { return };
    site.ok(ERASE_CARD);
    unpack(&site, 1, UNDO_KILLED);
    site.ok("systemctl daemon-reload; systemctl start bramble");
    let finding = site.unfinished(1).expect("the status reports the killed undo");
    assert_eq!(finding.id, "undo-unfinished");
    site.ok(&format!("{} --yes", finding.command));
    site.ok(&format!("test -e /run/service/k3s.pid && bramble get {NAMESPACE} | grep shop"));
    assert!(site.unfinished(1).is_none());
}
