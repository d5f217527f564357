//! Fixtures of release 4e14aded: its additions to a server's description, and the settings that it
//! leaves on a card.

use super::{
    CARD, assert_serves_the_key, boot_released, insert_card, pack, pack_servers, start_servers,
    unpack,
};
use crate::e2e::operation::site::Site;
use crate::e2e::operation::start::{Start, wipe_card};
use crate::support::fixtures;

const VERSION: &str = "0.7.0";
/// The backup disk of the server that [`OWNERS_CHANGES`] has set up.
const DESCRIBED: &str = "4e14aded-described-backup";
/// A new card after a restore of that server's encrypted backup with `--no-resume`.
const RESTORED: &str = "4e14aded-64bit-restored";
/// The cards of two k3s servers in a cluster, each with its board's number appended.
const SERVER: &str = "4e14aded-64bit-server-pi";
/// The owner's directory of that cluster.
const DIRECTORY: &str = "4e14aded-cluster-init";

const CONFIG_DIR: &str = "/etc/rancher/k3s";
const MANIFESTS: &str = "/var/lib/rancher/k3s/server/manifests";

/// Gives every optional field of k3s's record a value. The manifests are more than the record names
/// one by one.
const OWNERS_CHANGES: &str = "
    echo default-local-storage-path: /mnt/ssd/volumes >/etc/rancher/k3s/config.yaml; chmod 700 /etc/rancher/k3s
    (mkdir -p /var/lib/rancher/k3s/server/manifests/apps; cd /var/lib/rancher/k3s/server/manifests
    touch local-storage.yaml.skip apps/old.yaml.skip $(seq -f own-%02g.yaml 20))
    ./k3s install --agent-token=hush";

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

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_described_backup() {
    let site = boot_released(Start::Switched, VERSION);
    site.ok(&format!("{OWNERS_CHANGES}; bramble backup /mnt/usb"));
    pack(&site, 1, DESCRIBED, "mnt/usb");
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_restored_card() {
    let site = boot_released(Start::Switched, VERSION);
    site.boards
        .sh(&format!(
            "enter pi1 'cat >key.txt' <'{}'",
            fixtures::path("age-identity.txt").display()
        ))
        .success();
    site.ok(&format!(
        "{OWNERS_CHANGES}; bramble backup /mnt/usb --recipient $(grep -om1 'age1.*' key.txt)"
    ));
    wipe_card(&site, 1);
    site.ok("bramble restore /mnt/usb --identity key.txt --no-resume --yes");
    pack(&site, 1, RESTORED, CARD);
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_servers() {
    let site = boot_released(Start::Cluster, VERSION);
    site.ok("bramble cluster sync --ssh");
    pack_servers(&site, SERVER, DIRECTORY);
}
