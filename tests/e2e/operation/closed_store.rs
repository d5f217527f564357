//! The store needs a certificate, unless its owner has opened it.

use super::site::Site;
use super::start::{Start, wipe_card};
use super::table::SWITCH;
use crate::e2e::cluster::setup::boards::ERASE_CARD;

const PLAIN_REQUEST: &str = "curl --noproxy '*' -sf http://127.0.0.1:2379/version";
/// Bramble recognises Kubernetes by this namespace.
const ADD_KUBERNETES: &str = "bramble put /registry/namespaces/kube-system x";
const OWN_URLS: &str =
    "printf 'ETCD_%s_CLIENT_URLS=http://localhost:2379\\n' LISTEN ADVERTISE >/etc/default/bramble";

fn is_open(site: &Site) -> bool {
    site.ok("bramble endpoint health");
    site.run(PLAIN_REQUEST).code == Some(0)
}

/// The command that the status gives for an open store, if that is a problem.
fn remedy(site: &Site) -> Option<String> {
    let finding = site.problems(1).into_iter().find(|finding| finding.id == "store-open");
    finding.map(|finding| finding.command)
}

/// A board that an earlier release has installed, and whose store holds Kubernetes.
fn boot_upgraded() -> Option<Site> {
    let site = Site::boot()?;
    site.ok(&format!("{ERASE_CARD}; systemctl daemon-reload; systemctl start bramble"));
    site.ok(ADD_KUBERNETES);
    Some(site)
}

#[test]
fn system_only_the_flag_opens_the_store_and_a_new_card_is_closed_again() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(ADD_KUBERNETES);
    assert!(!is_open(&site));

    site.ok(&format!("{SWITCH} --no-tls; {SWITCH}; {SWITCH} --low-wear"));
    assert!(is_open(&site));
    assert_eq!(remedy(&site), None);
    site.ok(&format!("bramble backup /mnt/usb; {SWITCH} --tls"));
    assert!(!is_open(&site));
    site.assert_serves_all();

    site.ok(&format!("{SWITCH} --no-tls; bramble backup"));
    wipe_card(&site, 1);
    site.prints("bramble restore /mnt/usb --yes", &["--no-tls"]);
    assert!(!is_open(&site));
    site.ok("./k3s install");
    site.assert_serves_all();
}

#[test]
fn system_open_store_of_k3s_is_degraded_until_the_next_switch() {
    let Some(site) = boot_upgraded() else { return };
    site.ok("mkdir -p /etc/rancher/k3s; echo 'datastore-endpoint: http://127.0.0.1:2379' >/etc/rancher/k3s/config.yaml; ./k3s install");
    site.eventually("bramble status | grep 'run: sudo bramble k3s switch$'");
    site.refuses("bramble close", 1, "k3s switch");
    let command = remedy(&site).unwrap();
    site.ok(&format!("{command} --yes"));
    assert!(!is_open(&site));
    assert_eq!(remedy(&site), None);
    site.assert_has_reached("bramble");
}

#[test]
fn system_open_store_of_another_distribution_is_closed_as_its_status_says() {
    let Some(site) = boot_upgraded() else { return };
    site.eventually("bramble status | grep 'bramble close'");
    site.ok(&remedy(&site).unwrap());
    assert!(!is_open(&site));
    assert_eq!(remedy(&site), None);
    let before = site.footprint();
    site.ok("bramble close");
    assert_eq!(site.changes_since(&before), "");
}

#[test]
fn system_listen_urls_of_the_owner_open_the_store() {
    let Some(site) = Start::Sqlite.boot() else { return };
    site.ok(&format!("{OWN_URLS}; systemctl restart bramble"));
    site.prints(SWITCH, &["Every user of this board"]);
    site.ok(ADD_KUBERNETES);
    assert!(is_open(&site));
    assert_eq!(remedy(&site), None);
    site.assert_has_reached("bramble");
    site.refuses(&format!("{SWITCH} --tls"), 1, "ETCD_LISTEN_CLIENT_URLS");
    site.prints("bramble close", &["keep the store open"]);
    site.ok("bramble cluster install pi1 --yes");
    assert!(!is_open(&site));
}
