//! Fixtures of release 4e14aded: its additions to a server's description, and the settings that it
//! leaves on a card.

use super::{assert_serves_the_key, insert_card, start_servers, unpack};
use crate::e2e::operation::site::Site;

/// The backup disk of a server whose record of k3s has a value in every optional field: a mount
/// point, a private configuration directory, `.skip` files, 20 manifests and an agent token.
const DESCRIBED: &str = "4e14aded-described-backup";
/// A new card after a restore of that server's encrypted backup with `--no-resume`.
const RESTORED: &str = "4e14aded-64bit-restored";
/// The cards of two k3s servers in a cluster, each with its board's number appended.
const SERVER: &str = "4e14aded-64bit-server-pi";
/// The owner's directory of that cluster.
const DIRECTORY: &str = "4e14aded-cluster-init";

const CONFIG_DIR: &str = "/etc/rancher/k3s";
const MANIFESTS: &str = "/var/lib/rancher/k3s/server/manifests";

#[test]
fn system_every_added_field_reaches_a_new_card() {
    let Some(site) = Site::boot() else { return };
    unpack(&site, 1, DESCRIBED);
    let left_out = format!("{MANIFESTS}/own-15.yaml, more files in {MANIFESTS}");
    site.prints(
        "umount /mnt/ssd; bramble restore /mnt/usb --yes",
        &["The disk at /mnt/ssd", &left_out],
    );
    assert_eq!(
        site.ok(&format!("cd {MANIFESTS}; find * -type f")),
        "apps/old.yaml.skip\nlocal-storage.yaml.skip\n"
    );
    assert_eq!(site.ok(&format!("stat -c %a {CONFIG_DIR} {CONFIG_DIR}/config.yaml")), "700\n600\n");
    site.ok("./k3s install");
    assert_serves_the_key(&site);
}

#[test]
fn system_restored_card_keeps_its_secret_and_its_recipient() {
    let Some(site) = Site::boot() else { return };
    insert_card(&site, 1, RESTORED);
    site.ok("systemctl start bramble");
    let status = site.run("bramble k3s status").text();
    let (_, rest) = status.split_once("--agent-token=").expect(&status);
    assert_eq!(site.ok(&format!("echo {}", rest.lines().next().unwrap())), "hush\n");
    site.ok("./k3s install");
    assert_serves_the_key(&site);
    site.prints("bramble backup /mnt/usb", &[".db.gz.age"]);
}

/// Timings that Bramble did not recognise as its own would count as the owner's, and stay.
#[test]
fn system_election_timings_of_servers_are_replaced() {
    let Some(site) = Site::boot() else { return };
    start_servers(&site, SERVER, DIRECTORY);
    assert_serves_the_key(&site);

    site.ok("bramble cluster remove pi2 --ssh --yes");
    let deadlines = site.run_on(
        2,
        &format!("grep -o 'renew-deadline=[0-9]*s' {CONFIG_DIR}/config.yaml.d/bramble.yaml"),
    );
    assert_eq!(deadlines.success(), "renew-deadline=30s\n".repeat(3));
    site.on_all(
        "grep CATTLE_ELECTION_RETRY_PERIOD=5s /etc/systemd/system/k3s.service.d/bramble.conf",
    );
}
